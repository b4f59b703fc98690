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

mod compare;
mod probe;
mod reports;
mod state;
#[cfg(test)]
mod tests;

use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

use self::probe::{Failures, probe};
use self::reports::{Access, Report, Reports};
use super::model::trace::TraceMode;
use super::report::checked::Checked;
use super::world::state::World;

/// How often a run waits for a state that does not change while it is probed.
const ATTEMPTS: usize = 4;

pub(crate) fn check_verdict(seed: u64, trace: TraceMode) -> Checked {
    check(seed, trace, |_| {})
}

/// One run. Tests pass a `falsify` that changes each report, to see the check fail.
fn check(seed: u64, trace: TraceMode, falsify: fn(&mut Report)) -> Checked {
    let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x7e2d);
    let mut world = state::draw(seed, trace, &mut rng);
    let mut checked = Checked { seeds: 1, ..Checked::default() };
    if let Err(disagreement) = compare_all(&mut world, &mut rng, falsify, &mut checked) {
        checked.failures.insert(seed, disagreement);
    }
    checked.trace = world.trace.take_lines();
    checked
}

fn compare_all(
    world: &mut World,
    rng: &mut ChaCha8Rng,
    falsify: fn(&mut Report),
    checked: &mut Checked,
) -> Result<(), String> {
    let Some((reports, failures)) = settled_probe(world) else {
        checked.cover("skipped: the state kept changing");
        return Ok(());
    };
    state::cases(world, &reports).for_each(|case| checked.cover(case));
    let views = reports.views([Access::Connected, Access::Direct], falsify);
    for view in &views {
        checked.cover(compare::status(view, &failures)?);
    }
    let stopped = rng.random_range(0..world.config.founders);
    let name = world.nodes[stopped].name.to_string();
    world.kill(stopped);
    match settled_probe(world) {
        Some((after, failures)) if after.is_same_without(&reports, &name) => {
            for view in &views {
                checked.cover(compare::restart(view, &name, &failures)?);
            }
        }
        _ => checked.cover("can-restart skipped: the stop changed the ring or a rebuild"),
    }
    Ok(())
}

/// The reports of a settled state, and the requests that fail in it.
fn settled_probe(world: &mut World) -> Option<(Reports, Failures)> {
    (0..ATTEMPTS).find_map(|_| {
        let reports = state::settle(world);
        let failures = probe(world, &reports);
        Reports::of(world).is_same(&reports).then_some((reports, failures))
    })
}
