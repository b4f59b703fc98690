//! What is stored, looked at from outside: for people, and without changing anything.
//!
//! A worker's view may be ahead of the store (see `services::storage`); what is told here is what the store holds,
//! which a power cut leaves, unless durability is buffered. Damage is told, too, and starts no rebuilding: that is left to whoever reads the
//! key.

use bytes::Bytes;

use super::services::{RecordId, lost_record_marker};
use crate::base::collections::SmallSet;
use crate::base::types::{Key, NodeName, Partition};
use crate::protocol::model::record::{Record, Sealed};
use crate::protocol::ring::placement::View;
use crate::protocol::step::Space;
use crate::protocol::stored::lost::{Mark, lost_marker};

/// What is stored in one place.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "it is built only for an operator")]
pub enum StoredCopy {
    /// Nothing.
    Absent,
    /// Bytes that do not pass their checksum, or are no record.
    Damaged,
    /// A record.
    Whole(Sealed, Record),
}

/// What a node's store holds of a key.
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
    /// The hints that it keeps of the key, by the replica they are for; sorted.
    pub hints: Vec<(NodeName, StoredCopy)>,
}

/// A hint as it lies in the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredHint {
    /// The replica it is kept for.
    pub target: NodeName,
    /// What is kept; never [`StoredCopy::Absent`].
    pub copy: StoredCopy,
}

/// Looks up everything that a node's store holds of a key. `get` reads the store.
pub(crate) fn inspect<E>(
    view: &View,
    partition: Partition,
    key: &Key,
    mut get: impl FnMut(Space, &[u8]) -> Result<Option<Bytes>, E>,
) -> Result<Inspection, E> {
    let mut copy = |cell: &RecordId| {
        let stored = get(cell.space(), &cell.store_key())?;
        Ok(stored.map_or(StoredCopy::Absent, |stored| open(cell, stored)))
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
        rebuilding |= get(Space::Meta, &lost_marker(marked))?.is_some_and(|it| Mark::is_loss(&it));
    }
    let replica = view.is_replica(partition);
    Ok(Inspection { partition, home: replica, rebuilding, own, hints })
}

/// Reads an entry of [`Space::Hints`]; none if its key is no hint's.
#[must_use]
pub fn read_hint(key: &Bytes, stored: Bytes) -> Option<StoredHint> {
    let cell = RecordId::from_hint_key(key)?;
    let copy = open(&cell, stored);
    Some(StoredHint { target: cell.hint_for?, copy })
}

/// Whether an entry of the store is an intact record or hint that only a later release can read.
pub(crate) fn is_newer_entry(space: Space, key: &[u8], stored: &Bytes) -> bool {
    let key = Bytes::copy_from_slice(key);
    let cell = match space {
        Space::Records => RecordId::from_record_key(&key),
        Space::Hints => RecordId::from_hint_key(&key),
        Space::Meta | Space::Outlines => None,
    };
    cell.is_some_and(|cell| cell.holds_newer_format(stored))
}

fn open(cell: &RecordId, stored: Bytes) -> StoredCopy {
    match (Sealed::from_stored(stored.clone()), cell.open(stored)) {
        (Ok(sealed), Ok(record)) => StoredCopy::Whole(sealed, record),
        _ => StoredCopy::Damaged,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::convert::Infallible;
    use std::sync::Arc;

    use super::*;
    use crate::base::types::{Actor, Boot, ClusterId, Dot, NodeId, Stamp};
    use crate::protocol::model::record::{Content, Sibling, VersionVector};
    use crate::protocol::ring::placement::{Member, Placement};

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
                Ok::<_, Infallible>(store.get(&(space, Bytes::copy_from_slice(key))).cloned())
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
