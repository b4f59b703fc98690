//! The stored format of the *change log*: how each commit of a record changes its Merkle tree.
//!
//! Every such commit carries a log entry, so the two are atomic. A saved tree
//! plus the later entries is therefore the tree of the stored records, even after a crash.
//!
//! ```text
//!   key      "changes/" ‖ generation (8) ‖ workers (1) ‖ worker (1) ‖ sequence number (8)
//!   value    entry …
//!   entry    partition (2) ‖ sequence number ‖ unreported ‖ key ‖ delta (16) ‖ CRC32
//! ```
//!
//! Keys are big-endian. Each worker of each process writes its own [`Stream`]. The committer
//! [concatenates](Concatenation) the entries of one batch under the key of the last, which makes the
//! log cheap. Readers accept both forms.
//!
//! A key with the sequence number zero and a mask of lanes (8) is a *receipt*: the saved trees of those
//! lanes cover the stream. It lets several workers share a stream after their number has grown.

use bytes::{BufMut, Bytes, BytesMut};
use coterie_base::{Key, LANES, Partition};

use crate::codec::{DecodeError, Reader, Write, checked};
use crate::step::{Change, Space};

pub(crate) const LOG_PREFIX: &[u8] = b"changes/";
const STREAM_BYTES: usize = LOG_PREFIX.len() + 10;
/// What a key and an entry take at most, besides the record's key.
const OVERHEAD_BYTES: usize = STREAM_BYTES + 8 + 48;
/// Entries are cut from buffers of this size, so most need no allocation.
const BUFFER_BYTES: usize = 8 << 10;

/// A point in the history of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    /// Higher for every process whose commits come later in this directory.
    pub(crate) generation: u64,
    /// Counts a worker's commits of records from 1. Refused commits leave gaps.
    pub(crate) sequence: u64,
}

/// The log of one worker in one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stream {
    pub(crate) generation: u64,
    pub(crate) workers: u8,
    pub(crate) worker: u8,
}

