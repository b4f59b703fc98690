//! Which records a round is worth running for: dead records, and live records whose version vector
//! lists too many actors that have no write left in them.

use std::collections::BTreeMap;

use coterie_base::{Key, RecordHash, SmallMap, Stamp, Wall};

use crate::model::rounds::{CUT_BYTES_MAX, CUT_ENTRIES_MAX, Ripe};
use crate::model::{Record, rounds};
use crate::step::Tuning;
use crate::worker::services::{Env, due_index};

/// Live records pruned in one round. A write to any of them aborts the round, so they are few.
const LIVE_MAX: usize = 16;
/// Bytes that a replica stores for each entry of a removed record's version vector.
const ENTRY_BYTES: usize = 16;
/// Bytes of dead records at which a cut is full. A replica without their outlines reads them all at once.
const RECORD_BYTES_MAX: usize = 4 << 20;

/// Why a record is collectable. Uses the lower bound of the current time, so that a fast clock selects no live value.
pub fn collectable(record: &Record, env: &Env) -> Option<Ripe> {
    let Tuning { skew_ms_max, bygone_max, .. } = env.config.tuning;
    rounds::ripe(record, env.expiry_clock().earliest(env.now), skew_ms_max, bygone_max)
}

/// The time before which a record is not collectable; `None` if that takes another write.
pub fn collectable_from(record: &Record, env: &Env) -> Option<Wall> {
    due_index::last_expiry(record, env).map(|expiry| after_skew(expiry, env))
}

/// When a record whose last value expires at `expiry` is dead. Zero stands for no value.
pub fn after_skew(expiry: Wall, env: &Env) -> Wall {
    if expiry == Wall(0) {
        expiry
    } else {
        Wall(expiry.0.saturating_add(env.config.tuning.skew_ms_max))
    }
}

/// The collectable records found in one partition.
#[derive(Clone, Debug, Default)]
pub struct Candidates {
    /// The due index may list a key twice.
    dead: BTreeMap<Key, RecordHash>,
    /// Bytes that the dead records add to a cut.
    bytes: usize,
    /// The size of the dead records themselves.
    record_bytes: usize,
    /// The least recently written live records, by the time of their last write.
    live: SmallMap<(Stamp, Key), RecordHash>,
}

impl Candidates {
    /// `record` may lack its values if only its outline was read, so `bytes` gives its stored length.
    pub fn add(
        &mut self,
        key: Key,
        (record, bytes): (&Record, usize),
        hash: RecordHash,
        kind: Ripe,
    ) {
        match kind {
            Ripe::Dead => {
                self.bytes += key.bytes().len() + record.seen().entries().len() * ENTRY_BYTES;
                self.record_bytes += bytes;
                self.dead.insert(key, hash);
            }
            Ripe::Bygone => {
                self.live.retain(|(_, listed), _| *listed != key);
                self.live.insert((record.seen().highest(), key), hash);
                if self.live.len() > LIVE_MAX {
                    self.live.pop_last();
                }
            }
        }
    }

    /// Whether a cut has no room for more.
    pub fn is_full(&self) -> bool {
        self.dead.len() >= CUT_ENTRIES_MAX
            || self.bytes >= CUT_BYTES_MAX
            || self.record_bytes >= RECORD_BYTES_MAX
    }

    pub fn has_both_kinds(&self) -> bool {
        !self.dead.is_empty() && !self.live.is_empty()
    }

    /// The entries of the next cut. Live records never share a round with dead ones, because a
    /// write to them would abort it.
    pub fn into_entries(self, prefer_live: bool) -> Vec<(Key, RecordHash)> {
        if self.dead.is_empty() || prefer_live {
            self.live.into_iter().map(|((_, key), hash)| (key, hash)).collect()
        } else {
            self.dead.into_iter().collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use coterie_base::{Actor, Dot};

    use super::*;
    use crate::model::VersionVector;

    fn key(number: u64) -> Key {
        Key::new(format!("k{number}")).unwrap()
    }

    fn written(at: u64) -> Record {
        let mut seen = VersionVector::default();
        seen.add(Dot::new(Actor(1), Stamp(at)));
        Record::only_seen(seen)
    }

    #[test]
    fn dead_records_come_first_and_then_the_least_recently_written_live_ones() {
        let mut found = Candidates::default();
        for at in (0..100).rev() {
            found.add(key(at), (&written(at), 0), RecordHash(0), Ripe::Bygone);
        }
        let keys = |found: Candidates, prefer_live| -> BTreeSet<Key> {
            found.into_entries(prefer_live).into_iter().map(|(key, _)| key).collect()
        };
        let oldest: BTreeSet<Key> = (0..LIVE_MAX as u64).map(key).collect();
        assert_eq!(keys(found.clone(), false), oldest);
        found.add(key(200), (&written(200), 0), RecordHash(0), Ripe::Dead);
        assert_eq!(keys(found.clone(), false), [key(200)].into());
        assert_eq!(keys(found, true), oldest);
    }
}
