//! The state that each member stores for a partition's tombstone GC rounds, and its transitions.
//!
//! A round removes a *cut*, a list of records, in four steps:
//!
//! 1. **Open:** each member confirms one cut for the round's number.
//! 2. **Drain:** each member holds no hint or request from an older round, and accepts no more.
//! 3. **Close:** each replica stops merging records from older rounds.
//! 4. **Apply:** each replica removes the cut's records.
//!
//! Every record in a message, hint or request carries the lowest round number of the copies that it was built from.
//! `docs/internals/collection.md` shows why no deleted value returns and no live one is lost.
//!
//! Invariants of [`Rounds`]:
//!
//! - `closed ≤ drained ≤ number`.
//! - All three only grow, except for `number` on a node that has learned its state from a peer and opened no round
//!   since.
//! - The state is durable before it is announced.
//!
//! The *driver* is the replica that leads a round. `Past` lists the earlier rounds whose cuts are still stored.

#[cfg(test)]
mod model_tests;
mod past;
mod ripe;

use bytes::{BufMut, Bytes, BytesMut};
use coterie_base::{Key, NodeId, RecordHash, RoundNumber};

pub use self::past::{CUT_ENTRIES_MAX, Ghosts, Missed, Past, PastCut};
pub use self::ripe::{Ripe, is_dead, may_die, remainder, ripe};
use super::record::Record;
use crate::codec::{DecodeError, Reader, Write};

/// The version of the encoding. Version 2 adds `past`, and version 3 adds `told_in`.
const FORMAT: u8 = 3;
/// The limit on a cut's keys and version vectors, which one entry may exceed. Replicas keep the cut in memory until the
/// round is over, and on disk for a few more rounds.
pub const CUT_BYTES_MAX: usize = 64 << 10;
/// The fewest bytes that an entry takes: a key of one byte, with its length, and a hash.
const ENTRY_BYTES_MIN: usize = 18;

/// The hash of a cut, by which members check that they confirmed the same one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CutId(pub u128);

/// The records that a round removes or prunes, sorted by key, each once. An empty cut brings all members to the same
/// round number after an abandoned round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cut {
    entries: Vec<(Key, RecordHash)>,
}

/// A member's GC state for one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rounds {
    /// The last round that this node opened, or learned that others had opened. Reads of its own copy carry it.
    pub number: RoundNumber,
    /// No hint or running request on this node is older than this round, and no older one is accepted.
    pub drained: RoundNumber,
    /// The replica merges no record that is older than this round.
    pub closed: RoundNumber,
    /// The cut that was confirmed for `number`; the default if no round was ever opened here.
    pub id: CutId,
    /// That cut itself, at a replica, until the round is over everywhere.
    pub cut: Option<Cut>,
    /// Whether the cut's records are gone from the own copy.
    pub applied: bool,
    /// The drained rounds whose cuts are stored. Some may have been abandoned.
    pub past: Past,
    /// The membership in which this node learned the state from a peer, or caught up. `None` if it never had to.
    pub told_in: Option<Stay>,
    /// Whether every member has reported its state since then. Not stored, so a restart repeats the check.
    pub is_checked: bool,
}

/// One unbroken membership of a node ID. No round that begins during it can close without that node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stay {
    /// A node that was rolled back gets a new ID.
    pub id: NodeId,
    /// The placement version in which it last joined, or 0 for an initial member or a replacement.
    pub joined: u32,
}

/// How a member responds to a step of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoundVerdict {
    /// Perform the step.
    Go,
    /// The step is already done.
    Done,
    /// The open round has closed elsewhere, and must close here first.
    CloseFirst,
    /// Refuse: another cut was confirmed under this number, or a later one.
    Behind,
    /// A round has closed that this node never drained. It must catch up before its data is used.
    Late,
}

impl Cut {
    /// A cut of these records, in any order; none if a key comes twice.
    #[must_use]
    pub fn new(mut entries: Vec<(Key, RecordHash)>) -> Option<Self> {
        entries.sort_unstable_by(|a, b| a.0.bytes().cmp(b.0.bytes()));
        let distinct = entries.windows(2).all(|pair| pair[0].0 != pair[1].0);
        distinct.then_some(Self { entries })
    }

    /// Whether it lists nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The records, sorted by key.
    #[must_use]
    pub fn entries(&self) -> &[(Key, RecordHash)] {
        &self.entries
    }

