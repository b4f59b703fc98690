//! Finds out which partitions clients can use. It knows nothing of the verdict.

use std::collections::BTreeSet;

use super::reports::Reports;
use crate::protocol::op::{Op, Reason};
use crate::protocol::quorum::Consistency;
use crate::sim::model::clock::{SECOND, Time};
use crate::sim::model::history::End;
use crate::sim::world::state::World;
use crate::types::Key;

/// The default request timeout.
const TIMEOUT: Time = 5 * SECOND;

/// The requests of a probe that failed.
pub(super) struct Failures {
    requests: Vec<Failed>,
    /// All partitions if no node is ready, and none otherwise.
    unserved: usize,
}

#[derive(Debug)]
pub(super) struct Failed {
    pub(super) through: String,
    pub(super) partition: usize,
    pub(super) is_write: bool,
    reason: Option<Reason>,
}

/// Sends a quorum read and a strict write for every partition through every ready node. Each request
/// has a new key, so that no hint can answer for a replica.
pub(super) fn probe(world: &mut World, reports: &Reports) -> Failures {
    let partitions = world.config.partitions;
    let mut sent = Vec::new();
    for report in reports.0.iter().filter(|report| report.status.ready) {
        for (partition, is_write) in (0..partitions).flat_map(|it| [(it, false), (it, true)]) {
            let number = world.history.ops.len();
            let mut keys = (0..u32::MAX).filter_map(|it| Key::new(format!("{number}/{it}")).ok());
            let Some(key) = keys.find(|key| key.partition(partitions).0 == partition) else {
                continue;
            };
            let op = if is_write {
                Op { strict: true, ..Op::set(key, "v".into(), Consistency::Quorum) }
            } else {
                Op::get(key, Consistency::Quorum)
            };
            let op = world.submit(0, op, vec![report.node], world.paced(TIMEOUT));
            let through = report.status.name.clone();
            sent.push((
                op,
                Failed { through, partition: partition.into(), is_write, reason: None },
            ));
        }
    }
    let unserved = if sent.is_empty() { partitions.into() } else { 0 };
    let failed = |(op, request): (usize, Failed)| {
        while world.history.ops[op].end.is_none() && world.next(Time::MAX).is_some() {}
        let Some(End::Failed(failure)) = &world.history.ops[op].end else { return None };
        let reason = failure.as_ref().map(|failure| failure.reason);
        // A joining or leaving node refers strict requests to other nodes, and clients retry there.
        (reason != Some(Reason::NotMember)).then_some(Failed { reason, ..request })
    };
    Failures { requests: sent.into_iter().filter_map(failed).collect(), unserved }
}

impl Failures {
    /// The partitions in which one of the selected requests failed.
    pub(super) fn partitions(&self, select: impl Fn(&Failed) -> bool) -> BTreeSet<usize> {
        let failed = self.requests.iter().filter(|it| select(it)).map(|it| it.partition);
        failed.chain(0..self.unserved).collect()
    }

    pub(super) fn describe(&self, partition: usize) -> String {
        let describe = |Failed { through, is_write, reason, .. }: &Failed| {
            let what = if *is_write { "strict write" } else { "quorum read" };
            format!("a {what} through {through} failed ({reason:?})")
        };
        match self.requests.iter().find(|it| it.partition == partition) {
            Some(failed) => describe(failed),
            None if self.unserved > 0 => "no node is ready".to_owned(),
            None => "every request succeeded".to_owned(),
        }
    }
}
