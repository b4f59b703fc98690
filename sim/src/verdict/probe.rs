//! Finds out which partitions clients can use. It knows nothing of the verdict.

use coterie_base::{Key, SmallSet};
use coterie_protocol::model::register::{Operation, RegisterKey, Request};
use coterie_protocol::model::{Consistency, Op, Reason};

use super::reports::Reports;
use crate::model::clock::{SECOND, Time};
use crate::model::history::End;
use crate::world::state::World;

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
    pub(super) kind: Kind,
    reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    QuorumRead,
    StrictWrite,
    /// A replica rebuilds registers separately, so they can lack a quorum that ordinary keys have. The
    /// first read of a register needs a takeover or a tombstone, so it also needs disks with room.
    RegisterRead,
}

/// Sends each kind of request for every partition through every ready node. Each request has a new key,
/// so that no hint can answer for a replica.
pub(super) fn probe(world: &mut World, reports: &Reports) -> Failures {
    let partitions = world.config.partitions;
    let mut sent = Vec::new();
    for report in reports.0.iter().filter(|report| report.status.ready) {
        for partition in 0..partitions {
            for kind in [Kind::QuorumRead, Kind::StrictWrite, Kind::RegisterRead] {
                let (through, reason) = (report.status.name.clone(), String::new());
                let call = send(world, report.node, partition, kind);
                sent.extend(
                    call.map(|it| {
                        (it, Failed { through, partition: partition.into(), kind, reason })
                    }),
                );
            }
        }
    }
    let unserved = if sent.is_empty() { partitions.into() } else { 0 };
    let failed = |(call, request): (usize, Failed)| {
        Some(Failed { reason: await_failure(world, call, request.kind)?, ..request })
    };
    Failures { requests: sent.into_iter().filter_map(failed).collect(), unserved }
}

/// Returns the request's place in the history of its key space.
fn send(world: &mut World, node: usize, partition: u16, kind: Kind) -> Option<usize> {
    let (partitions, number) = (world.config.partitions, world.history.ops.len());
    let names = (0..u32::MAX).map(|it| format!("{number}/{it}"));
    if kind == Kind::RegisterRead {
        let mut keys = names.filter_map(|name| RegisterKey::new(name.as_bytes()));
        let key = keys.find(|key| key.partition(partitions).ordinary().0 == partition)?;
        return Some(world.call_register(node, Request::new(key, Operation::Get), TIMEOUT));
    }
    let mut keys = names.filter_map(|name| Key::new(name).ok());
    let key = keys.find(|key| key.partition(partitions).0 == partition)?;
    let op = if kind == Kind::StrictWrite {
        Op { strict: true, ..Op::set(key, "v".into(), Consistency::Quorum) }
    } else {
        Op::get(key, Consistency::Quorum)
    };
    Some(world.submit(0, op, vec![node], world.paced(TIMEOUT)))
}

/// Waits for the end of a request, and returns why it has failed.
fn await_failure(world: &mut World, call: usize, kind: Kind) -> Option<String> {
    if kind == Kind::RegisterRead {
        while world.history.registers[call].end.is_none() && world.next(Time::MAX).is_some() {}
        let result = world.history.registers[call].end.as_ref().and_then(|(_, it)| it.as_ref());
        return (!matches!(result, Some(Ok(_)))).then(|| format!("{result:?}"));
    }
    while world.history.ops[call].end.is_none() && world.next(Time::MAX).is_some() {}
    let Some(End::Failed(failure)) = &world.history.ops[call].end else { return None };
    let reason = failure.as_ref().map(|failure| failure.reason);
    // A joining or leaving node refers strict requests to other nodes, and clients retry there.
    (reason != Some(Reason::NotMember)).then(|| format!("{reason:?}"))
}

impl Failures {
    /// The partitions in which one of the selected requests failed.
    pub(super) fn partitions(&self, select: impl Fn(&Failed) -> bool) -> SmallSet<usize> {
        let failed = self.requests.iter().filter(|it| select(it)).map(|it| it.partition);
        failed.chain(0..self.unserved).collect()
    }

    pub(super) fn describe(&self, partition: usize) -> String {
        let describe = |Failed { through, kind, reason, .. }: &Failed| {
            format!("a {kind:?} through {through} failed ({reason})")
        };
        match self.requests.iter().find(|it| it.partition == partition) {
            Some(failed) => describe(failed),
            None if self.unserved > 0 => "no node is ready".to_owned(),
            None => "every request succeeded".to_owned(),
        }
    }
}
