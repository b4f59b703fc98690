//! Plays the phases of any preset, and reports on them in one form.

use std::panic::{AssertUnwindSafe, catch_unwind};

use coterie_protocol::model::register::RegisterError;

use super::draw::{Preset, RunConfig};
use crate::model::history::End;
use crate::observer::violation::{Check, Violation};
use crate::report::shrunk::Size;
use crate::report::summary::{Report, RunStats};
use crate::report::totals::{Counters, Totals};
use crate::world::state::World;

/// The client that sends the final reads. They do not count as requests of the run.
pub(super) const JUDGE: usize = usize::MAX;

/// The phases of a run.
pub(crate) trait Script {
    fn world(&mut self) -> &mut World;

    /// How many faults the run has, and their description.
    fn faults(&self) -> (usize, String);

    /// An error says what the cluster has failed to reach. Other violations go to the observer.
    fn play(&mut self, options: &RunConfig, totals: &mut Totals) -> Result<(), String>;
}

/// Plays a script. A panic counts as a violation.
pub(crate) fn play<S: Script>(
    seed: u64,
    options: &RunConfig,
    make: impl FnOnce() -> S,
) -> (Report, Totals) {
    let mut totals = Totals::default();
    let Ok(mut script) = catch_unwind(AssertUnwindSafe(make)) else {
        return (Report::of_panic(seed, options.story), totals);
    };
    script.world().history.window.clone_from(&options.limits.ops);
    let failure = match catch_unwind(AssertUnwindSafe(|| script.play(options, &mut totals))) {
        Ok(result) => result.err().map(|what| (Check::C6, what)),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or(panic.downcast_ref().copied()).unwrap_or_default();
            Some((Check::Panic, format!("the core panicked: {text}")))
        }
    };
    let ((faults, plan), world) = (script.faults(), script.world());
    // That preset may destroy more disks than the durability guarantee allows.
    let observed = world.observer.violations().iter().filter(|_| options.preset != Preset::Verdict);
    let failure = failure.map(|(check, what)| Violation { check, time: world.time, what });
    let violations = observed.cloned().chain(failure).collect();
    let stats = RunStats { overwritten: totals.overwritten, ..count_ops(world) };
    count_register_calls(world, &mut totals.registers);
    let ops = usize::try_from(stats.ops).unwrap_or_default() + world.history.registers.len();
    let size = Size { nodes: world.config.nodes, ops, wanted: world.history.wanted, faults };
    let (trace_hash, lines) = (world.trace.hash(), world.trace.take_lines());
    totals.hashes.insert(seed, trace_hash);
    let (story, topology, shrunk) = (options.story, topology(world), None);
    (
        Report { seed, story, topology, size, plan, trace_hash, violations, stats, lines, shrunk },
        totals,
    )
}

fn topology(World { config, .. }: &World) -> String {
    format!(
        "{} nodes, N = {}{}, {} partitions, {} workers per node, pace {}, {}",
        config.nodes,
        config.replicas,
        if config.sloppy { ", sloppy" } else { "" },
        config.partitions,
        config.workers,
        config.pace,
        if config.control { "real membership protocol" } else { "membership from an oracle" }
    )
}

fn count_ops(world: &World) -> RunStats {
    let mut stats = RunStats {
        virtual_micros: world.time,
        node_micros: world.time * world.config.pace,
        faults: world.took_effect(),
        counts: world.counts,
        ..RunStats::default()
    };
    for op in world.history.ops.iter().filter(|op| op.client != JUDGE) {
        stats.ops += 1;
        match &op.end {
            Some(End::Written(_)) => stats.acknowledged += 1,
            Some(End::Read(_)) => stats.reads += 1,
            Some(End::Failed(_)) if !op.maybe => stats.failed += 1,
            Some(End::Failed(_)) | None => stats.unknown += 1,
        }
    }
    stats
}

/// `settled` partitions and `confirmed_reads` are those of the processes that ran last.
fn count_register_calls(world: &World, counts: &mut Counters) {
    let stats = world.register_stats();
    counts.extend([("settled", stats.settled), ("confirmed_reads", stats.confirmed_reads)]);
    for name in ["histories", "undecided", "answered", "not_started", "unknown"] {
        counts.entry(name).or_default();
    }
    let filled = world.history.registers.iter().filter(|it| it.request.place.is_some());
    counts.extend([("places", filled.count() as u64)]);
    let multi_reads = world.history.pipelines.iter().filter(|it| it.multi_read.is_some());
    let shown = multi_reads.filter(|it| it.commands[0].end.is_some());
    counts.extend([("multi_reads", shown.count() as u64)]);
    let in_turns = world.history.registers.iter().filter(|it| it.request.operation.needs_turn());
    let answered = in_turns.filter(|it| matches!(it.end, Some((_, Some(Ok(_))))));
    counts.extend([("transactions_and_queries", answered.count() as u64)]);
    for call in &world.history.registers {
        let name = match call.end.as_ref().and_then(|(_, result)| result.as_ref()) {
            Some(Err(RegisterError::NotStarted(_))) => "not_started",
            Some(Err(RegisterError::Unknown)) | None => "unknown",
            Some(_) => "answered",
        };
        *counts.entry(name).or_default() += 1;
    }
}
