//! Fencing: decides when this node must give up its node ID, and what it does then.
//!
//! - A node that has lost data stores lost-partition markers and a new ID in one batch. It restarts,
//!   adopts the ID, and only then asks to replace the old one. So a crash at any point is safe.
//! - A replaced node stops. A removed node quarantines its data and starts again as a new node.
//!
//! Invariant: a member that reaches a majority gives up its ID only if a majority rejects it, on streams
//! that it dialled. Otherwise one node from another cluster, or anyone who can reach the port, could stop
//! every node. A member without a majority also believes one peer whose log has fenced it, because the
//! cluster may have changed so much that it knows no other.
//!
//! A duplicate ID is the exception. A process that is unconfirmed, or that looks like a moved copy, stops at the first
//! such rejection.

use std::net::SocketAddr;

use bytes::Bytes;
use coterie_base::{Mono, NodeId, Partition, SmallMap, Wall};
use rand::RngExt;

use super::marks::Marks;
use crate::codec::{DecodeError, Reader};
use crate::control::cluster::{Cluster, Standing, why_fenced};
use crate::control::connections::discovery::{Discovery, Listing};
use crate::control::connections::peers::Peers;
use crate::control::env::Env;
use crate::control::interface::{ControlEffect, Identity, Level};
use crate::control::persistence::Pending;
use crate::control::rejection::{Detail, Rejection, RejectionCode};
use crate::control::stored::StoredCluster;
use crate::control::topology::state::Topology;
use crate::control::wire::encoding::{delete, put, put_u64, whole};
use crate::control::wire::messages::MemberState;
use crate::defect::SeededDefect;
use crate::model::majority;
use crate::step::Change;
use crate::stored::lost;

/// Where a [`Replacement`] is stored.
pub(crate) const NEW_ID_KEY: &[u8] = b"control/anew";
/// Where a removed node stores its ID, for its next start.
pub(super) const REMOVED_KEY: &[u8] = b"control/removed";
/// Peers repeat a rejection about once a second. Old ones expire, because addresses are reused.
const REJECTION_MICROS: u64 = 5_000_000;
/// A node that has just started reaches its majority within this time, so one peer must reject it for so long.
const SOLE_REJECTION_MICROS: u64 = 3_000_000;

/// What a replacement's data directory has to do with the node ID that it replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// It has none of that disk's data.
    Empty,
    /// It has lost or quarantined its engine, which may have had that disk's data.
    Damaged,
    /// It is that disk or a copy, without the newest writes. A newer copy may exist even if the disk
    /// found the loss by itself: a copy of live files can look like a truncated journal.
    RolledBack,
}

/// The new identity of a disk that is empty or has lost data.
pub(crate) struct Replacement {
    id: NodeId,
    /// The name's previous node ID, as far as was known.
    pub(super) before: NodeId,
    since: Wall,
    /// The disk may still hold data from its previous ID.
    pub(super) has_past: bool,
}

impl Replacement {
    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let (id, before) = (NodeId(r.u128()?), NodeId(r.u128()?));
        Ok(Self { id, before, since: Wall(r.u64()?), has_past: r.bool()? })
    }

    /// The batch that must be durable before the new ID is used. Without the markers, reads would count this disk.
    fn to_stored(&self, partitions: u16) -> Vec<Change> {
        let entry = put(NEW_ID_KEY, |out| {
            out.extend_from_slice(&self.id.0.to_le_bytes());
            out.extend_from_slice(&self.before.0.to_le_bytes());
            put_u64(out, self.since.0);
            out.push(self.has_past.into());
        });
        lost::mark_all(partitions).chain([entry]).collect()
    }
}

