//! Separates the large records of a commit, and creates their keyspace for the first one.

use std::io;
use std::sync::Mutex;

use coterie_base::files::parent;
use coterie_base::sync::lock;
use coterie_protocol::wire::FeatureLevel;
use fjall::{Keyspace, OwnedWriteBatch, Slice};
use lsm_tree::SeqNo;

use super::stub::Stub;
use crate::blocks::{Reach, SMALL_BLOCK_BYTES};
use crate::directory::{FORMAT, has_prepared, raise_format};
use crate::engine::{Change, Space};
use crate::flush_note::FlushNotes;
use crate::layout;
use crate::paths::sync_keyspace_names;
use crate::trees::{Halt, Trees};

/// Longer records are separated. They would not share a cached block with others anyway.
const INLINE_BYTES_MAX: usize = SMALL_BLOCK_BYTES;
/// No release below this level can read separated values.
const LEVEL: FeatureLevel = FeatureLevel(8);

/// Whether commits separate their large records.
pub struct Separation {
    is_on: bool,
    inline_bytes_max: usize,
}

impl Default for Separation {
    fn default() -> Self {
        Self { is_on: false, inline_bytes_max: INLINE_BYTES_MAX }
    }
}

impl Separation {
    #[cfg(test)]
    pub fn of_all(is_on: bool) -> Self {
        Self { is_on, inline_bytes_max: 0 }
    }

    /// Turns separation on if the changes have a large record, and the node can no longer be rolled back.
    pub fn prepare(
        &mut self,
        trees: &Trees,
        notes: &Mutex<FlushNotes>,
        changes: &[Change],
    ) -> fjall::Result<()> {
        if self.is_on || !changes.iter().any(|change| self.is_large(change)) {
            return Ok(());
        }
        // Either an existing keyspace or the directory's format proves that no release without separated values can
        // open the directory any more.
        if trees.values().is_some() || has_prepared(parent(trees.disk.directory()), LEVEL) {
            create_keyspace(trees)?;
            // Without the note, these records stay inline, and the next large one asks again.
            self.is_on = match lock(notes).maintain(trees) {
                Ok(()) => true,
                Err(Halt::Engine(error)) => return Err(error),
                Err(_) => false,
            };
        }
        Ok(())
    }

    /// Adds a change of a record to a batch, and removes the separated value that it replaces.
    pub fn write(&self, trees: &Trees, batch: &mut OwnedWriteBatch, key: Slice, change: &Change) {
        let records = trees.keyspace(Space::Records);
        match (trees.values(), &change.value) {
            (Some(values), Some(value)) if self.is_on && self.is_large(change) => {
                let (stub, entry) = Stub::separate(&key, value);
                batch.insert(values, key.clone(), entry);
                batch.insert(records, key, stub);
            }
            (values, value) => {
                // In the same batch, or the old value would stay without a stub and never be reclaimed.
                if let Some(values) = values.filter(|values| may_have(trees, values, &key)) {
                    batch.remove(values, key.clone());
                }
                match value {
                    Some(value) => batch.insert(records, key, Slice::new(value)),
                    None => batch.remove(records, key),
                }
            }
        }
    }

    fn is_large(&self, change: &Change) -> bool {
        let bytes = change.value.as_ref().map_or(0, bytes::Bytes::len);
        change.space == Space::Records && bytes > self.inline_bytes_max
    }
}

/// Raises the format of the data directory, and then creates the keyspace unless it exists. Both are durable.
pub fn create_keyspace(trees: &Trees) -> fjall::Result<&Keyspace> {
    let engine = trees.disk.directory();
    // An engine outside a data directory, as in tests, has no format to raise.
    if parent(engine).join(FORMAT).try_exists()? {
        raise_format(parent(engine), LEVEL).map_err(io::Error::other)?;
    }
    if let Some(values) = trees.values() {
        return Ok(values);
    }
    let values = trees.database.keyspace(layout::VALUES, layout::values_options)?;
    std::fs::File::open(values.path())?.sync_all()?;
    sync_keyspace_names(engine)?;
    Ok(trees.add_values(values))
}

/// Whether a key may have a separated value. The filters answer that for most keys. Removing a value
/// that is not there does no harm, so an error counts as a value.
fn may_have(trees: &Trees, values: &Keyspace, key: &[u8]) -> bool {
    match trees.views.covering_values(|| ()) {
        Some((Some(view), ())) => !matches!(view.entry(key, SeqNo::MAX, Reach::DISK), Ok(None)),
        Some((None, ())) | None => values.contains_key(key).unwrap_or(true),
    }
}
