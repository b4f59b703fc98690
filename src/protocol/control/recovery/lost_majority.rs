//! Resumes a cluster in which too many disks were rolled back for any of them to be admitted.
//!
//! A rolled-back disk gets a new node ID, which a majority of the old IDs must admit. After a
//! restore of most machines, that majority no longer exists. With `recovery.accept_rollback`, a node
//! that sees this *resumes*:
//!
//! - It counts as confirmed, because the members that could attest to it are gone.
//! - If it was rolled back, it votes in place of its old ID until it is admitted.
//!
//! Empty directories count toward the lost majority, but are no reason to resume: see
//! [`LostMajority::needs_stand_in`].
//!
//! Nothing else changes. Each rolled-back disk is still detected, admitted under a new ID and
//! rebuilt from all other replicas, which merges the disks. While a majority of IDs may exist, the
//! setting has no effect here.
//!
//! Caveat: a rolled-back disk may have forgotten a vote. If only members that are down know of an
//! admission, the others can decide its number again.

use coterie_base::{NodeId, NodeName};

use super::fencing::Origin;
use super::marks::Marks;
use super::past::HOW_TO_RECOVER;
use crate::control::cluster::Cluster;
use crate::control::connections::peers::Peers;
use crate::control::env::Env;
use crate::control::interface::Level;
use crate::control::not_ready::{Cause, NotReady};
use crate::control::wire::admission::Admission;
use crate::model::is_majority_lost;

/// What a rolled-back node advises while it reaches too few members to tell whether a majority is lost.
const IF_A_DISK_IS_LOST: &str = "If a member's disk is lost, start that member with an \
    empty data directory, and then restart every node with `--set recovery.accept_rollback=true`. ";

/// How to resume from rolled-back disks, as the end of a sentence.
const HOW_TO_RESUME: &str = "restart every node with `--set recovery.accept_rollback=true`: the \
    cluster resumes from the merged data of all disks, and writes that none of them holds are lost";

/// The members that run with another node ID than the membership log gives them, when the rest are
/// too few to admit them.
pub(crate) struct LostMajority {
    names: Vec<NodeName>,
    /// No admission can be decided unless a rolled-back disk votes, so a node resumes only if it
    /// knows of one. If false, the recovery has already replaced enough members.
    pub(crate) needs_stand_in: bool,
}

impl LostMajority {
    pub(crate) fn find(env: &Env, peers: &Peers, cluster: &Cluster, marks: &Marks) -> Option<Self> {
        // A name is claimed if it runs under another node ID while its old one is silent. A member that is merely down
        // is not claimed, so an outage never counts as a lost majority.
        let is_claimed = |name: &NodeName, old: NodeId| {
            let is_own = *name == env.identity.name && old != env.identity.id;
            let mut others = peers.named(name).filter(|(id, _)| !cluster.fenced.contains_key(id));
            let by_peer = others.any(|(id, peer)| id != old && peer.is_connected());
            (is_own || by_peer) && !peers.may_be_running(env, old)
        };
        let claimed = cluster.ids.iter().filter(|(name, id)| is_claimed(name, **id));
        let (names, claimed): (Vec<NodeName>, Vec<NodeId>) =
            claimed.map(|(name, id)| (name.clone(), *id)).unzip();
        let lacks_majority = |ids: Vec<NodeId>| {
            let left = ids.iter().filter(|id| cluster.is_voter(**id) && !claimed.contains(id));
            is_majority_lost(ids.len(), ids.len() - left.count())
        };
        // Members that were admitted since this disk was last confirmed cannot attest to it. This
        // lets a voter that starts in the middle of the recovery be confirmed.
        let is_removed = |id: &NodeId| cluster.fenced.get(id).is_some_and(Admission::removes);
        let known = marks.known().filter(|id| !is_removed(id));
        let needs_stand_in = lacks_majority(cluster.ids.values().copied().collect());
        let is_lost = !names.is_empty()
            && (needs_stand_in
                || (cluster.is_voter(env.identity.id) && lacks_majority(known.collect())));
        is_lost.then_some(Self { names, needs_stand_in })
    }

    /// What a rolled-back or damaged node tells an operator who has not accepted the loss.
    pub(crate) fn explain(&self, origin: Origin) -> NotReady {
        let (state, advice) = match origin {
            Origin::Damaged => ("is damaged or incomplete", HOW_TO_RECOVER),
            Origin::RolledBack | Origin::Empty => {
                ("was rolled back or has lost writes", HOW_TO_RESUME)
            }
        };
        Cause::NeedsRollbackConsent.with(format!(
            "its data directory {state}, and too few members have a current one to admit it \
             (rolled back or empty: {}). If the current volumes exist, start the nodes on them. \
             Otherwise {advice}",
            self.names()
        ))
    }

    pub(crate) fn log_resumption(&self, env: &mut Env) {
        let line = format!(
            "too many data directories were rolled back or are empty ({}), and \
             recovery.accept_rollback is set: resuming from the merged data of all disks",
            self.names()
        );
        env.log(Level::Warn, line);
    }

    fn names(&self) -> String {
        self.names.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ")
    }
}

/// The cause and the advice of a replacement that reaches too few members.
pub(crate) fn advice_without_majority(origin: Origin) -> (Cause, &'static str) {
    match origin {
        Origin::Empty => (Cause::Replacing, ""),
        Origin::RolledBack | Origin::Damaged => (Cause::NeedsRollbackConsent, IF_A_DISK_IS_LOST),
    }
}