/// What a key of the log stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slot {
    /// Entries up to this sequence number.
    Entries(u64),
    /// A receipt for these lanes.
    Receipt(u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ChangeLogEntry {
    pub(crate) partition: Partition,
    pub(crate) sequence: u64,
    /// Zero, unless the commit builds on a commit of its key whose outcome was still unknown. That commit is then at
    /// most this many sequence numbers earlier. If it was refused, `delta` is wrong.
    pub(crate) unreported: u64,
    pub(crate) key: Key,
    /// What the commit adds to the key's leaf.
    pub(crate) delta: u128,
}

/// The log entries of one batch, as one change for each stream.
#[derive(Debug, Default)]
pub struct Concatenation(Vec<(Bytes, BytesMut)>);

impl Stream {
    /// One bit for each lane that its worker owned.
    pub(crate) fn lanes(self) -> u64 {
        let lanes = (u16::from(self.worker)..LANES).step_by(self.workers.max(1).into());
        lanes.fold(0, |mask, lane| mask | 1 << lane)
    }

    pub(crate) fn position(self, sequence: u64) -> Position {
        Position { generation: self.generation, sequence }
    }

    pub(crate) fn prefix(self) -> Bytes {
        let mut out = BytesMut::new();
        self.put_prefix(&mut out);
        out.freeze()
    }

    /// A key that sorts after all of the stream's.
    pub(crate) fn end(self) -> Bytes {
        [&self.prefix()[..], &[u8::MAX; 9]].concat().into()
    }

    /// The change that stores an entry. Its bytes are split off `buffer`.
    pub(crate) fn append(self, entry: &ChangeLogEntry, buffer: &mut BytesMut) -> Change {
        let bytes = OVERHEAD_BYTES + entry.key.bytes().len();
        if buffer.capacity() < bytes {
            buffer.reserve(BUFFER_BYTES);
        }
        self.put_prefix(buffer);
        buffer.put_u64(entry.sequence);
        let key = buffer.split().freeze();
        buffer.put_u16_le(entry.partition.0);
        buffer.varint(entry.sequence);
        buffer.varint(entry.unreported);
        buffer.bytes(entry.key.bytes());
        buffer.put_u128_le(entry.delta);
        buffer.put_u32_le(crc32fast::hash(buffer));
        Change { space: Space::Meta, key, value: Some(buffer.split().freeze()) }
    }

    pub(crate) fn receipt(self, lanes: u64) -> Change {
        let key = [&self.prefix()[..], &[0; 8], &lanes.to_be_bytes()].concat().into();
        Change { space: Space::Meta, key, value: Some(Bytes::from_static(&[1])) }
    }

    /// Parses a key of the log.
    pub(crate) fn of_key(key: &[u8]) -> Option<(Self, Slot)> {
        let (generation, rest) = key.strip_prefix(LOG_PREFIX)?.split_first_chunk()?;
        let (&[workers, worker], rest) = rest.split_first_chunk()?;
        let (sequence, lanes) = rest.split_first_chunk()?;
        let slot = match u64::from_be_bytes(*sequence) {
            0 => Slot::Receipt(u64::from_be_bytes(lanes.try_into().ok()?)),
            sequence => Slot::Entries(sequence),
        };
        Some((Self { generation: u64::from_be_bytes(*generation), workers, worker }, slot))
    }

    fn put_prefix(self, out: &mut BytesMut) {
        out.put_slice(LOG_PREFIX);
        out.put_u64(self.generation);
        out.put_slice(&[self.workers, self.worker]);
    }
}

impl ChangeLogEntry {
    /// Decodes a value of the log, whose key names the sequence number `last`.
    pub(crate) fn decode_all(mut value: Bytes, last: u64) -> Result<Vec<Self>, DecodeError> {
        let mut entries = Vec::new();
        while !value.is_empty() {
            let mut r = Reader::new(value.clone());
            entries.push(Self {
                partition: Partition(r.u16()?),
                sequence: r.varint()?,
                unreported: r.varint()?,
                key: Key::new(r.bytes()?).map_err(|_| DecodeError::Malformed("key"))?,
                delta: r.u128()?,
            });
            r.u32()?;
            checked(value.split_to(value.len() - r.rest().len()))?;
        }
        // Each entry has its own checksum, so only the key reveals a value that was cut off between two entries.
        let is_complete = entries.last().is_some_and(|entry| entry.sequence == last);
        is_complete.then_some(entries).ok_or(DecodeError::Truncated)
    }
}

impl Concatenation {
    /// Whether a change stores log entries.
    pub fn accepts(change: &Change) -> bool {
        change.space == Space::Meta
            && change.value.is_some()
            && change.key.len() == STREAM_BYTES + 8
            && change.key.starts_with(LOG_PREFIX)
    }

    /// Adds a change that it [accepts](Self::accepts). Those of a stream must come in order.
    pub fn add(&mut self, change: &Change) {
        let value = change.value.as_deref().unwrap_or_default();
        let stream = &change.key[..STREAM_BYTES];
        match self.0.iter_mut().find(|(key, _)| key.starts_with(stream)) {
            Some((key, entries)) => {
                key.clone_from(&change.key);
                entries.put_slice(value);
            }
            None => self.0.push((change.key.clone(), value.into())),
        }
    }

    pub fn into_changes(self) -> impl Iterator<Item = Change> {
        let change = |(key, entries): (Bytes, BytesMut)| Change {
            space: Space::Meta,
            key,
            value: Some(entries.freeze()),
        };
        self.0.into_iter().map(change)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: Stream = Stream { generation: 7, workers: 2, worker: 1 };

    fn entry(sequence: u64) -> ChangeLogEntry {
        let key = Key::new("k").unwrap();
        ChangeLogEntry { partition: Partition(3), sequence, unreported: 1, key, delta: 5 }
    }

    fn append(stream: Stream, sequence: u64) -> Change {
        stream.append(&entry(sequence), &mut BytesMut::new())
    }

    #[test]
    fn the_format_is_fixed() {
        let Change { key, value, .. } = append(STREAM, 2);
        assert_eq!(key, &b"changes/\0\0\0\0\0\0\0\x07\x02\x01\0\0\0\0\0\0\0\x02"[..]);
        let fields = checked(value.unwrap()).unwrap();
        assert_eq!(fields, [&b"\x03\0\x02\x01\x01k\x05"[..], &[0; 15]].concat());
        assert_eq!(Stream::of_key(&key), Some((STREAM, Slot::Entries(2))));
        assert_eq!(Stream::of_key(&STREAM.receipt(10).key), Some((STREAM, Slot::Receipt(10))));
        assert_eq!(STREAM.lanes(), 0xaaaa_aaaa_aaaa_aaaa);
    }

    #[test]
    fn a_batch_has_one_change_for_each_stream_and_any_damage_to_it_is_noticed() {
        let (mut batch, other) = (Concatenation::default(), Stream { worker: 0, ..STREAM });
        for change in [append(STREAM, 1), append(other, 9), append(STREAM, 2)] {
            assert!(Concatenation::accepts(&change));
            batch.add(&change);
        }
        assert!(!Concatenation::accepts(&STREAM.receipt(1)));
        let changes: Vec<Change> = batch.into_changes().collect();
        assert_eq!(
            (&changes[0].key, &changes[1..]),
            (&append(STREAM, 2).key, &[append(other, 9)][..])
        );
        let value = changes[0].value.clone().unwrap();
        assert_eq!(ChangeLogEntry::decode_all(value.clone(), 2), Ok(vec![entry(1), entry(2)]));
        for at in 0..value.len() {
            let mut flipped = value.to_vec();
            flipped[at] ^= 1;
            assert!(
                ChangeLogEntry::decode_all(flipped.into(), 2).is_err(),
                "byte {at} was flipped"
            );
            assert!(
                ChangeLogEntry::decode_all(value.slice(..at), 2).is_err(),
                "it ends at byte {at}"
            );
        }
    }
}
