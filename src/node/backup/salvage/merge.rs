//! Merges the copies of one partition, key by key.

use std::collections::BTreeMap;

use coterie_base::{Key, Partition};
use coterie_protocol::model::rounds::{Ghosts, PastCut};
use coterie_protocol::model::{Record, Sealed};

use super::source::Records;

/// The merged records of a partition, in key order.
pub(super) struct Merge<'a> {
    partition: Partition,
    /// Each copy, with its next record.
    copies: Vec<(Records<'a>, Option<(Key, Sealed)>)>,
    /// The writes that tombstone GC has removed the successors of. They must not come back.
    ghosts: BTreeMap<Key, Vec<Ghosts>>,
}

impl<'a> Merge<'a> {
    pub(super) fn new(
        partition: Partition,
        copies: impl Iterator<Item = Records<'a>>,
        cuts: impl Iterator<Item = PastCut>,
    ) -> Self {
        let copies = copies.map(|mut records| {
            let first = records.next();
            (records, first)
        });
        let mut ghosts = BTreeMap::<Key, Vec<Ghosts>>::new();
        for (key, of_key) in cuts.flat_map(|cut| cut.0) {
            ghosts.entry(key).or_default().push(of_key);
        }
        Self { partition, copies: copies.collect(), ghosts }
    }

    /// For each copy, whether it was damaged.
    pub(super) fn damage(&self) -> impl Iterator<Item = bool> {
        self.copies.iter().map(|(records, _)| records.is_damaged())
    }
}

impl Iterator for Merge<'_> {
    type Item = (Key, Record);

    fn next(&mut self) -> Option<Self::Item> {
        let heads = self.copies.iter().filter_map(|(_, head)| head.as_ref());
        let key = heads.map(|(key, _)| key).min()?.clone();
        let (mut merged, mut previous) = (Record::default(), None);
        for (records, head) in &mut self.copies {
            let Some((_, sealed)) = head.take_if(|(other, _)| *other == key) else { continue };
            *head = records.next();
            // Replicas usually hold identical bytes.
            if previous.as_ref() == Some(&sealed) {
                continue;
            }
            // The first readable record needs no merge. Each readable one becomes `previous`.
            match sealed.open(self.partition, &key) {
                Ok(record) if previous.replace(sealed).is_none() => merged = record,
                Ok(record) => merged = merged.merge(&record),
                Err(_) => records.corrupt += 1,
            }
        }
        let ghosts = self.ghosts.get(&key).into_iter().flatten();
        let record = ghosts.fold(merged, |record, ghosts| ghosts.dropped_from(&record));
        Some((key, record))
    }
}
