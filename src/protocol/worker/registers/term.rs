//! A term: one replica's time as the proposer of a partition, from its takeover until its ballot ends.
//!
//! Invariants:
//! - A key has at most one running batch. While a turn has closed its slot, only that turn starts one.
//! - An Accept is never abandoned within its ballot. The proposer's own record of the current ballot has
//!   therefore been accepted by a quorum whenever the next batch reads it.
//!
//! A turn *closes* the slots that it uses, so that other requests for them wait, and loads and stores registers through
//! *duties*, which run as batches. A *check* is a round that confirms the ballot for reads. A term *yields* by
//! finishing what it has started and refusing the rest. When a method returns `Lost`, the proposer ends the term, and
//! `end` answers every request that is left.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{NodeId, RoundNumber};
use rustc_hash::FxHashMap;

use super::batch::{Batch, Proposing, Queued, Stamps};
use super::contact::Contact;
use super::electors::Electors;
use super::line::{EmptyPlace, Entered};
use super::loading::key_of;
use super::places::Places;
use super::queue::{KeyQueue, report};
use super::reads::{Check, read_cached};
use super::round::{Round, Tally};
use super::settlement::Settlement;
use super::shared::{Lost, Results, Shared, ended};
use super::snapshots::OfTerm;
use super::takeover::newest_journal;
use super::turn::{Surroundings, Turn, TurnProgress};
use super::turns::Turns;
use super::vacancy::Vacancy;
use crate::defect::SeededDefect;
use crate::model::register::{
    Access, Ballot, Claim, Job, Operation, PlaceId, Refusal, RegisterError, RegisterKey,
    RegisterResult,
};
use crate::wire::{CallId, Question, Vote};
use crate::worker::continuation::OpId;
use crate::worker::services::{Context, Env, RecordId, Route};

/// A term yields after half of its stamps. Its running batches cannot use up the other half.
const STAMPS_MAX: u32 = 1 << 31;

#[derive(Debug)]
pub struct Term {
    route: Arc<Route>,
    /// `None` until the takeover is won.
    stamps: Option<Stamps>,
    /// The keys that have requests.
    keys: BTreeMap<RegisterKey, Box<KeyQueue>>,
    /// The key of each running round.
    rounds: FxHashMap<CallId, RegisterKey>,
    /// The check of the reads that were answered from the cache.
    check: Option<Box<Check>>,
    phase: Phase,
    /// The replicas that had promised the ballot before the current places were granted.
    electors: Electors,
    /// The results whose messages are being published. The next proposer's must not overtake them.
    publishing: usize,
    /// Whether another replica may have taken over unnoticed.
    contact: Contact,
    pub settlement: Settlement,
    /// The version that the registers without a record share.
    vacancy: Vacancy,
    /// `None` until the term has met a transaction, a query or a journal.
    turns: Option<Box<Turns>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Serving,
    /// Serving, and it has granted a place.
    Reserving,
    /// It takes only requests that fill a place, and finishes all that it has taken.
    Closing,
    /// It only finishes its running batches.
    Yielding,
}

impl Term {
    pub fn new(route: Arc<Route>) -> Self {
        Self {
            route,
            stamps: None,
            keys: BTreeMap::new(),
            rounds: FxHashMap::default(),
            check: None,
            phase: Phase::Serving,
            electors: Electors::default(),
            publishing: 0,
            contact: Contact::default(),
            settlement: Settlement::default(),
            vacancy: Vacancy::default(),
            turns: None,
        }
    }

    pub fn route(&self) -> &Arc<Route> {
        &self.route
    }

    pub fn ballot(&self) -> Option<Ballot> {
        self.stamps.as_ref().map(|stamps| stamps.ballot)
    }

    pub fn is_busy(&self) -> bool {
        !self.rounds.is_empty() || self.turns.as_ref().is_some_and(|it| it.is_running())
    }

