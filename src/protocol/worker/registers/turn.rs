//! A turn: runs transactions and queries while their slots are *closed* to all other requests.
//!
//! ```text
//!   load ─▶ evaluate ─▶ commit the journal ─▶ apply it, and answer ─▶ clear it, and open the slots
//!              └─ nothing changed: open the slots, and answer once the ballot is confirmed
//! ```
//!
//! A new proposer that finds a journal stores it under its own ballot, and goes on at *apply*.
//!
//! Invariants:
//! - A register is written only after the journal that holds its state is committed. Repair copies
//!   single records, so nothing could undo an earlier write.
//! - The journal is cleared after all its entries are applied, and before its slots open. Otherwise a
//!   replay could revive a register that was deleted and collected since.
//! - A snapshot opens only while no batch is running in its range, so every lower stamp has taken effect.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{Mono, Now, RoundNumber};

use super::batch::{Proposing, Requests, Stamps, begin_evaluation, time};
use super::duty::{Conditions, Duties, Duty, Load};
use super::lister::Finality;
use super::loading::{Loading, Wave, keys_of};
use super::reads::cached_state;
use super::shared::{Finished, Lost, Results, ended};
use super::turn_memory::TurnMemory;
use crate::defect::SeededDefect;
use crate::model::ClockBase;
use crate::model::register::{
    Answer, Effort, Evaluation, Job, Journal, Refusal, RegisterError, RegisterKey, RegisterState,
    Workspace,
};
use crate::ring::zones::MinZones;
use crate::timers::TimerKey;
use crate::wire::CallId;
use crate::worker::continuation::{RegisterTimer, Timer};
use crate::worker::interface::{JobId, WorkerEffect};
use crate::worker::services::{Context, Env, Route};

/// The entries of a journal that are applied at a time, so that a large one does not flood the replicas.
const APPLIES_MAX: usize = 512;

#[derive(Debug)]
pub struct Turn {
    pub duties: Duties,
    pub conditions: Conditions,
    stage: TurnStage,
}

/// Each stage ends when its duties are done.
#[derive(Debug)]
enum TurnStage {
    Loading(Loading),
    /// Scripts run outside the worker.
    Evaluating(Box<AwaitedJob>),
    Committing(Vec<(RegisterKey, Duty)>, Vec<Finished>),
    /// Holds the duties that have not been issued yet.
    Applying(Vec<(RegisterKey, Duty)>, Vec<Finished>),
    Clearing,
    Over,
}

#[derive(Debug)]
struct AwaitedJob {
    call: CallId,
    timer: TimerKey,
    transactions: Requests,
    /// The clock by which it sets TTLs.
    clock: ClockBase,
    result: Option<Evaluation>,
}

/// What a turn borrows from its term.
pub struct Surroundings<'a> {
    pub term: Proposing<'a>,
    pub route: &'a Arc<Route>,
    pub results: &'a mut Results,
    /// Whether a batch of this key is running.
    pub is_running: &'a dyn Fn(&RegisterKey) -> bool,
    pub is_any_running: &'a dyn Fn(&Range<Bytes>) -> bool,
}

/// What the term must do after a turn has advanced.
#[derive(Default)]
pub struct TurnProgress {
    /// Results that changed nothing. They are valid once a quorum has confirmed the ballot.
    pub unconfirmed: Vec<Finished>,
    pub finished: Vec<Finished>,
    /// Transactions that must wait for the next turn.
    pub left: Requests,
}

impl Turn {
    pub fn new(loading: Loading, conditions: Conditions) -> Self {
        Self { duties: Duties::default(), conditions, stage: TurnStage::Loading(loading) }
    }

