//! Takes one cluster through one way of being sick.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::load::Load;
use super::table::{GRACE_S, LEAD_IN_S, Row};
use super::way::{SICK, SICK_NAME, Sickness, Way};
use crate::caller::Nodes;
use crate::history::{Event, FaultEvent, History, Phase, Recorder, say};
use crate::nemesis::{Health, Watch};
use crate::registers;
use crate::run::COMPARES_EVERY;
use crate::scrape::scrape;
use crate::settle::Settle;
use crate::target::{Local, Plan, Target as _};

const ALL: [usize; 3] = [0, 1, SICK];
/// Each call starts a process, so many more would disturb the latencies.
const STATUS_CALLS: u32 = 4;
const HISTORY: &str = "history.ndjson";
/// Together, the fillers exceed the largest memtable, which is 64 MiB.
const FILLERS: usize = 70;
const FILLER_BYTES: usize = 1_000_000;
const FLUSH_WITHIN: Duration = Duration::from_secs(60);

struct Trial<'a> {
    way: Way,
    plan: &'a Plan,
    nodes: Arc<Nodes>,
    watch: Watch,
    recorder: Arc<Recorder>,
    load: Load,
}

/// Measures for `seconds`. The caller cleans up the target.
pub async fn run(way: Way, plan: &Plan, target: &mut Local, seconds: u32) -> anyhow::Result<Row> {
    let recorder = Arc::new(Recorder::create(&plan.dir.join(HISTORY))?);
    let sickness = Sickness::new(way, &plan.dir);
    target.set_up().await?;
    sickness.prepare(target).await?;
    target.start_all().await?;
    let nodes = Arc::new(Nodes::new(&target.nodes(), ALL.len())?);
    let total_s = LEAD_IN_S + GRACE_S + seconds;
    let load = Load::new(nodes.clone(), recorder.clone(), target.redis_addresses(), total_s);
    let trial = Trial { way, plan, watch: Watch::new(&nodes), nodes, recorder, load };
    trial.warm_up(target).await?;

    trial.nodes.set_member(SICK, false);
    let start = Instant::now();
    let at = |seconds: u32| start + Duration::from_secs(seconds.into());
    let load = tokio::spawn(trial.load.clone().run(start));
    let statuses = trial.sample_status(at(LEAD_IN_S + GRACE_S), at(total_s));
    sleep_until(at(LEAD_IN_S)).await;
    trial.record(Phase::Begin, Ok("injecting the fault".to_owned()));
    let seen = sickness.hold(target, &trial.watch, at(total_s)).await;
    // Healing must not rescue the requests that are still waiting.
    let (lags, statuses) = (load.await?, statuses.join_all().await);
    trial.record(Phase::Held, seen);
    trial.say(statuses.last().map_or("", String::as_str));

    sickness.heal(target).await?;
    target.start_missing(&ALL).await?;
    let ready = trial.watch.well(&ALL, Health::Ready).await;
    trial.nodes.set_member(SICK, ready.is_ok());
    trial.record(Phase::End, ready.map(|_| "healed, and every node is ready".to_owned()));
    let mut row = Row::new(way, trial.read_back().await?, &lags, statuses);
    row.violations.extend(target.unasked_ends());
    trial.say("read back and checked every key");
    Ok(row)
}

impl Trial<'_> {
    async fn warm_up(&self, target: &mut Local) -> anyhow::Result<()> {
        self.watch.well(&ALL, Health::Ready).await.context("the cluster did not start")?;
        self.say("writing the keys");
        self.load.write_keys().await?;
        if self.way == Way::HungReads {
            self.empty_caches(target).await?;
        }
        let status = first_line(self.status_command(0).arg("--exit-when-healthy")).await;
        ensure!(status.starts_with("OK"), "the cluster is unhealthy before the fault: {status}");
        Ok(())
    }

    /// Moves the keys into tables and restarts the sick node. It would otherwise never read its disk.
    async fn empty_caches(&self, target: &mut Local) -> anyhow::Result<()> {
        let filler = bytes::Bytes::from(vec![0; FILLER_BYTES]);
        for number in 0..FILLERS {
            self.nodes.client(SICK).0.set(format!("filler/{number}"), filler.clone()).await?;
        }
        let (admin, until) = (target.admin_address(SICK)?, Instant::now() + FLUSH_WITHIN);
        while scrape(&admin, None).await?.contains("\ncoterie_store_table_bytes 0\n") {
            ensure!(Instant::now() < until, "{SICK_NAME} wrote no table within {FLUSH_WITHIN:?}");
            sleep(Duration::from_millis(100)).await;
        }
        target.stop(SICK).await?;
        target.start(SICK).await?;
        self.watch.well(&ALL, Health::Quiet).await?;
        self.load.restore_proposers().await
    }

    /// Runs `coterie status` at even intervals, through the sound nodes in turn.
    fn sample_status(&self, from: Instant, until: Instant) -> JoinSet<String> {
        let sample = |call: u32| {
            let mut command = self.status_command(call as usize % SICK);
            async move {
                sleep_until(from + (until - from) * call / STATUS_CALLS).await;
                first_line(&mut command).await
            }
        };
        (0..STATUS_CALLS).map(sample).collect()
    }

    fn status_command(&self, node: usize) -> Command {
        let mut command = Command::new(&self.plan.program);
        command.args(["status", "--pinned", "--addr", self.nodes.client(node).1]);
        command.env_clear().kill_on_drop(true);
        command
    }

    /// Reads every key, also through the healed node, and returns the complete history.
    async fn read_back(&self) -> anyhow::Result<History> {
        let path = self.plan.dir.join(HISTORY);
        let history = History::read(&path)?;
        let settle = Settle {
            nodes: self.nodes.clone(),
            watch: self.watch.clone(),
            recorder: self.recorder.clone(),
            registers: Vec::new(),
            replicas: self.plan.replicas,
            compares_every: COMPARES_EVERY,
        };
        tokio::join!(
            settle.read_back(&history, Event::Final),
            registers::read_back(&self.load.grpc, &history),
            registers::read_back(&self.load.redis, &history),
        );
        self.recorder.finish()?;
        History::read(&path)
    }

    fn record(&self, phase: Phase, seen: anyhow::Result<String>) {
        let seen = seen.map_err(|error| format!("{error:#}"));
        self.say(&seen.clone().unwrap_or_else(|why| format!("NOT CONFIRMED: {why}")));
        self.recorder.record(&Event::Fault(FaultEvent {
            t_us: self.recorder.now_us(),
            fault: 0,
            kind: self.way.to_string(),
            phase,
            nodes: vec![SICK_NAME.to_owned()],
            impaired: vec![SICK_NAME.to_owned()],
            seen: seen.clone().ok(),
            unseen: seen.err(),
            down_since_us: None,
        }));
    }

    fn say(&self, what: &str) {
        say(self.recorder.now_us(), &format!("{}: {what}", self.way));
    }
}

/// The first line of a command's output, or of its error.
async fn first_line(command: &mut Command) -> String {
    let text = match command.output().await {
        Ok(output) => [output.stdout, output.stderr].concat(),
        Err(error) => return error.to_string(),
    };
    String::from_utf8_lossy(&text).lines().next().unwrap_or_default().to_owned()
}
