//! Makes a scan show each register group as of one instant, while a proposer may be of the previous release.
//!
//! Such a proposer keeps no earlier states, so a *snapshot* here is only what it reads in one turn.
//! A page is one instant if its replicas agree and no transaction ran while it was read. Any other page with
//! hash tags is replaced by a snapshot from the proposer, and so is a group that goes on beyond its page. A group
//! that exceeds a snapshot takes several, and is reported if it changes between them.
//!
//! An interleaved scan only has the journals replayed. It takes no snapshot, so writers never wait for it.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use tonic::Status;

use super::fetch::Facts;
use super::pager::{Page, Pager, Position, Selection, group_name, group_prefix};
use super::{journals, snapshot};
use crate::base::types::{KEY_BYTES_MAX, Key, Partition, Stamp, Wall};
use crate::ports::error;
use crate::ports::node::DataPath;
use crate::proto;
use crate::protocol::model::record::Record;
use crate::protocol::model::register::{
    Form, Mark, Query, QueryItem, QueryPage, Refusal, RegisterError, RegisterKey, RegisterState,
    SortRange, Value, is_one_instant,
};
use crate::protocol::model::scan::{Agreement, Direction, just_after};

/// A snapshot is returned in parts of about this size, so that messages stay below what stock clients accept.
const PART_BYTES: usize = 256 << 10;

pub(super) struct TurnByTurn<B> {
    backend: B,
    selection: Selection,
    pager: Pager<B>,
    /// False for the rest of a partition whose snapshot was refused.
    can_snapshot: bool,
    /// After the last page that was returned.
    position: Position,
    ready: VecDeque<(Page, Position)>,
    due: Option<Due>,
    progress: PartitionRead,
    /// What the client has not been told yet.
    pub(super) report: proto::RegisterScanPage,
}

/// Stored keys of the present partition that need a snapshot.
struct Due {
    keys: Range<Bytes>,
    /// Some register of the partition.
    route: RegisterKey,
    /// The version of the group in which `keys` starts, if an earlier snapshot has shown a part of it.
    open: Option<u64>,
}

/// How a partition has been read so far.
#[derive(Default)]
struct PartitionRead {
    partition: Option<Partition>,
    /// Snapshots have replaced the records before this key.
    covered: Bytes,
    /// At how many instants its tagged keys were read.
    instants: u32,
    has_loose_tags: bool,
    had_transactions: bool,
    /// The journal after its first page.
    journal: Option<Mark>,
}

impl PartitionRead {
    fn note_journal(&mut self, mark: Mark) {
        self.had_transactions |= *self.journal.get_or_insert(mark) != mark;
    }
}

impl<B: DataPath> TurnByTurn<B> {
    pub(super) fn new(backend: B, selection: Selection, position: Position) -> Self {
        let mut this = Self {
            pager: pager(&backend, &selection, &position),
            can_snapshot: true,
            backend,
            selection,
            position,
            ready: VecDeque::new(),
            due: None,
            progress: PartitionRead::default(),
            report: proto::RegisterScanPage::default(),
        };
        // It cannot know what has happened since the pages before its token.
        let Position { partition, after } = this.position.clone();
        if !after.is_empty() {
            let (partition, journal) = (Some(partition), Some(Mark::ABSENT));
            this.progress =
                PartitionRead { partition, instants: 1, journal, ..PartitionRead::default() };
        }
        if let Some(group) = group_prefix(&after).filter(|it| after != end_marker(it)) {
            this.report_changed(&group);
        }
        this
    }

    pub(super) fn position(&self) -> &Position {
        &self.position
    }

    pub(super) fn pager(&mut self) -> &mut Pager<B> {
        &mut self.pager
    }

    /// Whether the next page belongs to the same snapshot as the last.
    pub(super) fn is_inside_snapshot(&self) -> bool {
        !self.ready.is_empty()
    }

