//! Reads the pages of a scan, for gRPC and Redis clients alike.
//!
//! The first pages of the next few partitions are requested ahead. A scan with a prefix skips the
//! partitions that its [`Plan`] finds empty.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::expired;
use super::plan::Plan;
use crate::api::backend::Backend;
use crate::api::error;
use crate::protocol::op::{Action, Failure, Reason};
use crate::protocol::quorum::Consistency;
use crate::protocol::record::Record;
use crate::protocol::scan::{ProbeQuery, ScanFilter, ScanQuery};
use crate::protocol::step::MergedPage;
use crate::types::{KEY_BYTES_MAX, Key, Partition, Wall};

/// Partitions that are read at a time. It bounds the pages that a scan holds.
const AHEAD: usize = 8;
/// About how many bytes of records a page has.
const PAGE_BYTES: u32 = 256 << 10;
/// A keys-only scan gets smaller records whole: encoding them again would cost more than sending them.
const SMALL_RECORD_BYTES: u32 = 512;

/// A page, and whether R replicas contributed to it.
type Read = Result<(MergedPage, bool), Failure>;

/// What a scan reads.
#[derive(Clone)]
pub(crate) struct Selection {
    pub(crate) registers: bool,
    /// A prefix of the stored keys. A register's stored key starts with its database.
    pub(crate) prefix: Bytes,
    /// If false, large values are left out.
    pub(crate) values: bool,
    pub(crate) consistency: Consistency,
    /// Whether a partition with too few replicas is a [`Gap`] instead of an error.
    pub(crate) partial: bool,
    pub(crate) order: Order,
    /// For each page.
    pub(crate) timeout: Duration,
    /// The number of partitions in the ring.
    pub(crate) partitions: u16,
}

/// The order in which a scan returns its pages.
#[derive(Clone, Copy)]
pub(crate) enum Order {
    /// By partition and key, so that the scan can be resumed after any page.
    Sorted,
    /// Several partitions take turns, which is faster if they have many pages. [`Pager::position`] is
    /// valid only at the end.
    Interleaved,
}

/// Where a scan continues.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) partition: Partition,
    /// Empty at the start of the partition.
    pub(crate) after: Bytes,
}

/// Some records of one partition, which may be none. All have the prefix, and no register has expired.
pub(crate) struct Page {
    pub(crate) partition: Partition,
    pub(crate) entries: Vec<(Key, Record)>,
    pub(crate) gap: Option<Gap>,
}

/// What a partial scan could not read.
pub(crate) enum Gap {
    /// Too few replicas served the page, or none served the rest of the partition.
    Incomplete,
    /// No replica served the partition.
    Missing,
}

/// A scan in progress. Dropping it cancels its reads.
pub(crate) struct Pager<B> {
    backend: B,
    selection: Selection,
    plan: Plan,
    position: Position,
    /// The requested pages, at most one of each partition.
    ahead: VecDeque<(Position, AbortOnDropHandle<Read>)>,
    /// The scan ends before this partition.
    end: Partition,
}

impl Position {
    pub(crate) fn start_of(partition: Partition) -> Self {
        Self { partition, after: Bytes::new() }
    }
}

impl<B: Backend> Pager<B> {
    pub(crate) fn new(backend: B, selection: Selection, position: Position) -> Self {
        let (end, ahead) = (Partition(selection.partitions), VecDeque::new());
        let plan = Plan::new(position.partition.0..end.0, !selection.prefix.is_empty());
        Self { backend, selection, plan, position, ahead, end }
    }

    /// The position after the last page.
    pub(crate) fn position(&self) -> &Position {
        &self.position
    }

    /// Ends the scan after the partitions that it has already requested, so that no read is wasted.
    pub(crate) fn wind_down(&mut self) {
        self.end = self.plan.position();
    }

    /// The next page, or `None` at the end. After an error, only [`Self::position`] is valid.
    pub(crate) async fn next(&mut self) -> Result<Option<Page>, Status> {
        if self.ahead.is_empty() && self.plan.position() >= self.end {
            return Ok(None);
        }
        let partition = self.position.partition;
        self.read_ahead().await;
        self.move_to_next_page();
        let Some((at, read)) = self.ahead.pop_front() else {
            // A whole window was empty. The caller gets its turn before the next probe.
            return Ok(Some(Page { partition, entries: vec![], gap: None }));
        };
        let read = read.await.map_err(|_| error::defect("a scan page was never completed"))?;
        if at.after.is_empty() {
            self.plan.note_read(read.as_ref().is_ok_and(|(page, _)| page.entries.is_empty()));
        }
        self.advance(at, read).map(Some)
    }

    async fn read_ahead(&mut self) {
        if let Some(window) = self.plan.due_probe().filter(|_| self.ahead.is_empty()) {
            let empty = self.probe(window.clone()).await;
            self.plan.note_probe(window.end, empty);
        }
        while self.ahead.len() < AHEAD
            && self.plan.position() < self.end
            && let Some(partition) = self.plan.next_read()
        {
            let is_resumed = partition == self.position.partition;
            let after = if is_resumed { self.position.after.clone() } else { Bytes::new() };
            self.ahead.push_back(self.request(Position { partition, after }));
        }
    }

