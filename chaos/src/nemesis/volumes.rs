//! Fills every node's volume with data, and tests the cluster while it is full.
//!
//! ```text
//!   fill ─▶ test ─▶ SIGKILL, start ─▶ fill ─▶ test ─▶ SIGKILL, take the last byte, start ─▶ test
//!        ─▶ the other program removes its file ─▶ fill ─▶ delete half ─▶ write again
//! ```
//!
//! A restart can free space, so the volumes are filled again after each one. The stages go into the
//! history, where F1 checks the requests of each.

use std::time::Duration;

use anyhow::{Context as _, bail};
use rand::RngExt as _;
use tokio::time::{Instant, sleep};

use super::{Director, Strike};
use crate::bulk::Bulk;
use crate::bulk_value::VALUE_BYTES;
use crate::checkers::writes_to_resume;
use crate::history::{Event, Stage, StageEvent, say};
use crate::scrape::scrape;
use crate::target::Target;

const REFUSALS: &str = "coterie_commits_refused_total";
/// Filling gives up if no value is acknowledged for this long, and some node still refuses none.
const FULL_WITHIN: Duration = Duration::from_secs(90);
/// The volumes count as full once no value was acknowledged for this long. A shorter refusal may
/// only be waiting for a compaction.
const FULL_FOR: Duration = Duration::from_secs(2);
/// How long a full node may take from its start until it serves reads and deletes.
const SERVES_WITHIN: Duration = Duration::from_secs(60);
/// The pause between two rounds of tests. It keeps the tests from deleting much of the data.
const PAUSE: Duration = Duration::from_millis(250);
/// With fewer rounds of tests, one timeout could look like a node that serves nothing.
const ROUNDS_MIN: u32 = 3;
/// Not part of the history.
const PROBE_KEY: &str = "probe/full";

