//! A query that runs in a turn: builds its page from the loaded registers, and opens or closes its snapshot.
//!
//! A query's *hold* asks for a snapshot of a range. It has an ID once the snapshot is open, and the query then
//! continues that snapshot. The *coverage* says how many of the listed names the page takes, and whether more follow. A
//! query of the form `Kept` belongs to a scan, which reads the replicas itself and asks here only for kept states.

use std::collections::BTreeMap;

use coterie_base::{Mono, Partition, Stamp};

use super::batch::{Proposing, Queued, time};
use super::lister::Lister;
use super::snapshots::{OfTerm, Snapshot, Snapshots};
use super::turn_memory::TurnMemory;
use crate::model::register::{
    Answer, ClosedUnit, Form, Hold, Loaded, Operation, PageInstant, Query, Refusal, RegisterError,
    RegisterKey, RegisterResult, RegisterState, Status,
};
use crate::worker::continuation::OpId;
use crate::worker::services::Context;

#[derive(Debug)]
pub struct Reader {
    pub op: OpId,
    pub key: RegisterKey,
    pub request: Queued,
    pub lister: usize,
    /// From then on, the query returns a short page instead of loading more.
    pub hurry_at: Mono,
    /// For a later page of a snapshot: the stamp since which the snapshot has kept states.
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
        let (Some(Hold { id: Some(id), keys, .. }), Some(since)) = (&self.query().hold, self.since)
        else {
            return Ok(None);
        };
        let found = snapshots.get(partition, *id);
        let found = found.filter(|it| it.kept.since == since && it.covers(keys));
        found.map(Some).ok_or(RegisterError::NotStarted(Refusal::Stale))
    }

    /// The snapshot that this query will open, if any. Valid only once loading is complete.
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
        Answering { partition, states, term, memory }: &mut Answering<'_, '_>,
        cx: &mut Context,
    ) -> RegisterResult {
        let (partition, query, allowance) = (*partition, self.query(), self.request.allowance);
        let at = &mut OfTerm { partition, stamps: term.stamps, memory };
        if let Some(hold) = query.hold_of_scan() {
            return term.snapshots.answer_scan((&self.key, query, hold), allowance, at, cx);
        }
        // A later page shows an instant at which the group was open. Any other page is refused while a restore is
        // writing the group, unless it has the form `Stored`, which is for tools.
        let is_checked = query.form != Form::Stored && query.snapshot().is_none();
        if is_checked && ClosedUnit::any_has(&memory.restoring, &self.key) {
            return Err(RegisterError::Restoring);
        }
        let (time, listing) = (time(&cx.env).latest, &lister.listing);
        let snapshot = self.snapshot(partition, term.snapshots)?;
        let loaded = Loaded { present: states, kept: snapshot.map(|it| &it.kept) };
        let coverage = query.coverage(listing, loaded);
        if let Some((snapshot, id)) = snapshot.zip(query.snapshot()) {
            let mut covered =
                listing.keys[..coverage.records].iter().filter_map(|it| loaded.get(it));
            // No state was kept for a change in the gap, and GC may have removed the tombstone that shows one.
            if snapshot.has_collected(partition, cx) || covered.any(|it| it.changed > id.stamp) {
                term.snapshots.close(partition, id);
                return Err(RegisterError::SnapshotLost);
            }
        }
        let mut page = query.page(&self.key, listing, &coverage, loaded, time);
        let has_ttls = page.items.iter().any(|item| item.ttl_ms.is_some());
        if cx.env.expiry_clock().is_unknown() && has_ttls {
            return Err(RegisterError::NotStarted(Refusal::UncertainClock));
        }
        let hold = query.hold.as_ref().filter(|_| coverage.goes_on);
        let opened = hold
            .filter(|it| it.id.is_none())
            .map(|it| term.snapshots.open(it.keys.clone(), at, cx));
        // A group's version tells the reader of the next page whether the group was written in between. A later page of
        // a snapshot needs none, because all its pages show one instant.
        if query.form != Form::Basic {
            if page.last.is_some() {
                memory.versions.watch(&self.key, term.stamps);
            }
            page.instant = Some(PageInstant {
                group_version: if self.since.is_some() { 0 } else { memory.versions.of(&self.key) },
                time,
                is_hurried: !coverage.is_finished,
                snapshot: hold.and_then(|it| it.id).or(opened),
            });
        }
        let output = page.encode();
        let fits = allowance.check(output.len());
        // An oversized page is requested again, so it closes only a snapshot that it has just opened. A page that fits
        // closes its snapshot if it is the last.
        let unneeded =
            if fits.is_ok() { query.snapshot().filter(|_| hold.is_none()) } else { opened };
        unneeded.into_iter().for_each(|id| term.snapshots.close(partition, id));
        fits?;
        Ok(Answer::with_output(Status::Unchanged, 0, output))
    }
}

pub fn query_of(request: &Queued) -> &Query {
    let Operation::Query(query) = &request.operation else { unreachable!("a reader has a query") };
    query
}
