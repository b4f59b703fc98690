//! What an operator can order of the ring, and why it is refused.
//!
//! Any member takes an order. It is answered once the version that it asks for is durable, or the member
//! removed; from there on it goes its way without the node that took it (see [`super::waiting`]).

use super::admission::NOBODY;
use super::founding::Standing;
use super::peers::Peer;
use super::state::Control;
use super::{ControlEffect, OrderId};
use crate::protocol::message::PlacementTag;
use crate::protocol::placement::{Change, Placement, PlanRefused};
use crate::protocol::progress::Waiting;
use crate::types::{Mono, NodeName};

/// Members are asked for so long before an order is given up: an admission takes a few round trips, and a
/// disk is heard for a while after it died.
const ORDER_MICROS: u64 = 20_000_000;

/// What an operator wants done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Carry out a plan that was made on this version.
    Apply {
        /// The newest version when the plan was made.
        expected: PlacementTag,
        /// The plan.
        change: Change,
    },
    /// A live member hands over what it holds, leaves the ring, and ends.
    Decommission(NodeName),
    /// A dead member is given up, with its disk.
    Remove {
        /// Whom.
        name: NodeName,
        /// That it is dead for good.
        force: bool,
        /// That it may have held the only copy of something: an earlier removal is not over, or a lost disk is
        /// not rebuilt. Only the first is known here: `coterie remove` asks the members about the second.
        accept_loss: bool,
    },
}

/// An order was carried out as far as the node that took it can.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Agreed {
    /// The version that was made; none for a removal, whose version follows.
    pub placement: Option<PlacementTag>,
}

/// Why an order was refused. Nothing was changed, save for [`Refusal::NoAnswer`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// This node has no say in the ring now.
    #[error("this node cannot run the command ({0}): send it to a member that is ready")]
    NotReady(String),
    /// Another operator's order is being carried out here.
    #[error("another admin command is running: wait for it to finish, then check `coterie status`")]
    Busy,
    /// A change is under way.
    #[error(
        "a change to placement version {newest} is in progress, and only one can run at a time: \
         wait until `coterie status` shows that it has finished{waits}"
    )]
    UnderWay {
        /// The newest version.
        newest: u32,
        /// Who holds it up, and how to end that.
        waits: String,
    },
    /// The plan was made on another version.
    #[error(
        "the plan is based on placement version {expected}, but the ring is now at {newest}: \
         this plan or another one has been applied since; create a new plan"
    )]
    Stale {
        /// On which.
        expected: PlacementTag,
        /// The newest.
        newest: PlacementTag,
    },
    /// A node of this name is not there.
    #[error("{0} is not connected: start it with seeds of this cluster, then create a new plan")]
    Absent(NodeName),
    /// Who is to join has left the ring with this disk, or another disk has its name.
    #[error("{0} cannot join with its current data: start it with an empty data directory")]
    OldDisk(NodeName),
    /// The plan has no version.
    #[error(transparent)]
    Plan(#[from] PlanRefused),
    /// Who is to leave cannot be reached, and could hand nothing over.
    #[error(
        "{0} is unreachable, but must hand off its data: start it; if its disk is lost, start it \
         with an empty data directory; if it is permanently down, run `coterie remove {0} \
         --force`"
    )]
    Unreachable(NodeName),
    /// A member is removed only by force.
    #[error(
        "data that only {0} holds would be lost: to remove a running node, use `coterie \
         decommission {0}`; if it is permanently down, add --force"
    )]
    NeedsForce(NodeName),
    /// Who is to be removed lives.
    #[error(
        "{0} is running: use `coterie decommission {0}` to remove it and keep its data, or stop \
         it first"
    )]
    Lives(NodeName),
    /// An earlier removal is not over.
    #[error(
        "the removal of {} has not finished, and {name} may hold the only copy of its data: wait \
         until `coterie status` shows no ring change, or add --accept-loss",
        list(earlier)
    )]
    NotRepaired {
        /// Who is to be removed.
        name: NodeName,
        /// Who was removed before.
        earlier: Vec<NodeName>,
    },
    /// A majority must agree.
    #[error(
        "only {there} of {members} members are reachable, but a majority must agree to remove \
         {name}: start more members; to replace a lost disk, start its node with an empty data \
         directory"
    )]
    NoMajority {
        /// Who is to be removed.
        name: NodeName,
        /// Members that can be reached, this one included.
        there: usize,
        /// All.
        members: usize,
    },
    /// No majority of members has agreed in time; it may yet.
    #[error(
        "a majority of members did not agree in time{0}: check `coterie status`, and try again"
    )]
    NoAnswer(String),
}

fn list(names: &[NodeName]) -> String {
    names.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ")
}

/// An order that is being carried out.
pub(super) struct Ordered {
    id: OrderId,
    work: Work,
    since: Mono,
}

