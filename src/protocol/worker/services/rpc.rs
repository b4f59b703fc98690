//! Calls to peers that await an answer.
//!
//! A call ends when its answer arrives, its time runs out or the peer disconnects. A read or a
//! write that times out once stays open as a *late* call: its answer still counts.
//!
//! A background call is repeated once it has ended, so its time does not run while the link is busy.

use coterie_base::{ColdSort as _, Mono, NodeId, Partition, TraceContext};
use rustc_hash::FxHashMap;

use super::env::Env;
use super::peers::Peers;
use crate::timers::TimerKey;
use crate::wire::{CallId, PeerMessage};
use crate::worker::continuation::{Purpose, Timer};

/// How long a late answer is accepted, in milliseconds, unless its request has a later deadline.
const LATE_MS: u64 = 10_000;
/// The timeout of a background call, in microseconds: enough to read or commit the largest record on a
/// slow disk. Time on the link is extra.
pub const BACKGROUND_TIMEOUT: u64 = 5_000_000;
/// A value up to this size crosses even a slow link within a few replica timeouts, and is cheap to repeat.
pub const SMALL_VALUE_BYTES: usize = 16 << 10;

/// The open calls, and what is known of the peers that they go to.
#[derive(Debug, Default)]
pub struct Rpc {
    pub peers: Peers,
    calls: FxHashMap<CallId, Call>,
    last_call: u64,
}

/// A call that has not been answered yet.
#[derive(Debug)]
pub struct Call {
    pub to: NodeId,
    pub late: bool,
    pub purpose: Purpose,
    /// The [view epoch](Env::view_epoch) in which it was sent.
    pub epoch: u64,
    sent: Mono,
    /// In microseconds.
    timeout: u64,
    timer: TimerKey,
}

impl Rpc {
    /// Sends a request, and waits for the answer: one replica timeout, or [`BACKGROUND_TIMEOUT`].
    pub fn call(
        &mut self,
        to: NodeId,
        purpose: Purpose,
        partition: Partition,
        trace: Option<TraceContext>,
        message: impl FnOnce(CallId) -> PeerMessage,
        env: &mut Env,
    ) -> CallId {
        let replica = env.config.tuning.replica_timeout;
        let micros =
            if purpose.is_background() { replica.max(BACKGROUND_TIMEOUT) } else { replica };
        self.call_within(to, micros, purpose, partition, trace, message, env)
    }

    /// Sends a request, and waits `micros` for the answer.
    pub fn call_within(
        &mut self,
        to: NodeId,
        micros: u64,
        purpose: Purpose,
        partition: Partition,
        trace: Option<TraceContext>,
        message: impl FnOnce(CallId) -> PeerMessage,
        env: &mut Env,
    ) -> CallId {
        let call = self.next_call(env);
        let (sent, epoch) = (env.now.mono, env.view_epoch());
        let timer = env.timers.set(sent.after_micros(micros), Timer::Call(call));
        self.calls
            .insert(call, Call { to, late: false, purpose, epoch, sent, timeout: micros, timer });
        env.send(to, partition, trace, message(call));
        call
    }

    /// A new call ID. With the boot mixed in, an answer to an earlier process matches no call of this one. The low six
    /// bits keep the workers of a process apart.
    pub fn next_call(&mut self, env: &Env) -> CallId {
        self.last_call += 1;
        CallId(env.config.boot.0 ^ (self.last_call << 6) ^ env.config.index as u64)
    }

    pub fn get(&self, call: CallId) -> Option<&Call> {
        self.calls.get(&call)
    }

    /// How many calls this process has made.
    pub fn calls_made(&self) -> u64 {
        self.last_call
    }

    /// All open calls, in no particular order.
    pub fn calls(&self) -> impl Iterator<Item = &Call> {
        self.calls.values()
    }

    /// The open calls to one peer, sorted.
    pub fn calls_to(&self, node: NodeId) -> Vec<CallId> {
        let to_node = self.calls.iter().filter(|(_, call)| call.to == node);
        let mut calls: Vec<CallId> = to_node.map(|(id, _)| *id).collect();
        calls.cold_sort();
        calls
    }

    /// Ends the call that an answer belongs to, if it is still open and went to `from`.
    pub fn on_answer(&mut self, from: NodeId, call: CallId, env: &mut Env) -> Option<Purpose> {
        if self.get(call)?.to != from {
            return None;
        }
        let call = self.cancel(call, env)?;
        // A forwarded write includes the receiver's own round trips.
        if !matches!(call.purpose, Purpose::Forward { .. }) {
            self.peers.latency_mut(from).on_wait(env.now.mono.micros_since(call.sent));
            self.peers.on_round_trip(from, call.sent, env.now.mono);
        }
        Some(call.purpose)
    }

    /// Like [`Self::on_answer`], but the call stays open for another answer.
    pub fn on_first_answer(&mut self, from: NodeId, call: CallId, env: &Env) -> Option<&Purpose> {
        let call = self.calls.get(&call).filter(|call| call.to == from)?;
        self.peers.on_round_trip(from, call.sent, env.now.mono);
        Some(&call.purpose)
    }

    pub fn cancel(&mut self, call: CallId, env: &mut Env) -> Option<Call> {
        let call = self.calls.remove(&call)?;
        env.timers.cancel(call.timer);
        Some(call)
    }

    /// A call's timer has fired. Arms it again and returns true, if it is a background call whose request or
    /// answer may still be on its way.
    pub fn postpone(&mut self, id: CallId, env: &mut Env) -> bool {
        if let Some(call) = self.calls.get_mut(&id).filter(|it| it.purpose.is_background())
            && let Some(due) = self.peers.postponed(call.to, call.sent, call.timeout, env)
        {
            call.timer = env.timers.set(due, Timer::Call(id));
            return true;
        }
        false
    }

    /// Marks a call late, and keeps it open at least until its request's deadline.
    pub fn accept_late(&mut self, call: CallId, deadline: Option<Mono>, env: &mut Env) {
        let until = env.now.mono.after_millis(LATE_MS);
        self.extend(call, deadline.map_or(until, |deadline| deadline.max(until)), env);
    }

    /// Marks a call late, and keeps it open until `until`.
    pub fn extend(&mut self, id: CallId, until: Mono, env: &mut Env) {
        if let Some(call) = self.calls.get_mut(&id) {
            env.timers.cancel(call.timer);
            call.late = true;
            call.timer = env.timers.set(until, Timer::Call(id));
        }
    }
}
