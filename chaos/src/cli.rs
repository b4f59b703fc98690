//! The command line.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::{Args, Parser, Subcommand};

use crate::credentials::Credentials;
use crate::fault::Fault;
use crate::history::{History, Repairs, faults};
use crate::run::{self, Job};
use crate::scenario::{Durability, Scenario, TargetKind};
use crate::sick_node::{self, Way};
use crate::spelling::parse_span;
use crate::verdict::{Judged, Verdict};
use crate::{report, zones};

/// Wrong usage; clap uses the same code.
const USAGE: u8 = 2;
/// How many violations of a promise are printed.
const SHOWN_MAX: usize = 20;
/// Of the image that the repository's Dockerfile makes, and of what `k8s/` sets up.
const IMAGE: &str = "coterie:0.3.0";
const NAMESPACE: &str = "coterie";
const SELECTOR: &str = "app.kubernetes.io/name=coterie,app.kubernetes.io/component=node";
/// What a store that was built to make mistakes on purpose is told by.
const DEFECT: &str = "COTERIE_SEEDED_DEFECT";
/// The scenarios that ship.
const SCENARIOS: &str = "chaos/scenarios";

/// Injects faults into a Coterie cluster under load and checks every acknowledged write
#[derive(Parser)]
#[command(
    version,
    about,
    after_help = "\
Exit codes:
  0  Every invariant held
  1  An invariant was violated
  2  Usage error, or the cluster could not be set up
  3  The run is invalid: a fault had no effect, or the run was interrupted"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a scenario
    Run(Box<RunArgs>),
    /// Make one node sick in each way, and compare the service with that while it is dead
    SickNode(SickNodeArgs),
    /// Measure latency across three zones in round trips, beside etcd (requires root and socat)
    Zones(ZonesArgs),
    /// List the scenarios in a directory
    List {
        /// The directory of scenario files
        #[arg(default_value = SCENARIOS, value_name = "DIRECTORY")]
        folder: PathBuf,
    },
    /// Check the history of an earlier run
    Check {
        /// The history file
        history: PathBuf,
        /// Also write an HTML report to this file
        #[arg(long, value_name = "FILE")]
        report: Option<PathBuf>,
        /// Also write the verdict as JSON to this file
        #[arg(long, value_name = "FILE")]
        json: Option<PathBuf>,
    },
}

#[derive(Args)]
struct RunArgs {
    /// The scenario file, for example chaos/scenarios/kill.toml
    scenario: PathBuf,
    /// Seed for the faults and the workload [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// Write the HTML report to this file
    #[arg(long, value_name = "FILE", default_value = "chaos-report.html")]
    report: PathBuf,
    /// Write the history to this file
    #[arg(long, value_name = "FILE", default_value = "chaos-history.ndjson")]
    history: PathBuf,
    /// Also write the verdict as JSON to this file
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Override where the nodes run
    #[arg(long, value_enum, ignore_case = true)]
    target: Option<TargetKind>,
    /// Override the number of nodes
    #[arg(long)]
    nodes: Option<usize>,
    /// Override the number of zones that a write must reach
    #[arg(long)]
    min_zones: Option<usize>,
    /// Override when a replica acknowledges a write (local and netns targets)
    #[arg(long, value_enum, ignore_case = true)]
    durability: Option<Durability>,
    /// Override the duration of the load
    #[arg(long)]
    seconds: Option<u32>,
    /// Override the number of clients
    #[arg(long)]
    clients: Option<u32>,
    /// Override the maximum rate, in operations per second
    #[arg(long)]
    rate: Option<u32>,
    /// Override the share of the clients that send sloppy requests
    #[arg(long, value_name = "PERCENT")]
    sloppy_percent: Option<u32>,
    /// Set up the cluster with TLS and authentication (local and netns targets)
    #[arg(long)]
    secure: bool,
    /// Add the default register workloads, if the scenario has none
    #[arg(long)]
    registers: bool,
    /// Add clients that delete ranges of sorted groups
    #[arg(long)]
    range_deletes: bool,
    /// The `coterie` binary to test [default: the one next to this program]
    #[arg(long, env = "COTERIE_BIN", value_name = "FILE")]
    program: Option<PathBuf>,
    /// The older `coterie` binary that an upgrade scenario starts from
    #[arg(long, value_name = "FILE")]
    old_program: Option<PathBuf>,
    /// Create this directory and keep the nodes' configuration, data and logs in it
    #[arg(long, value_name = "DIRECTORY")]
    keep: Option<PathBuf>,
    /// The container image (docker target)
    #[arg(long, default_value = IMAGE)]
    image: String,
    /// The namespace of the pods (kubernetes target)
    #[arg(long, default_value = NAMESPACE)]
    namespace: String,
    /// The label selector of the pods (kubernetes target)
    #[arg(long, default_value = SELECTOR)]
    selector: String,
    /// The CA certificate of secured pods (kubernetes target)
    #[arg(long, value_name = "FILE", requires = "token_file")]
    ca_file: Option<PathBuf>,
    /// A token with the admin role, for secured pods (kubernetes target)
    #[arg(long, value_name = "FILE", requires = "ca_file")]
    token_file: Option<PathBuf>,
    /// For wrapper scripts: the start of the command that the report gives for repeating the run
    #[arg(long, value_name = "COMMAND")]
    repeat_with: Option<String>,
}