    pub fn is_yielding(&self) -> bool {
        matches!(self.phase, Phase::Closing | Phase::Yielding)
    }

    pub fn is_closing(&self) -> bool {
        self.phase == Phase::Closing
    }

    /// Whether it has finished yielding.
    pub fn is_over(&self, places: &Places) -> bool {
        self.is_yielding()
            && !self.is_busy()
            && self.publishing == 0
            && self.check.is_none()
            && !places.has_any(self.route.partition)
    }

    pub fn is_exhausted(&self) -> bool {
        self.stamps.as_ref().is_some_and(|stamps| stamps.used >= STAMPS_MAX)
    }

    pub fn holds_older(&self, round: RoundNumber) -> bool {
        self.keys.values().flat_map(|queue| &queue.batch).any(|batch| batch.gc_round < round)
            || self.turns.as_ref().is_some_and(|it| it.holds_older(round))
    }

    /// Returns whether a comparison has started. A running batch could make the roots differ.
    pub fn try_to_settle(&mut self, cx: &mut Context) -> bool {
        let ballot = self.ballot().filter(|_| !self.is_busy());
        ballot.is_some_and(|ballot| self.settlement.compare(ballot, &self.route, cx))
    }

    pub fn begin(
        &mut self,
        ballot: Ballot,
        prepare: &Round,
        shared: &mut Shared<'_>,
        cx: &mut Context,
    ) {
        self.electors = Electors::new(prepare);
        let stamps = self.stamps.insert(Stamps { ballot, used: 0 });
        self.vacancy.renew(stamps);
        self.contact.on_win(&self.route, cx);
        // The replay closes the partition. It must begin before any batch, which could see half a transaction.
        if let Some(journal) = newest_journal(prepare) {
            let gc_round = cx.gc.own_round(self.route.partition);
            self.turns.get_or_insert_default().recover(journal, gc_round, stamps, &cx.env);
            self.start_due_batches(shared, cx);
        }
        self.try_to_settle(cx);
        for key in self.keys.keys().cloned().collect::<Vec<_>>() {
            self.start_batch(&key, shared, cx);
        }
    }

    pub fn submit(
        &mut self,
        key: &RegisterKey,
        op: OpId,
        request: Queued,
        shared: &mut Shared<'_>,
        cx: &mut Context,
    ) {
        if request.operation.needs_turn() {
            self.try_to_settle(cx);
            let turns = self.turns.get_or_insert_default();
            // A scan that continues its snapshot asks only for kept states, which are in memory. It needs no turn.
            if let (Operation::Query(query), Some(stamps)) = (&request.operation, &mut self.stamps)
                && let Some(hold) = query.hold_of_scan().filter(|it| it.id.is_some())
            {
                let at =
                    &mut OfTerm { partition: self.route.partition, stamps, memory: &turns.memory };
                let result =
                    shared.snapshots.answer_scan((key, query, hold), request.allowance, at, cx);
                return self.confirm(op, &request, result, shared, cx);
            }
            return turns.push(key, op, request);
        }
        let stored_bytes = cx.store.cache.size_hint(self.route.partition, key.stored());
        if let Err(error) = request.admit(stored_bytes) {
            return shared.results.push_back((op, Err(error)));
        }
        self.try_to_settle(cx);
        let (place, mut is_at_rest) = (request.place, true);
        let entered = match self.keys.get_mut(key) {
            Some(_) if place.is_none() && cx.env.has(SeededDefect::PlaceIgnored) => {
                is_at_rest = false;
                Entered::Ready(request)
            }
            Some(queue) => {
                is_at_rest = queue.is_at_rest();
                queue.line.enter(op, request)
            }
            None if place.is_some() => Entered::PlaceLost,
            None => Entered::Ready(request),
        };
        match entered {
            Entered::PlaceLost => {
                let error = RegisterError::NotStarted(Refusal::PlaceLost);
                return shared.results.push_back((op, Err(error)));
            }
            Entered::Held => {}
            // While a batch runs, the cached copy may hold a write that no quorum has accepted yet.
            Entered::Ready(request) if is_at_rest && self.read(key, op, &request, shared, cx) => {}
            Entered::Ready(request) => {
                self.keys.entry(key.clone()).or_default().line.ready.push_back((op, request));
            }
        }
        place.into_iter().for_each(|id| shared.places.remove(self.route.partition, id));
        self.start_batch(key, shared, cx);
    }

