//! Times the requests of a worker, and keeps a sample of the slow ones.
//!
//! The core answers every request by its deadline, so one whose client has given up is recorded too.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rustc_hash::FxHashMap;

use super::waits::{Part, Waits};
use crate::health::top::report::Slow;
use crate::proto::{SlowRequest, TopKey};
use crate::protocol::message::CallId;
use crate::protocol::op::{Action, Failure, Outcome, Reason};
use crate::protocol::placement::View;
use crate::protocol::register::{Operation, Refusal, RegisterError, TransactionBody, Write};
use crate::protocol::step::Ticket;
use crate::protocol::worker::{WorkerEffect, WorkerInput};
use crate::sync::lock;
use crate::types::{Mono, Partition};
use crate::{item, redis};

/// Well above an fsync, and below the replica timeout.
const THRESHOLD_MICROS: u64 = 50_000;
/// A forwarded register write that needs a takeover makes this many round trips.
const ROUND_TRIPS: u64 = 4;
/// What a worker records each second of successes, of failures, and of requests that it ran for peers.
/// Under overload every request is slow, and must not get slower for that.
const PER_SECOND: [u8; 3] = [10, 10, 40];
const KEPT_MAX: usize = 128;
const KEPT_FOR: Duration = Duration::from_secs(600);
/// The sizes of the direct-mapped tables.
const RUNNING_SLOTS: usize = 256;
const SERVING_SLOTS: usize = 1_024;

/// The newest slow requests of this node's clients, and those that it ran for peers.
#[derive(Default)]
pub(crate) struct SlowLog([Mutex<VecDeque<(Instant, Slow)>>; 2]);

/// One worker's requests.
pub(crate) struct SlowRequests {
    /// By ticket. A request moves to `displaced` if it is still running when its slot is needed.
    running: Box<[Option<Running>]>,
    displaced: FxHashMap<Ticket, Running>,
    /// When forwarded requests arrived. One that loses its slot is not recorded here.
    serving: Box<[(CallId, Mono)]>,
    waits: Waits,
    threshold: u64,
    quotas: [u8; 3],
    quotas_end: Mono,
}

/// The current view, and the round trip to the farthest member.
type Cluster<'a> = &'a dyn Fn() -> (Option<Arc<View>>, u64);

struct Running {
    ticket: Ticket,
    start: Mono,
    deadline: Mono,
    /// The stored key, a transaction's first key, or the start of a query's range.
    key: Bytes,
    what: What,
}