    /// The cut of those entries whose flag is set.
    #[must_use]
    pub fn only(&self, flags: &[bool]) -> Self {
        let entries = self.entries.iter().zip(flags).filter(|(_, is_set)| **is_set);
        Self { entries: entries.map(|(entry, _)| entry.clone()).collect() }
    }

    /// The hash of the record that it lists of a key.
    #[must_use]
    pub fn of(&self, key: &Key) -> Option<RecordHash> {
        let at = self.entries.binary_search_by(|entry| entry.0.bytes().cmp(key.bytes())).ok()?;
        Some(self.entries[at].1)
    }

    /// Its hash.
    #[must_use]
    pub fn id(&self) -> CutId {
        let mut out = BytesMut::new();
        self.encode(&mut out);
        CutId(xxhash_rust::xxh3::xxh3_128(&out))
    }

    pub fn encode(&self, out: &mut impl Write) {
        out.varint(self.entries.len() as u64);
        for (key, hash) in &self.entries {
            out.bytes(key.bytes());
            out.put_u128_le(hash.0);
        }
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let count = r.count(ENTRY_BYTES_MIN)?;
        if count > CUT_ENTRIES_MAX {
            return Err(DecodeError::Malformed("cut"));
        }
        let mut entries: Vec<(Key, RecordHash)> = Vec::with_capacity(count);
        for _ in 0..count {
            let key = Key::new(r.bytes()?).map_err(|_| DecodeError::Malformed("key"))?;
            if entries.last().is_some_and(|last| last.0.bytes() >= key.bytes()) {
                return Err(DecodeError::Malformed("cut"));
            }
            entries.push((key, RecordHash(r.u128()?)));
        }
        Ok(Self { entries })
    }
}

impl Rounds {
    /// Whether to open round `number`. `closed` is the last round that the driver knows to be closed.
    #[must_use]
    pub fn judge_open(&self, number: RoundNumber, closed: RoundNumber, id: CutId) -> RoundVerdict {
        if let Some(verdict) = self.judge_news(closed) {
            verdict
        } else if number > self.number {
            RoundVerdict::Go
        } else if number == self.number && id == self.id {
            RoundVerdict::Done
        } else {
            // One cut per number. Otherwise two drivers could close different cuts as the same round.
            RoundVerdict::Behind
        }
    }

    /// Whether to drain a round. Only the round and the cut that this node confirmed last can be drained.
    #[must_use]
    pub fn judge_drain(&self, number: RoundNumber, id: CutId) -> RoundVerdict {
        if number != self.number || id != self.id {
            RoundVerdict::Behind
        } else if self.drained >= number {
            RoundVerdict::Done
        } else {
            RoundVerdict::Go
        }
    }

    /// Whether to close a round that all members have drained.
    #[must_use]
    pub fn judge_close(&self, number: RoundNumber, id: CutId) -> RoundVerdict {
        match self.judge_news(number) {
            // The others closed another cut under this number, so this node may hold what that cut superseded.
            Some(RoundVerdict::CloseFirst) if id != self.id => RoundVerdict::Late,
            Some(RoundVerdict::CloseFirst) => RoundVerdict::Go,
            Some(verdict) => verdict,
            None => RoundVerdict::Done,
        }
    }

    /// The verdict on hearing that round `closed` has closed elsewhere. `None` if that needs no action.
    #[must_use]
    pub fn judge_news(&self, closed: RoundNumber) -> Option<RoundVerdict> {
        // A round closes only after every member has drained it. If this node has not, it is new or was rolled back,
        // and may hold values that the round's tombstones had deleted.
        let is_unconfirmed = closed > self.number
            || (closed == self.number && self.drained < closed)
            || (self.never_opened() && closed > self.closed);
        if is_unconfirmed {
            Some(RoundVerdict::Late)
        } else if closed == self.number && self.closed < closed {
            Some(RoundVerdict::CloseFirst)
        } else {
            None
        }
    }

    /// The state after opening a round; `cut` is kept at a replica.
    #[must_use]
    pub fn after_opening(&self, number: RoundNumber, id: CutId, cut: Option<Cut>) -> Self {
        // A drained round may have closed elsewhere, so keep its cut for replicas that missed it.
        let is_drained = self.drained == self.number;
        let past = if is_drained { self.past_with_this() } else { self.past.clone() };
        Self { number, id, cut, applied: false, past, ..self.clone() }
    }