    /// The next page, or `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Page>, Status> {
        loop {
            if let Some((page, position)) = self.ready.pop_front() {
                self.position = position.max(self.position.clone());
                // A client that resumes after this page would never get a later report on its partition.
                if self.progress.partition.is_some_and(|it| it != self.position.partition) {
                    self.end_partition();
                }
                return Ok(Some(page));
            } else if let Some(due) = self.due.take() {
                Box::pin(self.read_snapshot(due)).await?;
                continue;
            }
            let start = self.pager.position().clone();
            let Some(page) = self.pager.next().await? else {
                self.end_partition();
                return Ok(None);
            };
            self.take(page, &start);
        }
    }

    /// Passes on what is one instant of a page that follows `start`, and makes the rest due.
    fn take(&mut self, mut page: Page, start: &Position) {
        let (next, partition) = (self.pager.position().clone(), page.partition);
        if !self.pager.shows_instants() {
            return self.ready.push_back((page, next));
        }
        if self.progress.partition != Some(partition) {
            self.end_partition();
            self.progress.partition = Some(partition);
        }
        let all = SortRange::default().stored(&self.selection.prefix);
        let mut from = all.start.max(self.progress.covered.clone());
        if start.partition == partition && !start.after.is_empty() {
            from = from.max(just_after(&start.after));
        }
        let last = (next.partition == partition).then_some(&next.after);
        let tail = last.and_then(group_prefix);
        let until = tail.as_deref().map(end_of).or(last.map(|it| just_after(it)));
        let until = until.map_or(all.end.clone(), |it| it.min(all.end.clone()));
        page.entries.retain(|(key, _)| *key.bytes() >= self.progress.covered);
        let Facts { agreement, tagged, has_loose_tags, had_transactions, .. } = page.facts.clone();
        self.progress.has_loose_tags |= has_loose_tags;
        self.progress.had_transactions |= had_transactions;
        page.facts.journal.into_iter().for_each(|mark| self.progress.note_journal(mark));
        let Some(route) = tagged.filter(|_| from < until) else {
            // A token inside a group would say that the group is unfinished.
            let next = if tail.is_some() { Position::start_of(partition) } else { next };
            return self.ready.push_back((page, next));
        };

        if !self.can_snapshot || !agreement.is_complete() {
            self.progress.instants += 2;
            let groups = page.entries.iter().filter_map(|it| group_prefix(it.0.bytes()));
            // A group at either end may have only deleted items here.
            let groups = group_prefix(&start.after).into_iter().chain(groups).chain(tail);
            groups.filter(|_| had_transactions).for_each(|group| self.report_changed(&group));
            self.ready.push_back((page, next));
        } else if !is_one_instant(agreement, had_transactions) {
            // The other keys of a tag can be anywhere in the partition.
            let until = if has_loose_tags && self.progress.instants == 0 { all.end } else { until };
            self.due = Some(Due { keys: from..until, route, open: None });
        } else if let Some(group) = tail {
            self.progress.instants += 1;
            page.entries.retain(|(key, _)| *key.bytes() < group);
            let after = after_groups(&page.entries);
            self.ready.push_back((page, Position { partition, after }));
            self.due = Some(Due { keys: from.max(group)..until, route, open: None });
        } else {
            self.progress.instants += 1;
            self.ready.push_back((page, next));
        }
    }

    async fn read_snapshot(&mut self, Due { keys, route, open }: Due) -> Result<(), Status> {
        let group = group_prefix(&keys.start);
        let in_group = group.clone().and_then(|it| RegisterKey::from_stored(Key::new(it).ok()?));
        let query = Query {
            start: keys.start.clone(),
            end: Some(keys.end.clone()),
            direction: Direction::Forward,
            limit: u32::MAX,
            keys_only: !self.selection.values,
            form: Form::Stored,
            hold: None,
        };
        let request = (in_group.as_ref().unwrap_or(&route), &query);
        let page = match snapshot::read(&self.backend, request, None, self.selection.timeout).await
        {
            Ok(page) => page.ok_or_else(|| error::defect("a snapshot is not a page"))?,
            // The replicas can still be read.
            Err(error)
                if self.selection.partial
                    || error == RegisterError::NotStarted(Refusal::UncertainClock) =>
            {
                group.iter().filter(|_| open.is_some()).for_each(|it| self.report_changed(it));
                (self.can_snapshot, self.progress.covered) = (false, keys.start);
                let start = self.progress.partition.map(Position::start_of);
                self.position = start.into_iter().fold(self.position.clone(), Position::max);
                self.pager = pager(&self.backend, &self.selection, &self.position);
                return Ok(());
            }
            Err(error) => return Err(journals::refused(error, "a snapshot")),
        };
        let QueryPage { mut items, last, instant } = page;
        let instant = instant.unwrap_or_default();
        if open.is_some_and(|version| version != instant.group_version) {
            group.iter().for_each(|it| self.report_changed(it));
        }
        let unfinished = last.as_ref().and_then(group_prefix);
        let is_open = unfinished.is_some() && unfinished == group;
        // A group that has only begun gets the next snapshot to itself.
        let rest = unfinished.filter(|_| !is_open).or(last.as_deref().map(just_after));
        let end = rest.unwrap_or(keys.end.clone());
        items.retain(|item| item.sort < end);
        self.progress.instants += 1;
        self.progress.covered = end.clone();
        let entries = items.into_iter().filter_map(|item| entry(item, instant.time)).collect();
        self.queue(entries, is_open);
        let next = self.pager.position().clone();
        let partition = self.progress.partition.unwrap_or(next.partition);
        if self.progress.has_loose_tags && (self.progress.instants > 1 || end < keys.end) {
            let mark = journals::mark(
                &self.backend,
                &self.selection.query_of(partition),
                self.selection.timeout,
            )
            .await;
            self.progress.note_journal(mark);
        }
        if end < keys.end {
            let open = is_open.then_some(instant.group_version);
            self.due = Some(Due { keys: end..keys.end, route, open });
        } else if next.partition != partition {
            let facts = Facts::of(Agreement::Unanimous);
            self.ready.push_back((Page { partition, entries: Vec::new(), gap: None, facts }, next));
        } else if let Some((_, position)) = self.ready.back().filter(|_| open.is_some()) {
            // The old one would read the whole group again.
            self.pager = pager(&self.backend, &self.selection, position.max(&self.position));
        }
        Ok(())
    }

    /// Splits a snapshot into pages. `is_open` says that its last group goes on.
    fn queue(&mut self, entries: Vec<(Key, Record)>, is_open: bool) {
        let Some(partition) = self.progress.partition else { return };
        let mut push = |entries: Vec<(Key, Record)>, is_open: bool| {
            let last = entries.last().filter(|_| is_open).map(|it| it.0.bytes().clone());
            let after = last.unwrap_or_else(|| after_groups(&entries));
            let page =
                Page { partition, entries, gap: None, facts: Facts::of(Agreement::Unanimous) };
            self.ready.push_back((page, Position { partition, after }));
        };
        let (mut part, mut bytes) = (Vec::new(), 0);
        for entry in entries {
            if bytes >= PART_BYTES {
                push(std::mem::take(&mut part), true);
                bytes = 0;
            }
            bytes += entry.0.bytes().len() + entry.1.encoded_len_max();
            part.push(entry);
        }
        push(part, is_open);
    }

    fn end_partition(&mut self) {
        self.can_snapshot = true;
        let PartitionRead { instants, has_loose_tags, had_transactions, .. } =
            std::mem::take(&mut self.progress);
        self.report.split_partitions +=
            u32::from(instants > 1 && has_loose_tags && had_transactions);
    }

    fn report_changed(&mut self, prefix: &Bytes) {
        self.report.changed_groups.push(group_name(prefix));
        self.report.changed_groups.dedup();
    }
}

