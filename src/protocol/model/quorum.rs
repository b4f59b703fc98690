//! Counts the answers and acknowledgements that make up a read or write quorum.
//!
//! A write needs acknowledgements from distinct nodes for distinct replicas. A replica and a hint
//! for it count once, and so does a node that holds several hints.
//!
//! A hint later moves to its replica. If A holds a hint for B, and B one for C, both copies can end
//! up on B. So each acknowledgement is an edge from its node to its replica, and the count is the
//! size of a minimum vertex cover: the fewest disks that hold the record, whichever hints have moved.

use coterie_base::NodeId;
pub use coterie_base::{Consistency, majority};
use smallvec::SmallVec;

/// Who counts toward the R and W of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuorumKind {
    /// Replicas, and hints in their place. A read can miss an acknowledged write.
    Sloppy,
    /// Replicas only, so every read meets every acknowledged write. This is the default.
    Replicas,
    /// The same, with at least a majority, and a read makes what it returns durable on one.
    Strict,
}

impl QuorumKind {
    #[must_use]
    pub fn is_strict(self) -> bool {
        self == Self::Strict
    }
}

/// Whether too few of the `voters` are left without `lost` of them.
pub fn is_majority_lost(voters: usize, lost: usize) -> bool {
    voters > 0 && voters.saturating_sub(lost) < majority(voters)
}

/// Acknowledgements of one operation in one placement version.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// (slot, node) pairs that have acknowledged.
    acks: SmallVec<(usize, NodeId), 3>,
}

impl Tally {
    /// Counts that `node` has acknowledged for the quorum slot `slot`.
    pub fn ack(&mut self, slot: usize, node: NodeId) {
        if !self.acks.contains(&(slot, node)) {
            self.acks.push((slot, node));
        }
    }

    /// Discards the acknowledgements of `node`.
    pub fn forget(&mut self, node: NodeId) {
        self.acks.retain(|ack| ack.1 != node);
    }

    /// Whether anyone has acknowledged for `slot`.
    #[must_use]
    pub fn holds(&self, slot: usize) -> bool {
        self.acks.iter().any(|ack| ack.0 == slot)
    }

    /// The fewest nodes that hold the record, whichever hints are delivered. `replica` gives a slot's node, if known.
    #[must_use]
    pub fn count(&self, replica: impl Fn(usize) -> Option<NodeId>) -> usize {
        let ends = |&(slot, node): &(usize, NodeId)| {
            [End::Node(node), replica(slot).map_or(End::Slot(slot), End::Node)]
        };
        let all = || self.acks.iter().map(ends);
        // The usual case: each replica has answered for itself.
        let meets = |ack: [End; 2], other: [End; 2]| other.iter().any(|end| ack.contains(end));
        if all().enumerate().all(|(at, ack)| !all().take(at).any(|other| meets(ack, other))) {
            return self.acks.len();
        }
        let acks: Vec<[End; 2]> = all().collect();
        (0..acks.len()).find(|&count| are_met_by(count, &acks)).unwrap_or(acks.len())
    }
}

/// One end of an acknowledgement: a node, or a replica whose node ID is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Node(NodeId),
    Slot(usize),
}

/// Whether the acknowledgements have a vertex cover of `count` ends. `count` is at most N, so the search is short.
fn are_met_by(count: usize, acks: &[[End; 2]]) -> bool {
    let Some((first, rest)) = acks.split_first() else { return true };
    count > 0
        && first.iter().any(|end| {
            let rest: Vec<_> = rest.iter().filter(|ack| !ack.contains(end)).copied().collect();
            are_met_by(count - 1, &rest)
        })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The matching by trying everything.
    fn naive(pairs: &[(usize, NodeId)]) -> usize {
        let Some((&(slot, node), rest)) = pairs.split_first() else { return 0 };
        let free: Vec<_> = rest.iter().filter(|p| p.0 != slot && p.1 != node).copied().collect();
        naive(rest).max(1 + naive(&free))
    }

    proptest! {
        #[test]
        fn the_count_is_that_of_a_naive_matching(
            pairs in proptest::collection::vec((0..5usize, 0..5u128), 0..10),
        ) {
            let mut tally = Tally::default();
            let pairs: Vec<_> = pairs.into_iter().map(|(s, n)| (s, NodeId(n))).collect();
            for &(slot, node) in &pairs {
                tally.ack(slot, node);
            }
            prop_assert_eq!(tally.count(|_| None), naive(&pairs));
        }
    }

    #[test]
    fn a_node_that_keeps_two_hints_counts_once() {
        let mut tally = Tally::default();
        tally.ack(0, NodeId(9));
        tally.ack(1, NodeId(9));
        assert_eq!(tally.count(|_| None), 1);
    }

    #[test]
    fn a_replica_and_the_hint_for_it_count_once() {
        let mut tally = Tally::default();
        tally.ack(0, NodeId(1));
        tally.ack(0, NodeId(9));
        assert_eq!(tally.count(|_| None), 1);
    }

    #[test]
    fn a_node_with_two_hints_leaves_the_slot_that_another_can_fill() {
        let mut tally = Tally::default();
        tally.ack(0, NodeId(9));
        tally.ack(1, NodeId(9));
        tally.ack(0, NodeId(1));
        assert_eq!(tally.count(|_| None), 2);
    }

    /// Node 5 holds a hint for node 4, and node 1 a hint for node 5. Both copies can be on node 5.
    #[test]
    fn two_hints_that_can_end_up_on_one_node_count_once() {
        let replica = |slot| Some(NodeId(slot as u128));
        let mut tally = Tally::default();
        tally.ack(4, NodeId(5));
        tally.ack(5, NodeId(1));
        assert_eq!((tally.count(replica), tally.count(|_| None)), (1, 2));
        tally.ack(5, NodeId(5));
        assert_eq!(tally.count(replica), 1);
        tally.ack(4, NodeId(2));
        assert_eq!(tally.count(replica), 2);
    }

    #[test]
    fn what_a_replaced_node_has_acknowledged_is_taken_back() {
        let mut tally = Tally::default();
        tally.ack(0, NodeId(1));
        tally.ack(1, NodeId(2));
        tally.ack(2, NodeId(2));
        assert_eq!(tally.count(|_| None), 2);
        tally.forget(NodeId(2));
        assert_eq!(
            (tally.count(|_| None), tally.holds(0), tally.holds(1), tally.holds(2)),
            (1, true, false, false)
        );
    }

    #[test]
    fn a_quorum_is_a_majority_of_n() {
        assert_eq!(Consistency::Quorum.of(3), 2);
        assert_eq!(Consistency::Quorum.of(4), 3);
        assert_eq!(Consistency::All.of(5), 5);
        assert_eq!(Consistency::One.of(1), 1);
    }
}