    /// The state after draining the round that is open.
    #[must_use]
    pub fn after_draining(&self) -> Self {
        Self { drained: self.number, ..self.clone() }
    }

    /// The state after closing the round that is open: nothing older is merged from now on. At a replica the cut is
    /// still to be applied.
    #[must_use]
    pub fn after_closing(&self) -> Self {
        let (applied, past) = (self.cut.is_none(), self.past_with_this());
        Self { drained: self.number, closed: self.number, applied, past, ..self.clone() }
    }

    /// The past rounds, with the one that was opened last. After it is closed, its cut may be gone already.
    fn past_with_this(&self) -> Past {
        // Only a replica gets the cut. Any other node must not claim to know the cuts up to this round.
        match &self.cut {
            _ if self.closed == self.number => self.past.clone(),
            None => Past::forgotten(self.number),
            Some(cut) if cut.is_empty() => self.past.clone(),
            Some(_) => self.past.with(self.number),
        }
    }

    /// The state after applying the cut.
    #[must_use]
    pub fn after_applying(&self) -> Self {
        Self { applied: true, ..self.clone() }
    }

    /// The state after the round has been applied everywhere.
    #[must_use]
    pub fn without_cut(&self) -> Self {
        Self { cut: None, ..self.clone() }
    }

    /// The rounds whose cuts are stored: the past ones, and the open one.
    pub fn remembered(&self) -> impl Iterator<Item = RoundNumber> {
        let is_open =
            self.closed < self.number && self.cut.as_ref().is_some_and(|cut| !cut.is_empty());
        self.past.rounds.iter().copied().chain(is_open.then_some(self.number))
    }

    /// The state of a replica that missed a round, once it has dropped the values that must not return.
    #[must_use]
    pub fn caught_up(closed: RoundNumber) -> Self {
        Self::told(closed, closed)
    }

    /// The state of an empty node that has learned from a peer which rounds are open and closed.
    #[must_use]
    pub fn told(number: RoundNumber, closed: RoundNumber) -> Self {
        let number = number.max(closed);
        // Rounds up to `number` may close without this node, so it cannot report their cuts.
        let past = Past::forgotten(number);
        Self { number, drained: closed, closed, applied: true, past, ..Self::default() }
    }

    /// The state after merging a record of `round`. A node that has opened no round lacks the cut's tombstones, so it
    /// may now hold what they deleted. Its reads must therefore carry the lower number.
    #[must_use]
    pub fn after_bringing(&self, round: RoundNumber) -> Self {
        let number =
            if self.never_opened() { round.clamp(self.closed, self.number) } else { self.number };
        Self { number, ..self.clone() }
    }

    /// The state after a restart. `after_bringing` is not always stored, so it assumes the lowest possible number.
    #[must_use]
    pub fn after_restart(self) -> Self {
        let number = if self.never_opened() { self.closed } else { self.number };
        Self { number, ..self }
    }

    /// Whether this node has opened no round since its state was created or learned from a peer.
    #[must_use]
    pub fn never_opened(&self) -> bool {
        self.id == CutId::default()
    }

    /// Whether a round may still close, or have closed, without a copy that has learned its state.
    #[must_use]
    pub fn is_unchecked(&self) -> bool {
        self.never_opened() && !self.is_checked
    }

    /// The oldest round that a key accepts while it is rebuilt. The key may have lost a tombstone of the open round's
    /// cut, which would have dropped the deleted values in older records.
    #[must_use]
    pub fn floor_of_rebuilding(&self) -> RoundNumber {
        if self.never_opened() { self.closed } else { self.number }
    }

    /// Whether the replica may merge a record of this round.
    #[must_use]
    pub fn takes(&self, number: RoundNumber, rebuilding: bool) -> bool {
        // `closed`, not `drained`: another member may need to deliver an old hint before it can drain.
        number >= if rebuilding { self.floor_of_rebuilding() } else { self.closed }
    }

    /// Whether the round that is open was opened as a non-replica: its cut is not here.
    #[must_use]
    pub fn lacks_cut(&self) -> bool {
        self.closed < self.number && self.cut.is_none()
    }

    /// Whether the cut has been closed and is to be applied.
    #[must_use]
    pub fn is_applying(&self) -> bool {
        self.closed == self.number && self.cut.is_some() && !self.applied
    }

    /// The hash of the key's record in the last cut, once this replica has applied that cut.
    #[must_use]
    pub fn gone(&self, key: &Key) -> Option<RecordHash> {
        self.cut.as_ref().filter(|_| self.applied)?.of(key)
    }

