//! Random runs in which a minority of clocks is wrong. In both key spaces, every value must live
//! for its TTL in true time, and must not return once a read has found it expired.

use rand::RngExt as _;
use rand::rngs::ChaCha8Rng;

use crate::checks::ttls::Slack;
use crate::faults::clocks::{CHRONY_SLEW_PPM, USUAL_DRIFT_PPM};
use crate::faults::inject::Fault;
use crate::faults::plan::{Distances, Plan, Span};
use crate::model::clock::{SECOND, Time};
use crate::model::tally::FaultKind;
use crate::run::draw::{ROUND, RunConfig};
use crate::run::setup::{Clients, Setup};
use crate::workload::mixed::Workload;
use crate::workload::ttls::Ttls;
use crate::world::state::{World, WorldConfig};

const SPAN: Span = Span { begin: 8 * SECOND, heal: 30 * SECOND, pace: 1, beat: None };

pub(crate) fn draw(seed: u64, options: &RunConfig) -> Setup {
    let nodes = options.limits.nodes(if seed.is_multiple_of(5) { 5 } else { 3 }, 3);
    let mut world = World::new(WorldConfig {
        level_limit: options.level_limit(seed),
        defect: options.defect,
        ..WorldConfig::new(seed, nodes, options.trace)
    });
    world.config.tuning.sync_interval = ROUND;
    let (mut plan, rng) = (Plan::told(Vec::new(), SPAN, []), &mut world.rng);
    (plan.distances, plan.drift_ppm) = (Distances::Near, USUAL_DRIFT_PPM);
    let (sick, at) = (rng.random_range(0..nodes), rng.random_range(11 * SECOND..15 * SECOND));
    let late = match seed % 11 {
        // Until it has caught up, a node that is behind may show values that have expired.
        6.. => plan.draw_paused_machine(sick, at, rng),
        0 | 1 => {
            draw_slew(&mut plan, sick, (at, Fault::Kill((sick + 2) % nodes)), rng);
            0
        }
        _ => draw_step(&mut plan.faults, nodes, sick, at, rng),
    };
    let mut workload = Workload::draw(SPAN.heal, rng);
    workload.stopped = true;
    let clients = Clients {
        ttls: Some(Ttls::new(seed, SPAN, if rng.random() { 400 } else { 15 })),
        slack: Some(Slack { late: Some(late), ..Slack::default() }),
        ..Clients::default()
    };
    plan.draw_upgrades(&world);
    Setup { world, plan, workload, clients }
}

/// A right clock slews away, or a wrong one is corrected as chrony does it. The latter may come with a kill.
fn draw_slew(plan: &mut Plan, sick: usize, kill: (Time, Fault), rng: &mut ChaCha8Rng) {
    if rng.random() {
        return plan.draw_slews(sick, rng);
    }
    let offset: i64 = rng.random_range(1_000..50_000) * if rng.random() { 1 } else { -1 };
    let corrected =
        SPAN.begin + offset.unsigned_abs() * 1000 * SECOND / CHRONY_SLEW_PPM.unsigned_abs();
    plan.faults.push((0, Fault::WallClock(sick, offset, FaultKind::ClockOffset)));
    plan.faults.push((SPAN.begin, Fault::Slew(sick, -offset.signum() * CHRONY_SLEW_PPM)));
    plan.faults.extend((corrected < SPAN.heal).then_some((corrected, Fault::Slew(sick, 0))));
    plan.faults.extend(rng.random::<bool>().then_some(kill));
}

/// A step of 32 ms to two years, which may end. One node may restart, and another may be down.
/// Returns for how long a value may outlive its TTL.
fn draw_step(
    faults: &mut Vec<(Time, Fault)>,
    nodes: usize,
    sick: usize,
    at: Time,
    rng: &mut ChaCha8Rng,
) -> Time {
    let bits = if rng.random() { rng.random_range(5..16) } else { rng.random_range(16..36) };
    let size: i64 = rng.random_range(1 << bits..2 << bits);
    let set = |offset| Fault::WallClock(sick, offset, FaultKind::ClockJump);
    let from = if rng.random_ratio(1, 6) { 0 } else { at };
    let is_fast = rng.random();
    faults.push((from, set(if is_fast { size } else { -size })));
    if rng.random() {
        faults.push((at + rng.random_range(1_000..5 * SECOND), set(0)));
    }
    let (is_one_down, mut late) = (rng.random_ratio(1, 3), 0);
    if is_one_down {
        faults.push((rng.random_range(SPAN.begin..at + SECOND), Fault::Kill((sick + 2) % nodes)));
    }
    if rng.random_ratio(1, 3) {
        let node = (sick + rng.random_range(0..2)) % nodes;
        faults.extend([(at, Fault::Kill(node)), (at + SECOND, Fault::Start(node))]);
        // The restarted node may be unable to decide between close clocks, and then waits for both.
        // Nor can it tell its own fast clock from a pause of the other node, up to `clock.max_skew`.
        if is_one_down && (size <= 1_000 || is_fast && node == sick && size <= 60_000) {
            late = size.unsigned_abs() * 1000;
        }
    }
    late
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::runner::Runner;
    use crate::run::script::play;

    fn checked_reads(seed: u64, change: impl FnOnce(&mut Setup)) -> u64 {
        let mut setup = draw(seed, &RunConfig::default());
        change(&mut setup);
        let (report, totals) = play(seed, &RunConfig::default(), || Runner::new(setup));
        assert_eq!(report.violations, [], "seed {seed}");
        totals.ttl_reads
    }

    #[test]
    fn one_wrong_clock_changes_no_ttl() {
        assert!((0..16).map(|seed| checked_reads(seed, |_| {})).sum::<u64>() > 1_000);
    }

    #[test]
    fn one_slewing_clock_changes_no_ttl() {
        let seeds = (0..8).flat_map(|turn| [11 * turn, 11 * turn + 1]);
        assert!(seeds.map(|seed| checked_reads(seed, |_| {})).sum::<u64>() > 1_000);
    }

    #[test]
    fn a_clock_that_is_corrected_while_a_restarted_node_disputes_it_shortens_no_ttl() {
        let set = |offset| Fault::WallClock(0, offset, FaultKind::ClockJump);
        // The first case looks the same as a pause of node 1, so its values live 9 s longer.
        for (seed, restarted, offset, late) in [
            (1, 0, 9_000, 9 * SECOND),
            (1, 0, 90_000, 0),
            (2, 1, 9_000, 0),
            (3, 0, -9_000, 0),
            (4, 1, -9_000, 0),
        ] {
            let faults = [
                Fault::Kill(2),
                set(offset),
                Fault::Kill(restarted),
                Fault::Start(restarted),
                set(0),
            ];
            let reads = checked_reads(seed, |setup| {
                setup.plan.faults = (10..).map(|second| second * SECOND).zip(faults).collect();
                setup.clients.ttls = Some(Ttls::new(seed, SPAN, 400));
                setup.clients.slack = Some(Slack { late: Some(late), ..Slack::default() });
            });
            assert!(reads > 0);
        }
    }
}
