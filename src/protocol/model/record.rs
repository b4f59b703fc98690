//! Records: what a replica stores for one key, and how two copies merge.
//!
//! A record is a dotted version vector set (Preguiça, Baquero, Almeida, Fonte, Gonçalves:
//! *Dotted Version Vectors*, 2010; Riak 2). `seen` covers every dot of the record and every dot
//! that those superseded; a sibling is dropped by a merge only if the other side has seen it and
//! no longer holds it. Nothing is ever dropped by age or by its stamp.
//!
//! Invariants, checked wherever a record is decoded:
//!
//! - `seen` is sorted by actor, one entry an actor;
//! - `siblings` is sorted by dot, no dot twice;
//! - every sibling's dot is covered by `seen`.
//!
//! The encoding is canonical: equal records have equal bytes, so bytes are what is hashed and
//! summed. Neither depends on the present time: an expired sibling stays what it was, until a
//! replica frees its value (see `freed`).
//!
//! A *sibling* is a value or a tombstone that no write has superseded. Its *dot* is the unique ID of its write: an
//! actor ID and a timestamp. `seen` is a version vector, which holds the highest timestamp of each actor.

mod conflict;
mod cutoff;
pub(crate) mod digest;
mod freed;
mod history;
mod outline;
mod seen;
mod sibling;
mod stand_in;
mod vector;

use bytes::{BufMut, Bytes, BytesMut};
use coterie_base::{Actor, Dot, Key, Partition, RecordHash, RequestId, Stamp, Wall};
use smallvec::SmallVec;

pub use self::conflict::Conflict;
use self::cutoff::Cutoffs;
pub use self::freed::FREED_BYTES_MIN;
pub(crate) use self::history::Heritage;
pub use self::history::{Fingerprint, REPLACES_MAX};
use self::history::{Histories, History, Lineage};
pub use self::outline::Outline;
pub use self::seen::Seen;
pub use self::sibling::{Content, Sibling};
pub use self::vector::VersionVector;
use crate::codec::{DecodeError, Reader, Write};

/// The version of the canonical encoding, for a record without write history.
const FORMAT: u8 = 1;
/// The same, with each sibling followed by its write history.
const FORMAT_WITH_HISTORY: u8 = 2;
/// The same, with each history followed by a flag and, if the value was freed, its fingerprint.
const FORMAT_WITH_FREED: u8 = 3;
/// The same, followed by the sibling's cutoffs.
const FORMAT_WITH_CUTOFF: u8 = 4;
/// A sealed record begins with its checksum.
const CRC_BYTES: usize = 4;
/// The fewest bytes a sibling takes: dot, flags and an empty value's length.
const SIBLING_BYTES_MIN: usize = 18;

/// What a replica holds of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Record {
    seen: VersionVector,
    siblings: Siblings,
    /// For the siblings that have one, sorted by dot.
    histories: Histories,
}

/// Nearly every record has one sibling, which then needs no allocation.
type Siblings = SmallVec<Sibling, 1>;

/// A record's checksum over partition, key and canonical bytes, and those bytes: the only shape
/// in which a record travels or is stored. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sealed {
    /// `crc32 (4, little-endian) ‖ canonical bytes`; never shorter than the checksum.
    stored: Bytes,
}

impl Record {
    /// A record of these parts.
    ///
    /// # Errors
    /// [`DecodeError::Malformed`] if they do not keep the invariants of a record.
    pub fn from_parts(seen: VersionVector, siblings: Vec<Sibling>) -> Result<Self, DecodeError> {
        let record = Self { seen, siblings: siblings.into(), histories: Histories::new() };
        record.check().map(|()| record)
    }

    fn check(&self) -> Result<(), DecodeError> {
        let is_valid = self.siblings.is_sorted_by(|a, b| a.dot < b.dot)
            && self.siblings.iter().all(|sibling| self.seen.covers(sibling.dot));
        if is_valid { Ok(()) } else { Err(DecodeError::Malformed("record")) }
    }

    /// A record with this version vector and no siblings.
    #[must_use]
    pub fn only_seen(seen: VersionVector) -> Self {
        Self { seen, ..Self::default() }
    }

