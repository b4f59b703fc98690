//! A rolling upgrade from the previous release, after a trial that is rolled back.
//!
//! In the trial, every node runs the new binary with its feature level held, and then returns to the old
//! one. The upgrade itself rolls one node back on the way:
//!
//! ```text
//!   node-0   old │ new   new │ old   old │ new      the feature level must not rise until the
//!   node-1   old   old │ new   new   new   new      last step, although every node has run the
//!   node-2   old   old   old   old │ new   new      new binary one step earlier
//! ```

use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::time::{Instant, sleep};

use super::{Director, Health, Strike};
use crate::history::say;
use crate::scrape::scrape;
use crate::target::{Build, Target};

const METRIC: &str = "coterie_feature_level";
/// How long the level may take to rise once every node runs the new binary.
const RISE_WITHIN: Duration = Duration::from_secs(60);
const POLL_EVERY: Duration = Duration::from_millis(100);

impl<T: Target> Director<'_, T> {
    /// Restarts one node at a time. The cluster runs for the fault's `pause` after each step.
    pub(super) async fn hold_upgrade(&mut self, strike: &Strike<'_>) -> anyhow::Result<String> {
        let nodes = &strike.nodes;
        let before = self.levels(nodes).await?.into_iter().max().unwrap_or(0);
        for (node, build) in steps(nodes, before) {
            let levels = self.levels(nodes).await?;
            if levels.iter().any(|&level| level > before) {
                bail!(
                    self.violated(format!(
                        "the feature level rose before the last step: {levels:?}"
                    ))
                );
            }
            self.restart_with(node, build, strike).await?;
        }
        let (client, address) = self.nodes.client(nodes[0]);
        let supported = client.feature_level(address).await?.supported_level;
        self.expect_level(nodes, supported).await?;
        Ok(format!(
            "upgraded {} nodes at feature level {before}, rolled them back, and upgraded them to \
             level {supported}",
            nodes.len()
        ))
    }

    async fn restart_with(
        &mut self,
        node: usize,
        build: Build,
        strike: &Strike<'_>,
    ) -> anyhow::Result<()> {
        self.target.stop(node).await?;
        self.target.install(node, build)?;
        sleep(strike.nemesis.lasts).await;
        self.target.start(node).await?;
        self.watch.well(&strike.nodes, Health::Ready).await?;
        let what = match build {
            Build::Old => "rolled back".to_owned(),
            Build::Held(level) => format!("upgraded, and held at feature level {level}"),
            Build::New => "upgraded".to_owned(),
        };
        say(self.recorder.now_us(), &format!("{} {what}", self.nodes.name(node)));
        sleep(strike.nemesis.pause).await;
        Ok(())
    }

    /// Every node must reach the level within [`RISE_WITHIN`].
    async fn expect_level(&mut self, nodes: &[usize], expected: u32) -> anyhow::Result<()> {
        let until = Instant::now() + RISE_WITHIN;
        loop {
            let levels = self.levels(nodes).await?;
            if levels.iter().all(|&level| level == expected) {
                return Ok(());
            }
            if Instant::now() > until {
                bail!(self.violated(format!(
                    "the feature level did not reach {expected} within {RISE_WITHIN:?}: {levels:?}"
                )));
            }
            sleep(POLL_EVERY).await;
        }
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
fn steps(nodes: &[usize], level: u32) -> Vec<(usize, Build)> {
    let (first, last) = (nodes[0], nodes[nodes.len() - 1]);
    let mut steps = Vec::new();
    for build in [Build::Held(level), Build::Old] {
        steps.extend(nodes.iter().map(|&node| (node, build)));
    }
    steps.extend(nodes[..nodes.len() - 1].iter().map(|&node| (node, Build::New)));
    steps.extend([(first, Build::Old), (last, Build::New), (first, Build::New)]);
    steps
}

fn level_in(response: &str) -> anyhow::Result<u32> {
    let status = response.lines().next().unwrap_or_default();
    if status.split(' ').nth(1) != Some("200") {
        bail!("unexpected response `{status}`");
    }
    let sample = response.lines().find(|line| line.split([' ', '{']).next() == Some(METRIC));
    let value = sample.and_then(|line| line.rsplit(' ').next()).context("the metric is missing")?;
    value.parse().with_context(|| format!("invalid value `{value}`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_nodes_are_held_and_rolled_back_and_only_the_last_step_frees_the_level() {
        for count in 2..6 {
            let nodes: Vec<usize> = (0..count).collect();
            let (mut builds, mut uniform) = (vec![Build::Old; count], Vec::new());
            for (node, build) in steps(&nodes, 7) {
                assert_ne!(builds[node], build);
                builds[node] = build;
                if builds.iter().all(|&it| it == build) {
                    uniform.push(build);
                }
            }
            uniform.dedup();
            assert_eq!(uniform, [Build::Held(7), Build::Old, Build::New]);
            assert_eq!(builds, vec![Build::New; count]);
        }
    }

    #[test]
    fn the_level_is_read_from_its_own_metric_only() {
        let level = |body: &str| level_in(&format!("HTTP/1.0 200 OK\r\n\r\n{body}")).ok();
        assert_eq!(level("# TYPE coterie_feature_level gauge\ncoterie_feature_level 7\n"), Some(7));
        assert_eq!(level("coterie_feature_level_supported 7\n"), None);
        assert!(level_in("HTTP/1.0 503 Service Unavailable\r\n\r\n").is_err());
    }
}