#[derive(Args)]
struct SickNodeArgs {
    /// The ways to compare with the baseline [default: all but dead and clock-behind]
    #[arg(value_enum, ignore_case = true, value_name = "WAY")]
    ways: Vec<Way>,
    /// How long to measure each way, starting 10 s after the fault
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u32).range(10..=600))]
    seconds: u32,
    /// The `coterie` binary to test [default: the one next to this program]
    #[arg(long, env = "COTERIE_BIN", value_name = "FILE")]
    program: Option<PathBuf>,
    /// Create this directory and keep each cluster's history, data and logs in it
    #[arg(long, value_name = "DIRECTORY")]
    keep: Option<PathBuf>,
}

#[derive(Args)]
struct ZonesArgs {
    /// The round-trip time between two zones
    #[arg(long, default_value = "60ms", value_parser = parse_span, value_name = "DURATION")]
    round_trip: Duration,
    /// The `coterie` binary to measure [default: the one next to this program]
    #[arg(long, env = "COTERIE_BIN", value_name = "FILE")]
    program: Option<PathBuf>,
    /// Create this directory and keep each cluster's data and logs in it
    #[arg(long, value_name = "DIRECTORY")]
    keep: Option<PathBuf>,
}

/// Runs the command line; the exit code is the verdict.
pub fn main() -> ExitCode {
    match act(Cli::parse().command) {
        Ok(verdict) => ExitCode::from(verdict as u8),
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "coterie-chaos: {error:#}");
            ExitCode::from(USAGE)
        }
    }
}

fn act(command: Command) -> anyhow::Result<Verdict> {
    match command {
        Command::Run(args) => {
            let mut job = job(&args)?;
            let directory = Directory::make(args.keep.clone())?;
            job.dir.clone_from(&directory.path);
            let runtime = tokio::runtime::Runtime::new().context("cannot start a runtime")?;
            let ran = runtime.block_on(run::run(&job));
            drop(runtime);
            let is_whole = ran.is_ok();
            if let Err(error) = ran {
                directory.last_words();
                // Without a history nothing was begun; one that ends early tells that it does.
                if !job.history.exists() {
                    return Err(error);
                }
                let _ = writeln!(std::io::stderr(), "coterie-chaos: {error:#}");
            }
            let verdict = judge(&job.history, Some(&args.report), args.json.as_deref())?;
            // It may have left something behind, or not have come to its end.
            Ok(if is_whole || verdict != Verdict::Pass { verdict } else { Verdict::Invalid })
        }
        Command::SickNode(args) => {
            let (program, directory) =
                (program(args.program.as_ref())?, Directory::make(args.keep)?);
            let job =
                sick_node::Job { program, dir: directory.path.clone(), seconds: args.seconds };
            let runtime = tokio::runtime::Runtime::new().context("cannot start a runtime")?;
            runtime.block_on(sick_node::run(&job, &args.ways))
        }
        Command::Zones(args) => {
            let (program, directory) =
                (program(args.program.as_ref())?, Directory::make(args.keep)?);
            let runtime = tokio::runtime::Runtime::new().context("cannot start a runtime")?;
            runtime.block_on(zones::run(program, directory.path.clone(), args.round_trip))
        }
        Command::List { folder } => list(&folder).map(|()| Verdict::Pass),
        Command::Check { history, report, json } => {
            judge(&history, report.as_deref(), json.as_deref())
        }
    }
}