    /// Stores the journal of an earlier proposer under this ballot, so that no other can surface, and replays it.
    pub fn recover(
        journal: Journal,
        gc_round: RoundNumber,
        stamps: &mut Stamps,
        env: &Env,
    ) -> Self {
        let stamp = stamps.next();
        let needs_room = env.has(SeededDefect::ReplayNeedsRoom);
        // Unlike a commit, this record may use the disk's reserve, so a full disk does not block the replay.
        let record = if needs_room { journal.to_commit(stamp) } else { journal.to_record(stamp) };
        let mut duties = Duties::default();
        duties.add(RegisterKey::journal(), Duty::Store(record, None));
        let replay = |(key, entry)| {
            (key, Duty::Load(Load { writes: false, entry: Some(entry), bytes_max: usize::MAX }))
        };
        let replays = journal.entries.into_iter().map(replay).collect();
        let conditions = Conditions { gc_round, min_zones: MinZones::One, trace: None };
        Self { duties, conditions, stage: TurnStage::Committing(replays, Vec::new()) }
    }

    pub fn is_over(&self) -> bool {
        matches!(self.stage, TurnStage::Over)
    }

    /// Whether it has not sent a commit, so that it may be dropped.
    pub fn has_changed_nothing(&self) -> bool {
        matches!(self.stage, TurnStage::Loading(_) | TurnStage::Evaluating(_))
    }

    pub fn loading(&mut self) -> Option<&mut Loading> {
        if let TurnStage::Loading(loading) = &mut self.stage { Some(loading) } else { None }
    }

    /// Takes the result of its job. `None` stands for a timeout. Returns false if that is another call.
    pub fn on_job(&mut self, call: CallId, job: Option<&Job>, env: &Env) -> bool {
        let TurnStage::Evaluating(awaited) = &mut self.stage else { return false };
        if awaited.call != call {
            return false;
        }
        // A job that is late has changed nothing, so its requests are refused.
        let refused = || {
            // It applies nothing, so its last argument, whether the disks have room, has no effect.
            let mut refused = Evaluation::new(RegisterState::default(), time(env), false);
            let stale = Err(RegisterError::NotStarted(Refusal::Stale));
            refused.results.resize(awaited.transactions.len(), stale);
            refused
        };
        awaited.result = Some(job.map_or_else(refused, |job| job.evaluation.clone()));
        true
    }

    /// Takes the next step. `None` if it has to wait.
    pub fn advance(
        &mut self,
        around: &mut Surroundings<'_>,
        memory: &mut TurnMemory,
        cx: &mut Context,
    ) -> Result<Option<TurnProgress>, Lost> {
        if let TurnStage::Loading(loading) = &mut self.stage {
            let (ballot, is_settled) = (around.term.stamps.ballot, around.term.is_settled);
            let is_changing = &|key: &_| (around.is_running)(key) || memory.runs.was_stored(key);
            loading.tally(Finality { ballot, is_settled, is_changing }, cx)?;
        }
        // This wait orders commit, apply and clear: a stage starts only when a quorum has stored the previous one.
        if !self.duties.is_empty() {
            return Ok(None);
        }
        let mut progress = TurnProgress::default();
        self.stage = match std::mem::replace(&mut self.stage, TurnStage::Over) {
            TurnStage::Loading(mut loading) => {
                let Surroundings { term, route, results, .. } = around;
                let wave = loading.next_wave(term, route, &mut memory.runs, results, cx);
                if !wave.is_empty() {
                    self.load(wave, &mut loading, around, cx);
                    TurnStage::Loading(loading)
                } else if loading.is_listing() || loading.openings().any(around.is_any_running) {
                    self.stage = TurnStage::Loading(loading);
                    return Ok(None);
                } else {
                    let (partition, term) = (around.route.partition, &mut around.term);
                    progress.unconfirmed = loading.take_pages(partition, term, memory, cx);
                    self.evaluate(loading, &mut progress, around, memory, cx)
                }
            }
            TurnStage::Evaluating(mut job) => {
                let Some(evaluation) = job.result.take() else {
                    self.stage = TurnStage::Evaluating(job);
                    return Ok(None);
                };
                cx.env.timers.cancel(job.timer);
                let AwaitedJob { transactions, clock, .. } = *job;
                self.commit(transactions, evaluation, clock, &mut progress, around, memory, &cx.env)
            }
            // The committed journal has no entries, so there is nothing to apply or clear.
            TurnStage::Committing(applies, finished) if applies.is_empty() => {
                progress.finished = finished;
                TurnStage::Over
            }
            TurnStage::Committing(applies, mut finished) => {
                let rest = self.apply_wave(applies);
                if cx.env.has(SeededDefect::ClearWithApply) {
                    self.store_empty_journal(&mut around.term, memory);
                }
                if cx.env.has(SeededDefect::AnswerBeforeApply) {
                    progress.finished.append(&mut finished);
                }
                TurnStage::Applying(rest, finished)
            }
            TurnStage::Applying(rest, finished) if !rest.is_empty() => {
                TurnStage::Applying(self.apply_wave(rest), finished)
            }
            TurnStage::Applying(_, finished) => {
                // Answer only now, because scans read the registers and not the journal.
                progress.finished = finished;
                // The clear needs no second zone. If it is lost, the journal is only replayed again.
                self.conditions.min_zones = MinZones::One;
                self.store_empty_journal(&mut around.term, memory);
                TurnStage::Clearing
            }
            TurnStage::Clearing | TurnStage::Over => TurnStage::Over,
        };
        Ok(Some(progress))
    }

