//! `restore`: writes a backup to a cluster.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;

use super::args::{self, Target};
use super::backup::{client, first_view, print_warnings, source_of, verify};
use super::backup_summary::Summary;
use super::exit::{self, Coded, Exit};
use super::local_path;
use super::series::{self, IfUnsure};
use crate::backup::compare::find_other_data;
use crate::backup::fencing::raise_ballots;
use crate::backup::lineage::{Lineage, Relation};
use crate::backup::restore::Extremes;
use crate::backup::restore_target::{Restore, Restored};
use crate::backup::{Backup, KeySpace, restore_registers};
use crate::client::Client;
use crate::proto::{ClusterView, CollectRequest};
use crate::term::{self, Output, Progress};

/// Restore a backup into a cluster
#[derive(Args, Debug)]
#[command(after_help = "\
The cluster can have any number of nodes and partitions. The whole backup is verified before
anything is written. Siblings and expiry times are kept, and values that have expired are skipped.
Registers get new versions, and need a cluster that supports them.

The cluster must be empty, or hold only data from this backup. If a restore is interrupted, run
the same command again.

On a secured cluster, the user needs the roles read, write and monitor.

Exit codes: 0 success, 1 an error, a damaged backup or a cluster with other data, 4 the cluster is
unavailable.

Examples:
  coterie restore /backups/monday --addr new-cluster:7400
  coterie restore /backups/monday --overwrite      undo later changes to the keys in the backup")]
pub struct RestoreArgs {
    /// Directory written by `coterie backup` or `coterie salvage`
    #[arg(value_parser = local_path::directory())]
    dir: PathBuf,
    /// Restore into a cluster that holds other data; keys that are not in the backup are kept
    #[arg(long)]
    overwrite: bool,
    /// Skip keys that exceed the cluster's size limits instead of stopping
    #[arg(long)]
    skip_oversized: bool,
    /// Give up after this long without progress
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = args::some_time)]
    timeout: Duration,
    /// Output format of the summary
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
    #[command(flatten)]
    target: Target,
}

#[derive(Serialize)]
struct Document<'a> {
    keys: u64,
    values: u64,
    expired_values: u64,
    registers: u64,
    expired_registers: u64,
    oversized_keys: u64,
    seconds: f64,
    backup: Summary<'a>,
}

/// Runs the command.
///
/// # Errors
/// If the backup is damaged, or the cluster holds other data, refuses a key or is unavailable.
pub async fn restore(args: RestoreArgs) -> anyhow::Result<Exit> {
    let started = Instant::now();
    let (mut extremes, now_ms) = (Extremes::default(), term::now_ms());
    let backup = series::open(&args.dir, IfUnsure::Refuse)?;
    verify(&backup, |entry| extremes.observe(entry, now_ms))?;
    print_warnings(backup.manifest());
    let restored = write(&args, &backup, &extremes).await.map_err(without_unknown_outcome)?;
    if restored.oversized_keys > 0 {
        let keys = term::count(restored.oversized_keys, "oversized key");
        term::note(format_args!("warning: skipped {keys}, including:"));
        for (label, error) in &restored.oversized {
            term::note(format_args!("  {label}: {}", error.message()));
        }
    }
    exit::told(match args.output {
        Output::Json => term::json(&Document {
            keys: restored.keys,
            values: restored.values,
            expired_values: restored.expired_values,
            registers: restored.registers,
            expired_registers: restored.expired_registers,
            oversized_keys: restored.oversized_keys,
            seconds: started.elapsed().as_secs_f64(),
            backup: Summary::of(backup.manifest()),
        }),
        Output::Text => print(&restored, started.elapsed()),
    })?;
    Ok(Exit::Ok)
}

async fn write(
    args: &RestoreArgs,
    backup: &Backup,
    extremes: &Extremes,
) -> anyhow::Result<Restored> {
    let client = client(&args.target, args.timeout)?;
    let sent_ms = term::now_ms();
    let view = first_view(&client, CollectRequest::default()).await?;
    let clock_offset_ms = clock_offset_ms(&view, sent_ms, term::now_ms());
    if extremes.has_registers {
        restore_registers::check_support(&client, args.timeout).await?;
    }
    if let Some(name) = extremes.sorted_set.clone() {
        restore_registers::check_sorted_sets(&client, name, args.timeout).await?;
    }
    if !args.overwrite {
        refuse_other_data(&client, &view, backup, args.timeout).await?;
    }
    if let Some(ballot) = backup.manifest().ballot_floor(sent_ms)
        && !raise_ballots(&client, ballot, args.timeout).await?
    {
        term::note(format_args!(
            "warning: new fencing tokens exceed the old ones only if both clusters' clocks have \
             always been right; raising them needs feature level 4 and the write role on all keys"
        ));
    }
    let restore = Restore {
        client,
        cluster: view.asked().cluster_id.parse()?,
        clock_offset_ms,
        patience: args.timeout,
        skip_oversized: args.skip_oversized,
    };
    let progress = Progress::start("restore", Some(backup.manifest().totals.entries()), "keys");
    let restored = restore.run(backup, extremes, |so_far| progress.set(so_far.processed)).await;
    progress.finish();
    restored
}