/// The batch of changes that gives the disk `before` the node ID `id` and marks all its data as
/// lost. `durable` holds its control entries, and `has_past` says whether it holds any data.
/// `partitions` applies if it knows no cluster.
#[must_use]
pub fn forget(
    durable: &[(Bytes, Bytes)],
    has_past: bool,
    before: NodeId,
    id: NodeId,
    partitions: u16,
    since: Wall,
) -> Vec<Change> {
    let cluster = StoredCluster::read(durable, None);
    let is_member =
        |id| cluster.as_ref().is_some_and(|cluster| cluster.ids.values().any(|it| *it == id));
    // A copy of a member's disk that has not been admitted yet remains a copy of that disk.
    let waiting = stored_replacement(durable).filter(|it| it.has_past && is_member(it.before));
    let before = waiting.map_or(before, |it| it.before);
    let partitions = cluster.map_or(partitions, |cluster| cluster.partitions);
    Replacement { id, before, since, has_past }.to_stored(partitions)
}

/// The new node ID that a data directory must adopt, if it has stored one.
#[must_use]
pub fn goes_on_as(durable: &[(Bytes, Bytes)]) -> Option<NodeId> {
    stored_replacement(durable).map(|replacement| replacement.id)
}

pub(super) fn stored_replacement(durable: &[(Bytes, Bytes)]) -> Option<Replacement> {
    let (_, value) = durable.iter().find(|(key, _)| key == NEW_ID_KEY)?;
    whole(value, Replacement::decode)
}

/// Whether this node ID was removed from its cluster, so that its data must be quarantined.
#[must_use]
pub fn was_removed(durable: &[(Bytes, Bytes)], id: NodeId) -> bool {
    let entry = durable.iter().find(|(key, _)| key == REMOVED_KEY);
    entry.is_some_and(|(_, value)| value[..] == id.0.to_le_bytes())
}

/// What is known about the source of a rejection.
#[derive(Clone, Copy)]
pub(crate) struct Rejecter {
    address: SocketAddr,
    listing: Listing,
    /// This node has moved, and the source is a live member that has never accepted it. A copy can
    /// be confirmed behind a partition, after which no majority rejects it; this makes it yield.
    suggests_copy: bool,
    /// The source is outvoted: this node and the reachable members that have not fenced it are a majority.
    is_outvoted: bool,
}

impl Rejecter {
    pub(crate) fn assess(
        address: SocketAddr,
        peers: &Peers,
        topology: &Topology,
        discovery: &Discovery,
        marks: &Marks,
        fencing: &Fencing,
    ) -> Self {
        let has_never_accepted = |id: NodeId| {
            peers.get(id).is_some_and(|peer| peer.gossip_state() == MemberState::Alive)
                && topology.cluster().is_some_and(|cluster| cluster.is_voter(id))
                && !marks.has_answered(id)
        };
        let suggests_copy =
            discovery.may_have_moved() && peers.at(address).into_iter().any(has_never_accepted);
        // A peer's hello precedes its rejection, so one that has fenced this node is reachable for a moment.
        let has_fenced = |at: SocketAddr| fencing.rejections.get(&at).is_some_and(|it| it.is_final);
        let is_ally = |id: &&NodeId| {
            peers.get(**id).is_some_and(|it| it.is_reachable() && !has_fenced(it.record.internal))
        };
        let is_outvoted = topology
            .cluster()
            .is_some_and(|it| 1 + it.ids.values().filter(is_ally).count() >= it.majority());
        Self { address, listing: discovery.listing(address), suggests_copy, is_outvoted }
    }
}

/// An unbroken series of rejections from one address.
#[derive(Clone, Copy)]
struct Rejected {
    first: Mono,
    last: Mono,
    /// The member count that it reported.
    members: Option<usize>,
    /// Its log has fenced this node ID, so it never accepts it again.
    is_final: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AfterLeaving {
    Exit,
    /// Nobody asked it to leave: it was down for too long.
    Rejoin,
}

#[derive(Default)]
pub(crate) struct Fencing {
    replacement: Option<Replacement>,
    /// The write that turns a replacement into a new node is in progress.
    is_unmarking: bool,
    /// The write that precedes a restart with a new ID is in progress.
    restarting: bool,
    /// Set once this node has left the ring and has asked to be removed.
    leaving: Option<AfterLeaving>,
    rejections: SmallMap<SocketAddr, Rejected>,
}

impl Fencing {
    pub(crate) fn restore(&mut self, env: &Env, replacement: Replacement) {
        self.replacement = (replacement.id == env.identity.id).then_some(replacement);
    }