    /// Stores a journal without entries. It still lists the groups that are closed for a restore, because the next
    /// proposer must keep them closed.
    pub fn store_empty_journal(&mut self, term: &mut Proposing<'_>, memory: &TurnMemory) {
        let journal = Journal { entries: Vec::new(), closed: memory.restoring.clone() };
        let record = journal.to_record(term.stamps.next());
        self.duties.add(RegisterKey::journal(), Duty::Store(record, None));
    }

    /// Reports all its requests. Only the transactions of a journal that was sent have an unknown outcome.
    pub fn end(self, refusal: Refusal, results: &mut Results, env: &mut Env) {
        let not_started = |op| (op, Err(RegisterError::NotStarted(refusal)));
        match self.stage {
            TurnStage::Loading(loading) => {
                results.extend(loading.abandon(env).into_iter().map(not_started));
            }
            TurnStage::Evaluating(job) => {
                env.timers.cancel(job.timer);
                results.extend(job.transactions.iter().map(|(op, _)| not_started(*op)));
            }
            TurnStage::Committing(_, finished) if env.has(SeededDefect::CommitCalledNotStarted) => {
                results.extend(finished.iter().map(|(op, ..)| not_started(*op)));
            }
            TurnStage::Committing(_, finished) | TurnStage::Applying(_, finished) => {
                results.extend(finished.into_iter().map(|it| ended(it, refusal)));
            }
            TurnStage::Clearing | TurnStage::Over => {}
        }
    }

    /// Returns the duties that are left for later.
    fn apply_wave(&mut self, mut applies: Vec<(RegisterKey, Duty)>) -> Vec<(RegisterKey, Duty)> {
        let wave = applies.drain(applies.len().saturating_sub(APPLIES_MAX)..);
        wave.for_each(|(key, duty)| self.duties.add(key, duty));
        applies
    }

    /// Takes the states that are cached and final, and reads the others behind their running batches.
    fn load(
        &mut self,
        wave: Wave,
        loading: &mut Loading,
        around: &Surroundings<'_>,
        cx: &mut Context,
    ) {
        let Surroundings { term, route, is_running, .. } = around;
        let writes = loading.writes();
        // A cached state may be stored in one zone only, and a load copies it to a second. A load also asks the
        // replicas before a write that they may refuse, whose outcome would then be unknown.
        let needs_zones = self.conditions.min_zones == MinZones::Two && route.one_zone_has_majority;
        let may_use_cache = !needs_zones && (!writes || term.expects_success(route, cx));
        for (key, bytes_max) in wave {
            let cached = (may_use_cache && !is_running(&key)).then(|| {
                cached_state(route.partition, &key, term.stamps.ballot, term.is_settled, cx)
            });
            match cached.flatten() {
                Some(state) => _ = loading.states.insert(key, state),
                None => self.duties.add(key, Duty::Load(Load { writes, entry: None, bytes_max })),
            }
        }
    }

