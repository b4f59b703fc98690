//! Removes the possible ghosts from one late partition, a page at a time.
//!
//! ```text
//!   Marking ──▶ Reading ──▶ Comparing ──▶ Probing ──▶ Committing ──▶ Reading …
//! ```
//!
//! The partition is marked first, because a replica that has lost part of its data must never count
//! as complete. A record stays only if a replica that has reached the missed round has the same one,
//! which therefore holds no ghost. Hints never stay.

use std::collections::{BTreeMap, VecDeque};
use std::mem;

use bytes::Bytes;
use coterie_base::{Key, NodeId, NodeName, Partition, RecordHash, RoundNumber};

use super::evidence::{Evidence, Probe, Witnesses};
use super::job::Outcome;
use super::keys::quarantine_key;
use crate::model::Sealed;
use crate::model::tree::LeafSet;
use crate::step::{Change, Page, Space};
use crate::stored::lost::LossMarker;
use crate::wire::{PeerMessage, SyncAnswer, SyncAsk, SyncDifference, SyncRange};
use crate::worker::continuation::{Purpose, QuarantineJob, Reading, Waiter};
use crate::worker::services::{Context, RecordId};
use crate::worker::tombstone_gc::local_data::{LocalData, possible_hint_targets};
use crate::worker::tombstone_gc::stored::data_prefix;

/// As much as a peer compares at a time.
const PAGE_BYTES: usize = 64 << 10;
/// Failed comparisons in a row, a second or more apart, after which records move without one. The
/// replica accepts no writes while it waits.
const FAILURES_MAX: usize = 30;

#[derive(Debug)]
pub struct Sift {
    partition: Partition,
    missed: RoundNumber,
    /// The replicas that have reported a newer copy.
    newer: Vec<NodeId>,
    /// What is left to sift: the records (`None`), then the hints for each target.
    sources: VecDeque<Option<NodeName>>,
    /// The last key of the first source that is done.
    cursor: Option<Key>,
    stage: SiftStage,
    /// Failed comparisons in total, which selects the replica to ask, and since the last success.
    failures: usize,
    failures_in_a_row: usize,
}

/// The result of one step of a sift.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SiftProgress {
    Running,
    /// A page of this size is done.
    Paused {
        bytes: usize,
        has_moved: bool,
    },
    /// A read, a comparison or a commit has failed. The next turn repeats it.
    Failed,
    Done,
}

#[derive(Debug)]
enum SiftStage {
    Marking,
    Reading,
    Comparing(Batch),
    Probing(Batch, Probe),
    Committing(Batch, SiftProgress),
}

/// A page of one source.
#[derive(Debug)]
struct Batch {
    /// The entries of which no other copy is known.
    unmatched: Vec<(RecordId, Bytes)>,
    superseded: Vec<RecordId>,
    /// The last key that the page covers.
    end: Key,
    bytes: usize,
}

impl Sift {
    pub fn new(
        partition: Partition,
        missed: RoundNumber,
        newer: Vec<NodeId>,
        data: &impl LocalData,
        cx: &Context,
    ) -> Self {
        let hints = possible_hint_targets(data, cx).into_iter().map(Some);
        Self {
            partition,
            missed,
            newer,
            sources: std::iter::once(None).chain(hints).collect(),
            cursor: None,
            stage: SiftStage::Marking,
            failures: 0,
            failures_in_a_row: 0,
        }
    }

    pub fn partition(&self) -> Partition {
        self.partition
    }

    pub fn missed(&self) -> RoundNumber {
        self.missed
    }

    pub fn newer_replicas(&self) -> &[NodeId] {
        &self.newer
    }

    /// Marks the partition, or reads its next page.
    pub(super) fn start_turn(&mut self, cx: &mut Context) {
        if matches!(self.stage, SiftStage::Marking) {
            cx.gc.set_quarantined(self.partition);
            let mark = LossMarker::Moving(self.missed).set(self.partition);
            cx.store.commit(vec![mark], Waiter::Quarantine(self.job()), &mut cx.env);
        } else {
            self.read(cx);
        }
    }