    /// The part of `incoming` to merge into `held`, or `None` for all of it. A replica that has not applied the cut yet
    /// can send a record that this one has removed. Only its `remainder` counts, or it would undo the removal.
    #[must_use]
    pub fn kept_of(
        &self,
        key: &Key,
        incoming: &Record,
        hash: impl FnOnce() -> RecordHash,
        held: &Record,
        bygone_max: usize,
    ) -> Option<Record> {
        let gone = self.gone(key)?;
        let kept = (hash() == gone).then(|| remainder(incoming, bygone_max))?;
        // If nothing remains and the key has a record again, all of `incoming` is merged. The key exists anyway, so
        // that undoes no removal.
        (!kept.is_empty() || held.is_empty()).then_some(kept)
    }

    /// As it is stored.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(FORMAT);
        out.varint(self.number.0);
        out.varint(self.drained.0);
        out.varint(self.closed.0);
        out.put_u128_le(self.id.0);
        out.bool(self.applied);
        out.bool(self.cut.is_some());
        if let Some(cut) = &self.cut {
            cut.encode(&mut out);
        }
        self.past.encode(&mut out);
        out.bool(self.told_in.is_some());
        if let Some(stay) = self.told_in {
            out.put_u128_le(stay.id.0);
            out.varint(stay.joined.into());
        }
        out.freeze()
    }

    /// Reads what was stored.
    ///
    /// # Errors
    /// If the bytes are malformed, or of an unknown version.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader::new(bytes);
        let format = r.u8()?;
        if !(1..=FORMAT).contains(&format) {
            return Err(DecodeError::Version(format));
        }
        let (number, drained) = (RoundNumber(r.varint()?), RoundNumber(r.varint()?));
        let (closed, id) = (RoundNumber(r.varint()?), CutId(r.u128()?));
        let applied = r.bool()?;
        let cut = if r.bool()? { Some(Cut::decode(&mut r)?) } else { None };
        let past = if format == 1 { Past::forgotten(number) } else { Past::decode(&mut r)? };
        let told_in = if format >= 3 && r.bool()? {
            let (id, joined) = (NodeId(r.u128()?), u32::try_from(r.varint()?));
            Some(Stay { id, joined: joined.map_err(|_| DecodeError::Malformed("rounds"))? })
        } else {
            None
        };
        r.end()?;
        if closed > drained || drained > number {
            return Err(DecodeError::Malformed("rounds"));
        }
        Ok(Self { number, drained, closed, id, cut, applied, past, told_in, is_checked: false })
    }
}

#[cfg(test)]
mod tests {
    use coterie_base::{Actor, Dot, Stamp, Wall};
    use proptest::prelude::*;

    use super::*;
    use crate::model::record::{Content, Sibling, VersionVector};

    fn cut(keys: &[Vec<u8>]) -> Option<Cut> {
        let entry = |key: &Vec<u8>| Some((Key::new(key.clone()).ok()?, RecordHash(7)));
        Cut::new(keys.iter().filter_map(entry).collect())
    }

    /// Some replicas select the record because it has expired by their clocks, and others to prune its version vector.
    #[test]
    fn a_wrong_clock_never_has_a_replica_drop_what_lives_elsewhere() {
        let write = |number: u64| Sibling {
            dot: Dot::new(Actor(number), Stamp(number)),
            content: Content::Value("v".into()),
            expiry: Some(Wall(1_000)),
            request: None,
        };
        let next = |record: Record, number| record.write(&record.seen().clone(), write(number));
        let many = (1..=4).fold(Record::default(), next);
        let ripe = |record, wall, most| ripe(record, Wall(wall), 0, most).is_some();
        assert!(ripe(&many, 10, 2) && ripe(&many, 2_000, 2), "all homes confirm it");
        assert_eq!(remainder(&many, 2).siblings(), many.siblings());
        // Where only the dead are ripe, all have called it dead.
        assert!(!ripe(&many, 10, 3) && ripe(&many, 2_000, 3));
        assert!(remainder(&many, 3).is_empty());
        // A replica that runs with another setting keeps what cannot die.
        let immortal = many.write(many.seen(), Sibling { expiry: None, ..write(5) });
        assert_eq!(remainder(&immortal, 99).siblings(), immortal.siblings());
    }