    /// Appends an empty place to the key's line, unless the key is busy.
    pub fn reserve(
        &mut self,
        claim: Claim,
        places: &mut Places,
        cx: &mut Context,
    ) -> Option<PlaceId> {
        let (Claim { key, access }, partition) = (claim, self.route.partition);
        // A request for a large value may have to wait for room, and must not block the key meanwhile.
        if access != Access::Replace && cx.store.cache.size_hint(partition, key.stored()) > 0 {
            return None;
        }
        if self.turns.as_ref().is_some_and(|it| it.needs_slot(&key)) {
            return None;
        }
        // No place exists now, so every replica that has promised so far did so before this one.
        if self.keys.is_empty() {
            self.electors.on_idle();
        }
        let id = PlaceId(self.stamps.as_mut()?.next().0);
        let place = EmptyPlace { id, writes: access != Access::Read };
        self.keys.entry(key.clone()).or_default().line.reserve(place).then(|| {
            self.phase = Phase::Reserving;
            places.insert(partition, place.id, key, &mut cx.env);
            place.id
        })
    }

    /// Drops an empty place. Without `force`, it stays unless somebody waits for it.
    pub fn drop_place(
        &mut self,
        id: PlaceId,
        force: bool,
        shared: &mut Shared<'_>,
        cx: &mut Context,
    ) {
        // A yielding term and a turn that needs the slot both wait for the place, as a request behind it would.
        let (partition, force) = (self.route.partition, force || self.is_yielding());
        let Some(key) = shared.places.key(partition, id) else { return };
        let force = force || self.turns.as_ref().is_some_and(|it| it.needs_slot(&key));
        if let Some(queue) =
            self.keys.get_mut(&key).filter(|it| force || it.line.has_held_requests())
        {
            queue.line.drop_place(id);
            shared.places.remove(partition, id);
            self.start_batch(&key, shared, cx);
        }
    }

    /// The proposer's copy is about to lose a record.
    pub fn on_removal(&mut self) {
        if let Some(stamps) = &self.stamps {
            self.vacancy.renew(stamps);
        }
    }

    /// A commit of the proposer's copy has become durable.
    pub fn on_stored(&mut self, id: &RecordId, stored: &Bytes) {
        if let Some(turns) = &mut self.turns {
            turns.on_stored(id, stored);
        }
    }

    pub fn on_published(&mut self) {
        self.publishing = self.publishing.saturating_sub(1);
    }

    /// Withdraws a request. Returns false if it has been applied, or is in a job.
    pub fn cancel(&mut self, key: &RegisterKey, op: OpId, env: &mut Env) -> bool {
        if self.turns.as_mut().is_some_and(|it| it.cancel(op)) {
            return true;
        }
        let Some(queue) = self.keys.get_mut(key) else { return false };
        let is_found = queue.cancel(op, env);
        if queue.is_idle() {
            self.keys.remove(key);
        }
        is_found
    }

    /// Reads the register of a parked watch again.
    pub fn wake(&mut self, key: &RegisterKey, op: OpId, shared: &mut Shared<'_>, cx: &mut Context) {
        if let Some(request) = self.keys.get_mut(key).and_then(|it| it.unpark(op, &mut cx.env)) {
            self.submit(key, op, request, shared, cx);
        }
    }