    pub(super) fn resume(
        &mut self,
        outcome: Outcome,
        witnesses: &Witnesses,
        cx: &mut Context,
    ) -> SiftProgress {
        match (mem::replace(&mut self.stage, SiftStage::Reading), outcome) {
            (SiftStage::Marking, Outcome::Committed { is_durable: true }) => self.read(cx),
            (SiftStage::Marking, _) => {
                self.stage = SiftStage::Marking;
                SiftProgress::Failed
            }
            (SiftStage::Reading, Outcome::Read(Ok(page))) => self.on_page(page, witnesses, cx),
            (SiftStage::Comparing(mut batch), Outcome::Compared(SyncAnswer::Page(theirs)))
                if self.is_usable(&theirs) =>
            {
                self.failures_in_a_row = 0;
                batch.match_with(theirs);
                self.probe(batch, witnesses, cx)
            }
            (SiftStage::Comparing(batch), _) => self.on_not_compared(batch, witnesses, cx),
            (SiftStage::Probing(batch, mut probe), outcome) => {
                match probe.on_call_ended(&outcome, cx) {
                    Evidence::Pending => {
                        self.stage = SiftStage::Probing(batch, probe);
                        SiftProgress::Running
                    }
                    evidence => self.commit(batch, evidence, cx),
                }
            }
            (SiftStage::Committing(batch, progress), Outcome::Committed { is_durable: true }) => {
                self.cursor = Some(batch.end);
                progress
            }
            (SiftStage::Reading | SiftStage::Committing(..), _) => SiftProgress::Failed,
        }
    }

    fn read(&mut self, cx: &mut Context) -> SiftProgress {
        let Some(source) = self.sources.front() else { return SiftProgress::Done };
        let space = if source.is_some() { Space::Hints } else { Space::Records };
        let prefix = data_prefix(self.partition, source.as_ref());
        let after = self.cursor.as_ref().map(|key| [&prefix[..], key.bytes()].concat().into());
        let reading = Reading::Quarantine(self.job());
        cx.store.scan(space, prefix, after.unwrap_or_default(), PAGE_BYTES, reading, &mut cx.env);
        SiftProgress::Running
    }

    fn on_page(&mut self, page: Page, witnesses: &Witnesses, cx: &mut Context) -> SiftProgress {
        let are_hints = self.sources.front().is_some_and(Option::is_some);
        let Some(batch) = Batch::new(page, are_hints) else {
            self.sources.pop_front();
            self.cursor = None;
            return self.read(cx);
        };
        if are_hints {
            return self.probe(batch, witnesses, cx);
        }
        let Some(replica) = self.replica_to_ask(cx) else {
            return self.on_not_compared(batch, witnesses, cx);
        };
        let range = SyncRange {
            round: cx.gc.own_round(self.partition),
            leaves: LeafSet::ALL,
            after: self.cursor.as_ref().map_or_default(|key| key.bytes().clone()),
            end: Some(batch.end.clone()),
            held: batch.unmatched.iter().filter_map(hash_of).collect(),
        };
        let ask = |call| PeerMessage::Sync { call, ask: SyncAsk::Page(range) };
        let (purpose, env) = (Purpose::Quarantine(self.job()), &mut cx.env);
        cx.rpc.call(replica, purpose, self.partition, None, ask, env);
        self.stage = SiftStage::Comparing(batch);
        SiftProgress::Running
    }

    /// A reachable replica, if possible one that is known to have a newer copy.
    fn replica_to_ask(&self, cx: &mut Context) -> Option<NodeId> {
        let route = cx.env.route(self.partition)?;
        let mut replicas: Vec<NodeId> = cx.rpc.peers.to_ask(route.others().flatten()).collect();
        if replicas.iter().any(|it| self.newer.contains(it)) {
            replicas.retain(|it| self.newer.contains(it));
        }
        let at = (usize::from(self.partition.0) + self.failures).checked_rem(replicas.len())?;
        Some(replicas[at])
    }

    /// Whether an answer is from a copy without ghosts, and gets past the cursor.
    fn is_usable(&self, theirs: &SyncDifference) -> bool {
        theirs.round >= self.missed && (theirs.end.is_none() || theirs.end > self.cursor)
    }

