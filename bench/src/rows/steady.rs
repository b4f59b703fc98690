//! Makes a write row measure whole compaction cycles.
//!
//! A cycle ends when a system has rewritten its data: nodes or Kvrocks have replaced their tables, Valkey has
//! rewritten its AOF, or etcd has compacted its history.
//!
//! ```text
//!   aging: every key, in batches       measured: one cycle or more, in interleaved runs
//!   ──────────▓▓──────────▓▓           ── ── ── ── ── ── ── ── ── ──▓▓      ▓ compaction
//! ```
//!
//! Aging shows how many writes a cycle takes. Each run makes its share of them, so the cycles of all
//! systems span the same time. No run ends during a compaction, unless the system never rests.
//! Compactions outside the runs are charged to them, by their CPU time.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::pin::pin;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use coterie_cli::harness::bench::clients::{FAILED_BATCHES_MAX, Shape};
use coterie_cli::harness::bench::link::Link as _;
use coterie_cli::harness::bench::request::Workload;
use coterie_cli::harness::load::Measured;
use coterie_cli::support::term;
use coterie_proto::Consistency;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tonic::Status;

use super::data_set::is_sst;
use super::options::Options;
use crate::report::outcome::Compactions;
use crate::series::Case;
use crate::stores::link::StoreLink;
use crate::stores::target::Target;
use crate::usage;

/// Each look reads about a hundred small files, on the load generator's thread.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Servers that spend more on compactions between two looks are compacting.
const COMPACTING_CPU: Duration = Duration::from_millis(100);
/// A system that has not compacted after so many passes over the data, and `--patience`, never will.
const PASSES_MAX: u64 = 3;
/// etcd writes a snapshot after this many writes.
const SNAPSHOT_WRITES: u64 = 100_000;
/// Nodes reclaim space early after five seconds with less than 64 KiB of writes in each. They can
/// overlook one write, so two intervals must be shorter than that.
const BUSY_WRITE: (usize, Duration) = (96 << 10, Duration::from_secs(2));

/// Files and their sizes.
type Files = BTreeMap<PathBuf, u64>;

/// Follows the compactions of one system.
pub struct Cycles<'a> {
    target: &'a Target,
    options: &'a Options,
    /// The writes of a cycle.
    length: u64,
    /// The writes before this cycle.
    began: u64,
    /// The files that this cycle has to replace. For etcd, all snapshots so far.
    files: Files,
    /// etcd's compaction that is under way.
    history: Option<JoinHandle<Result<(), Status>>>,
    /// The CPU time of all compactions, at the last look.
    cpu: Duration,
    /// The writes at the last look that found new ones, and its time.
    progress: (u64, Instant),
    row: Row,
}

/// The part of the cycles that one outcome covers.
#[derive(Default)]
struct Row {
    writes_before: u64,
    files_before: usize,
    runs: u64,
    cycles: u64,
    /// The cycles that have ended since the system was last seen not compacting.
    cycles_without_rest: u64,
    charged: Duration,
}

