//! Sends single hints and collects their acknowledgements.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::defect::SeededDefect;
use crate::protocol::placement::Versions;
use crate::protocol::record::Sealed;
use crate::protocol::worker::continuation::{DeliveryId, Incoming, Purpose, Task, Waiter};
use crate::protocol::worker::services::{Context, Env, RecordId, Route, Target, write_message};
use crate::types::{Mono, NodeId, NodeName, Partition, RecordHash};

/// A hint that has been sent to its recipients.
#[derive(Debug)]
pub struct Delivery {
    pub hint: RecordId,
    pub target: NodeName,
    pub hash: RecordHash,
    /// Whether a recipient did not store the hint or was unreachable.
    pub failed: bool,
    /// Whether one of them failed for another reason than a refusal of its store.
    pub was_missed: bool,
    pub sent: Mono,
    unanswered: usize,
}

/// What has become of a hint at one recipient.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    Stored,
    /// Its store has refused the hint, usually because its disk is full.
    Refused,
    Missed,
}

/// The hints in flight: at most one replay window for each target.
#[derive(Debug, Default)]
pub struct Deliveries {
    in_flight: BTreeMap<DeliveryId, Delivery>,
    last_id: u64,
}

impl Deliveries {
    /// Sends a hint to its reachable recipients, and adds the others to `away`. Returns whether any
    /// answer is to be expected. An `heir` is the only recipient, and stores it as a hint again.
    pub fn send(
        &mut self,
        target: &NodeName,
        heir: Option<NodeId>,
        hint: RecordId,
        sealed: &Sealed,
        away: &mut BTreeSet<NodeId>,
        cx: &mut Context,
    ) -> bool {
        let (partition, hash) = (hint.partition, sealed.hash());
        let hint_for = heir.and_then(|heir| inherited_target(partition, target, heir, &mut cx.env));
        let recipients = match heir {
            Some(heir) => vec![Some(heir)],
            None => recipients(partition, target, &mut cx.env),
        };
        let me = cx.env.view().map(|view| view.me);
        let is_reachable = |node: &NodeId| cx.rpc.peers.should_ask(*node);
        let reachable: Vec<_> = recipients.iter().copied().flatten().filter(is_reachable).collect();
        away.extend(recipients.iter().flatten().filter(|node| !is_reachable(node)));
        if reachable.is_empty() {
            return false;
        }
        self.last_id += 1;
        let (id, round) = (DeliveryId(self.last_id), cx.gc.read_round(partition, true));
        if cx.env.has(SeededDefect::DropHintBeforeAck) {
            cx.store.submit(hint.clone(), Task::DropHint(hash));
        }
        let mut unanswered = 0;
        for node in reachable {
            if Some(node) == me {
                // This node has become a replica of a key for which it holds a hint.
                let Ok(record) = sealed.open(partition, &hint.key) else { continue };
                let incoming = Incoming { round, ..Incoming::from(record) };
                let task = Task::Merge(incoming, Waiter::Delivered(id));
                cx.store.submit(RecordId::own(partition, &hint.key), task);
            } else {
                let message =
                    write_message(hint.key.clone(), sealed.clone(), hint_for.clone(), round, true);
                let purpose = Purpose::Replay { delivery: id };
                cx.rpc.call(node, purpose, partition, None, message, &mut cx.env);
            }
            unanswered += 1;
        }
        if unanswered > 0 {
            let (target, failed) = (target.clone(), unanswered < recipients.len());
            let sent = cx.env.now.mono;
            let delivery =
                Delivery { hint, target, hash, failed, was_missed: failed, sent, unanswered };
            self.in_flight.insert(id, delivery);
        }
        unanswered > 0
    }

    pub fn get(&self, id: DeliveryId) -> Option<&Delivery> {
        self.in_flight.get(&id)
    }

    /// Records one recipient's answer. Returns the delivery after the last answer.
    pub fn answer(&mut self, id: DeliveryId, answer: Answer) -> Option<Delivery> {
        let delivery = self.in_flight.get_mut(&id)?;
        delivery.unanswered -= 1;
        delivery.failed |= answer != Answer::Stored;
        delivery.was_missed |= answer == Answer::Missed;
        if delivery.unanswered > 0 { None } else { self.in_flight.remove(&id) }
    }

    /// Ignores all further answers about the hints for `target`.
    pub fn cancel(&mut self, target: &NodeName) {
        self.in_flight.retain(|_, delivery| delivery.target != *target);
    }
}

/// Whether a transfer must deliver a hint before this worker has synced. The hint may stay only if
/// its partition does not move, its target remains a replica and this node remains a member.
pub fn must_transfer(partition: Partition, target: &NodeName, env: &mut Env) -> bool {
    !env.route(partition).is_some_and(|route| {
        is_unmoved(&route)
            && route.targets.iter().any(|replica| replica.name == *target)
            && route.view.newest().my_member().is_some()
    })
}

/// Whether this node is leaving the ring, and so can keep no hint.
pub fn is_leaving(env: &Env) -> bool {
    env.view().is_some_and(|view| view.newest().my_member().is_none())
}

/// A random reachable member that stays, other than `target`.
pub fn choose_heir(target: &NodeName, cx: &mut Context) -> Option<NodeId> {
    let view = cx.env.view()?;
    let names = view.newest().placement.members.iter().map(|member| &member.name);
    let nodes = names.filter(|name| *name != target).filter_map(|name| view.ids.get(name).copied());
    let nodes: Vec<NodeId> = nodes.filter(|node| cx.rpc.peers.should_ask(*node)).collect();
    let at = cx.env.random().checked_rem(nodes.len() as u64)?;
    nodes.get(usize::try_from(at).ok()?).copied()
}

/// The target under which an heir stores a hint. It must be a member, so another replica takes the
/// place of one that is gone. `None` if the heir is the only replica.
fn inherited_target(
    partition: Partition,
    target: &NodeName,
    heir: NodeId,
    env: &mut Env,
) -> Option<NodeName> {
    let route = env.route(partition)?;
    if !route.view.versions_of(target).is_empty() {
        return Some(target.clone());
    }
    let is_other = |it: &&Target| it.node != Some(heir) && it.node != Some(route.view.me);
    route.targets.iter().find(is_other).map(|replica| replica.name.clone())
}

/// The nodes that must store a hint: its target, or all replicas in all live placement versions.
/// `None` stands for a replica whose node ID is unknown.
fn recipients(partition: Partition, target: &NodeName, env: &mut Env) -> Vec<Option<NodeId>> {
    let Some(route) = env.route(partition) else { return vec![None] };
    let replicas = || route.targets.iter().filter(|replica| !replica.removed);
    match replicas().find(|replica| replica.name == *target) {
        Some(replica) if is_unmoved(&route) => vec![replica.node],
        _ => replicas().map(|replica| replica.node).collect(),
    }
}

/// Whether a partition has the same replicas in all live placement versions.
fn is_unmoved(route: &Route) -> bool {
    let all = (0..route.view.live().len()).fold(Versions::NONE, Versions::with);
    route.targets.iter().all(|replica| replica.versions == all)
}
