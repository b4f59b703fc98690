//! Cuts the records of an import into batches, so that one node is a replica of all keys of each.

use crate::base::collections::SmallMap;

/// A batch is closed at this size, so that all that are in flight fit into one node's write window.
const BATCH_BYTES: u64 = 1 << 20;

/// Identifies the node that a record goes to. `None` if any will do.
pub(super) type Destination = Option<usize>;

pub(super) struct Batches<T> {
    records: std::vec::IntoIter<T>,
    /// The records that wait for more with the same destination, and their size.
    open: SmallMap<Destination, (Vec<T>, u64)>,
}

impl<T> Batches<T> {
    pub(super) fn new(records: Vec<T>) -> Self {
        Self { records: records.into_iter(), open: SmallMap::new() }
    }

    /// The next batch of up to `most` records, and fewer if they are large. `describe` returns a
    /// record's destination and size. It is called late, because the ring may be known only by then.
    pub(super) fn next(
        &mut self,
        most: usize,
        describe: impl Fn(&T) -> (Destination, u64),
    ) -> Option<Vec<T>> {
        let filled = self.records.find_map(|record| {
            let (destination, size) = describe(&record);
            let (batch, bytes) = self.open.entry(destination).or_default();
            batch.push(record);
            *bytes += size;
            (batch.len() >= most || *bytes >= BATCH_BYTES).then_some(destination)
        });
        let destination = filled.or_else(|| self.open.keys().next().copied())?;
        let (mut batch, _) = self.open.remove(&destination)?;
        // The limit may have fallen while the batch was open.
        let rest = batch.split_off(batch.len().min(most));
        if !rest.is_empty() {
            let bytes = rest.iter().map(|record| describe(record).1).sum();
            self.open.insert(destination, (rest, bytes));
        }
        Some(batch)
    }

    /// The records that are in no batch yet.
    pub(super) fn into_rest(self) -> impl Iterator<Item = T> {
        self.records.chain(self.open.into_values().flat_map(|(records, _)| records))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_ends_at_its_number_of_records_or_at_its_size() {
        let length = |bytes| Batches::new(vec![(); 9]).next(5, |()| (None, bytes)).unwrap().len();
        assert_eq!([1, 512 << 10, 2 << 20].map(length), [5, 2, 1]);
    }

    #[test]
    fn each_batch_has_one_destination_and_no_record_is_dropped() {
        let mut batches = Batches::new((0..12).collect());
        let mut next = |most| batches.next(most, |number| (Some(number % 2), 1)).unwrap();
        assert_eq!([next(4), next(2), next(2)], [vec![0, 2, 4, 6], vec![1, 3], vec![5, 7]]);
        assert_eq!(batches.into_rest().collect::<Vec<_>>(), [10, 11, 8, 9]);
    }
}