enum Work {
    /// Make the version that follows this one, once all who join have entered.
    Change(Change, PlacementTag),
    Remove {
        name: NodeName,
        accept_loss: bool,
    },
}

impl Control {
    /// Takes an order.
    pub(super) fn order(&mut self, id: OrderId, order: Order) {
        match self.judge_order(order) {
            Ok(work) => {
                let removes = matches!(work, Work::Remove { .. });
                self.works.order = Some(Ordered { id, work, since: self.now.mono });
                self.mind_order();
                if removes && self.proposes() {
                    self.ask_anew();
                }
            }
            Err(refusal) => self.answer(id, Err(refusal)),
        }
    }

    fn answer(&mut self, id: OrderId, answer: Result<Agreed, Refusal>) {
        self.effects.push(ControlEffect::Answer(id, answer));
    }

    fn judge_order(&mut self, order: Order) -> Result<Work, Refusal> {
        if let Some(why) = self.not_ready() {
            return Err(Refusal::NotReady(why));
        }
        let member = self.founding.standing() == Some(Standing::Voter);
        if !member || !self.conditions.confirmed {
            let why = "a majority of members has not confirmed its data yet";
            return Err(Refusal::NotReady(why.to_owned()));
        }
        let Some(newest) = self.placement().cloned() else {
            return Err(Refusal::NotReady("no placement is known".to_owned()));
        };
        if self.works.order.is_some() || self.works.planning {
            return Err(Refusal::Busy);
        }
        match order {
            Order::Apply { expected, change } => {
                if expected != newest.tag {
                    return Err(Refusal::Stale { expected, newest: newest.tag });
                }
                self.judge_change(&newest, change)
            }
            Order::Decommission(name) => {
                self.judge_change(&newest, Change { leaves: vec![name], ..Change::default() })
            }
            Order::Remove { name, force, accept_loss } => {
                self.judge_removal(&newest, name, force, accept_loss)
            }
        }
    }

    fn judge_change(&self, newest: &Placement, change: Change) -> Result<Work, Refusal> {
        if self.is_changing() || self.works.plan.is_some() {
            let (newest, waits) = (newest.tag.number, self.waits_in_words());
            return Err(Refusal::UnderWay { newest, waits });
        }
        newest.next(&change)?;
        // It could not hand over what it holds, and the change would wait for it.
        if let Some(dead) = change.leaves.iter().find(|name| !self.is_there(name)) {
            return Err(Refusal::Unreachable(dead.clone()));
        }
        for name in change.joins.iter().map(|member| &member.name) {
            let Some(cluster) = self.founding.cluster() else { break };
            let found = self.peers.named(name).find(|(_, peer)| peer.is_reachable());
            let Some((id, _)) = found else { return Err(Refusal::Absent(name.clone())) };
            if self.has_left(name, id)
                || cluster.ids.get(name).is_some_and(|present| *present != id)
            {
                return Err(Refusal::OldDisk(name.clone()));
            }
        }
        Ok(Work::Change(change, newest.tag))
    }

    fn judge_removal(
        &self,
        newest: &Placement,
        name: NodeName,
        force: bool,
        accept_loss: bool,
    ) -> Result<Work, Refusal> {
        let Some(cluster) = self.founding.cluster() else {
            return Err(PlanRefused::MemberUnknown(name).into());
        };
        // One that leaves may be dead before it has handed over what it holds.
        let leaves = cluster.ids.contains_key(&name) && self.is_named(&name);
        if newest.member(&name).is_none() && !leaves {
            return Err(PlanRefused::MemberUnknown(name).into());
        }
        if !force {
            return Err(Refusal::NeedsForce(name));
        }
        if self.is_there(&name) && !(accept_loss && self.is_in_the_way(&name)) {
            return Err(Refusal::Lives(name));
        }
        let earlier = self.removed_before(&name, accept_loss)?;
        let gone = earlier.into_iter().chain([name.clone()]);
        let mut leaves: Vec<NodeName> = gone.filter(|gone| newest.member(gone).is_some()).collect();
        leaves.sort();
        leaves.dedup();
        // Nobody could join first. Partitions have fewer homes until somebody has.
        if !leaves.is_empty() && !self.is_in_the_way(&name) {
            newest.next(&Change { leaves, ..Change::default() })?;
        }
        let members = cluster.ids.len();
        let there = cluster.ids.keys().filter(|name| self.is_there(name)).count();
        if there < cluster.majority() {
            return Err(Refusal::NoMajority { name, there, members });
        }
        Ok(Work::Remove { name, accept_loss })
    }

