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
pub(super) mod wrong_clock;

use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

use self::run::{Latencies, Run};
use super::faults::sickness::Sickness;
use super::model::clock::{SECOND, Time};
use super::model::trace::TraceMode;
use super::report::totals::Totals;
use super::run::draw::RunConfig;
use super::run::script::Script;
use super::world::state::World;

/// The rule applies from this long after the fault.
const GRACE: Time = 10 * SECOND;
const MEASURED: Time = 5 * SECOND;
/// The longest fsync, and then the time for which a suspicion outlasts its cause.
const RECOVERY: Time = 35 * SECOND;
/// A request that waits for one takeover can take this long in a sound cluster, so less is not compared.
const NOISE: Time = 10_000;

pub(super) struct SickNode {
    run: Run,
    /// `None` in a run that was shrunk to no faults.
    sickness: Option<Sickness>,
    affects_all: bool,
}

impl SickNode {
    pub(super) fn draw(seed: u64, options: &RunConfig) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x51c4);
        let sickness = options.limits.keeps_fault(0).then_some(Sickness::draw(&mut rng));
        let is_steady = matches!(sickness, Some(Sickness::SlowCommits(_) | Sickness::SlowLinks(_)));
        let affects_all = is_steady && rng.random_ratio(1, 6);
        Self { run: Run::start(seed, options), sickness, affects_all }
    }
}

impl Script for SickNode {
    fn world(&mut self) -> &mut World {
        &mut self.run.world
    }

    fn faults(&self) -> (usize, String) {
        self.sickness.map_or_else(Default::default, |it| (1, format!("{it:?}, {}", self.run)))
    }

    fn play(&mut self, options: &RunConfig, totals: &mut Totals) -> Result<(), String> {
        let run = &mut self.run;
        totals.cover(if run.is_heavy { "heavy traffic" } else { "sparse traffic" });
        let level = run.world.feature_level();
        match self.sickness {
            None => run.load(GRACE, Some(&[]))?,
            Some(sickness) if self.affects_all => {
                totals.cover("all nodes equally slow");
                sicken_all(run, sickness)?;
            }
            Some(sickness) => {
                totals.cover(sickness.name());
                sicken_one(run, sickness, options)?;
            }
        }
        totals.count_level(level, run.world.feature_level());
        run.check_safety()
    }
}

fn sicken_all(run: &mut Run, sickness: Sickness) -> Result<(), String> {
    (0..run.world.config.nodes).for_each(|node| run.world.sicken(node, sickness));
    run.load(GRACE, Some(&[]))
}

fn sicken_one(run: &mut Run, sickness: Sickness, options: &RunConfig) -> Result<(), String> {
    let sick = run.sick;
    run.world.sicken(sick, sickness);
    // This fault begins with the first read that reaches the disk.
    while run.world.nodes[sick].hung_reads.as_ref().is_some_and(Vec::is_empty) {
        run.load(SECOND / 2, Some(&[]))?;
    }
    run.load(GRACE, None)?;
    let found = run.measure(MEASURED, &[sick])?;
    if found.iter().any(|(_, p99)| *p99 > NOISE) {
        for ((space, p99), (_, dead)) in found.into_iter().zip(with_node_dead(run.seed, options)?) {
            if p99 > NOISE.max(2 * dead) {
                return Err(format!("{space} take {p99} µs, and {dead} µs with the node dead"));
            }
        }
    }
    run.world.cure(sick);
    run.await_recovery(RECOVERY)
}

fn with_node_dead(seed: u64, options: &RunConfig) -> Result<Latencies, String> {
    let mut run =
        Run::start(seed, &RunConfig { trace: TraceMode::Hash, defect: None, ..options.clone() });
    run.world.kill(run.sick);
    run.load(GRACE, Some(&[]))?;
    run.measure(MEASURED, &[])
}
