//! `restore`: writes a backup to a cluster.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Args, ValueEnum};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use super::args::{self, Target};
use super::backup::{client, first_view, print_warnings, source_of, verify, wait_for_hints};
use super::backup_summary::Summary;
use super::exit::{self, Coded, Exit};
use super::local_path;
use super::name::bytes_of;
use super::series::{self, IfUnsure};
use crate::backup::compare::find_other_data;
use crate::backup::fencing::raise_ballots;
use crate::backup::lineage::{Lineage, Relation};
use crate::backup::restore::Extremes;
use crate::backup::restore_target::{Conflict, Named, Restore, Restored};
use crate::backup::selection::{Pattern, Selection};
use crate::backup::{Backup, KeySpace, restore_registers};
use crate::client::Client;
use crate::collections::ColdSort as _;
use crate::item::{exact_label, item_of, printable};
use crate::proto::{ClusterView, CollectRequest};
use crate::protocol::register::RegisterKey;
use crate::term::{self, Output, Progress};
use crate::text::put_bytes;

/// The conflicts that the text names. JSON has more.
const CONFLICTS_SHOWN_MAX: usize = 100;

/// The exit code if the restore finished, but some keys have conflicts.
const CONFLICTS: u8 = 6;

/// Restore a backup into a cluster
#[derive(Args, Debug)]
#[command(after_help = "\
The cluster can have any number of nodes and partitions. The whole backup is verified before
anything is written. Siblings and expiry times are kept, and values that have expired are skipped.
Registers get new versions, and need a cluster that supports them.

Without --missing-only or --overwrite, the cluster must be empty, or hold only data from this
backup, even with --prefix. If a restore is interrupted, run the same command again.

A register group is one thing: --overwrite replaces it whole, and deletes its newer items.
--missing-only leaves it alone if it has another value or a newer item.

--missing-only never replaces a value. A concurrent write survives as a sibling, and its key is
reported as a conflict. --dry-run checks the cluster's limit on values, but not its limits on
siblings and records. With -o json, it lists the keys on standard error.

On a secured cluster, the user needs monitor, and the roles read and write on the selected keys.
Without --missing-only or --overwrite, the user must be able to read all keys.

Exit codes: 0 success, 1 an error, a damaged backup or a cluster with other data, 3 a prefix or a
group matches nothing, 4 the cluster is unavailable, 6 finished with conflicts.

Examples:
  coterie restore /backups/monday --addr new-cluster:7400
  coterie restore /backups/monday --prefix users/ --missing-only --dry-run
  coterie restore /backups/monday --group cart/7 --missing-only      undo a delete
  coterie restore /backups/monday --overwrite      undo later changes to the keys in the backup")]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct RestoreArgs {
    /// Directory written by `coterie backup` or `coterie salvage`
    #[arg(value_parser = local_path::directory())]
    dir: PathBuf,
    /// Restore into a cluster that holds other data; keys that are not in the backup are kept
    #[arg(long)]
    overwrite: bool,
    /// Restore only keys that have no value now, including those that were deleted on purpose
    #[arg(long, conflicts_with = "overwrite")]
    missing_only: bool,
    /// List and count the keys that would be written, and write nothing; write roles are not checked
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    part: Part,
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

/// Which part of the backup.
#[derive(Args, Debug)]
struct Part {
    /// Restore only keys, groups and registers whose names start with this; can be repeated
    #[arg(long, value_parser = name())]
    prefix: Vec<Bytes>,
    /// Restore only the group or register group with this name, besides any --prefix; can be repeated
    #[arg(long, value_parser = name())]
    group: Vec<Bytes>,
    /// Restore only one key space; groups are keys, and register groups and Redis keys are registers
    #[arg(long, value_enum, value_name = "SPACE")]
    only: Option<Space>,
    /// Restore only the registers of this Redis database, 0 to 15
    #[arg(long, value_name = "N", conflicts_with = "group")]
    #[arg(value_parser = clap::value_parser!(u8).range(..i64::from(RegisterKey::DATABASES)))]
    database: Option<u8>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Space {
    Keys,
    Registers,
}

/// What verification found in the selected part of a backup.
struct Selected {
    selection: Selection,
    entries: u64,
    extremes: Extremes,
}

#[derive(Serialize)]
struct Document<'a> {
    keys: u64,
    values: u64,
    expired_values: u64,
    registers: u64,
    expired_registers: u64,
    oversized_keys: u64,
    existing_keys: u64,
    existing_registers: u64,
    deleted_items: u64,
    kept_groups: &'a Named,
    stepwise_groups: &'a Named,
    conflicting_keys: u64,
    conflicts: Vec<Value>,
    dry_run: bool,
    seconds: f64,
    backup: Summary<'a>,
}