    /// Whether the present disk of a name can be reached, or is this one.
    pub(super) fn is_there(&self, name: &NodeName) -> bool {
        let id = self.founding.cluster().and_then(|cluster| cluster.ids.get(name));
        id.is_some_and(|&id| {
            id == self.identity.id || self.peers.get(id).is_some_and(Peer::is_reachable)
        })
    }

    /// Carries the order on, if there is one.
    pub(super) fn mind_order(&mut self) {
        let Some(Ordered { id, work, since }) = self.works.order.take() else { return };
        let done = match &work {
            Work::Change(change, after) => self.change_ring(id, change, *after),
            Work::Remove { name, accept_loss } => self.remove_member(id, name, *accept_loss),
        };
        if done {
            return;
        }
        if self.now.mono.micros_since(since) < ORDER_MICROS {
            self.works.order = Some(Ordered { id, work, since });
            return;
        }
        match &work {
            Work::Change(change, _) => change.joins.iter().for_each(|m| self.take_back(&m.name)),
            Work::Remove { name, .. } => self.take_back(name),
        }
        let said = self.said_against().map(|said| format!(" ({said})")).unwrap_or_default();
        self.answer(id, Err(Refusal::NoAnswer(said)));
    }

    /// Who joins enters first; then the version is made. Says whether the order is done.
    fn change_ring(&mut self, id: OrderId, change: &Change, after: PlacementTag) -> bool {
        let newest = self.placement().map_or(after, |newest| newest.tag);
        if newest != after {
            change.joins.iter().for_each(|member| self.take_back(&member.name));
            self.answer(id, Err(Refusal::Stale { expected: after, newest }));
            return true;
        }
        let Some(cluster) = self.founding.cluster() else { return false };
        let entering = change.joins.iter().filter(|m| !cluster.ids.contains_key(&m.name));
        let find = |name: &NodeName| self.peers.named(name).find(|(_, peer)| peer.is_reachable());
        let entering: Vec<_> = entering
            .filter_map(|m| find(&m.name).map(|(disk, _)| (m.name.clone(), disk)))
            .collect();
        let entered = change.joins.iter().all(|m| cluster.ids.contains_key(&m.name));
        if !entered {
            entering.into_iter().for_each(|(name, disk)| self.propose(name, disk, NOBODY));
            return false;
        }
        if let Err(refused) = self.make_version(change.clone(), Some(id)) {
            self.answer(id, Err(refused.into()));
        }
        true
    }

    /// The name that an operator has ordered here to be given up, if one has.
    pub(super) fn to_remove(&self) -> Option<&NodeName> {
        match &self.works.order.as_ref()?.work {
            Work::Remove { name, .. } => Some(name),
            Work::Change(..) => None,
        }
    }

    /// Whether an operator has ordered that, as the cluster is now: another member may have been removed since.
    pub(super) fn may_remove(&self, member: &NodeName) -> bool {
        let order = self.works.order.as_ref();
        order.is_some_and(|order| match &order.work {
            Work::Remove { name, accept_loss } => {
                name == member && self.removed_before(name, *accept_loss).is_ok()
            }
            Work::Change(..) => false,
        })
    }

    /// Who was removed, and still has a place in the ring. A further member may hold the only copy of what those held: it is removed
    /// with consent only.
    fn removed_before(&self, name: &NodeName, accept_loss: bool) -> Result<Vec<NodeName>, Refusal> {
        let removed = self.founding.cluster().map(|cluster| &cluster.removed);
        let earlier = removed.into_iter().flatten().filter(|gone| self.is_named(gone));
        let earlier: Vec<NodeName> = earlier.cloned().collect();
        if earlier.is_empty() || accept_loss || earlier.contains(name) {
            return Ok(earlier);
        }
        Err(Refusal::NotRepaired { name: name.clone(), earlier })
    }

    /// Members agree that a name is nobody from now on. Says whether the order is done.
    fn remove_member(&mut self, id: OrderId, name: &NodeName, accept_loss: bool) -> bool {
        let Some(cluster) = self.founding.cluster() else { return false };
        if let Some(&disk) = cluster.ids.get(name) {
            if let Err(refusal) = self.removed_before(name, accept_loss) {
                self.take_back(name);
                self.answer(id, Err(refusal));
                return true;
            }
            self.propose(name.clone(), NOBODY, disk);
            return false;
        }
        self.answer(id, Ok(Agreed { placement: None }));
        if let Some(newest) = self.placement().cloned() {
            self.leave_out_removed(&newest);
        }
        true
    }

    /// A node that has left the ring gives up its name, once it has nothing more to deliver.
    pub(super) fn mind_departure(&mut self) {
        let Some(ring) = &self.ring else { return };
        let (own, progress) = (&ring.own, &ring.progress);
        let left = own.left && !self.is_named(&own.name) && progress.waiting == Waiting::default();
        if left && self.founding.standing() == Some(Standing::Voter) {
            self.depart();
        }
    }
}
