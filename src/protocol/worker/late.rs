//! Late delivery: which writes a removed node offers to the cluster when it returns.
//!
//! Its old engine holds both writes that nobody else has, and values that were deleted since. Each
//! record therefore keeps the GC round number that it had, like any delayed message. A replica that
//! has since closed a later round refuses it, and the driver keeps it for an operator.

use bytes::Bytes;
use coterie_base::{Key, Partition, RoundNumber, Stamp, Wall};

use crate::control::Departure;
use crate::model::Sealed;
use crate::model::rounds::Rounds;
use crate::stored::lost::{LOST_PREFIX, LossMarker};
use crate::stored::partition_of;
use crate::worker::{GcState, ROUNDS_PREFIX, RecordId};

/// Anti-entropy has replicated a record that is this much older than the node's last contact.
const RECENT_MS: u64 = 600_000;

/// A record of an ordinary key, from an old engine.
#[derive(Clone, Debug)]
pub struct LateWrite {
    pub partition: Partition,
    pub key: Key,
    pub record: Sealed,
    pub round: RoundNumber,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LateOutcome {
    /// A majority of the replicas has the record, or a newer one.
    Delivered,
    /// Too many replicas lack it and cannot take it, because of tombstone GC or a full disk.
    Refused,
    /// Too few replicas answered. Offering it again is safe.
    Retry,
}

/// Picks every hint and every recent record of an old engine.
pub struct Selection {
    gc: GcState,
    /// The node may have been cut off since this time.
    last_contact: Wall,
    corrupt: u64,
}

impl Selection {
    /// The metadata that [`Self::new`] reads.
    pub const META_PREFIXES: &[&[u8]] = &[ROUNDS_PREFIX, LOST_PREFIX];

    /// `clock` is the newest timestamp that the engine has stored.
    pub fn new(meta: &[(Bytes, Bytes)], clock: Stamp, departure: Departure) -> Self {
        let mut gc = GcState::default();
        for (key, value) in meta {
            // A partition without a readable state is at round 0, which is always safe.
            if let Some(partition) = partition_of(ROUNDS_PREFIX, key)
                && let Ok(rounds) = Rounds::decode(value.clone())
            {
                gc.set(partition, rounds.after_restart());
            } else if let Some(partition) = partition_of(LOST_PREFIX, key) {
                gc.set_late(partition, matches!(LossMarker::read(value), LossMarker::Moving(_)));
            }
        }
        // A node that the cluster removed by itself (`Healed`) may have gone on writing while it was cut off.
        let last_contact = match departure {
            Departure::Healed { last_contact } => last_contact.min(clock.wall()),
            Departure::HandedOff | Departure::Forced => clock.wall(),
        };
        Self { gc, last_contact, corrupt: 0 }
    }

    /// How many entries it has skipped because they are damaged.
    pub fn corrupt(&self) -> u64 {
        self.corrupt
    }

    /// Takes an entry of the hints. All of them must precede the records, because a hint shows that
    /// the node could not reach a replica at that time.
    pub fn hint(&mut self, key: &Bytes, value: Bytes) -> Option<LateWrite> {
        let (write, written) = self.open(RecordId::from_hint_key(key), value)?;
        self.last_contact = self.last_contact.min(written);
        Some(write)
    }

    /// Takes an entry of the records.
    pub fn record(&mut self, key: &Bytes, value: Bytes) -> Option<LateWrite> {
        let (write, written) = self.open(RecordId::from_record_key(key), value)?;
        (written.0.saturating_add(RECENT_MS) >= self.last_contact.0).then_some(write)
    }

    /// The write and its time. Registers are skipped, because a majority already has each acknowledged state.
    fn open(&mut self, id: Option<RecordId>, value: Bytes) -> Option<(LateWrite, Wall)> {
        let Some((RecordId { partition, key, .. }, record)) =
            id.zip(Sealed::from_stored(value).ok())
        else {
            self.corrupt += 1;
            return None;
        };
        let opened =
            if partition.holds_registers() { None } else { record.open(partition, &key).ok() };
        let Some(opened) = opened else {
            self.corrupt += u64::from(record.verify(partition, &key).is_err());
            return None;
        };
        let written = opened.seen().highest().wall();
        // The write carries the round of this node's hints, and not the last round that it opened. If no other member
        // opened that one, they may since have used its number to remove other records.
        let round = self.gc.hint_round(partition);
        Some((LateWrite { partition, key, record, round }, written))
    }
}

#[cfg(test)]
mod tests {
    use coterie_base::{Actor, Dot, NodeName};

    use super::*;
    use crate::model::{Content, Record, Sibling, VersionVector};
    use crate::stored::partition_key;

    const HOUR: u64 = 3_600_000;

    fn entry(hint_for: Option<&str>, partition: Partition, at: u64) -> (Bytes, Bytes) {
        let (key, dot) = (Key::new("k").unwrap(), Dot::new(Actor(1), Stamp::at(Wall(at))));
        let sibling =
            Sibling { dot, content: Content::Value("v".into()), expiry: None, request: None };
        let record = Record::default().write(&VersionVector::default(), sibling);
        let stored = record.seal(partition, &key).stored().clone();
        let hint_for = hint_for.map(|name| NodeName::new(name).unwrap());
        (RecordId { hint_for, partition, key }.store_key(), stored)
    }

    #[test]
    fn a_hint_widens_the_window_of_recent_records() {
        let mut selection = Selection::new(&[], Stamp::at(Wall(9 * HOUR)), Departure::Forced);
        let offers = |selection: &mut Selection, partition, at| {
            let (key, value) = entry(None, partition, at);
            selection.record(&key, value).is_some()
        };
        assert!(offers(&mut selection, Partition(1), 9 * HOUR - RECENT_MS));
        assert!(!offers(&mut selection, Partition(1), 5 * HOUR));
        assert!(!offers(&mut selection, Partition(1).registers(), 9 * HOUR));
        let (key, value) = entry(Some("a"), Partition(2), 5 * HOUR);
        assert!(selection.hint(&key, value).is_some());
        assert!(offers(&mut selection, Partition(1), 5 * HOUR));
    }

    #[test]
    fn a_record_carries_the_last_drained_round_and_not_the_last_opened_one() {
        let [closed, drained, number] = [3, 3, 4].map(RoundNumber);
        let cut = crate::model::rounds::Cut::default();
        let rounds =
            Rounds { number, drained, closed, id: cut.id(), cut: Some(cut), ..Rounds::default() };
        let meta = [(partition_key(ROUNDS_PREFIX, Partition(1)), rounds.encode())];
        let mut selection = Selection::new(&meta, Stamp::default(), Departure::Forced);
        let (key, value) = entry(None, Partition(1), HOUR);
        assert_eq!(selection.record(&key, value).unwrap().round, drained);
    }
}