    /// Counts a vote, or a timeout if there is none, and advances the round's batch.
    pub fn on_round(
        &mut self,
        call: CallId,
        vote: Option<(NodeId, Vote)>,
        shared: &mut Shared<'_>,
        cx: &mut Context,
    ) -> Result<(), Lost> {
        if let Some(vote) = &vote {
            self.electors.on_vote(call, vote, || self.rounds.contains_key(&call));
        }
        if let Some((from, Vote::Root(root))) = vote {
            if self.settlement.on_root(call, (from, root), &self.route, &cx.env) {
                self.contact.on_win(&self.route, cx);
            }
            return Ok(());
        }
        if let Some(check) = self.check.as_mut().filter(|check| check.is(call)) {
            match vote {
                Some((from, vote)) => check.round.on_timed_vote(from, vote, cx),
                None => check.round.on_timer(cx),
            }
            return self.advance_check(shared, cx);
        }
        if let Some(turn) = self.turn() {
            if let Some(round) = turn.loading().and_then(|it| it.round(call)) {
                match vote {
                    Some((from, vote)) => round.on_vote(from, vote),
                    None => round.on_timer(cx),
                }
                return Ok(());
            } else if vote.is_none() && turn.on_job(call, None, &cx.env) {
                return Ok(());
            }
        }
        self.advance(call, shared, cx, |batch, cx| match vote {
            Some((from, vote)) => batch.on_vote(from, vote, cx),
            None => batch.on_timer(cx),
        })
    }

    /// A job has returned. It is ignored if its batch has ended or has started over.
    pub fn on_ran(
        &mut self,
        call: CallId,
        job: Job,
        shared: &mut Shared<'_>,
        cx: &mut Context,
    ) -> Result<(), Lost> {
        if self.turn().is_some_and(|turn| turn.on_job(call, Some(&job), &cx.env)) {
            return Ok(());
        }
        self.advance(call, shared, cx, |batch, _| batch.on_ran(job))
    }

    /// Advances the batches that may have waited for a node that is now unreachable.
    pub fn on_unreachable(
        &mut self,
        node: NodeId,
        shared: &mut Shared<'_>,
        cx: &mut Context,
    ) -> Result<(), Lost> {
        if !self.route.others().any(|other| other == Some(node)) {
            return Ok(());
        }
        self.contact.on_unreachable();
        self.advance_check(shared, cx)?;
        let calls: Vec<CallId> = self.running().map(Round::call).collect();
        calls.into_iter().try_for_each(|call| self.advance(call, shared, cx, |_, _| {}))
    }

    /// Takes a newer route. If it has other replicas, the running rounds must `restart`.
    pub fn set_route(&mut self, route: Arc<Route>, restart: bool, cx: &mut Context) {
        self.route = route;
        if restart {
            // Earlier votes and Merkle roots may come from replicas that have since left or lost data.
            if !cx.env.has(SeededDefect::SettledSurvivesView) {
                self.settlement.clear();
            }
            if let Some(check) = &mut self.check {
                check.round.restart(Question::Confirm, self.route.clone(), cx);
            }
            let route = self.route.clone();
            if let Some(loading) = self.turn().and_then(Turn::loading) {
                loading.restart(&route, cx);
            }
            self.rounds.clear();
            for (key, queue) in &mut self.keys {
                if let Some(batch) = &mut queue.batch {
                    batch.restart(self.route.clone(), cx);
                    self.rounds.insert(batch.round.call(), key.clone());
                }
            }
        }
    }

    /// Begins to yield to another replica. A term that has granted places serves them first, because their
    /// requests cannot run anywhere else.
    pub fn give_way(&mut self, shared: &mut Shared<'_>, env: &mut Env) {
        match self.phase {
            Phase::Reserving | Phase::Closing => self.phase = Phase::Closing,
            Phase::Serving | Phase::Yielding => self.start_yielding(shared, env),
        }
    }

    /// Drops its places, and refuses the requests that are in no batch or in a job, and all later ones.
    pub fn start_yielding(&mut self, shared: &mut Shared<'_>, env: &mut Env) {
        shared.places.remove_all(self.route.partition);
        self.refuse_waiting(Refusal::NotProposer, shared.results, env);
    }

