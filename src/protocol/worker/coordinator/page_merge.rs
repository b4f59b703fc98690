//! Merges the pages that replicas have read from the same position.
//!
//! The merged page ends where the shortest unfinished page ends, so every key in it reflects all of
//! them. Copies are compared in their stored form, and only one of equal copies is decoded.

use coterie_base::{Key, NodeId, Partition};

use crate::model::{Direction, Record, Sealed};
use crate::step::MergedPage;

#[derive(Debug)]
pub struct ReplicaPage {
    /// In the order of the scan, without duplicates.
    pub entries: Vec<(Key, Sealed)>,
    pub done: bool,
    pub from: NodeId,
}

/// A copy that cannot be decoded.
#[derive(Debug, PartialEq, Eq)]
pub struct Corrupt {
    pub page: usize,
    pub key: Key,
}

/// Whether a peer's page is sorted, and is not empty unless it is the last.
pub fn is_well_formed(entries: &[(Key, Sealed)], done: bool, direction: Direction) -> bool {
    entries.is_sorted_by(|a, b| direction.order(&a.0, &b.0).is_lt())
        && (done || !entries.is_empty())
}

/// The last key that all pages cover. `None` if they all reach the end.
pub fn common_end(pages: &[ReplicaPage], direction: Direction) -> Option<&Key> {
    let unfinished = pages.iter().filter(|page| !page.done);
    let ends = unfinished.filter_map(|page| page.entries.last()).map(|last| &last.0);
    ends.min_by(|a, b| direction.order(a, b))
}

/// Merges the pages up to `end`. Calls `on_difference` for each key on which they differ.
pub fn merge_pages(
    partition: Partition,
    pages: &[ReplicaPage],
    direction: Direction,
    end: Option<&Key>,
    mut on_difference: impl FnMut(&Key),
) -> Result<MergedPage, Corrupt> {
    let longest = pages.iter().map(|page| page.entries.len()).max().unwrap_or(0);
    let mut merged = Vec::with_capacity(longest);
    let mut rest: Vec<&[(Key, Sealed)]> = pages.iter().map(|page| &page.entries[..]).collect();
    loop {
        let firsts = rest.iter().filter_map(|rest| rest.first()).map(|first| &first.0);
        let key = firsts.min_by(|a, b| direction.order(a, b));
        // Beyond `end`, some replica has not reported its keys yet, so a newer value or a tombstone could be missed.
        let Some(key) = key.filter(|key| end.is_none_or(|end| direction.order(*key, end).is_le()))
        else {
            return Ok(MergedPage { entries: merged, next: end.cloned() });
        };
        let (record, equal) = merge_copies(partition, key, &mut rest)?;
        if equal < pages.len() {
            on_difference(key);
        }
        merged.push((key.clone(), record));
    }
}

