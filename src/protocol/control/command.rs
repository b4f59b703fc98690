//! Admin commands that create the cluster or change its ring, and their results.

use crate::base::types::NodeName;
use crate::protocol::ring::placement::{Change, PlanRefused};
use crate::protocol::wire::message::PlacementTag;

/// What an operator wants done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminCommand {
    /// Create the cluster, unless it exists. One attempt, which is answered within seconds.
    Init,
    /// Carry out a plan that was made on this version.
    Apply {
        /// The newest version when the plan was made.
        expected: PlacementTag,
        /// The plan.
        change: Change,
    },
    /// A live member hands over what it holds, leaves the ring, and ends.
    Decommission(NodeName),
    /// A dead member is force-removed, with its node ID.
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

/// An admin command was carried out as far as the node that took it can.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Agreed {
    /// The version that was made; none for a removal, whose version follows, and for a cluster
    /// that existed.
    pub placement: Option<PlacementTag>,
}

/// Why an admin command was refused. Nothing was changed, save for [`Refusal::NoAnswer`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The cluster cannot be created yet. The attempt may be repeated.
    #[error("{0}")]
    InitWaits(String),
    /// There is evidence of a cluster of this name, to which this node does not belong.
    #[error("no cluster was created, because one exists already: {0}")]
    ClusterExists(String),
    /// Only an initial member can create the cluster. This is the client address of one.
    #[error("this node is not an initial member: run `coterie init --addr {0}`")]
    NotInitialMember(String),
    /// This node has no say in the ring now.
    #[error("this node cannot run the command ({0}): send it to a member that is ready")]
    NotReady(String),
    /// Another operator's command is being carried out here.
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
    /// Who is to join has left the ring with this node ID, or another ID has its name.
    #[error("{0} cannot join with its current data: start it with an empty data directory")]
    OldNodeId(NodeName),
    /// The plan has no version.
    #[error(transparent)]
    Plan(#[from] PlanRefused),
    /// Who is to leave cannot be reached, and could hand nothing over.
    #[error(
        "{0} is unreachable, but must hand off its data: start it, or see the advice of `coterie status`"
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
        "the removal of {} has not finished, and {name} may hold the only copy of its data: start \
         {name} so that the removal can finish; if its disk is permanently lost, add --accept-loss",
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
         {name}: start more members on their existing data directories; if those are lost, save \
         the remaining data with `coterie salvage`"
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