/// Runs the command.
///
/// # Errors
/// If the backup is damaged, or the cluster holds other data, refuses a key or is unavailable.
pub async fn restore(args: RestoreArgs) -> anyhow::Result<ExitCode> {
    let started = Instant::now();
    let backup = series::open(&args.dir, IfUnsure::Refuse)?;
    let selected = select(&backup, args.part.selection())?;
    print_warnings(backup.manifest());
    let restored = write(&args, &backup, selected).await.map_err(without_unknown_outcome)?;
    if restored.oversized_keys > 0 {
        let keys = term::count(restored.oversized_keys, "oversized key");
        let skipped = if args.dry_run { "would skip" } else { "skipped" };
        term::note(format_args!("warning: {skipped} {keys}, including:"));
        for (label, why) in &restored.oversized {
            term::note(format_args!("  {label}: {why}"));
        }
    }
    print_groups(&restored, args.dry_run);
    if args.missing_only && restored.keys + restored.registers > 0 {
        term::note(
            "note: missing keys include those that were deleted on purpose since the backup",
        );
    }
    exit::told(match args.output {
        Output::Json => term::json(&Document {
            keys: restored.keys,
            values: restored.values,
            expired_values: restored.expired_values,
            registers: restored.registers,
            expired_registers: restored.expired_registers,
            oversized_keys: restored.oversized_keys,
            existing_keys: restored.existing_keys,
            existing_registers: restored.existing_registers,
            deleted_items: restored.deleted_items,
            kept_groups: &restored.kept_groups,
            stepwise_groups: &restored.stepwise_groups,
            conflicting_keys: restored.conflicting_keys,
            conflicts: restored.conflicts.iter().map(conflict_document).collect(),
            dry_run: args.dry_run,
            seconds: started.elapsed().as_secs_f64(),
            backup: Summary::of(backup.manifest()),
        }),
        Output::Text => print(&restored, args.dry_run, started.elapsed()),
    })?;
    if restored.conflicting_keys == 0 {
        return Ok(Exit::Ok.into());
    }
    print_conflicts(&restored);
    Ok(CONFLICTS.into())
}

/// Refuses an empty name, which an unset shell variable gives, and which would select everything.
fn name() -> impl TypedValueParser<Value = Bytes> {
    OsStringValueParser::new().try_map(|text: OsString| {
        let name = Some(bytes_of(&text)).filter(|name| !name.is_empty());
        name.ok_or("it must not be empty; omit the flag to restore the whole backup")
    })
}

impl Part {
    fn selection(&self) -> Selection {
        let prefixes = self.prefix.iter().cloned().map(Pattern::Prefix);
        let patterns = prefixes.chain(self.group.iter().cloned().map(Pattern::Group)).collect();
        let space = self.only.map(|only| match only {
            Space::Keys => KeySpace::Ordinary,
            Space::Registers => KeySpace::Registers,
        });
        Selection { patterns, space, database: self.database }
    }
}

/// Verifies the whole backup. Every pattern must match, so that a typo does not pass for success.
fn select(backup: &Backup, selection: Selection) -> anyhow::Result<Selected> {
    let (mut extremes, mut entries, now_ms) = (Extremes::default(), 0, term::now_ms());
    let mut unmatched = selection.patterns.clone();
    verify(backup, |entry| {
        if selection.contains(entry) {
            entries += 1;
            extremes.observe(entry, now_ms);
            unmatched.retain(|pattern| !pattern.matches(entry));
        }
    })?;
    let wanted = match unmatched.first() {
        Some(Pattern::Prefix(prefix)) => format!("--prefix `{}`", printable(prefix)),
        Some(Pattern::Group(group)) => format!("--group `{}`", printable(group)),
        None if entries == 0 && !selection.is_everything() => "the selection".to_owned(),
        None => return Ok(Selected { selection, entries, extremes }),
    };
    let is_narrowed = selection.space.is_some() || selection.database.is_some();
    let within = if is_narrowed { " in that key space or database" } else { "" };
    let dir = backup.dir().display();
    let message =
        format!("nothing in the backup {dir} matches {wanted}{within}; nothing was written");
    Err(Coded::error(Exit::NotFound, message))
}

