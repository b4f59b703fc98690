//! Delivery of client requests and replies.
//!
//! A client behaves as the real one: it sends its request to any node; on a failure whose retry
//! is safe, or on silence, it sends the same request, with the same request id, to another. An op
//! is acknowledged only if an acknowledgement reached the client while it waited.
//!
//! Each attempt of a write has a deadline on its node's clock. After an attempt that may have been applied, the
//! client reports success only once that deadline has passed.

use coterie_base::clock_rate::least_elapsed;
use coterie_protocol::allowance::Allowance;
use coterie_protocol::model::{Action, Clocks, Failure, NodeTime, Op, Outcome, Put, Reason};
use coterie_protocol::step::Ticket;
use coterie_protocol::wire::FeatureLevel;
use coterie_protocol::worker::WorkerInput;

use super::state::{Notice, World};
use crate::model::clock::Time;
use crate::model::describe;
use crate::model::event::Event;
use crate::model::history::{Attempt, End, OpRecord};
use crate::model::node::SimNode;
use crate::model::tally::FaultKind;

/// How far a client is from a node, in microseconds.
const WAY: Time = 150;
/// A client waits so much longer than the deadline that it gave to the node.
const GRACE: Time = 300_000;

impl World {
    /// A client sends `op` to the last of `nodes`, and after failures to those before it.
    pub(crate) fn submit(
        &mut self,
        client: usize,
        op: Op,
        nodes: Vec<usize>,
        timeout: Time,
    ) -> usize {
        self.submit_delayed(client, op, nodes, timeout, 0)
    }

    /// The same, with a first attempt that is held up on its way for `delay`.
    pub(crate) fn submit_delayed(
        &mut self,
        client: usize,
        op: Op,
        nodes: Vec<usize>,
        timeout: Time,
        delay: Time,
    ) -> usize {
        if self.feature_levels().any(|level| level < FeatureLevel::NEWEST) {
            self.history.old_level_until = self.time;
        }
        let id = self.history.ops.len();
        self.history.ops.push(OpRecord {
            client,
            op,
            invoked: self.time,
            ended: None,
            end: None,
            maybe: false,
            unchecked: false,
            untried: nodes,
            timeout,
            last_failure: None,
            starts_until: 0,
        });
        self.attempt(id, delay);
        id
    }

    /// The next attempt of an op is sent.
    pub(crate) fn try_again(&mut self, op: usize) {
        self.attempt(op, 0);
    }

    fn attempt(&mut self, op: usize, delay: Time) {
        let record = &mut self.history.ops[op];
        let Some(node) = record.untried.pop() else { return };
        let timeout = record.timeout;
        let attempt = self.history.attempts.len();
        let start_by = self.time + timeout;
        let deadline = self.clocks(node).map(|clocks| {
            let (reading, left_ms) = (clocks.reading(), timeout * self.config.pace / 1000);
            NodeTime { elapsed_ms: reading.elapsed_ms + least_elapsed(left_ms), ..reading }
        });
        let (boot, open, unchecked) = (None, true, false);
        self.history.attempts.push(Attempt { op, node, boot, start_by, deadline, open, unchecked });
        self.schedule(WAY + delay, Event::Request { attempt });
        self.schedule(timeout + self.paced(GRACE), Event::Patience { attempt });
    }

    /// The clocks of a node's process, if it runs.
    fn clocks(&self, node: usize) -> Option<Clocks> {
        let SimNode { process, clock, .. } = &self.nodes[node];
        Some(Clocks::of(process.as_ref()?.view.as_deref(), clock.now(self.time)))
    }

    pub(crate) fn request_arrives(&mut self, attempt: usize) {
        let Attempt { op, node, deadline, .. } = self.history.attempts[attempt];
        let (Some(process), Some(clocks), Some(deadline)) =
            (&self.nodes[node].process, self.clocks(node), deadline)
        else {
            // Connection refused: nothing was begun.
            let outcome = Some(Outcome::Failed(Failure::before(Reason::ShuttingDown)));
            return self.schedule(WAY, Event::Answer { attempt, outcome });
        };
        self.history.attempts[attempt].boot = Some(process.number);
        let record = &self.history.ops[op];
        let now = self.nodes[node].clock.now(self.time);
        let mut sent = record.op.clone();
        if let Action::Put(put) = &mut sent.action {
            put.start_by = Some(clocks.translate(deadline));
        }
        let input = WorkerInput::Client {
            allowance: Allowance::UNLIMITED,
            ticket: Ticket(attempt as u64),
            op: sent,
            deadline: now.mono.after_micros(record.timeout * self.config.pace),
            trace: None,
        };
        self.trace.event(self.time, node, b'c', record.op.key.bytes());
        let (client, op) = (record.client, &record.op);
        let line = || format!("← client-{client} {}", describe::op(op));
        self.trace.say(self.time, Some(node), line);
        let worker = record.op.partition(self.config.partitions).worker(self.config.workers);
        self.feed(node, worker, input);
        self.settle(node);
    }

    /// A worker is about to acknowledge an attempt as unchecked, or to answer a read without a quorum.
    pub(crate) fn unchecked(&mut self, ticket: Ticket) {
        let attempt = usize::try_from(ticket.0).ok();
        if let Some(attempt) = attempt.and_then(|at| self.history.attempts.get_mut(at)) {
            attempt.unchecked = true;
        }
    }

