//! Settles all keys of a partition at once, by comparing the Merkle roots of its replicas.
//!
//! A replica reports its root once its promise is durable and no commit is queued. From then on it accepts
//! nothing from earlier proposers. If *all* roots are equal, no replica holds a write that the proposer
//! lacks. The proposer's copy of every key, present or absent, is then final.
//!
//! That lasts while the replicas stay the same, and only this term changes the proposer's copy.
//! No request waits for a comparison, and one that fails or is lost has no effect.

use coterie_base::{Mono, NodeId};

use super::round::is_quorum;
use crate::defect::SeededDefect;
use crate::model::register::Ballot;
use crate::wire::{CallId, Question, RegisterMessage};
use crate::worker::services::{Context, Env, Route};

/// The replica timeouts between two comparisons, and how often that doubles: 1 to 32 s by default.
const RETRY_TIMEOUTS: u64 = 4;
const DOUBLINGS_MAX: u32 = 5;

type Root = (NodeId, u128);

#[derive(Debug, Default)]
pub struct Settlement {
    state: SettlementState,
    retry_at: Mono,
    doublings: u32,
}

#[derive(Debug, Default)]
enum SettlementState {
    #[default]
    Unsettled,
    Comparing(CallId, Vec<Root>),
    Settled,
}

impl Settlement {
    pub fn is_settled(&self) -> bool {
        matches!(self.state, SettlementState::Settled)
    }

    /// Also abandons a running comparison.
    pub fn clear(&mut self) {
        self.state = SettlementState::Unsettled;
    }

    /// Starts a comparison if one is due and can succeed. Returns whether it did.
    pub fn compare(&mut self, ballot: Ballot, route: &Route, cx: &mut Context) -> bool {
        let now = cx.env.now.mono;
        if self.is_settled() || now < self.retry_at || !can_settle(route, cx) {
            return false;
        }
        let timeouts = RETRY_TIMEOUTS << self.doublings;
        self.retry_at = now.after_micros(timeouts * cx.env.config.tuning.replica_timeout);
        self.doublings = (self.doublings + 1).min(DOUBLINGS_MAX);
        let call = cx.rpc.next_call(&cx.env);
        self.state = SettlementState::Comparing(call, Vec::new());
        for node in route.targets.iter().filter_map(|target| target.node) {
            let message = RegisterMessage::Ask { call, ballot, question: Question::Compare };
            cx.env.send_register(node, route.partition, None, message);
        }
        true
    }

    /// Returns whether this root has settled the partition.
    pub fn on_root(&mut self, call: CallId, vote: Root, route: &Route, env: &Env) -> bool {
        let (from, root) = vote;
        let SettlementState::Comparing(running, roots) = &mut self.state else { return false };
        if *running != call || roots.iter().any(|(node, _)| *node == from) {
            return false;
        }
        roots.push(vote);
        // A majority is not enough: any other replica may hold an unfinished write of an earlier proposer.
        let agrees = |node: NodeId| roots.contains(&(node, root));
        if route.targets.iter().all(|target| target.node.is_some_and(agrees))
            || (env.has(SeededDefect::MajoritySettles) && is_quorum(route, agrees, env))
        {
            (self.state, self.doublings) = (SettlementState::Settled, 0);
        }
        self.is_settled()
    }
}

/// Whether the ring is at rest, and every replica is reachable.
pub fn can_settle(route: &Route, cx: &Context) -> bool {
    !route.view.is_changing()
        && cx.rpc.peers.should_ask_all(route.targets.iter().map(|target| target.node))
}
