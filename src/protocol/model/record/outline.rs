//! Outlines: what a store knows of a large record without loading its values.
//!
//! ```text
//!   checksum (4) ‖ 254 ‖ the record's length (4) ‖ its hash (16) ‖ its shape
//! ```
//!
//! The *shape* is the record with each value replaced by its fingerprint. It has the same dots, expiry times and
//! histories, so it decides GC and the indexes as the record would.
//!
//! Invariants:
//!
//! - A shape is never stored as a record, sent or shown.
//! - The checksum is the complement of a record's, so an outline never passes for a record.

use bytes::{BufMut as _, Bytes};
use coterie_base::{Key, Partition, RecordHash, Wall};

use super::digest::Digest;
use super::{CRC_BYTES, Content, FREED_BYTES_MIN, Fingerprint, Record, Sealed, Sibling, checksum};
use crate::codec::Reader;

/// Takes the place of a record's format byte.
const MARK: u8 = 254;

/// A record without its values.
#[derive(Clone, Debug)]
pub struct Outline {
    /// The hash of the whole record.
    pub hash: RecordHash,
    /// The length of the whole record, as it is stored.
    pub bytes: usize,
    pub shape: Record,
}

impl Outline {
    /// The encoded outline of an entry of the records, unless the entry is damaged.
    pub fn encode(position: &[u8], stored: &Bytes) -> Option<Bytes> {
        let (partition, key) = place(position)?;
        let sealed = Sealed::from_stored(stored.clone()).ok()?;
        let mut shape = sealed.open(partition, &key).ok()?;
        shape.siblings.iter_mut().for_each(replace_value);
        let mut out = vec![0; CRC_BYTES];
        out.put_u8(MARK);
        out.put_u32_le(u32::try_from(stored.len()).ok()?);
        out.put_u128_le(sealed.hash().0);
        shape.encode_into(&mut out);
        let crc = !checksum(partition, &key, &out[CRC_BYTES..]);
        out[..CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
        Some(out.into())
    }

    /// The length of the whole record, if `stored` looks like an outline.
    pub fn record_bytes(stored: &[u8]) -> Option<usize> {
        let fields = stored.get(CRC_BYTES..)?.strip_prefix(&[MARK])?;
        Some(u32::from_le_bytes(*fields.first_chunk()?) as usize)
    }

    /// Whether this release can [open](Self::open) the outline of an entry of the records.
    pub fn is_readable(position: &[u8], stored: &Bytes) -> bool {
        place(position)
            .is_some_and(|(partition, key)| Self::open(partition, &key, stored).is_some())
    }

    /// `None` unless `stored` is an intact outline of this key.
    pub fn open(partition: Partition, key: &Key, stored: &Bytes) -> Option<Self> {
        let bytes = Self::record_bytes(stored)?;
        let mut reader = Reader::new(stored.clone());
        if reader.u32().ok()? != !checksum(partition, key, &stored[CRC_BYTES..]) {
            return None;
        }
        let fields = stored.slice(CRC_BYTES + 1 + size_of::<u32>()..);
        let hash = RecordHash(u128::from_le_bytes(*fields.first_chunk()?));
        Some(Self { hash, bytes, shape: Record::decode(fields.slice(size_of::<u128>()..)).ok()? })
    }

    pub fn digest(&self) -> Digest {
        Digest::with(&self.shape, |sibling| sibling.request.map(|_| fingerprint(sibling)))
    }

    /// The record after [`Record::free_expired`], unless it keeps a value.
    pub fn freed(&self, cutoff: Wall) -> Option<Record> {
        Some(self.shape.free_with(cutoff, fingerprint)).filter(|freed| !freed.has_value())
    }

    /// Whether merging `other` into the record leaves none of the record's values.
    pub fn is_superseded_by(&self, other: &Record) -> bool {
        let mut values = self.shape.siblings.iter().filter(|it| it.value().is_some());
        let holds = |dot| other.siblings.iter().any(|it| it.dot == dot) && !other.is_freed(dot);
        values.all(|it| other.seen.covers(it.dot) && !holds(it.dot))
    }
}

fn place(position: &[u8]) -> Option<(Partition, Key)> {
    let (partition, key) = position.split_first_chunk()?;
    Some((Partition(u16::from_be_bytes(*partition)), Key::new(Bytes::copy_from_slice(key)).ok()?))
}

/// Replaces a value with its fingerprint. If the value is long enough to be freed, so is the padded replacement.
fn replace_value(sibling: &mut Sibling) {
    let Some(value) = sibling.value() else { return };
    let mut stand_in = Fingerprint::of_content(sibling).to_bytes().to_vec();
    if value.len() >= FREED_BYTES_MIN {
        stand_in.resize(FREED_BYTES_MIN, 0);
    }
    sibling.content = Content::Value(stand_in.into());
}

/// The fingerprint of a shape's sibling, as it was written.
fn fingerprint(sibling: &Sibling) -> Fingerprint {
    let stand_in = sibling.value().and_then(|value| value.first_chunk());
    stand_in.map_or_else(|| Fingerprint::of_content(sibling), |it| Fingerprint::from_bytes(*it))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::model::record::is_newer_format;
    use crate::model::record::tests::histories;

    const PARTITION: Partition = Partition(1);

    fn key() -> Key {
        Key::new("k").unwrap()
    }

    fn encoded(record: &Record) -> Bytes {
        Outline::encode(b"\0\x01k", record.seal(PARTITION, &key()).stored()).unwrap()
    }

    proptest! {
        #[test]
        fn an_outline_decides_as_its_record_does(r in histories(), now in 0..24u64) {
            let (record, now) = (r[0].merge(&r[1]), Wall(now));
            let outline = Outline::open(PARTITION, &key(), &encoded(&record)).unwrap();
            let sealed = record.seal(PARTITION, &key());
            prop_assert_eq!((outline.hash, outline.bytes), (sealed.hash(), sealed.stored().len()));
            prop_assert_eq!(outline.digest(), Digest::of(&record));
            prop_assert_eq!(outline.shape.first_freeable(), record.first_freeable());
            let freed = Some(record.free_expired(now)).filter(|it| !it.has_value());
            prop_assert_eq!(outline.freed(now), freed);
            if outline.is_superseded_by(&r[2]) {
                prop_assert_eq!(outline.shape.merge(&r[2]), record.merge(&r[2]));
            } else {
                prop_assert!(record.merge(&r[2]).shares_value_with(&record));
            }
        }

        #[test]
        fn an_outline_passes_for_no_record_and_for_no_other_outline(
            r in histories(), at: prop::sample::Index,
        ) {
            let stored = encoded(&r[0]);
            prop_assert!(Sealed::from_stored(stored.clone()).unwrap().verify(PARTITION, &key()).is_err());
            prop_assert!(!is_newer_format(PARTITION, &key(), &stored));
            prop_assert!(Outline::open(Partition(2), &key(), &stored).is_none());
            let mut flipped = stored.to_vec();
            flipped[at.index(stored.len())] ^= 1;
            prop_assert!(Outline::open(PARTITION, &key(), &flipped.into()).is_none());
        }
    }
}