enum What {
    Key(&'static str),
    Query(Partition),
    Register(&'static str),
    Program(Bytes),
}

/// How long a request may take, given the round trip to the farthest member.
pub(super) fn threshold_micros(distance_micros: u64) -> u64 {
    THRESHOLD_MICROS + ROUND_TRIPS * distance_micros
}

impl SlowLog {
    /// Both lists, the newest first.
    pub(super) fn recent(&self, now: Instant) -> (Vec<Slow>, Vec<Slow>) {
        let aged = |(at, slow): &(Instant, Slow)| {
            let age = Some(now.duration_since(*at)).filter(|age| *age < KEPT_FOR)?;
            let request =
                SlowRequest { age_ms: age.as_millis().try_into().ok()?, ..slow.request.clone() };
            Some(Slow { request, call: slow.call })
        };
        self.0.each_ref().map(|list| lock(list).iter().filter_map(aged).collect()).into()
    }

    fn push(&self, is_for_peer: bool, request: SlowRequest, call: Option<CallId>) {
        let mut list = lock(&self.0[usize::from(is_for_peer)]);
        list.truncate(KEPT_MAX - 1);
        list.push_front((Instant::now(), Slow { request, call: call.map(|call| call.0) }));
    }
}

impl SlowRequests {
    pub(crate) fn new() -> Self {
        Self {
            running: (0..RUNNING_SLOTS).map(|_| None).collect(),
            displaced: FxHashMap::default(),
            serving: vec![(CallId(0), Mono(0)); SERVING_SLOTS].into(),
            waits: Waits::new(THRESHOLD_MICROS / 2),
            threshold: THRESHOLD_MICROS,
            quotas: PER_SECOND,
            quotas_end: Mono(0),
        }
    }

    /// The core is about to get an input.
    #[inline]
    pub(crate) fn on_input(&mut self, now: Mono, input: &WorkerInput) {
        if let WorkerInput::Message(sender, _, message) = input {
            let part = Part::of(message);
            if let Part::Forward(call) = part {
                self.serving[serving_slot(call)] = (call, now);
            }
            return self.waits.on_received(now, sender.from, &part);
        }
        self.waits.on_input(now, input);
        if let Some(new) = Running::of(now, input)
            && let Some(old) = self.running[slot(new.ticket.0, RUNNING_SLOTS)].replace(new)
        {
            self.displaced.insert(old.ticket, old);
        }
    }

    /// An effect is about to be carried out.
    #[inline]
    pub(crate) fn on_effect(&mut self, now: Mono, it: &WorkerEffect, log: &SlowLog, cx: Cluster) {
        match it {
            WorkerEffect::Send { to, partition, message, .. } => match Part::of(message) {
                Part::Result(call) => {
                    let (known, start) = self.serving[serving_slot(call)];
                    if known == call && now.micros_since(start) >= self.waits.stall_min {
                        self.record_served(call, (start, now), *partition, log, cx);
                    }
                }
                part => self.waits.on_sent(now, *to, &part),
            },
            WorkerEffect::Reply(ticket, _)
            | WorkerEffect::UncheckedReply(ticket, _)
            | WorkerEffect::ZoneFailure(ticket, ..)
            | WorkerEffect::Oversized(ticket, _)
            | WorkerEffect::RegisterReply(ticket, _)
            | WorkerEffect::ScanReply(ticket, _)
            | WorkerEffect::IncompletePage(ticket, _) => {
                let own = &mut self.running[slot(ticket.0, RUNNING_SLOTS)];
                let request = own.take_if(|running| running.ticket == *ticket);
                if let Some(request) = request.or_else(|| self.displaced.remove(ticket))
                    && request.is_slow(now, self.threshold)
                {
                    self.record(&request, now, it, log, cx);
                }
            }
            _ => self.waits.on_effect(now, it),
        }
    }

    #[cold]
    fn record(&mut self, it: &Running, now: Mono, end: &WorkerEffect, log: &SlowLog, cx: Cluster) {
        let Some((outcome, failure)) = outcome(end) else { return };
        let view = self.admit(usize::from(outcome != "ok"), now, cx);
        let Some(view) = view.filter(|_| it.is_slow(now, self.threshold)) else { return };
        let Some((key, partition, operation)) = it.describe(view.partitions()) else { return };
        let forwarded = self.waits.forwarded();
        let missing = failure.map(|failure| &failure.missing).filter(|names| !names.is_empty());
        let request = SlowRequest {
            key: Some(key),
            operation: operation.to_owned(),
            duration_micros: now.micros_since(it.start),
            age_ms: 0,
            outcome: outcome.to_owned(),
            coordinator: view.name.to_string(),
            forwarded_to: (forwarded.and_then(|(peer, _)| view.name_of(peer)))
                .map_or_else(String::new, ToString::to_string),
            waited_for: match missing {
                Some(names) => names.iter().map(ToString::to_string).collect(),
                None => self.waits.blame((it.start, now), partition, &view),
            },
        };
        log.push(false, request, forwarded.filter(|_| missing.is_none()).map(|it| it.1));
    }

    #[cold]
    fn record_served(
        &mut self,
        call: CallId,
        span: (Mono, Mono),
        partition: Partition,
        log: &SlowLog,
        cx: Cluster,
    ) {
        if let Some(view) = self.admit(2, span.1, cx) {
            let waited_for = self.waits.blame(span, partition, &view);
            log.push(true, SlowRequest { waited_for, ..SlowRequest::default() }, Some(call));
        }
    }

    /// Takes one from a quota, and returns the view. Each new second also updates the threshold.
    fn admit(&mut self, quota: usize, now: Mono, cx: Cluster) -> Option<Arc<View>> {
        if now >= self.quotas_end {
            (self.quotas, self.quotas_end) = (PER_SECOND, now.after_millis(1_000));
            self.threshold = threshold_micros(cx().1);
            self.waits.stall_min = self.threshold / 2;
        }
        self.quotas[quota] = self.quotas[quota].checked_sub(1)?;
        cx().0
    }
}

impl Running {
    #[inline]
    fn of(start: Mono, input: &WorkerInput) -> Option<Self> {
        let (ticket, deadline, key, what) = match input {
            WorkerInput::Client { ticket, op, deadline, .. } => {
                let name = match &op.action {
                    Action::Get => "get",
                    Action::Put(put) if put.value.is_some() => "set",
                    Action::Put(_) => "delete",
                };
                (ticket, deadline, op.key.bytes(), What::Key(name))
            }
            WorkerInput::RangePage { ticket, query, deadline } => {
                (ticket, deadline, &query.scan.keys.start, What::Query(query.partition))
            }
            WorkerInput::Register { ticket, request, deadline, .. } => {
                let what = match &request.operation {
                    Operation::Get => What::Register("get"),
                    Operation::Write(Write::Set { .. }, _) => What::Register("set"),
                    Operation::Write(Write::Delete, _) => What::Register("delete"),
                    Operation::Write(Write::Increment { .. }, _) => What::Register("increment"),
                    Operation::Write(Write::Expire { .. }, _) => What::Register("expire"),
                    Operation::Run(program) => What::Program(program.code.clone()),
                    Operation::Transact(transaction) => match transaction.body() {
                        TransactionBody::Steps(_) => What::Register("transact"),
                        TransactionBody::Program(program) => What::Program(program.code.clone()),
                    },
                    Operation::Query(_) => What::Register("query"),
                    Operation::Watch { .. } | Operation::Fence(_) => return None,
                };
                (ticket, deadline, request.key.stored().bytes(), what)
            }
            _ => return None,
        };
        Some(Self { ticket: *ticket, start, deadline: *deadline, key: key.clone(), what })
    }

    /// A request that has used most of a short timeout is slow too.
    fn is_slow(&self, now: Mono, threshold: u64) -> bool {
        now.micros_since(self.start)
            >= threshold.min(self.deadline.micros_since(self.start) / 5 * 4)
    }

    fn describe(&self, partitions: u16) -> Option<(TopKey, Partition, &'static str)> {
        let (is_register, operation) = match &self.what {
            What::Key(name) => (false, *name),
            What::Register(name) => (true, *name),
            What::Program(code) => (true, redis::first_command(code).unwrap_or("redis")),
            What::Query(partition) => {
                let first = item::encode(&item::group_of(&self.key)?, b"").ok()?;
                return Some((TopKey::of_stored(false, first.bytes()), *partition, "query"));
            }
        };
        let key = TopKey::of_stored(is_register, &self.key);
        key.partition(partitions).map(|partition| (key, partition, operation))
    }
}

/// `None` if the request will be repeated with a larger allowance.
fn outcome(reply: &WorkerEffect) -> Option<(&'static str, Option<&Failure>)> {
    let name = match reply {
        WorkerEffect::Reply(_, Outcome::Failed(failure))
        | WorkerEffect::ZoneFailure(_, _, failure)
        | WorkerEffect::ScanReply(_, Err(failure)) => {
            let name = match failure.reason {
                Reason::QuorumNotReached | Reason::CoordinatorSilent | Reason::HintsFull => {
                    "timeout"
                }
                Reason::Overloaded => "overloaded",
                _ => "error",
            };
            return Some((name, Some(failure)));
        }
        WorkerEffect::RegisterReply(_, Err(error)) => match error {
            RegisterError::Unknown => "timeout",
            RegisterError::NotStarted(Refusal::Oversized(_)) => return None,
            RegisterError::NotStarted(Refusal::Overloaded) => "overloaded",
            RegisterError::NotStarted(
                Refusal::NoQuorum | Refusal::NotProposer | Refusal::Stale,
            ) => "no quorum",
            _ => "error",
        },
        WorkerEffect::Oversized(..) => return None,
        _ => "ok",
    };
    Some((name, None))
}

#[expect(clippy::cast_possible_truncation, reason = "only the low bits matter")]
fn slot(number: u64, slots: usize) -> usize {
    number as usize % slots
}

/// The low bits of a call's ID name its worker.
fn serving_slot(call: CallId) -> usize {
    slot(call.0 >> 6, SERVING_SLOTS)
}
