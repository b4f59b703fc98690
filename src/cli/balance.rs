//! `balance`: how even tables are, and how little changes move, for clusters that need not exist.
//! `docs/internals/membership.md` quotes the last table that it prints.

use std::fmt::Write as _;

use clap::Args;

use super::exit::Exit;
use crate::base::types::NodeName;
use crate::cli::term;
use crate::protocol::ring::placement::{Change, Member, Placement};

/// How many nodes the clusters have.
const NODES: [usize; 9] = [3, 4, 5, 7, 10, 20, 30, 50, 100];
/// N and Q as they are by default.
const REPLICAS: u8 = 3;
const PARTITIONS: u16 = 4096;
/// Members join one by one, and leave one by one, between these.
const FEW: usize = 5;
const MANY: usize = 40;

/// Compute load balance and data movement for example clusters of 3 to 100 nodes
#[derive(Args, Debug)]
#[command(after_help = "\
The figures come from the placement algorithm, so no cluster is needed. For a running cluster,
`coterie ring` shows the balance, and `coterie plan` shows what a change would move.

Examples:
  coterie balance
  coterie balance > balance.md")]
pub struct BalanceArgs {}

/// Runs the command.
///
/// # Errors
/// If standard output is closed.
pub fn balance(_: &BalanceArgs) -> anyhow::Result<Exit> {
    term::raw(document()?.as_bytes())?;
    Ok(Exit::Ok)
}

/// A kind of cluster.
struct Shape {
    title: &'static str,
    zones: usize,
    weights: &'static [u32],
}

const SHAPES: [Shape; 5] = [
    Shape { title: "Equal nodes, no zones", zones: 1, weights: &[1] },
    Shape { title: "Equal nodes in three zones", zones: 3, weights: &[1] },
    Shape { title: "Equal nodes in four zones", zones: 4, weights: &[1] },
    Shape { title: "Weights 1 to 4, no zones", zones: 1, weights: &[1, 2, 3, 4] },
    Shape { title: "Weights 1 to 4 in three zones", zones: 3, weights: &[1, 2, 3, 4] },
];

const HEAD: &str = "\
# Balance

This page is the output of `coterie balance`. The figures are computed by the placement algorithm, with
replication factor N = 3 and Q = 4096 partitions. They are not measured on a running cluster.

- **max/mean** is the highest load of any node divided by its fair share. The fair share is the mean,
  adjusted for weights and for two constraints: a node holds a partition at most once, and the replicas
  of a partition are spread over as many zones as possible. The design limit is 1.05.
- **moved** is the number of partition replicas that must be transferred.
- **moved/ideal** is that number divided by the minimum for any placement, which is the sum of what each
  node lacks of its new fair share. The design limit is 1.3. The ratio can be slightly below 1.00,
  because fair shares are fractional. It is well above 1.00 when zones force extra moves, for example
  when a new zone must get a replica of every partition.

Each row applies three separate changes to a cluster of that size: one node joins, three nodes join at
once, and one node leaves. A three-node cluster with N = 3 cannot shrink, unless N is lowered first or
another node joins in the same change.
";

fn document() -> anyhow::Result<String> {
    let mut text = HEAD.to_owned();
    for shape in &SHAPES {
        write!(text, "\n## {}\n\n{}", shape.title, shape.table()?)?;
    }
    write!(text, "\n## One change after another\n\n{}", in_a_row()?)?;
    Ok(text)
}

impl Shape {
    fn member(&self, index: usize) -> anyhow::Result<Member> {
        let zone = format!("zone-{}", index % self.zones);
        // Weights go round the zones as well: no zone has only the heavy nodes.
        let weight = self.weights[(index / self.zones) % self.weights.len()];
        Ok(Member { name: NodeName::new(&format!("node-{index}"))?, zone, weight })
    }

    fn members(&self, indexes: std::ops::Range<usize>) -> anyhow::Result<Vec<Member>> {
        indexes.map(|index| self.member(index)).collect()
    }