    fn refuse_waiting(&mut self, refusal: Refusal, results: &mut Results, env: &mut Env) {
        self.phase = Phase::Yielding;
        if let Some(check) = self.check.take() {
            check.abandon(refusal, results, env);
        }
        self.turns.iter_mut().for_each(|turns| turns.refuse_waiting(refusal, results, env));
        self.keys.retain(|_, queue| {
            // A batch that waits for its job has sent no Accept, so its requests can still be refused.
            if let Some(mut batch) = queue.batch.take_if(|batch| batch.awaits_job()) {
                batch.round.cancel(env);
                self.rounds.remove(&batch.round.call());
                queue.line.ready.append(&mut batch.requests);
            }
            queue.refuse_waiting(refusal, results, env);
            queue.batch.is_some()
        });
    }

    /// Ends the term. Only the writes that have changed a state have an unknown outcome.
    pub fn end(mut self, refusal: Refusal, results: &mut Results, env: &mut Env) {
        self.refuse_waiting(refusal, results, env);
        let not_started = RegisterError::NotStarted(refusal);
        for batch in self.keys.into_values().filter_map(|queue| queue.batch) {
            batch.round.cancel(env);
            results.extend(batch.requests.into_iter().map(|(op, _)| (op, Err(not_started))));
            results.extend(batch.results.into_iter().map(|it| ended(it, refusal)));
        }
        self.turns.into_iter().for_each(|turns| turns.end(refusal, results, env));
    }

    /// Lets the running turn go on as far as it can, and starts the next ones. Call it after every event.
    #[inline]
    pub fn advance_turns(&mut self, shared: &mut Shared<'_>, cx: &mut Context) -> Result<(), Lost> {
        while self.turns.as_ref().is_some_and(|it| it.is_running() || it.is_due())
            && let Some(progress) = self.step_turns(shared, cx)?
        {
            for (op, request, result) in progress.unconfirmed {
                self.confirm(op, &request, result, shared, cx);
            }
            for finished in progress.finished {
                let key = key_of(&finished.1).clone();
                self.publishing +=
                    report(&key, self.route.partition, finished, shared.results, &mut cx.env);
            }
            self.start_due_batches(shared, cx);
        }
        Ok(())
    }

    /// Starts or advances a turn. Returns `None` if it has to wait.
    fn step_turns(
        &mut self,
        shared: &mut Shared<'_>,
        cx: &mut Context,
    ) -> Result<Option<TurnProgress>, Lost> {
        let (Some(turns), Some(stamps)) = (&mut self.turns, &mut self.stamps) else {
            return Ok(None);
        };
        let keys = &self.keys;
        // Only batches use `is_restoring` and `electors`. A turn finds the groups that are being restored in its own
        // memory.
        let term = Proposing {
            stamps,
            disks: shared.disks,
            snapshots: shared.snapshots,
            interpreter: shared.interpreter,
            is_restoring: false,
            is_in_doubt: self.contact.is_in_doubt(&self.route, cx),
            is_settled: self.settlement.is_settled(),
            electors: None,
        };
        let is_running = &|key: &RegisterKey| keys.get(key).is_some_and(|it| it.batch.is_some());
        let is_any_running = &|range: &Range<Bytes>| {
            keys.iter().any(|it| it.1.batch.is_some() && range.contains(it.0.stored().bytes()))
        };
        let (route, results) = (&self.route, &mut *shared.results);
        let around = &mut Surroundings { term, route, results, is_running, is_any_running };
        if turns.is_running() {
            return turns.advance(around, cx);
        }
        // A turn must not run between the commands that have places, or miss the item that an overdue write creates.
        let has_granted =
            self.phase != Phase::Serving && !cx.env.has(SeededDefect::TurnSplitsWindow);
        let is_blocking = |queue: &KeyQueue| {
            (has_granted && queue.has_places())
                || queue.batch.as_ref().is_some_and(|it| it.has_overdue_write(cx.env.now.mono))
        };
        let mut blocked_slots = BTreeSet::new();
        blocked_slots.extend(keys.iter().filter(|it| is_blocking(it.1)).map(|it| it.0.own_slot()));
        Ok(turns.start(&blocked_slots, around, cx).then(TurnProgress::default))
    }

