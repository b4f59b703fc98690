//! Identifiers that services and components share.

use bytes::{BufMut, Bytes, BytesMut};
use coterie_base::{Key, NodeName, Partition};

use crate::codec::DecodeError;
pub(crate) use crate::model::stored_hash;
use crate::model::{Outline, Record, Sealed, is_newer_format};
use crate::step::Space;

/// Identifies a client request that this node coordinates or forwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(pub u64);

/// Identifies one attempt to rebuild a damaged record, or to deliver a loss notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RebuildId(pub u64);

/// Identifies the delivery of one hint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DeliveryId(pub u64);

/// How many changes the record cache had seen when a read was issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheVersion(pub u64);

/// The place of one record in the store: this node's copy of a key, or its hint for a replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RecordId {
    /// The replica that the hint is for, or `None` for this node's own copy.
    pub hint_for: Option<NodeName>,
    pub partition: Partition,
    pub key: Key,
}

impl RecordId {
    pub fn own(partition: Partition, key: &Key) -> Self {
        Self { hint_for: None, partition, key: key.clone() }
    }

    pub fn hint(target: &NodeName, partition: Partition, key: &Key) -> Self {
        Self { hint_for: Some(target.clone()), partition, key: key.clone() }
    }

    /// Parses a key of [`Space::Records`].
    pub fn from_record_key(bytes: &Bytes) -> Option<Self> {
        let partition = Partition(u16::from_be_bytes(*bytes.first_chunk()?));
        Some(Self { hint_for: None, partition, key: stored_name(bytes)? })
    }

    /// Parses a key of [`Space::Hints`].
    pub fn from_hint_key(bytes: &Bytes) -> Option<Self> {
        let name_end = 1 + usize::from(*bytes.first()?);
        let name = std::str::from_utf8(bytes.get(1..name_end)?).ok()?;
        let partition = bytes.get(name_end..name_end + 2)?;
        Some(Self {
            hint_for: Some(NodeName::new(name).ok()?),
            partition: Partition(u16::from_be_bytes([partition[0], partition[1]])),
            key: Key::new(bytes.slice(name_end + 2..)).ok()?,
        })
    }

    pub fn space(&self) -> Space {
        if self.hint_for.is_some() { Space::Hints } else { Space::Records }
    }

    /// Where to read it. Hints have no outlines.
    pub fn source(&self, needs_values: bool) -> Space {
        if self.hint_for.is_some() { Space::Hints } else { Space::of_records(needs_values) }
    }

    pub fn store_key(&self) -> Bytes {
        // With the exact capacity, `freeze` needs no second allocation.
        let prefix = self.hint_for.as_ref().map_or(0, |target| 1 + target.as_str().len());
        let mut out = BytesMut::with_capacity(prefix + 2 + self.key.bytes().len());
        if let Some(target) = &self.hint_for {
            put_hint_prefix(&mut out, target);
        }
        out.put_u16(self.partition.0);
        out.put_slice(self.key.bytes());
        out.freeze()
    }

    /// Decodes the stored bytes. An error means that the record is damaged.
    pub fn open(&self, stored: Bytes) -> Result<Record, DecodeError> {
        Sealed::from_stored(stored)?.open(self.partition, &self.key)
    }

    /// The outline that a read has returned in place of the record, if it has.
    pub fn outline(&self, stored: &Bytes) -> Option<Outline> {
        Outline::open(self.partition, &self.key, stored)
    }

    /// Whether `stored` is an intact record that only a later release can read.
    pub fn holds_newer_format(&self, stored: &Bytes) -> bool {
        is_newer_format(self.partition, &self.key, stored)
    }
}

/// Appends the prefix of all hints for `target`.
pub fn put_hint_prefix(out: &mut BytesMut, target: &NodeName) {
    #[expect(clippy::cast_possible_truncation, reason = "a name has at most 63 bytes")]
    out.put_u8(target.as_str().len() as u8);
    out.put_slice(target.as_str().as_bytes());
}

/// The client's key within a key of [`Space::Records`], which starts with the partition.
pub fn stored_name(stored_key: &Bytes) -> Option<Key> {
    Key::new(stored_key.slice(2.min(stored_key.len())..)).ok()
}