    fn move_to_next_page(&mut self) {
        self.position = match self.ahead.front() {
            Some((next, _)) => next.clone(),
            None => Position::start_of(self.plan.position()),
        };
    }

    /// Moves past the page at `at`, and requests the next one of its partition.
    fn advance(&mut self, at: Position, read: Read) -> Result<Page, Status> {
        let Selection { prefix, partial, order, .. } = &self.selection;
        let (MergedPage { mut entries, next }, gap) = match read {
            Ok((page, is_complete)) => (page, (!is_complete).then_some(Gap::Incomplete)),
            Err(failure) if *partial && failure.reason == Reason::QuorumNotReached => {
                let gap = if at.after.is_empty() { Gap::Missing } else { Gap::Incomplete };
                (MergedPage::default(), Some(gap))
            }
            Err(failure) => return Err(refused(&self.backend, &failure)),
        };
        entries.retain(|(key, _)| key.bytes().starts_with(prefix));
        if let Some(after) = next_page(next, &at.after, prefix)? {
            let next = self.request(Position { partition: at.partition, after });
            match order {
                Order::Sorted => self.ahead.push_front(next),
                Order::Interleaved => self.ahead.push_back(next),
            }
        }
        self.move_to_next_page();
        Ok(Page { partition: at.partition, entries, gap })
    }

    /// The partitions of a window that have no key with the prefix.
    async fn probe(&self, window: Range<u16>) -> Vec<Partition> {
        let Selection { prefix, consistency, timeout, .. } = self.selection.clone();
        let [start, end] = [window.start, window.end].map(|it| self.stored(Partition(it)).0);
        let query = ProbeQuery { partitions: start..end, prefix, consistency };
        // Most of the time is left for reading the partitions that the probe could not decide.
        let empty = self.backend.empty_partitions(query, timeout / 4).await;
        empty.into_iter().map(Partition::ordinary).collect()
    }

    fn request(&self, at: Position) -> (Position, AbortOnDropHandle<Read>) {
        let Selection { registers, prefix, values, consistency, partial, timeout, .. } =
            self.selection.clone();
        let query = ScanQuery {
            partition: self.stored(at.partition),
            // For replicas that do not apply the filter.
            after: just_before(&prefix).max(at.after.clone()),
            bytes_max: PAGE_BYTES,
            consistency,
            partial,
            filter: ScanFilter {
                prefix,
                omit_values_above: (!values).then_some(SMALL_RECORD_BYTES),
            },
        };
        let backend = self.backend.clone();
        let read = tokio::spawn(async move {
            let (mut page, is_complete) = backend.scan_filtered(query, timeout).await?;
            if registers {
                // A proposer needs a majority, which other scans must not wait for.
                let has_majority = is_complete && consistency != Consistency::One;
                let patience = if has_majority { timeout / 2 } else { Duration::ZERO };
                let now = expiry_time(&backend, partial);
                expired::remove(&backend, &mut page.entries, now, patience).await;
            }
            Ok((page, is_complete))
        });
        (at, AbortOnDropHandle::new(read))
    }

    fn stored(&self, partition: Partition) -> Partition {
        if self.selection.registers { partition.registers() } else { partition }
    }
}

/// The time by which a scan counts values as expired.
pub(super) fn expiry_time(backend: &impl Backend, is_partial: bool) -> Wall {
    match backend.expiry_time() {
        // A lone survivor has nobody to verify its clock with.
        Wall(0) if is_partial => backend.cluster_time(),
        now => now,
    }
}

/// Where the next page of a partition starts, given the `next` of the page that followed `after`.
/// `None` if the partition has no further key with the prefix.
fn next_page(next: Option<Key>, after: &[u8], prefix: &[u8]) -> Result<Option<Bytes>, Status> {
    let Some(next) = next.map(|next| next.bytes().clone()) else { return Ok(None) };
    if *next <= *after {
        return Err(error::defect("a scan page made no progress"));
    }
    Ok((*next < *prefix || next.starts_with(prefix)).then_some(next))
}

/// A position before every key with `prefix`, and after nearly all smaller keys.
fn just_before(prefix: &[u8]) -> Bytes {
    let mut position = prefix.to_vec();
    if let Some(smaller) = position.pop().and_then(|last| last.checked_sub(1)) {
        position.push(smaller);
        position.resize((position.len() + 8).min(KEY_BYTES_MAX), 0xff);
    }
    position.into()
}

/// Why there is no page. A walk begins only where the cluster is known: a worker that then speaks of none does not serve yet, or
/// no longer.
fn refused(backend: &impl Backend, failure: &Failure) -> Status {
    if failure.reason != Reason::NotFounded {
        return error::failed(failure, &Action::Get);
    }
    let because = backend.status().not_ready;
    error::not_serving(because.as_deref().unwrap_or("it is starting or stopping"))
}
