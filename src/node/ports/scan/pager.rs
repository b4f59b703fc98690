//! Reads a scan partition by partition, for gRPC and Redis clients alike.
//!
//! The next few partitions are requested ahead, and many more if they are tiny, or their replicas distant. A scan with
//! a prefix skips the partitions that its [`Plan`] finds empty.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coterie_base::{Key, Partition, register_item};
use coterie_protocol::model::register::{JournalMark, RegisterKey, is_one_instant};
use coterie_protocol::model::{
    Agreement, Consistency, Direction, Listing, NameQuery, PartitionSet, ProbeQuery, RangeScan,
    Reason, Record, ScanFilter, ScanQuery, bound_of, just_before, with_prefix,
};
use coterie_protocol::step::MergedPage;
use coterie_protocol::window::CongestionWindow;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::error::ScanError;
use super::expired;
use super::fetch::{Facts, Fetched, PAGE_BYTES, Read, fetch, next_page};
use super::journals::{self, Journals};
use super::plan::Plan;
use crate::ports::admission::memory::{Charge, Need};
use crate::ports::node::DataPath;

/// The fetches that are *due* at a time. Only those may read a page that has no bound on its size.
const AHEAD: usize = 8;
/// What each of them is charged, except the first: a page that ends with a value of the default limit.
const DUE_BYTES: usize = PAGE_BYTES as usize + (1 << 20);
/// All fetches of a scan with distant replicas.
const AHEAD_MAX: usize = 256;
/// Partitions below this size cost mostly messages and wake-ups, which this many more fetches share.
const TINY_BYTES: u32 = 4 << 10;
const TINY_EXTRA: usize = 56;
/// A fetch reserves twice the recent peak, within these bounds.
const RESERVED_BYTES_MIN: u32 = 16 << 10;
const RESERVED_BYTES_MAX: u32 = 4 << 20;
/// The peak loses this part with each fetch, so that one huge record narrows a scan only briefly.
const PEAK_DECAY: u32 = 32;
/// With more names than this, a listing would cost more than probes.
const LISTED_MAX: u32 = 8192;
/// A keys-only scan gets smaller records whole: encoding them again would cost more than sending them.
const SMALL_RECORD_BYTES: u32 = 512;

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
    /// If given, only the partitions that it marks are read.
    pub(crate) within: Option<Arc<[bool]>>,
}

/// The order in which a scan returns its pages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    /// By partition and key, so that the scan can be resumed after any page.
    Sorted,
    /// Several partitions take turns, which is faster if they have many pages. [`Pager::position`] is
    /// valid only at the end.
    Interleaved,
}

/// Where a scan continues.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) partition: Partition,
    /// Empty at the start of the partition.
    pub(crate) after: Bytes,
}

/// Some records of one partition, which may be none. All have the prefix. No register has expired, unless
/// the page was read for a snapshot.
pub(crate) struct Page {
    pub(crate) partition: Partition,
    pub(crate) entries: Vec<(Key, Record)>,
    pub(crate) gap: Option<Gap>,
    pub(super) facts: Facts,
}

/// What a fetch does about its partition's journal.
#[derive(Clone, Copy)]
enum Before {
    Ignore,
    Replay,
    /// It was like this before the fetch began.
    Known(JournalMark),
    /// A snapshot makes it irrelevant. The pages keep their deleted and expired registers.
    Snapshot,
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
    /// `None` if the scan reads registers as they are stored.
    journals: Option<Journals>,
    position: Position,
    /// The partition that is read in a snapshot.
    held: Option<Partition>,
    /// The pages from `position` on that have arrived.
    current: Fetched,
    /// At most one for each partition.
    ahead: VecDeque<Fetch>,
    /// Adds fetches to cover the round trip to distant replicas. A probe's *window* is instead a range of partitions.
    window: CongestionWindow,
    /// The size of the largest recent fetch.
    peak_bytes: u32,
    /// The scan ends before this partition.
    end: Partition,
}

struct Fetch {
    at: Position,
    due: CancellationToken,
    /// For the page that it may read beyond its reservation.
    room: Option<Charge>,
    task: AbortOnDropHandle<Result<Fetched, ScanError>>,
}

impl Selection {
    /// The partition of its key space.
    pub(super) fn stored(&self, partition: Partition) -> Partition {
        if self.registers { partition.registers() } else { partition }
    }

