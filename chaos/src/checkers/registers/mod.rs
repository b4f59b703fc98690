//! The checkers of register calls.
//!
//! R1 implies R2 to R4 for the histories that it decides. They are checked anyway: they need no
//! search, share no code with the simulator, and say more plainly what went wrong.

mod calls;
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

pub use self::sentinel::tally;
use super::judgement::Judgement;
use crate::history::History;
use crate::history::registers::{Protocol, Workload};

/// Runs the checkers that apply to the history. None does if it has no register clients.
pub fn judge(history: &History) -> Vec<Judgement> {
    let Some(setup) = &history.header.registers else { return Vec::new() };
    let keys = calls::by_key(history);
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