    fn start_due_batches(&mut self, shared: &mut Shared<'_>, cx: &mut Context) {
        for key in self.turns.as_mut().map_or_default(|it| it.take_due_keys()) {
            self.keys.entry(key.clone()).or_default();
            self.start_batch(&key, shared, cx);
        }
    }

    fn turn(&mut self) -> Option<&mut Turn> {
        self.turns.as_mut()?.running()
    }

    fn running(&self) -> impl Iterator<Item = &Round> {
        self.keys.values().flat_map(|queue| &queue.batch).map(|batch| &batch.round)
    }

    /// Answers a read from the cache, if it needs no batch. No batch of its key may be running or due.
    fn read(
        &mut self,
        key: &RegisterKey,
        op: OpId,
        request: &Queued,
        shared: &mut Shared<'_>,
        cx: &mut Context,
    ) -> bool {
        let is_read = !request.operation.is_write() && !request.operation.is_watch();
        let Some(ballot) = self.ballot().filter(|_| is_read) else { return false };
        let needs_batch = |it: &Turns| must_wait(key, request, it, &cx.env) || it.is_restoring(key);
        if self.turns.as_deref().is_some_and(needs_batch) {
            return false;
        }
        let (partition, is_settled) = (self.route.partition, self.settlement.is_settled());
        let result =
            read_cached(partition, key, request, ballot, is_settled, shared.interpreter, cx);
        // Only a batch can reopen a place, so a read that keeps its place runs as one.
        let Some(mut result) = result.filter(|it| request.kept_place(it).is_none()) else {
            return false;
        };
        self.vacancy.label(&request.operation, &mut result);
        self.confirm(op, request, result, shared, cx);
        true
    }

    /// Reports a result that has changed nothing, once a quorum has confirmed the ballot since its request arrived.
    fn confirm(
        &mut self,
        op: OpId,
        request: &Queued,
        result: RegisterResult,
        shared: &mut Shared<'_>,
        cx: &mut Context,
    ) {
        let Some(ballot) = self.ballot() else { unreachable!("only a won term has results") };
        let answer = (op, result);
        if request.confirmed == Some(ballot)
            || cx.env.has(SeededDefect::ReadWithoutCheck)
            || (request.operation.needs_turn() && cx.env.has(SeededDefect::ReadOnlyUnconfirmed))
        {
            self.contact.on_win(&self.route, cx);
            shared.results.push_back(answer);
        } else if let Some(check) = &mut self.check {
            check.add(answer, request.trace, &cx.env);
        } else {
            *shared.batches += 1;
            self.check =
                Some(Check::start(answer, request.trace, ballot, self.route.clone(), cx).into());
        }
    }

    fn advance_check(&mut self, shared: &mut Shared<'_>, cx: &mut Context) -> Result<(), Lost> {
        let (Some(ballot), Some(check)) = (self.ballot(), &mut self.check) else { return Ok(()) };
        match check.advance(ballot, &self.route, shared, cx) {
            Tally::Pending => {}
            Tally::Lost => return Err(Lost),
            Tally::Won => {
                self.contact.on_win(&self.route, cx);
                self.check.take_if(|check| check.is_done());
            }
        }
        Ok(())
    }