    /// Registers with the same hash tag share a partition.
    pub(super) fn only_partition(&self) -> Option<Partition> {
        let name = self.prefix.get(1..).filter(|_| self.registers)?;
        RegisterKey::only_partition(name, self.partitions).map(Partition::ordinary)
    }
}

impl Position {
    pub(crate) fn start_of(partition: Partition) -> Self {
        Self { partition, after: Bytes::new() }
    }
}

impl<B: DataPath> Pager<B> {
    pub(crate) fn new(backend: B, selection: Selection, position: Position) -> Self {
        let (end, ahead) = (Partition(selection.partitions), VecDeque::new());
        let mut plan = match selection.only_partition() {
            Some(only) => Plan::only(only, position.partition.0..end.0),
            None => Plan::new(position.partition.0..end.0, !selection.prefix.is_empty()),
        };
        let is_skipped = plan.position() > position.partition;
        let position = if is_skipped { Position::start_of(plan.position()) } else { position };
        selection.within.clone().into_iter().for_each(|wanted| plan.restrict(wanted));
        let (current, window, peak_bytes) =
            (Fetched::default(), CongestionWindow::default(), PAGE_BYTES / 2);
        let journals = None;
        Self {
            backend,
            selection,
            plan,
            journals,
            position,
            held: None,
            current,
            ahead,
            window,
            peak_bytes,
            end,
        }
    }

    /// Completes the committed transactions of each register partition before it reads the partition.
    /// That needs a majority, so a scan at ONE goes without.
    pub(crate) fn replaying_journals(mut self) -> Self {
        if self.selection.registers && self.selection.consistency != Consistency::One {
            self.journals = Some(Journals::default());
        }
        self
    }

    /// Whether each register group is to be shown as of one instant. An interleaved scan only has the journals
    /// replayed, so that writers never wait for it.
    pub(super) fn shows_instants(&self) -> bool {
        self.journals.is_some() && self.selection.order == Order::Sorted
    }

    /// Returns to a position in the partition of the last page, and reads the rest of that for a snapshot.
    pub(super) fn reread(&mut self, at: Position) {
        (self.current, self.held) = (Fetched::default(), Some(at.partition));
        self.ahead.retain(|it| it.at.partition != at.partition);
        self.ahead.push_front(self.request(at.clone(), self.reserve(), true, Before::Snapshot));
        self.position = at;
    }

    /// How many partitions it may read at a time.
    pub(crate) fn width(&self) -> usize {
        AHEAD + self.extra()
    }

    /// The part of [`Self::width`] that covers the distance to the replicas.
    pub(crate) fn width_for_distance(&self) -> usize {
        AHEAD + self.window.extra()
    }

