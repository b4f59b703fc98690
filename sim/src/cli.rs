//! The command line of `coterie-sim`.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory as _, Parser};
use coterie_base::SmallMap;
use coterie_base::text::{count, grouped};
use coterie_protocol::defect::SeededDefect;
use serde::Serialize;

use crate::batch::{run_and_shrink, run_seeds};
use crate::model::trace::TraceMode;
use crate::report::shrunk::Limits;
use crate::report::summary::{Report, RunStats};
use crate::report::totals::{Counters, Levels, Totals};
use crate::run::draw::{Preset, RunConfig};
use crate::story::Story;
use crate::term::{self, Output, Progress};
use crate::workload::sequential::Judged;

/// Test the protocol in a deterministic simulation with injected faults
#[derive(Parser, Debug)]
#[command(
    name = "coterie-sim",
    version,
    max_term_width = 100,
    after_help = "\
Each seed defines one simulation run: 3 to 7 initial members, nodes that may join later, clients of
ordinary keys and registers, and random faults. The faults include kills, paused machines, cold
starts, network partitions, wrong clocks, slow or corrupt disks, and lost or delayed messages. Some
runs begin at an older feature level, and are upgraded meanwhile. The run then heals all faults and
checks the clients' replies against every replica's disk. The same seed always produces the same
run. A failing run is shrunk to a smaller one that fails in the same way. The presets --keys,
--registers, --offers, --sick, --bandwidth, --verdict and --operator narrow what a seed may draw.

Examples:
  coterie-sim --seeds 1000                 run seeds 0 to 999
  coterie-sim --seeds 1000 --first 5000    run seeds 5000 to 5999
  coterie-sim --seed 42 --trace            print every event of one run
  coterie-sim --story riak-1754            run a scenario in which Riak lost data, with 100 seeds
  coterie-sim --verdict --seeds 5000       check `status` and `can-restart` against real requests
  coterie-sim --operator --seeds 1000      check that the advice of `status` leads out of every state
  coterie-sim --registers --seeds 5000     check that operations on registers are linearizable
  coterie-sim --offers --seeds 5000        check writes in one round trip between distant nodes
  coterie-sim --sick --seeds 5000          check that one sick node hurts no other node's clients"
)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
struct SimArgs {
    /// Number of seeds to run
    #[arg(
        long,
        default_value_t = 100,
        conflicts_with = "seed",
        value_parser = clap::value_parser!(u64).range(1..),
    )]
    seeds: u64,
    /// First seed to run
    #[arg(long, default_value_t = 0, conflicts_with = "seed")]
    first: u64,
    /// Number of threads; 0 means one per CPU
    #[arg(long, default_value_t = 0, conflicts_with = "seed")]
    threads: usize,
    /// Print each seed and the hash of its trace, to compare two builds
    #[arg(long, conflicts_with_all = ["seed", "output"])]
    hashes: bool,
    /// Run all seeds however many fail, and do not shrink the failed ones
    #[arg(long)]
    keep_going: bool,
    /// Run one seed
    #[arg(long)]
    seed: Option<u64>,
    /// Print every event of the run, with one column per node; requires --seed
    #[arg(long)]
    trace: bool,
    /// Limit the run to this many nodes (to reproduce a shrunk run)
    #[arg(long, requires = "seed")]
    nodes: Option<usize>,
    /// Run only this range of client operations, such as 40..52
    #[arg(long, requires = "seed", value_parser = ops)]
    ops: Option<Range<usize>>,
    /// Inject only these planned faults, such as 0,3,17, or `none`
    #[arg(long, requires = "seed", value_parser = faults)]
    faults: Option<Faults>,
    /// Run a named scenario: ring-changes or riak-1754
    ///
    /// ring-changes: joins, leaves, replacements and removals, combined with all other faults.
    ///
    /// riak-1754: two nodes join a five-node cluster and leave again, while 40 clients read, modify
    /// and write ten keys.
    #[arg(long)]
    story: Option<Story>,
    /// Run only clients of ordinary keys
    #[arg(long, group = "preset")]
    keys: bool,
    /// Check the verdicts of `status` and `can-restart` in settled states with faults
    #[arg(long, group = "preset", conflicts_with_all = ["story", "ops"])]
    verdict: bool,
    /// Give a cluster a history and overlapping faults, and follow the advice of `status`
    #[arg(long, group = "preset", conflicts_with_all = ["story", "ops"])]
    operator: bool,
    /// Run only clients of registers, and check that their histories are linearizable
    #[arg(long, group = "preset", conflicts_with = "story")]
    registers: bool,
    /// Give one node a slow disk, bad links or a wrong clock, and check what the others' clients see
    #[arg(long, group = "preset", conflicts_with = "story")]
    sick: bool,
    /// Put one node behind slow links, and check that the largest values cross them about once
    #[arg(long, group = "preset", conflicts_with_all = ["story", "ops"])]
    bandwidth: bool,
    /// Put all nodes far apart, so that writes take one round trip, and count how their offers end
    #[arg(long, group = "preset", conflicts_with = "story")]
    offers: bool,
    /// Enable a seeded defect
    #[arg(long, env = "COTERIE_SEEDED_DEFECT", hide = true, value_parser = defect)]
    defect: Option<SeededDefect>,
    /// Output format
    #[arg(short, long, value_enum, ignore_case = true, default_value_t)]
    output: Output,
}

