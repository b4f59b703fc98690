//! Restores a register group, or the keys of a hash tag, as one thing.
//!
//! One transaction does that if the unit fits a snapshot, both in the backup and in the cluster. Otherwise the unit
//! is first compared with the cluster, and then written entry by entry. A unit that is left half written lacks only
//! saved entries, so a repeated restore completes it.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::entry::Entry;
use super::restore_registers::{self, WRITES_IN_FLIGHT, load_of};
use super::restore_target::{Restore, Restored, is_oversized};
use super::units::Unit;
use crate::client::registers::{self, GroupLoad};
use crate::protocol::register::Ranges;
use crate::register_item;

/// What a unit has done, and the labels of what a dry run would have written.
pub(super) type Batch = (Restored, Vec<String>);

pub(super) async fn restore_unit(restore: &Restore, unit: &Unit) -> anyhow::Result<Batch> {
    let prefixes =
        if unit.is_group { restore.selection.sort_prefixes(&unit.tag) } else { Vec::new() };
    let is_atomic = unit.fits_snapshot() && prefixes.len() <= Ranges::STEPS_MAX && !restore.dry_run;
    if is_atomic && let Some(restored) = at_once(restore, unit, &prefixes).await? {
        return Ok((restored, Vec::new()));
    }
    Box::pin(in_steps(restore, unit, &prefixes)).await
}

/// Replacing a group with the part that a salvage has would delete the rest.
fn keeps_changes(restore: &Restore, unit: &Unit) -> bool {
    restore.missing_only || unit.is_partial
}

/// `None` if the cluster cannot do that.
async fn at_once(
    restore: &Restore,
    unit: &Unit,
    prefixes: &[Bytes],
) -> anyhow::Result<Option<Restored>> {
    if restore.lacks_group_loads.load(Relaxed) {
        return Ok(None);
    }
    let now_ms = restore.now_ms();
    let live = unit.head.iter().filter(|entry| entry.values[0].is_live(now_ms));
    let load = GroupLoad {
        registers: live.map(|entry| load_of(entry, now_ms)).collect(),
        group: unit.tag.clone(),
        sort_prefixes: prefixes.to_vec(),
        missing_only: keeps_changes(restore, unit),
    };
    let (all, live) = (unit.head.len() as u64, load.registers.len() as u64);
    let mut restored =
        Restored { processed: all, expired_registers: all - live, ..Restored::default() };
    if live == 0 {
        return Ok(Some(restored));
    }
    match restore.client.registers().load_group(&load, restore.patience).await {
        Ok(response) if response.succeeded => {
            (restored.registers, restored.deleted_items) = (response.written, response.deleted);
            restored.existing_registers = live.saturating_sub(response.written);
        }
        Ok(_) => restored.kept_groups.push(unit.label()),
        Err(error) if error.lacks_registers() => {
            restore.lacks_group_loads.store(true, Relaxed);
            return Ok(None);
        }
        Err(error) if error.reason() == "TRANSACTION_TOO_LARGE" || is_oversized(&error) => {
            return Ok(None);
        }
        Err(error) => return Err(error.into()),
    }
    Ok(Some(restored))
}

async fn in_steps(restore: &Restore, unit: &Unit, prefixes: &[Bytes]) -> anyhow::Result<Batch> {
    let (mut restored, mut planned) = (Restored::default(), Vec::new());
    let limit = restore.client.registers().value_bytes_max(restore.patience).await?;
    let (mut batches, mut has_live, mut differs) =
        (unit.batches(&restore.selection)?, false, false);
    while let Some(batch) = batches.recv().await {
        let batch = batch?;
        restored.processed += batch.len() as u64;
        for entry in batch.iter().filter(|it| it.values[0].is_live(restore.now_ms())) {
            has_live = true;
            if let Some(why) = restore.size_refusal_at(entry, limit) {
                restored
                    .add_oversized(entry, format!("{why}, so all of {} is left out", unit.label()));
            }
            if restore.missing_only && !unit.is_group && !differs {
                differs = has_other_value(restore, entry).await?;
            }
        }
    }
    if restored.oversized_keys > 0 {
        return Ok((restored, planned));
    }
    for prefix in prefixes.iter().filter(|_| has_live) {
        differs = differs || !reconcile(restore, unit, prefix, &mut restored).await?;
    }
    if differs {
        restored.kept_groups.push(unit.label());
        return Ok((restored, planned));
    }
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

/// Deletes the items with a sort prefix that the backup lacks. If changes are to be kept, it instead
/// returns whether the cluster has nothing but saved items.
async fn reconcile(
    restore: &Restore,
    unit: &Unit,
    prefix: &Bytes,
    restored: &mut Restored,
) -> anyhow::Result<bool> {
    let (registers, keeps_changes) = (restore.client.registers(), keeps_changes(restore, unit));
    let scan = registers.scan(register_item::encode(&unit.tag, prefix)?);
    let mut scan = if keeps_changes { scan.stored_values() } else { scan.keys_only() };
    let mut batches = unit.batches(&restore.selection)?;
    let mut saved = Vec::<Entry>::new().into_iter().peekable();
    while let Some(page) = scan.next().await? {
        let mut others = Vec::new();
        for item in page {
            loop {
                while saved.next_if(|entry| entry.name() < &item.key[..]).is_some() {}
                let next = if saved.peek().is_none() { batches.recv().await } else { None };
                let Some(batch) = next else { break };
                saved = batch?.into_iter().peekable();
            }
            match saved
                .peek()
                .filter(|it| it.name() == item.key && it.values[0].is_live(restore.now_ms()))
            {
                Some(entry) if !keeps_changes || is_same(entry, &item) => {}
                _ if keeps_changes => return Ok(false),
                _ => others.push(item.key),
            }
        }
        restored.deleted_items += others.len() as u64;
        for chunk in others.chunks(WRITES_IN_FLIGHT).filter(|_| !restore.dry_run) {
            let deletes: Vec<_> =
                chunk.iter().map(|key| registers.delete(key.clone()).into_future()).collect();
            try_join_all(deletes).await?;
        }
    }
    Ok(true)
}

/// Only a scan reads every type in every database. The hash tag limits it to one partition.
async fn has_other_value(restore: &Restore, entry: &Entry) -> anyhow::Result<bool> {
    let scan = restore.client.registers().scan(Bytes::copy_from_slice(entry.name()));
    let mut scan = scan.in_database(entry.database()).stored_values();
    while let Some(page) = scan.next().await? {
        if let Some(first) = page.first() {
            return Ok(first.key == entry.name() && !is_same(entry, first));
        }
    }
    Ok(false)
}

fn is_same(entry: &Entry, present: &registers::Entry) -> bool {
    present.type_name == entry.kind.name() && present.value == entry.values[0].bytes
}
