//! Shows an operator what a node stores for a key, without changing anything.
//!
//! It reads the store, not the worker's memory, which may hold changes that are not committed yet. Corrupt copies are
//! reported, but only an ordinary read of the key starts their rebuild.

use bytes::Bytes;
use coterie_base::{Key, NodeName, Partition, SmallSet};

use super::services::{RecordId, lost_record_marker};
use crate::model::{Record, Sealed};
use crate::ring::View;
use crate::step::Space;
use crate::stored::lost::{LossMarker, lost_marker};

/// A stored record or hint.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "it is built only for an operator")]
pub enum StoredCopy {
    /// Nothing.
    Absent,
    /// Bytes that fail their checksum, or are not a record.
    Damaged,
    /// An intact record.
    Whole(Sealed, Record),
}

/// What a node's store holds for a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inspection {
    /// The key's partition.
    pub partition: Partition,
    /// Whether the node is one of the key's replicas.
    pub home: bool,
    /// Whether its copy was damaged and has not been merged from all other replicas since.
    pub rebuilding: bool,
    /// Its own copy.
    pub own: StoredCopy,
    /// The hints that it stores for the key, sorted by their target replica.
    pub hints: Vec<(NodeName, StoredCopy)>,
}

/// A stored hint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredHint {
    /// The replica that the hint is for.
    pub target: NodeName,
    /// The hint's record. Never [`StoredCopy::Absent`].
    pub copy: StoredCopy,
}

/// Looks up everything that a node's store holds for a key. `get` reads the store.
pub fn inspect<E>(
    view: &View,
    partition: Partition,
    key: &Key,
    mut get: impl FnMut(Space, &[u8]) -> Result<Option<Bytes>, E>,
) -> Result<Inspection, E> {
    let mut copy = |id: &RecordId| {
        let stored = get(id.space(), &id.store_key())?;
        Ok(stored.map_or(StoredCopy::Absent, |stored| open(id, stored)))
    };
    let own = copy(&RecordId::own(partition, key))?;
    let mut hints = Vec::new();
    for member in view.members() {
        let hint = copy(&RecordId::hint(member, partition, key))?;
        if hint != StoredCopy::Absent {
            hints.push((member.clone(), hint));
        }
    }
    let mut rebuilding = get(Space::Meta, &lost_record_marker(partition, key))?.is_some();
    // The marker of an ordinary partition also stands for its registers.
    for marked in SmallSet::from([partition.ordinary(), partition]) {
        rebuilding |=
            get(Space::Meta, &lost_marker(marked))?.is_some_and(|it| LossMarker::is_loss(&it));
    }
    let replica = view.is_replica(partition);
    Ok(Inspection { partition, home: replica, rebuilding, own, hints })
}

/// Reads an entry of [`Space::Hints`]. Returns `None` if its key is malformed.
#[must_use]
pub fn read_hint(key: &Bytes, stored: Bytes) -> Option<StoredHint> {
    let id = RecordId::from_hint_key(key)?;
    let copy = open(&id, stored);
    Some(StoredHint { target: id.hint_for?, copy })
}

/// Whether an entry of the store is an intact record or hint that only a later release can read.
pub fn is_newer_entry(space: Space, key: &[u8], stored: &Bytes) -> bool {
    let key = Bytes::copy_from_slice(key);
    let id = match space {
        Space::Records => RecordId::from_record_key(&key),
        Space::Hints => RecordId::from_hint_key(&key),
        Space::Meta | Space::Outlines => None,
    };
    id.is_some_and(|id| id.holds_newer_format(stored))
}

fn open(id: &RecordId, stored: Bytes) -> StoredCopy {
    match (Sealed::from_stored(stored.clone()), id.open(stored)) {
        (Ok(sealed), Ok(record)) => StoredCopy::Whole(sealed, record),
        _ => StoredCopy::Damaged,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use coterie_base::{Actor, Boot, ClusterId, Dot, NodeId, Stamp};

    use super::*;
    use crate::model::{Content, Sibling, VersionVector};
    use crate::ring::{Member, Placement};

    fn name(name: &str) -> NodeName {
        NodeName::new(name).unwrap()
    }

    fn view() -> View {
        let member = |text: &&str| Member { name: name(text), zone: String::new(), weight: 1 };
        let members = ["a", "b"].iter().map(member).collect();
        let placement = Arc::new(Placement::bootstrap(members, 2, 8));
        let ids = BTreeMap::from([(name("a"), NodeId(1)), (name("b"), NodeId(2))]);
        View::new(NodeId(1), name("a"), Boot(1), ClusterId(1), placement, ids)
    }

    #[test]
    fn own_copy_hints_damage_and_rebuilding_are_found_where_the_worker_keeps_them() {
        let (view, key) = (view(), Key::new("key").unwrap());
        let partition = key.partition(8);
        let dot = Dot::new(Actor(7), Stamp(9));
        let content = Content::Value("value".into());
        let sibling = Sibling { dot, content, expiry: None, request: None };
        let record = Record::default().write(&VersionVector::default(), sibling);
        let sealed = record.seal(partition, &key);

        let mut store: BTreeMap<(Space, Bytes), Bytes> = BTreeMap::new();
        let look = |store: &BTreeMap<(Space, Bytes), Bytes>| {
            let get = |space, key: &[u8]| {
                Ok::<_, !>(store.get(&(space, Bytes::copy_from_slice(key))).cloned())
            };
            inspect(&view, partition, &key, get).unwrap()
        };
        let nothing = look(&store);
        assert!(nothing.home && !nothing.rebuilding && nothing.hints.is_empty());
        assert_eq!(nothing.own, StoredCopy::Absent);

        let mut own = vec![0, u8::try_from(partition.0).unwrap()];
        own.extend(b"key");
        store.insert((Space::Records, own.clone().into()), sealed.stored().clone());
        let mut hint = vec![1, b'b'];
        hint.extend(&own);
        let mut damaged = sealed.stored().to_vec();
        *damaged.last_mut().unwrap() ^= 1;
        store.insert((Space::Hints, hint.clone().into()), damaged.clone().into());
        let mark = [&b"rebuilding/"[..], &own].concat();
        store.insert((Space::Meta, mark.into()), Bytes::from_static(&[1]));
        let found = look(&store);
        assert_eq!(found.own, StoredCopy::Whole(sealed, record));
        assert_eq!(found.hints, [(name("b"), StoredCopy::Damaged)]);
        assert!(found.rebuilding);
        let read = read_hint(&hint.into(), damaged.into()).unwrap();
        assert_eq!((read.target, read.copy), (name("b"), StoredCopy::Damaged));
    }
}