fn job(args: &RunArgs) -> anyhow::Result<Job> {
    let mut scenario = Scenario::read(&args.scenario)?;
    scenario.target = args.target.unwrap_or(scenario.target);
    scenario.nodes = args.nodes.unwrap_or(scenario.nodes);
    scenario.min_zones = args.min_zones.or(scenario.min_zones);
    scenario.durability = args.durability.or(scenario.durability);
    scenario.seconds = args.seconds.unwrap_or(scenario.seconds);
    scenario.clients = args.clients.unwrap_or(scenario.clients);
    scenario.rate = args.rate.unwrap_or(scenario.rate);
    scenario.sloppy_percent = args.sloppy_percent.unwrap_or(scenario.sloppy_percent);
    scenario.secure |= args.secure;
    scenario.range_deletes |= args.range_deletes;
    if args.registers {
        scenario.registers.get_or_insert_default();
    }
    scenario.check()?;
    let files = args.ca_file.clone().zip(args.token_file.clone());
    let credentials =
        files.map(|(ca_file, token_file)| Credentials { ca_file, token_file, identity: None });
    if credentials.is_some() && scenario.target != TargetKind::Kubernetes {
        bail!(
            "--ca-file and --token-file require the kubernetes target; for local or netns, pass --secure"
        );
    }
    let old_program = old_program(args, &scenario)?;
    // What an earlier run has left is not taken for this one's.
    for old in [&args.history, &args.report].into_iter().chain(&args.json) {
        if let Err(error) = std::fs::remove_file(old)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            return Err(error).with_context(|| format!("cannot remove {}", old.display()));
        }
    }
    let seed = args.seed.unwrap_or_else(|| u64::from(rand::random::<u32>()));
    let name = args.scenario.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    let needs_program = matches!(scenario.target, TargetKind::Local | TargetKind::Netns);
    let program = if needs_program { program(args.program.as_ref())? } else { PathBuf::new() };
    Ok(Job {
        name,
        seed,
        program,
        old_program,
        dir: PathBuf::new(),
        history: args.history.clone(),
        command: repeating(args, &scenario, seed),
        image: args.image.clone(),
        pods: (args.namespace.clone(), args.selector.clone()),
        credentials,
        scenario,
    })
}

/// The command that repeats a run: what was not said in it is as the scenario says.
fn repeating(args: &RunArgs, scenario: &Scenario, seed: u64) -> String {
    let path = quoted(&args.scenario.display().to_string());
    let program = std::env::args().next().unwrap_or_else(|| "coterie-chaos".to_owned());
    let own = format!("{} run {path}", quoted(&program));
    let mut command = format!("{} --seed {seed}", args.repeat_with.as_ref().unwrap_or(&own));
    // A store that makes a mistake on purpose is told so by its environment.
    if let Ok(defect) = std::env::var(DEFECT) {
        command.insert_str(0, &format!("{DEFECT}={} ", quoted(&defect)));
    }
    if args.secure {
        command.push_str(" --secure");
    }
    if args.registers {
        command.push_str(" --registers");
    }
    if args.range_deletes {
        command.push_str(" --range-deletes");
    }
    let mut say = |flag: &str, value: Option<String>| {
        if let Some(value) = value {
            for word in [" --", flag, " ", &value] {
                command.push_str(word);
            }
        }
    };
    say("target", args.target.map(|_| scenario.target.to_string()));
    say("nodes", args.nodes.map(|nodes| nodes.to_string()));
    say("min-zones", args.min_zones.map(|zones| zones.to_string()));
    say("durability", args.durability.map(|durability| durability.to_string()));
    say("seconds", args.seconds.map(|seconds| seconds.to_string()));
    say("clients", args.clients.map(|clients| clients.to_string()));
    say("rate", args.rate.map(|rate| rate.to_string()));
    say("sloppy-percent", args.sloppy_percent.map(|percent| percent.to_string()));
    for (flag, path) in [
        ("program", &args.program),
        ("old-program", &args.old_program),
        ("ca-file", &args.ca_file),
        ("token-file", &args.token_file),
    ] {
        say(flag, path.as_ref().map(|path| quoted(&path.display().to_string())));
    }
    let given = |value: &str, default| (value != default).then(|| quoted(value));
    match scenario.target {
        TargetKind::Local | TargetKind::Netns => {}
        TargetKind::Docker => say("image", given(&args.image, IMAGE)),
        TargetKind::Kubernetes => {
            say("namespace", given(&args.namespace, NAMESPACE));
            say("selector", given(&args.selector, SELECTOR));
        }
    }
    command
}