async fn write(
    args: &RestoreArgs,
    backup: &Backup,
    Selected { selection, entries, extremes }: Selected,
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
    let known = OnceCell::new();
    let relation = async || known.get_or_try_init(|| relation(&client, backup)).await.copied();
    if args.missing_only {
        if relation().await? == Relation::Other {
            term::note("warning: the backup was taken from another cluster");
        }
        if let Some(causes) = wait_for_hints(&client, args.timeout).await?.causes() {
            term::note(format_args!(
                "warning: {causes}; a write that a majority lacks can become a hidden sibling of a \
                 restored value. To find such keys, repeat this with --dry-run once the cluster is \
                 healthy"
            ));
        }
    } else if !args.overwrite {
        refuse_other_data(&client, &view, backup, args.timeout).await?;
        refuse_own_backup(relation().await?)?;
    }
    // Raising affects every register. On the backup's own cluster, versions keep rising without it.
    let is_full = selection.is_everything() && !args.missing_only;
    if let Some(ballot) = backup.manifest().ballot_floor(sent_ms)
        && !args.dry_run
        && (selection.is_everything() || extremes.has_registers)
        && (is_full || relation().await? != Relation::Same)
        && !raise_ballots(&client, ballot, args.timeout).await?
    {
        term::note(format_args!(
            "warning: new fencing tokens exceed the old ones only if both clusters' clocks have \
             always been right; raising them needs feature level 4 and the write role on all keys"
        ));
    }
    // Neither of these can learn the limit from a refused write. An old cluster does not tell it.
    let value_bytes_max = if args.dry_run || args.missing_only {
        client.registers().value_bytes_max(Duration::ZERO).await.ok()
    } else {
        None
    };
    let restore = Restore {
        client,
        cluster: view.asked().cluster_id.parse()?,
        clock_offset_ms,
        patience: args.timeout,
        skip_oversized: args.skip_oversized,
        selection,
        missing_only: args.missing_only,
        dry_run: args.dry_run,
        value_bytes_max,
        backup_ms: backup.manifest().finished_ms,
        lacks_group_loads: false.into(),
    };
    let progress = Progress::start("restore", Some(entries), "keys");
    let show = |processed: u64, planned: &[String]| {
        progress.set(processed);
        for label in planned {
            match args.output {
                Output::Text => progress.line(format_args!("would write {label}"))?,
                Output::Json => progress.note(format_args!("would write {label}")),
            }
        }
        Ok(())
    };
    let restored = restore.run(backup, &extremes, show).await;
    progress.finish();
    restored
}

async fn relation(client: &Client, backup: &Backup) -> anyhow::Result<Relation> {
    Ok(Lineage::of(&source_of(client).await?).relation(&backup.manifest().source))
}

/// A scan cannot find this danger, because it does not show which keys were deleted.
fn refuse_own_backup(relation: Relation) -> anyhow::Result<()> {
    let problem = match relation {
        Relation::Other => return Ok(()),
        Relation::Same => "was taken from this cluster, so a restore would",
        Relation::Unknown => {
            "may be from this cluster before its members changed, so a restore could"
        }
    };
    anyhow::bail!(
        "the backup {problem} bring back keys that were deleted since; nothing was written. \
         Restore into a new cluster, or use --missing-only or --overwrite"
    )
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
    let Some(entry) = other? else { return Ok(()) };
    let noun = if entry.space == KeySpace::Registers { "the register " } else { "" };
    let database = match entry.database() {
        0 => String::new(),
        database => format!(" in database {database}"),
    };
    anyhow::bail!(
        "the cluster {} holds data that is not in this backup, such as the value of \
         {noun}`{}`{database}; nothing was written. Restore into an empty cluster, use \
         --missing-only to add the keys that it lacks, or use --overwrite to replace the keys that \
         are in the backup",
        status.cluster_name,
        entry.name().escape_ascii(),
    )
}

