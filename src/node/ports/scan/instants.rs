//! Makes a scan show each register partition as of one instant.
//!
//! Most partitions fit one page, which is an instant as the replicas have returned it. Any other is read again in a
//! snapshot: each page still comes from the replicas, and the proposer then sends the states that it has kept for the
//! page's range. Writers wait only while the snapshot opens.

use std::ops::Range;

use bytes::Bytes;
use coterie_base::{Key, Partition};
use coterie_proto as proto;
use coterie_protocol::model::register::{
    ClosedUnit, Form, Hold, KeptPage, Operation, Query, RegisterKey, Request, Rewound, SnapshotId,
    SortRange,
};
use coterie_protocol::model::{Direction, just_after};

use super::error::ScanError;
use super::expired;
use super::pager::{Page, Pager, Position, Selection, group_name, group_prefix};
use crate::ports::node::DataPath;

pub(crate) struct Instants<B> {
    backend: B,
    selection: Selection,
    pub(crate) pager: Pager<B>,
    /// The snapshot in which the scan was when it returned the position that it has resumed from.
    resumed: Option<SnapshotId>,
    /// The partition that has been begun, if it has further pages.
    current: Option<Current>,
    /// Whether to report *doubtful* registers, instead of failing. Their state at the snapshot's instant is unknown, or
    /// a restore has only half written them.
    reports: bool,
    report: proto::RegisterScanPage,
}

struct Current {
    /// After the last page that was returned.
    position: Position,
    /// `None` if its pages are passed on as they are.
    snapshot: Option<SnapshotId>,
    /// What is left of a page whose kept states have taken more than one answer.
    rest: Option<Page>,
    /// Whether it has been reported as *split*, which means that it has a doubtful register outside any register group.
    is_split: bool,
}

impl<B: DataPath> Instants<B> {
    /// It fails instead of showing a part of a transaction.
    pub(crate) fn new(backend: B, selection: Selection, position: Position) -> Self {
        Self::resume(backend, selection, position, None, false)
    }

    /// If it `reports`, it goes on where [`Self::new`] would fail.
    pub(super) fn resume(
        backend: B,
        selection: Selection,
        position: Position,
        resumed: Option<SnapshotId>,
        reports: bool,
    ) -> Self {
        let reports = reports || selection.partial;
        let pager = Pager::new(backend.clone(), selection.clone(), position).replaying_journals();
        let report = proto::RegisterScanPage::default();
        Self { backend, selection, pager, resumed, current: None, reports, report }
    }

    /// What the client has not been told yet.
    pub(super) fn take_report(&mut self) -> proto::RegisterScanPage {
        std::mem::take(&mut self.report)
    }

    /// What a scan needs to go on after the last page.
    pub(super) fn position(&self) -> (Position, Option<SnapshotId>) {
        match &self.current {
            Some(current) => (current.position.clone(), current.snapshot),
            None => (self.pager.position().clone(), self.resumed),
        }
    }

    /// The next page, or `None` at the end. After an error, nothing is valid.
    pub(crate) async fn next(&mut self) -> Result<Option<Page>, ScanError> {
        loop {
            let start = self.pager.position().clone();
            let rest = self.current.as_mut().and_then(|it| it.rest.take());
            let page = if rest.is_some() { rest } else { self.pager.next().await? };
            let Some(page) = page else { return Ok(None) };
            if !self.pager.shows_instants() {
                return Ok(Some(page));
            }
            let partition = page.partition;
            let mut current = if let Some(current) = self.current.take() {
                current
            } else {
                let position = if start.partition == partition {
                    start
                } else {
                    Position::start_of(partition)
                };
                let snapshot = Box::pin(self.snapshot_for(&page, &position)).await?;
                let current = Current { position, snapshot, rest: None, is_split: false };
                if snapshot.is_some() {
                    // This page was read before the snapshot was known, so it is discarded and read again.
                    self.pager.reread(current.position.clone());
                    self.current = Some(current);
                    continue;
                }
                current
            };
            let page = match current.snapshot {
                Some(id) => Box::pin(self.rewind(page, id, &mut current)).await?,
                None => self.pass(page, &mut current),
            };
            if current.rest.is_none() {
                current.position = self.pager.position().clone();
            }
            self.current = Some(current).filter(|it| it.position.partition == partition);
            return Ok(Some(page));
        }
    }

