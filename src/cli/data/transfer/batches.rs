//! Cuts the records of an import into batches, so that one node is a replica of all keys of each.

use coterie_base::SmallMap;

/// A batch is closed at this size, so that it usually makes one request.
const BATCH_BYTES: u64 = 768 << 10;

/// Identifies the node that a record goes to. `None` if any will do.
pub(super) type Destination = Option<usize>;

pub(super) struct Batches<T> {
    records: std::vec::IntoIter<T>,
    records_max: usize,
    /// The records that wait for more with the same destination, and their size.
    open: SmallMap<Destination, (Vec<T>, u64)>,
}

impl<T> Batches<T> {
    pub(super) fn new(records: Vec<T>, records_max: usize) -> Self {
        Self { records: records.into_iter(), records_max, open: SmallMap::new() }
    }

    /// The next batch. `describe` returns a record's destination and size. It is called late, because
    /// the ring may be known only by then.
    pub(super) fn next(&mut self, describe: impl Fn(&T) -> (Destination, u64)) -> Option<Vec<T>> {
        let filled = self.records.find_map(|record| {
            let (destination, size) = describe(&record);
            let (batch, bytes) = self.open.entry(destination).or_default();
            batch.push(record);
            *bytes += size;
            (batch.len() >= self.records_max || *bytes >= BATCH_BYTES).then_some(destination)
        });
        let destination = filled.or_else(|| self.open.keys().next().copied())?;
        self.open.remove(&destination).map(|(batch, _)| batch)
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
        let length = |bytes| Batches::new(vec![(); 9], 5).next(|()| (None, bytes)).unwrap().len();
        assert_eq!([1, 512 << 10, 2 << 20].map(length), [5, 2, 1]);
    }

    #[test]
    fn each_batch_has_one_destination_and_no_record_is_dropped() {
        let mut batches = Batches::new((0..12).collect(), 4);
        let mut next = || batches.next(|number| (Some(number % 2), 1)).unwrap();
        assert_eq!([next(), next(), next()], [vec![0, 2, 4, 6], vec![1, 3, 5, 7], vec![8, 10]]);
        assert_eq!(batches.into_rest().collect::<Vec<_>>(), [9, 11]);
    }
}
