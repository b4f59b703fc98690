//! What was asked of peers and is not answered yet.
//!
//! ```text
//!   call ──▶ answered                in time, or late: it counts all the same
//!        ──▶ call_timer ──▶ late     a read or a write: somebody else is asked, too
//!        ──▶ call_failed             its time is over, or the peer is gone: `purpose` says whom that concerns
//! ```

use super::timers::Timer;
use super::{Op, OpKey, Worker, anti_entropy, hinted_handoff};
use crate::protocol::message::{CallId, DataMessage};
use crate::protocol::step::{Effect, Reach};
use crate::protocol::timers::TimerKey;
use crate::types::{Key, Mono, NodeId, Now, Partition, TraceContext};

/// How long a late answer is accepted, in milliseconds, unless its request has longer.
const LATE_MS: u64 = 10_000;
/// Replica timeouts that a forwarded write waits for a silent node. With one, a brief stall of a node would fail every
/// write that was passed to it, and make every hint count that is kept for it.
pub(super) const SILENCE_MAX: u64 = 3;

/// A question that a peer has not answered yet.
#[derive(Debug)]
pub(super) struct Call {
    pub to: NodeId,
    sent: Mono,
    /// Whether its time is over; the answer counts all the same.
    pub late: bool,
    pub timer: TimerKey,
    pub purpose: Purpose,
    /// See [`super::rebalance`].
    pub epoch: u64,
}

/// What the answer to a call is for.
#[derive(Debug)]
pub(super) enum Purpose {
    Gather { op: OpKey, ask: usize },
    Spread { op: OpKey, ask: usize },
    Pass { op: OpKey },
    Scan { op: OpKey },
    Rebuild { op: OpKey },
    Repair { key: Key },
    Replay { delivery: hinted_handoff::DeliveryId },
    Sync { session: anti_entropy::SessionId },
}

impl Worker {
    /// Asks a peer; its answer, or its silence for a replica timeout, comes back to `purpose`.
    pub(super) fn call(
        &mut self,
        now: Now,
        to: NodeId,
        purpose: Purpose,
        partition: Partition,
        trace: Option<TraceContext>,
        message: impl FnOnce(CallId) -> DataMessage,
        out: &mut Vec<Effect>,
    ) -> CallId {
        let patience = self.config.tuning.replica_timeout;
        self.call_within(now, to, patience, purpose, partition, trace, message, out)
    }

    /// Asks a peer, and gives it so many microseconds.
    pub(super) fn call_within(
        &mut self,
        now: Now,
        to: NodeId,
        patience: u64,
        purpose: Purpose,
        partition: Partition,
        trace: Option<TraceContext>,
        message: impl FnOnce(CallId) -> DataMessage,
        out: &mut Vec<Effect>,
    ) -> CallId {
        // The boot keeps an answer to an earlier process from passing for one to this one.
        self.last_call += 1;
        let call = CallId(self.config.boot.0 ^ (self.last_call << 6) ^ self.config.index as u64);
        let due = now.mono.after_micros(patience);
        let timer = self.timers.set(due, Timer::Call(call));
        let epoch = self.change.epoch();
        self.calls.insert(call, Call { to, sent: now.mono, late: false, timer, purpose, epoch });
        out.push(Effect::Send { to, trace, partition, message: message(call) });
        call
    }

    /// Takes the call that an answer belongs to, if it is still open.
    pub(super) fn answered(&mut self, now: Now, from: NodeId, call: CallId) -> Option<Purpose> {
        if self.calls.get(&call)?.to != from {
            return None;
        }
        let Call { sent, purpose, timer, .. } = self.calls.remove(&call)?;
        self.timers.cancel(timer);
        self.peers.observe(from, now.mono.micros_since(sent));
        Some(purpose)
    }