/// How far the nodes' median clock is ahead of the local one, beyond what the call's duration explains.
fn clock_offset_ms(view: &ClusterView, sent_ms: u64, received_ms: u64) -> i64 {
    let clocks = view.nodes.iter().filter_map(|node| Some(node.report.as_ref()?.wall_ms));
    let mut clocks: Vec<u64> = clocks.filter(|&wall_ms| wall_ms > 0).collect();
    clocks.cold_sort();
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

fn print(restored: &Restored, dry_run: bool, took: Duration) -> anyhow::Result<()> {
    let (keys, values) = (term::count(restored.keys, "key"), term::count(restored.values, "value"));
    let registers = match restored.registers {
        0 => String::new(),
        registers => format!(" and {}", term::count(registers, "register")),
    };
    let (skipped, kept) = if dry_run { ("would skip", "would keep") } else { ("skipped", "kept") };
    term::line(if dry_run {
        format!("would restore {keys} with {values}{registers}; nothing was written")
    } else {
        format!("restored {keys} with {values}{registers} in {}", term::span(took))
    })?;
    let others = [
        (kept, restored.existing_keys, "existing key"),
        (kept, restored.existing_registers, "existing register"),
        (if dry_run { "would delete" } else { "deleted" }, restored.deleted_items, "newer item"),
        (skipped, restored.expired_values, "expired value"),
        (skipped, restored.expired_registers, "expired register"),
    ];
    for (verb, number, noun) in others.into_iter().filter(|(_, number, _)| *number > 0) {
        term::line(format_args!("{verb} {}", term::count(number, noun)))?;
    }
    Ok(())
}

fn print_groups(Restored { kept_groups, stepwise_groups, .. }: &Restored, dry_run: bool) {
    let kept = if dry_run { "would be left alone" } else { "were left alone" };
    let kept =
        format!("have changed since the backup, and {kept}. To replace them, use --overwrite");
    let stepwise = "were restored in several steps. If applications wrote to them meanwhile, restore them again";
    for (groups, what) in [(kept_groups, &kept[..]), (stepwise_groups, stepwise)] {
        if groups.count > 0 {
            let count = term::grouped(groups.count);
            term::note(format_args!("warning: register groups or hash tags ({count}) {what}:"));
            groups.names.iter().for_each(|name| term::note(format_args!("  {name}")));
        }
    }
}

/// Names the key or item as an export does.
fn conflict_document((key, problem): &(Vec<u8>, Conflict)) -> Value {
    let mut fields = json!({"label": exact_label(key), "problem": problem});
    match item_of(key) {
        Some(item) => {
            put_bytes(&mut fields, "group", &item.group);
            put_bytes(&mut fields, "sort", &item.sort);
        }
        None => put_bytes(&mut fields, "key", key),
    }
    fields
}

fn print_conflicts(restored: &Restored) {
    let keys = term::count(restored.conflicting_keys, "key");
    term::note(format_args!("warning: conflicts in {keys}:"));
    for (key, conflict) in restored.conflicts.iter().take(CONFLICTS_SHOWN_MAX) {
        let problem = match conflict {
            Conflict::Hidden => "the restored value hides a concurrent write",
            Conflict::Visible => "the restored value is a sibling of a concurrent write",
            Conflict::Incomplete => {
                "it has an older sibling from the backup as its value. Unless an application chose \
                 that, delete the key and restore it again"
            }
        };
        term::note(format_args!("  {}: {problem}", exact_label(key)));
    }
    let unnamed = restored.conflicting_keys.saturating_sub(CONFLICTS_SHOWN_MAX as u64);
    if unnamed > 0 {
        term::note(format_args!(
            "  and {unnamed} more; to list them, run the command again with -o json"
        ));
    }
    term::note(
        "To keep one value of a key, run these commands, with --sort for an item:\n  \
         coterie get KEY --all-siblings -o json\n  \
         coterie set KEY VALUE --causal-context CONTEXT",
    );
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