    proptest! {
        #[test]
        fn the_gc_state_decodes_as_it_was_encoded(number: u32, back in 0..3_u64, further in 0..3_u64,
            keys in proptest::collection::vec(proptest::collection::vec(0..4_u8, 1..4), 0..6),
            applied: bool, stay: Option<(u128, u32)>) {
            let number = u64::from(number);
            let drained = number.saturating_sub(back);
            let closed = drained.saturating_sub(further);
            let cut = cut(&keys);
            let id = cut.as_ref().map_or(CutId::default(), Cut::id);
            let rounds = Rounds {
                number: RoundNumber(number),
                drained: RoundNumber(drained),
                closed: RoundNumber(closed),
                id, cut, applied,
                past: Past::forgotten(RoundNumber(further)).with(RoundNumber(number)),
                told_in: stay.map(|(id, joined)| Stay { id: NodeId(id), joined }),
                is_checked: false,
            };
            prop_assert_eq!(Rounds::decode(rounds.encode()), Ok(rounds));
        }

        #[test]
        fn arbitrary_bytes_never_panic(input: Vec<u8>) {
            if let Ok(rounds) = Rounds::decode(Bytes::from(input)) {
                prop_assert!(rounds.closed <= rounds.drained && rounds.drained <= rounds.number);
            }
        }
    }

    #[test]
    fn a_cut_is_sorted_and_distinct() {
        assert!(cut(&[]).unwrap().is_empty());
        assert_eq!(cut(&[vec![1], vec![1]]), None);
        let made = cut(&[vec![2], vec![1]]).unwrap();
        assert_eq!(made.of(&Key::new(vec![2]).unwrap()), Some(RecordHash(7)));
        let mut unsorted = BytesMut::new();
        Cut { entries: made.entries().iter().rev().cloned().collect() }.encode(&mut unsorted);
        assert!(Cut::decode(&mut Reader::new(unsorted.freeze())).is_err());
    }

    #[test]
    fn a_replica_must_catch_up_with_a_round_that_closed_without_it() {
        let (id, n) = (CutId(1), RoundNumber);
        let fresh = Rounds::default();
        assert_eq!(fresh.judge_open(n(1), n(0), id), RoundVerdict::Go);
        assert_eq!(fresh.judge_open(n(2), n(1), id), RoundVerdict::Late);
        assert_eq!(fresh.judge_close(n(1), id), RoundVerdict::Late);
        let opened = fresh.after_opening(n(1), id, None);
        assert_eq!(opened.judge_open(n(1), n(0), id), RoundVerdict::Done);
        assert_eq!(opened.judge_open(n(1), n(0), CutId(2)), RoundVerdict::Behind);
        assert_eq!(opened.judge_close(n(1), id), RoundVerdict::Late, "it has not drained");
        let drained = opened.after_draining();
        assert_eq!(drained.judge_close(n(1), CutId(2)), RoundVerdict::Late);
        assert_eq!(drained.judge_close(n(1), id), RoundVerdict::Go);
        assert_eq!(drained.judge_open(n(2), n(1), id), RoundVerdict::CloseFirst);
        assert_eq!(drained.judge_open(n(2), n(0), id), RoundVerdict::Go, "an abandoned round");
        assert_eq!(drained.after_closing().judge_open(n(2), n(1), id), RoundVerdict::Go);
        assert_eq!(drained.after_closing().judge_close(n(1), id), RoundVerdict::Done);
    }

    #[test]
    fn an_expired_record_is_dead_only_after_the_maximum_clock_skew() {
        let sibling = |stamp, content, expiry| Sibling {
            dot: Dot::new(Actor(1), Stamp(stamp)),
            content,
            expiry,
            request: None,
        };
        let none = VersionVector::default();
        let value = || Content::Value(Bytes::from_static(b"v"));
        let expiring = Record::default().write(&none, sibling(1, value(), Some(Wall(100))));
        assert!(!is_dead(&expiring, Wall(109), 10) && is_dead(&expiring, Wall(110), 10));
        let both = expiring.write(&none, sibling(2, Content::Tombstone, None));
        assert!(!is_dead(&both, Wall(109), 10) && is_dead(&both, Wall(110), 10));
        let live = both.write(&none, sibling(3, value(), None));
        assert!(!is_dead(&live, Wall(u64::MAX), 10) && !may_die(&live) && may_die(&both));
        assert!(!is_dead(&Record::default(), Wall(u64::MAX), 10));
    }
}
