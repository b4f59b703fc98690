//! The checkers of register calls.
//!
//! R1 implies R2 to R4 for the histories that it decides. They are checked anyway: they need no
//! search, share no code with the simulator, and say more plainly what went wrong.

mod claims;
mod counters;
mod failover;
mod linearizable;
mod progress;
mod refusals;
mod restarts;
mod sentinel;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use self::sentinel::tally;
use super::judgement::Judgement;
use crate::history::History;
use crate::history::registers::{Answer, Op, Protocol, Purpose, Response, Workload};

/// The calls of each key, in the order of their beginnings.
type Keys<'a> = BTreeMap<&'a str, Vec<&'a Op>>;

/// Runs the checkers that apply to the history. None does if it has no register clients.
pub fn judge(history: &History) -> Vec<Judgement> {
    let Some(setup) = &history.header.registers else { return Vec::new() };
    let keys = by_key(history);
    let mut judgements = vec![
        linearizable::judge(history, setup, &keys),
        counters::judge(&keys),
        claims::judge(&keys),
        refusals::judge(&keys),
        progress::judge(history, setup, &keys),
    ];
    if setup.workloads.contains(&Workload::Probe) {
        judgements.push(failover::judge(history, setup));
    }
    if history.header.nemeses.contains("rolling-restart") {
        judgements.push(restarts::judge(history));
    }
    if setup.protocol == Protocol::Sentinel {
        judgements.push(sentinel::judge(history));
    }
    judgements
}

fn by_key(history: &History) -> Keys<'_> {
    let mut keys = Keys::new();
    for op in &history.registers {
        keys.entry(&op.call.key).or_default().push(op);
    }
    keys
}

/// The register's state after the last fault. R5 reports a key that has none.
fn final_read<'a>(ops: &[&'a Op]) -> Option<&'a Answer> {
    ops.iter().filter(|op| op.call.purpose == Purpose::Final).find_map(|op| op.answer())
}

/// A call and its result, for a violation.
fn describe(op: &Op) -> String {
    let result = match op.reply.as_ref().map(|reply| &reply.response) {
        Some(Response::Answer(Answer { changed, version, value })) => {
            let effect = if *changed { "changed" } else { "unchanged" };
            format!("{effect}, version {}, value {value:?}", version.0)
        }
        Some(Response::Error(error)) => format!("{}: {}", error.reason, error.message),
        None => "no reply".to_owned(),
    };
    let (call, seconds) = (&op.call, op.call.t_us as f64 / 1e6);
    format!("op {} at {seconds:.3} s through {} ({:?}: {result})", call.op, call.node, call.request)
}
