//! A request on its way through the router: its attempts, its deadlines and its zone requirement.
//!
//! An *attempt* offers the request to one replica, and must start by its *start deadline* or not at all. A *pass* tries
//! the replicas in order. *Refusals* are ordered, from those that concern one attempt to those that concern the
//! cluster.

use coterie_base::{Mono, NodeId, Partition, TraceContext};
use smallvec::SmallVec;

use super::round::is_majority;
use crate::model::QuorumKind;
use crate::model::register::{Ballot, Refusal, Request};
use crate::ring::zones::{MinZones, ZoneShortage};
use crate::step::Ticket;
use crate::timers::TimerKey;
use crate::wire::{CallId, Confirmation};
use crate::worker::continuation::{OpId, RegisterTimer, Timer};
use crate::worker::services::{Context, Env, SMALL_VALUE_BYTES, zones};

/// The replica timeouts from an attempt to its start deadline. A silent node is awaited as long.
const START_TIMEOUTS: u64 = 3;
/// A refusal by reachable replicas is final after this many passes. By then a better replica has taken over.
pub const PASSES_MIN: u32 = 4;

#[derive(Debug)]
pub struct Routed {
    pub origin: Origin,
    pub request: Request,
    pub votes: Votes,
    pub partition: Partition,
    pub trace: Option<TraceContext>,
    pub deadline: Mono,
    /// No attempt has a later start deadline.
    pub last_start: Mono,
    /// Until when a watch may wait, over all attempts.
    pub hold_until: Mono,
    /// The replicas that are left to try in this pass, the next one last.
    pub candidates: SmallVec<NodeId, 3>,
    pub passes: u32,
    /// The greatest reason that any replica has given, in the order of `Refusal`. It is the one to report.
    pub refusal: Refusal,
    /// Whether this pass tries every replica, and all that have answered lack a quorum of votes or clocks.
    pub all_lack_quorum: bool,
    pub attempt: Attempt,
    pub timer: Option<TimerKey>,
}

/// The votes that a read has collected on its way. They count for no other request.
#[derive(Clone, Copy, Debug)]
pub struct Votes {
    /// This node's, which goes with every forward.
    pub own: Option<Confirmation>,
    /// The ballot that this node and the sender confirm, if they are a quorum.
    pub confirmed: Option<Ballot>,
}

#[derive(Clone, Copy, Debug)]
pub enum Origin {
    Client(Ticket),
    Peer { from: NodeId, call: CallId, may_relay: bool },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// It waits for the next pass.
    Paused,
    Local,
    /// It waits for a session with this node.
    Opening(NodeId),
    Sent(Sent),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sent {
    pub to: NodeId,
    pub call: CallId,
    pub at: Mono,
    /// On this node's clock. A write cannot start after it, whatever the rate of the receiver's clock.
    pub start_by: Mono,
    /// Whether the connection has broken since, so that no reply can be expected.
    pub is_cut_off: bool,
}

impl Routed {
    pub fn start_deadline(&self, env: &Env) -> Mono {
        let micros = START_TIMEOUTS * env.config.tuning.replica_timeout;
        env.now.mono.after_micros(micros).min(self.last_start)
    }

    /// The start deadline of a forward. A large value gets more time, because it may have to cross a slow link.
    pub fn forward_deadline(&self, cx: &Context) -> Mono {
        let is_large = self.request.operation.value_bytes() > SMALL_VALUE_BYTES;
        if is_large && cx.rpc.peers.is_any_busy(&cx.env) {
            return self.last_start;
        }
        self.start_deadline(&cx.env)
    }

    /// The time after which the request's sender assumes that the write can no longer start.
    pub fn start_limit(&self) -> Mono {
        match self.origin {
            Origin::Client(_) => self.deadline,
            Origin::Peer { .. } => self.last_start,
        }
    }

    /// Whether the pass that has just failed shows that waiting is useless: a majority is down, or the
    /// replicas that are up keep finding no quorum.
    pub fn has_no_quorum(&self, cx: &mut Context) -> bool {
        let route = cx.env.route(self.partition).filter(|_| self.all_lack_quorum);
        route.is_some_and(|route| {
            let is_up = |node| cx.rpc.peers.should_wait(node, &cx.env);
            let is_known = |node| !cx.rpc.peers.may_return(node, &cx.env);
            !is_majority(&route, is_up, &cx.env)
                || (self.passes >= PASSES_MIN && route.others().flatten().all(is_known))
        })
    }

    /// The final refusal of a request with a place, after its proposer has refused it or was not reached.
    /// `None` if it has no place, or if its coordinator may try again.
    pub fn refusal_of_place(&self) -> Option<Refusal> {
        self.request.place.as_ref()?;
        match self.refusal {
            Refusal::PlaceLost | Refusal::NotProposer | Refusal::NoQuorum => {
                Some(Refusal::PlaceLost)
            }
            refusal => matches!(self.origin, Origin::Peer { .. }).then_some(refusal),
        }
    }

    /// Whether to stop waiting for the reply to a forward.
    pub fn is_hopeless(&self, sent: Sent, cx: &Context) -> bool {
        let (now, peers) = (cx.env.now.mono, &cx.rpc.peers);
        let patience = START_TIMEOUTS * cx.env.config.tuning.replica_timeout;
        let operation = &self.request.operation;
        // The message may have been lost. Each pass waits longer, in case the proposer is only slow.
        let is_overdue = !operation.is_write()
            && now.micros_since(sent.start_by)
                > operation.hold() + patience * u64::from(self.passes)
            && !peers.is_busy(sent.to, &cx.env);
        let silence = now.micros_since(sent.at.max(peers.last_heard(sent.to)));
        let is_gone = sent.is_cut_off || (!peers.should_ask(sent.to) && silence >= patience);
        // Never before the start deadline: a write could otherwise start after the client's next request.
        now >= sent.start_by && (is_gone || is_overdue || now >= self.deadline)
    }

    /// The timer never fires after the deadline, unless the request cannot end by then.
    pub fn arm(&mut self, op: OpId, due: Mono, env: &mut Env) {
        let due = if env.now.mono < self.deadline { due.min(self.deadline) } else { due };
        let timer = env.timers.set(due, Timer::Register(RegisterTimer::Request(op)));
        self.timer.replace(timer).into_iter().for_each(|old| env.timers.cancel(old));
    }

    /// Applies this node's `replication.min_zones` to the next attempt of a client's write.
    pub fn set_min_zones(&mut self, env: &mut Env) -> Result<(), Refusal> {
        let is_client = matches!(self.origin, Origin::Client(_));
        if !is_client || !self.request.operation.is_write() {
            return Ok(());
        }
        let Some(route) = env.route(self.partition) else { return Ok(()) };
        self.request.min_zones = zones::required(&route, QuorumKind::Replicas, env);
        if self.request.min_zones == MinZones::Two && !zones::span_two(&route, |_| true) {
            return Err(Refusal::Zones(ZoneShortage::Layout));
        }
        Ok(())
    }
}
