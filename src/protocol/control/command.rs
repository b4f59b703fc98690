//! Admin commands that create the cluster or change its ring, and their results.

use coterie_base::NodeName;

use crate::ring::{Change, PlanRefused};
use crate::wire::PlacementTag;

/// An operator's request to create the cluster or change its ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminCommand {
    /// Create the cluster, unless it exists. One attempt, which is answered within seconds.
    Init,
    /// Apply a plan, unless the ring has changed since it was made.
    Apply {
        /// The newest version when the plan was made.
        expected: PlacementTag,
        /// The plan.
        change: Change,
    },
    /// A running member hands off its data, leaves the ring and exits.
    Decommission(NodeName),
    /// Force-remove a dead member, and fence its node ID.
    Remove {
        /// The member to remove.
        name: NodeName,
        /// The operator confirms that it is permanently down.
        force: bool,
        /// The operator accepts that it may hold the only copy of some data, because an earlier removal or a
        /// rebuild is unfinished. The core checks only the first. `coterie remove` asks the members about the second.
        accept_loss: bool,
    },
}

/// The result of an accepted admin command. The ring change that it started may still be running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Agreed {
    /// The version that was created. `None` for a removal, whose version follows, and if the cluster existed.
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
    /// This node is not a ready, confirmed member.
    #[error("this node cannot run the command ({0}): send it to a member that is ready")]
    NotReady(String),
    /// This node is running another admin command.
    #[error("another admin command is running: wait for it to finish, then check `coterie status`")]
    Busy,
    /// A ring change is in progress.
    #[error(
        "a change to placement version {newest} is in progress, and only one can run at a time: \
         wait until `coterie status` shows that it has finished{waits}"
    )]
    UnderWay {
        /// The newest version.
        newest: u32,
        /// The members that it waits for, with advice.
        waits: String,
    },
    /// The plan was made on another version.
    #[error(
        "the plan is based on placement version {expected}, but the ring is now at {newest}: \
         this plan or another one has been applied since; create a new plan"
    )]
    Stale {
        /// The version that the plan is based on.
        expected: PlacementTag,
        /// The newest version.
        newest: PlacementTag,
    },
    /// No node of this name is reachable.
    #[error("{0} is not connected: start it with seeds of this cluster, then create a new plan")]
    Absent(NodeName),
    /// The joining node has left the ring with this node ID, or another ID has its name.
    #[error("{0} cannot join with its current data: start it with an empty data directory")]
    OldNodeId(NodeName),
    /// No valid placement results from the plan.
    #[error(transparent)]
    Plan(#[from] PlanRefused),
    /// The leaving node is unreachable, so it could not hand off its data.
    #[error(
        "{0} is unreachable, but must hand off its data: start it, or see the advice of `coterie status`"
    )]
    Unreachable(NodeName),
    /// The removal lacks `--force`.
    #[error(
        "data that only {0} holds would be lost: to remove a running node, use `coterie \
         decommission {0}`; if it is permanently down, add --force"
    )]
    NeedsForce(NodeName),
    /// The member to remove is running.
    #[error(
        "{0} is running: use `coterie decommission {0}` to remove it and keep its data, or stop \
         it first"
    )]
    Lives(NodeName),
    /// The ring change of an earlier removal has not finished.
    #[error(
        "the removal of {} has not finished, and {name} may hold the only copy of its data: start \
         {name} so that the removal can finish; if its disk is permanently lost, add --accept-loss",
        list(earlier)
    )]
    NotRepaired {
        /// The member to remove.
        name: NodeName,
        /// The members whose removal has not finished.
        earlier: Vec<NodeName>,
    },
    /// Too few members are reachable to decide a removal.
    #[error(
        "only {there} of {members} members are reachable, but a majority must agree to remove \
         {name}: start more members on their existing data directories; if those are lost, save \
         the remaining data with `coterie salvage`"
    )]
    NoMajority {
        /// The member to remove.
        name: NodeName,
        /// The reachable members, including this node.
        there: usize,
        /// The number of members.
        members: usize,
    },
    /// No majority has agreed in time. The command may still take effect.
    #[error(
        "a majority of members did not agree in time{0}: check `coterie status`, and try again"
    )]
    NoAnswer(String),
}

fn list(names: &[NodeName]) -> String {
    names.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ")
}