    fn start_batch(&mut self, key: &RegisterKey, shared: &mut Shared<'_>, cx: &mut Context) {
        let (Some(queue), Some(stamps)) = (self.keys.get_mut(key), &mut self.stamps) else {
            return;
        };
        queue.line.advance();
        if queue.batch.is_some() {
            return;
        }
        let route = &self.route;
        // A duty goes first, because the key's requests wait until its turn has ended.
        let batch = if let Some((duty, conditions)) =
            self.turns.as_mut().and_then(|it| it.start_duty(key))
        {
            Batch::for_duty(key.clone(), duty, conditions, stamps.ballot, route.clone(), cx)
        } else if let Some((_, first)) = queue.line.ready.front() {
            if let Some(turns) = self.turns.as_mut().filter(|it| must_wait(key, first, it, &cx.env))
            {
                return turns.defer(key);
            }
            let requests = std::mem::take(&mut queue.line.ready);
            let is_in_doubt = self.contact.is_in_doubt(route, cx);
            let is_settled = self.settlement.is_settled();
            let is_restoring = self.turns.as_ref().is_some_and(|it| it.is_restoring(key));
            // The electors matter only once the batch has read other replicas, so `advance` supplies them.
            let mut term = shared.proposing(stamps, is_in_doubt, is_settled, is_restoring, None);
            Batch::start(key.clone(), requests, route.clone(), &mut term, cx)
        } else {
            if queue.is_idle() {
                self.keys.remove(key);
            }
            return;
        };
        *shared.batches += 1;
        self.rounds.insert(batch.round.call(), key.clone());
        queue.batch = Some(batch);
    }

    fn advance(
        &mut self,
        call: CallId,
        shared: &mut Shared<'_>,
        cx: &mut Context,
        update: impl FnOnce(&mut Batch, &mut Context),
    ) -> Result<(), Lost> {
        let Some(key) = self.rounds.remove(&call) else { return Ok(()) };
        let (Some(queue), Some(stamps)) = (self.keys.get_mut(&key), &mut self.stamps) else {
            unreachable!("a round belongs to a key of a won term");
        };
        let Some(batch) = &mut queue.batch else { unreachable!("a round belongs to a batch") };
        update(batch, cx);
        let is_in_doubt = self.contact.is_in_doubt(&self.route, cx);
        let is_settled = self.settlement.is_settled();
        // A term that is still `Serving` has granted no place, so a late write of a deposed proposer can void none.
        let electors = (self.phase != Phase::Serving).then_some(self.electors.get());
        let is_restoring = self.turns.as_ref().is_some_and(|it| it.is_restoring(&key));
        let mut term = shared.proposing(stamps, is_in_doubt, is_settled, is_restoring, electors);
        match batch.advance(&mut term, cx) {
            Tally::Pending => _ = self.rounds.insert(batch.round.call(), key),
            Tally::Lost => {
                if batch.round.lacks_own_vote() {
                    shared.disks.on_fault(&cx.env);
                }
                return Err(Lost);
            }
            Tally::Won => {
                if batch.proves_contact() {
                    self.contact.on_win(&self.route, cx);
                }
                for (_, request, result) in &mut batch.results {
                    self.vacancy.label(&request.operation, result);
                }
                if let Some(turns) = &mut self.turns {
                    if batch.has_written() && !cx.env.has(SeededDefect::GroupVersionStays) {
                        turns.memory.versions.on_write(&key);
                    }
                    if let Some(duty) = batch.duty.take() {
                        turns.on_duty_done(&key, duty.done, batch.gc_round);
                    }
                }
                self.publishing +=
                    queue.finish(&key, self.phase != Phase::Yielding, shared, &mut cx.env);
                self.start_batch(&key, shared, cx);
            }
        }
        Ok(())
    }
}

/// Whether a client's request must wait for a turn to open its slot.
fn must_wait(key: &RegisterKey, request: &Queued, turns: &Turns, env: &Env) -> bool {
    let passes = (env.has(SeededDefect::SetPassesTurn) && request.operation.is_blind())
        || (env.has(SeededDefect::ReadPassesTurn) && !request.operation.is_write());
    turns.is_closed(key) && !passes
}
