//! Which replicas may lack register writes, according to what each node says about its peers.

use std::collections::BTreeSet;

use super::replicas::{Node, Serves};
use crate::text::count;

/// The register partitions that are not known to be in sync. Nodes are indexes into the members.
#[derive(Debug, Default)]
pub(super) struct Lag {
    /// A node, and a partition in which it has missed a write.
    missed: BTreeSet<(usize, usize)>,
    /// A node, a partition, and a peer that may have more of it. Each pair is here in both orders.
    unverified: BTreeSet<(usize, usize, usize)>,
}

impl Lag {
    pub(super) fn new(nodes: &[Node]) -> Self {
        let mut this = Self::default();
        for (at, node) in nodes.iter().enumerate() {
            for (peer, lag) in &node.register_lag {
                for &partition in lag.missed.iter().chain(&lag.unverified) {
                    let partition = usize::from(partition);
                    this.unverified.extend([(at, partition, *peer), (*peer, partition, at)]);
                }
                if is_sound(node) {
                    this.missed.extend(lag.missed.iter().map(|&it| (*peer, usize::from(it))));
                }
            }
        }
        this
    }

    /// How many partitions have replicas that still need to be compared.
    pub(super) fn partitions(&self) -> usize {
        self.unverified.iter().map(|(_, partition, _)| partition).collect::<BTreeSet<_>>().len()
    }

    /// What is said about a node that has missed writes.
    pub(super) fn warning(&self, at: usize) -> Option<String> {
        let missed = self.missed.range((at, 0)..(at + 1, 0)).count() as u64;
        (missed > 0)
            .then(|| format!("has missed register writes in {}", count(missed, "partition")))
    }

    /// Whether a replica may be behind. It need not be compared with a `stopped` node, because any
    /// majority that remains has every acknowledged write.
    pub(super) fn is_behind(
        &self,
        nodes: &[Node],
        at: usize,
        partition: usize,
        stopped: &[usize],
    ) -> bool {
        let has_missed = |node| self.missed.contains(&(node, partition));
        let mut peers = self.unverified.range((at, partition, 0)..(at, partition + 1, 0));
        has_missed(at)
            || peers.any(|&(_, _, peer)| {
                !stopped.contains(&peer)
                    && is_sound(&nodes[peer])
                    && nodes[peer].reaches[at]
                    && !nodes[peer].rebuilding.has_registers(partition)
                    && !has_missed(peer)
            })
    }
}

/// A comparison with any other node may never end, which must not count against its peers.
fn is_sound(node: &Node) -> bool {
    node.serves == Serves::Everything && node.is_confirmed && node.slow_according_to.is_empty()
}
