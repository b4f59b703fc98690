//! A rolling upgrade from the old binary to the new one, with one rollback.
//!
//! ```text
//!   node-0   old │ new   new │ old   old │ new      the feature level must not rise until the
//!   node-1   old   old │ new   new   new   new      last step, although every node has run the
//!   node-2   old   old   old   old │ new   new      new binary one step earlier
//! ```

use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::time::{Instant, sleep};

use super::{Director, Health, Strike, upgrade_transactions};
use crate::history::registers::{Outcome, Request, Response};
use crate::history::say;
use crate::registers::send;
use crate::scrape::scrape;
use crate::target::{Build, Target};

const METRIC: &str = "coterie_feature_level";
/// How long the level may take to rise once every node runs the new binary.
const RISE_WITHIN: Duration = Duration::from_secs(60);
/// The feature level that registers need.
const REGISTERS_LEVEL: u32 = 3;
/// How long a node may take to learn which binaries its peers run.
const NAMED_WITHIN: Duration = Duration::from_secs(10);
const POLL_EVERY: Duration = Duration::from_millis(100);

impl<T: Target> Director<'_, T> {
    /// Restarts one node at a time. The cluster runs for the fault's `pause` between two steps.
    pub(super) async fn hold_upgrade(&mut self, strike: &Strike<'_>) -> anyhow::Result<String> {
        let (nodes, nemesis) = (&strike.nodes, strike.nemesis);
        let before = self.levels(nodes).await?.into_iter().max().unwrap_or(0);
        let mut old = nodes.clone();
        let gains_transactions =
            self.uses.register_groups && !self.serves_transactions(nodes[0]).await?;
        for (step, (node, build)) in steps(nodes).into_iter().enumerate() {
            if step > 0 {
                sleep(nemesis.pause).await;
            }
            let levels = self.levels(nodes).await?;
            if levels.iter().any(|&level| level > before) {
                bail!(self.violated(format!(
                    "the feature level rose while a node ran the old binary: {levels:?}"
                )));
            }
            if self.uses.registers && before < REGISTERS_LEVEL && step > 0 {
                self.expect_upgrade_required(nodes, &old).await?;
            }
            if gains_transactions {
                self.expect_transactions_refused(nodes).await?;
            }
            old.retain(|&other| other != node);
            old.extend((build == Build::Old).then_some(node));
            self.target.stop(node).await?;
            self.target.install(node, build)?;
            sleep(nemesis.lasts).await;
            self.target.start(node).await?;
            self.watch.well(nodes, Health::Ready).await?;
            let what = if build == Build::New { "upgraded" } else { "rolled back" };
            say(self.recorder.now_us(), &format!("{} {what}", self.nodes.name(node)));
        }
        // Not every release adds a level.
        let (client, address) = self.nodes.client(nodes[0]);
        let supported = client.feature_level(address).await?.supported_level;
        let began = Instant::now();
        loop {
            let levels = self.levels(nodes).await?;
            if levels.iter().all(|&level| level == supported) {
                let (after, took) = (levels[0], began.elapsed().as_secs_f64());
                if self.uses.register_groups {
                    self.expect_transactions_served(nodes).await?;
                }
                return Ok(format!(
                    "upgraded {} nodes with one rollback; the feature level went from {before} to \
                     {after} after {took:.1} s",
                    nodes.len()
                ));
            }
            if began.elapsed() > RISE_WITHIN {
                bail!(self.violated(format!(
                    "the feature level did not reach {supported} within {RISE_WITHIN:?}: {levels:?}"
                )));
            }
            sleep(POLL_EVERY).await;
        }
    }

    /// Every upgraded node must refuse a register write, and name exactly the `old` nodes.
    async fn expect_upgrade_required(
        &mut self,
        nodes: &[usize],
        old: &[usize],
    ) -> anyhow::Result<()> {
        let all = self.nodes.clone();
        let (old, new): (Vec<usize>, Vec<usize>) = nodes.iter().partition(|&it| old.contains(it));
        let [old_names, new_names] =
            [&old, &new].map(|nodes| nodes.iter().map(|&it| all.name(it)).collect::<Vec<_>>());
        let until = Instant::now() + NAMED_WITHIN;
        for &node in &new {
            loop {
                let response = send(all.stock(node), "probe/upgrade", Request::Increment).await;
                if asks_for_upgrade(&response, &old_names, &new_names) {
                    break;
                }
                if matches!(response, Response::Answer(_)) || Instant::now() > until {
                    bail!(self.violated(format!(
                        "{} did not answer UPGRADE_REQUIRED for {old_names:?}, but {response:?}",
                        all.name(node)
                    )));
                }
                sleep(POLL_EVERY).await;
            }
        }
        let what = format!("registers fail with UPGRADE_REQUIRED, naming {}", old_names.join(", "));
        say(self.recorder.now_us(), &what);
        Ok(())
    }

    /// Every node must answer `UPGRADE_REQUIRED`, or `UNIMPLEMENTED` if it lacks the service.
    async fn expect_transactions_refused(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        for &node in nodes {
            if self.serves_transactions(node).await? {
                let name = self.nodes.name(node).to_owned();
                bail!(self.violated(format!("{name} ran a transaction before the level rose")));
            }
        }
        say(self.recorder.now_us(), "every node refuses transactions and queries");
        Ok(())
    }

    async fn expect_transactions_served(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        for &node in nodes {
            if let Err(what) = upgrade_transactions::until_served(&self.nodes, node).await {
                bail!(self.violated(format!("after the level rose, {what}")));
            }
        }
        say(self.recorder.now_us(), "every node serves transactions and queries");
        Ok(())
    }

    async fn serves_transactions(&mut self, node: usize) -> anyhow::Result<bool> {
        let served = upgrade_transactions::are_served(&self.nodes, node).await;
        served.map_err(|what| anyhow::Error::msg(self.violated(what)))
    }

    /// Makes the run fail, and not merely be invalid.
    pub(super) fn violated(&mut self, what: String) -> String {
        self.crashes.push(what.clone());
        what
    }

    async fn levels(&self, nodes: &[usize]) -> anyhow::Result<Vec<u32>> {
        let mut levels = Vec::new();
        for &node in nodes {
            let address = self.target.admin_address(node)?;
            let page = scrape(&address, self.nodes.credentials()).await;
            let level = page.and_then(|page| level_in(&page));
            levels.push(level.with_context(|| format!("cannot read {METRIC} from {address}"))?);
        }
        Ok(levels)
    }
}