    /// The node ID that this node waits to replace, if this disk once had it.
    pub(super) fn copied_member(&self, topology: &Topology) -> Option<NodeId> {
        let before = self.replacement.as_ref().filter(|it| it.has_past)?.before;
        (topology.standing() == Some(Standing::Claimant(before))).then_some(before)
    }

    /// When this disk got its node ID, and the ID that it replaces.
    pub(crate) fn replaces(&self) -> Option<(Wall, NodeId)> {
        self.replacement.as_ref().map(|it| (it.since, it.before))
    }

    pub(crate) fn has_old_data(&self) -> bool {
        self.replacement.as_ref().is_some_and(|it| it.has_past)
    }

    pub(crate) fn is_restarting(&self) -> bool {
        self.restarting
    }

    /// Starts to leave the cluster. Returns false if it has already started.
    pub(crate) fn leave(&mut self, env: &mut Env, then: AfterLeaving) -> bool {
        let is_new = self.leaving.replace(then).is_none();
        if is_new {
            env.drain();
        }
        is_new
    }

    /// What must be stored together with the bootstrap record of `cluster`.
    pub(crate) fn on_bootstrap(&mut self, env: &Env, cluster: &Cluster) -> Vec<Change> {
        let (id, partitions) = (env.identity.id, cluster.first.partitions);
        if let Standing::Claimant(before) = cluster.standing(&env.identity.name, id) {
            let (since, has_past) = (env.now.wall, self.has_old_data());
            self.replacement = Some(Replacement { id, before, since, has_past });
        }
        let Some(replacement) = &self.replacement else { return Vec::new() };
        // Earlier markers followed the configuration, and the ring may have fewer partitions.
        let excess = (partitions..env.config.partitions).map(|p| lost::unmark(Partition(p)));
        replacement.to_stored(partitions).into_iter().chain(excess).collect()
    }

    /// Stops or restarts this node if the membership log rules out its node ID. Returns whether the log does.
    pub(crate) fn enforce(&mut self, env: &mut Env, topology: &Topology) -> bool {
        let name = &env.identity.name;
        let was_removed = topology.cluster().is_some_and(|cluster| cluster.removed.contains(name));
        match topology.standing() {
            // Only a disk with durable markers may replace a member. A former guest has none.
            Some(Standing::Claimant(present)) if self.replacement.is_none() => {
                let why = format!("{name} joined with node ID {present} before this node did");
                self.restart_with_new_id(env, topology, &why);
            }
            Some(Standing::Fenced(admission)) if !admission.removes() => {
                env.stop(ControlEffect::Stop(why_fenced(&admission)));
            }
            // It stays until a majority knows of the removal, because it may be the only one to know.
            Some(Standing::Fenced(admission)) => {
                if self.is_rejected_by_majority(env, topology) {
                    self.quarantine(env, why_fenced(&admission));
                }
            }
            Some(Standing::Guest) if was_removed && self.has_old_data() => {
                let why = format!(
                    "{name} was removed from the cluster before this node, which had lost data, \
                     could replace it: the node quarantines its data and joins as a new member"
                );
                self.quarantine(env, why);
            }
            Some(Standing::Guest) if was_removed => {
                self.join_as_new(env, topology);
                return false;
            }
            Some(Standing::Voter | Standing::Guest | Standing::Claimant(_)) | None => return false,
        }
        true
    }

    /// An empty disk whose name was removed replaces nobody. A ring change brings it its data before it
    /// serves, so markers would only keep it from voting for as long as another replica is down.
    fn join_as_new(&mut self, env: &mut Env, topology: &Topology) {
        if !env.defects.has(SeededDefect::RejoinWithMarkers) && self.replacement.take().is_some() {
            let partitions = topology.newest().map_or(0, |it| it.partitions);
            let markers = (0..partitions).map(|partition| lost::unmark(Partition(partition)));
            self.is_unmarking = true;
            env.persist(markers.chain([delete(NEW_ID_KEY)]).collect(), Pending::Unmarked);
        }
    }