/// Takes the copies of `key` from the fronts of `rest`. Returns their merge, and how many equal the first.
fn merge_copies<'a>(
    partition: Partition,
    key: &Key,
    rest: &mut [&'a [(Key, Sealed)]],
) -> Result<(Record, usize), Corrupt> {
    let mut merged: Option<(Record, &'a Sealed, usize)> = None;
    for (page, rest) in rest.iter_mut().enumerate() {
        let Some(((_, copy), tail)) = rest.split_first().filter(|(first, _)| first.0 == *key)
        else {
            continue;
        };
        *rest = tail;
        let open = || copy.open(partition, key).map_err(|_| Corrupt { page, key: key.clone() });
        merged = Some(match merged {
            None => (open()?, copy, 1),
            Some((record, first, equal)) if first == copy => (record, first, equal + 1),
            Some((record, first, equal)) => (record.merge(&open()?), first, equal),
        });
    }
    Ok(merged.map_or_default(|(record, _, equal)| (record, equal)))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use coterie_base::{Actor, Dot, Stamp};

    use super::*;
    use crate::model::{Content, Sibling, VersionVector};

    const PARTITION: Partition = Partition(3);

    fn key(text: &'static str) -> Key {
        Key::new(text).unwrap()
    }

    fn record(actor: u64, stamp: u64) -> Record {
        let sibling = Sibling {
            dot: Dot::new(Actor(actor), Stamp(stamp)),
            content: Content::Value(Bytes::new()),
            expiry: None,
            request: None,
        };
        Record::default().write(&VersionVector::default(), sibling)
    }

    fn part(keys: &[&'static str], done: bool) -> ReplicaPage {
        let seal = |text| {
            let key = key(text);
            let sealed = record(1, 7).seal(PARTITION, &key);
            (key, sealed)
        };
        ReplicaPage { entries: keys.iter().map(|text| seal(text)).collect(), done, from: NodeId(1) }
    }

    fn merge(
        parts: &[ReplicaPage],
        direction: Direction,
    ) -> Result<(MergedPage, Vec<Key>), Corrupt> {
        let (end, mut different) = (common_end(parts, direction), Vec::new());
        let page = merge_pages(PARTITION, parts, direction, end, |it| different.push(it.clone()))?;
        Ok((page, different))
    }

    fn merged(parts: &[ReplicaPage]) -> MergedPage {
        merge(parts, Direction::Forward).unwrap().0
    }

    #[test]
    fn a_backward_page_ends_with_the_shortest_too_and_names_the_keys_that_differ() {
        let mut parts = [part(&["e", "d", "b"], false), part(&["e", "d", "c", "b", "a"], true)];
        parts[1].entries[1].1 = record(2, 9).seal(PARTITION, &key("d"));
        let (page, different) = merge(&parts, Direction::Backward).unwrap();
        let keys: Vec<&[u8]> = page.entries.iter().map(|entry| &entry.0.bytes()[..]).collect();
        assert_eq!(keys, [b"e", b"d", b"c", b"b"]);
        assert_eq!((page.next, different), (Some(key("b")), vec![key("d"), key("c")]));
    }

    #[test]
    fn a_merged_page_ends_with_the_shortest_unfinished_page() {
        let page = merged(&[part(&["a", "c"], false), part(&["a", "b", "d"], true)]);
        let keys: Vec<&[u8]> = page.entries.iter().map(|entry| &entry.0.bytes()[..]).collect();
        assert_eq!(keys, [b"a", b"b", b"c"]);
        assert_eq!(page.next, Some(key("c")));
    }

    #[test]
    fn the_last_page_has_no_next() {
        let page = merged(&[part(&["a"], true), part(&[], true)]);
        assert_eq!((page.entries.len(), page.next), (1, None));
    }

    #[test]
    fn copies_that_differ_are_merged_and_equal_ones_are_unchanged() {
        let mut other = part(&["a", "b"], true);
        other.entries[1].1 = record(2, 9).seal(PARTITION, &key("b"));
        let page = merged(&[part(&["a", "b"], true), other, part(&["b"], true)]);
        let both = record(1, 7).merge(&record(2, 9));
        assert_eq!(page.entries, [(key("a"), record(1, 7)), (key("b"), both)]);
    }

    #[test]
    fn a_corrupt_copy_is_traced_to_its_page() {
        for damaged in 0..3 {
            let mut parts = [&["a", "b"][..], &["b"], &["b", "c"]].map(|keys| part(keys, true));
            let entry = parts[damaged].entries.iter_mut().find(|entry| entry.0 == key("b"));
            let entry = entry.unwrap();
            let mut bytes = entry.1.stored().to_vec();
            *bytes.last_mut().unwrap() ^= 1;
            entry.1 = Sealed::from_stored(bytes.into()).unwrap();
            let found = merge(&parts, Direction::Forward).unwrap_err();
            assert_eq!(found, Corrupt { page: damaged, key: key("b") });
        }
    }

    #[test]
    fn a_malformed_page_is_rejected() {
        let is_well_formed =
            |part: ReplicaPage| is_well_formed(&part.entries, part.done, Direction::Forward);
        assert!(is_well_formed(part(&["a", "b"], false)) && is_well_formed(part(&[], true)));
        assert!(!is_well_formed(part(&["b", "a"], true)), "out of order");
        assert!(!is_well_formed(part(&["a", "a"], true)), "a key twice");
        assert!(!is_well_formed(part(&[], false)), "the scan would never advance");
    }
}