/// A word for a shell.
fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-:=,@".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', "'\\''"))
}

/// The binary under test.
fn program(given: Option<&PathBuf>) -> anyhow::Result<PathBuf> {
    let own = std::env::current_exe().context("cannot find the path of this program")?;
    let program = given.cloned().unwrap_or_else(|| own.with_file_name("coterie"));
    if !program.is_file() {
        bail!(
            "{} does not exist: run `cargo build --workspace --release`, or pass --program",
            program.display()
        );
    }
    // Nodes are started from other directories.
    program.canonicalize().with_context(|| format!("cannot find {}", program.display()))
}

/// The binary that an upgrade starts from.
fn old_program(args: &RunArgs, scenario: &Scenario) -> anyhow::Result<Option<PathBuf>> {
    match (&args.old_program, scenario.has(Fault::Upgrade)) {
        (None, false) => Ok(None),
        (None, true) => {
            bail!("this scenario upgrades the cluster: pass the old binary with --old-program")
        }
        (Some(_), false) => bail!("--old-program requires a scenario with an upgrade fault"),
        (Some(path), true) => {
            let found = path.canonicalize().ok().filter(|path| path.is_file());
            found
                .map(Some)
                .with_context(|| format!("--old-program: {} is not a file", path.display()))
        }
    }
}

fn list(directory: &Path) -> anyhow::Result<()> {
    let files = std::fs::read_dir(directory);
    let files =
        files.with_context(|| format!("cannot read the directory {}", directory.display()))?;
    let mut paths: Vec<PathBuf> = files.filter_map(|file| Some(file.ok()?.path())).collect();
    paths.retain(|path| path.extension().is_some_and(|ending| ending == "toml"));
    paths.sort();
    for path in paths {
        let Scenario { about, target, nodes, seconds, .. } = Scenario::read(&path)?;
        let shown = path.display().to_string();
        println!("{shown:<40} {target}, {nodes} nodes, {seconds} s: {about}");
    }
    Ok(())
}

fn judge(history: &Path, report: Option<&Path>, json: Option<&Path>) -> anyhow::Result<Verdict> {
    let read = History::read(history)?;
    let judged = Judged::of(&read);
    if let Some(path) = report {
        let written = std::fs::write(path, report::page(&read, &judged));
        written.with_context(|| format!("cannot write {}", path.display()))?;
    }
    if let Some(path) = json {
        let written = std::fs::write(path, serde_json::to_string_pretty(&judged)? + "\n");
        written.with_context(|| format!("cannot write {}", path.display()))?;
    }
    // Whoever listened may have gone: the exit code still counts.
    let _ = tell(&read, &judged, history, report);
    Ok(judged.verdict)
}