    /// Workers read the markers when they get their first view.
    pub(crate) fn withholds_view(&self) -> bool {
        self.is_unmarking
    }

    pub(crate) fn on_unmarked(&mut self) {
        self.is_unmarking = false;
    }

    pub(crate) fn restart_with_new_id(&mut self, env: &mut Env, topology: &Topology, why: &str) {
        self.restarting = true;
        let id = NodeId(env.rng.random());
        let before = self.copied_member(topology).unwrap_or(env.identity.id);
        let partitions = topology.newest().map_or(env.config.partitions, |it| it.partitions);
        let replacement = Replacement { id, before, since: env.now.wall, has_past: true };
        let why =
            format!("{why}; it gets the new node ID {id} and is rebuilt from the other replicas");
        env.log(Level::Warn, why.clone());
        env.persist(replacement.to_stored(partitions), Pending::Restart(why));
    }

    pub(crate) fn on_connected(&mut self, address: SocketAddr) {
        // A peer's hello may precede its rejection.
        self.rejections.retain(|by, it| *by != address || it.is_final);
    }

    /// Handles a rejection that asks this node to stop. Returns its text if it only means that the
    /// node which this one wants to replace is running.
    pub(crate) fn on_rejection(
        &mut self,
        env: &mut Env,
        topology: &Topology,
        by: Rejecter,
        rejection: Rejection,
    ) -> Option<String> {
        let (standing, is_confirmed) = (topology.standing(), env.conditions().confirmed);
        let is_voter = standing == Some(Standing::Voter);
        let is_established = is_confirmed && !by.suggests_copy;
        // The address may have passed to a node of a restored copy, or of a *twin*: a cluster that was bootstrapped
        // from the same configuration. So these rejections are only logged:
        // - A duplicate ID, if this node is established and reaches a majority.
        // - A running predecessor other than the one that this node wants to replace.
        // - Any other conflict of name and ID, if the seeds name only other addresses or this node is a confirmed
        //   voter.
        let is_doubtful = match (rejection.code, standing) {
            (RejectionCode::DuplicateId, _) => is_established && by.is_outvoted,
            (RejectionCode::NameLives, Some(Standing::Claimant(_))) => {
                concerns_other_predecessor(topology, &rejection)
            }
            (RejectionCode::NameLives | RejectionCode::OtherNodeId, Some(_)) => {
                by.listing.is_unlisted() || (is_confirmed && is_voter)
            }
            _ => false,
        };
        let (Rejection { code, members, sentence, .. }, source) =
            (rejection, by.address.to_string());
        if is_doubtful {
            let why = format!(
                "it rejected this node, but may belong to another cluster or to a copy of this \
                 one: {sentence}"
            );
            env.refuse(&source, &why);
        } else if code == RejectionCode::DuplicateId && !is_established {
            // This process may be the copy, so it stops without waiting for a majority.
            env.stop(ControlEffect::Stop(sentence));
        } else if code == RejectionCode::NameLives && !is_voter {
            return Some(sentence);
        } else {
            let is_final = matches!(code, RejectionCode::Removed | RejectionCode::Fenced);
            let (first, last) = (self.rejected_since(env, by.address), env.now.mono);
            self.rejections.insert(by.address, Rejected { first, last, members, is_final });
            // One peer is believed only if its log has fenced this ID, no majority contradicts it, its address cannot
            // have passed to another cluster, and this node has had the time to reach the other members.
            let is_proof = is_final
                && !by.is_outvoted
                && by.listing != Listing::Reassigned
                && !env.is_within(first, SOLE_REJECTION_MICROS)
                && !env.defects.has(SeededDefect::RemovalNeedsMajority);
            if !is_proof && !self.is_rejected_by_majority(env, topology) {
                let why = format!(
                    "it does not recognize this node, but a majority of members has not said so: \
                     {sentence}"
                );
                env.refuse(&source, &why);
            } else if code == RejectionCode::Removed {
                self.quarantine(env, sentence);
            } else {
                env.stop(ControlEffect::Stop(sentence));
            }
        }
        None
    }

