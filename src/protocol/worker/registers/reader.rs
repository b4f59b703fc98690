//! A query in a turn, and its answer.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::batch::{Proposing, Queued, time};
use super::lister::Lister;
use super::snapshots::{Beginning, Snapshot, Snapshots};
use super::turn_memory::TurnMemory;
use crate::base::types::{Mono, Partition, Stamp};
use crate::protocol::model::register::{
    Answer, Form, Hold, KeptPage, Loaded, Operation, PageInstant, Query, Refusal, RegisterError,
    RegisterKey, RegisterResult, RegisterState, SnapshotId, Status,
};
use crate::protocol::worker::continuation::OpId;
use crate::protocol::worker::services::Context;

#[derive(Debug)]
pub struct Reader {
    pub op: OpId,
    pub key: RegisterKey,
    pub request: Queued,
    /// The position of its lister.
    pub lister: usize,
    pub hurry_at: Mono,
    /// If it continues a snapshot, the stamp since which that has kept states.
    pub since: Option<Stamp>,
}

/// What a turn has when its loading ends.
pub struct Answering<'a, 'b> {
    pub partition: Partition,
    pub states: &'a BTreeMap<RegisterKey, RegisterState>,
    pub term: &'a mut Proposing<'b>,
    pub memory: &'a mut TurnMemory,
}

impl Reader {
    pub fn query(&self) -> &Query {
        query_of(&self.request)
    }

    /// The snapshot that it continues. If that has been evicted during the turn, the request must start over.
    pub fn snapshot<'a>(
        &self,
        partition: Partition,
        snapshots: &'a Snapshots,
    ) -> Result<Option<&'a Snapshot>, RegisterError> {
        let Some(Hold { id: Some(id), keys, .. }) = &self.query().hold else { return Ok(None) };
        let found = snapshots.get(partition, *id);
        let found = found.filter(|it| Some(it.kept.since) == self.since && it.covers(keys));
        found.map(Some).ok_or(RegisterError::NotStarted(Refusal::Stale))
    }

    /// What it is about to open a snapshot of, given all that it will load.
    pub fn opens(
        &self,
        lister: &Lister,
        states: &BTreeMap<RegisterKey, RegisterState>,
    ) -> Option<&Hold> {
        let (query, loaded) = (self.query(), Loaded { present: states, kept: None });
        let goes_on =
            || query.form == Form::Kept || query.coverage(&lister.listing, loaded).goes_on;
        query.hold.as_ref().filter(|hold| hold.id.is_none() && goes_on())
    }

    pub fn result(
        &self,
        lister: &Lister,
        with: &mut Answering<'_, '_>,
        cx: &mut Context,
    ) -> RegisterResult {
        let Answering { partition, states, term, memory } = with;
        let (partition, query) = (*partition, self.query());
        let is_plain = matches!(query.form, Form::Basic | Form::Page | Form::LargePage);
        if is_plain && query.snapshot().is_none() && self.key.is_in(&memory.restoring) {
            return Err(RegisterError::Restoring);
        }
        let id = query.snapshot().or_else(|| {
            let at = Beginning { partition, stamps: term.stamps, closed: &memory.restoring };
            Some(term.snapshots.open(self.opens(lister, states)?.keys.clone(), at, cx))
        });
        let result = if query.form == Form::Kept {
            self.kept_page(id.and_then(|id| with.term.snapshots.get(partition, id)), with, cx)
        } else {
            self.page(lister, id, with, cx)
        };
        let result = result.and_then(|(output, goes_on)| {
            self.request.allowance.check(output.len())?;
            Ok((output, goes_on))
        });
        let is_needed = match &result {
            Ok((_, goes_on)) => *goes_on,
            // The request will be repeated.
            Err(error) => matches!(error, RegisterError::NotStarted(_)) && self.since.is_some(),
        };
        id.filter(|_| !is_needed)
            .into_iter()
            .for_each(|id| with.term.snapshots.close(partition, id));
        Ok(Answer::with_output(Status::Unchanged, 0, result?.0))
    }

    /// Also returns whether the reader goes on.
    fn page(
        &self,
        lister: &Lister,
        id: Option<SnapshotId>,
        Answering { partition, states, term, memory }: &mut Answering<'_, '_>,
        cx: &Context,
    ) -> Result<(Bytes, bool), RegisterError> {
        let (query, time, listing) = (self.query(), time(&cx.env).latest, &lister.listing);
        let snapshot = self.snapshot(*partition, term.snapshots)?;
        let loaded = Loaded { present: states, kept: snapshot.map(|it| &it.kept) };
        let coverage = query.coverage(listing, loaded);
        if let Some((snapshot, id)) = snapshot.zip(id) {
            let mut covered =
                listing.keys[..coverage.records].iter().filter_map(|it| loaded.get(it));
            if snapshot.has_collected(*partition, cx) || covered.any(|it| it.changed > id.stamp) {
                return Err(RegisterError::SnapshotLost);
            }
        }
        let mut page = query.page(&self.key, listing, &coverage, loaded, time);
        let has_ttls = page.items.iter().any(|item| item.ttl_ms.is_some());
        if cx.env.expiry_clock().is_unknown() && has_ttls {
            return Err(RegisterError::NotStarted(Refusal::UncertainClock));
        }
        if query.form != Form::Basic {
            if page.last.is_some() {
                memory.versions.watch(&self.key, term.stamps);
            }
            page.instant = Some(PageInstant {
                group_version: if snapshot.is_some() { 0 } else { memory.versions.of(&self.key) },
                time,
                is_hurried: !coverage.is_finished,
                snapshot: id.filter(|_| coverage.goes_on),
            });
        }
        Ok((page.encode(), coverage.goes_on))
    }

    fn kept_page(
        &self,
        snapshot: Option<&Snapshot>,
        with: &Answering<'_, '_>,
        cx: &Context,
    ) -> Result<(Bytes, bool), RegisterError> {
        self.snapshot(with.partition, with.term.snapshots)?;
        let (query, stale) = (self.query(), RegisterError::NotStarted(Refusal::Stale));
        let (snapshot, hold) = snapshot.zip(query.hold.as_ref()).ok_or(stale)?;
        let keys = query.keys(&self.key);
        let is_last = keys.end >= hold.keys.end;
        let page = KeptPage {
            has_collected: snapshot.has_collected(with.partition, cx),
            has_transactions: with.memory.has_journal,
            ..snapshot.page(keys, query.keys_only)
        };
        Ok((page.encode(), page.has_more || !is_last))
    }
}

pub fn query_of(request: &Queued) -> &Query {
    let Operation::Query(query) = &request.operation else { unreachable!("a reader has a query") };
    query
}
