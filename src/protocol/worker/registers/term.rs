//! A term: one replica's time as the proposer of a partition, from its takeover until its ballot ends.
//!
//! Invariants:
//! - A key has at most one running batch.
//! - An Accept is never abandoned within its ballot. The proposer's own record of the current ballot has
//!   therefore been accepted by a quorum whenever the next batch reads it.

use std::collections::BTreeMap;
use std::sync::Arc;

use rustc_hash::FxHashMap;

use super::batch::{Batch, Queued, Requests, Stamps, time};
use super::contact::Contact;
use super::reads::{Check, read_cached};
use super::round::{Round, Tally};
use super::settlement::Settlement;
use super::shared::{Results, Shared};
use crate::protocol::defect::SeededDefect;
use crate::protocol::message::{CallId, Question, Vote};
use crate::protocol::register::{
    Answer, Ballot, Job, Operation, Refusal, RegisterError, RegisterKey, Status, Time,
};
use crate::protocol::timers::TimerKey;
use crate::protocol::worker::continuation::{OpId, RegisterTimer, Timer};
use crate::protocol::worker::services::{Context, Env, Route};
use crate::types::{NodeId, RoundNumber};

/// A term yields after this many stamps. Its running batches cannot use up the rest.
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
    /// Whether it only finishes its running batches.
    is_yielding: bool,
    contact: Contact,
    pub settlement: Settlement,
}

#[derive(Debug, Default)]
struct KeyQueue {
    batch: Option<Batch>,
    waiting: Requests,
    /// Watches that have seen their version, and wait for the next change.
    parked: BTreeMap<OpId, (Queued, TimerKey)>,
}

/// A round was lost, so the term must end.
pub struct Lost;

impl Term {
    pub fn new(route: Arc<Route>) -> Self {
        let (keys, rounds, contact) = (BTreeMap::new(), FxHashMap::default(), Contact::default());
        let (stamps, check, settlement) = (None, None, Settlement::default());
        Self { route, stamps, keys, rounds, check, is_yielding: false, contact, settlement }
    }

    pub fn route(&self) -> &Arc<Route> {
        &self.route
    }

    pub fn ballot(&self) -> Option<Ballot> {
        self.stamps.as_ref().map(|stamps| stamps.ballot)
    }

    pub fn is_busy(&self) -> bool {
        !self.rounds.is_empty()
    }

    pub fn is_yielding(&self) -> bool {
        self.is_yielding
    }

    pub fn is_exhausted(&self) -> bool {
        self.stamps.as_ref().is_some_and(|stamps| stamps.used >= STAMPS_MAX)
    }

    pub fn holds_older(&self, round: RoundNumber) -> bool {
        self.keys.values().flat_map(|queue| &queue.batch).any(|batch| batch.gc_round < round)
    }

    /// Returns whether a comparison has started. A running batch could make the roots differ.
    pub fn try_to_settle(&mut self, cx: &mut Context) -> bool {
        let ballot = self.ballot().filter(|_| !self.is_busy());
        ballot.is_some_and(|ballot| self.settlement.compare(ballot, &self.route, cx))
    }

    /// The takeover is won.
    pub fn begin(&mut self, ballot: Ballot, shared: &mut Shared<'_>, cx: &mut Context) {
        self.stamps = Some(Stamps { ballot, used: 0 });
        self.contact.on_win(&self.route, cx);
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
        let stored_bytes = cx.store.cache.size_hint(self.route.partition, key.stored());
        if let Err(error) = request.admit(stored_bytes) {
            return shared.results.push_back((op, Err(error)));
        }
        self.try_to_settle(cx);
        let (partition, is_settled) = (self.route.partition, self.settlement.is_settled());
        if let Some(ballot) = self.ballot().filter(|_| self.may_skip_batch(key, &request))
            && let Some(result) =
                read_cached(partition, key, &request, ballot, is_settled, shared.interpreter, cx)
        {
            let (answer, trace) = ((op, result), request.trace);
            if request.confirmed == Some(ballot) || cx.env.has(SeededDefect::ReadWithoutCheck) {
                self.contact.on_win(&self.route, cx);
                shared.results.push_back(answer);
            } else if let Some(check) = &mut self.check {
                check.add(answer, trace, &cx.env);
            } else {
                *shared.batches += 1;
                self.check =
                    Some(Check::start(answer, trace, ballot, self.route.clone(), cx).into());
            }
            return;
        }
        self.keys.entry(key.clone()).or_default().waiting.insert(op, request);
        self.start_batch(key, shared, cx);
    }