    /// Since when an address has kept rejecting this node, if it does so now.
    fn rejected_since(&self, env: &Env, by: SocketAddr) -> Mono {
        let earlier = self.rejections.get(&by);
        let recent = earlier.filter(|it| env.is_within(it.last, REJECTION_MICROS));
        recent.map_or(env.now.mono, |it| it.first)
    }

    /// Uses the member counts that the rejections report, because this node's may be out of date.
    fn is_rejected_by_majority(&self, env: &Env, topology: &Topology) -> bool {
        let recent = self.rejections.values().filter(|it| env.is_within(it.last, REJECTION_MICROS));
        let counts: Vec<Option<usize>> = recent.map(|it| it.members).collect();
        let Some(known) = topology.cluster().map(|cluster| cluster.ids.len()) else {
            // A node that knows no cluster has no members to count, so one rejection is enough.
            return !counts.is_empty();
        };
        let members = counts.iter().map(|count| count.unwrap_or(known)).max().unwrap_or(known);
        // One peer is enough only if this node's own log agrees.
        let is_fenced = matches!(topology.standing(), Some(Standing::Fenced(_)));
        counts.len() >= majority(members).max(if is_fenced { 1 } else { 2 })
    }

    /// Exits after a decommission. Otherwise stores the removal and restarts, and the next start quarantines the
    /// engine.
    fn quarantine(&mut self, env: &mut Env, why: String) {
        let Identity { name, id, .. } = &env.identity;
        if self.leaving == Some(AfterLeaving::Exit) {
            let line = format!("{name} has left the cluster and handed off all its data");
            env.stop(ControlEffect::Decommissioned(line));
        } else if !std::mem::replace(&mut self.restarting, true) {
            let change = put(REMOVED_KEY, |out| out.extend_from_slice(&id.0.to_le_bytes()));
            env.log(Level::Warn, why.clone());
            env.persist(vec![change], Pending::Restart(why));
        }
    }
}

/// Whether a rejection is about a running node other than the one that this node wants to
/// replace. A twin cluster has its own node of this name.
pub(crate) fn concerns_other_predecessor(topology: &Topology, rejection: &Rejection) -> bool {
    let Some(Standing::Claimant(present)) = topology.standing() else { return false };
    match rejection.detail {
        Some(Detail::Predecessor(running)) => running != present,
        Some(Detail::Level { .. } | Detail::NoLevel) | None => {
            rejection.code == RejectionCode::NameLives
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::tests::fixtures;

    #[test]
    fn a_member_stops_only_when_a_majority_rejects_it() {
        let (env, topology, mut fencing) =
            (&mut fixtures::env(), fixtures::topology(), Fencing::default());
        for (peer, stops) in [(2, false), (2, false), (3, true)] {
            let address = fixtures::record(peer).internal;
            let by = Rejecter {
                address,
                listing: Listing::Seed,
                suggests_copy: false,
                is_outvoted: false,
            };
            fencing.on_rejection(env, &topology, by, RejectionCode::Fenced.with("replaced"));
            assert_eq!(env.is_stopped(), stops);
        }
    }

    #[test]
    fn one_peer_stops_only_a_member_without_a_majority_and_only_if_its_address_is_current() {
        for (listing, is_outvoted, stops) in [
            (Listing::Seed, false, true),
            (Listing::Unlisted, false, true),
            (Listing::Reassigned, false, false),
            (Listing::Seed, true, false),
        ] {
            let (env, topology, mut fencing) =
                (&mut fixtures::env(), fixtures::topology(), Fencing::default());
            let address = fixtures::record(2).internal;
            let by = Rejecter { address, listing, suggests_copy: false, is_outvoted };
            for second in 0..4 {
                assert!(!env.is_stopped(), "after {second} s");
                fencing.on_rejection(env, &topology, by, RejectionCode::Fenced.with("replaced"));
                env.now.mono = env.now.mono.after_millis(1_000);
            }
            assert_eq!(env.is_stopped(), stops, "{listing:?}");
        }
    }
}
