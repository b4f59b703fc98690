//! The progress of each worker in a ring change. The control core derives the node's three trackers from it.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use crate::wire::PlacementTag;

/// A worker's progress in a ring change. Each tag covers its version and all older ones. It never goes back, unless a
/// rival version replaces it.
///
/// A node's progress is that of its slowest worker: see [`Progresses`]. The node stores it durably before announcing
/// it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RingProgress {
    /// No running write, strict read, repair or hint replay ignores this version, and this node is not still dropping a
    /// partition that the version assigns to it.
    pub acked: PlacementTag,
    /// This version's replicas, except force-removed ones, have merged every record and hint that was here when all
    /// members had acknowledged it. A partition whose replicas do not change needs no transfer.
    pub synced: PlacementTag,
    /// No read is running that asks a version older than this one.
    pub reads_ended: PlacementTag,
    /// What the above still waits for.
    pub waiting: Waiting,
}

/// What a change of the ring waits for in a worker, or in a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    /// Requests, mainly writes and strict reads, that began before this worker knew the newest version.
    pub ops: u64,
    /// Reads of an older version than the one to be read.
    pub reads: u64,
    /// Partitions whose transfer to the new replicas is not complete.
    pub exchanges: u64,
    /// Targets whose hints are not known to have reached all replicas.
    pub hints: u64,
}

/// The latest progress that each worker of a node has reported.
#[derive(Clone, Debug)]
pub struct Progresses {
    told: Vec<Option<RingProgress>>,
}

impl Progresses {
    /// No worker has reported yet.
    #[must_use]
    pub fn new(workers: usize) -> Self {
        Self { told: vec![None; workers] }
    }

    /// Each worker's last report.
    #[must_use]
    pub fn last(&self) -> &[Option<RingProgress>] {
        &self.told
    }

    /// Records a worker's report, and returns the node's progress. That is `None` until every worker has reported, and
    /// while they report rival versions, because they do not have the same view yet.
    pub fn told(&mut self, index: usize, progress: RingProgress) -> Option<RingProgress> {
        self.told[index] = Some(progress);
        let mut all = self.told.iter().copied();
        all.next()?.and_then(|first| all.try_fold(first, |sum, next| sum.with(&next?)))
    }
}

impl RingProgress {
    /// The lesser of two workers' progress, and the sum of what they wait for; none if they speak of
    /// rivals.
    fn with(&self, other: &Self) -> Option<Self> {
        let lesser = |a: PlacementTag, b: PlacementTag| match a.number.cmp(&b.number) {
            Ordering::Less => Some(a),
            Ordering::Greater => Some(b),
            Ordering::Equal => (a == b).then_some(a),
        };
        let (one, two) = (&self.waiting, &other.waiting);
        Some(Self {
            acked: lesser(self.acked, other.acked)?,
            synced: lesser(self.synced, other.synced)?,
            reads_ended: lesser(self.reads_ended, other.reads_ended)?,
            waiting: Waiting {
                ops: one.ops + two.ops,
                reads: one.reads + two.reads,
                exchanges: one.exchanges + two.exchanges,
                hints: one.hints + two.hints,
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(number: u32, hash: u64) -> RingProgress {
        let tag = PlacementTag { number, hash };
        let waiting = Waiting { ops: 1, ..Waiting::default() };
        RingProgress { acked: tag, synced: tag, reads_ended: tag, waiting }
    }

    #[test]
    fn the_progress_of_a_node_is_that_of_its_slowest_worker() {
        let mut told = Progresses::new(2);
        assert_eq!(told.told(0, at(2, 7)), None, "the other has told nothing");
        let sum = told.told(1, at(1, 5)).unwrap();
        assert_eq!((sum.acked.number, sum.waiting.ops), (1, 2));
        assert_eq!(told.told(1, at(2, 7)).unwrap().acked.number, 2);
        assert_eq!(told.told(1, at(2, 8)), None, "they speak of rivals");
    }
}
