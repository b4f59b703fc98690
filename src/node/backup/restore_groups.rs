//! Restores a register group, or the keys of a hash tag, as one thing.
//!
//! One transaction does that if the unit is small enough, both in the backup and in the cluster. Otherwise the unit
//! is closed to applications, compared with the cluster, written entry by entry, and reopened. After an interruption it
//! stays closed, and the same restore completes it. A merge promises no single state, so it closes nothing.
//!
//! A unit whose saved entries have all expired neither replaces nor deletes anything, unless an interrupted restore has
//! left it closed. Otherwise, a replacing restore also deletes the selected items of a group that the backup lacks.

use bytes::Bytes;
use coterie_client::Error;
use coterie_client::registers::GroupLoad;
use coterie_protocol::model::register::Ranges;
use futures_util::future::try_join_all;

use super::entry::BackupEntry;
use super::restore_closing::Closing;
use super::restore_difference::{self, Difference};
use super::restore_registers::{self, WRITES_IN_FLIGHT, load_of};
use super::restore_target::{Mode, Restore, Restored, is_oversized};
use super::units::Unit;

/// What a unit has done, and the labels of what a dry run would have written.
pub(super) type Batch = (Restored, Vec<String>);

/// What came of a transaction.
enum Loaded {
    Done(Box<Restored>),
    /// It would have replaced or deleted something that is to be kept.
    Refused,
    /// It exceeds a limit of the cluster or what the link carries in time, or an interrupted restore has left the unit closed.
    NeedsSteps,
}

pub(super) async fn restore_unit(restore: &Restore, unit: &Unit) -> anyhow::Result<Batch> {
    let prefixes =
        if unit.is_group { restore.selection.sort_prefixes(&unit.tag) } else { Vec::new() };
    if unit.fits_transaction() && prefixes.len() <= Ranges::STEPS_MAX && !restore.dry_run {
        let loaded = if restore.mode == Mode::Merge {
            Box::pin(merge_at_once(restore, unit, &prefixes)).await?
        } else {
            at_once(restore, unit, &unit.head, &prefixes).await?
        };
        match loaded {
            Loaded::Done(restored) => return Ok((*restored, Vec::new())),
            // A merge is refused only if an application has just created a missing entry.
            Loaded::Refused if restore.mode != Mode::Merge => {
                let found = Box::pin(restore_difference::find(restore, unit, &prefixes)).await?;
                return Ok((left_alone(restore, unit, &found), Vec::new()));
            }
            Loaded::Refused | Loaded::NeedsSteps => {}
        }
    }
    match Box::pin(in_steps(restore, unit, &prefixes)).await {
        Err(error) if error.downcast_ref().is_some_and(is_closed) => Ok(left_closed(unit)),
        result => result,
    }
}

fn is_closed(error: &Error) -> bool {
    error.reason() == "GROUP_RESTORING"
}

/// The result for a unit that only another restore can complete.
fn left_closed(unit: &Unit) -> Batch {
    let mut restored = Restored::default();
    restored.closed_groups.push(unit.label());
    (restored, Vec::new())
}

/// Whether the cluster's values in this unit must stay. That also holds for a group that a salvage has only in part,
/// because replacing it would delete the rest.
fn keeps_changes(restore: &Restore, unit: &Unit) -> bool {
    restore.mode.keeps_values() || unit.is_partial
}

/// Writes `entries` of the unit in one transaction, which covers the other items with these sort prefixes too.
async fn at_once(
    restore: &Restore,
    unit: &Unit,
    entries: &[BackupEntry],
    prefixes: &[Bytes],
) -> anyhow::Result<Loaded> {
    let now_ms = restore.now_ms();
    let is_live = |entry: &&BackupEntry| entry.values[0].is_live(now_ms);
    let load = GroupLoad {
        registers: entries.iter().filter(is_live).map(load_of).collect(),
        group: unit.tag.clone(),
        sort_prefixes: prefixes.to_vec(),
        missing_only: keeps_changes(restore, unit),
    };
    let (all, live) = (unit.head.len() as u64, unit.head.iter().filter(is_live).count() as u64);
    let done = |written: u64, deleted_items: u64| {
        Loaded::Done(Box::new(Restored {
            processed: all,
            registers: written,
            expired_registers: all - live,
            existing_registers: live.saturating_sub(written),
            deleted_items,
            ..Restored::default()
        }))
    };
    if load.registers.is_empty() {
        let is_closed = Closing::of(restore, unit).is_closed().await;
        return Ok(if is_closed { Loaded::NeedsSteps } else { done(0, 0) });
    }
    match restore.client.registers().load_group(&load).await {
        Ok(response) if response.succeeded => Ok(done(response.written, response.deleted)),
        Ok(_) => Ok(Loaded::Refused),
        Err(error)
            if error.reason() == "TRANSACTION_TOO_LARGE"
                || is_closed(&error)
                || is_oversized(&error)
                || load.is_too_slow(&error) =>
        {
            Ok(Loaded::NeedsSteps)
        }
        Err(error) => Err(error.into()),
    }
}

