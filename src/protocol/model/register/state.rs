//! A register's state, and the record that stores it.
//!
//! The record has one sibling of a fixed actor, so a merge keeps the higher stamp. The sibling's value,
//! expiry and tombstone are the register's own. Its request ID holds a header:
//!
//! ```text
//!   stamp    ballot (31 bits) ‖ sequence number (32 bits)
//!   header   format (1) ‖ type (1) ‖ margin (4) ‖ zero (2) ‖ version (8), all little-endian
//! ```
//!
//! Invariant: two records of a key with equal stamps have equal bytes, because only one proposer wins
//! a ballot, and it uses each sequence number once. The exception is an expired value that only one
//! of them has freed, which reads as a tombstone there.

use bytes::Bytes;
use coterie_base::{Actor, Dot, RequestId, Stamp, Wall};

use crate::model::expiry::TOLERANCE_MS;
use crate::model::record::{Content, Record, Sibling, VersionVector};

const ACTOR: Actor = Actor(u64::from_le_bytes(*b"register"));
const FORMAT: u8 = 1;
/// The start of 2025, in Unix seconds.
const BALLOT_EPOCH: u64 = 1_735_689_600;
/// Clocks later than 2059 are ignored. A wrong clock can thus use up only half of all ballots.
const CLOCK_BALLOT_MAX: u32 = 1 << 30;
const BALLOT_MAX: u32 = (1 << 31) - 1;

/// Numbers one proposer's term in a partition. Zero is below all terms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ballot(pub u32);

/// A register, as one batch of operations has left it. The default is a key without a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegisterState {
    pub stamp: Stamp,
    /// The stamp of the last change. A new proposer may store the same state under a higher stamp.
    pub changed: Stamp,
    pub value: Option<Value>,
}

/// What a register holds while it exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// The number of a [`Kind`](super::Kind).
    pub kind: u8,
    pub bytes: Bytes,
    pub expiry: Option<Wall>,
    /// How much of `expiry` later proposers have added for clock skew, in milliseconds.
    pub margin_ms: u32,
}

/// Why a record of a register partition is stored. A full disk refuses only some of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A promise, or an empty journal.
    Promise,
    /// A tombstone, or an unchanged value that a read must store before it can return.
    Settle,
    NewValue,
}

impl Ballot {
    /// The highest ballot that a restore may ask to exceed. A quarter of all ballots remains.
    pub const FLOOR_MAX: Self = Self(3 << 29);

    /// The ballot of a takeover, or `None` if all are used up.
    ///
    /// It is above `self`, and at least the clock's time in seconds. Versions therefore keep rising
    /// even if all replicas have lost their promises.
    pub fn next(self, now: Wall) -> Option<Self> {
        let seconds = u32::try_from((now.0 / 1000).saturating_sub(BALLOT_EPOCH)).ok();
        let floor = seconds.filter(|&seconds| seconds <= CLOCK_BALLOT_MAX).unwrap_or(0);
        (self.0 < BALLOT_MAX).then(|| Self(floor.max(self.0 + 1)))
    }

    pub fn of(stamp: Stamp) -> Self {
        Self(u32::try_from(stamp.0 >> 32).expect("32 bits are left"))
    }

    pub fn stamp(self, sequence: u32) -> Stamp {
        Stamp(u64::from(self.0) << 32 | u64::from(sequence))
    }

    /// The record that stores this ballot as a promise.
    pub fn promise(self) -> Record {
        marker(self.stamp(0))
    }
}

impl Value {
    /// The type of a plain value, which every operation accepts.
    pub const PLAIN: u8 = super::Kind::String as u8;

    /// Postpones the expiry until it includes at least this margin.
    pub fn extend_margin(&mut self, margin_ms: u64) {
        let margin_ms = u32::try_from(margin_ms).unwrap_or(u32::MAX).max(self.margin_ms);
        if let Some(expiry) = &mut self.expiry {
            expiry.0 = expiry.0.saturating_add((margin_ms - self.margin_ms).into());
            self.margin_ms = margin_ms;
        }
    }
}

