//! The acts of the demo, in order.

use std::cell::{Cell, OnceCell};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use coterie_client::{Client, Options};
use futures_util::future::join_all;

use super::counters::Counting;
use super::mixed::{self, WRITERS, Writer};
use super::pace::Calibration;
use super::report::{Outage, Report};
use super::story::Story;
use super::watch::{Sight, counters, seen, sum};
use super::{plain, text, verify};
use crate::harness::cluster::{Cluster, Signal};
use crate::harness::load::{Done, Load, Phases};
use crate::harness::verdict::{Fate, Histories, History};
use crate::support::term;
use crate::support::term::{Output, ProgressMeter};

/// Bootstrap takes a second or two; a loaded machine may need longer.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// A node that is back has its hints within this, or the demo has failed.
const HANDOFF_WITHIN: Duration = Duration::from_secs(60);
/// How often the bar moves.
const TICK: Duration = Duration::from_millis(100);

/// The parameters of a run.
#[derive(Clone, Copy)]
pub struct Scenario {
    /// The random seed.
    pub seed: u64,
    /// The duration of the mixed load.
    pub seconds: u32,
    /// The number of records to load first.
    pub records: u32,
    /// Requests per second of the mixed load; 0 is unlimited. Without one, a calibration chooses it.
    pub rate: Option<u32>,
}

/// How the seconds of the mixed load are divided, in order.
struct Schedule {
    before: Duration,
    paused: Duration,
    /// The resumed node catches up, so that the two faults do not overlap.
    resumed: Duration,
    killed: Duration,
    after: Duration,
}

impl Schedule {
    fn of(seconds: u32) -> Self {
        let all = Duration::from_secs(seconds.into());
        // The kill takes 45% of the time. The pause takes 15%, but at most four deadlines of a plain write, which is
        // enough for such writes to be retried elsewhere.
        let paused = all.mul_f64(0.15).min(plain::DEADLINE * 4);
        let (resumed, killed) = (paused / 2, all.mul_f64(0.45));
        let healthy = all.saturating_sub(paused + resumed + killed);
        let before = healthy.mul_f64(0.45);
        Self { before, paused, resumed, killed, after: healthy.saturating_sub(before) }
    }
}

/// Runs all acts on a cluster that has just been started.
///
/// # Errors
/// If something takes longer than it may, or a node ends that was not killed.
pub async fn run(
    cluster: &mut Cluster,
    scenario: Scenario,
    output: Output,
) -> anyhow::Result<Report> {
    let Scenario { seed, seconds, records, rate } = scenario;
    let story = Story::begin(output);
    let nodes = cluster.size();
    story.tell(format_args!(
        "starting {nodes} nodes as separate processes, with data on disk (seed {seed})"
    ));
    cluster.wait_ready(READY_WITHIN).await?;
    story.tell(format_args!("all {nodes} nodes are ready; any node can serve any request"));
    let spared = (0..nodes).find(|node| !targets(seed, nodes).contains(node)).unwrap_or_default();
    story.tell(format_args!("watch it in the console: {}", cluster.console_url(spared)));

    let client = Client::connect(cluster.addresses(), Options::default())?;
    let epoch = Instant::now();
    let writer = |number| Writer::new(number, seed, client.clone(), rate.unwrap_or(0), epoch);
    let mut writers: Vec<Writer> = (0..WRITERS).map(writer).collect();
    load_records(&mut writers, records, &story).await?;

    let addresses = cluster.addresses();
    let plain = plain::Workload::start(seed, &addresses)?;
    let counting = Counting::start(&addresses)?;
    let mut calibration = None;
    if rate.is_none() {
        // The other workloads are running already, so the peak excludes their share of the machine.
        let (found, paced) = Calibration::run(writers).await;
        story.tell(found.explain());
        (calibration, writers) = (Some(found), paced);
    }
    let rate = rate.or(calibration.map(Calibration::rate)).unwrap_or(0);
    let load = Load::closed(writers);
    story.tell("mixed load: 50% reads, 25% new keys, 25% overwrites with a context");
    story.tell("plain writes: set, overwrite, set with TTL and delete, without contexts");
    story.tell("registers: concurrent increments of shared counters, by compare-and-set");
    let bar = story.bar("mixed load", Some(seconds.into()), "");
    let acts = Acts { story: &story, bar: &bar, load: &load, epoch, began: Instant::now() };
    let mut outage = acts.faults(cluster, seed, Schedule::of(seconds)).await?;
    let (phases, writers) = load.stop().await;
    story.bar_done();
    if let Err(error) = cluster.wait_without_hints(HANDOFF_WITHIN).await {
        if cluster.running().count() < nodes {
            bail!("a node exited unexpectedly: {error}");
        }
        // Not a loss: the hints are still held. The reads will show.
        let held = sum(&counters(&cluster.status_client(), &addresses).await, |c| c.hints_held);
        story.tell(format_args!("warning: {} still pending", term::count(held, "hint")));
    }
    outage.repaired =
        sum(&counters(&cluster.status_client(), &addresses).await, |c| c.repairs_sent);
    // These two workloads check their own keys while the mixed load is read back.
    let (plain, count) = (tokio::spawn(plain.finish()), tokio::spawn(counting.finish()));

    let histories = mixed::histories(writers);
    let verdict = verify::verify(&histories, &addresses, &story).await?;
    story.tell(format_args!(
        "read every key back through each of the {nodes} nodes ({})",
        term::count(verdict.reads, "read")
    ));
    // Quorum reads can succeed without the restarted node's copy, so the writes that it missed are also read at ONE.
    let keys = written_during(&histories, &outage);
    let total = keys.len() as u64;
    let held = verify::held_alone(&histories, keys, &addresses[outage.victim], &story).await?;
    let (phases, plain, count) = (phases.into_totals(), plain.await?, count.await?);
    let alone = (held, total);
    Ok(Report { histories, phases, verdict, plain, count, outage, alone, rate, calibration, seed })
}