/// Faults of a plan, by their place in it.
#[derive(Clone, Debug)]
struct Faults(Vec<usize>);

fn ops(window: &str) -> Result<Range<usize>, String> {
    let ends = window.split_once("..").and_then(|(start, end)| {
        Some(Range { start: start.parse().ok()?, end: end.parse().ok()? })
    });
    ends.ok_or_else(|| "expected a range such as 40..52".to_owned())
}

fn faults(list: &str) -> Result<Faults, String> {
    if list.eq_ignore_ascii_case("none") {
        return Ok(Faults(Vec::new()));
    }
    let number = |word: &str| word.parse().map_err(|_| format!("`{word}` is not a fault number"));
    list.split(',').map(number).collect::<Result<_, _>>().map(Faults)
}

fn defect(name: &str) -> Result<SeededDefect, &'static str> {
    if !SeededDefect::ENABLED {
        return Err("a release build needs the feature `seeded-defects`");
    }
    SeededDefect::named(name).ok_or("src/protocol/defect.rs has no such defect")
}

/// The document of mixed runs, and what their checkers have covered.
#[derive(Serialize)]
struct WithTotals<T> {
    #[serde(flatten)]
    document: T,
    sequential: Judged,
    registers: Counters,
    ttl_reads: u64,
    feature_levels: Levels,
}

/// The document of a preset, for one seed or many.
#[derive(Serialize)]
struct PresetDocument {
    seeds: u64,
    covered: Counters,
    sequential: Judged,
    #[serde(flatten)]
    registers: Counters,
    feature_levels: Levels,
    faults: Counters,
    /// By seed, the first violation.
    failures: BTreeMap<u64, String>,
    /// By seed, the command for the smallest run that fails in the same way.
    shrunk: BTreeMap<u64, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    trace: Vec<String>,
}

#[derive(Serialize)]
struct SummaryDocument {
    seeds: u64,
    seconds: f64,
    #[serde(flatten)]
    counts: CountsDocument,
    /// Seeds with violations.
    failures: Vec<SeedDocument>,
}

#[derive(Serialize)]
struct SeedDocument {
    seed: u64,
    topology: String,
    plan: String,
    trace_hash: String,
    violations: Vec<String>,
    /// A smaller run that fails in the same way.
    #[serde(skip_serializing_if = "Option::is_none")]
    shrunk: Option<String>,
    #[serde(flatten)]
    counts: CountsDocument,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    trace: Vec<String>,
}

#[derive(Serialize)]
struct CountsDocument {
    virtual_seconds: f64,
    /// As the nodes' timers counted it.
    node_seconds: f64,
    ops: u64,
    acknowledged: u64,
    reads: u64,
    failed: u64,
    unknown: u64,
    /// How often each kind of fault took effect.
    faults: SmallMap<&'static str, u64>,
}

