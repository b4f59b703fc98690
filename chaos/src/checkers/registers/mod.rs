//! The checkers of register calls.
//!
//! R1 implies R2 to R4 for the histories that it decides. They are checked anyway: they need no
//! search, share no code with the simulator, and say more plainly what went wrong.

mod calls;
mod claims;
mod counters;
mod failover;
mod held;
mod linearizable;
mod noise;
mod progress;
mod refusals;
mod restarts;
mod sentinel;
#[cfg(test)]
mod tests;

use self::noise::Noise;
pub use self::sentinel::tally;
use super::judgement::Judgement;
use crate::history::History;
use crate::history::registers::{Group, Protocol, Setup, Workload};

/// Each checker's ID, and its ID and invariant when it judges [`Group::Redis`].
const FOR_REDIS_KEYS: [(&str, &str, &str); 7] = [
    ("R1", "K1", "the history of every Redis key is linearizable"),
    ("R2", "K2", "every Redis counter is exact, and no two increments return the same number"),
    ("R3", "K3", "no SET NX has two winners, and its final value is the winner's"),
    ("R4", "K4", "a Redis write that failed with a known outcome had no effect"),
    ("R5", "K5", "while a quorum is up, Redis commands through healthy nodes succeed"),
    ("R6", "K6", "Redis commands that are sent after a node has failed succeed in time"),
    (
        "R7",
        "K7",
        "a rolling restart causes no unknown Redis outcome (on Kubernetes, clients reconnect often)",
    ),
];

/// Runs the checkers that apply to the history. None does if it has no register clients.
pub fn judge(history: &History) -> Vec<Judgement> {
    let main = history.header.registers.clone().map(|setup| (Group::Main, setup));
    let noise = Noise::of(history);
    let judge_group = |(group, setup): &(Group, Setup)| {
        let checkers = |history: &History| judge_clients(history, setup, &noise);
        match group {
            Group::Main => checkers(&history.of_group(*group)),
            Group::Redis => {
                checkers(&history.of_group(*group)).into_iter().map(for_redis).collect()
            }
            Group::HeldRedis => {
                vec![for_redis(held::judge(history, checkers))]
            }
        }
    };
    main.iter().chain(&history.header.groups).flat_map(judge_group).collect()
}

fn for_redis(mut judgement: Judgement) -> Judgement {
    if let Some(&(_, id, promise)) = FOR_REDIS_KEYS.iter().find(|it| it.0 == judgement.id) {
        (judgement.id, judgement.promise) = (id, promise);
    }
    for why in &mut judgement.inconclusive {
        *why = format!("{}: {why}", judgement.id);
    }
    judgement
}

fn judge_clients(history: &History, setup: &Setup, noise: &Noise) -> Vec<Judgement> {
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
        judgements.push(restarts::judge(history, noise));
    }
    if setup.protocol == Protocol::Sentinel {
        judgements.push(sentinel::judge(history));
    }
    judgements
}
