//! Listings: the names of a range of keys, in key order, across all partitions.
//!
//! Each node reads the range from its name index, and says for which partitions the index is complete. If the merge of
//! R replicas has a live key, one of them lists it, so the union of their names misses no key. The union can include
//! deleted keys, so only a read of a key decides.

use coterie_base::{ColdSort as _, Key, Partition};

use super::quorum::Consistency;
use super::record::Record;
use super::register::RegisterKey;
use super::scan::RangeScan;

/// A request for the first names of a range.
#[derive(Clone, Debug)]
pub struct NameQuery {
    /// The key space.
    pub registers: bool,
    /// The range of stored keys, and how much of it each node reads.
    pub scan: RangeScan,
    /// R.
    pub consistency: Consistency,
}

/// A key that may be live.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    pub key: Key,
    pub partition: Partition,
}

/// The first names of a range, in the range's direction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NamePage {
    pub names: Vec<Name>,
    /// The last key that the page covers, or `None` if it covers the whole range.
    pub end: Option<Key>,
}

/// A page that is complete for some partitions, and says nothing about the others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    pub page: NamePage,
    pub covered: PartitionSet,
}

/// Partitions of one key space, as a bitmap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionSet(pub Vec<u8>);

/// Whether a record's key belongs in the name index. Deleted keys do not, because they would slow listings.
///
/// A deleted register with a hash tag stays listed. A half-applied transaction may have deleted it and not yet
/// created another, and a scan must not take that partition for empty.
pub fn is_listed(partition: Partition, key: &Key, record: &Record) -> bool {
    let has_value = record.has_value();
    if !partition.holds_registers() {
        return has_value;
    }
    let register = RegisterKey::from_stored(key.clone());
    register.is_some_and(|it| has_value || (!record.is_empty() && it.tag().is_some()))
}

impl NamePage {
    /// The union of pages of the same range. It ends where the shortest ends, or at the range's `count_max`.
    pub fn merge<'a>(pages: impl Iterator<Item = &'a Self> + Clone, scan: &RangeScan) -> Self {
        let order = |a: &Key, b: &Key| scan.direction.order(a, b);
        // Beyond the shortest page, that node's names are unknown, and the union could miss a key.
        let end = pages.clone().filter_map(|page| page.end.as_ref()).min_by(|a, b| order(a, b));
        let is_covered = |name: &&Name| end.is_none_or(|end| order(&name.key, end).is_le());
        let mut names: Vec<&Name> =
            pages.flat_map(|page| page.names.iter().take_while(is_covered)).collect();
        names.cold_sort_by(|a, b| order(&a.key, &b.key));
        names.dedup();
        let count = (scan.count_max as usize).max(1);
        let end = if names.len() > count { Some(&names[count - 1].key) } else { end };
        Self { names: names.into_iter().take(count).cloned().collect(), end: end.cloned() }
    }
}

impl Listing {
    /// Adds the listing of other partitions.
    pub fn absorb(&mut self, other: &Self, scan: &RangeScan) {
        self.page = NamePage::merge([&self.page, &other.page].into_iter(), scan);
        self.covered.add_all(&other.covered);
    }
}

impl PartitionSet {
    pub fn contains(&self, partition: Partition) -> bool {
        let (at, bit) = Self::place(partition);
        self.0.get(at).is_some_and(|byte| byte & bit != 0)
    }

    pub fn insert(&mut self, partition: Partition) {
        let (at, bit) = Self::place(partition);
        if self.0.len() <= at {
            self.0.resize(at + 1, 0);
        }
        self.0[at] |= bit;
    }

    pub fn remove(&mut self, partition: Partition) {
        let (at, bit) = Self::place(partition);
        self.0.get_mut(at).into_iter().for_each(|byte| *byte &= !bit);
    }

    pub fn add_all(&mut self, other: &Self) {
        self.0.resize(self.0.len().max(other.0.len()), 0);
        self.0.iter_mut().zip(&other.0).for_each(|(own, other)| *own |= other);
    }

    pub fn keep_only(&mut self, other: &Self) {
        self.0.truncate(other.0.len());
        self.0.iter_mut().zip(&other.0).for_each(|(own, other)| *own &= other);
    }

    /// Its members, by their ordinary numbers.
    pub fn iter(&self) -> impl Iterator<Item = Partition> {
        let all = (0..=u16::MAX).take(8 * self.0.len()).map(Partition);
        all.filter(|&partition| self.contains(partition))
    }

    fn place(partition: Partition) -> (usize, u8) {
        let number = usize::from(partition.ordinary().0);
        (number / 8, 1 << (number % 8))
    }
}

impl FromIterator<Partition> for PartitionSet {
    fn from_iter<T: IntoIterator<Item = Partition>>(partitions: T) -> Self {
        let mut set = Self::default();
        partitions.into_iter().for_each(|partition| set.insert(partition));
        set
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;
    use crate::model::scan::Direction;

    fn page_of(keys: &BTreeSet<u8>, scan: &RangeScan, count_max: u32) -> NamePage {
        let entries = keys.iter().map(|key| (vec![*key].into(), <_>::default()));
        let inside = entries.filter(|(key, _)| scan.keys.contains(key));
        let page = RangeScan { count_max, ..scan.clone() }.page_of(inside);
        let name = |(key, _)| Name { key: Key::new(key).unwrap(), partition: Partition(0) };
        let names: Vec<Name> = page.entries.into_iter().map(name).collect();
        NamePage { end: names.last().filter(|_| !page.done).map(|it| it.key.clone()), names }
    }

    proptest! {
        #[test]
        fn merged_pages_list_the_union_once_and_in_order(
            nodes in vec((btree_set(0..40u8, 0..20), 1..6u32), 1..5),
            count_max in 1..8u32,
            is_backward: bool,
        ) {
            let direction = if is_backward { Direction::Backward } else { Direction::Forward };
            let keys = vec![5].into()..vec![35].into();
            let mut scan = RangeScan { keys, direction, count_max, bytes_max: u32::MAX };
            let mut listed = Vec::new();
            loop {
                let pages: Vec<_> = nodes.iter().map(|it| page_of(&it.0, &scan, it.1)).collect();
                let page = NamePage::merge(pages.iter(), &scan);
                prop_assert!(page.names.len() <= count_max as usize);
                listed.extend(page.names.iter().map(|it| it.key.bytes()[0]));
                let Some(end) = page.end else { break };
                scan.skip_through(&end);
            }
            if is_backward {
                listed.reverse();
            }
            let all: BTreeSet<u8> = nodes.iter().flat_map(|it| it.0.range(5..35)).copied().collect();
            prop_assert_eq!(listed, Vec::from_iter(all));
        }
    }
}
