//! How far lost partitions are rebuilt, as a bar for whoever waits at a terminal.

use std::fmt::Display;

use coterie_proto::StatusResponse;

use crate::support::term;
use crate::support::term::ProgressMeter;

/// Nodes report only how many partitions are still lost, so the highest sum so far serves as the bar's total.
#[derive(Default)]
pub(super) struct Rebuild {
    most: u64,
    bar: Option<ProgressMeter>,
}

impl Rebuild {
    /// Shows how many of the partitions are done that the nodes had lost.
    pub(super) fn show<'a>(&mut self, nodes: impl Iterator<Item = &'a StatusResponse>) {
        let (done, most) = self.progress(left(nodes));
        if most != self.most {
            self.finish();
            self.bar =
                (most > 0).then(|| ProgressMeter::start("rebuild", Some(most), "partitions"));
            self.most = most;
        }
        if let Some(bar) = &self.bar {
            bar.show(done, "partitions");
        }
    }

    /// The partitions that are done, and the total. Both are 0 once nothing is left.
    fn progress(&self, left: u64) -> (u64, u64) {
        if left == 0 {
            return (0, 0);
        }
        let most = self.most.max(left);
        (most - left, most)
    }

    /// Tells whoever watches, beside the bar.
    pub(super) fn note(&self, text: impl Display) {
        match &self.bar {
            Some(bar) => bar.note(text),
            None => term::note(text),
        }
    }

    /// Removes the bar.
    pub(super) fn finish(&mut self) {
        if let Some(bar) = self.bar.take() {
            bar.finish();
        }
    }
}

fn left<'a>(nodes: impl Iterator<Item = &'a StatusResponse>) -> u64 {
    nodes.filter_map(|node| node.counters).map(|counters| counters.partitions_lost).sum()
}

#[cfg(test)]
mod tests {
    use coterie_proto::Counters;

    use super::*;

    #[test]
    fn a_rebuild_goes_from_none_to_all_of_what_all_nodes_had_lost() {
        let node = |partitions_lost| StatusResponse {
            counters: Some(Counters { partitions_lost, ..Counters::default() }),
            ..StatusResponse::default()
        };
        let mut rebuild = Rebuild::default();
        let mut seen = vec![];
        for nodes in [[0, 30], [0, 20], [40, 10], [5, 0], [0, 0]] {
            let progress = rebuild.progress(left(nodes.map(node).iter()));
            rebuild.most = progress.1;
            seen.push(progress);
        }
        assert_eq!(seen, [(0, 30), (10, 30), (0, 50), (45, 50), (0, 0)]);
    }
}