    /// Every dot that the record holds or that those superseded.
    #[must_use]
    pub fn seen(&self) -> &VersionVector {
        &self.seen
    }

    /// The writes that nothing has superseded, sorted by dot: the last writer's is the last.
    #[must_use]
    pub fn siblings(&self) -> &[Sibling] {
        &self.siblings
    }

    /// Whether nothing was ever written here.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.seen.entries.is_empty()
    }

    /// Whether some sibling is not a tombstone. Its value may have expired.
    #[must_use]
    pub fn has_value(&self) -> bool {
        self.siblings().iter().any(|sibling| sibling.value().is_some())
    }

    /// Whether both records have the value of some write.
    pub(crate) fn shares_value_with(&self, other: &Self) -> bool {
        let has = |dot| other.siblings.iter().any(|it| it.dot == dot && it.value().is_some());
        self.siblings.iter().any(|it| it.value().is_some() && has(it.dot))
    }

    /// The siblings that a reader sees at `wall`, the last writer's last: tombstones, expired
    /// and replaced ones are hidden, and of several with one request id only the last is shown.
    #[must_use]
    pub fn visible(&self, wall: Wall) -> Vec<&Sibling> {
        self.shown(wall).into_vec()
    }

    /// Like [`Self::visible`], but a record with one sibling needs no allocation.
    pub fn shown(&self, wall: Wall) -> SmallVec<&Sibling, 1> {
        if let [only] = &self.siblings[..] {
            return only.is_live(wall).then_some(only).into_iter().collect();
        }
        let live = self.lineage().readable(wall);
        let is_twin = |at: usize, sibling: &Sibling| {
            sibling.request.is_some()
                && live[at + 1..].iter().any(|later| later.request == sibling.request)
        };
        let shown = live.iter().enumerate().filter(|&(at, sibling)| !is_twin(at, sibling));
        shown.map(|(_, sibling)| *sibling).collect()
    }

    /// The newest sibling that this request wrote, unless it was superseded.
    #[must_use]
    pub fn written_by(&self, request: RequestId) -> Option<&Sibling> {
        self.siblings.iter().rev().find(|sibling| sibling.request == Some(request))
    }

    /// Merges two copies. This is associative, commutative and idempotent.
    ///
    /// A sibling stays if both have it, or if the other has not seen its dot. A value that either has
    /// freed stays freed.
    #[must_use]
    pub fn merge(&self, other: &Self) -> Self {
        let mut siblings = Siblings::with_capacity(self.siblings.len().max(other.siblings.len()));
        let (mut left, mut right) =
            (self.siblings.iter().peekable(), other.siblings.iter().peekable());
        loop {
            match (left.peek(), right.peek()) {
                (Some(a), Some(b)) if a.dot == b.dot => {
                    siblings.push(if other.is_freed(b.dot) { *b } else { *a }.clone());
                    left.next();
                    right.next();
                }
                (Some(a), b) if b.is_none_or(|b| a.dot < b.dot) => {
                    // A copy that has seen a dot and lacks its sibling has superseded it.
                    if !other.seen.covers(a.dot) {
                        siblings.push((*a).clone());
                    }
                    left.next();
                }
                (_, Some(b)) => {
                    if !self.seen.covers(b.dot) {
                        siblings.push((*b).clone());
                    }
                    right.next();
                }
                (_, None) => break,
            }
        }
        let mut seen = self.seen.clone();
        seen.join(&other.seen);
        Self {
            seen,
            histories: Lineage::histories_of(&siblings, &[self.lineage(), other.lineage()]),
            siblings,
        }
    }

    /// Whether merging `other` in would change nothing.
    #[must_use]
    pub fn contains(&self, other: &Self) -> bool {
        // If this record has seen all of the other's dots, a merge adds no sibling. It can still remove one that the
        // other has superseded, or free its value.
        let has = |dot| other.siblings.binary_search_by_key(&dot, |s| s.dot).is_ok();
        let stays = |&Sibling { dot, .. }: &Sibling| {
            !other.seen.covers(dot) || (has(dot) && (!other.is_freed(dot) || self.is_freed(dot)))
        };
        self.seen.covers_all(&other.seen) && self.siblings.iter().all(stays)
    }

    /// The record after a write: `context` and exactly the siblings that it covers are
    /// superseded by `sibling`, whose dot must be new.
    ///
    /// # Panics
    /// If the dot of `sibling` has been seen: a dot names one write for ever.
    #[must_use]
    pub fn write(&self, context: &VersionVector, sibling: Sibling) -> Self {
        let mut seen = self.seen.clone();
        seen.join(context);
        // A replica that had seen the dot would take the new write for superseded, and drop it.
        assert!(!seen.covers(sibling.dot), "the dot {:?} is used twice", sibling.dot);
        seen.add(sibling.dot);
        let kept = self.siblings.iter().filter(|old| !context.covers(old.dot));
        let mut siblings: Siblings = kept.cloned().collect();
        let at = siblings.partition_point(|old| old.dot < sibling.dot);
        siblings.insert(at, sibling);
        Self { seen, histories: Lineage::histories_of(&siblings, &[self.lineage()]), siblings }
    }

    /// Like [`Record::write`], and the new sibling lists the requests that it replaces. A write
    /// without a context supersedes every sibling.
    #[must_use]
    pub fn write_with_history(
        &self,
        context: Option<&VersionVector>,
        read_majority: bool,
        sibling: Sibling,
    ) -> Self {
        let covered = context.unwrap_or(&self.seen);
        let history = self.lineage().next(context, read_majority, covered);
        let dot = sibling.dot;
        let mut record = self.write(covered, sibling);
        if history != *History::NONE {
            let at = record.histories.partition_point(|(other, _)| *other < dot);
            record.histories.insert(at, (dot, history));
        }
        record
    }

    /// Sets the cutoffs of the sibling that was just written, and adds the `heritage` that its context carries.
    pub(crate) fn set_cutoffs(
        &mut self,
        dot: Dot,
        is_sloppy: bool,
        yields_from: Option<Stamp>,
        heritage: Option<&Heritage>,
    ) {
        let is_delete = self.siblings.iter().any(|it| it.dot == dot && it.value().is_none());
        let history = self.lineage().history(dot);
        let own = if history.is_plain() {
            Cutoffs::of_plain(dot.stamp, is_sloppy && history.is_blind(), is_delete)
        } else {
            Cutoffs::of_update(is_sloppy, yields_from)
        };
        if own == Cutoffs::NONE && heritage.is_none() {
            return;
        }
        let at = self.histories.partition_point(|(other, _)| *other < dot);
        if self.histories.get(at).is_none_or(|(other, _)| *other != dot) {
            self.histories.insert(at, (dot, History::default()));
        }
        let history = &mut self.histories[at].1;
        history.cutoffs = own.inherit(history.cutoffs);
        heritage.into_iter().for_each(|it| history.inherit(it));
    }

    /// Whether any sibling has a history, which record format 1 cannot hold.
    pub(crate) fn has_history(&self) -> bool {
        !self.histories.is_empty()
    }

    /// Whether the sibling with this dot is an expired value whose bytes were dropped.
    pub fn is_freed(&self, dot: Dot) -> bool {
        self.lineage().history(dot).freed.is_some()
    }

    /// Whether any sibling's value was freed.
    pub fn has_freed(&self) -> bool {
        self.histories.iter().any(|(_, history)| history.freed.is_some())
    }

    /// The dot for the receipt of a request that a sibling has replaced, if one has.
    pub(crate) fn replaced_request(&self, request: Fingerprint) -> Option<Dot> {
        self.lineage().replaced_request(request)
    }

    /// Whether an attempt of this request has a list that reads ignore, so that what it replaced could return.
    pub(crate) fn has_ignored_list(&self, request: RequestId) -> bool {
        self.lineage().has_ignored_list(request)
    }

    /// Whether a sibling is an attempt of this request that had read a majority.
    pub(crate) fn has_checked_attempt(&self, request: RequestId) -> bool {
        self.siblings.iter().any(|it| it.request == Some(request) && self.lineage().is_checked(it))
    }

    /// The siblings that no other sibling has replaced, oldest first.
    pub fn unreplaced(&self) -> Vec<&Sibling> {
        self.lineage().unreplaced().into_vec()
    }

    fn lineage(&self) -> Lineage<'_> {
        Lineage { siblings: &self.siblings, histories: &self.histories, identify: Fingerprint::of }
    }

    /// The same record with only the siblings that `keep` accepts.
    pub(crate) fn retaining(&self, keep: impl Fn(&Sibling) -> bool) -> Self {
        let siblings: Siblings = self.siblings.iter().filter(|it| keep(it)).cloned().collect();
        let histories = Lineage::histories_of(&siblings, &[self.lineage()]);
        Self { seen: self.seen.clone(), siblings, histories }
    }

    /// A lower bound on the version vector entries whose actor has no sibling left.
    #[must_use]
    pub fn bygone(&self) -> usize {
        let last = self.siblings.last().map(|sibling| sibling.dot.stamp);
        // Pruning must keep the highest stamp, so that the next write gets a stamp above every pruned entry.
        if last.is_none_or(|last| last < self.seen.highest()) {
            return 0;
        }
        self.seen.entries.len().saturating_sub(self.siblings.len())
    }

    /// The record without the version vector entries of actors that have no sibling left. Only a GC round may store
    /// this. Otherwise a node that still holds a superseded write of such an actor would bring it back.
    #[must_use]
    pub fn without_bygone(&self) -> Self {
        let is_left = |actor: Actor| self.siblings.iter().any(|sibling| sibling.dot.actor == actor);
        let entries = self.seen.entries.iter().copied().filter(|entry| is_left(entry.0)).collect();
        Self { seen: VersionVector { entries }, ..self.clone() }
    }

    /// The canonical encoding.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(self.encoded_len_max());
        self.encode_into(&mut out);
        out.freeze()
    }

    /// At least as many bytes as the canonical encoding takes, and not many more.
    #[must_use]
    pub fn encoded_len_max(&self) -> usize {
        let histories = self.histories.iter().map(|(_, history)| history.encoded_len());
        self.limited_len() + histories.sum::<usize>()
    }

    /// The size that `limits.record_bytes` applies to. Write history does not count, so that a
    /// value which fits once can always be overwritten by another of its size.
    pub(crate) fn limited_len(&self) -> usize {
        let values: usize = self.siblings.iter().map(|s| s.value().map_or(0, Bytes::len)).sum();
        // These are upper bounds: 24 bytes for the format and both counts, 16 for an actor and its stamp, and 52 for a
        // sibling's dot, flags, expiry, request ID and the length of its value.
        24 + self.seen.entries.len() * 16 + self.siblings.len() * 52 + values
    }

    /// The oldest format that can hold the record.
    fn format(&self) -> u8 {
        let format = |(_, history): &(Dot, History)| match (history.cutoffs, history.freed) {
            (Cutoffs::NONE, None) => FORMAT_WITH_HISTORY,
            (Cutoffs::NONE, Some(_)) => FORMAT_WITH_FREED,
            _ => FORMAT_WITH_CUTOFF,
        };
        self.histories.iter().map(format).max().unwrap_or(FORMAT)
    }

    fn encode_into(&self, out: &mut impl Write) {
        let format = self.format();
        out.put_u8(format);
        self.seen.encode(out);
        out.varint(self.siblings.len() as u64);
        for sibling in &self.siblings {
            sibling.encode(out);
            let history = self.lineage().history(sibling.dot);
            if format >= FORMAT_WITH_HISTORY {
                history.encode(out);
            }
            if format >= FORMAT_WITH_FREED {
                out.bool(history.freed.is_some());
            }
            if let Some(fingerprint) = history.freed {
                out.put_u64_le(fingerprint.0);
            }
            if format >= FORMAT_WITH_CUTOFF {
                history.cutoffs.encode(out);
            }
        }
    }

    /// Reads the canonical encoding; accepts no other.
    ///
    /// # Errors
    /// If the bytes are not the encoding of a record.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let format = match reader.u8()? {
            known @ FORMAT..=FORMAT_WITH_CUTOFF => known,
            other => return Err(DecodeError::Version(other)),
        };
        let mut record = Self::only_seen(VersionVector::decode(&mut reader)?);
        let Self { siblings, histories, .. } = &mut record;
        let count = reader.count(SIBLING_BYTES_MIN)?;
        siblings.reserve_exact(count);
        for _ in 0..count {
            let sibling = Sibling::decode(&mut reader)?;
            if format >= FORMAT_WITH_HISTORY {
                let mut history = History::decode(&mut reader)?;
                if format >= FORMAT_WITH_FREED && reader.bool()? {
                    if sibling.value().is_some() || sibling.expiry.is_none() {
                        return Err(DecodeError::Malformed("freed value"));
                    }
                    history.freed = Some(Fingerprint(reader.u64()?));
                }
                if format >= FORMAT_WITH_CUTOFF {
                    history.cutoffs = Cutoffs::decode(&mut reader)?;
                }
                if history != *History::NONE {
                    histories.push((sibling.dot, history));
                }
            }
            siblings.push(sibling);
        }
        reader.end()?;
        // Replicas compare hashes of the bytes. With two encodings of one record, repair would never finish.
        if format != record.format() {
            return Err(DecodeError::Malformed("write history"));
        }
        record.check().map(|()| record)
    }

    /// The record ready to travel or to be stored, as the record of `key`.
    #[must_use]
    pub fn seal(&self, partition: Partition, key: &Key) -> Sealed {
        let mut stored = Vec::with_capacity(CRC_BYTES + self.encoded_len_max());
        stored.put_u32_le(0);
        self.encode_into(&mut stored);
        let crc = checksum(partition, key, &stored[CRC_BYTES..]);
        stored[..CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
        Sealed { stored: stored.into() }
    }
}

