//! `backup`: takes, verifies, lists or deletes backups.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant, UNIX_EPOCH};

use clap::Args;
use coterie_client::{Client, Options};
use coterie_node::backup::flaws::Flaws;
use coterie_node::backup::hints::{HintWait, Pending};
use coterie_node::backup::manifest::Totals;
use coterie_node::backup::{
    Backup, BackupEntry, Manifest, Method, Source, Writer, online, retention,
};
use coterie_proto::{ClusterView, CollectRequest, StatusResponse};
use serde::Serialize;

use super::backup_flaws::Accepted;
use super::backup_summary::Summary;
use super::series::{self, IfUnsure};
use crate::support::args::Target;
use crate::support::exit::{Coded, Exit};
use crate::support::nodes::ask_any;
use crate::support::term::{Output, ProgressMeter};
use crate::support::{args, exit, failure, local_path, term};

/// The longest that one call may take. A call that fails is retried until `--timeout`.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// A load balancer may send the first calls to a node that has just failed.
const FIRST_CONTACT_ATTEMPTS: u32 = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Verification updates its progress once per this many keys.
const PROGRESS_KEYS: u64 = 256;

/// The flags that select what the command does with existing backups.
const MODE: &str = "mode";
/// The flags that apply only to taking a backup.
const ONLINE: [&str; 5] = ["addr", "context", "pinned", "timeout", "hints_timeout"];

/// Back up a running cluster to a directory, or verify a backup
#[derive(Args, Debug)]
#[command(after_help = "\
The backup is compressed and checksummed, and keeps siblings and expiry times. It has every write
that a majority of replicas stored before it began, or a later write of the same key. It first
waits for existing hints, except those for nodes that are down. Registers are included, without
their versions. Older releases cannot read a backup that has any.

DIR must be a local directory that is new or empty. If a backup is interrupted, run the same command
again. It resumes an attempt that began in the last 15 minutes, and replaces an older one.

A backup is whole unless it is torn (it may hold half of a transaction) or incomplete (it may lack
acknowledged writes). Such a backup is kept, but fails here, in --verify and in `coterie restore`,
unless --allow-torn or --accept-loss accepts it.

With --keep, DIR holds a series of backups, each in a subdirectory named by its start time. It keeps
the newest N whole backups, and the last one of each of N days (UTC), so a repeated job cannot erase
earlier days. Backups that are torn, incomplete or empty never displace those; as many of them are
kept beside them. --keep never deletes the backups of another cluster; use --delete or
--delete-before, which need no cluster. Given a series, --verify and `coterie restore` use the
newest finished backup.

On a secured cluster, the user needs the roles read and monitor. Only the owner can read the files.

Exit codes: 0 success, 1 an error or a damaged backup, 4 the cluster is unavailable, 8 the backup is
not whole.

Examples:
  coterie backup /backups/monday
  coterie backup --verify /backups/monday      needs no cluster
  coterie backup /backups/nightly --keep 7
  coterie backup /backups/nightly --list
  coterie backup /backups/nightly --delete-before 20261226T020000Z
  coterie restore /backups/monday --addr new-cluster:7400")]
pub struct BackupArgs {
    /// Directory of the backup
    #[arg(value_parser = local_path::directory())]
    dir: PathBuf,
    /// Check every file of an existing backup instead of taking one
    #[arg(long, group = MODE)]
    verify: bool,
    /// Back up to a new subdirectory of DIR, then keep N whole backups and N days
    #[arg(long, value_name = "N", conflicts_with = MODE)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// List the backups in the subdirectories of DIR, without verifying them
    #[arg(long, group = MODE, conflicts_with_all = ONLINE)]
    list: bool,
    /// Delete the backups in these subdirectories of DIR, comma-separated or repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    #[arg(group = MODE, conflicts_with_all = ONLINE)]
    delete: Vec<String>,
    /// Verify the backup NAME of the series in DIR, then delete all older ones, of any cluster
    #[arg(long, value_name = "NAME", group = MODE, conflicts_with_all = ONLINE)]
    delete_before: Option<String>,
    #[command(flatten)]
    accepted: Accepted,
    /// Stop waiting for hints after this long without progress; 0s does not wait
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = args::duration)]
    hints_timeout: Duration,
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
    directory: String,
    #[serde(flatten)]
    summary: Summary<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    resumed: Option<bool>,
    seconds: f64,
}

