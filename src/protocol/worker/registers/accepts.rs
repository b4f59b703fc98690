//! Follows a proposer's Accepts until every replica has granted them, and reports those that have not.
//!
//! A round ends with its quorum, so it never learns what became of the other replicas. A miss is reported
//! after the state is durable here. A comparison that starts then is sure to find it.

use std::collections::BTreeMap;

use coterie_base::{Mono, NodeId, Partition};
use smallvec::SmallVec;

use crate::defect::SeededDefect;
use crate::wire::{CallId, Vote};
use crate::worker::continuation::{RegisterTimer, Signal, Timer};
use crate::worker::services::{Context, Env};

/// By how many replica timeouts a vote may trail the proposer's own: one second by default.
const GRACE_TIMEOUTS: u64 = 4;

/// Holds an entry for each Accept that waits for the local disk or is within its grace period.
#[derive(Debug, Default)]
pub struct Accepts {
    open: BTreeMap<CallId, Accept>,
    is_armed: bool,
}

#[derive(Debug)]
struct Accept {
    partition: Partition,
    sent: Mono,
    /// The other replicas that have not granted it.
    awaited: SmallVec<NodeId, 2>,
    /// When the awaited replicas count as having missed it. `None` until the state is durable here.
    due: Option<Mono>,
}

impl Accepts {
    pub fn on_sent(&mut self, call: CallId, partition: Partition, env: &mut Env) {
        let Some(route) = env.route(partition) else { return };
        let awaited = route.others().flatten().collect();
        self.open.insert(call, Accept { partition, sent: env.now.mono, awaited, due: None });
    }

    pub fn on_vote(&mut self, call: CallId, from: NodeId, vote: &Vote, cx: &mut Context) {
        let Some(accept) = self.open.get_mut(&call) else { return };
        let is_own = cx.env.view().is_some_and(|view| view.me == from);
        match (is_own, matches!(vote, Vote::Granted(_))) {
            (true, true) => accept.on_durable(cx),
            // Without the proposer's vote, the write is never acknowledged.
            (true, false) => accept.awaited.clear(),
            (false, true) => accept.awaited.retain(|node| *node != from),
            // It stays awaited, because the state may not be durable here yet.
            (false, false) => cx.env.signal(Signal::AcceptMissed(accept.partition, from)),
        }
        if accept.awaited.is_empty() {
            self.open.remove(&call);
        } else if is_own {
            self.arm(&mut cx.env);
        }
    }

    pub fn on_timer(&mut self, env: &mut Env) {
        self.is_armed = false;
        self.open.retain(|_, accept| {
            let is_overdue = accept.due.is_some_and(|due| due <= env.now.mono);
            if is_overdue && !env.has(SeededDefect::LostAcceptIgnored) {
                for &node in &accept.awaited {
                    env.signal(Signal::AcceptMissed(accept.partition, node));
                }
            }
            !is_overdue
        });
        if self.open.values().any(|accept| accept.due.is_some()) {
            self.arm(env);
        }
    }

    fn arm(&mut self, env: &mut Env) {
        if !std::mem::replace(&mut self.is_armed, true) {
            let at = env.now.mono.after_micros(env.config.tuning.replica_timeout);
            env.arm(at, Timer::Register(RegisterTimer::Accepts));
        }
    }
}

impl Accept {
    fn on_durable(&mut self, cx: &mut Context) {
        let now = cx.env.now.mono;
        // An equally slow disk may first have to finish an earlier commit.
        let grace = GRACE_TIMEOUTS * cx.env.config.tuning.replica_timeout;
        self.due = Some(now.after_micros(grace + now.micros_since(self.sent)));
        self.awaited.retain(|node| {
            let is_reachable = cx.rpc.peers.should_ask(*node);
            if !is_reachable {
                cx.env.signal(Signal::AcceptMissed(self.partition, *node));
            }
            is_reachable
        });
    }
}