    /// Withdraws a request. Returns false if it has been applied, or is in a job.
    pub fn cancel(&mut self, key: &RegisterKey, op: OpId, env: &mut Env) -> bool {
        let Some(queue) = self.keys.get_mut(key) else { return false };
        let batch = queue.batch.as_mut().filter(|batch| !batch.awaits_job());
        let unapplied = batch.and_then(|batch| batch.requests.remove(&op));
        let found =
            unapplied.or_else(|| queue.waiting.remove(&op)).or_else(|| queue.unpark(op, env));
        if queue.is_idle() {
            self.keys.remove(key);
        }
        found.is_some()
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
            if !cx.env.has(SeededDefect::SettledSurvivesView) {
                self.settlement.clear();
            }
            if let Some(check) = &mut self.check {
                check.round.restart(Question::Confirm, self.route.clone(), cx);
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

    /// Refuses the requests that are in no batch or in a job, and all later ones.
    pub fn start_yielding(&mut self, refusal: Refusal, results: &mut Results, env: &mut Env) {
        self.is_yielding = true;
        if let Some(check) = self.check.take() {
            check.abandon(refusal, results, env);
        }
        self.keys.retain(|_, queue| {
            if let Some(mut batch) = queue.batch.take_if(|batch| batch.awaits_job()) {
                batch.round.cancel(env);
                self.rounds.remove(&batch.round.call());
                queue.waiting.append(&mut batch.requests);
            }
            queue.unpark_all(env);
            let waiting = std::mem::take(&mut queue.waiting).into_keys();
            results.extend(waiting.map(|op| (op, Err(RegisterError::NotStarted(refusal)))));
            queue.batch.is_some()
        });
    }

    /// Ends the term. Only the writes that have changed a state have an unknown outcome.
    pub fn end(mut self, refusal: Refusal, results: &mut Results, env: &mut Env) {
        self.start_yielding(refusal, results, env);
        let not_started = RegisterError::NotStarted(refusal);
        for batch in self.keys.into_values().filter_map(|queue| queue.batch) {
            batch.round.cancel(env);
            results.extend(batch.requests.into_keys().map(|op| (op, Err(not_started))));
            results.extend(batch.results.into_iter().map(|(op, _, result)| {
                let has_changed = result.is_ok_and(|answer| answer.status == Status::Changed);
                (op, Err(if has_changed { RegisterError::Unknown } else { not_started }))
            }));
        }
    }

    fn running(&self) -> impl Iterator<Item = &Round> {
        self.keys.values().flat_map(|queue| &queue.batch).map(|batch| &batch.round)
    }

    fn may_skip_batch(&self, key: &RegisterKey, request: &Queued) -> bool {
        let is_at_rest = |queue: &KeyQueue| queue.batch.is_none() && queue.waiting.is_empty();
        !request.operation.is_write()
            && !request.operation.is_watch()
            && self.keys.get(key).is_none_or(|queue| is_at_rest(queue))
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
        if queue.is_idle() {
            self.keys.remove(key);
        } else if queue.batch.is_none() && !queue.waiting.is_empty() {
            *shared.batches += 1;
            let (requests, route) = (std::mem::take(&mut queue.waiting), self.route.clone());
            let is_in_doubt = self.contact.is_in_doubt(&route, cx);
            let mut term = shared.proposing(stamps, is_in_doubt, self.settlement.is_settled());
            let batch = Batch::start(key.clone(), requests, route, &mut term, cx);
            self.rounds.insert(batch.round.call(), key.clone());
            queue.batch = Some(batch);
        }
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
        match batch.advance(&mut shared.proposing(stamps, is_in_doubt, is_settled), cx) {
            Tally::Pending => _ = self.rounds.insert(batch.round.call(), key),
            Tally::Lost => {
                if batch.round.lacks_own_vote() {
                    shared.disks.on_fault(&cx.env);
                }
                return Err(Lost);
            }
            Tally::Won => {
                // A batch that has started nothing may not have asked any peer.
                if batch
                    .results
                    .iter()
                    .any(|(.., it)| !matches!(it, Err(RegisterError::NotStarted(_))))
                {
                    self.contact.on_win(&self.route, cx);
                }
                queue.finish(&key, !self.is_yielding, shared.results, &mut cx.env);
                self.start_batch(&key, shared, cx);
            }
        }
        Ok(())
    }
}

impl KeyQueue {
    fn is_idle(&self) -> bool {
        self.batch.is_none() && self.waiting.is_empty() && self.parked.is_empty()
    }

    /// Reports the results of the batch. Watches that have seen no change are parked if they `may_wait`.
    fn finish(&mut self, key: &RegisterKey, may_wait: bool, results: &mut Results, env: &mut Env) {
        let Some(mut batch) = self.batch.take() else { return };
        if may_wait {
            self.waiting.append(&mut batch.requests);
        }
        let refused = RegisterError::NotStarted(Refusal::NotProposer);
        results.extend(batch.requests.keys().map(|&op| (op, Err(refused))));
        batch.round.cancel(env);
        // All parked watches know the same version.
        if let (Some((request, _)), Some(version)) = (self.parked.values().next(), batch.version)
            && !watches(request, version)
        {
            self.unpark_all(env);
        }
        let (now, partition) = (env.now.mono, batch.round.route().partition);
        for (op, request, result) in batch.results {
            match result {
                Ok(Answer { version, ttl_ms, .. })
                    if may_wait && watches(&request, version) && now < request.hold_until =>
                {
                    if Some(version) != batch.version {
                        // A later operation of the batch has changed the register.
                        self.waiting.insert(op, request);
                        continue;
                    }
                    // A TTL counts from the latest time, but only the earliest expires the value.
                    let Time { earliest, latest } = time(env);
                    let due = now.after_millis(ttl_ms.unwrap_or(u64::MAX));
                    let due = due
                        .after_millis(latest.0.saturating_sub(earliest.0))
                        .min(request.hold_until);
                    let timer = Timer::Register(RegisterTimer::Watch(partition, key.clone(), op));
                    self.parked.insert(op, (request, env.timers.set(due, timer)));
                }
                result => results.push_back((op, result)),
            }
        }
    }

    fn unpark(&mut self, op: OpId, env: &mut Env) -> Option<Queued> {
        let (request, timer) = self.parked.remove(&op)?;
        env.timers.cancel(timer);
        Some(request)
    }

    fn unpark_all(&mut self, env: &mut Env) {
        for (op, (request, timer)) in std::mem::take(&mut self.parked) {
            env.timers.cancel(timer);
            self.waiting.insert(op, request);
        }
    }
}

/// Whether the request is a watch that waits while the register has this version.
fn watches(request: &Queued, version: u64) -> bool {
    matches!(request.operation, Operation::Watch { version: known, .. } if known == version)
}
