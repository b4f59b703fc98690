//! Checks that one sick node hurts the clients of the others no more than a dead one.
//!
//! From ten seconds after the fault, in both key spaces:
//! - no request to a sound node fails;
//! - their 99th percentile is within twice that of the same run with the node dead;
//! - every sound node finds the sick one slow, and no other, without interruption.
//!
//! After a cure, no node is slow any more. If all nodes are equally slow or distant, none is ever slow.
//! One seed in six has a [wrong clock](wrong_clock) instead.

mod run;
#[cfg(test)]
mod tests;
mod wrong_clock;

use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

use self::run::{Latencies, Run};
use self::wrong_clock::check_wrong_clock;
use super::faults::sickness::Sickness;
use super::model::clock::{SECOND, Time};
use super::model::trace::TraceMode;
use super::report::checked::Checked;
use crate::protocol::defect::SeededDefect;

/// The rule applies from this long after the fault.
const GRACE: Time = 10 * SECOND;
const MEASURED: Time = 5 * SECOND;
/// The longest fsync, and then the time for which a suspicion outlasts its cause.
const RECOVERY: Time = 35 * SECOND;
/// A request that waits for one takeover can take this long in a sound cluster, so less is not compared.
const NOISE: Time = 10_000;

pub(crate) fn check_sick_node(seed: u64, trace: TraceMode) -> Checked {
    if seed % 6 != 5 {
        return check(seed, trace, None);
    }
    let mut checked = Checked { seeds: 1, ..Checked::default() };
    checked.cover("wrong clock");
    let (result, lines) = check_wrong_clock(seed, trace, None);
    checked.failures.extend(result.err().map(|failure| (seed, failure)));
    Checked { trace: lines, ..checked }
}

fn check(seed: u64, trace: TraceMode, defect: Option<SeededDefect>) -> Checked {
    let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x51c4);
    let (sickness, mut run) = (Sickness::draw(&mut rng), Run::start(seed, trace, defect));
    let mut checked = Checked { seeds: 1, ..Checked::default() };
    checked.cover(if run.is_heavy { "heavy traffic" } else { "sparse traffic" });
    let is_steady = matches!(sickness, Sickness::SlowCommits(_) | Sickness::SlowLinks(_));
    let result = if is_steady && rng.random_ratio(1, 6) {
        checked.cover("all nodes equally slow");
        sicken_all(&mut run, sickness)
    } else {
        checked.cover(sickness.name());
        sicken_one(&mut run, sickness)
    };
    if let Err(failure) = result.and_then(|()| run.check_safety()) {
        checked.failures.insert(seed, format!("{failure} ({sickness:?}, {run})"));
    }
    checked.trace = run.world.trace.take_lines();
    checked
}

fn sicken_all(run: &mut Run, sickness: Sickness) -> Result<(), String> {
    (0..run.world.config.nodes).for_each(|node| run.world.sicken(node, sickness));
    run.load(GRACE, Some(&[]))
}

fn sicken_one(run: &mut Run, sickness: Sickness) -> Result<(), String> {
    let sick = run.sick;
    run.world.sicken(sick, sickness);
    // This fault begins with the first read that reaches the disk.
    while run.world.nodes[sick].hung_reads.as_ref().is_some_and(Vec::is_empty) {
        run.load(SECOND / 2, Some(&[]))?;
    }
    run.load(GRACE, None)?;
    let found = run.measure(MEASURED, &[sick])?;
    if found.iter().any(|(_, p99)| *p99 > NOISE) {
        for ((space, p99), (_, dead)) in found.into_iter().zip(with_node_dead(run.seed)?) {
            if p99 > NOISE.max(2 * dead) {
                return Err(format!("{space} take {p99} µs, and {dead} µs with the node dead"));
            }
        }
    }
    run.world.cure(sick);
    run.await_recovery(RECOVERY)
}

fn with_node_dead(seed: u64) -> Result<Latencies, String> {
    let mut run = Run::start(seed, TraceMode::Hash, None);
    run.world.kill(run.sick);
    run.load(GRACE, Some(&[]))?;
    run.measure(MEASURED, &[])
}