    /// The bounded fetches that it may add to those that are due.
    fn extra(&self) -> usize {
        self.window.extra().max(if self.peak_bytes < TINY_BYTES { TINY_EXTRA } else { 0 })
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
    pub(crate) async fn next(&mut self) -> Result<Option<Page>, ScanError> {
        loop {
            if let Some(read) = self.current.pages.pop_front() {
                return self.advance(self.position.clone(), read).map(Some);
            }
            // Returns the reservation.
            self.current = Fetched::default();
            if self.ahead.is_empty() && self.plan.position() >= self.end {
                return Ok(None);
            }
            let partition = self.position.partition;
            self.read_ahead().await;
            self.move_to_next_page();
            let Some(Fetch { task, .. }) = self.ahead.pop_front() else {
                // A whole window was empty. The caller gets its turn before the next probe.
                return Ok(Some(Page {
                    partition,
                    entries: vec![],
                    gap: None,
                    facts: Facts::of(Agreement::Unanimous),
                }));
            };
            self.current =
                task.await.map_err(|_| ScanError::defect("a scan page was never completed"))??;
            let micros = u64::try_from(self.current.slowest.as_micros()).unwrap_or(u64::MAX);
            self.window.on_response(micros, self.backend.distance_micros(), AHEAD_MAX - AHEAD);
            let decayed = self.peak_bytes - self.peak_bytes / PEAK_DECAY;
            self.peak_bytes = decayed.max(self.current.bytes).min(RESERVED_BYTES_MAX / 2);
        }
    }

    async fn read_ahead(&mut self) {
        // The steps are: find the empty partitions, make the nearest fetches due, and start new fetches. A listing can
        // cover all partitions at once, so it is tried before the first probe.
        if let Some(window) = self.plan.due_probe().filter(|_| self.ahead.is_empty()) {
            let listed = if self.plan.has_probed() { None } else { Box::pin(self.list()).await };
            match listed {
                Some(empty) => self.plan.note_probe(self.selection.partitions, empty),
                None => {
                    let empty = self.probe(window.clone(), self.selection.prefix.clone()).await;
                    self.plan.note_probe(window.end, empty);
                }
            }
        }
        for (place, fetch) in self.ahead.iter_mut().enumerate().take(AHEAD) {
            if !fetch.due.is_cancelled() {
                let Some(room) = room_when_due(&self.backend, place) else { break };
                fetch.room = Some(room);
                // Cancelling the token is the signal that the fetch is due. It does not stop the fetch.
                fetch.due.cancel();
            }
        }
        self.probe_journals().await;
        while self.ahead.len() < self.width() && self.plan.position() < self.end {
            let (reserved, room) = (self.reserve(), room_when_due(&self.backend, self.ahead.len()));
            if reserved.is_none() && room.is_none() {
                break;
            }
            let Some(partition) = self.plan.next_read() else { break };
            let is_resumed = partition == self.position.partition;
            let after = if is_resumed { self.position.after.clone() } else { Bytes::new() };
            let before = match self.journals.as_mut().map(|it| it.take_read(partition)) {
                None => Before::Ignore,
                Some(true) => Before::Replay,
                Some(false) => Before::Known(JournalMark::ABSENT),
            };
            let at = Position { partition, after };
            let fetch = self.request(at, reserved, room.is_some(), before);
            self.ahead.push_back(Fetch { room, ..fetch });
        }
    }

    async fn probe_journals(&mut self) {
        let rest = self.plan.position().0..self.end.0;
        let Some(window) = self.journals.as_ref().and_then(|it| it.due_probe(rest)) else { return };
        let absent = self.probe(window.clone(), journals::prefix()).await;
        if let Some(journals) = &mut self.journals {
            journals.note_probe(window.end, absent);
        }
    }

    /// Memory for one fetch, if distance or tiny partitions limit the scan, and the pool has room.
    fn reserve(&self) -> Option<Charge> {
        let pool = (self.extra() > 0).then(|| self.backend.pool())?;
        Charge::try_new(
            pool,
            (2 * self.peak_bytes).max(RESERVED_BYTES_MIN) as usize,
            Need::Optional,
        )
    }

    fn move_to_next_page(&mut self) {
        self.position = match self.ahead.front() {
            Some(next) => next.at.clone(),
            None => Position::start_of(self.plan.position()),
        };
    }

    /// Moves past the page at `at`, and requests the next one of its partition.
    fn advance(&mut self, at: Position, read: Read) -> Result<Page, ScanError> {
        if at.after.is_empty() {
            self.plan.note_read(read.as_ref().is_ok_and(|(page, _)| page.entries.is_empty()));
        }
        let Selection { prefix, partial, order, .. } = &self.selection;
        let facts = read.as_ref().map_or(Facts::of(Agreement::Incomplete), |it| it.1.clone());
        let (MergedPage { mut entries, next }, gap) = match read {
            Ok((page, _)) => (page, (!facts.agreement.is_complete()).then_some(Gap::Incomplete)),
            Err(failure) if *partial && failure.reason == Reason::QuorumNotReached => {
                let gap = if at.after.is_empty() { Gap::Missing } else { Gap::Incomplete };
                (MergedPage::default(), Some(gap))
            }
            Err(failure) => return Err(ScanError::unread(&self.backend, &failure)),
        };
        entries.retain(|(key, _)| key.bytes().starts_with(prefix));
        if let Some(after) = next_page(next, &at.after, prefix)? {
            let next = Position { partition: at.partition, after };
            if !self.current.pages.is_empty() {
                self.position = next;
                return Ok(Page { partition: at.partition, entries, gap, facts });
            }
            let place = match order {
                Order::Sorted => 0,
                Order::Interleaved => self.ahead.len(),
            };
            let before = match facts.journal.filter(|_| self.journals.is_some()) {
                _ if self.held == Some(at.partition) => Before::Snapshot,
                Some(mark) => Before::Known(mark),
                None => Before::Ignore,
            };
            let room = room_when_due(&self.backend, place);
            let fetch = self.request(next, self.reserve(), room.is_some(), before);
            self.ahead.insert(place, Fetch { room, ..fetch });
        }
        self.move_to_next_page();
        Ok(Page { partition: at.partition, entries, gap, facts })
    }

    /// All partitions that have no key with the prefix, if one listing can tell.
    async fn list(&self) -> Option<Vec<Partition>> {
        let Selection { registers, consistency, timeout, partitions, .. } = self.selection;
        let (keys, direction) = (with_prefix(&self.selection.prefix), Direction::Forward);
        let scan = RangeScan { keys, direction, count_max: LISTED_MAX, bytes_max: PAGE_BYTES };
        let query = NameQuery { registers, scan, consistency };
        let Listing { page, covered } = self.backend.names(query, timeout / 4).await;
        let occupied: PartitionSet = page.names.iter().map(|name| name.partition).collect();
        let all = (0..partitions).map(Partition);
        let is_complete = page.end.is_none() && all.clone().all(|it| covered.contains(it));
        is_complete.then(|| all.filter(|&it| !occupied.contains(it)).collect())
    }

    /// The partitions of a window that have no key with the prefix.
    async fn probe(&self, window: Range<u16>, prefix: Bytes) -> Vec<Partition> {
        let Selection { consistency, timeout, .. } = self.selection;
        let [start, end] =
            [window.start, window.end].map(|it| self.selection.stored(Partition(it)).0);
        let query = ProbeQuery { partitions: start..end, prefix, consistency };
        // Most of the time is left for reading the partitions that the probe could not decide.
        let empty = self.backend.empty_partitions(query, timeout / 4).await;
        empty.into_iter().map(Partition::ordinary).collect()
    }

    fn request(
        &self,
        at: Position,
        reserved: Option<Charge>,
        is_due: bool,
        before: Before,
    ) -> Fetch {
        let Selection { prefix, values, consistency, partial, timeout, .. } =
            self.selection.clone();
        let query = ScanQuery {
            partition: self.selection.stored(at.partition),
            // For replicas that do not apply the filter.
            after: just_before(&prefix, 8).max(at.after.clone()),
            bytes_max: PAGE_BYTES,
            consistency,
            partial,
            filter: ScanFilter {
                prefix,
                omit_values_above: (!values).then_some(SMALL_RECORD_BYTES),
            },
        };
        let (backend, due) = (self.backend.clone(), CancellationToken::new());
        if is_due {
            due.cancel();
        }
        let pages = read_pages(backend, query, reserved, due.clone(), timeout, before);
        Fetch { at, due, room: None, task: AbortOnDropHandle::new(tokio::spawn(pages)) }
    }
}

/// `None` if the fetch at this place cannot be due yet. The scan's caller is charged for the first.
fn room_when_due(backend: &impl DataPath, place: usize) -> Option<Charge> {
    let bytes = if place == 0 { 0 } else { DUE_BYTES };
    (place < AHEAD).then(|| Charge::try_new(backend.pool(), bytes, Need::Optional))?
}

/// In a partial scan, a partition whose journal could not be replayed is incomplete.
async fn read_pages<B: DataPath>(
    backend: B,
    query: ScanQuery,
    reserved: Option<Charge>,
    due: CancellationToken,
    timeout: Duration,
    before: Before,
) -> Result<Fetched, ScanError> {
    // A raw page keeps its deleted and expired registers, because the snapshot judges them as of its own instant.
    let is_raw = matches!(before, Before::Snapshot);
    let replayed = match before {
        Before::Ignore | Before::Snapshot => Ok(None),
        Before::Known(mark) => Ok(Some(mark)),
        // Few fetches need it, so the others do not carry its state.
        Before::Replay => {
            Box::pin(journals::replay(&backend, &query, timeout, &due)).await.map(Some)
        }
    };
    let (before, is_replayed) = match replayed {
        Ok(mark) => (mark, true),
        Err(_) if query.partial => (Some(JournalMark::Busy), false),
        Err(error) => return Err(error),
    };
    let reader = backend.clone();
    let read = move |query| read_page(reader.clone(), query, timeout, is_raw);
    let mut fetched = fetch(query.clone(), reserved, due, read).await;
    let Some(before) = before else { return Ok(fetched) };
    let shown = fetched.pages.back().and_then(|it| it.as_ref().ok()?.1.journal);
    let has_tags = fetched.pages.iter().flatten().any(|it| it.1.has_tags);
    // An empty journal that is the same before and after the pages proves that no transaction was half applied. The
    // second read is skipped if there was no journal, and the pages have no tag that could be torn.
    let after = match shown {
        Some(mark) => mark,
        None if has_tags || before != JournalMark::ABSENT => {
            Box::pin(journals::mark(&backend, &query, timeout)).await
        }
        None => before,
    };
    let (is_last, is_single) = (fetched.is_last, fetched.pages.len() == 1);
    for (_, facts) in fetched.pages.iter_mut().flatten() {
        (facts.journal, facts.had_transactions) =
            (Some(after), after.had_transactions_since(before));
        facts.is_unrelated = is_last && !has_tags && after == JournalMark::ABSENT;
        // Replicas that differ in a register without a tag show no more than a write that is running.
        let agreement = if has_tags { facts.agreement } else { Agreement::Unanimous };
        facts.is_one_instant = facts.is_unrelated
            || is_last && is_single && is_one_instant(agreement, facts.had_transactions);
        if !is_replayed {
            facts.agreement = Agreement::Incomplete;
        }
    }
    Ok(fetched)
}

async fn read_page<B: DataPath>(
    backend: B,
    mut query: ScanQuery,
    timeout: Duration,
    is_raw: bool,
) -> Read {
    let (partition, consistency) = (query.partition, query.consistency);
    // A bounded page gets a second attempt.
    let limit = if bound_of(query.bytes_max).is_some() { timeout / 4 } else { timeout };
    let has_prefix = !query.filter.prefix.is_empty();
    let has_stand_ins = query.filter.omit_values_above.is_some() && !partition.holds_registers();
    let (mut page, mut agreement) = backend.scan(query.clone(), limit).await?;
    let now = has_stand_ins.then(|| backend.expiry_time());
    if now.is_some_and(|now| page.entries.iter().any(|it| it.1.conflict_depends_on_values(now))) {
        // A replica sends a fingerprint, the *stand-in*, for an omitted value. Stand-ins do not show whether two values
        // are equal, which decides whether the key is in conflict.
        query.filter.omit_values_above = None;
        (page, agreement) = backend.scan(query, limit).await?;
    }
    let mut facts = Facts::of(agreement);
    if partition.holds_registers() && !is_raw {
        facts.has_tags = has_tags(&page);
        // The journal sorts after all registers, and only the promise follows it. The last page of a scan without a
        // prefix therefore shows it at no extra cost.
        facts.journal = (!has_prefix && page.next.is_none()).then(|| {
            let journal =
                page.entries.iter().rev().take(2).find(|it| RegisterKey::is_journal(&it.0));
            journal.map_or(JournalMark::ABSENT, |it| JournalMark::of(&it.1))
        });
        // A proposer needs a majority, which other scans must not wait for.
        let has_majority = agreement.is_complete() && consistency != Consistency::One;
        let patience = if has_majority { timeout / 2 } else { Duration::ZERO };
        let now = backend.expiry_time();
        expired::remove(&backend, &mut page.entries, now, patience).await;
    }
    Ok((page, facts))
}

fn has_tags(page: &MergedPage) -> bool {
    let braced = page.entries.iter().filter(|it| it.0.bytes().contains(&b'{'));
    braced.filter_map(|it| RegisterKey::from_stored(it.0.clone())).any(|it| it.tag().is_some())
}

/// What the stored keys of a group's items start with, if this is one of them.
pub(in crate::ports) fn group_prefix(stored: &Bytes) -> Option<Bytes> {
    let (0, name) = stored.split_first()? else { return None };
    let group = name.iter().position(|&byte| byte == b'{')?;
    register_item::is_item(name).then(|| stored.slice(..2 * group + 3))
}

/// The name of the group with this prefix, which is the database and `GROUP{GROUP}`.
pub(super) fn group_name(prefix: &Bytes) -> Bytes {
    prefix.slice(1..prefix.len() / 2)
}