impl Sealed {
    /// Takes a record as it was stored or received; nothing is verified yet.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`] if it is too short to be one.
    pub fn from_stored(stored: Bytes) -> Result<Self, DecodeError> {
        if stored.len() < CRC_BYTES { Err(DecodeError::Truncated) } else { Ok(Self { stored }) }
    }

    /// Verifies the checksum and decodes the record.
    ///
    /// # Errors
    /// [`DecodeError::Checksum`] if the bytes are damaged or belong to another key or partition.
    pub fn open(&self, partition: Partition, key: &Key) -> Result<Record, DecodeError> {
        self.verify(partition, key)?;
        Record::decode(self.stored.slice(CRC_BYTES..))
    }

    /// Verifies only the checksum. That suffices for a record that is sent on unchanged, because its receiver opens it.
    ///
    /// # Errors
    /// [`DecodeError::Checksum`] if the bytes are damaged or belong to another key or partition.
    pub fn verify(&self, partition: Partition, key: &Key) -> Result<(), DecodeError> {
        let crc = checksum(partition, key, &self.stored[CRC_BYTES..]);
        if crc == self.crc() { Ok(()) } else { Err(DecodeError::Checksum) }
    }

    /// The record, or an empty one if it cannot be decoded. The checksum is not verified.
    pub fn unverified(&self) -> Record {
        Record::decode(self.stored.slice(CRC_BYTES..)).unwrap_or_default()
    }