    /// Nothing that was asked of a peer will be answered soon. What was passed to one that is only silent is waited
    /// for, since it may run still; a record that was sent to it, so that no hint counts too soon; and an answer to a read, since
    /// nobody else may have one.
    pub(super) fn reachability_lost(
        &mut self,
        now: Now,
        node: NodeId,
        reach: Reach,
        out: &mut Vec<Effect>,
    ) {
        let asked = self.calls.iter().filter(|(_, call)| call.to == node);
        let mut lost: Vec<CallId> = asked.map(|(id, _)| *id).collect();
        lost.sort_unstable();
        for call in lost {
            match self.calls.get(&call).map(|call| &call.purpose) {
                Some(Purpose::Pass { op }) if reach == Reach::Silent => {
                    self.wait_for_pass(now, *op, call);
                }
                Some(&Purpose::Spread { op, ask }) if reach == Reach::Silent => {
                    self.spread_silent(now, call, op, ask, out);
                }
                Some(&Purpose::Gather { op, ask }) if reach == Reach::Silent => {
                    if self.calls.get(&call).is_some_and(|call| !call.late) {
                        self.wait_late(now, call, op);
                        self.gather_late(now, op, ask, out);
                    }
                }
                Some(&Purpose::Scan { op }) if reach == Reach::Silent => {
                    if self.calls.get(&call).is_some_and(|call| !call.late) {
                        self.wait_late(now, call, op);
                        self.scan_late(now, op, node, out);
                    }
                }
                _ => self.call_failed(now, call, out),
            }
        }
        if reach == Reach::Away {
            self.spread_lost(now, node, out);
        }
        self.session_lost(now, node, out);
    }

    /// A call will not be answered, or not in time.
    pub(super) fn call_failed(&mut self, now: Now, call: CallId, out: &mut Vec<Effect>) {
        let Some(Call { to, purpose, timer, .. }) = self.calls.remove(&call) else { return };
        self.timers.cancel(timer);
        match purpose {
            Purpose::Gather { op, ask } => self.gather_failed(now, op, ask, out),
            Purpose::Spread { op, ask } => self.spread_failed(now, op, ask, out),
            Purpose::Pass { op } => self.pass_silent(now, op, out),
            Purpose::Scan { op } => self.scan_failed(now, op, to, out),
            Purpose::Rebuild { op } => self.rebuild_failed(now, op),
            Purpose::Repair { key } => self.repairs.done(to, &key),
            Purpose::Replay { delivery } => self.replay_failed(now, delivery, out),
            Purpose::Sync { session } => self.sync_silent(now, session, out),
        }
    }

    /// A call has had its time. Whoever was asked to read or to write something counts as having timed out once.
    pub(super) fn call_timer(&mut self, now: Now, call: CallId, out: &mut Vec<Effect>) {
        let Some(asked) = self.calls.get(&call) else { return };
        let (to, late) = (asked.to, asked.late);
        match asked.purpose {
            Purpose::Pass { op } => return self.pass_late(now, op, call, to, out),
            Purpose::Gather { op, ask } if !late => {
                self.wait_late(now, call, op);
                self.gather_late(now, op, ask, out);
            }
            Purpose::Spread { op, ask } if !late => {
                self.wait_late(now, call, op);
                self.spread_late(now, op, ask, out);
            }
            // A page can take longer than a single record, so this does not count as a timeout.
            Purpose::Scan { op } if !late => {
                self.wait_late(now, call, op);
                return self.scan_late(now, op, to, out);
            }
            _ => return self.call_failed(now, call, out),
        }
        self.peer_timed_out(now, to, out);
    }

    /// Keeps accepting the answer to a call that has timed out, at least until the request's deadline.
    pub(super) fn wait_late(&mut self, now: Now, call: CallId, op: OpKey) {
        let until = now.mono.after_millis(LATE_MS);
        self.wait_on(call, self.deadline_of(op).map_or(until, |deadline| deadline.max(until)));
    }

    /// The deadline of a request that this node coordinates.
    pub(super) fn deadline_of(&self, op: OpKey) -> Option<Mono> {
        match self.ops.get(&op)? {
            Op::Put(put) => Some(put.deadline()),
            Op::Get(get) => Some(get.deadline()),
            Op::Scan(scan) => Some(scan.deadline),
            Op::Pass(_) | Op::Rebuild(_) => None,
        }
    }

    /// A late answer is taken until then.
    pub(super) fn wait_on(&mut self, call: CallId, until: Mono) {
        if let Some(asked) = self.calls.get_mut(&call) {
            self.timers.cancel(asked.timer);
            asked.late = true;
            asked.timer = self.timers.set(until, Timer::Call(call));
        }
    }

    /// So many replica timeouts from now, or half of the time to the deadline: what is left is for who asks again.
    pub(super) fn silence_ends(&self, now: Now, times: u64, deadline: Mono) -> Mono {
        let left = deadline.micros_since(now.mono);
        now.mono.after_micros((times * self.config.tuning.replica_timeout).min(left / 2))
    }
}