async fn load_records(writers: &mut [Writer], records: u32, story: &Story) -> anyhow::Result<()> {
    let started = Instant::now();
    let bar = story.bar("load records", Some(records.into()), "records");
    let (loaded, first_error) = (Cell::new(0), OnceCell::new());
    let report = |done: Result<Done, String>| match done {
        Ok(Done::Wrote(keys)) => {
            loaded.set(loaded.get() + keys);
            bar.set(loaded.get());
        }
        Ok(Done::Read(_) | Done::Nothing) => {}
        Err(error) => drop(first_error.set(error)),
    };
    join_all(writers.iter_mut().map(|writer| writer.preload(records as usize, report))).await;
    story.bar_done();
    let loaded = loaded.get();
    if loaded == 0 {
        let why = first_error.get().map_or("unknown error", String::as_str);
        bail!("no record could be loaded: {why}");
    }
    story.tell(format_args!(
        "loaded {} through all nodes in {}",
        term::count(loaded, "record"),
        term::span(started.elapsed())
    ));
    Ok(())
}

/// What the acts under load have in common.
struct Acts<'a> {
    story: &'a Story,
    bar: &'a ProgressMeter,
    load: &'a Load<Writer, Phases>,
    /// The time that write histories count from.
    epoch: Instant,
    began: Instant,
}

impl Acts<'_> {
    /// Runs the three phases: before, during and after the faults. Each `begin` of the recorder starts the next one.
    async fn faults(
        &self,
        cluster: &mut Cluster,
        seed: u64,
        schedule: Schedule,
    ) -> anyhow::Result<Outage> {
        let [victim, paused] = targets(seed, cluster.size());
        self.load.recorder().begin();
        self.pass(cluster, schedule.before).await?;

        self.load.recorder().begin();
        self.pause(cluster, paused, schedule.paused).await?;
        self.pass(cluster, schedule.resumed).await?;
        let outage = self.kill(cluster, victim, schedule.killed).await?;
        let mut outage = Outage { paused, paused_for: schedule.paused, ..outage };
        let returned = Instant::now();
        self.bring_back(cluster, &mut outage).await?;

        self.load.recorder().begin();
        self.handoff(cluster, &mut outage).await?;
        self.pass(cluster, schedule.after.saturating_sub(returned.elapsed())).await?;
        self.load.recorder().end();
        Ok(outage)
    }

    /// Lets time pass, under load.
    async fn pass(&self, cluster: &mut Cluster, span: Duration) -> anyhow::Result<()> {
        let until = Instant::now() + span;
        while Instant::now() < until {
            tokio::time::sleep(TICK.min(until - Instant::now())).await;
            let requests = self.load.recorder().requests();
            let message = format!("s, {}", term::count(requests, "request"));
            self.bar.show(self.began.elapsed().as_secs(), &message);
            if let Some(exit) = cluster.unexpected_exit() {
                bail!("a node exited unexpectedly: {exit}");
            }
        }
        Ok(())
    }

    async fn pause(
        &self,
        cluster: &mut Cluster,
        node: usize,
        span: Duration,
    ) -> anyhow::Result<()> {
        cluster.process(node).signal(Signal::STOP).context("cannot pause a node")?;
        let deadline = term::span(plain::DEADLINE);
        self.story.tell(format_args!(
            "node-{node} paused with SIGSTOP; plain writes retry on another node after {deadline}"
        ));
        self.pass(cluster, span).await?;
        cluster.process(node).signal(Signal::CONT).context("cannot resume a node")?;
        self.story.tell(format_args!("node-{node} resumed after {}", term::span(span)));
        Ok(())
    }

    async fn kill(
        &self,
        cluster: &mut Cluster,
        victim: usize,
        during: Duration,
    ) -> anyhow::Result<Outage> {
        let name = format!("node-{victim}");
        let mut others = cluster.addresses();
        others.remove(victim);
        let client = cluster.status_client();
        let start = counters(&client, &others).await;

        let killed = Instant::now();
        let killed_ms = millis(self.epoch.elapsed());
        // Blocking until it has exited would stall the load, which runs on this thread.
        let mut process = cluster.take(victim);
        process.signal(Signal::KILL).with_context(|| format!("cannot kill {name}"))?;
        self.story.tell(format_args!("{name} killed with SIGKILL"));
        let watching = tokio::spawn(watch(
            client.clone(),
            others.clone(),
            name,
            killed,
            during,
            self.story.clone(),
        ));
        self.pass(cluster, during).await?;
        let (noticed, dead) = watching.await?;

        let now = counters(&client, &others).await;
        let grown =
            |of: fn(&coterie_proto::Counters) -> u64| sum(&now, of).saturating_sub(sum(&start, of));
        let outage = Outage {
            victim,
            from_ms: killed_ms,
            to_ms: millis(self.epoch.elapsed()),
            noticed,
            dead,
            hints_written: grown(|counters| counters.hints_written),
            hints_held: sum(&now, |counters| counters.hints_held),
            replayed_before: sum(&now, |counters| counters.hints_replayed),
            ..Outage::default()
        };
        self.story.tell(format_args!(
            "the other nodes have stored {} for it; hints do not count toward a quorum",
            term::count(outage.hints_held, "hint")
        ));
        Ok(outage)
    }

    async fn bring_back(&self, cluster: &mut Cluster, outage: &mut Outage) -> anyhow::Result<()> {
        let started = Instant::now();
        cluster.spawn(outage.victim)?;
        self.story.tell(format_args!("node-{} restarted with its existing data", outage.victim));
        cluster.wait_ready(READY_WITHIN).await?;
        outage.back_after = started.elapsed();
        outage.to_ms = millis(self.epoch.elapsed());
        self.story.tell(format_args!(
            "node-{} is ready after {}",
            outage.victim,
            term::span(outage.back_after)
        ));
        Ok(())
    }

    async fn handoff(&self, cluster: &mut Cluster, outage: &mut Outage) -> anyhow::Result<()> {
        let started = Instant::now();
        let nodes = cluster.addresses();
        loop {
            let now = counters(&cluster.status_client(), &nodes).await;
            let held = sum(&now, |counters| counters.hints_held);
            let replayed = sum(&now, |counters| counters.hints_replayed);
            outage.hints_replayed = replayed.saturating_sub(outage.replayed_before);
            if held == 0 && now.iter().all(Option::is_some) {
                break;
            }
            if started.elapsed() > HANDOFF_WITHIN {
                bail!(
                    "hinted handoff is incomplete: {} still pending {} s after the restart",
                    term::count(held, "hint"),
                    HANDOFF_WITHIN.as_secs()
                );
            }
            self.pass(cluster, TICK / 4).await?;
        }
        outage.handoff = started.elapsed();
        self.story.tell(format_args!(
            "hinted handoff is complete: {} replayed in {}",
            term::count(outage.hints_replayed, "hint"),
            term::span(outage.handoff)
        ));
        Ok(())
    }
}

