//! Keeps the text of `status` to one screen in a large cluster. The JSON is always complete.

use std::cmp::Reverse;

use crate::collections::ColdSort as _;
use crate::health::{CANNOT_REACH, Grade, Row};
use crate::text::count;

/// With more nodes, the table has only those that need attention, and no more than this.
const ROWS_MAX: usize = 20;
/// A longer list of names or of lines is cut.
const LISTED_MAX: usize = 6;
/// How much is left of such a list.
const LISTED: usize = 3;

/// The rows to print, and a line about the others.
pub(super) fn rows(members: &[Row], all: bool) -> (Vec<&Row>, Option<String>) {
    let mut rows: Vec<&Row> = members.iter().collect();
    if rows.len() <= ROWS_MAX {
        return (rows, None);
    }
    // A node that is cut off also puts a warning on every other node. The length puts node-9 before node-10.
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

/// A node's warnings. If many nodes cannot reach it, they share one.
pub(super) fn troubles(all: &[String]) -> Vec<String> {
    let observers: Vec<&str> = all.iter().filter_map(|it| it.strip_suffix(CANNOT_REACH)).collect();
    if observers.len() <= LISTED_MAX {
        return all.to_vec();
    }
    let shared = format!("{}{CANNOT_REACH}", count(observers.len() as u64, "node"));
    let merged = all.iter().map(|it| if it.ends_with(CANNOT_REACH) { &shared } else { it });
    let mut merged: Vec<String> = merged.cloned().collect();
    merged.dedup();
    merged
}

/// The first few of these lines.
pub(super) fn lines(all: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut lines: Vec<String> = all.into_iter().map(|line| sentence(&line)).collect();
    if lines.len() > LISTED_MAX {
        let rest = lines.split_off(LISTED).len();
        lines.push(format!("{rest} more (see -o json)"));
    }
    lines
}

/// Cuts each long list of names in a text, which may come from a node of any build.
pub(super) fn sentence(text: &str) -> String {
    let words: Vec<&str> = text.split(' ').collect();
    let shorten = |list: &[&str]| match list {
        // A comma can also end the list, as in "node-9, so work has moved".
        [names @ .., "so"] if !names.is_empty() => format!("{} so", cut(names)),
        names => cut(names),
    };
    words.split_inclusive(|word| !word.ends_with(',')).map(shorten).collect::<Vec<_>>().join(" ")
}

/// Each of `names` is followed by its punctuation.
fn cut(names: &[&str]) -> String {
    if names.len() <= LISTED_MAX {
        return names.join(" ");
    }
    let (first, last) = (names[..LISTED].join(" "), names[names.len() - 1]);
    let punctuation = &last[last.trim_end_matches([',', ';', ':', '.', ')']).len()..];
    format!("{} and {} others{punctuation}", first.trim_end_matches(','), names.len() - LISTED)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::{Commits, Health};
    use crate::proto::{ClusterHealth, ClusterView, NodeHealth, NodeView, node_health};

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
        let health = Health::new(verdict, None, &Commits::default());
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
        for (before, after) in [("down: ", "; slow: a, b"), ("by ", ", so it waits"), ("", ".")] {
            let text = |size| format!("{before}{}{after}", names(size).join(", "));
            assert_eq!(sentence(&text(6)), text(6));
            let short = format!("{before}node-0, node-1, node-2 and 30 others{after}");
            assert_eq!(sentence(&text(33)), short);
        }
        let mut all: Vec<String> =
            names(99).iter().map(|it| format!("{it}{CANNOT_REACH}")).collect();
        assert_eq!(troubles(&all[..6]), all[..6]);
        all.push("does not answer".to_owned());
        assert_eq!(troubles(&all), ["99 nodes cannot reach it", "does not answer"]);
        assert_eq!(lines(names(99))[2..], ["node-2", "96 more (see -o json)"]);
    }
}