    /// The hash by which two replicas find out that they hold the same.
    #[must_use]
    pub fn hash(&self) -> RecordHash {
        stored_hash(&self.stored).expect("it has a checksum")
    }

    /// The checksum over partition, key and canonical bytes.
    #[must_use]
    pub fn crc(&self) -> u32 {
        u32::from_le_bytes([self.stored[0], self.stored[1], self.stored[2], self.stored[3]])
    }

    /// The stored form: checksum, then canonical bytes.
    #[must_use]
    pub fn stored(&self) -> &Bytes {
        &self.stored
    }
}

/// The [hash](Sealed::hash) of a stored record, unless it is too short to be one.
pub(crate) fn stored_hash(stored: &[u8]) -> Option<RecordHash> {
    Some(RecordHash(xxhash_rust::xxh3::xxh3_128(stored.get(CRC_BYTES..)?)))
}

/// Whether `stored` is an intact record in a format that only a later release can read. Such a
/// record is unreadable here, but it is not damaged and must not be dropped or rebuilt.
pub fn is_newer_format(partition: Partition, key: &Key, stored: &Bytes) -> bool {
    stored.get(CRC_BYTES).is_some_and(|&format| format > FORMAT_WITH_CUTOFF)
        && Sealed { stored: stored.clone() }.verify(partition, key).is_ok()
}

