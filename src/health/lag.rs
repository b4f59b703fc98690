//! Which replicas may lack writes that have no hint, according to what each node says about its peers.

use std::collections::BTreeSet;

use coterie_base::SmallSet;
use coterie_base::text::count;

use super::replicas::{Node, Serves};

/// The partitions that are not known to be in sync. Nodes are indexes into the members.
#[derive(Debug, Default)]
pub(super) struct Lag {
    registers: SpaceLag,
    ordinary: SpaceLag,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeySpace {
    Registers,
    Ordinary,
}

#[derive(Debug, Default)]
struct SpaceLag {
    /// A node, and a partition in which it has missed a write.
    missed: BTreeSet<(usize, usize)>,
    /// A node, a partition, and a peer that may have more of it. Each pair is here in both orders.
    unverified: BTreeSet<(usize, usize, usize)>,
}

impl Lag {
    pub(super) fn new(nodes: &[Node]) -> Self {
        let mut this = Self::default();
        for (at, node) in nodes.iter().enumerate() {
            for (peer, lag) in &node.replica_lag {
                let (missed, unverified) = (&lag.missed_registers, &lag.unverified_registers);
                this.registers.add((at, node), *peer, missed, unverified);
                this.ordinary.add((at, node), *peer, &lag.missed_keys, &lag.unverified_keys);
            }
        }
        this
    }

    /// How many partitions have replicas that still need to be compared.
    pub(super) fn partitions(&self, space: KeySpace) -> usize {
        let lag = match space {
            KeySpace::Registers => &self.registers,
            KeySpace::Ordinary => &self.ordinary,
        };
        lag.unverified.iter().map(|it| it.1).collect::<SmallSet<_>>().len()
    }

    /// What is said about a node that has missed writes.
    pub(super) fn warning(&self, at: usize) -> Option<String> {
        let ordinary = self.ordinary.missed_partitions(at);
        let ordinary = ordinary.map(|it| format!("writes in {it}, for which no hints were kept"));
        let registers = self.registers.missed_partitions(at);
        let registers = registers.map(|it| format!("register writes in {it}"));
        let missed: Vec<String> = registers.into_iter().chain(ordinary).collect();
        (!missed.is_empty()).then(|| format!("has missed {}", missed.join(", and ")))
    }

    /// Whether a replica may be behind. Its registers need not be compared with a `stopped` node,
    /// because any majority that remains has every acknowledged write. That is not so for ordinary keys.
    pub(super) fn is_behind(
        &self,
        nodes: &[Node],
        at: usize,
        partition: usize,
        stopped: &[usize],
    ) -> bool {
        let can_compare = |peer: usize| is_sound(&nodes[peer]) && nodes[peer].reaches[at];
        let has_registers = |peer| {
            can_compare(peer)
                && !stopped.contains(&peer)
                && !nodes[peer].rebuilding.has_registers(partition)
        };
        let has_keys = |peer| can_compare(peer) && !nodes[peer].rebuilding.has_keys(partition);
        self.registers.is_behind(at, partition, has_registers)
            || self.ordinary.is_behind(at, partition, has_keys)
    }
}

impl SpaceLag {
    /// Adds what one node says about a peer.
    fn add(&mut self, (at, node): (usize, &Node), peer: usize, missed: &[u32], unverified: &[u32]) {
        for &partition in missed.iter().chain(unverified) {
            let partition = partition as usize;
            self.unverified.extend([(at, partition, peer), (peer, partition, at)]);
        }
        // A claim that the peer has missed a write counts only from a node that can finish a comparison.
        if is_sound(node) {
            self.missed.extend(missed.iter().map(|&it| (peer, it as usize)));
        }
    }

    fn missed_partitions(&self, at: usize) -> Option<String> {
        let missed = self.missed.range((at, 0)..(at + 1, 0)).count() as u64;
        (missed > 0).then(|| count(missed, "partition"))
    }

    /// Whether a node has missed a write, or has yet to be compared with a peer that `counts`. A peer that is known to
    /// have missed a write explains the difference itself, so it casts no doubt on this node.
    fn is_behind(&self, at: usize, partition: usize, counts: impl Fn(usize) -> bool) -> bool {
        let has_missed = |node| self.missed.contains(&(node, partition));
        let mut peers = self.unverified.range((at, partition, 0)..(at, partition + 1, 0));
        has_missed(at) || peers.any(|&(_, _, peer)| counts(peer) && !has_missed(peer))
    }
}

/// Whether a node can finish a comparison. With one that is down, full, unconfirmed or slow, it may never end, and that
/// must not count against its peers.
fn is_sound(node: &Node) -> bool {
    node.serves == Serves::Everything && node.is_confirmed && node.slow_according_to.is_empty()
}