/// Tells when the others notice, and returns the last of both kinds.
async fn watch(
    client: Client,
    others: Vec<String>,
    name: String,
    killed: Instant,
    limit: Duration,
    story: Story,
) -> (Option<Duration>, Option<Duration>) {
    let mut last = [None; 2];
    for (sight, last) in [Sight::Unreachable, Sight::Dead].into_iter().zip(&mut last) {
        let all = seen(&client, &others, &name, sight, killed, limit).await;
        let count = all.iter().flatten().count();
        *last =
            all.iter().copied().collect::<Option<Vec<_>>>().and_then(|all| all.into_iter().max());
        let what = match sight {
            Sight::Unreachable => "is unreachable from",
            Sight::Dead => "is marked down by",
        };
        match *last {
            Some(after) => story.tell(format_args!(
                "{name} {what} all {count} other nodes after {}",
                term::span(after)
            )),
            None => story.tell(format_args!(
                "{name} {what} {count} of {} other nodes after {}",
                all.len(),
                term::span(limit)
            )),
        }
    }
    (last[0], last[1])
}

/// The node that is killed, and the node that is paused. They may be the same, because the faults do not overlap.
fn targets(seed: u64, nodes: usize) -> [usize; 2] {
    ["victim", "paused"].map(|role| text::below(&mut text::generator(seed, role), nodes))
}

/// The keys that were written while the victim was down.
fn written_during(histories: &Histories, outage: &Outage) -> Vec<Vec<u8>> {
    let during = |history: &History| {
        let last = history.last_acknowledged().map(|at| &history.attempts()[at]);
        last.is_some_and(|attempt| {
            attempt.fate == Fate::Acknowledged
                && (outage.from_ms..outage.to_ms).contains(&attempt.at_ms)
        })
    };
    histories.iter().filter(|(_, history)| during(history)).map(|(key, _)| key.clone()).collect()
}

fn millis(span: Duration) -> u32 {
    u32::try_from(span.as_millis()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_exceeds_the_deadline_and_adds_no_time() {
        for seconds in [5, 25, 3600] {
            let Schedule { before, paused, resumed, killed, after } = Schedule::of(seconds);
            assert!(paused > plain::DEADLINE);
            let all = before + paused + resumed + killed + after;
            assert_eq!(all, Duration::from_secs(seconds.into()));
        }
    }
}
