//! Everything that a term holds for one key: its running batch, its line, and its parked watches.
//!
//! A *watch* is a read that waits for a new version. It is *parked* while the register still has the version that it
//! knows. A script can publish Redis *messages*, which are sent before its result is reported.

use std::collections::BTreeMap;

use coterie_base::Partition;

use super::batch::{Batch, Queued, time};
use super::line::{self, EmptyPlace, Line};
use super::shared::{Finished, Results, Shared};
use crate::broadcast::publish::{Message, Position};
use crate::model::register::{
    Answer, Operation, Refusal, RegisterError, RegisterKey, RegisterResult, Time,
};
use crate::timers::TimerKey;
use crate::worker::continuation::{OpId, RegisterTimer, Timer};
use crate::worker::interface::{Publication, WorkerEffect};
use crate::worker::services::Env;

#[derive(Debug, Default)]
pub struct KeyQueue {
    pub batch: Option<Batch>,
    pub line: Line,
    /// Watches that have seen their version, and wait for the next change.
    parked: BTreeMap<OpId, (Queued, TimerKey)>,
}

impl KeyQueue {
    pub fn is_idle(&self) -> bool {
        self.batch.is_none() && self.line.is_empty() && self.parked.is_empty()
    }

    /// Whether no batch is running or due.
    pub fn is_at_rest(&self) -> bool {
        self.batch.is_none() && self.line.ready.is_empty()
    }

    /// Whether a place is empty, or its request has not ended.
    pub fn has_places(&self) -> bool {
        self.line.has_places() || self.batch.as_ref().is_some_and(Batch::has_places)
    }

    /// Withdraws a request. Returns false if it has been applied, or is in a job.
    pub fn cancel(&mut self, op: OpId, env: &mut Env) -> bool {
        let batch = self.batch.as_mut().filter(|batch| !batch.awaits_job());
        batch.is_some_and(|batch| line::remove(&mut batch.requests, op))
            || self.line.remove(op)
            || self.unpark(op, env).is_some()
    }

    /// Refuses all requests that are in no batch.
    pub fn refuse_waiting(&mut self, refusal: Refusal, results: &mut Results, env: &mut Env) {
        self.line.drop_places();
        self.unpark_all(env);
        let waiting = self.line.ready.drain(..);
        results.extend(waiting.map(|(op, _)| (op, Err(RegisterError::NotStarted(refusal)))));
    }

    /// Reports the results of the batch, and returns how many of them wait for their messages.
    /// If `may_wait` is false, it also refuses all waiting requests and drops all places.
    pub fn finish(
        &mut self,
        key: &RegisterKey,
        may_wait: bool,
        shared: &mut Shared<'_>,
        env: &mut Env,
    ) -> usize {
        let Some(mut batch) = self.batch.take() else { return 0 };
        let (now, partition) = (env.now.mono, batch.round.route().partition);
        batch.round.cancel(env);
        // Requests that the batch has not run go back to the front, so they keep their order.
        while let Some(left) = batch.requests.pop_back() {
            self.line.ready.push_front(left);
        }
        if !may_wait {
            self.refuse_waiting(Refusal::NotProposer, shared.results, env);
        } else if batch.voids_places {
            self.void_places(partition, shared);
        }
        // All parked watches know the same version.
        if let (Some((request, _)), Some(version)) = (self.parked.values().next(), batch.version)
            && !watches(request, version)
        {
            self.unpark_all(env);
        }
        // A request keeps its place for another attempt, for the rest of its program, or until its coordinator has
        // published its messages. Each place reopens at the front, so the reverse order preserves theirs.
        for (_, request, result) in batch.results.iter().rev().filter(|_| may_wait) {
            if let Some(id) = request.kept_place(result) {
                // Reads need not wait for messages.
                let writes = request.operation.is_write() && !is_complete(result);
                self.line.reopen(EmptyPlace { id, writes });
                shared.places.insert(partition, id, key.clone(), env);
            }
        }
        let mut publishing = 0;
        for (op, request, result) in batch.results {
            match result {
                Ok(Answer { version, ttl_ms, .. })
                    if may_wait && watches(&request, version) && now < request.hold_until =>
                {
                    if Some(version) != batch.version {
                        // A later operation of the batch has changed the register.
                        self.line.ready.push_back((op, request));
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
                result => {
                    publishing +=
                        report(key, partition, (op, request, result), shared.results, env);
                }
            }
        }
        publishing
    }

    pub fn unpark(&mut self, op: OpId, env: &mut Env) -> Option<Queued> {
        let (request, timer) = self.parked.remove(&op)?;
        env.timers.cancel(timer);
        Some(request)
    }

    fn unpark_all(&mut self, env: &mut Env) {
        for (op, (request, timer)) in std::mem::take(&mut self.parked) {
            env.timers.cancel(timer);
            self.line.ready.push_back((op, request));
        }
    }

    /// Drops the empty places, and refuses the requests that have filled one.
    fn void_places(&mut self, partition: Partition, shared: &mut Shared<'_>) {
        self.line.drop_places().into_iter().for_each(|id| shared.places.remove(partition, id));
        let lost = self.line.ready.iter().filter(|it| it.1.place.is_some());
        let error = RegisterError::NotStarted(Refusal::PlaceLost);
        shared.results.extend(lost.map(|it| (it.0, Err(error))));
        self.line.ready.retain(|it| it.1.place.is_none());
    }
}

/// Reports a result, or first has its messages published. Returns how many results wait for that.
pub fn report(
    key: &RegisterKey,
    partition: Partition,
    (op, request, result): Finished,
    results: &mut Results,
    env: &mut Env,
) -> usize {
    let mut answer = match result {
        Ok(answer) if answer.has_messages() => answer,
        result => {
            results.push_back((op, result));
            return 0;
        }
    };
    // The holder of a place publishes by itself, but only after all earlier messages.
    let own = answer.extras.take().filter(|_| request.place.is_none()).unwrap_or_default();
    let sent = own.sent;
    let committed = Position::of_commit(key.stored(), answer.version);
    let messages =
        own.messages.into_iter().map(|content| Message { content, sent, committed }).collect();
    env.emit(WorkerEffect::Publish(Publication { partition, op, answer, messages }.into()));
    1
}

/// Whether the request has run to its end, so that it keeps its place only for its messages.
fn is_complete(result: &RegisterResult) -> bool {
    result.as_ref().is_ok_and(|it| it.extras.as_ref().is_none_or(|extras| !extras.is_partial))
}

/// Whether the request is a watch that waits while the register has this version.
fn watches(request: &Queued, version: u64) -> bool {
    matches!(request.operation, Operation::Watch { version: known, .. } if known == version)
}
