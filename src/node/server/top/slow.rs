//! Times the requests of a worker, and explains a sample of the slow ones to the [`SlowLog`].
//!
//! A request's *origin* is the gRPC call, or the run of Redis commands, that it belongs to.

use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{Mono, Partition};
use coterie_health::top::keys;
use coterie_health::top::origin::Origin;
use coterie_health::top::slow_log::{Explanation, OK, SlowLog, THRESHOLD_MICROS};
use coterie_protocol::model::register::{Refusal, RegisterError};
use coterie_protocol::model::{Failure, Outcome, Reason};
use coterie_protocol::ring::View;
use coterie_protocol::step::Ticket;
use coterie_protocol::wire::CallId;
use coterie_protocol::worker::{WorkerEffect, WorkerInput};
use rustc_hash::FxHashMap;

use super::waits::{Part, Waits};

/// What a worker records each second of successes, of failures, and of requests that it ran for peers.
/// Under overload every request is slow, and must not get slower for that.
const PER_SECOND: [u8; 3] = [10, 10, 40];
/// The sizes of the direct-mapped tables.
const RUNNING_SLOTS: usize = 256;
const SERVING_SLOTS: usize = 1_024;

/// One worker's requests.
pub(crate) struct SlowRequests {
    /// By ticket. A request moves to `displaced` if it is still running when its slot is needed.
    running: Box<[Option<Running>]>,
    displaced: FxHashMap<Ticket, Running>,
    /// When forwarded requests arrived. One that loses its slot is not recorded here.
    serving: Box<[(CallId, Mono)]>,
    waits: Waits,
    /// The origin that was explained last, and whether as a failure. A batch must not use up a quota.
    explained: Option<(u64, bool)>,
    quotas: [u8; 3],
    quotas_end: Mono,
}

/// Gives the current view.
type Cluster<'a> = &'a dyn Fn() -> Option<Arc<View>>;

struct Running {
    ticket: Ticket,
    /// The number of its [`Origin`].
    origin: u64,
    start: Mono,
    deadline: Mono,
    target: Target,
}

/// Keys are in their stored form.
enum Target {
    Key(Bytes),
    Register(Bytes),
    Partition(Partition),
}

impl SlowRequests {
    pub(crate) fn new() -> Self {
        Self {
            running: (0..RUNNING_SLOTS).map(|_| None).collect(),
            displaced: FxHashMap::default(),
            serving: vec![(CallId(0), Mono(0)); SERVING_SLOTS].into(),
            waits: Waits::new(THRESHOLD_MICROS / 2),
            explained: None,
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
            | WorkerEffect::Oversized(ticket, _)
            | WorkerEffect::RegisterReply(ticket, _)
            | WorkerEffect::ScanReply(ticket, _) => {
                let own = &mut self.running[slot(ticket.0, RUNNING_SLOTS)];
                let request = own.take_if(|running| running.ticket == *ticket);
                if let Some(request) = request.or_else(|| self.displaced.remove(ticket))
                    && request.is_slow(now, log.threshold_micros())
                {
                    self.explain(&request, now, it, log, cx);
                }
            }
            _ => self.waits.on_effect(now, it),
        }
    }

    #[cold]
    fn explain(&mut self, it: &Running, now: Mono, end: &WorkerEffect, log: &SlowLog, cx: Cluster) {
        let Some((outcome, failure)) = outcome(end) else { return };
        let has_failed = outcome != OK;
        if self.explained == Some((it.origin, has_failed)) {
            return;
        }
        let Some(view) = self.admit(usize::from(has_failed), now, log, cx) else { return };
        let Some(partition) = it.target.partition(view.partitions()) else { return };
        self.explained = Some((it.origin, has_failed));
        let forwarded = self.waits.forwarded();
        let missing = failure.map(|failure| &failure.missing).filter(|names| !names.is_empty());
        log.explain(Explanation {
            origin: it.origin,
            failure: has_failed.then_some(outcome),
            forwarded_to: (forwarded.and_then(|(peer, _)| view.name_of(peer)))
                .map_or_else(String::new, ToString::to_string),
            waited_for: match missing {
                Some(names) => names.iter().map(ToString::to_string).collect(),
                None => self.waits.blame((it.start, now), partition, &view),
            },
            call: forwarded.filter(|_| missing.is_none()).map(|(_, call)| call.0),
        });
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
        // Quota 2 is that of the requests which ran for peers.
        if let Some(view) = self.admit(2, span.1, log, cx) {
            log.record_served(call.0, self.waits.blame(span, partition, &view));
        }
    }

    /// Takes one from a quota, and returns the view. Each new second also updates the shortest stall.
    fn admit(&mut self, quota: usize, now: Mono, log: &SlowLog, cx: Cluster) -> Option<Arc<View>> {
        if now >= self.quotas_end {
            (self.quotas, self.quotas_end) = (PER_SECOND, now.after_millis(1_000));
            self.waits.stall_min = log.threshold_micros() / 2;
        }
        self.quotas[quota] = self.quotas[quota].checked_sub(1)?;
        cx()
    }
}

impl Running {
    #[inline]
    fn of(start: Mono, input: &WorkerInput) -> Option<Self> {
        let (ticket, deadline, target) = match input {
            WorkerInput::Client { ticket, op, deadline, .. } => {
                (ticket, deadline, Target::Key(op.key.bytes().clone()))
            }
            WorkerInput::RangePage { ticket, query, deadline } => {
                (ticket, deadline, Target::Partition(query.partition))
            }
            WorkerInput::Register { ticket, request, deadline, .. }
                if !request.operation.is_watch() =>
            {
                (ticket, deadline, Target::Register(request.key.stored().bytes().clone()))
            }
            _ => return None,
        };
        let origin = Origin::current()?.number;
        Some(Self { ticket: *ticket, origin, start, deadline: *deadline, target })
    }

    /// A request that has used most of a short timeout is slow too.
    fn is_slow(&self, now: Mono, threshold: u64) -> bool {
        now.micros_since(self.start)
            >= threshold.min(self.deadline.micros_since(self.start) / 5 * 4)
    }
}

impl Target {
    fn partition(&self, partitions: u16) -> Option<Partition> {
        match self {
            Self::Key(key) => keys::partition(&keys::of_stored(false, key), partitions),
            Self::Register(key) => keys::partition(&keys::of_stored(true, key), partitions),
            Self::Partition(partition) => Some(*partition),
        }
    }
}

/// `None` if the request will be repeated with a larger allowance.
fn outcome(reply: &WorkerEffect) -> Option<(&'static str, Option<&Failure>)> {
    let name = match reply {
        WorkerEffect::Reply(_, Outcome::Failed(failure))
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
        _ => OK,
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