/// Parses the flags of this process and runs the seeds. It fails if a run has violated an invariant.
pub fn main() -> ExitCode {
    let args = SimArgs::parse();
    // With `requires`, clap would accept --trace beside any flag that conflicts with --seed.
    if args.trace && args.seed.is_none() {
        let example = format!("coterie-sim --seed {} --trace", args.first);
        let message = format!("--trace requires --seed, for example: {example}");
        SimArgs::command().error(ErrorKind::MissingRequiredArgument, message).exit();
    }
    match simulate(&args) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => {
            term::note(format_args!("error: {error}"));
            ExitCode::FAILURE
        }
    }
}

/// Returns whether all invariants held.
fn simulate(args: &SimArgs) -> io::Result<bool> {
    let faults = args.faults.as_ref().map(|list| list.0.clone());
    let options = RunConfig {
        preset: args.preset().map_or(Preset::Mixed, |it| it.0),
        trace: if args.trace { TraceMode::Lines } else { TraceMode::Hash },
        limits: Limits { nodes: args.nodes, ops: args.ops.clone(), faults },
        story: args.story,
        defect: args.defect,
        keep_going: args.keep_going,
    };
    match args.seed {
        Some(seed) => one(seed, args, &options),
        None => many(args, &options),
    }
}

impl SimArgs {
    fn preset(&self) -> Option<(Preset, &'static str)> {
        let flags = [
            (self.keys, Preset::Keys, "--keys"),
            (self.registers, Preset::Registers, "--registers"),
            (self.offers, Preset::Offers, "--offers"),
            (self.sick, Preset::Sick, "--sick"),
            (self.bandwidth, Preset::Bandwidth, "--bandwidth"),
            (self.operator, Preset::Operator, "--operator"),
            (self.verdict, Preset::Verdict, "--verdict"),
        ];
        flags.into_iter().find_map(|(is_set, preset, flag)| is_set.then_some((preset, flag)))
    }
}

fn one(seed: u64, args: &SimArgs, options: &RunConfig) -> io::Result<bool> {
    let (report, totals) = run_and_shrink(seed, options);
    let (good, stats) = (report.violations.is_empty(), report.stats);
    if let Some((_, flag)) = args.preset() {
        PresetDocument::new(flag, options, 1, &stats, vec![report], totals).print(args)?;
    } else if args.output == Output::Json {
        term::json(&with_totals(SeedDocument::of(report), totals))?;
    } else {
        report.lines.iter().try_for_each(term::line)?;
        term::line(format_args!("{}\n{report}", coverage(&totals)))?;
    }
    Ok(good)
}

fn many(args: &SimArgs, options: &RunConfig) -> io::Result<bool> {
    let progress = Progress::start(args.seeds);
    let show = |done, failed: &[u64]| progress.show(done, failed);
    let threads = match args.threads {
        0 => std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
        threads => threads,
    };
    let seeds = args.first..args.first.saturating_add(args.seeds);
    let (summary, totals) = run_seeds(seeds, threads, options, &show);
    let (good, seeds) = (summary.failures.is_empty(), summary.seeds);
    if args.hashes {
        for (seed, hash) in totals.hashes {
            term::line(format_args!("{seed} {hash:016x}"))?;
        }
    } else if let Some((_, flag)) = args.preset() {
        PresetDocument::new(flag, options, seeds, &summary.stats, summary.failures, totals)
            .print(args)?;
    } else if args.output == Output::Json {
        let (seconds, counts) = (summary.elapsed.as_secs_f64(), CountsDocument::of(&summary.stats));
        let failures = summary.failures.into_iter().map(SeedDocument::of).collect();
        term::json(&with_totals(SummaryDocument { seeds, seconds, counts, failures }, totals))?;
    } else {
        term::line(format_args!("{}\n{summary}", coverage(&totals)))?;
    }
    Ok(good)
}

fn with_totals<T>(document: T, totals: Totals) -> WithTotals<T> {
    let Totals { sequential, registers, ttl_reads, levels, .. } = totals;
    WithTotals { document, sequential, registers, ttl_reads, feature_levels: levels }
}

