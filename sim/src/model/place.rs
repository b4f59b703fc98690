//! Where a record is stored.

use bytes::Bytes;
use coterie_base::{Key, NodeName, Partition};
use coterie_protocol::model::{Record, Sealed};
use coterie_protocol::step::Space;

/// Where a record is stored, from its key in the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) hint_for: Option<NodeName>,
    pub(crate) partition: Partition,
    pub(crate) key: Key,
}

impl Place {
    /// Reads a key of the store; none if it is not one of a record.
    pub(crate) fn of(space: Space, stored: &Bytes) -> Option<Self> {
        let (hint_for, rest) = match space {
            Space::Meta => return None,
            Space::Records | Space::Outlines => (None, stored.clone()),
            Space::Hints => {
                let end = 1 + usize::from(*stored.first()?);
                let name = std::str::from_utf8(stored.get(1..end)?).ok()?;
                (Some(NodeName::new(name).ok()?), stored.slice(end..))
            }
        };
        let partition = Partition(u16::from_be_bytes([*rest.first()?, *rest.get(1)?]));
        Some(Self { hint_for, partition, key: Key::new(rest.slice(2..)).ok()? })
    }

    /// The inverse of [`Place::of`].
    pub(crate) fn stored_key(&self) -> Bytes {
        let mut stored = Vec::with_capacity(80);
        if let Some(target) = &self.hint_for {
            stored.push(u8::try_from(target.as_str().len()).expect("node names are short"));
            stored.extend_from_slice(target.as_str().as_bytes());
        }
        stored.extend_from_slice(&self.partition.0.to_be_bytes());
        stored.extend_from_slice(self.key.bytes());
        stored.into()
    }

    /// The same key, as a replica's own record.
    pub(crate) fn own(&self) -> Self {
        Self { hint_for: None, ..self.clone() }
    }

    /// The record in a stored value, if it is sound.
    pub(crate) fn open(&self, stored: &Bytes) -> Option<Record> {
        Sealed::from_stored(stored.clone()).ok()?.open(self.partition, &self.key).ok()
    }
}