fn tell(
    history: &History,
    judged: &Judged,
    kept: &Path,
    report: Option<&Path>,
) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out)?;
    for judgement in &judged.judgements {
        let mark = match (judgement.violations.is_empty(), judgement.judged) {
            (false, _) => "VIOLATED",
            (true, 0) => "not tested",
            (true, _) => "held",
        };
        let (id, promise) = (judgement.id, judgement.promise);
        writeln!(
            out,
            "{id}  {mark}, {} checked, {} undecided: {promise}",
            judgement.judged, judgement.open
        )?;
        for remark in judgement.remarks() {
            writeln!(out, "      {remark}")?;
        }
        for violation in judgement.violations.iter().take(SHOWN_MAX) {
            let separator = if violation.key.is_empty() { "" } else { ": " };
            writeln!(out, "      {}{separator}{}", violation.key, violation.what)?;
        }
        if let Some(more) = judgement.violations.len().checked_sub(SHOWN_MAX + 1) {
            writeln!(out, "      and {} more", more + 1)?;
        }
    }
    for why in &judged.invalid {
        writeln!(out, "invalid: {why}")?;
    }
    for warning in &judged.warnings {
        writeln!(out, "warning: {warning}")?;
    }
    if let Some(comparison) = &judged.comparison {
        writeln!(out, "\n{}", comparison.text())?;
    }
    writeln!(out)?;
    for mode in &judged.modes {
        writeln!(out, "{}", mode.line())?;
    }
    tell_verdict(&mut out, history, judged)?;
    if let Some(path) = report {
        writeln!(out, "  report        {}", path.display())?;
    }
    writeln!(out, "  history       {}", kept.display())?;
    writeln!(out, "  repeat with   {}", history.header.command)
}

fn tell_verdict(out: &mut impl Write, history: &History, judged: &Judged) -> std::io::Result<()> {
    let writes = &judged.writes;
    let found = &judged.availability;
    writeln!(out, "\nVERDICT: {}: {}", judged.verdict.word(), judged.sentence())?;
    if history.settled.is_some() {
        let (acknowledged, superseded) = (writes.acknowledged, writes.superseded);
        writeln!(out, "  acknowledged  {acknowledged} writes ({superseded} superseded)")?;
        writeln!(out, "  lost          {} keys", writes.lost)?;
        writeln!(out, "  excused       {} anomalies outside the guarantee", judged.excused())?;
    } else {
        writeln!(out, "  acknowledged  {} writes (not verified)", writes.acknowledged)?;
    }
    writeln!(
        out,
        "  unknown       {} writes ({} more failed with no effect)",
        writes.unknown, writes.failed
    )?;
    writeln!(
        out,
        "  availability  {} of {} requests failed ({:.3}%) while a quorum was up",
        found.failed,
        found.requests,
        found.failed_percent(),
    )?;
    writeln!(
        out,
        "  longest wait  {:.2} s without any successful request, {:.2} s for a single key",
        found.silence_us as f64 / 1e6,
        found.key_silence_us as f64 / 1e6
    )?;
    if let Some(Repairs { hints_written, hints_replayed, records_repaired }) = judged.repairs {
        writeln!(
            out,
            "  handoff       {hints_replayed} hints replayed, from {hints_written} writes"
        )?;
        writeln!(out, "  read repair   {records_repaired} records")?;
    }
    writeln!(out, "  faults        {}", faults(history).len())
}

/// The directory of a run: removed with it, unless it is to be kept.
struct Directory {
    path: PathBuf,
    keep: bool,
}

impl Directory {
    fn make(keep: Option<PathBuf>) -> anyhow::Result<Self> {
        let temporary =
            || std::env::temp_dir().join(format!("coterie-chaos-{}", std::process::id()));
        let (path, keep) = keep.map_or_else(|| (temporary(), false), |path| (path, true));
        let made = std::fs::create_dir(&path);
        made.with_context(|| format!("cannot create the directory {}", path.display()))?;
        let path = path.canonicalize().context("cannot resolve the path of the run directory")?;
        Ok(Self { path, keep })
    }

    /// The ends of the nodes' logs.
    fn last_words(&self) {
        let Ok(files) = std::fs::read_dir(&self.path) else { return };
        for path in files.filter_map(|file| Some(file.ok()?.path())) {
            let log = path.extension().is_some_and(|ending| ending == "log");
            let Some(text) = log.then(|| std::fs::read_to_string(&path).ok()).flatten() else {
                continue;
            };
            let lines: Vec<&str> = text.lines().collect();
            let last = &lines[lines.len().saturating_sub(5)..];
            let last = last.join("\n  ");
            let _ = writeln!(std::io::stderr(), "{}:\n  {last}", path.display());
        }
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        if !self.keep {
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }
}