impl RegisterState {
    pub(crate) fn has_ttl(&self) -> bool {
        self.expiry().is_some()
    }

    pub fn expiry(&self) -> Option<Wall> {
        self.value.as_ref()?.expiry
    }

    /// Judges expiry for the proposer of `ballot`. It first adds a margin to an expiry that an earlier proposer has
    /// stored, because that proposer's clock may have been behind.
    pub fn has_expired(&mut self, ballot: Ballot, now: Wall) -> bool {
        let is_inherited = Ballot::of(self.stamp) < ballot;
        let Some(value) = &mut self.value else { return false };
        if is_inherited {
            value.extend_margin(TOLERANCE_MS);
        }
        value.expiry.is_some_and(|expiry| expiry <= now)
    }

    /// The time that it has left. It must not have expired. The result is at least 1, because zero encodes no TTL.
    pub(crate) fn ttl_ms(&self, now: Wall) -> Option<u64> {
        self.expiry().map(|expiry| expiry.0.saturating_sub(now.0).max(1))
    }

    /// The size of its value.
    pub fn size(&self) -> usize {
        self.value.as_ref().map_or(0, |value| value.bytes.len())
    }

    /// Reads a record of a register partition.
    pub fn of(record: &Record) -> Self {
        let stamp = record.seen().highest();
        let Some(sibling) = record.siblings().last() else {
            return Self { stamp, ..Self::default() };
        };
        let [_format, kind, m0, m1, m2, m3, _, _, changed @ ..] =
            sibling.request.map_or([0; 16], |header| header.0);
        let (expiry, margin_ms) = (sibling.expiry, u32::from_le_bytes([m0, m1, m2, m3]));
        let value = |bytes: &Bytes| Value { kind, bytes: bytes.clone(), expiry, margin_ms };
        Self {
            stamp,
            changed: Stamp(u64::from_le_bytes(changed)),
            value: sibling.value().map(value),
        }
    }

    pub fn to_record(&self) -> Record {
        let mut header = [0; 16];
        let (kind, margin_ms) = self.value.as_ref().map_or((0, 0), |it| (it.kind, it.margin_ms));
        header[..2].copy_from_slice(&[FORMAT, kind]);
        header[2..6].copy_from_slice(&margin_ms.to_le_bytes());
        header[8..].copy_from_slice(&self.changed.0.to_le_bytes());
        let (content, expiry) = match &self.value {
            Some(value) => (Content::Value(value.bytes.clone()), value.expiry),
            None => (Content::Tombstone, None),
        };
        record(self.stamp, content, expiry, Some(RequestId(header)))
    }

    /// The version that clients see. It is zero if the register does not exist.
    pub fn version(&self) -> u64 {
        if self.value.is_some() { self.changed.0 } else { 0 }
    }
}

impl Purpose {
    pub(crate) fn of(record: &Record) -> Self {
        let RegisterState { stamp, changed, value } = RegisterState::of(record);
        // Only a `marker` has no header. A state whose stamp is above its last change is only being stored again.
        if record.siblings().iter().any(|sibling| sibling.request.is_none()) {
            Self::Promise
        } else if value.is_none() || changed != stamp {
            Self::Settle
        } else {
            Self::NewValue
        }
    }
}

/// Whether the record is from a register partition. Its stamps are then not times.
pub(crate) fn is_register(record: &Record) -> bool {
    matches!(record.siblings(), [only] if only.dot.actor == ACTOR)
}

/// When the value in a register's record expires, even if it has been freed.
pub(crate) fn expiry_of(record: &Record) -> Option<Wall> {
    record.siblings().last()?.expiry
}

