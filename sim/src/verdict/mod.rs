//! Checks the verdict of `coterie status` and `coterie can-restart` against real requests.
//!
//! ```text
//!   random faults ─▶ settle ─▶ reports ─▶ probe ─▶ stop a node ─▶ settle ─▶ probe
//!                                 └─ verdict ═╝         can-restart ═════════╝
//! ```
//!
//! A *probe* sends a quorum read, a strict write and a register read for every partition through every
//! ready node. Every live node is asked for the verdict, with and without security. The faults may destroy more
//! disks than the durability guarantee allows, so the other checkers do not run here.

#[cfg(test)]
mod claims;
mod compare;
mod probe;
pub(super) mod reports;
mod state;
#[cfg(test)]
mod tests;

use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

#[cfg(test)]
pub(super) use self::claims::{Claims, claims};
use self::probe::{Failures, probe};
use self::reports::{Access, Report, Reports};
use super::report::totals::Totals;
use super::run::draw::RunConfig;
use super::run::script::Script;
use super::world::state::World;

/// How often a run waits for a state that does not change while it is probed.
const ATTEMPTS: usize = 4;

pub(super) struct Verdicts {
    world: World,
    rng: ChaCha8Rng,
    faults: usize,
    /// Tests change each report with this, to see the check fail.
    falsify: fn(&mut Report),
}

impl Verdicts {
    pub(super) fn draw(seed: u64, options: &RunConfig) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x7e2d);
        Self { world: state::draw(seed, options, &mut rng), rng, faults: 0, falsify: |_| {} }
    }
}

impl Script for Verdicts {
    fn world(&mut self) -> &mut World {
        &mut self.world
    }

    fn faults(&self) -> (usize, String) {
        (self.faults, format!("lasting faults: {}", self.faults))
    }

    fn play(&mut self, options: &RunConfig, totals: &mut Totals) -> Result<(), String> {
        let Self { world, rng, faults, falsify } = self;
        let level = world.feature_level();
        *faults = state::inflict(world, &options.limits, rng);
        let Some((reports, failures)) = settled_probe(world) else {
            totals.cover("skipped: the state kept changing");
            return Ok(());
        };
        totals.count_level(level, world.feature_level());
        state::cases(world, &reports).for_each(|case| totals.cover(case));
        let views = reports.views([Access::Connected, Access::Direct], *falsify);
        for view in &views {
            totals.cover(compare::status(view, &failures)?);
        }
        let stopped = rng.random_range(0..world.config.founders);
        let name = world.nodes[stopped].name.to_string();
        world.kill(stopped);
        match settled_probe(world) {
            Some((after, failures)) if after.is_same_without(&reports, &name) => {
                for view in &views {
                    totals.cover(compare::restart(view, &name, &failures)?);
                }
            }
            _ => totals.cover("can-restart skipped: the stop changed the ring or a rebuild"),
        }
        Ok(())
    }
}

/// The reports of a settled state, and the requests that fail in it.
fn settled_probe(world: &mut World) -> Option<(Reports, Failures)> {
    (0..ATTEMPTS).find_map(|_| {
        let reports = state::settle(world);
        let failures = probe(world, &reports);
        Reports::of(world).is_same(&reports).then_some((reports, failures))
    })
}
