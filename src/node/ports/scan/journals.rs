//! Has the cluster replay the journal of a register partition before a scan reads the partition.
//!
//! Takeovers are lazy. If a proposer dies between committing a transaction and applying it, an idle
//! partition stays half applied. A request for one of the journal's registers starts the takeover, and is
//! answered only after the replay.
//!
//! The journal is read before the registers, because a replay in between would clear it and leave no sign
//! that they were half applied. A long scan probes for journals, so that it reads only those that exist.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use coterie_base::Partition;
use coterie_protocol::model::register::{
    Ballot, Journal, JournalMark, Operation, RegisterKey, Request,
};
use coterie_protocol::model::{Failure, Reason, Record, ScanFilter, ScanQuery};
use tokio_util::sync::CancellationToken;

use super::error::ScanError;
use super::plan::WINDOW;
use crate::ports::node::DataPath;

/// Reading this many journals costs about as much as a probe, which a short scan thus avoids.
const READS_BEFORE_PROBE: usize = 64;
/// Ample for an empty journal. Replicas leave out the value of a larger one, unless it is needed.
const EMPTY_BYTES_MAX: u32 = 512;

/// Which journals a scan has to read.
#[derive(Default)]
pub(super) struct Journals {
    reads: usize,
    /// The end of the last window, and the partitions in it that have no journal.
    probed_until: u16,
    absent: BTreeSet<Partition>,
}

impl Journals {
    /// The window to probe, if any, given the partitions that the scan has yet to request.
    pub(super) fn due_probe(&self, rest: Range<u16>) -> Option<Range<u16>> {
        let Range { start, end } = rest;
        let is_due = self.reads >= READS_BEFORE_PROBE && (self.probed_until..end).contains(&start);
        is_due.then(|| start..end.min(start.saturating_add(WINDOW)))
    }

    pub(super) fn note_probe(&mut self, until: u16, absent: Vec<Partition>) {
        self.probed_until = until;
        self.absent = absent.into_iter().collect();
    }

    /// Whether to read the journal of a partition that the scan is about to request.
    pub(super) fn take_read(&mut self, partition: Partition) -> bool {
        let is_needed = !self.absent.contains(&partition);
        self.reads += usize::from(is_needed);
        is_needed
    }
}

/// The present journal in the partition of `page`.
pub(super) async fn mark(
    backend: &impl DataPath,
    page: &ScanQuery,
    timeout: Duration,
) -> JournalMark {
    let journal = read(backend, page, Some(EMPTY_BYTES_MAX), timeout).await;
    journal.map_or(JournalMark::Busy, |it| JournalMark::of(&it))
}

/// Returns once no transaction that was committed earlier is half applied in the partition of `page`.
///
/// A journal can have several MiB, so its entries are read only once the fetch is `due`.
pub(super) async fn replay(
    backend: &impl DataPath,
    page: &ScanQuery,
    timeout: Duration,
    due: &CancellationToken,
) -> Result<JournalMark, ScanError> {
    let was_due = due.is_cancelled();
    let unread = |failure: Failure| ScanError::unread(backend, &failure);
    // A fetch is due once the scan is about to need it. A read that fails before then is repeated when it is.
    match read(backend, page, Some(EMPTY_BYTES_MAX), timeout).await.map(|it| JournalMark::of(&it)) {
        Ok(empty @ JournalMark::Empty(_)) => return Ok(empty),
        Err(failure) if was_due => return Err(unread(failure)),
        Ok(JournalMark::Busy) | Err(_) => due.cancelled().await,
    }
    let record = read(backend, page, None, timeout).await.map_err(unread)?;
    let journal =
        Journal::of(&record).map_err(|_| ScanError::defect("a journal cannot be decoded"))?;
    // One replay covers all entries.
    let Some((key, _)) = journal.entries.into_iter().next() else {
        return Ok(JournalMark::of(&record));
    };
    // Unlike a Get, a fence works on every type, and returns no value.
    let fence = Request::new(key, Operation::Fence(Ballot::default()));
    let results = backend.registers(vec![(fence, None)], timeout).await;
    let finished = results.into_iter().try_for_each(|result| result.map(drop));
    finished.map_err(|error| ScanError::of_proposer(error, "a transaction to finish"))?;
    // The journal's state after the replay was not read. `Busy` makes the scan assume that transactions have run.
    Ok(JournalMark::Busy)
}

/// The newest journal of R replicas. The default record stands for none.
async fn read(
    backend: &impl DataPath,
    page: &ScanQuery,
    omit_values_above: Option<u32>,
    timeout: Duration,
) -> Result<Record, Failure> {
    let filter = ScanFilter { prefix: prefix(), omit_values_above };
    let query = ScanQuery { after: Bytes::new(), bytes_max: EMPTY_BYTES_MAX, filter, ..*page };
    let (page, agreement) = backend.scan(query, timeout).await?;
    if !agreement.is_complete() {
        return Err(Failure::before(Reason::QuorumNotReached));
    }
    let journal = page.entries.into_iter().find(|(key, _)| RegisterKey::is_journal(key));
    Ok(journal.map_or_default(|(_, record)| record))
}

/// Selects only the journal.
pub(super) fn prefix() -> Bytes {
    RegisterKey::journal().stored().bytes().clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The journals that a scan of the first `partitions` reads, and its number of probes.
    fn walk(partitions: u16, has_journal: impl Fn(u16) -> bool) -> (Vec<u16>, usize) {
        let mut journals = Journals::default();
        let mut read = Vec::new();
        let mut probes = 0;
        for partition in 0..partitions {
            if let Some(window) = journals.due_probe(partition..partitions) {
                let absent = window.clone().filter(|&it| !has_journal(it)).map(Partition);
                journals.note_probe(window.end, absent.collect());
                probes += 1;
            }
            read.extend(journals.take_read(Partition(partition)).then_some(partition));
        }
        (read, probes)
    }

    #[test]
    fn a_short_scan_reads_every_journal_and_a_long_one_only_those_that_probes_find() {
        assert_eq!(walk(64, |_| false), ((0..64).collect(), 0));
        let present = [64, 1088, 4095];
        assert_eq!(walk(4096, |it| present.contains(&it)), ((0..64).chain(present).collect(), 4));
    }
}
