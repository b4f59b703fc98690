//! A term's transactions and queries: those that wait, and the one turn that runs.
//!
//! A turn takes the waiting requests in order, up to its limits. It leaves out those whose slot has places,
//! because it could otherwise run in the middle of a pipeline's window. No place is granted in such a slot
//! meanwhile. It also leaves out a slot with a running write that may have been reported as unknown, because a
//! listing would miss the item that it creates. Between two turns, each key that has waited starts one batch, so
//! neither turns nor batches can starve.
//!
//! A turn *closes* its slots, so that other requests for them wait until it ends. A *window* is a run of pipelined
//! Redis commands that have reserved their places together.

use std::collections::BTreeSet;

use bytes::Bytes;
use coterie_base::{InsertAll as _, RoundNumber, TraceContext};

use super::batch::{Queued, Stamps};
use super::duty::{Conditions, Done, Duty};
use super::line;
use super::loading::{Loading, key_of, keys_of};
use super::shared::{Lost, Results};
use super::turn::{Surroundings, Turn, TurnProgress};
use super::turn_memory::TurnMemory;
use crate::defect::SeededDefect;
use crate::model::register::{
    ClosedUnit, Form, Journal, Operation, Refusal, RegisterError, RegisterKey, RegisterState,
    Transaction,
};
use crate::ring::zones::MinZones;
use crate::worker::continuation::OpId;
use crate::worker::services::{Context, Env, RecordId};

/// The most queries and transactions with ranges in one turn. Each can hold a large page in memory.
const QUERIES_MAX: usize = 16;

#[derive(Debug, Default)]
pub struct Turns {
    waiting: Vec<Waiting>,
    running: Option<Turn>,
    closed: Closed,
    /// The keys whose batches wait for their slot to open.
    deferred: BTreeSet<RegisterKey>,
    pub memory: TurnMemory,
}

#[derive(Debug)]
struct Waiting {
    op: OpId,
    key: RegisterKey,
    slot: u32,
    request: Queued,
}

#[derive(Debug)]
enum Closed {
    Slots(BTreeSet<u32>),
    /// For a scan, and until a new proposer has stored and replayed the journal.
    Partition,
}

impl Turns {
    /// Closes the partition, and replays the journal that a takeover has found.
    pub fn recover(
        &mut self,
        mut journal: Journal,
        gc_round: RoundNumber,
        stamps: &mut Stamps,
        env: &Env,
    ) {
        if env.has(SeededDefect::TakeoverReopens) {
            journal.closed.clear();
        }
        self.memory.has_journal = true;
        self.memory.restoring.clone_from(&journal.closed);
        // Even an empty journal is stored again. A minority may hold a newer one, which must never surface later.
        if !(journal.entries.is_empty() && env.has(SeededDefect::EmptyJournalNotSettled)) {
            self.running = Some(Turn::recover(journal, gc_round, stamps, env));
            self.closed = Closed::Partition;
        }
    }

    pub fn push(&mut self, key: &RegisterKey, op: OpId, request: Queued) {
        self.waiting.push(Waiting { op, key: key.clone(), slot: key.own_slot(), request });
    }

