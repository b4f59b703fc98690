//! Which partitions a scan reads.
//!
//! A scan starts by reading every partition. Once a prefix turns out to be rare, the scan skips those that have no key
//! with it. One listing of names finds them, or else a probe of each window of partitions. A prefix that every partition
//! has needs neither.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use coterie_base::Partition;

/// After this many empty partitions in a row, a probe is likely to save more than it costs.
const EMPTY_IN_A_ROW: u8 = 4;
/// Partitions in one probe: 16 of each lane. With more, a slow disk would delay the progress
/// messages, and a client that stops early would waste more work.
pub(super) const WINDOW: u16 = 1024;
/// A scan of at most one in this many partitions never probes.
const SHARE_PROBED: usize = 16;

/// The partitions that a scan has yet to request.
pub(super) struct Plan {
    rest: Range<u16>,
    has_prefix: bool,
    /// Whether all but the first are known to be empty.
    is_single: bool,
    /// Stays at [`EMPTY_IN_A_ROW`] once it gets there.
    empty_in_a_row: u8,
    /// The end of the last window, and the empty partitions in it.
    probed_until: u16,
    empty: BTreeSet<Partition>,
    /// Whether to read each partition. `None` for all.
    wanted: Option<Arc<[bool]>>,
}

impl Plan {
    pub(super) fn new(partitions: Range<u16>, has_prefix: bool) -> Self {
        let (rest, empty) = (partitions, BTreeSet::new());
        Self {
            rest,
            has_prefix,
            is_single: false,
            empty_in_a_row: 0,
            probed_until: 0,
            empty,
            wanted: None,
        }
    }

    /// A scan that needs only one of the partitions.
    pub(super) fn only(partition: Partition, partitions: Range<u16>) -> Self {
        let first = if partitions.contains(&partition.0) { partition.0 } else { partitions.end };
        Self { is_single: true, ..Self::new(first..partitions.end, false) }
    }

    /// Skips the partitions that are not wanted. Reading a few costs less than probing all.
    pub(super) fn restrict(&mut self, wanted: Arc<[bool]>) {
        self.has_prefix &= wanted.iter().filter(|it| **it).count() > wanted.len() / SHARE_PROBED;
        self.wanted = Some(wanted);
    }

    /// The first partition that has been neither requested nor skipped.
    pub(super) fn position(&self) -> Partition {
        Partition(self.rest.start)
    }

    /// The next partition to read. `None` at the end, and while a probe is due.
    pub(super) fn next_read(&mut self) -> Option<Partition> {
        while self.due_probe().is_none() {
            let partition = Partition(self.rest.next()?);
            if self.is_single {
                self.rest.start = self.rest.end;
            }
            let is_wanted = self.wanted.as_ref().is_none_or(|it| it[usize::from(partition.0)]);
            if is_wanted && !self.empty.contains(&partition) {
                return Some(partition);
            }
        }
        None
    }

    /// The window that must be probed before the scan continues, if any.
    pub(super) fn due_probe(&self) -> Option<Range<u16>> {
        let Range { start, end } = self.rest;
        let is_due = self.is_sparse() && (self.probed_until..end).contains(&start);
        is_due.then(|| start..end.min(start.saturating_add(WINDOW)))
    }

    pub(super) fn has_probed(&self) -> bool {
        self.probed_until > 0
    }

    pub(super) fn note_probe(&mut self, until: u16, empty: Vec<Partition>) {
        (self.probed_until, self.empty) = (until, empty.into_iter().collect());
    }

    /// Notes whether the first page of a partition was empty.
    pub(super) fn note_read(&mut self, is_empty: bool) {
        if self.has_prefix && !self.is_sparse() {
            self.empty_in_a_row = if is_empty { self.empty_in_a_row + 1 } else { 0 };
        }
    }

    fn is_sparse(&self) -> bool {
        self.empty_in_a_row == EMPTY_IN_A_ROW
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The partitions that a scan of 4,096 reads, and its number of probes.
    fn walk(has_prefix: bool, is_occupied: impl Fn(u16) -> bool) -> (Vec<u16>, usize) {
        let (mut plan, mut read, mut probes) = (Plan::new(0..4096, has_prefix), vec![], 0);
        while plan.position() < Partition(4096) {
            if let Some(window) = plan.due_probe() {
                let empty = window.clone().filter(|&it| !is_occupied(it)).map(Partition);
                plan.note_probe(window.end, empty.collect());
                probes += 1;
            }
            if let Some(Partition(partition)) = plan.next_read() {
                plan.note_read(!is_occupied(partition));
                read.push(partition);
            }
        }
        (read, probes)
    }

    #[test]
    fn a_rare_prefix_is_read_only_where_probes_find_it() {
        let occupied = [1, 1029, 1030, 4095];
        let read = vec![0, 1, 2, 3, 4, 5, 1029, 1030, 4095];
        assert_eq!(walk(true, |it| occupied.contains(&it)), (read, 4));
    }

    #[test]
    fn a_known_partition_is_the_only_one_read_unless_the_scan_has_passed_it() {
        for (start, expected) in [(0, Some(Partition(7))), (7, Some(Partition(7))), (8, None)] {
            let mut plan = Plan::only(Partition(7), start..4096);
            assert_eq!([plan.next_read(), plan.next_read()], [expected, None]);
            assert_eq!(plan.position(), Partition(4096));
        }
    }

    #[test]
    fn a_common_prefix_and_a_full_scan_are_never_probed() {
        let all = ((0..4096).collect(), 0);
        assert_eq!(walk(true, |it| it % 4 == 0), all);
        assert_eq!(walk(false, |_| false), all);
    }
}
