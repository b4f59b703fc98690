//! Keeps the text of `status` within one screen. The JSON is always complete.

use std::cmp::Reverse;

use coterie_base::ColdSort as _;
use coterie_base::text::count;
use coterie_health::{Grade, Row};

const COLUMNS: usize = 100;
/// With more nodes, the table has only those that need attention, and no more than this.
const ROWS_MAX: usize = 20;
/// A longer list of lines is cut.
const LISTED_MAX: usize = 6;
/// How much is left of such a list.
const LISTED: usize = 3;

/// The rows to print, and a line about the others.
pub(super) fn rows(members: &[Row], all: bool) -> (Vec<&Row>, Option<String>) {
    let mut rows: Vec<&Row> = members.iter().collect();
    if rows.len() <= ROWS_MAX {
        return (rows, None);
    }
    // A node that is cut off also puts a warning on every other node, so within a grade those with the most warnings
    // come first. The length of the name puts node-9 before node-10.
    rows.cold_sort_by_key(|it| {
        (it.grade, Reverse(it.troubles.len()), it.note.is_empty(), it.name.len())
    });
    if all {
        return (rows, None);
    }
    let is_quiet =
        |it: &Row| it.grade == Grade::Fine && it.troubles.is_empty() && it.note.is_empty();
    let rest = rows.split_off(rows.iter().take(ROWS_MAX).take_while(|it| !is_quiet(it)).count());
    let kinds =
        [(Grade::Down, "down"), (Grade::Impaired, "with warnings"), (Grade::Fine, "healthy")];
    let kinds = kinds.into_iter().filter_map(|(grade, label)| {
        let nodes = rest.iter().filter(|it| it.grade == grade).count() as u64;
        (nodes > 0).then(|| format!("{} {label}", count(nodes, "node")))
    });
    let kinds = kinds.collect::<Vec<_>>().join(", ");
    (rows, Some(format!("Not shown: {kinds}. To list every node, add --all.")))
}

/// The first few of these lines.
pub(super) fn first_few(mut lines: Vec<String>) -> Vec<String> {
    if lines.len() > LISTED_MAX {
        let rest = lines.split_off(LISTED).len();
        lines.push(format!("{rest} more (see -o json)"));
    }
    lines
}

/// Breaks a paragraph into lines, and indents all but the first. A command in backticks stays whole.
pub(super) fn wrapped(paragraph: &str) -> String {
    let body = paragraph.trim_start_matches(' ');
    let (mut text, indent) = {
        let margin = &paragraph[..paragraph.len() - body.len()];
        (margin.to_owned(), format!("{margin}  "))
    };
    let (mut width, mut is_quoted) = (text.len(), false);
    let words = body.split(move |it| {
        is_quoted ^= it == '`';
        it == ' ' && !is_quoted
    });
    for (at, word) in words.enumerate() {
        let length = word.chars().count();
        if at > 0 && width + 1 + length > COLUMNS {
            text.extend(["\n", &indent]);
            width = indent.len();
        } else if at > 0 {
            text.push(' ');
            width += 1;
        }
        text.push_str(word);
        width += length;
    }
    text
}

#[cfg(test)]
mod tests {
    use coterie_health::Health;
    use coterie_proto::{ClusterHealth, ClusterView, NodeHealth, NodeView, node_health};

    use super::*;

    fn names(count: usize) -> Vec<String> {
        (0..count).map(|at| format!("node-{at}")).collect()
    }

    /// The names in the table of a cluster, and the line below it.
    fn table(size: usize, down: &[usize], all: bool) -> (Vec<String>, Option<String>) {
        let node = |(at, name)| {
            let grade = if down.contains(&at) {
                node_health::Grade::Down
            } else {
                node_health::Grade::Fine
            };
            NodeHealth { name, grade: grade.into(), ..NodeHealth::default() }
        };
        let nodes = names(size).into_iter().enumerate().map(node).collect();
        let view =
            Some(ClusterView { nodes: vec![NodeView::default(); size], ..Default::default() });
        let verdict = ClusterHealth { nodes, view, ..ClusterHealth::default() };
        let health = Health::new(&verdict);
        let (rows, rest) = rows(&health.members, all);
        (rows.iter().map(|row| row.name.clone()).collect(), rest)
    }

    #[test]
    fn a_large_table_has_the_nodes_that_need_attention_and_counts_the_others() {
        let (shown, rest) = table(100, &[10, 9], false);
        assert_eq!(shown, ["node-9", "node-10"]);
        assert!(rest.unwrap().starts_with("Not shown: 98 nodes healthy."));
        let (shown, rest) = table(100, &(0..33).collect::<Vec<_>>(), false);
        assert_eq!(shown, names(20));
        assert!(rest.unwrap().starts_with("Not shown: 13 nodes down, 67 nodes healthy."));
        assert_eq!(table(100, &[], true), (names(100), None));
        assert_eq!(table(5, &[], false), (names(5), None));
    }

    #[test]
    fn only_long_lists_are_cut() {
        assert_eq!(first_few(names(6)), names(6));
        assert_eq!(first_few(names(99))[2..], ["node-2", "96 more (see -o json)"]);
    }

    #[test]
    fn a_paragraph_is_broken_between_words_but_not_within_a_command() {
        let start = format!("  - {}", "x".repeat(80));
        assert_eq!(wrapped(&format!("{start} run it")), format!("{start} run it"));
        assert_eq!(
            wrapped(&format!("{start} run `coterie remove a --force`, or wait")),
            format!("{start} run\n    `coterie remove a --force`, or wait")
        );
    }
}