    pub fn running(&mut self) -> Option<&mut Turn> {
        self.running.as_mut()
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Whether [`Self::start`] may find a request.
    pub fn is_due(&self) -> bool {
        self.running.is_none() && !self.waiting.is_empty()
    }

    pub fn holds_older(&self, round: RoundNumber) -> bool {
        self.running.as_ref().is_some_and(|turn| turn.conditions.gc_round < round)
    }

    pub fn is_closed(&self, key: &RegisterKey) -> bool {
        match &self.closed {
            Closed::Slots(slots) => !slots.is_empty() && slots.contains(&key.own_slot()),
            Closed::Partition => true,
        }
    }

    #[inline]
    pub fn is_restoring(&self, key: &RegisterKey) -> bool {
        ClosedUnit::any_has(&self.memory.restoring, key)
    }

    /// A commit of the proposer's copy has become durable.
    pub fn on_stored(&mut self, id: &RecordId, stored: &Bytes) {
        let Some(key) = RegisterKey::from_stored(id.key.clone()) else { return };
        let is_listing = self.running().and_then(Turn::loading).is_some() && self.is_closed(&key);
        // A record that cannot be decoded counts as existing. That can only shorten a remembered run of tombstones.
        let exists =
            || !id.open(stored.clone()).is_ok_and(|it| RegisterState::of(&it).value.is_none());
        if (is_listing || self.memory.runs.contain(&key)) && exists() {
            self.memory.runs.on_stored(key, is_listing);
        }
    }

    /// Whether the key's slot is closed, or a request waits to close it.
    pub fn needs_slot(&self, key: &RegisterKey) -> bool {
        let slot = key.own_slot();
        self.is_closed(key) || self.waiting.iter().any(|it| it.slot == slot)
    }

    /// Notes a key whose batch must start when its slot opens.
    pub fn defer(&mut self, key: &RegisterKey) {
        self.deferred.insert(key.clone());
    }

    /// The keys on which a batch may be due: those of duties, and those whose slots have opened.
    pub fn take_due_keys(&mut self) -> Vec<RegisterKey> {
        match &self.running {
            Some(turn) => turn.duties.due_keys(),
            None => std::mem::take(&mut self.deferred).into_iter().collect(),
        }
    }

    pub fn start_duty(&mut self, key: &RegisterKey) -> Option<(Duty, Conditions)> {
        let turn = self.running.as_mut()?;
        Some((turn.duties.start(key)?, turn.conditions))
    }

    /// The batch of a duty has ended. A turn that was dropped has no successor, so this is the running one's.
    pub fn on_duty_done(&mut self, key: &RegisterKey, done: Done, gc_round: RoundNumber) {
        let Some(turn) = &mut self.running else { return };
        turn.duties.on_done();
        turn.conditions.gc_round = turn.conditions.gc_round.min(gc_round);
        match (turn.loading(), done) {
            (Some(loading), Done::Loaded(state)) => _ = loading.states.insert(key.clone(), state),
            (Some(loading), Done::Oversized(bytes)) => _ = loading.sizes.insert(key.clone(), bytes),
            (None, _) | (_, Done::Stored) => {}
        }
    }

    /// Withdraws a request. Returns false unless it waits, or is a transaction that has not been evaluated.
    pub fn cancel(&mut self, op: OpId) -> bool {
        if let Some(index) = self.waiting.iter().position(|it| it.op == op) {
            self.waiting.remove(index);
            return true;
        }
        let loading = self.running.as_mut().and_then(Turn::loading);
        loading.is_some_and(|loading| line::remove(&mut loading.transactions, op))
    }

    /// Begins a turn, if a request waits outside the blocked slots. Returns whether it did.
    pub fn start(
        &mut self,
        blocked_slots: &BTreeSet<u32>,
        around: &mut Surroundings<'_>,
        cx: &mut Context,
    ) -> bool {
        let taken = self.take_requests(blocked_slots);
        if taken.is_empty() {
            return false;
        }
        self.closed = if taken.iter().any(Waiting::is_scan) {
            Closed::Partition
        } else {
            Closed::Slots(taken.iter().map(|it| it.slot).insert_all())
        };
        self.memory.runs.begin_turn();
        let needs_zones = taken.iter().any(|it| it.request.min_zones == MinZones::Two);
        let conditions = Conditions {
            gc_round: cx.gc.own_round(around.route.partition),
            min_zones: if needs_zones { MinZones::Two } else { MinZones::One },
            trace: taken.iter().find_map(|it| it.request.trace.filter(TraceContext::is_sampled)),
        };
        let mut loading = Loading::default();
        for Waiting { op, key, request, .. } in taken {
            let Surroundings { term, route, .. } = around;
            loading.add((op, key, request), route, term, &self.memory, &mut cx.env);
        }
        // A takeover that finds no journal stores none, so it would not override entries that only a minority holds.
        // A partition's first journal is therefore empty, and is stored before any with entries.
        let needs_marker = loading.writes() && !self.memory.has_journal;
        let turn = self.running.insert(Turn::new(loading, conditions));
        if needs_marker && !cx.env.has(SeededDefect::NoMarker) {
            turn.store_empty_journal(&mut around.term, &self.memory);
            self.memory.has_journal = true;
        }
        true
    }

    /// Lets the running turn take its next step. `None` if there is none, or if it has to wait.
    pub fn advance(
        &mut self,
        around: &mut Surroundings<'_>,
        cx: &mut Context,
    ) -> Result<Option<TurnProgress>, Lost> {
        let Some(turn) = &mut self.running else { return Ok(None) };
        let Some(mut progress) = turn.advance(around, &mut self.memory, cx)? else {
            return Ok(None);
        };
        if turn.is_over() {
            self.running = None;
            self.closed = Closed::default();
        }
        let left = progress.left.drain(..).map(|(op, request)| {
            let key = key_of(&request).clone();
            Waiting { op, slot: key.own_slot(), key, request }
        });
        self.waiting.splice(..0, left);
        Ok(Some(progress))
    }

    /// Refuses the requests that are in no journal. The term must take no further request.
    pub fn refuse_waiting(&mut self, refusal: Refusal, results: &mut Results, env: &mut Env) {
        let error = RegisterError::NotStarted(refusal);
        results.extend(self.waiting.drain(..).map(|it| (it.op, Err(error))));
        // The slots of a dropped turn stay closed. Nothing has to open them, because the term is ending.
        if let Some(turn) = self.running.take_if(|turn| turn.has_changed_nothing()) {
            turn.end(refusal, results, env);
        }
    }

    pub fn end(self, refusal: Refusal, results: &mut Results, env: &mut Env) {
        self.running.into_iter().for_each(|turn| turn.end(refusal, results, env));
    }

    /// Takes the waiting requests that fit one turn. The first transaction is exempt from the limits on keys and bytes.
    fn take_requests(&mut self, blocked_slots: &BTreeSet<u32>) -> Vec<Waiting> {
        let mut keys = BTreeSet::new();
        let mut bytes = 0;
        let mut queries = 0;
        let mut is_first = true;
        let fits = |waiting: &mut Waiting| {
            if blocked_slots.contains(&waiting.slot) && !waiting.is_scan() {
                return false;
            }
            let Operation::Transact(transaction) = &waiting.request.operation else {
                queries += 1;
                return queries <= QUERIES_MAX;
            };
            if transaction.ranges().is_some_and(|it| !it.steps.is_empty()) {
                queries += 1;
                if queries > QUERIES_MAX {
                    return false;
                }
            }
            if keys.len() <= Transaction::KEYS_MAX {
                keys.extend(keys_of(&waiting.request).iter().cloned());
            }
            bytes += waiting.request.operation.value_bytes();
            std::mem::take(&mut is_first)
                || (keys.len() <= Transaction::KEYS_MAX && bytes <= Transaction::BYTES_MAX)
        };
        self.waiting.extract_if(.., fits).collect()
    }
}

impl Waiting {
    /// A scan may see the middle of a pipeline's window, so it does not wait for places.
    fn is_scan(&self) -> bool {
        let Operation::Query(query) = &self.request.operation else { return false };
        matches!(query.form, Form::Stored | Form::Kept)
    }
}

impl Default for Closed {
    fn default() -> Self {
        Self::Slots(BTreeSet::new())
    }
}
