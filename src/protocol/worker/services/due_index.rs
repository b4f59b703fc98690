//! The *due index*: lists the records that GC or the freeing of expired values may have work for, by
//! the time of that work.
//!
//! ```text
//!   key in Space::Meta    "due/" ‖ partition (2) ‖ time (8) ‖ key       big-endian
//! ```
//!
//! Every write moves its record's entries in the same commit, so a key has at most two, however often
//! its TTL changes. They only suggest a candidate, and the record decides. After a fault, the scrub
//! restores the entries that are lost, and the expiry sweep [deletes](refile) those that are stale.

use bytes::Bytes;
use coterie_base::{Key, Partition, Wall};
use smallvec::SmallVec;

use super::env::Env;
use crate::model::Record;
use crate::model::rounds::may_die;
use crate::step::{Change, Space};
use crate::stored::{DUE_PREFIX, partition_key};
use crate::worker::continuation::RecordId;

pub type DueTimes = SmallVec<Wall, 2>;

/// The expiry after which a record is collectable, or zero if it needs none. `None` if that takes
/// another write.
pub fn last_expiry(record: &Record, env: &Env) -> Option<Wall> {
    if record.bygone() > env.config.tuning.bygone_max {
        return Some(Wall(0));
    }
    may_die(record).then(|| {
        let values = record.siblings().iter().filter(|sibling| sibling.value().is_some());
        values.filter_map(|sibling| sibling.expiry).max().unwrap_or(Wall(0))
    })
}

/// When a record has a value to free, and when it is collectable. Usually these are the same time.
pub fn due_times(record: &Record, env: &Env) -> DueTimes {
    let (free, collect) = (record.first_freeable(), last_expiry(record, env));
    free.into_iter().chain(collect.filter(|_| collect != free)).collect()
}

/// Appends the changes of the index that go with a write. Unless the old record is durable, its commit
/// may be refused, so the write cannot rely on its entries.
pub fn on_write(
    id: &RecordId,
    old: &[Wall],
    new: &[Wall],
    is_durable: bool,
    changes: &mut Vec<Change>,
) {
    if old != new || !is_durable {
        let gone = old.iter().filter(|time| !new.contains(time));
        changes.extend(gone.map(|&time| entry(id, time, false)));
        changes.extend(file(id, new));
    }
}

/// The changes that replace the entry of time `found`, if the record is not due then.
pub fn refile(id: &RecordId, found: Wall, times: &[Wall]) -> Option<Vec<Change>> {
    (!times.contains(&found)).then(|| file(id, times).chain([entry(id, found, false)]).collect())
}

/// The changes that add a record's entries.
pub fn file(id: &RecordId, times: &[Wall]) -> impl Iterator<Item = Change> {
    times.iter().map(|&time| entry(id, time, true))
}

pub fn prefix(partition: Partition) -> Bytes {
    partition_key(DUE_PREFIX, partition)
}

/// The key after which a partition's entries from `time` on begin.
pub fn position(partition: Partition, time: Wall) -> Bytes {
    key(partition, time, &[])
}

/// The time and the record's key of an entry.
pub fn parse(entry: &Bytes) -> Option<(Wall, Key)> {
    let (time, key) = entry.get(DUE_PREFIX.len() + 2..)?.split_first_chunk()?;
    Some((Wall(u64::from_be_bytes(*time)), Key::new(entry.slice_ref(key)).ok()?))
}

fn entry(id: &RecordId, time: Wall, is_set: bool) -> Change {
    let value = is_set.then(|| Bytes::from_static(&[1]));
    Change { space: Space::Meta, key: key(id.partition, time, id.key.bytes()), value }
}

fn key(partition: Partition, time: Wall, name: &[u8]) -> Bytes {
    [DUE_PREFIX, &partition.0.to_be_bytes(), &time.0.to_be_bytes(), name].concat().into()
}
