//! Sends single hints and collects their acknowledgements.

use std::collections::BTreeSet;

use coterie_base::{Mono, NodeId, NodeName, Partition, RecordHash, SmallMap};

use crate::defect::SeededDefect;
use crate::model::{Sealed, majority};
use crate::ring::{Versions, View};
use crate::worker::continuation::{DeliveryId, Incoming, Purpose, Task, Waiter};
use crate::worker::services::{Context, Env, RecordId, Route, write_message};

/// A hint that has been sent to its recipients.
#[derive(Debug)]
pub struct Delivery {
    pub hint: RecordId,
    pub target: NodeName,
    pub hash: RecordHash,
    pub sent: Mono,
    /// What each recipient has answered. `None` while its answer is awaited.
    answers: Vec<(Option<NodeId>, Option<Answer>)>,
}

/// What has become of a hint at one recipient.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    Stored,
    /// It cannot store the hint for now, usually because its disk is full.
    Refused,
    /// It was unreachable, or has another view of the ring.
    Missed,
}

impl Delivery {
    pub fn has(&self, answer: Answer) -> bool {
        self.answers.iter().any(|(_, it)| *it == Some(answer))
    }

    /// Whether the hint may be deleted. A leaving node cannot keep it for a replica that refuses it, so a
    /// majority of the final replicas is enough. Those then repair the others.
    pub fn is_complete(&self, env: &Env) -> bool {
        let is_on_majority = |view: &View| {
            let (newest, stored) = (view.newest(), Some(Answer::Stored));
            let replicas = newest.replicas(self.hint.partition);
            let holders =
                replicas.iter().filter(|it| self.answers.contains(&(newest.id(**it), stored)));
            view.all_acked == Some(newest.tag()) && holders.count() >= majority(replicas.len())
        };
        let may_skip = || is_leaving(env) && env.view().is_some_and(|view| is_on_majority(view));
        !self.has(Answer::Missed) && (!self.has(Answer::Refused) || may_skip())
    }
}

/// The hints in flight: at most one replay window for each target.
#[derive(Debug, Default)]
pub struct Deliveries {
    in_flight: SmallMap<DeliveryId, Delivery>,
    last_id: u64,
}

impl Deliveries {
    /// Sends a hint to its reachable recipients, and adds the others to `away`. Returns whether any
    /// answer is to be expected.
    pub fn send(
        &mut self,
        target: &NodeName,
        hint: RecordId,
        sealed: &Sealed,
        away: &mut BTreeSet<NodeId>,
        cx: &mut Context,
    ) -> bool {
        let (partition, hash) = (hint.partition, sealed.hash());
        let recipients = recipients(partition, target, &mut cx.env);
        let me = cx.env.view().map(|view| view.me);
        let is_reachable = |node: &NodeId| cx.rpc.peers.should_ask(*node);
        let reachable: Vec<_> = recipients.iter().copied().flatten().filter(is_reachable).collect();
        away.extend(recipients.iter().flatten().filter(|node| !is_reachable(node)));
        if reachable.is_empty() {
            return false;
        }
        self.last_id += 1;
        // The hint carries the last GC round that this node has drained, so a replica can refuse it if it is delayed.
        let (id, round) = (DeliveryId(self.last_id), cx.gc.read_round(partition, true));
        if cx.env.has(SeededDefect::DropHintBeforeAck) {
            cx.store.submit(hint.clone(), Task::DropHint(hash));
        }
        let mut asked = Vec::new();
        for node in reachable {
            if Some(node) == me {
                // This node has become a replica of a key for which it holds a hint.
                let Ok(record) = sealed.open(partition, &hint.key) else { continue };
                let incoming = Incoming { round, ..Incoming::from(record) };
                let task = Task::Merge(incoming, Waiter::Delivered(id));
                cx.store.submit(RecordId::own(partition, &hint.key), task);
            } else {
                // `None` writes to the recipient's own copy. `true` marks a hint, whose answer always waits for an
                // fsync.
                let message = write_message(hint.key.clone(), sealed.clone(), None, round, true);
                let purpose = Purpose::Replay { delivery: id };
                cx.rpc.call(node, purpose, partition, None, message, &mut cx.env);
            }
            asked.push(Some(node));
        }
        if !asked.is_empty() {
            // A recipient that was not asked counts as missed, which keeps the hint from being deleted.
            let answer = |node| (node, (!asked.contains(&node)).then_some(Answer::Missed));
            let answers = recipients.into_iter().map(answer).collect();
            let (target, sent) = (target.clone(), cx.env.now.mono);
            self.in_flight.insert(id, Delivery { hint, target, hash, sent, answers });
        }
        !asked.is_empty()
    }

    pub fn get(&self, id: DeliveryId) -> Option<&Delivery> {
        self.in_flight.get(&id)
    }

    /// Records one recipient's answer. Returns the delivery after the last answer.
    pub fn answer(&mut self, id: DeliveryId, from: NodeId, answer: Answer) -> Option<Delivery> {
        let answers = &mut self.in_flight.get_mut(&id)?.answers;
        answers.iter_mut().find(|(node, _)| *node == Some(from))?.1 = Some(answer);
        let is_answered = answers.iter().all(|(_, answer)| answer.is_some());
        is_answered.then(|| self.in_flight.remove(&id)).flatten()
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

/// The nodes that must store a hint: its target, or all replicas in all live placement versions.
/// `None` stands for a replica whose node ID is unknown.
fn recipients(partition: Partition, target: &NodeName, env: &mut Env) -> Vec<Option<NodeId>> {
    let Some(route) = env.route(partition) else { return vec![None] };
    let replicas = || route.targets.iter().filter(|replica| !replica.removed);
    match replicas().find(|replica| replica.name == *target) {
        // In a moving partition, the target is not enough: its own transfer may already have passed the key.
        Some(replica) if is_unmoved(&route) && !is_leaving(env) => vec![replica.node],
        _ => replicas().map(|replica| replica.node).collect(),
    }
}

/// Whether a partition has the same replicas in all live placement versions.
fn is_unmoved(route: &Route) -> bool {
    let all = (0..route.view.live().len()).fold(Versions::NONE, Versions::with);
    route.targets.iter().all(|replica| replica.versions == all)
}