    /// Decides how to read a partition from `position` on, given the first page there.
    async fn snapshot_for(
        &mut self,
        first: &Page,
        position: &Position,
    ) -> Result<Option<SnapshotId>, ScanError> {
        let resumed = self.resumed.take();
        if !position.after.is_empty() {
            // The scan resumes inside the partition. If its token has no snapshot, it is unknown when the earlier pages
            // were read. The default ID is older than every write, so all related registers count as doubtful.
            let is_needed = resumed.is_some() || !first.facts.is_unrelated;
            return Ok(is_needed.then(|| resumed.unwrap_or_default()));
        } else if first.facts.is_one_instant || !first.facts.agreement.is_complete() {
            return Ok(None);
        }
        // The range is empty, so this request only opens the snapshot.
        let keys = self.keys_after(position);
        let nothing = keys.start.clone()..keys.start.clone();
        match self.ask(position.partition, nothing, Hold::new(None, keys)).await {
            Ok(opened) => Ok(Some(opened.id)),
            Err(_) if self.selection.partial => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Passes on a page without a snapshot. Only a partial scan does so with one that needs it.
    fn pass(&mut self, page: Page, current: &mut Current) -> Page {
        if page.facts.had_transactions {
            let keys = page.entries.iter().filter_map(|it| RegisterKey::from_stored(it.0.clone()));
            self.report(keys.filter(|it| it.tag().is_some()).collect(), current);
        }
        page
    }

    /// Turns a page back to the snapshot's instant. It may leave a rest of it.
    async fn rewind(
        &mut self,
        mut page: Page,
        id: SnapshotId,
        current: &mut Current,
    ) -> Result<Page, ScanError> {
        let (partition, next) = (page.partition, self.pager.position());
        let keys = self.keys_after(&current.position);
        let end = (next.partition == partition).then(|| just_after(&next.after));
        let covered = keys.start.clone()..end.unwrap_or(keys.end.clone()).min(keys.end.clone());
        let kept = match self.ask(partition, covered, Hold::new(Some(id), keys)).await {
            // A partial scan goes on without the snapshot. The flag makes `pass` report the page's tagged registers.
            // The page still has its expired registers, which are removed without waiting for a proposer.
            Err(_) if self.selection.partial => {
                page.facts.had_transactions = true;
                let now = self.backend.expiry_time();
                expired::remove(&self.backend, &mut page.entries, now, <_>::default()).await;
                return Ok(self.pass(page, current));
            }
            kept => kept?,
        };
        let before =
            Key::new(current.position.after.clone()).ok().and_then(RegisterKey::from_stored);
        if let Some(last) = kept.last() {
            let later =
                page.entries.split_off(page.entries.partition_point(|it| it.0.bytes() <= last));
            let facts = page.facts.clone();
            current.rest = Some(Page { partition, entries: later, gap: None, facts });
            current.position.after = last.clone();
        }
        let Rewound { mut entries, doubtful } = kept.rewind(before, page.entries);
        let closed = doubtful.iter().find(|key| ClosedUnit::any_has(&kept.kept.closed, key));
        if !self.reports && !doubtful.is_empty() {
            return Err(ScanError::torn(closed.and_then(RegisterKey::tag)));
        }
        self.report.has_closed |= closed.is_some();
        self.report(doubtful, current);
        // A gap means that the proposer has lost the snapshot. The scan may have paused for any time since, so expiry
        // is then judged by the present time.
        let now = if kept.has_gap() { self.backend.expiry_time() } else { id.time };
        expired::remove(&self.backend, &mut entries, now, self.selection.timeout / 2).await;
        Ok(Page { entries, ..page })
    }

    fn report(&mut self, doubtful: Vec<RegisterKey>, current: &mut Current) {
        for key in doubtful {
            if let Some(prefix) = group_prefix(key.stored().bytes()) {
                self.report.changed_groups.push(group_name(&prefix));
            } else if !std::mem::replace(&mut current.is_split, true) {
                self.report.split_partitions += 1;
            }
        }
        self.report.changed_groups.dedup();
    }

    /// The stored keys that the scan has yet to read in the partition.
    fn keys_after(&self, position: &Position) -> Range<Bytes> {
        let all = SortRange::default().stored(&self.selection.prefix);
        let after = Some(&position.after).filter(|it| !it.is_empty()).map(|it| just_after(it));
        after.unwrap_or_default().clamp(all.start, all.end.clone())..all.end
    }

    async fn ask(
        &self,
        partition: Partition,
        keys: Range<Bytes>,
        hold: Hold,
    ) -> Result<KeptPage, ScanError> {
        let query = Query {
            start: keys.start,
            end: Some(keys.end),
            direction: Direction::Forward,
            limit: u32::MAX,
            keys_only: !self.selection.values,
            form: Form::Kept,
            hold: Some(hold),
        };
        let key = RegisterKey::one_in(partition, self.selection.partitions);
        let key = key.ok_or_else(|| ScanError::defect("a partition has no slot"))?;
        let request = Request::new(key, Operation::Query(Box::new(query)));
        let result =
            self.backend.registers(vec![(request, None)], self.selection.timeout).await.pop();
        let answer =
            result.transpose().map_err(|error| ScanError::of_proposer(error, "a snapshot"))?;
        let page = answer.and_then(|it| KeptPage::decode(it.value).ok());
        page.ok_or_else(|| ScanError::defect("the states of a snapshot cannot be decoded"))
    }
}