/// CRC32 over the partition, the key and the canonical encoding. A record that was stored or delivered under the wrong
/// key therefore fails the check.
pub fn checksum(partition: Partition, key: &Key, canonical: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    #[expect(clippy::cast_possible_truncation, reason = "a key has at most 4096 bytes")]
    hasher.update(&(u32::from(partition.0) | (key.bytes().len() as u32) << 16).to_le_bytes());
    hasher.update(key.bytes());
    hasher.update(canonical);
    hasher.finalize()
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Records as the protocol makes them: a history of writes by a few actors over a few
    /// replicas, each write made over some replica's record.
    pub(crate) fn histories() -> impl Strategy<Value = Vec<Record>> {
        let action = (0..3usize, 0..3usize, 0..5u8, 0..3u8, 0..4u8);
        proptest::collection::vec(action, 1..24).prop_map(|actions| {
            let mut replicas = vec![Record::default(); 3];
            for (stamp, (at, from, what, kind, id)) in (1..).zip(actions) {
                if what == 0 {
                    replicas[at] = replicas[at].merge(&replicas[from]);
                    continue;
                }
                if what == 4 {
                    replicas[at] = replicas[at].free_expired(Wall(stamp >> kind));
                    continue;
                }
                let dot = Dot::new(Actor(at as u64), Stamp(stamp));
                let context = match what {
                    1 => replicas[at].seen().clone(),
                    2 => replicas[from].seen().clone(),
                    _ => VersionVector::default(),
                };
                let content = match kind {
                    0 => Content::Tombstone,
                    _ => Content::Value(Bytes::from(format!("{stamp:FREED_BYTES_MIN$}"))),
                };
                let expiry = (kind == 2).then_some(Wall(stamp));
                let request = (id > 1).then_some(RequestId([id; 16]));
                let sibling = Sibling { dot, content, expiry, request };
                replicas[at] = match id {
                    0 => replicas[at].write(&context, sibling),
                    _ => replicas[at].write_with_history(
                        (what != 1).then_some(&context),
                        id != 2,
                        sibling,
                    ),
                };
                if id > 1 {
                    replicas[at].set_cutoffs(dot, id == 2, None, None);
                }
            }
            replicas
        })
    }

    proptest! {
        #[test]
        fn merge_is_associative_commutative_and_idempotent(r in histories()) {
            let (a, b, c) = (&r[0], &r[1], &r[2]);
            prop_assert_eq!(a.merge(b), b.merge(a));
            prop_assert_eq!(a.merge(b).merge(c), a.merge(&b.merge(c)));
            prop_assert_eq!(&a.merge(a), a);
            prop_assert!(a.merge(b).contains(a));
            prop_assert_eq!(a.contains(b), a.merge(b) == *a);
        }

        #[test]
        fn the_encoding_is_canonical_and_comes_back(r in histories()) {
            for record in &r {
                let bytes = record.encode();
                let back = Record::decode(bytes.clone()).unwrap();
                prop_assert_eq!(&back, record);
                prop_assert_eq!(back.encode(), bytes);
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic_and_only_canonical_ones_decode(input: Vec<u8>) {
            let input = Bytes::from(input);
            if let Ok(record) = Record::decode(input.clone()) {
                prop_assert_eq!(record.encode(), input);
            }
        }

        #[test]
        fn a_corrupt_encoding_is_rejected_unless_it_is_canonical(
            r in histories(), at: prop::sample::Index, bit in 0..8u8,
        ) {
            let mut bytes = r[0].encode().to_vec();
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            let bytes = Bytes::from(bytes);
            if let Ok(record) = Record::decode(bytes.clone()) {
                prop_assert_eq!(record.encode(), bytes);
            }
        }

        #[test]
        fn no_merge_order_loses_a_sibling_that_nothing_superseded(r in histories()) {
            // A dot is alive if some replica holds it and every replica that saw it holds it.
            let all = r[0].merge(&r[1]).merge(&r[2]);
            for sibling in r.iter().flat_map(Record::siblings) {
                let holds = |it: &Record| it.siblings().iter().any(|it| it.dot == sibling.dot);
                let superseded = r.iter().any(|record| {
                    record.seen().covers(sibling.dot) && !holds(record)
                });
                prop_assert_eq!(holds(&all), !superseded);
                let is_freed = r.iter().any(|record| record.is_freed(sibling.dot));
                prop_assert!(superseded || is_freed || all.siblings().contains(sibling));
            }
        }
    }

    fn value(actor: u64, stamp: u64, request: Option<u8>) -> Sibling {
        Sibling {
            dot: Dot::new(Actor(actor), Stamp(stamp)),
            content: Content::Value(Bytes::from_static(b"v")),
            expiry: None,
            request: request.map(|byte| RequestId([byte; 16])),
        }
    }

    #[test]
    fn a_write_with_a_context_drops_exactly_what_the_context_covers() {
        let none = VersionVector::default();
        let one = Record::default().write(&none, value(1, 1, None));
        let two = one.write(&none, value(2, 2, None));
        assert_eq!(two.siblings().len(), 2);
        let three = two.write(one.seen(), value(1, 3, None));
        let stamps: Vec<u64> = three.siblings().iter().map(|s| s.dot.stamp.0).collect();
        assert_eq!(stamps, [2, 3]);
    }

    #[test]
    fn pruning_keeps_the_siblings_and_the_version_vector_entries_of_their_actors() {
        let none = VersionVector::default();
        let first = Record::default().write(&none, value(1, 1, None));
        let second = first.write(first.seen(), value(2, 2, None));
        let third = second.write(second.seen(), value(2, 3, None)).write(&none, value(3, 4, None));
        assert_eq!((third.bygone(), second.bygone(), first.bygone()), (1, 1, 0));
        let less = third.without_bygone();
        assert_eq!((less.siblings(), less.bygone()), (third.siblings(), 0));
        assert!(less.seen().covers(Dot::new(Actor(2), Stamp(2))));
        assert!(!less.seen().covers(Dot::new(Actor(1), Stamp(1))));
        let mut ahead = VersionVector::default();
        ahead.add(Dot::new(Actor(9), Stamp(9)));
        let ahead = Record::from_parts(ahead, vec![]).unwrap().merge(&third);
        assert_eq!(ahead.bygone(), 0, "the next stamp would not be above the ninth");
    }

    #[test]
    fn twins_of_one_request_are_shown_as_one() {
        let none = VersionVector::default();
        let record = Record::default()
            .write(&none, value(1, 1, Some(7)))
            .write(&none, value(2, 2, Some(7)))
            .write(&none, value(3, 3, None));
        let shown: Vec<u64> = record.visible(Wall(0)).iter().map(|s| s.dot.stamp.0).collect();
        assert_eq!(shown, [2, 3]);
    }

    #[test]
    fn a_record_of_another_key_does_not_open() {
        let (here, there) = (Key::new("here").unwrap(), Key::new("there").unwrap());
        let record = Record::default().write(&VersionVector::default(), value(1, 1, None));
        let sealed = record.seal(Partition(1), &here);
        assert_eq!(sealed.open(Partition(1), &here), Ok(record));
        assert_eq!(sealed.open(Partition(1), &there), Err(DecodeError::Checksum));
        assert_eq!(sealed.open(Partition(2), &here), Err(DecodeError::Checksum));
    }

    #[test]
    #[should_panic(expected = "used twice")]
    fn a_dot_is_never_used_twice() {
        let record = Record::default().write(&VersionVector::default(), value(1, 5, None));
        let _ = record.write(&VersionVector::default(), value(1, 5, None));
    }
}