async fn refuse_other_data(
    client: &Client,
    view: &ClusterView,
    backup: &Backup,
    patience: Duration,
) -> anyhow::Result<()> {
    let status = view.asked();
    let progress = Progress::start("checking the cluster", Some(status.partitions.into()), "");
    let show = |done: u32| progress.show(done.into(), "partitions");
    let other =
        find_other_data(client, patience, status.partitions.try_into()?, backup, show).await;
    progress.finish();
    let Some(entry) = other? else {
        // A scan does not show which keys were deleted after the backup.
        let problem =
            match Lineage::of(&source_of(client).await?).relation(&backup.manifest().source) {
                Relation::Other => return Ok(()),
                Relation::Same => "was taken from this cluster, so a restore would",
                Relation::Unknown => {
                    "may be from this cluster before its members changed, so a restore could"
                }
            };
        anyhow::bail!(
            "the backup {problem} bring back keys that were deleted since; nothing was written. \
             Restore into a new cluster, or use --overwrite"
        );
    };
    let noun = if entry.space == KeySpace::Registers { "the register " } else { "" };
    let database = match entry.database() {
        0 => String::new(),
        database => format!(" in database {database}"),
    };
    anyhow::bail!(
        "the cluster {} holds data that is not in this backup, such as the value of \
         {noun}`{}`{database}; nothing was written. Restore into an empty cluster, or use \
         --overwrite to replace the keys that are in the backup",
        status.cluster_name,
        entry.name().escape_ascii(),
    )
}

/// How far the nodes' median clock is ahead of the local one, beyond what the call's duration explains.
fn clock_offset_ms(view: &ClusterView, sent_ms: u64, received_ms: u64) -> i64 {
    let clocks = view.nodes.iter().filter_map(|node| Some(node.report.as_ref()?.wall_ms));
    let mut clocks: Vec<u64> = clocks.filter(|&wall_ms| wall_ms > 0).collect();
    clocks.sort_unstable();
    // A later time skips live values, so it takes a majority of all nodes to move the local clock forward.
    let Some(&median) = clocks.get(clocks.len() / 2) else { return 0 };
    let passed = clocks.iter().rev().nth(view.nodes.len() / 2).copied().unwrap_or(0);
    let wall_ms = sent_ms.clamp(passed, median);
    wall_ms.cast_signed() - wall_ms.max(sent_ms).min(received_ms).cast_signed()
}

/// A restore can always be repeated, so the outcome of its last write does not matter.
fn without_unknown_outcome(error: anyhow::Error) -> anyhow::Error {
    if exit::of_error(&error) != Exit::Unknown {
        return error;
    }
    Coded { exit: Exit::Degraded, message: error.to_string(), source: Some(error.into()) }.into()
}

fn print(restored: &Restored, took: Duration) -> anyhow::Result<()> {
    let (keys, values) = (term::count(restored.keys, "key"), term::count(restored.values, "value"));
    let registers = match restored.registers {
        0 => String::new(),
        registers => format!(" and {}", term::count(registers, "register")),
    };
    term::line(format_args!("restored {keys} with {values}{registers} in {}", term::span(took)))?;
    let expired = [
        (restored.expired_values, "expired value"),
        (restored.expired_registers, "expired register"),
    ];
    for (number, noun) in expired.into_iter().filter(|(number, _)| *number > 0) {
        term::line(format_args!("skipped {}", term::count(number, noun)))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{NodeReport, NodeView};

    #[test]
    fn expiry_follows_the_median_clock_of_the_cluster() {
        let offset = |clocks: &[u64]| {
            let node = |&wall_ms: &u64| NodeView {
                report: Some(NodeReport { wall_ms, ..NodeReport::default() }),
                ..NodeView::default()
            };
            let nodes = clocks.iter().map(node).collect();
            clock_offset_ms(&ClusterView { nodes, ..ClusterView::default() }, 1_000, 1_100)
        };
        assert_eq!(offset(&[1_050, 9_000, 1_060]), 0);
        assert_eq!(offset(&[5_100, 5_100, 1]), 4_000);
        assert_eq!([offset(&[1_050, 9_000]), offset(&[1, 1_050])], [0, 0]);
        assert_eq!(offset(&[9_000, 9_000, 1_050, 0, 0]), 0, "two of five are no majority");
        assert_eq!(offset(&[400, 400, 1_050, 0, 0]), -600);
        assert_eq!(offset(&[400]), -600);
        assert_eq!(offset(&[0, 0]), 0, "older builds report no clock");
    }
}