fn pager<B: DataPath>(backend: &B, selection: &Selection, position: &Position) -> Pager<B> {
    Pager::new(backend.clone(), selection.clone(), position.clone()).replaying_journals()
}

/// The position after these entries, whose groups have ended. A scan that resumes there skips items that were
/// appended since.
fn after_groups(entries: &[(Key, Record)]) -> Bytes {
    let Some(last) = entries.last().map(|it| it.0.bytes().clone()) else { return Bytes::new() };
    group_prefix(&last).map_or_default(|it| end_marker(&it)).max(last)
}

/// A position after practically all items of a group.
fn end_marker(prefix: &[u8]) -> Bytes {
    let mut marker = [prefix, &[0xff; 8]].concat();
    marker.truncate(KEY_BYTES_MAX);
    marker.into()
}

fn entry(item: QueryItem, time: Wall) -> Option<(Key, Record)> {
    let expiry = item.ttl_ms.map(|ms| Wall(time.0.saturating_add(ms)));
    let value = Some(Value { kind: item.kind, bytes: item.value, expiry, margin_ms: 0 });
    let state = RegisterState { stamp: Stamp(item.version), changed: Stamp(item.version), value };
    Some((Key::new(item.sort).ok()?, state.to_record()))
}

fn end_of(prefix: &[u8]) -> Bytes {
    SortRange::default().stored(prefix).end
}
