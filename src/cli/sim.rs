//! `sim`: the core in a world of faults, seed by seed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;

use clap::Args;
use serde::Serialize;

use super::exit::{Coded, Exit};
use crate::sim::{self, Limits, Report, RunConfig, RunStats, Story, TraceMode};
use crate::term::{self, Output, Progress};

/// Test the protocol in a deterministic simulation with injected faults
#[derive(Args, Debug)]
#[command(after_help = "\
Each seed defines one simulation run: 3 to 7 initial members, nodes that may join later, clients,
and random faults. The faults include kills, pauses, power loss, network partitions, clock errors,
disk corruption, and lost, duplicated or delayed messages. The run then heals all faults and
checks the replies that clients received against every replica's disk. The same seed always
produces the same run. A failing run is shrunk to a smaller one that fails in the same way.

Examples:
  coterie sim --seeds 1000                 run seeds 0 to 999
  coterie sim --seeds 1000 --first 5000    run seeds 5000 to 5999
  coterie sim --seed 42 --trace            print every event of one run
  coterie sim --story riak-1754            run a scenario in which Riak lost data, with 100 seeds
  coterie sim --verdict --seeds 5000       check `status` and `can-restart` against real requests
  coterie sim --registers --seeds 5000     check that operations on registers are linearizable
  coterie sim --offers --seeds 5000        check writes in one round trip between distant nodes
  coterie sim --sick --seeds 5000          check that one sick node hurts no other node's clients")]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct SimArgs {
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
    /// Check the verdicts of `status` and `can-restart` in settled states with faults
    #[arg(long, conflicts_with_all = ["hashes", "nodes", "ops", "faults", "story"])]
    verdict: bool,
    /// Run clients of registers instead of ordinary keys, and check that their histories are linearizable
    #[arg(long, conflicts_with_all = ["hashes", "nodes", "ops", "faults", "story", "verdict"])]
    registers: bool,
    /// Give one node a slow disk, bad links or a wrong clock, and check what the others' clients see
    #[arg(long, conflicts_with_all = ["hashes", "nodes", "ops", "faults", "story", "verdict", "registers"])]
    sick: bool,
    /// Put all nodes far apart, so that writes take one round trip, and count how their offers end
    #[arg(long, conflicts_with_all = ["hashes", "nodes", "ops", "faults", "story", "verdict", "registers", "sick"])]
    offers: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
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

/// A document, and what the oracle of the sequential clients has judged and excused.
#[derive(Serialize)]
struct WithOracle<T> {
    #[serde(flatten)]
    document: T,
    sequential: sim::Judged,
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
    faults: BTreeMap<&'static str, u64>,
}

/// Runs the command.
///
/// # Errors
/// If standard output is closed.
pub fn sim(args: &SimArgs) -> anyhow::Result<Exit> {
    match args.seed {
        Some(seed) if args.verdict || args.sick || args.offers => cases(seed, 1, args),
        Some(seed) if args.registers => registers(seed, 1, args),
        Some(seed) => one(seed, args),
        None if args.trace => {
            let first = args.first;
            let sentence =
                format!("--trace requires --seed, for example: coterie sim --seed {first} --trace");
            Err(Coded::error(Exit::Usage, sentence))
        }
        None if args.verdict || args.sick || args.offers => cases(args.first, args.seeds, args),
        None if args.registers => registers(args.first, args.seeds, args),
        None => many(args),
    }
}

fn options(story: Option<Story>, trace: TraceMode, limits: Limits) -> RunConfig {
    RunConfig { trace, limits, story, defect: crate::node::seeded_defect() }
}

fn one(seed: u64, args: &SimArgs) -> anyhow::Result<Exit> {
    let trace = if args.trace { TraceMode::Lines } else { TraceMode::Hash };
    let faults = args.faults.as_ref().map(|list| list.0.clone());
    let limits = Limits { nodes: args.nodes, ops: args.ops.clone(), faults };
    let (report, sequential) = sim::examine_judged(seed, &options(args.story, trace, limits));
    let (good, output) = (report.violations.is_empty(), args.output);
    if output == Output::Json {
        term::json(&WithOracle { document: SeedDocument::of(report), sequential })?;
        return Ok(verdict(good));
    }
    for line in &report.lines {
        term::line(line)?;
    }
    term::line(sequential)?;
    term::line(&report)?;
    Ok(verdict(good))
}

fn threads(args: &SimArgs) -> usize {
    match args.threads {
        0 => std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
        threads => threads,
    }
}