    fn on_not_compared(
        &mut self,
        batch: Batch,
        witnesses: &Witnesses,
        cx: &mut Context,
    ) -> SiftProgress {
        self.failures += 1;
        self.failures_in_a_row += 1;
        if self.failures_in_a_row <= FAILURES_MAX {
            return SiftProgress::Failed;
        }
        self.probe(batch, witnesses, cx)
    }

    /// Looks for evidence that the unmatched entries are ghosts.
    fn probe(&mut self, batch: Batch, witnesses: &Witnesses, cx: &mut Context) -> SiftProgress {
        let start = |(id, _): &(_, _)| Probe::start(self.job(), id, self.missed, witnesses, cx);
        match batch.unmatched.first().and_then(start) {
            Some(probe) => {
                self.stage = SiftStage::Probing(batch, probe);
                SiftProgress::Running
            }
            None => self.commit(batch, Evidence::Lacking, cx),
        }
    }

    fn commit(&mut self, batch: Batch, evidence: Evidence, cx: &mut Context) -> SiftProgress {
        // Unmatched and superseded entries all leave their place. A record that a newer replica holds unchanged is in
        // neither list, and stays.
        let mut changes = Vec::new();
        for id in batch.unmatched.iter().map(|(id, _)| id).chain(&batch.superseded) {
            if id.hint_for.is_none() {
                cx.store.cache.forget(id);
            }
            changes.push(Change { space: id.space(), key: id.store_key(), value: None });
        }
        // Without evidence, an unmatched entry may be a last copy. It moves in the commit that deletes the original.
        let has_moved = evidence != Evidence::Found && !batch.unmatched.is_empty();
        if has_moved {
            changes.extend(batch.unmatched.iter().map(|(id, stored)| Change {
                space: Space::Meta,
                key: quarantine_key(self.missed, id),
                value: Some(stored.clone()),
            }));
        }
        let progress = SiftProgress::Paused { bytes: batch.bytes, has_moved };
        if changes.is_empty() {
            self.cursor = Some(batch.end);
            return progress;
        }
        cx.store.commit(changes, Waiter::Quarantine(self.job()), &mut cx.env);
        self.stage = SiftStage::Committing(batch, progress);
        SiftProgress::Running
    }

    fn job(&self) -> QuarantineJob {
        QuarantineJob::Sift(self.partition)
    }
}

impl Batch {
    /// Returns `None` for an empty page.
    fn new(page: Page, are_hints: bool) -> Option<Self> {
        let parse = if are_hints { RecordId::from_hint_key } else { RecordId::from_record_key };
        let bytes = page.entries.iter().map(|(key, stored)| key.len() + stored.len()).sum();
        let entry = |(key, stored): (Bytes, Bytes)| Some((parse(&key)?, stored));
        let unmatched: Vec<_> = page.entries.into_iter().filter_map(entry).collect();
        let end = unmatched.last()?.0.key.clone();
        Some(Self { unmatched, superseded: Vec::new(), end, bytes })
    }

    /// Shortens the page to what a peer has compared, and takes out what that peer holds.
    fn match_with(&mut self, theirs: SyncDifference) {
        let sent: usize = theirs.records.iter().map(|(_, sealed)| sealed.stored().len()).sum();
        self.bytes = self.bytes.max(sent);
        if let Some(end) = theirs.end.filter(|end| *end < self.end) {
            self.end = end;
        }
        let records: BTreeMap<Key, Sealed> = theirs.records.into_iter().collect();
        let mut wanted = theirs.wanted;
        wanted.sort_unstable();
        self.unmatched.retain(|(id, stored)| {
            if id.key > self.end {
                return false;
            }
            // A corrupt record stays unmatched. The peer lists as wanted every other one that it lacks or that differs.
            let Ok(ours) = id.open(stored.clone()) else { return true };
            if wanted.binary_search(&id.key).is_err() {
                return false;
            }
            let theirs = records.get(&id.key).and_then(|it| it.open(id.partition, &id.key).ok());
            let is_superseded = theirs.is_some_and(|theirs| theirs.contains(&ours));
            self.superseded.extend(is_superseded.then(|| id.clone()));
            !is_superseded
        });
    }
}

fn hash_of((id, stored): &(RecordId, Bytes)) -> Option<(Key, RecordHash)> {
    Some((id.key.clone(), Sealed::from_stored(stored.clone()).ok()?.hash()))
}