/// Runs the command.
///
/// # Errors
/// If the cluster cannot be read, the directory cannot be used, or the backup is damaged or not whole.
pub async fn backup(args: BackupArgs) -> anyhow::Result<ExitCode> {
    if args.list {
        series::list(&args.dir, args.output)?;
    } else if let Some(name) = &args.delete_before {
        // `older_than` verifies the files of the backup that stays. An intact backup can still be flawed or empty, so
        // both are checked too before anything is deleted.
        let older = retention::older_than(&args.dir, name)?;
        let kept = Backup::open(&args.dir.join(name))?;
        args.accepted.check(kept.dir(), &Flaws::of(kept.manifest()), "nothing was deleted")?;
        let has_data = |it: &Manifest| it.totals.entries() > 0;
        let loses_all = !has_data(kept.manifest())
            && older.iter().any(|it| it.manifest().is_some_and(has_data));
        anyhow::ensure!(
            !loses_all || args.accepted.accept_loss,
            "the backup `{name}` is empty, and an older one is not; nothing was deleted. To delete \
             the older ones anyway, add --accept-loss"
        );
        series::delete(&older, args.output)?;
    } else if args.delete.is_empty() {
        return take_or_verify(&args).await;
    } else {
        series::delete(&retention::named(&args.dir, &args.delete)?, args.output)?;
    }
    Ok(Exit::Ok.into())
}

async fn take_or_verify(args: &BackupArgs) -> anyhow::Result<ExitCode> {
    let started = Instant::now();
    let (dir, manifest, resumed) = if args.verify {
        let backup = series::open(&args.dir, IfUnsure::Warn)?;
        verify(&backup, |_| ())?;
        (backup.dir().to_owned(), backup.manifest().clone(), None)
    } else {
        let (dir, manifest, resumed) = take(args).await?;
        (dir, manifest, Some(resumed))
    };
    let took = started.elapsed();
    print_warnings(&manifest);
    // Pruning may precede the check for flaws, because a flawed backup never displaces a whole one.
    if let Some(keep) = args.keep {
        series::prune(&args.dir, &dir, &manifest.source, keep)?;
    }
    exit::told(match args.output {
        Output::Json => term::json(&Document {
            directory: dir.display().to_string(),
            summary: Summary::of(&manifest),
            resumed,
            seconds: took.as_secs_f64(),
        }),
        Output::Text => {
            print(if args.verify { "verified" } else { "backed up" }, &dir, &manifest, took)
        }
    })?;
    let outcome =
        if args.verify { "its files are intact" } else { "it is kept, and displaces no whole one" };
    args.accepted.check(&dir, &Flaws::of(&manifest), outcome)?;
    Ok(Exit::Ok.into())
}

/// Reads the whole backup, and shows each entry to `visit`.
pub(crate) fn verify(backup: &Backup, mut visit: impl FnMut(&BackupEntry)) -> anyhow::Result<()> {
    let progress = ProgressMeter::start("verify", Some(backup.manifest().totals.entries()), "keys");
    let read = (1_u64..).zip(backup.entries()).try_for_each(|(keys, entry)| {
        if keys.is_multiple_of(PROGRESS_KEYS) {
            progress.set(keys);
        }
        entry.map(|entry| visit(&entry))
    });
    progress.finish();
    read
}

pub(crate) fn print_warnings(manifest: &Manifest) {
    for warning in manifest.all_warnings() {
        term::note(format_args!("warning: {warning}"));
    }
}

/// Identifies the running cluster. Retention and restore compare this with a backup's source, to tell whether the
/// backup is from the same cluster.
pub(crate) async fn source_of(client: &Client) -> anyhow::Result<Source> {
    let ask = |client: Client, address: String| async move { client.history(&address).await };
    let history = first_contact(async || {
        let history = ask_any(client, ask).await?;
        check_bootstrapped(&history.status)?;
        Ok(history)
    });
    let history = history.await?;
    let status = history.status;
    let members = status.members.into_iter().filter(|it| it.home && !it.node_id.is_empty());
    Ok(Source {
        method: Method::Online,
        cluster_name: status.cluster_name,
        cluster_id: status.cluster_id,
        partitions: status.partitions.try_into()?,
        node_ids: members.map(|member| member.node_id).collect(),
        cluster_fingerprint: history.fingerprint,
        all_node_ids: history.all_node_ids,
    })
}

/// A client for a long transfer that gives up after `timeout` without progress.
pub(crate) fn client(target: &Target, timeout: Duration) -> anyhow::Result<Client> {
    let (patience, timeout) = (timeout, timeout.min(CALL_TIMEOUT));
    let options = Options { timeout, attempts: 10, channels_per_node: 2, ..Options::default() };
    Ok(target.client(options)?.throttled(patience))
}