/// Runs `work`, and keeps nodes from taking the pauses between their runs for quiet times.
pub async fn while_busy(cases: &[Case<'_>], work: impl Future<Output = ()>) {
    let value = Bytes::from(vec![0; BUSY_WRITE.0]);
    let write = async {
        loop {
            sleep(BUSY_WRITE.1).await;
            for (_, target) in cases.iter().filter(|it| !it.1.nodes.data_dirs.is_empty()) {
                // If the nodes fail, their runs report it.
                let _ = target
                    .clients
                    .link(0)
                    .set("busy".into(), value.clone(), Consistency::Quorum)
                    .await;
            }
        }
    };
    tokio::select! {
        () = work => {}
        () = write => {}
    }
}

impl<'a> Cycles<'a> {
    /// Overwrites every key, and goes on until a cycle ends.
    pub async fn after_aging(
        (name, target): Case<'a>,
        options: &'a Options,
    ) -> anyhow::Result<Self> {
        term::note(format_args!("overwriting the data of {name} until it compacts …"));
        let (started, began, keys) =
            (Instant::now(), target.data().writes(), target.data().key_count() as u64);
        let (files, progress, row) = (BTreeMap::new(), (began, started), Row::default());
        let cpu = Duration::ZERO;
        let mut cycles =
            Self { target, options, length: keys, began, files, history: None, cpu, progress, row };
        let mut passes = pin!(async {
            loop {
                if let Some(failure) = target.clients.load().await.get(FAILED_BATCHES_MAX - 1) {
                    return anyhow::anyhow!("{}", failure.message());
                }
            }
        });
        // The first cycle starts from imported data, so only the second shows the length.
        let (least, mut is_compacting) = (if cycles.is_etcd() { 1 } else { 2 }, false);
        while (cycles.row.cycles < least || cycles.began < began + keys)
            && !cycles.is_overdue(started)
        {
            // Batches would leave far more garbage behind a compaction than the measured load does.
            tokio::select! {
                error = &mut passes, if !is_compacting => return Err(error),
                () = sleep(POLL_INTERVAL) => is_compacting = cycles.look().await?,
            }
        }
        if cycles.is_etcd() {
            // etcd never compacts by itself. A cycle includes a snapshot, unless values are large.
            let fitting = (1 << 30) / target.data().record_bytes() as u64;
            cycles.length = (keys / 2).max(SNAPSHOT_WRITES.min(fitting));
        }
        let (took, length) = (term::span(started.elapsed()), term::grouped(cycles.length));
        term::note(format_args!("that took {took}; a cycle has about {length} writes"));
        Ok(cycles)
    }

    /// Starts a row.
    pub fn begin(&mut self) {
        self.compacted();
        let (writes_before, files_before) = (self.target.data().writes(), self.files.len());
        self.row = Row { writes_before, files_before, ..Row::default() };
    }

    /// Makes the row's next run. The last one ends with a cycle.
    pub async fn run(&mut self, shape: &Shape) -> anyhow::Result<Measured> {
        let (target, runs) = (self.target, 2 * u64::from(self.options.pairs));
        let in_pause = self.compacted().0;
        self.row.runs += 1;
        // The runs aim a little short, because overshooting the cycle would add another one.
        let share = self.row.writes_before + self.length * 9 / 10 * self.row.runs / runs;
        let until = async {
            let started = Instant::now();
            self.progress.1 = started;
            while !self.is_overdue(started) {
                sleep(POLL_INTERVAL).await;
                let may_end = !self.look().await? && started.elapsed() >= shape.measure;
                let is_last = self.row.runs == runs;
                if may_end
                    && if is_last { self.are_whole() } else { target.data().writes() >= share }
                {
                    break;
                }
            }
            anyhow::Ok(())
        };
        let (run, ended) =
            target.drive_while(shape, Workload::Set, Consistency::Quorum, until).await?;
        ended?;
        self.compacted();
        usage::settle(target.processes(), POLL_INTERVAL, self.options.patience).await;
        let outside = in_pause + self.compacted().0;
        self.row.charged += outside;
        Ok(charged(run, outside))
    }

    /// Whether the row has had a cycle, and is at most an eighth into the next.
    pub fn are_whole(&self) -> bool {
        self.row.cycles > 0 && self.writes_in_cycle() <= self.length / 8
    }

    /// What the row has included so far.
    pub fn done(&self) -> Compactions {
        let kind = match self.target.clients.link(0) {
            StoreLink::Etcd(_) => "history compaction",
            StoreLink::Valkey(_) => "AOF rewrite",
            StoreLink::Grpc(_) | StoreLink::Client(_) | StoreLink::Redis(_) => "full compaction",
        };
        Compactions {
            kind: kind.to_owned(),
            cycles: self.row.cycles,
            snapshots: self.is_etcd().then(|| (self.files.len() - self.row.files_before) as u64),
            writes: self.target.data().writes() - self.row.writes_before,
            charged_cpu_seconds: self.row.charged.as_secs_f64(),
        }
    }

    /// Notes the end of a cycle, and returns whether there is a compaction to wait for.
    async fn look(&mut self) -> anyhow::Result<bool> {
        let writes = self.target.data().writes();
        let (is_compacting, has_ended) = match self.target.clients.link(0) {
            StoreLink::Etcd(etcd) => {
                self.files.extend(self.data_files());
                let ended = self.history.take_if(|task| task.is_finished());
                let has_ended = ended.is_some();
                if let Some(task) = ended {
                    task.await?.context("cannot compact the history")?;
                } else if self.history.is_none() && self.writes_in_cycle() >= self.length {
                    self.history = Some(tokio::spawn(etcd.compact()));
                }
                (self.history.is_some(), has_ended)
            }
            StoreLink::Grpc(_)
            | StoreLink::Client(_)
            | StoreLink::Redis(_)
            | StoreLink::Valkey(_) => {
                let (used, is_active) = self.compacted();
                let (is_compacting, now) = (is_active || used > COMPACTING_CPU, self.data_files());
                let has_ended = are_replaced(&self.files, &now, is_compacting);
                if has_ended {
                    self.length = self.writes_in_cycle();
                }
                if has_ended || self.files.is_empty() {
                    self.files = now;
                }
                (is_compacting, has_ended)
            }
        };
        if has_ended {
            (self.began, self.row.cycles) = (writes, self.row.cycles + 1);
        }
        let without_rest = self.row.cycles_without_rest + u64::from(has_ended);
        self.row.cycles_without_rest = if is_compacting { without_rest } else { 0 };
        if writes > self.progress.0 {
            self.progress = (writes, Instant::now());
        }
        let is_alive = self.progress.1.elapsed() < self.options.patience;
        ensure!(is_alive, "no write succeeded, or a compaction did not end, within --patience");
        Ok(is_compacting && self.row.cycles_without_rest < 2)
    }

    /// The CPU time of compactions since the last call, and whether one is running.
    fn compacted(&mut self) -> (Duration, bool) {
        let (cpu, is_active) = usage::compacting(self.target.processes());
        (cpu.saturating_sub(std::mem::replace(&mut self.cpu, cpu)), is_active)
    }

    /// The tables of nodes or of Kvrocks, the base files of Valkey's AOFs, or the snapshots of one etcd member.
    fn data_files(&self) -> Files {
        let Target { nodes, dir, .. } = self.target;
        let aofs = usage::list(dir.clone()).flat_map(|it| usage::list(it.join("appendonlydir")));
        let peers = aofs.chain(usage::list(dir.join("server-0/member/snap")));
        let peers = peers.filter(|it| it.extension().is_some_and(|it| it == "rdb" || it == "snap"));
        let databases = usage::list(dir.clone()).flat_map(|it| usage::list(it.join("db")));
        let peers = peers.chain(databases.filter(|it| is_sst(it)));
        let sized = |file: PathBuf| Some((file.clone(), file.metadata().ok()?.len()));
        peers.chain(nodes.table_files()).filter_map(sized).collect()
    }

    fn is_etcd(&self) -> bool {
        matches!(self.target.clients.link(0), StoreLink::Etcd(_))
    }

    fn writes_in_cycle(&self) -> u64 {
        self.target.data().writes() - self.began
    }

    fn is_overdue(&self, since: Instant) -> bool {
        since.elapsed() > self.options.patience
            && self.writes_in_cycle()
                > PASSES_MAX * self.length.max(self.target.data().key_count() as u64)
    }
}

/// Whether three quarters of the bytes are gone, which takes all three servers. A compaction may
/// skip files without garbage. While one is still running, nearly all must be gone.
fn are_replaced(before: &Files, now: &Files, is_compacting: bool) -> bool {
    let kept: u64 = before.iter().filter(|it| now.contains_key(it.0)).map(|it| it.1).sum();
    kept * (if is_compacting { 20 } else { 4 }) < before.values().sum::<u64>()
}

/// The run as if it had also done work that took this much CPU time.
fn charged(run: Measured, work: Duration) -> Measured {
    let Some(cpu) = run.cpu.filter(|cpu| !cpu.is_zero()) else { return run };
    let span = run.span.mul_f64((cpu + work).div_duration_f64(cpu));
    Measured { span, cpu: Some(cpu + work), ..run }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cycle_ends_when_all_servers_have_replaced_their_large_files() {
        let files = |names: &str| {
            let file = |name: &str| (name.into(), if name == "small" { 1 } else { 100 });
            names.split_whitespace().map(file).collect::<Files>()
        };
        let before = files("a1 b1 c1 small");
        assert!(!are_replaced(&before, &files("a2 b2 c1"), false));
        assert!(are_replaced(&before, &files("a2 b2 c2 small"), true));
        assert!(!are_replaced(&files(""), &before, false));
    }

    #[test]
    fn a_compaction_in_a_pause_lowers_the_rate_of_the_row() {
        let run = Measured { cpu: Some(Duration::from_secs(1)), ..Measured::example(600, &[1]) };
        let row =
            Measured::total(&[run.clone(), run.clone(), charged(run, Duration::from_secs(3))]);
        assert_eq!(format!("{} {:?}", row.rate(), row.cpu), "300 Some(6s)");
    }
}
