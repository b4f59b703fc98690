//! The end of a run that took a backup: destroys the cluster, bootstraps an empty one, restores the
//! backup into it, and records what every key reads as.

use std::sync::Arc;

use anyhow::{Context as _, bail};
use coterie::client::{Client, ScanOptions};

use crate::caller::Nodes;
use crate::history::{Event, History, say};
use crate::nemesis::{Health, Watch};
use crate::settle::Settle;
use crate::target::Target;

/// Replaces the cluster of `old` with one of `size` nodes. Returns the error of `coterie restore`, if
/// it failed.
///
/// # Errors
/// If the cluster could not be replaced, which makes the run invalid.
pub async fn run(
    target: &mut impl Target,
    size: usize,
    old: &Settle,
    history: &History,
) -> anyhow::Result<Option<String>> {
    let tool = target.backup_tool()?;
    target.kill(&old.nodes.members()).await?;
    for node in 0..size {
        // This empties the node's disk before it starts the node.
        target.join(node).await?;
    }
    // A client stays with the cluster that it first used, so the new cluster needs new clients.
    let nodes = Arc::new(Nodes::new(&target.nodes(), size)?);
    if let Some(credentials) = old.nodes.credentials() {
        nodes.use_credentials(credentials)?;
    }
    let watch = Watch::new(&nodes);
    watch.well(&nodes.members(), Health::Whole).await.context("the new cluster did not start")?;
    let (client, address) = nodes.client(0);
    ensure_empty(client).await?;
    say(old.recorder.now_us(), "destroyed the cluster and bootstrapped an empty one");

    if let Err(error) = tool.run("restore", &[address], nodes.credentials()).await {
        return Ok(Some(format!("{error:#}")));
    }
    let new = Settle { nodes, watch, ..old.clone() };
    new.read_back(history, Event::Restored).await;
    say(new.recorder.now_us(), "restored the backup and read back every key");
    Ok(None)
}

/// Data that outlived the old cluster would pass for restored data.
async fn ensure_empty(client: &Client) -> anyhow::Result<()> {
    let mut scan = client.scan(ScanOptions { keys_only: true, ..ScanOptions::default() });
    while let Some(page) = scan.next().await.context("cannot scan the new cluster")? {
        if !page.entries.is_empty() {
            bail!("the new cluster is not empty");
        }
    }
    Ok(())
}