/// Adds the missing entries in one transaction, whatever else the unit holds.
async fn merge_at_once(
    restore: &Restore,
    unit: &Unit,
    prefixes: &[Bytes],
) -> anyhow::Result<Loaded> {
    let mut missing = Vec::new();
    restore_difference::visit(restore, unit, prefixes, |entry| missing.push(entry.clone())).await?;
    // Without sort prefixes, the transaction ignores the group's other items, so their changes cannot refuse it.
    at_once(restore, unit, &missing, &[]).await
}

/// The result for a unit that is not written. It is reported as kept only if the mode would have written something: a
/// missing entry or, in a replacing restore, one with another value.
fn left_alone(restore: &Restore, unit: &Unit, found: &Difference) -> Restored {
    let mut restored = Restored {
        processed: found.saved,
        existing_registers: found.saved - found.expired - found.missing,
        expired_registers: found.expired,
        ..Restored::default()
    };
    if found.missing > 0 || (found.changed > 0 && !restore.mode.keeps_values()) {
        restored.kept_groups.push(unit.label());
    }
    restored
}

async fn in_steps(restore: &Restore, unit: &Unit, prefixes: &[Bytes]) -> anyhow::Result<Batch> {
    let (restored, has_live) = check_sizes(restore, unit).await?;
    // One oversized entry leaves out the whole unit, because the rest could show half of a transaction.
    if restored.oversized_keys > 0 {
        return Ok((restored, Vec::new()));
    }
    let closing = Closing::of(restore, unit);
    let is_merge = restore.mode == Mode::Merge;
    // An interrupted restore has left it closed.
    if closing.is_closed().await {
        if is_merge {
            return Ok(left_closed(unit));
        }
    } else if is_merge || !has_live {
        return write_entries(restore, unit, restored).await;
    } else if keeps_changes(restore, unit) {
        // Applications do not wait for a unit that needs no write.
        let found = restore_difference::find(restore, unit, prefixes).await?;
        if found.has_changes() || found.missing == 0 {
            return Ok((left_alone(restore, unit, &found), Vec::new()));
        }
    }
    let is_closed = closing.close().await?;
    let batch = write_unit(restore, unit, prefixes, restored, is_closed).await?;
    if is_closed {
        // The sizes were checked against the nodes' limits, but a proxy has its own.
        if let Some((item, why)) = batch.0.oversized.first() {
            anyhow::bail!("{} stays closed, because {item} was refused: {why}", unit.label());
        }
        closing.reopen().await?;
    }
    Ok(batch)
}

/// Deletes, compares and writes a unit that the caller has closed. `is_closed` is false only in a dry run.
async fn write_unit(
    restore: &Restore,
    unit: &Unit,
    prefixes: &[Bytes],
    mut restored: Restored,
    is_closed: bool,
) -> anyhow::Result<Batch> {
    let compare = async || Box::pin(restore_difference::find(restore, unit, prefixes)).await;
    // A unit whose changes are kept is compared again, because an application may have written before it was closed.
    if !keeps_changes(restore, unit) {
        restored.deleted_items = restore_difference::delete_others(restore, unit, prefixes).await?;
    } else if is_closed {
        let found = compare().await?;
        if found.has_changes() {
            return Ok((left_alone(restore, unit, &found), Vec::new()));
        }
    }
    let (mut restored, planned) = write_entries(restore, unit, restored).await?;
    if !is_closed && restored.stepwise_groups.count > 0 {
        let found = compare().await?;
        if found.has_changes() || found.missing > 0 {
            restored.mixed_groups.push(unit.label());
        }
    }
    Ok((restored, planned))
}

async fn write_entries(
    restore: &Restore,
    unit: &Unit,
    mut restored: Restored,
) -> anyhow::Result<Batch> {
    let mut planned = Vec::new();
    let mut batches = unit.batches(&restore.selection)?;
    while let Some(batch) = batches.recv().await {
        let write = async |entries| {
            let mut planned = Vec::new();
            restore_registers::write_all(restore, entries, &mut planned)
                .await
                .map(|it| (it, planned))
        };
        let batch = batch?;
        let writes: Vec<_> = batch.chunks(WRITES_IN_FLIGHT).map(write).collect();
        for (written, labels) in try_join_all(writes).await? {
            restored.add(written);
            planned.extend(labels);
        }
    }
    if !restore.dry_run && restored.processed > 1 && restored.registers + restored.deleted_items > 0
    {
        restored.stepwise_groups.push(unit.label());
    }
    Ok((restored, planned))
}

/// Counts the entries and the oversized ones. Also returns whether any has not expired.
async fn check_sizes(restore: &Restore, unit: &Unit) -> anyhow::Result<(Restored, bool)> {
    let (mut restored, mut has_live) = (Restored::default(), false);
    let mut batches = unit.batches(&restore.selection)?;
    while let Some(batch) = batches.recv().await {
        let batch = batch?;
        restored.processed += batch.len() as u64;
        for entry in batch.iter().filter(|it| it.values[0].is_live(restore.now_ms())) {
            has_live = true;
            if let Some(why) = restore.size_refusal(entry) {
                restored
                    .add_oversized(entry, format!("{why}, so all of {} is left out", unit.label()));
            }
        }
    }
    Ok((restored, has_live))
}
