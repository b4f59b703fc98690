//! Digests: records without their values.
//!
//! A write without a context supersedes every sibling. It needs their dots and histories, and the
//! fingerprints of their requests, but not their values. A digest is encoded and merged like a
//! record in which each value is its fingerprint. It is never stored or shown to a client.

use bytes::Bytes;
use coterie_base::{Key, Partition, RequestId};
use smallvec::SmallVec;

use super::history::{Fingerprint, Lineage};
use super::{Content, Record, Sealed, Sibling, VersionVector};
use crate::codec::DecodeError;

/// What a write without a context must know of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Digest(Record);

impl Digest {
    pub fn of(record: &Record) -> Self {
        Self::with(record, Fingerprint::of)
    }

    /// `identify` returns the fingerprint of a sibling that has a request ID.
    pub(super) fn with(record: &Record, identify: fn(&Sibling) -> Option<Fingerprint>) -> Self {
        let without_value = |sibling: &Sibling| {
            // The history of a freed sibling already has its fingerprint.
            let fingerprint = identify(sibling).filter(|_| !record.is_freed(sibling.dot));
            let fingerprint = fingerprint.map(|it| it.0.to_le_bytes());
            let value = fingerprint.map(|bytes| Bytes::copy_from_slice(&bytes));
            Sibling { content: value.map_or(Content::Tombstone, Content::Value), ..*sibling }
        };
        Self(Record {
            seen: record.seen.clone(),
            siblings: record.siblings.iter().map(without_value).collect(),
            histories: record.histories.clone(),
        })
    }

    pub fn seal(&self, partition: Partition, key: &Key) -> Sealed {
        self.0.seal(partition, key)
    }

    pub fn open(sealed: &Sealed, partition: Partition, key: &Key) -> Result<Self, DecodeError> {
        sealed.open(partition, key).map(Self)
    }

    pub fn seen(&self) -> &VersionVector {
        &self.0.seen
    }

    /// The digest of the merge of both records.
    pub fn merge(&self, other: &Self) -> Self {
        Self(self.0.merge(&other.0))
    }

    /// Whether merging the digested record into `record` would change nothing.
    pub fn is_within(&self, record: &Record) -> bool {
        record.contains(&self.0)
    }

    /// Whether merging `record` into the digested record would change nothing.
    pub fn contains(&self, record: &Record) -> bool {
        self.0.contains(record)
    }

    /// Whether a sibling was written by this request, or has replaced it.
    pub fn knows_request(&self, request: RequestId, value: Option<&[u8]>) -> bool {
        self.0.written_by(request).is_some()
            || self.lineage().replaced_request(Fingerprint::new(request, value)).is_some()
    }

    /// The record after a write without a context. Only `sibling` is left in it.
    pub fn overwrite(&self, read_majority: bool, sibling: Sibling) -> Record {
        let history = self.lineage().next(None, read_majority, self.seen());
        let histories = SmallVec::from([(sibling.dot, history)]);
        // Only the version vector is taken over. The digest's siblings hold fingerprints, which must never be stored.
        Record { histories, ..Record::default().write(self.seen(), sibling) }
    }

    fn lineage(&self) -> Lineage<'_> {
        Lineage { identify: stored_fingerprint, ..self.0.lineage() }
    }
}

fn stored_fingerprint(sibling: &Sibling) -> Option<Fingerprint> {
    let bytes = <[u8; 8]>::try_from(&sibling.value()?[..]).ok()?;
    Some(Fingerprint(u64::from_le_bytes(bytes)))
}

#[cfg(test)]
mod tests {
    use coterie_base::{Actor, Dot, Stamp};
    use proptest::prelude::*;

    use super::*;
    use crate::model::record::tests::histories;

    proptest! {
        #[test]
        fn a_write_over_digests_equals_a_write_over_their_records(r in histories(), checked: bool) {
            let (record, digest) = (r[0].merge(&r[1]), Digest::of(&r[0]).merge(&Digest::of(&r[1])));
            let dot = Dot::new(Actor(0), Stamp(99));
            let content = Content::Value("new".into());
            let sibling = Sibling { dot, content, expiry: None, request: Some(RequestId([9; 16])) };
            let expected = record.write_with_history(None, checked, sibling.clone());
            prop_assert_eq!(digest.overwrite(checked, sibling), expected);
            prop_assert_eq!(Digest::of(&r[1]).is_within(&r[0]), record == r[0]);
            for sibling in r.iter().flat_map(Record::siblings) {
                let Some(request) = sibling.request else { continue };
                let value = sibling.value().map(|value| &value[..]);
                let is_known = record.written_by(request).is_some()
                    || record.replaced_request(Fingerprint::new(request, value)).is_some();
                prop_assert_eq!(digest.knows_request(request, value), is_known);
            }
        }
    }
}
