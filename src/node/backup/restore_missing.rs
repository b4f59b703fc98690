//! The reads of a restore that writes only missing keys.
//!
//! A key is missing if a strict read finds no value. Its values are then written with that read's
//! context, so a write that the read did not see survives. A plain write wins over a single restored value.
//! Otherwise the key is in conflict. Such keys are found by reading back, and by any later run.

use bytes::Bytes;
use coterie_client::{BatchOptions, Error, Reading};
use coterie_proto::Sibling;

use super::entry::{BackupEntry, Value};
use super::restore_target::{Conflict, Restore, Restored};

/// Returns the entries to write, each with the context of its read. The others are counted.
pub(super) async fn find_missing(
    restore: &Restore,
    mut entries: Vec<BackupEntry>,
    restored: &mut Restored,
) -> Result<Vec<(BackupEntry, Bytes)>, Error> {
    let now_ms = restore.now_ms();
    let expired = entries.extract_if(.., |entry| entry.live(now_ms).next().is_none());
    restored.expired_values += expired.map(|entry| entry.values.len() as u64).sum::<u64>();
    let readings = read(restore, &entries).await?;
    let mut missing = Vec::new();
    for (entry, reading) in entries.into_iter().zip(readings) {
        if reading.value.is_none() {
            missing.push((entry, reading.context));
            continue;
        }
        restored.existing_keys += 1;
        // A value that is older than the backup was not written by an earlier run.
        if let Some(conflict) = conflict(&entry, &reading.all, restore.backup_ms, now_ms) {
            restored.add_conflict(&entry, conflict);
        }
    }
    Ok(missing)
}

/// Reads the keys that were just written, and records their conflicts.
pub(super) async fn read_back(
    restore: &Restore,
    entries: &[BackupEntry],
    restored: &mut Restored,
) -> Result<(), Error> {
    // This run has just written these keys, so a saved value of any age counts as restored.
    for (entry, reading) in entries.iter().zip(read(restore, entries).await?) {
        if let Some(conflict) = conflict(entry, &reading.all, 0, restore.now_ms()) {
            restored.add_conflict(entry, conflict);
        }
    }
    Ok(())
}

async fn read(restore: &Restore, entries: &[BackupEntry]) -> Result<Vec<Reading>, Error> {
    let options =
        BatchOptions { strict: Some(true), all_siblings: true, ..BatchOptions::default() };
    let keys: Vec<Bytes> = entries.iter().map(|entry| entry.key.bytes().clone()).collect();
    restore.client.get_many_with(keys, &options).await.into_iter().collect()
}

/// Compares a key's siblings, latest first, with its entry. A sibling counts as restored if the entry
/// has its value, and it was written at `since_ms` or later.
fn conflict(
    entry: &BackupEntry,
    found: &[Sibling],
    since_ms: u64,
    now_ms: u64,
) -> Option<Conflict> {
    let is_saved = |it: &Sibling| {
        entry.values.iter().any(|value| *value != Value::DELETE && value.bytes == it.value)
    };
    found.iter().find(|it| is_saved(it) && it.written_ms >= since_ms)?;
    if !found.iter().all(is_saved) {
        return Some(if is_saved(&found[0]) { Conflict::Hidden } else { Conflict::Visible });
    }
    // Siblings are restored oldest first.
    let (newest, oldest) = (entry.live(now_ms).next()?, entry.live(now_ms).last()?);
    // If the oldest is there and the newest is not the latest, a restore may have stopped halfway.
    let has_begun = found.iter().any(|it| it.value == oldest.bytes);
    (has_begun && found[0].value != newest.bytes).then_some(Conflict::Incomplete)
}
