//! `restore`: writes a backup to a cluster.
//!
//! The whole backup is verified before the cluster is contacted. By default the cluster must be new, because a restore
//! elsewhere could bring back deleted keys. `--missing-only` and `--overwrite` waive that check.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use bytes::Bytes;
use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Args, ValueEnum};
use coterie_base::ColdSort as _;
use coterie_base::item::{exact_label, item_of, printable};
use coterie_base::text::put_bytes;
use coterie_client::Client;
use coterie_node::backup::fencing::raise_ballots;
use coterie_node::backup::flaws::Flaws;
use coterie_node::backup::lineage::{Lineage, Relation};
use coterie_node::backup::restore::Extremes;
use coterie_node::backup::restore_marker::Marker;
use coterie_node::backup::restore_target::{Conflict, Mode, Named, Restore, Restored};
use coterie_node::backup::selection::{Pattern, Selection};
use coterie_node::backup::{Backup, BackupEntry, KeySpace};
use coterie_proto::{ClusterView, CollectRequest};
use coterie_protocol::model::register::RegisterKey;
use serde::Serialize;
use serde_json::{Value, json};

use super::backup::{client, first_view, print_warnings, source_of, verify};
use super::backup_flaws::Accepted;
use super::backup_summary::Summary;
use super::restore_target::{require_delivered_hints, require_new};
use super::series::{self, IfUnsure};
use crate::data::name::bytes_of;
use crate::support::args::Target;
use crate::support::exit::{Coded, Exit};
use crate::support::term::{Output, ProgressMeter};
use crate::support::{args, exit, local_path, term};

/// The conflicts that the text names. JSON has more.
const CONFLICTS_SHOWN_MAX: usize = 100;

/// The exit code if the restore finished, but left selected data out or has conflicts.
const INCOMPLETE: u8 = 6;

/// Restore a backup into a cluster
#[derive(Args, Debug)]
#[command(after_help = "\
The cluster can have any number of nodes and partitions. The whole backup is verified before
anything is written. Siblings and expiry times are kept, and values that have expired are skipped.
Registers get new versions, and need a cluster that supports them.

Without --missing-only or --overwrite, the cluster must be empty, even with --prefix. If a restore
is interrupted, run the same command again. Once one has finished, no part of that backup is applied
again.

A backup that may lack acknowledged writes needs --accept-loss. A selection that may hold half of a
transaction needs --allow-torn.

A register group is one thing: --overwrite replaces it whole, and deletes its newer items.
--missing-only leaves it alone if it has another value or a newer item. With --merge-groups, it gets
its missing items back and keeps all others. The same goes for the Redis keys of a hash tag.

--missing-only never replaces a value, and a concurrent plain write wins. If that write has a
context, or the saved key is in conflict, both survive as siblings, and the key is reported. With
-o json, --dry-run lists the keys on standard error.

On a secured cluster, the user needs monitor, and the roles read and write on the selected keys.
Without --missing-only or --overwrite, the user must be able to read all keys.

Exit codes: 0 success, 1 an error, a damaged backup or a cluster with other data, 3 a prefix or a
group matches nothing, 4 the cluster is unavailable, 6 finished, but left selected data out or has
conflicts, 8 the backup is not whole.

Examples:
  coterie restore /backups/monday --addr new-cluster:7400
  coterie restore /backups/monday --prefix users/ --missing-only --dry-run
  coterie restore /backups/monday --group cart/7 --missing-only --merge-groups      undo a delete
  coterie restore /backups/monday --overwrite      undo later changes to the keys in the backup")]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct RestoreArgs {
    /// Directory written by `coterie backup` or `coterie salvage`
    #[arg(value_parser = local_path::directory())]
    dir: PathBuf,
    /// Replace the keys and register groups that are in the backup, also deleted ones; others are kept
    #[arg(long)]
    overwrite: bool,
    /// Restore only keys that have no value now, including those that were deleted on purpose
    #[arg(long, conflicts_with = "overwrite")]
    missing_only: bool,
    /// With --missing-only, also add to changed register groups and hash tags, which mixes old and new
    #[arg(long, requires = "missing_only", conflicts_with = "overwrite")]
    merge_groups: bool,
    /// List and count the keys that would be written, and write nothing; write roles are not checked
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    part: Part,
    /// Skip keys that exceed the cluster's size limits instead of stopping, and exit with 6
    #[arg(long)]
    skip_oversized: bool,
    #[command(flatten)]
    accepted: Accepted,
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
    /// The largest selected value, and whether any register is selected.
    extremes: Extremes,
    /// Whether it may hold half of a transaction.
    is_torn: bool,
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
    closed_groups: &'a Named,
    stepwise_groups: &'a Named,
    mixed_groups: &'a Named,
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
    let flaws = Flaws::of(backup.manifest());
    args.accepted.check_part(backup.dir(), &flaws, selected.is_torn, "nothing was written")?;
    let restored = write(&args, &backup, selected).await.map_err(without_unknown_outcome)?;
    if restored.oversized_keys > 0 {
        let keys = term::count(restored.oversized_keys, "oversized key");
        let skipped = if args.dry_run { "would skip" } else { "skipped" };
        term::note(format_args!("warning: {skipped} {keys}, including:"));
        for (label, why) in &restored.oversized {
            term::note(format_args!("  {label}: {why}"));
        }
    }
    print_groups(&restored, &args);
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
            closed_groups: &restored.closed_groups,
            stepwise_groups: &restored.stepwise_groups,
            mixed_groups: &restored.mixed_groups,
            conflicting_keys: restored.conflicting_keys,
            conflicts: restored.conflicts.iter().map(conflict_document).collect(),
            dry_run: args.dry_run,
            seconds: started.elapsed().as_secs_f64(),
            backup: Summary::of(backup.manifest()),
        }),
        Output::Text => print(&restored, args.dry_run, started.elapsed()),
    })?;
    if restored.conflicting_keys > 0 {
        print_conflicts(&restored);
    }
    Ok(if restored.is_complete() { Exit::Ok.into() } else { INCOMPLETE.into() })
}