fn coverage(Totals { sequential, registers, ttl_reads, levels, .. }: &Totals) -> String {
    format!(
        "{sequential}\n{}\nTTLs: {ttl_reads} reads checked in true time\n{}",
        calls(registers),
        feature_levels(levels)
    )
}

fn feature_levels(levels: &Levels) -> String {
    let runs = levels.iter().map(|(level, it)| format!("{} at level {level}", it.runs));
    let rose: u64 = levels.values().map(|it| it.rose).sum();
    format!("runs: {}; {rose} upgraded during faults", runs.collect::<Vec<_>>().join(", "))
}

fn calls(registers: &Counters) -> String {
    let [answered, not_started, unknown, histories, undecided] =
        ["answered", "not_started", "unknown", "histories", "undecided"]
            .map(|name| registers.get(name).unwrap_or(&0));
    format!(
        "register calls: {answered} answered, {not_started} not started, {unknown} unknown; \
         histories: {histories} checked, {undecided} undecided"
    )
}

impl PresetDocument {
    fn new(
        flag: &str,
        options: &RunConfig,
        seeds: u64,
        stats: &RunStats,
        reports: Vec<Report>,
        totals: Totals,
    ) -> Self {
        let (mut failures, mut shrunk, mut trace) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        for report in reports {
            trace.extend(report.lines);
            let Some(violation) = report.violations.first() else { continue };
            let (seed, story) = (report.seed, Story::flag(report.story));
            let limits = report.shrunk.as_ref().map_or(&options.limits, |it| &it.limits).flags();
            failures.insert(seed, format!("{violation} ({})", report.plan));
            shrunk.insert(seed, format!("coterie-sim {flag}{story} --seed {seed}{limits} --trace"));
        }
        let Totals { covered, sequential, registers, levels: feature_levels, .. } = totals;
        let faults = CountsDocument::of(stats).faults;
        Self {
            seeds,
            covered,
            sequential,
            registers,
            feature_levels,
            faults,
            failures,
            shrunk,
            trace,
        }
    }

    fn print(&self, args: &SimArgs) -> io::Result<()> {
        if args.output == Output::Json {
            term::json(self)?;
            return Ok(());
        }
        self.trace.iter().try_for_each(term::line)?;
        for (case, runs) in &self.covered {
            term::line(format_args!("{:>7}  {case}", grouped(*runs)))?;
        }
        if args.registers {
            term::line(calls(&self.registers))?;
        } else if args.keys {
            term::line(self.sequential)?;
        }
        for (seed, failure) in &self.failures {
            term::line(format_args!("seed {seed}: {failure}\n  {}", self.shrunk[seed]))?;
        }
        let (seeds, failed) = (count(self.seeds, "seed"), self.failures.len());
        term::line(format_args!("{seeds}, {failed} failed"))?;
        Ok(())
    }
}

impl SeedDocument {
    fn of(report: Report) -> Self {
        Self {
            seed: report.seed,
            topology: report.topology,
            plan: report.plan,
            trace_hash: format!("{:016x}", report.trace_hash),
            violations: report.violations.iter().map(ToString::to_string).collect(),
            shrunk: report.shrunk.map(|shrunk| shrunk.to_string()),
            counts: CountsDocument::of(&report.stats),
            trace: report.lines,
        }
    }
}

impl CountsDocument {
    fn of(stats: &RunStats) -> Self {
        Self {
            virtual_seconds: stats.virtual_micros as f64 / 1e6,
            node_seconds: stats.node_micros as f64 / 1e6,
            ops: stats.ops,
            acknowledged: stats.acknowledged,
            reads: stats.reads,
            failed: stats.failed,
            unknown: stats.unknown,
            faults: stats.faults.nonzero().map(|(kind, count)| (kind.name(), count)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_flags_ignore_case() {
        let parsed =
            |line: &str| format!("{:?}", SimArgs::try_parse_from(line.split(' ')).unwrap());
        assert_eq!(
            parsed("coterie-sim --seed 1 --story RIAK-1754 --faults None -o JSON"),
            parsed("coterie-sim --seed 1 --story riak-1754 --faults none -o json"),
        );
    }
}