fn registers(first: u64, count: u64, args: &SimArgs) -> anyhow::Result<Exit> {
    let trace = if args.trace { TraceMode::Lines } else { TraceMode::Hash };
    let progress = Progress::start("simulating", Some(count), "seeds");
    let seeds = first..first.saturating_add(count);
    let runs =
        sim::check_registers(seeds, threads(args), trace, &|done| progress.show(done, "seeds"));
    progress.finish();
    if args.output == Output::Json {
        term::json(&runs)?;
        return Ok(verdict(runs.failures.is_empty()));
    }
    for line in &runs.trace {
        term::line(line)?;
    }
    for (seed, failure) in &runs.failures {
        term::line(format_args!("coterie sim --registers --seed {seed} --trace\n  {failure}"))?;
    }
    let [answered, not_started, unknown, histories, undecided] =
        [runs.answered, runs.not_started, runs.unknown, runs.histories, runs.undecided]
            .map(term::grouped);
    term::line(format_args!(
        "calls: {answered} answered, {not_started} not started, {unknown} unknown"
    ))?;
    term::line(format_args!("histories: {histories} checked, {undecided} undecided"))?;
    term::line(format_args!(
        "{}, {} failed",
        term::count(runs.seeds, "seed"),
        runs.failures.len()
    ))?;
    Ok(verdict(runs.failures.is_empty()))
}

fn cases(first: u64, count: u64, args: &SimArgs) -> anyhow::Result<Exit> {
    let trace = if args.trace { TraceMode::Lines } else { TraceMode::Hash };
    let progress = Progress::start("simulating", Some(count), "seeds");
    let seeds = first..first.saturating_add(count);
    let (flag, check): (_, fn(u64, TraceMode) -> _) = match (args.sick, args.offers) {
        (true, _) => ("--sick", sim::check_sick_node),
        (_, true) => ("--offers", sim::check_offers),
        _ => ("--verdict", sim::check_verdict),
    };
    let failing = if args.verdict { "with a wrong verdict" } else { "failed" };
    let checked = sim::check_seeds(seeds, threads(args), &|seed| check(seed, trace), &|done| {
        progress.show(done, "seeds");
    });
    progress.finish();
    if args.output == Output::Json {
        term::json(&checked)?;
        return Ok(verdict(checked.failures.is_empty()));
    }
    for line in &checked.trace {
        term::line(line)?;
    }
    for (case, runs) in &checked.covered {
        term::line(format_args!("{:>7}  {case}", term::grouped(*runs)))?;
    }
    for (seed, failure) in &checked.failures {
        term::line(format_args!("coterie sim {flag} --seed {seed} --trace\n  {failure}"))?;
    }
    let (seeds, failed) = (term::count(checked.seeds, "seed"), checked.failures.len());
    term::line(format_args!("{seeds}, {failed} {failing}"))?;
    Ok(verdict(failed == 0))
}

fn many(args: &SimArgs) -> anyhow::Result<Exit> {
    let progress = Progress::start("simulating", Some(args.seeds), "seeds");
    let show = |done, failed: &[u64]| {
        let which: Vec<String> = failed.iter().map(u64::to_string).collect();
        let colon = if failed.is_empty() { "" } else { ": " };
        let count = failed.len();
        progress.show(done, &format!("seeds, {count} with violations{colon}{}", which.join(", ")));
    };
    let hashes = Mutex::new(BTreeMap::new());
    let keep_hash = |report: &Report| {
        if args.hashes
            && let Ok(mut hashes) = hashes.lock()
        {
            hashes.insert(report.seed, report.trace_hash);
        }
    };
    let (summary, sequential) = sim::run_many_judged(
        args.first,
        args.seeds,
        threads(args),
        &options(args.story, TraceMode::Hash, Limits::default()),
        &show,
        &keep_hash,
    );
    progress.finish();
    let good = summary.failures.is_empty();
    match args.output {
        Output::Text if args.hashes => {
            for (seed, hash) in hashes.into_inner().unwrap_or_default() {
                term::line(format_args!("{seed} {hash:016x}"))?;
            }
        }
        Output::Text => term::line(format_args!("{sequential}\n{summary}"))?,
        Output::Json => term::json(&WithOracle {
            sequential,
            document: SummaryDocument {
                seeds: summary.seeds,
                seconds: summary.elapsed.as_secs_f64(),
                counts: CountsDocument::of(&summary.stats),
                failures: summary.failures.into_iter().map(SeedDocument::of).collect(),
            },
        })?,
    }
    Ok(verdict(good))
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

fn verdict(good: bool) -> Exit {
    if good { Exit::Ok } else { Exit::Error }
}