/// Which node is restarted with which binary, in order. There are at least two nodes.
fn steps(nodes: &[usize]) -> Vec<(usize, Build)> {
    let (first, last) = (nodes[0], nodes[nodes.len() - 1]);
    let others = nodes[..nodes.len() - 1].iter().map(|&node| (node, Build::New));
    others.chain([(first, Build::Old), (last, Build::New), (first, Build::New)]).collect()
}

fn asks_for_upgrade(response: &Response, old: &[&str], new: &[&str]) -> bool {
    let Response::Error(error) = response else { return false };
    let is_named = |name: &&str| error.message.split([' ', ';', ',']).any(|word| word == *name);
    (error.outcome, &*error.reason) == (Outcome::Known, "UPGRADE_REQUIRED")
        && old.iter().all(is_named)
        && !new.iter().any(is_named)
}

/// The first release has no such metric, and is at level 0.
fn level_in(response: &str) -> anyhow::Result<u32> {
    let status = response.lines().next().unwrap_or_default();
    if status.split(' ').nth(1) != Some("200") {
        bail!("unexpected response `{status}`");
    }
    let sample = response.lines().find(|line| line.split([' ', '{']).next() == Some(METRIC));
    let value = sample.and_then(|line| line.rsplit(' ').next()).unwrap_or("0");
    value.parse().with_context(|| format!("invalid value `{value}`"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::registers::Error;

    #[test]
    fn some_node_runs_the_old_binary_until_the_last_step() {
        for count in 2..6 {
            let nodes: Vec<usize> = (0..count).collect();
            let mut builds = vec![Build::Old; count];
            for (node, build) in steps(&nodes) {
                assert!(builds.contains(&Build::Old) && builds[node] != build);
                builds[node] = build;
            }
            assert_eq!(builds, vec![Build::New; count]);
            assert_eq!(steps(&nodes).len(), count + 2, "one rollback");
        }
    }

    #[test]
    fn a_refusal_must_name_exactly_the_old_nodes() {
        let asks = |reason: &str, message: &str| {
            let error = Error::new(Outcome::Known, reason, message);
            asks_for_upgrade(&Response::Error(error), &["node-1", "node-10"], &["node-0"])
        };
        assert!(asks("UPGRADE_REQUIRED", "level 2; node-1 is old; node-10 is old"));
        assert!(!asks("QUORUM_NOT_REACHED", "node-1, node-10"));
        assert!(!asks("UPGRADE_REQUIRED", "node-10 is old"));
        assert!(!asks("UPGRADE_REQUIRED", "node-0, node-1, node-10"));
    }

    #[test]
    fn the_level_is_read_from_its_own_metric_only() {
        let level = |body: &str| level_in(&format!("HTTP/1.0 200 OK\r\n\r\n{body}")).unwrap();
        assert_eq!(level("# TYPE coterie_feature_level gauge\ncoterie_feature_level 1\n"), 1);
        assert_eq!(level("coterie_feature_level_supported 1\n"), 0);
        assert!(level_in("HTTP/1.0 503 Service Unavailable\r\n\r\n").is_err());
    }
}