/// The first view of a cluster, which must have bootstrapped.
pub(crate) async fn first_view(
    client: &Client,
    request: CollectRequest,
) -> anyhow::Result<ClusterView> {
    let collect = async || {
        let view = crate::support::nodes::collect(client, request.clone()).await?;
        check_bootstrapped(view.asked())?;
        Ok(view)
    };
    first_contact(collect).await
}

async fn first_contact<T>(ask: impl AsyncFn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    for _ in 1..FIRST_CONTACT_ATTEMPTS {
        match ask().await {
            Err(error) if !failure::is_denial(&error) => tokio::time::sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
    ask().await
}

fn check_bootstrapped(status: &StatusResponse) -> anyhow::Result<()> {
    if status.cluster_id.is_empty() {
        return Err(Coded::error(Exit::Degraded, "the cluster has not bootstrapped yet"));
    }
    Ok(())
}

/// Returns the directory and manifest of the finished backup, and whether it was resumed.
async fn take(args: &BackupArgs) -> anyhow::Result<(PathBuf, Manifest, bool)> {
    let client = client(&args.target, args.timeout)?;
    // This refuses a user without the monitor role before anything is written.
    let view = first_view(&client, CollectRequest::default()).await?;
    let source = source_of(&client).await?;
    let create =
        if args.keep.is_some() { coterie_node::backup::series::next } else { Writer::create };
    let mut writer = create(&args.dir, source)?;
    let (dir, resumed) = (writer.dir().to_owned(), !writer.position().is_empty());
    // A write that is still in a hint may be on too few replicas for the scan to see it, so hints come first. A resumed
    // backup has waited already, before its first attempt began to scan.
    if resumed {
        let Manifest { began_ms, totals, .. } = writer.manifest();
        let (began, keys) = (timestamp(*began_ms), totals.describe());
        term::note(format_args!("resuming the backup that began at {began}, after {keys}"));
    } else if let Some(warning) = wait_for_hints(&client, args.hints_timeout).await?.warning() {
        writer.warn(warning);
    }
    let progress =
        ProgressMeter::start("backup", Some(view.asked().partitions.into()), "partitions");
    let show = |partitions: u32, totals: &Totals| {
        progress.show(partitions.into(), &format!("partitions, {}", totals.describe()));
    };
    let finished = online::back_up(&client, args.timeout, writer, show).await;
    progress.finish();
    Ok((dir, finished?, resumed))
}

/// Waits for the hints that exist now, and returns those that may not have been delivered.
pub(crate) async fn wait_for_hints(client: &Client, patience: Duration) -> anyhow::Result<Pending> {
    let request = CollectRequest { hints: true, ..CollectRequest::default() };
    let view = first_view(client, request.clone()).await?;
    let mut wait = HintWait::new(&view, view.asked().replicas as usize, term::now_ms());
    let mut pending = wait.observe(&view);
    let (mut fewest, mut progressed) = (pending.deliverable, Instant::now());
    let progress = ProgressMeter::start("waiting for hints", None, "hints");
    while pending.deliverable > 0 && progressed.elapsed() < patience {
        progress.show(pending.deliverable, "left");
        tokio::time::sleep(POLL_INTERVAL).await;
        // If the cluster stays unavailable, the scan reports that.
        if let Ok(view) = crate::support::nodes::collect(client, request.clone()).await {
            pending = wait.observe(&view);
        }
        if pending.deliverable < fewest {
            (fewest, progressed) = (pending.deliverable, Instant::now());
        }
    }
    progress.finish();
    Ok(pending)
}

fn print(verb: &str, dir: &Path, manifest: &Manifest, took: Duration) -> anyhow::Result<()> {
    let Manifest { source, totals, .. } = manifest;
    term::line(format_args!(
        "{verb} {} ({}, {} stored) in {}",
        totals.describe(),
        term::count(totals.bytes, "byte"),
        term::grouped(manifest.stored_bytes()),
        term::span(took),
    ))?;
    term::line(format_args!(
        "{} with siblings, {} with an expiry time",
        term::count(totals.keys_with_siblings, "key"),
        term::count(totals.expiring_values.saturating_add(totals.expiring_registers), "value"),
    ))?;
    let method = match source.method {
        Method::Online => "online backup",
        Method::Salvage => "salvage",
    };
    let name =
        if source.cluster_name.is_empty() { &source.cluster_id } else { &source.cluster_name };
    let (dir, began) = (dir.display(), timestamp(manifest.began_ms));
    term::line(format_args!("{dir}: {method} of cluster {name}, begun {began}"))?;
    Ok(())
}

fn timestamp(unix_ms: u64) -> humantime::Rfc3339Timestamp {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(unix_ms))
}
