//! The *name index*: lists the keys of all partitions of a node in key order.
//!
//! ```text
//!   in Space::Meta    "name/" ‖ key space (1) ‖ key   →   partition (2, big-endian)
//! ```
//!
//! A write adds or removes its key's entry in the same commit, and an overwrite touches none. Every rescan adds the
//! entries of its partition, which covers older data. An entry too many is harmless, but a missing one hides a key.

use bytes::Bytes;
use coterie_base::{Key, Partition};

use super::env::Env;
use crate::defect::SeededDefect;
use crate::model::{Name, NamePage, RangeScan, Record, is_listed};
use crate::step::{Change, Page, Space};
use crate::worker::continuation::RecordId;

const PREFIX: &[u8] = b"name/";

/// The change of the index that goes with a write. Unless the old record is durable, its commit may be refused, so
/// the write cannot rely on its entry.
pub fn on_write(
    id: &RecordId,
    (old, new): (&Record, &Record),
    is_durable: bool,
    env: &Env,
) -> Option<Change> {
    let RecordId { hint_for: None, partition, ref key } = *id else { return None };
    let was_listed = is_listed(partition, key, old)
        || (env.has(SeededDefect::RecreatedKeyNotIndexed) && !old.is_empty());
    if is_listed(partition, key, new) {
        (!was_listed || !is_durable).then(|| entry(partition, key))
    } else {
        // A rescan that raced with the delete may have left an entry, which goes with the record.
        (was_listed || new.is_empty()).then(|| removal(partition, key))
    }
}

/// The change of the index that goes with a change that deletes a record without loading it.
pub fn on_removal(change: &Change) -> Option<Change> {
    let is_removal = change.space == Space::Records && change.value.is_none();
    let id = is_removal.then(|| RecordId::from_record_key(&change.key))??;
    Some(removal(id.partition, &id.key))
}

pub fn entry(partition: Partition, key: &Key) -> Change {
    let value = Some(Bytes::copy_from_slice(&partition.0.to_be_bytes()));
    Change { value, ..removal(partition, key) }
}

/// Translates a range of keys into the range of their entries.
pub fn range(registers: bool, scan: &RangeScan) -> RangeScan {
    let keys = position(registers, &scan.keys.start)..position(registers, &scan.keys.end);
    RangeScan { keys, ..*scan }
}

/// The names on a page of the index. `None` if an entry is malformed.
pub fn parse(page: Page) -> Option<NamePage> {
    let name = |(key, value): (Bytes, Bytes)| {
        let partition = Partition(u16::from_be_bytes(value[..].try_into().ok()?));
        Some(Name { key: Key::new(key.slice_ref(key.get(PREFIX.len() + 1..)?)).ok()?, partition })
    };
    let names: Vec<Name> = page.entries.into_iter().map(name).collect::<Option<_>>()?;
    Some(NamePage { end: names.last().filter(|_| !page.done).map(|it| it.key.clone()), names })
}

fn removal(partition: Partition, key: &Key) -> Change {
    let key = position(partition.holds_registers(), key.bytes());
    Change { space: Space::Meta, key, value: None }
}

fn position(registers: bool, key: &[u8]) -> Bytes {
    [PREFIX, &[u8::from(registers)], key].concat().into()
}