    fn table(&self) -> anyhow::Result<String> {
        let mut text = "\
| nodes | max/mean | one joins: moved | moved/ideal | max/mean | three join: moved | moved/ideal | max/mean \
| one leaves: moved | moved/ideal | max/mean |
|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|
"
        .to_owned();
        for nodes in NODES {
            let bootstrapped = Placement::bootstrap(self.members(0..nodes)?, REPLICAS, PARTITIONS);
            write!(text, "| {nodes} | {:.3} |", evenness(&bootstrapped))?;
            let join = |count| -> anyhow::Result<Change> {
                Ok(Change { joins: self.members(nodes..nodes + count)?, ..Change::default() })
            };
            let leaves = vec![self.member(nodes / 2)?.name];
            let leave = Change { leaves, ..Change::default() };
            for change in [join(1)?, join(3)?, leave] {
                match bootstrapped.next(&change) {
                    Ok(next) => {
                        let (moved, ratio) =
                            (moved(&bootstrapped, &next), ratio(&bootstrapped, &next));
                        write!(text, " {moved} | {ratio:.2} | {:.3} |", evenness(&next))?;
                    }
                    Err(_) => text.push_str(" – | – | – |"),
                }
            }
            text.push('\n');
        }
        Ok(text)
    }
}

/// Growth to many and back: errors of rounding must not add up.
fn in_a_row() -> anyhow::Result<String> {
    let mut text = format!(
        "Nodes join one at a time until there are {MANY}. They then leave one at a time, oldest first, \
         until there are {FEW}.\nThat is {} changes for each cluster. The table shows the worst \
         max/mean of any version, and the totals of all changes.\n\n\
         | cluster | max/mean | moved | moved/ideal \
         |\n|---|--:|--:|--:|\n",
        2 * (MANY - FEW)
    );
    for shape in &SHAPES {
        let mut placement = Placement::bootstrap(shape.members(0..FEW)?, REPLICAS, PARTITIONS);
        let (mut worst, mut moved_all, mut ideal_all) = (evenness(&placement), 0, 0.0);
        for step in FEW..2 * MANY - FEW {
            let change = if step < MANY {
                Change { joins: vec![shape.member(step)?], ..Change::default() }
            } else {
                Change { leaves: vec![shape.member(step - MANY)?.name], ..Change::default() }
            };
            let next = placement.next(&change)?;
            worst = worst.max(evenness(&next));
            moved_all += moved(&placement, &next);
            ideal_all += next.unavoidable(&placement);
            placement = next;
        }
        let ratio = f64::from(moved_all) / ideal_all;
        writeln!(text, "| {} | {worst:.3} | {moved_all} | {ratio:.2} |", shape.title)?;
    }
    Ok(text)
}

/// The greatest load of any member over its fair share.
fn evenness(placement: &Placement) -> f64 {
    let loads = placement.loads().into_iter().zip(placement.fair_shares());
    loads.map(|(load, share)| f64::from(load.partitions) / share).fold(0.0, f64::max)
}

/// Copies that somebody fetches.
fn moved(old: &Placement, new: &Placement) -> u32 {
    let now: Vec<Option<u16>> = old.members.iter().map(|member| new.member(&member.name)).collect();
    let pairs = old.table.chunks(old.replicas.into()).zip(new.table.chunks(new.replicas.into()));
    let fetched = pairs.map(|(before, after)| {
        let had = |replica: &u16| before.iter().any(|&old| now[usize::from(old)] == Some(*replica));
        after.iter().filter(|replica| !had(replica)).map(|_| 1).sum::<u32>()
    });
    fetched.sum()
}

fn ratio(old: &Placement, new: &Placement) -> f64 {
    f64::from(moved(old, new)) / new.unavoidable(old)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn the_manual_quotes_the_table_that_the_command_prints() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/internals/membership.md");
        let page = std::fs::read_to_string(path).unwrap();
        let text = in_a_row().unwrap();
        let (_, table) = text.split_once("\n\n").unwrap();
        assert!(
            page.contains(table),
            "docs/internals/membership.md must have this table:\n{table}"
        );
    }

    #[test]
    #[ignore = "soak: computes the placements of every size"]
    fn no_table_is_less_even_or_moves_more_than_the_design_allows() {
        let mut seen = 0;
        for line in document().unwrap().lines().filter(|line| line.starts_with("| ")) {
            let cells: Vec<&str> = line.split('|').map(str::trim).collect();
            for (at, cell) in cells.iter().enumerate() {
                // Whole numbers are counts; three digits behind the point are max/mean, two are
                // moved/ideal.
                let Some((_, behind)) = cell.split_once('.') else { continue };
                let Ok(value) = cell.parse::<f64>() else { continue };
                let most = if behind.len() == 3 { 1.05 } else { 1.3 };
                assert!(value <= most, "column {at} of {line}");
                seen += 1;
            }
        }
        assert!(seen > SHAPES.len() * NODES.len() * 6, "{seen} values were read");
    }
}