/// The record as its last change left it, if a proposer has since stored it under a higher stamp. It
/// is empty if the register never existed.
pub(crate) fn without_restamp(record: &Record) -> Option<Record> {
    let mut state = RegisterState::of(record);
    // A promise or a new value has no higher stamp to undo. A freed value has lost its bytes, so the earlier record
    // cannot be reproduced.
    if Purpose::of(record) != Purpose::Settle || state.stamp == state.changed || record.has_freed()
    {
        return None;
    }
    // A tombstone that never changed was stored only by a read. A value without a version is a journal, which stays.
    if state.changed == Stamp::default() {
        return state.value.is_none().then(Record::default);
    }
    // The margin that later proposers added is taken back too, because records with equal stamps must have equal bytes.
    if let Some(value) = &mut state.value {
        let margin_ms = std::mem::take(&mut value.margin_ms).into();
        value.expiry = value.expiry.map(|expiry| Wall(expiry.0.saturating_sub(margin_ms)));
    }
    Some(RegisterState { stamp: state.changed, ..state }.to_record())
}

/// A record that holds only a stamp. GC never removes it, and a full disk accepts it.
pub(super) fn marker(stamp: Stamp) -> Record {
    record(stamp, Content::Value(Bytes::new()), None, None)
}

fn record(
    stamp: Stamp,
    content: Content,
    expiry: Option<Wall>,
    request: Option<RequestId>,
) -> Record {
    let sibling = Sibling { dot: Dot::new(ACTOR, stamp), content, expiry, request };
    Record::default().write(&VersionVector::default(), sibling)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(stamp: Stamp, changed: Stamp, bytes: Option<&'static str>) -> RegisterState {
        let value = bytes.map(|it| Value {
            kind: 3,
            bytes: it.into(),
            expiry: Some(Wall(9)),
            margin_ms: 4,
        });
        RegisterState { stamp, changed, value }
    }

    #[test]
    fn a_merge_keeps_the_state_with_the_higher_stamp() {
        let (early, late) = (Ballot(1).stamp(u32::MAX), Ballot(2).stamp(1));
        for (old, new) in [(Some("a"), Some("b")), (Some("a"), None), (None, Some(""))] {
            let (old, new) = (state(early, early, old), state(late, early, new));
            assert_eq!(RegisterState::of(&old.to_record().merge(&new.to_record())), new);
            assert_eq!(RegisterState::of(&new.to_record().merge(&old.to_record())), new);
        }
    }

    #[test]
    fn undoing_a_restamp_restores_the_record_of_the_last_change() {
        let (old, new) = (Ballot(1).stamp(1), Ballot(2).stamp(1));
        let mut written = state(old, old, Some("a"));
        written.value.as_mut().unwrap().margin_ms = 0;
        let mut read = RegisterState { stamp: new, ..written.clone() };
        read.value.as_mut().unwrap().extend_margin(100);
        assert_eq!(without_restamp(&read.to_record()), Some(written.to_record()));
        let undone = |changed| without_restamp(&state(new, changed, None).to_record());
        assert_eq!(undone(old), Some(state(old, old, None).to_record()));
        assert_eq!(undone(Stamp::default()), Some(Record::default()));
        assert_eq!(undone(new), None);
        assert_eq!(without_restamp(&written.to_record()), None);
        assert_eq!(without_restamp(&Ballot(3).promise()), None);
    }

    #[test]
    fn only_a_changed_value_needs_free_space() {
        let (old, new) = (Ballot(1).stamp(1), Ballot(2).stamp(1));
        let purpose = |changed, bytes| Purpose::of(&state(new, changed, bytes).to_record());
        assert_eq!(purpose(new, Some("a")), Purpose::NewValue);
        assert_eq!([purpose(old, Some("a")), purpose(new, None)], [Purpose::Settle; 2]);
        assert_eq!(Purpose::of(&Ballot(2).promise()), Purpose::Promise);
    }

    #[test]
    fn ballots_follow_a_plausible_clock_and_never_wrap() {
        let at = |seconds: u64| Wall((BALLOT_EPOCH + seconds) * 1000);
        assert_eq!(Ballot(7).next(at(100)), Some(Ballot(100)));
        for now in [Wall(0), at(3), at(1 << 31), Wall(u64::MAX)] {
            assert_eq!(Ballot(7).next(now), Some(Ballot(8)));
        }
        assert_eq!(Ballot(BALLOT_MAX).next(at(0)), None);
    }
}
