//! What recent GC rounds removed, so that a replica that missed them can drop the values that must not return.
//!
//! The *ghosts* of a removed record are the writes that it had superseded. A replica that took part in the round holds
//! none. A new or rolled-back one may, but it may also hold the last copy of a write. It therefore drops exactly the
//! ghosts (see `docs/internals/collection.md`).

use bytes::{BufMut, Bytes, BytesMut};
use coterie_base::{Actor, Dot, Key, RoundNumber, Stamp};

use crate::codec::{DecodeError, Reader, Write};
use crate::model::record::{Record, VersionVector};

/// The version of the encoding.
const FORMAT: u8 = 1;
/// Records that one cut may list.
pub const CUT_ENTRIES_MAX: usize = 1024;
/// Past rounds of which a replica remembers what was cut.
pub const PAST_ROUNDS_MAX: usize = 4;
/// The fewest bytes that a record takes: a key of one byte with its length, and two counts.
const GHOSTS_BYTES_MIN: usize = 4;

/// The ghosts of a removed record: the dots in its version vector, except those of its siblings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ghosts {
    seen: VersionVector,
    /// Sorted.
    siblings: Vec<Dot>,
}

/// What a round has cut, by key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PastCut(pub Vec<(Key, Ghosts)>);

/// The past rounds whose cuts a replica still stores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Past {
    /// Every round above this one that cut something and was closed anywhere is listed.
    pub since: RoundNumber,
    /// In order. Some may have been abandoned. Dropping their ghosts is still safe, because those were superseded.
    pub rounds: Vec<RoundNumber>,
}

/// A replica's answer to a node that asks what it has missed after some round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Missed {
    /// The next round that cut something, and what.
    Cut(RoundNumber, PastCut),
    /// Nothing more was cut up to this round, which is closed.
    Nothing(RoundNumber),
    /// This replica does not know (any more).
    Unknown,
}

impl Ghosts {
    /// The ghosts of a record in a cut.
    #[must_use]
    pub fn of(cut: &Record) -> Self {
        let siblings = cut.siblings().iter().map(|sibling| sibling.dot).collect();
        Self { seen: cut.seen().clone(), siblings }
    }

    /// The record without these ghosts. The removed record's own siblings stay, and a later round removes them again.
    #[must_use]
    pub fn dropped_from(&self, record: &Record) -> Record {
        let is_ghost =
            |dot: Dot| self.seen.covers(dot) && self.siblings.binary_search(&dot).is_err();
        let kept = record.retaining(|sibling| !is_ghost(sibling.dot));
        if kept.siblings().is_empty() { Record::default() } else { kept }
    }
}

impl Past {
    /// A past that knows no cut up to and including this round.
    #[must_use]
    pub fn forgotten(closed: RoundNumber) -> Self {
        Self { since: closed, rounds: vec![] }
    }

    /// Adds a drained round with a cut, which may have closed elsewhere. The oldest round may be forgotten to make
    /// room.
    #[must_use]
    pub fn with(&self, drained: RoundNumber) -> Self {
        let mut past = self.clone();
        if past.rounds.last() != Some(&drained) {
            past.rounds.push(drained);
        }
        if past.rounds.len() > PAST_ROUNDS_MAX {
            past.since = past.rounds.remove(0);
        }
        past
    }

    /// Whether the cuts of all rounds above `after` are known.
    #[must_use]
    pub fn reaches(&self, after: RoundNumber) -> bool {
        after >= self.since
    }

    /// The round after this one that cut something.
    #[must_use]
    pub fn next(&self, after: RoundNumber) -> Option<RoundNumber> {
        self.rounds.iter().copied().find(|round| *round > after)
    }

    pub(super) fn encode(&self, out: &mut impl Write) {
        out.varint(self.since.0);
        out.varint(self.rounds.len() as u64);
        self.rounds.iter().for_each(|round| out.varint(round.0));
    }

    pub(super) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let since = RoundNumber(r.varint()?);
        let rounds = (0..r.count(1)?).map(|_| r.varint().map(RoundNumber));
        Ok(Self { since, rounds: rounds.collect::<Result<_, _>>()? })
    }
}

impl PastCut {
    /// As it is stored.
    #[must_use]
    pub fn stored(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(FORMAT);
        self.encode(&mut out);
        out.freeze()
    }

    /// Reads what was stored.
    ///
    /// # Errors
    /// If the bytes are malformed, or of an unknown version.
    pub fn from_stored(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader::new(bytes);
        match r.u8()? {
            FORMAT => {}
            other => return Err(DecodeError::Version(other)),
        }
        let cut = Self::decode(&mut r)?;
        r.end()?;
        Ok(cut)
    }