impl<T: Target> Director<'_, T> {
    /// Runs all stages. After a failure it enlarges the volumes, so that the data can still be checked.
    pub(super) async fn hold_fill(&mut self, strike: &Strike<'_>) -> anyhow::Result<String> {
        let held = self.fill_and_recover(strike).await;
        if let Err(error) = &held {
            self.enter(Stage::Abandoned, &format!("enlarging the volumes, because {error:#}"));
            for &node in &strike.nodes {
                self.target.volume(node)?.enlarge().await?;
            }
        }
        held
    }

    async fn fill_and_recover(&mut self, strike: &Strike<'_>) -> anyhow::Result<String> {
        let Strike { nemesis, nodes, .. } = strike;
        let mut bulk = Bulk::new(&self.nodes, &self.recorder, self.random.random());
        self.fill(nodes, &mut bulk).await?;
        self.test_full(strike, &mut bulk, "on full volumes").await?;

        self.enter(Stage::Restarting, "killing and restarting all nodes");
        self.target.kill(nodes).await?;
        self.start_full(nodes).await?;
        self.fill(nodes, &mut bulk).await?;
        self.test_full(strike, &mut bulk, "after the restart").await?;

        self.enter(Stage::Restarting, "killing all nodes; another program takes the last byte");
        self.target.kill(nodes).await?;
        for &node in nodes {
            let taken = self.target.volume(node)?.take_last_byte().await? >> 20;
            say(self.recorder.now_us(), &format!("{}: took {taken} MiB", self.nodes.name(node)));
        }
        self.start_full(nodes).await?;
        self.test_full(strike, &mut bulk, "after a start without a free byte").await?;
        for &node in nodes {
            self.target.volume(node)?.give_back()?;
        }

        self.fill(nodes, &mut bulk).await?;
        let stored = bulk.live();
        self.enter(Stage::Full, &format!("deleting half of {stored} values"));
        while bulk.live() > stored / 2 {
            self.ensure_running()?;
            if bulk.delete(bulk.live() - stored / 2).await == 0 {
                bail!(self.violated("a whole round of deletes failed on full volumes".to_owned()));
            }
        }
        let took = self.resume(&mut bulk, nemesis.recover_within).await?.as_secs_f64();
        Ok(format!(
            "every volume was full at {} MiB of values, and the nodes restarted twice; writing \
             resumed {took:.1} s after half of the values were deleted",
            mib(stored)
        ))
    }

    /// Writes until no value is acknowledged any more, and every node refuses commits.
    async fn fill(&mut self, nodes: &[usize], bulk: &mut Bulk) -> anyhow::Result<()> {
        self.enter(Stage::Filling, "writing until every volume is full");
        // When the first round without an acknowledgment ended, and the nodes' refusals by then.
        let mut stalled: Option<(Instant, Vec<u64>)> = None;
        loop {
            let written = bulk.write().await;
            self.ensure_running()?;
            if written > 0 {
                stalled = None;
                continue;
            }
            let refusals = self.refusals(nodes).await?;
            let (since, before) = stalled.get_or_insert_with(|| (Instant::now(), refusals.clone()));
            let all_refuse = refusals.iter().zip(&*before).all(|(now, before)| now > before);
            if all_refuse && since.elapsed() >= FULL_FOR {
                return Ok(());
            }
            if since.elapsed() > FULL_WITHIN {
                bail!("writes fail, but {REFUSALS} went only from {before:?} to {refusals:?}");
            }
        }
    }

    /// Reads and deletes a few values through every node, for the fault's duration.
    async fn test_full(
        &mut self,
        strike: &Strike<'_>,
        bulk: &mut Bulk,
        when: &str,
    ) -> anyhow::Result<()> {
        let size = mib(bulk.live());
        self.enter(Stage::Full, &format!("reading and deleting {when}, with {size} MiB of values"));
        let (until, mut rounds) = (Instant::now() + strike.nemesis.lasts, 0);
        while rounds < ROUNDS_MIN || Instant::now() < until {
            rounds += 1;
            bulk.read(2 * strike.nodes.len()).await;
            bulk.delete(2 * strike.nodes.len()).await;
            self.ensure_running()?;
            sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Starts the nodes. A full node is not ready, so this waits for a read and a delete instead.
    async fn start_full(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        self.target.start_missing(nodes).await?;
        let until = Instant::now() + SERVES_WITHIN;
        for &node in nodes {
            while let Err(error) = self.probe(node).await {
                self.ensure_running()?;
                if Instant::now() > until {
                    let name = self.nodes.name(node);
                    let what = format!("{name} did not serve {SERVES_WITHIN:?} after its start");
                    bail!(self.violated(format!("{what}: {error:#}")));
                }
                sleep(PAUSE).await;
            }
        }
        Ok(())
    }

    async fn probe(&self, node: usize) -> anyhow::Result<()> {
        let (client, _) = self.watch.client(node);
        client.get(PROBE_KEY).await.context("a read failed")?;
        client.delete(PROBE_KEY).await.map(drop).context("a delete failed")
    }

    /// Writes until the cluster has accepted enough new values. Returns how long that took.
    async fn resume(&mut self, bulk: &mut Bulk, within: Duration) -> anyhow::Result<Duration> {
        let (needed, mut written) = (writes_to_resume(bulk.deleted()), 0);
        let within_ms = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
        self.enter(Stage::Resuming { within_ms }, &format!("writing {needed} new values"));
        let began = Instant::now();
        while written < needed {
            if began.elapsed() > within {
                bail!("only {written} of {needed} new values were accepted within {within:?}");
            }
            let accepted = bulk.write().await;
            self.ensure_running()?;
            written += accepted;
            // A failed write may still be stored on one node, and would use up the freed space.
            while accepted == 0 && began.elapsed() <= within && !self.are_ready().await {
                sleep(PAUSE).await;
            }
        }
        Ok(began.elapsed())
    }

    async fn are_ready(&self) -> bool {
        for node in self.nodes.members() {
            if !self.watch.status(node).await.is_ok_and(|status| status.ready) {
                return false;
            }
        }
        true
    }

    fn ensure_running(&mut self) -> anyhow::Result<()> {
        let exits = self.target.unasked_ends();
        if exits.is_empty() {
            return Ok(());
        }
        self.crashes.extend(exits);
        bail!("a node exited")
    }

    async fn refusals(&self, nodes: &[usize]) -> anyhow::Result<Vec<u64>> {
        let mut counts = Vec::new();
        for &node in nodes {
            let address = self.target.admin_address(node)?;
            let page = scrape(&address, self.nodes.credentials()).await?;
            let count = |line: &str| line.strip_prefix(REFUSALS)?.trim().parse::<u64>().ok();
            let count = page.lines().find_map(count);
            counts.push(count.with_context(|| format!("{address} does not report {REFUSALS}"))?);
        }
        Ok(counts)
    }

    fn enter(&self, stage: Stage, what: &str) {
        let t_us = self.recorder.now_us();
        say(t_us, what);
        self.recorder.record(&Event::Stage(StageEvent { t_us, stage, what: what.to_owned() }));
    }
}

fn mib(values: usize) -> usize {
    (values * VALUE_BYTES) >> 20
}