/// Refuses an empty name, which an unset shell variable gives, and which would select everything.
fn name() -> impl TypedValueParser<Value = Bytes> {
    OsStringValueParser::new().try_map(|text: OsString| {
        let name = Some(bytes_of(&text)).filter(|name| !name.is_empty());
        name.ok_or("it must not be empty; omit the flag to restore the whole backup")
    })
}

impl RestoreArgs {
    fn mode(&self) -> Mode {
        match (self.missing_only, self.merge_groups) {
            (false, _) => Mode::Replace,
            (true, false) => Mode::Fill,
            (true, true) => Mode::Merge,
        }
    }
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
    let (mut extremes, mut entries) = (Extremes::default(), 0);
    let mut unmatched = selection.patterns.clone();
    let (flaws, mut is_torn) = (Flaws::of(backup.manifest()), false);
    let may_tear = |entry: &BackupEntry| flaws.is_torn() && flaws.may_tear(entry);
    verify(backup, |entry| {
        if selection.contains(entry) {
            entries += 1;
            is_torn = is_torn || may_tear(entry);
            extremes.observe(entry);
            unmatched.retain(|pattern| !pattern.matches(entry));
        }
    })?;
    let wanted = match unmatched.first() {
        Some(Pattern::Prefix(prefix)) => format!("--prefix `{}`", printable(prefix)),
        Some(Pattern::Group(group)) => format!("--group `{}`", printable(group)),
        None if entries == 0 && !selection.is_everything() => "the selection".to_owned(),
        None => {
            // The half of a transaction that the backup holds may be the deletion of a group's last item.
            is_torn |= selection.is_everything() && flaws.is_torn();
            return Ok(Selected { selection, entries, extremes, is_torn });
        }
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
    Selected { selection, entries, extremes, .. }: Selected,
) -> anyhow::Result<Restored> {
    let client = client(&args.target, args.timeout)?;
    let sent_ms = term::now_ms();
    let view = first_view(&client, CollectRequest::default()).await?;
    let clock_offset_ms = clock_offset_ms(&view, sent_ms, term::now_ms());
    let limit = client.registers().value_bytes_max().await;
    let value_bytes_max = limit.context("cannot read limits.value_bytes; nothing was written")?;
    let marker = Marker::new(&client, backup.manifest(), args.timeout);
    let restore = Restore {
        value_bytes_max,
        client,
        cluster: view.asked().cluster_id.parse()?,
        clock_offset_ms,
        patience: args.timeout,
        skip_oversized: args.skip_oversized,
        selection,
        mode: args.mode(),
        dry_run: args.dry_run,
        backup_ms: backup.manifest().finished_ms,
    };
    let relation = relation(&restore.client, backup).await?;
    if args.missing_only {
        if relation == Relation::Other {
            term::note("note: the backup was taken from another cluster");
        }
        require_delivered_hints(&restore.client, args.timeout, args.accepted).await?;
    }
    // All checks precede the first write. The marker is a key that is written first and deleted last, so that a second
    // run can tell an interrupted restore, which may resume, from a finished one.
    let needs_new_cluster = !args.missing_only && !args.overwrite;
    if needs_new_cluster {
        let mark = marker.read(restore.cluster).await;
        let mark = mark.context("cannot check for an earlier restore; nothing was written")?;
        require_new(&restore, backup, view.asked(), relation, mark).await?;
    }
    restore.check_largest_value(&extremes)?;
    if args.dry_run {
        return run(restore, backup, &extremes, entries, args.output).await;
    }
    if needs_new_cluster {
        marker.write().await.context("cannot begin the restore; run the same command again")?;
    }
    keep_tokens_rising(&restore, backup, &extremes, relation, sent_ms).await?;
    let cluster = restore.cluster;
    let restored = run(restore, backup, &extremes, entries, args.output).await?;
    // The marker is deleted in every mode, because a restore with a flag can finish one that began without.
    marker.end(cluster).await.context("cannot end the restore; run the same command again")?;
    Ok(restored)
}

/// Raises the cluster's Paxos ballots, from which register versions derive, above those of the backup's cluster. A
/// lock's fencing token is a register's version, so a new holder could otherwise get a lower token than an old one.
async fn keep_tokens_rising(
    restore: &Restore,
    backup: &Backup,
    extremes: &Extremes,
    relation: Relation,
    now_ms: u64,
) -> anyhow::Result<()> {
    // Raising affects every register, so a partial restore without registers skips it. On the backup's own cluster,
    // versions keep rising without it, so only a full restore that replaces values raises them there.
    let is_everything = restore.selection.is_everything();
    let is_full = is_everything && !restore.mode.keeps_values();
    if let Some(ballot) = backup.manifest().ballot_floor(now_ms)
        && (is_everything || extremes.has_registers)
        && (is_full || relation != Relation::Same)
        && !raise_ballots(&restore.client, ballot, restore.patience).await?
    {
        term::note(format_args!(
            "warning: new fencing tokens exceed the old ones only if both clusters' clocks have \
             always been right; raising them needs the write role on all keys"
        ));
    }
    Ok(())
}

async fn run(
    restore: Restore,
    backup: &Backup,
    extremes: &Extremes,
    entries: u64,
    output: Output,
) -> anyhow::Result<Restored> {
    let progress = ProgressMeter::start("restore", Some(entries), "keys");
    let show = |processed: u64, planned: &[String]| {
        progress.set(processed);
        for label in planned {
            match output {
                Output::Text => progress.line(format_args!("would write {label}"))?,
                Output::Json => progress.note(format_args!("would write {label}")),
            }
        }
        Ok(())
    };
    let restored = restore.run(backup, extremes, show).await;
    progress.finish();
    restored
}

async fn relation(client: &Client, backup: &Backup) -> anyhow::Result<Relation> {
    Ok(Lineage::of(&source_of(client).await?).relation(&backup.manifest().source))
}

/// How far the nodes' median clock is ahead of the local one, beyond what the call's duration explains. The restore
/// needs the cluster's time to decide which values have expired.
fn clock_offset_ms(view: &ClusterView, sent_ms: u64, received_ms: u64) -> i64 {
    let clocks = view.nodes.iter().filter_map(|node| Some(node.report.as_ref()?.wall_ms));
    let mut clocks: Vec<u64> = clocks.filter(|&wall_ms| wall_ms > 0).collect();
    clocks.cold_sort();
    // A later time skips live values, so it takes a majority of all nodes to move the local clock forward: `passed` is
    // the latest time that such a majority has reached. The median of those that answered can move it back.
    let Some(&median) = clocks.get(clocks.len() / 2) else { return 0 };
    let passed = clocks.iter().rev().nth(view.nodes.len() / 2).copied().unwrap_or(0);
    let wall_ms = sent_ms.clamp(passed, median);
    // The nodes read their clocks during the call, so a time between its start and its end means no offset.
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

fn print_groups(
    Restored { kept_groups, closed_groups, mixed_groups, .. }: &Restored,
    args: &RestoreArgs,
) {
    let kept = if args.dry_run { "would be left out" } else { "were left out" };
    let replace = if args.missing_only { "use --overwrite" } else { "delete them first" };
    let kept = format!(
        "have changed since the backup, and {kept}. To add their missing items and keep the newer \
         ones, use --missing-only --merge-groups. To replace them, {replace}"
    );
    let mixed = "were written to while they were restored in several steps, and may mix saved and \
                 newer items. Keep applications away from them, and restore them with --overwrite";
    let closed = "that an unfinished restore has closed were left out. Run that restore again, or \
                  replace them with --overwrite";
    for (groups, what) in [(kept_groups, &kept[..]), (closed_groups, closed), (mixed_groups, mixed)]
    {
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
            Conflict::Hidden => "the restored value is newer than a concurrent write",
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
    use coterie_proto::{NodeReport, NodeView};

    use super::*;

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
        assert_eq!(offset(&[0, 0]), 0, "no node has reported its clock");
    }
}