    fn encode(&self, out: &mut impl Write) {
        out.varint(self.0.len() as u64);
        for (key, ghosts) in &self.0 {
            out.bytes(key.bytes());
            ghosts.seen.encode(out);
            out.varint(ghosts.siblings.len() as u64);
            for dot in &ghosts.siblings {
                out.put_u64_le(dot.actor.0);
                out.put_u64_le(dot.stamp.0);
            }
        }
    }

    fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let count = r.count(GHOSTS_BYTES_MIN)?;
        if count > CUT_ENTRIES_MAX {
            return Err(DecodeError::Malformed("past cut"));
        }
        let entries = (0..count).map(|_| {
            let key = Key::new(r.bytes()?).map_err(|_| DecodeError::Malformed("key"))?;
            let seen = VersionVector::decode(r)?;
            let siblings =
                (0..r.count(16)?).map(|_| Ok(Dot::new(Actor(r.u64()?), Stamp(r.u64()?))));
            let siblings = siblings.collect::<Result<Vec<_>, DecodeError>>()?;
            if !siblings.is_sorted() {
                return Err(DecodeError::Malformed("past cut"));
            }
            Ok((key, Ghosts { seen, siblings }))
        });
        Ok(Self(entries.collect::<Result<_, _>>()?))
    }
}

impl Missed {
    pub fn encode(&self, out: &mut impl Write) {
        match self {
            Self::Cut(round, cut) => {
                out.varint(0);
                out.varint(round.0);
                cut.encode(out);
            }
            Self::Nothing(closed) => {
                out.varint(1);
                out.varint(closed.0);
            }
            Self::Unknown => out.varint(2),
        }
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match r.varint()? {
            0 => Self::Cut(RoundNumber(r.varint()?), PastCut::decode(r)?),
            1 => Self::Nothing(RoundNumber(r.varint()?)),
            2 => Self::Unknown,
            _ => return Err(DecodeError::Malformed("what was missed")),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::model::record::{Content, Sibling};

    fn write(over: &Record, actor: u64, stamp: u64, content: Content) -> Record {
        let dot = Dot::new(Actor(actor), Stamp(stamp));
        over.write(&over.seen().clone(), Sibling { dot, content, expiry: None, request: None })
    }

    fn value() -> Content {
        Content::Value(Bytes::from_static(b"v"))
    }

    #[test]
    fn a_copy_that_missed_a_round_drops_what_was_superseded_and_keeps_the_rest() {
        let old = write(&Record::default(), 1, 1, value());
        let deleted = write(&old, 2, 2, Content::Tombstone);
        let ghosts = Ghosts::of(&deleted);
        assert!(ghosts.dropped_from(&old).is_empty());
        assert_eq!(ghosts.dropped_from(&deleted), deleted, "a later round has it");
        let new = write(&Record::default(), 3, 1, value());
        assert_eq!(ghosts.dropped_from(&new), new, "no record of the round had seen it");
        assert_eq!(ghosts.dropped_from(&old.merge(&new)).siblings(), new.siblings());
    }

    #[test]
    fn only_the_last_rounds_are_remembered() {
        let n = RoundNumber;
        let past =
            [3, 5, 6, 9].into_iter().fold(Past::forgotten(n(1)), |past, round| past.with(n(round)));
        assert!(past.reaches(n(1)) && !past.reaches(n(0)));
        assert_eq!([1, 6, 9].map(|after| past.next(n(after))), [Some(n(3)), Some(n(9)), None]);
        let past = past.with(n(10));
        assert!(past.reaches(n(3)) && !past.reaches(n(2)));
        assert_eq!(past.next(n(3)), Some(n(5)));
        assert!(!Past::forgotten(n(4)).reaches(n(3)));
    }

    proptest! {
        #[test]
        fn a_past_cut_decodes_as_it_was_encoded(entries in proptest::collection::vec((1..9_u64, 1..9_u64), 0..5)) {
            let chain = entries.iter().enumerate().fold(Record::default(), |record, (at, (actor, _))| {
                write(&record, *actor, at as u64 + 1, value())
            });
            let key = Key::new(Bytes::from_static(b"k")).unwrap();
            let cut = PastCut(vec![(key, Ghosts::of(&chain))]);
            prop_assert_eq!(PastCut::from_stored(cut.stored()), Ok(cut));
        }

        #[test]
        fn arbitrary_bytes_never_panic(input: Vec<u8>) {
            _ = PastCut::from_stored(Bytes::from(input.clone()));
            _ = Missed::decode(&mut Reader::new(Bytes::from(input)));
        }
    }
}