    /// A worker has answered.
    pub(crate) fn reply(&mut self, node: usize, ticket: Ticket, mut outcome: Outcome) {
        if let Outcome::Failed(failure) = &outcome {
            self.zone_failures.extend(failure.zone_shortage);
        } else if outcome.is_unchecked() {
            self.unchecked(ticket);
        }
        let Ok(attempt) = usize::try_from(ticket.0) else { return };
        let Some(open) = self.history.attempts.get(attempt) else {
            return self.observer.foreign_answer(self.time, node, ticket);
        };
        let record = &self.history.ops[open.op];
        let line = || {
            let said = describe::outcome(&outcome);
            format!("→ client-{} {said} {}", record.client, describe::key(record.key()))
        };
        self.trace.say(self.time, Some(node), line);
        if let Outcome::Written(receipt) = &mut outcome {
            // The receipt of a retry that a later write replaced names no stored write. The checkers
            // judge the attempt that was replaced. If there is none, they report the receipt.
            if let Action::Put(Put { request: Some(request), .. }) = &record.op.action
                && receipt.partial
                && !receipt.seen.covers(receipt.dot)
            {
                let replaced =
                    self.observer.dots_of(*request).filter(|dot| dot.stamp <= receipt.dot.stamp);
                let replaced = replaced.max_by_key(|dot| (receipt.seen.covers(*dot), *dot));
                receipt.dot = replaced.unwrap_or(receipt.dot);
            }
            let versions = self.versions_to_hold(receipt.placement);
            let (time, nodes) = (self.time, &self.nodes);
            self.observer.acknowledged(time, nodes, node, &record.op, receipt, &versions);
        }
        self.schedule(WAY, Event::Answer { attempt, outcome: Some(outcome) });
    }

    pub(crate) fn answer_arrives(&mut self, attempt: usize, outcome: Option<Outcome>) -> Notice {
        let Attempt { op, node, open, unchecked, start_by, .. } = self.history.attempts[attempt];
        if !open {
            return Notice::None;
        }
        let wait = self.history.ops[op].starts_until.saturating_sub(self.time);
        if wait > 0 && matches!(outcome, Some(Outcome::Written(_))) {
            // The client has the answer, so a connection that breaks now changes nothing.
            self.history.attempts[attempt].boot = None;
            self.schedule(wait, Event::Answer { attempt, outcome });
            return Notice::None;
        }
        self.history.attempts[attempt].open = false;
        self.history.ops[op].unchecked = unchecked;
        match outcome {
            Some(Outcome::Written(receipt)) => self.end_op(op, End::Written(receipt)),
            Some(Outcome::Read(read)) => self.end_op(op, End::Read(read)),
            Some(Outcome::Failed(failure)) => {
                self.trace.event(self.time, node, b'f', &[failure.maybe_applied.into()]);
                if failure.reason == Reason::Overloaded {
                    self.count(FaultKind::Overload);
                }
                let record = &mut self.history.ops[op];
                if failure.maybe_applied {
                    (record.maybe, record.starts_until) = (true, start_by);
                }
                let again = is_worth_a_retry(&failure, &record.op.action);
                record.last_failure = Some(failure);
                self.retry_or_end(op, again)
            }
            None => self.without_answer(op, start_by),
        }
    }

    pub(crate) fn patience_ends(&mut self, attempt: usize) -> Notice {
        let Attempt { op, open, start_by, .. } = self.history.attempts[attempt];
        if !open {
            return Notice::None;
        }
        self.history.attempts[attempt].open = false;
        self.without_answer(op, start_by)
    }

    fn without_answer(&mut self, op: usize, start_by: Time) -> Notice {
        let record = &mut self.history.ops[op];
        (record.maybe, record.starts_until) = (true, start_by);
        record.last_failure = None;
        let again = match &record.op.action {
            Action::Get => true,
            Action::Put(put) => put.request.is_some(),
        };
        self.retry_or_end(op, again)
    }

    fn retry_or_end(&mut self, op: usize, again: bool) -> Notice {
        let record = &mut self.history.ops[op];
        if again && !record.untried.is_empty() {
            self.schedule(self.paced(10_000), Event::Retry { op });
            return Notice::None;
        }
        let failure = record.last_failure.take();
        self.end_op(op, End::Failed(failure))
    }

    fn end_op(&mut self, op: usize, end: End) -> Notice {
        let record = &mut self.history.ops[op];
        if let End::Failed(Some(Failure { reason: Reason::RequestIdReused, .. })) = &end {
            self.observer.retry_not_recognised(self.time, &record.op);
        }
        record.end = Some(end);
        record.ended = Some(self.time);
        Notice::Ended(op)
    }

    /// The connections of clients to a node break.
    pub(crate) fn break_clients(&mut self, node: usize, boot: u64) {
        let of_it = |a: &Attempt| a.open && a.node == node && a.boot == Some(boot);
        let attempts = self.history.attempts.iter().enumerate();
        let broken: Vec<usize> = attempts.filter(|(_, a)| of_it(a)).map(|(at, _)| at).collect();
        for attempt in broken {
            self.schedule(WAY, Event::Answer { attempt, outcome: None });
        }
    }
}

/// Whether the same request, sent to another node, may fare better.
fn is_worth_a_retry(failure: &Failure, action: &Action) -> bool {
    let elsewhere = match failure.reason {
        Reason::NotBootstrapped
        | Reason::QuorumNotReached
        | Reason::HintsFull
        | Reason::CoordinatorSilent
        | Reason::StoreRefused
        | Reason::Overloaded
        | Reason::ShuttingDown
        | Reason::NotConfirmed
        | Reason::RoundsUnknown
        | Reason::OutOfTime
        | Reason::NotMember => true,
        Reason::Context(_)
        | Reason::RequestIdReused
        | Reason::TooManySiblings
        | Reason::RecordTooLarge => false,
    };
    elsewhere && failure.retry_is_safe(action)
}
