//! The end of a run that took backups: restores each into an empty cluster, and records what that holds.
//!
//! The backup of the `backup` fault replaces the run's cluster, and every key is read back. Each backup
//! that was taken beside another fault gets a cluster of one node, and the banks are read back.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use coterie_client::{Client, ScanOptions};

use crate::caller::Nodes;
use crate::history::backups::Restore;
use crate::history::transfers::TransferEvent;
use crate::history::{Event, History, Recorder, say};
use crate::nemesis::{Health, Watch};
use crate::settle::Settle;
use crate::target::{Local, Plan, Target};
use crate::{backups, transfers};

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

/// Restores every finished backup in the run's directory. Returns the unexpected exits of the new nodes.
///
/// # Errors
/// If a cluster could not be started or removed, which makes the run invalid.
pub async fn each_backup(
    program: &Path,
    dir: &Path,
    history: &History,
    recorder: &Recorder,
) -> anyhow::Result<Vec<String>> {
    let mut crashes = Vec::new();
    for backup in history.transfers.backups.iter().filter(|it| it.error.is_none()) {
        let number = backup.number;
        let mut cluster = Local::new(&Plan {
            program: program.to_owned(),
            dir: backups::directory(dir, number),
            nodes: 1,
            replicas: 1,
            default_settings: true,
            ..Plan::default()
        })?;
        let restore = restore_banks(&mut cluster, number, &history.header.run).await;
        crashes.extend(cluster.unasked_ends().iter().map(|it| format!("restore {number}: {it}")));
        let troubles = cluster.clean_up().await;
        if !troubles.is_empty() {
            bail!("could not clean up: {}", troubles.join("; "));
        }
        let restore = restore?;
        let outcome = if restore.error.is_some() { "could not restore" } else { "restored" };
        say(recorder.now_us(), &format!("{outcome} backup {number} into a new cluster"));
        recorder.record(&TransferEvent::Restore(restore));
    }
    Ok(crashes)
}

/// Starts the cluster, and restores the backup that lies in its directory.
async fn restore_banks(cluster: &mut Local, backup: u32, run: &str) -> anyhow::Result<Restore> {
    cluster.start_all().await?;
    let nodes = Arc::new(Nodes::new(&cluster.nodes(), 1)?);
    let well = Watch::new(&nodes).well(&[0], Health::Whole).await;
    well.context("the new cluster did not start")?;
    let (tool, client) = (cluster.backup_tool()?, nodes.retrying_client()?);
    let banks = async {
        tool.run("restore", &[nodes.client(0).1], None).await?;
        transfers::read_restored(&client, run).await.context("cannot read the restored banks")
    };
    Ok(match banks.await {
        Ok(banks) => Restore { backup, banks, error: None },
        Err(error) => Restore { backup, error: Some(format!("{error:#}")), ..Restore::default() },
    })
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