    /// Applies the transactions up to the first script, and leaves the rest to a job.
    fn evaluate(
        &mut self,
        Loading { transactions, states, .. }: Loading,
        progress: &mut TurnProgress,
        around: &mut Surroundings<'_>,
        memory: &mut TurnMemory,
        cx: &mut Context,
    ) -> TurnStage {
        let Surroundings { term, route, .. } = around;
        let mut evaluation = begin_evaluation(RegisterState::default(), route, term, cx);
        evaluation.workspace = Some(Box::new(Workspace::new(states, memory.restoring.clone())));
        let clock = ClockBase::of(Now { wall: evaluation.time.latest, ..cx.env.now });
        let now =
            if cx.env.has(SeededDefect::DeadlineOnArrival) { Mono(0) } else { cx.env.now.mono };
        for (_, request) in &transactions {
            if !evaluation.apply(request, term.stamps, term.interpreter, Effort::Inline, now)
                || evaluation.is_closed
            {
                break;
            }
        }
        if evaluation.is_over(transactions.len()) {
            return self.commit(transactions, evaluation, clock, progress, around, memory, &cx.env);
        }
        let requests: Vec<_> = transactions.iter().map(|(_, request)| request.clone()).collect();
        let due = requests.iter().map(|request| request.ran_by).min().unwrap_or_default();
        let key = keys_of(&requests[0]).first().cloned();
        let stamps = term.stamps.reserve(requests.len());
        let call = cx.rpc.next_call(&cx.env);
        let job = Job { key, evaluation, requests, stamps };
        cx.env.emit(WorkerEffect::Run(JobId(route.partition, call), job.into()));
        let timer = Timer::Register(RegisterTimer::Round(route.partition, call));
        let timer = cx.env.timers.set(due, timer);
        TurnStage::Evaluating(AwaitedJob { call, timer, transactions, clock, result: None }.into())
    }

    /// Sends the journal, if the transactions that have a result need one.
    fn commit(
        &mut self,
        mut transactions: Requests,
        evaluation: Evaluation,
        clock: ClockBase,
        progress: &mut TurnProgress,
        around: &mut Surroundings<'_>,
        memory: &mut TurnMemory,
        env: &Env,
    ) -> TurnStage {
        progress.left = transactions.split_off(evaluation.results.len());
        let mut finished = Vec::new();
        for ((op, request), result) in transactions.into_iter().zip(evaluation.results) {
            if matches!(result, Err(RegisterError::NotStarted(_))) {
                around.results.push_back((op, result));
            } else {
                finished.push((op, request, result));
            }
        }
        // A job that has timed out has no workspace, and all its requests were refused above.
        let Some(workspace) = evaluation.workspace else { return TurnStage::Over };
        let journal = workspace.journal();
        // Messages leave only after a commit, so that they keep the order of the commits.
        let publishes = finished.iter().any(|it| it.2.as_ref().is_ok_and(Answer::has_messages));
        if journal.entries.is_empty() && journal.closed == memory.restoring && !publishes {
            progress.unconfirmed.append(&mut finished);
            return TurnStage::Over;
        }
        // This need not wait for the commit. If that is lost, the term ends, and its memory with it.
        memory.restoring.clone_from(&journal.closed);
        for (key, before) in workspace.replaced() {
            if !env.has(SeededDefect::TransactionNotKept) {
                around.term.snapshots.keep(around.route.partition, key, before, None, env);
            }
        }
        let record = journal.to_commit(around.term.stamps.next());
        self.duties.add(RegisterKey::journal(), Duty::Store(record, None));
        let new_ttls = workspace.into_new_ttls();
        let apply = |(key, state): &(RegisterKey, RegisterState)| {
            (key.clone(), Duty::Store(state.to_record(), new_ttls.contains(key).then_some(clock)))
        };
        if env.has(SeededDefect::ApplyWithCommit) {
            journal.entries.iter().map(apply).for_each(|(key, duty)| self.duties.add(key, duty));
        }
        TurnStage::Committing(journal.entries.iter().map(apply).collect(), finished)
    }
}
