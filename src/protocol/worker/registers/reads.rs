//! Reads that the proposer answers from its cached copy, without a batch.
//!
//! The copy is the register's state if no batch of its key is running, and if it either carries the
//! current ballot or was found on all replicas during it. The answer is held back until a quorum has
//! confirmed the ballot in a round that began after the read arrived. A partition runs one such *check*
//! at a time, and all reads that arrive meanwhile share the next one. A read that a replica has forwarded
//! needs no check if that replica and the proposer are a quorum, and both had the ballot as their promise.

use std::sync::Arc;

use coterie_base::{Partition, TraceContext};
use smallvec::SmallVec;

use super::batch::{Queued, time};
use super::round::{Round, Tally};
use super::shared::{Results, Shared};
use crate::defect::SeededDefect;
use crate::model::register::{
    Answer, Ballot, Effort, Interpreter, Output, Refusal, RegisterError, RegisterKey,
    RegisterResult, RegisterState, Status,
};
use crate::wire::{CallId, Question};
use crate::worker::continuation::OpId;
use crate::worker::services::{Context, Env, RecordId, Route};

/// A running check, and the answers that wait for it or for the next one.
#[derive(Debug)]
pub struct Check {
    pub round: Round,
    answers: Answers,
    next: Answers,
    /// The first sampled trace among those of the next check.
    next_trace: Option<TraceContext>,
}

type Answers = SmallVec<(OpId, RegisterResult), 1>;

/// The result of a read, unless it needs a batch. No batch of the key may be running or due.
pub fn read_cached(
    partition: Partition,
    key: &RegisterKey,
    request: &Queued,
    ballot: Ballot,
    is_partition_settled: bool,
    interpreter: Interpreter,
    cx: &mut Context,
) -> Option<RegisterResult> {
    let state = cached_state(partition, key, ballot, is_partition_settled, cx)?;
    let time = time(&cx.env);
    let operation = &request.operation;
    let evaluated = operation.evaluate(&state, time, interpreter, Effort::Inline).transpose()?;
    Some(evaluated.and_then(|Output { bytes, extras, .. }| {
        let answer =
            Answer { extras, ..operation.answer(Status::Unchanged, bytes, &state, time.latest) };
        request.allowance.check(answer.value.len())?;
        Ok(answer)
    }))
}

/// The cached state of a register, if it is final and has not expired. No batch of the key may be running.
#[inline]
pub fn cached_state(
    partition: Partition,
    key: &RegisterKey,
    ballot: Ballot,
    is_partition_settled: bool,
    cx: &mut Context,
) -> Option<RegisterState> {
    let id = RecordId::own(partition, key.stored());
    let (stored, settled) = cx.store.cached_at_rest(&id)?;
    let record = id.open(stored).ok().filter(|record| !record.has_freed())?;
    let mut state = RegisterState::of(&record);
    let is_final = is_partition_settled
        || [Ballot::of(state.stamp), settled].contains(&ballot)
        || cx.env.has(SeededDefect::TrustColdCopy);
    // An expiry needs a batch, which stores the tombstone before it reports the register as absent. `has_expired` also
    // adds the margin for clock skew to an earlier proposer's expiry, which the returned state keeps.
    let may_have_expired = state.has_ttl()
        && (cx.env.expiry_clock().is_unknown()
            || state.has_expired(ballot, time(&cx.env).earliest));
    (is_final && !may_have_expired).then_some(state)
}

impl Check {
    pub fn start(
        answer: (OpId, RegisterResult),
        trace: Option<TraceContext>,
        ballot: Ballot,
        route: Arc<Route>,
        cx: &mut Context,
    ) -> Self {
        let trace = trace.filter(TraceContext::is_sampled);
        let round = Round::to_quorum(ballot, Question::Confirm, route, trace, cx);
        Self { round, answers: Answers::from([answer]), next: Answers::new(), next_trace: None }
    }

    /// Adds an answer to the next check. The running one may have been granted before its read arrived.
    pub fn add(&mut self, answer: (OpId, RegisterResult), trace: Option<TraceContext>, env: &Env) {
        if env.has(SeededDefect::JoinRunningCheck) {
            return self.answers.push(answer);
        }
        self.next.push(answer);
        self.next_trace = self.next_trace.or(trace.filter(TraceContext::is_sampled));
    }

    pub fn is(&self, call: CallId) -> bool {
        self.round.call() == call
    }

    /// Releases the answers if the round is won, and then starts the next check if one is due.
    pub fn advance(
        &mut self,
        ballot: Ballot,
        route: &Arc<Route>,
        shared: &mut Shared<'_>,
        cx: &mut Context,
    ) -> Tally {
        let tally = self.round.tally(cx);
        match tally {
            Tally::Pending => self.round.widen_if_hopeless(cx),
            Tally::Lost => {}
            Tally::Won => {
                self.round.cancel(&mut cx.env);
                shared.results.extend(self.answers.drain(..));
                if !self.next.is_empty() {
                    let (route, trace) = (route.clone(), self.next_trace.take());
                    self.round = Round::to_quorum(ballot, Question::Confirm, route, trace, cx);
                    std::mem::swap(&mut self.answers, &mut self.next);
                    *shared.batches += 1;
                }
            }
        }
        tally
    }

    pub fn is_done(&self) -> bool {
        self.answers.is_empty()
    }

    pub fn abandon(self, refusal: Refusal, results: &mut Results, env: &mut Env) {
        self.round.cancel(env);
        let reads = self.answers.into_iter().chain(self.next);
        results.extend(reads.map(|(op, _)| (op, Err(RegisterError::NotStarted(refusal)))));
    }
}
