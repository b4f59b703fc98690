//! The Paxos acceptor, with the vetoes that protect running nodes.
//!
//! Invariant: a promise or vote is sent only after it is durable.

use coterie_base::{NodeId, NodeName};

use super::paxos::{VOTE_KEY, Vote};
use crate::control::cluster::Standing;
use crate::control::connections::peers::Peers;
use crate::control::env::Env;
use crate::control::persistence::Pending;
use crate::control::topology::state::Topology;
use crate::control::wire::admission::{Admission, Claim, ClaimVerdict, Ruling};
use crate::control::wire::encoding::put;
use crate::control::wire::messages::Push;
use crate::control::wire::note::Note;

#[derive(Default)]
pub(crate) struct Acceptor {
    vote: Vote,
    /// A possibly chosen removal that a replacement node is waiting behind.
    blocking_removal: Option<Admission>,
    /// The cluster has resumed after a rollback, and this disk is a copy of its predecessor.
    inherits_vote: bool,
}

impl Acceptor {
    pub(crate) fn new(vote: Vote) -> Self {
        Self { vote, ..Self::default() }
    }

    /// Call it only for a rolled-back disk, and only with the operator's consent.
    pub(super) fn inherit_vote(&mut self) {
        self.inherits_vote = true;
    }

    /// Whether this node votes in place of the node ID that it waits to replace.
    pub(super) fn stands_in(&self, topology: &Topology) -> bool {
        self.inherits_vote && matches!(topology.standing(), Some(Standing::Claimant(_)))
    }

    /// Returns the verdict if it can be sent at once. A vote follows as [`Pending::Verdict`].
    pub(super) fn on_claim(
        &mut self,
        env: &mut Env,
        peers: &Peers,
        topology: &Topology,
        from: NodeId,
        claim: &Claim,
    ) -> Option<ClaimVerdict> {
        let (cluster, admission) = (topology.cluster()?, &claim.admission);
        let verdict =
            |ruling| ClaimVerdict { number: admission.number, ballot: claim.ballot, ruling };
        // This instance is decided, and its vote may have been overwritten. Voting again could choose a second value.
        if admission.number < cluster.next_number() {
            peers.push(env, from, cluster.to_push());
            return None;
        }
        if admission.number > cluster.next_number() {
            // This lets the proposer retry at its next turn, instead of after a timeout.
            return Some(verdict(Ruling::NotYet));
        }
        if !cluster.follows(admission) {
            env.refuse(
                admission.name.as_str(),
                "its request does not match the membership history",
            );
            return None;
        }
        // A non-member proposes a removal only because Paxos binds it to that value.
        if admission.removes() && !cluster.is_voter(from) {
            self.blocking_removal = Some(admission.clone());
        }
        // A veto leaves the vote unchanged, so to Paxos it is only a lost message.
        let veto = self.veto(env, peers, topology, from, claim);
        let verdict = verdict(veto.unwrap_or_else(|| self.vote.judge(admission.number, claim)));
        if !verdict.ruling.is_vote() {
            return Some(verdict);
        }
        // The reply waits for the disk. An acceptor that forgot its vote in a crash could let two values be chosen.
        let change = put(VOTE_KEY, |out| self.vote.encode(out));
        env.persist(vec![change], Pending::Verdict(from, Box::new(verdict)));
        None
    }

    fn veto(
        &self,
        env: &mut Env,
        peers: &Peers,
        topology: &Topology,
        from: NodeId,
        claim: &Claim,
    ) -> Option<Ruling> {
        let Claim { admission, newest, commanded, .. } = claim;
        // A replacement must know which partitions it has to rebuild.
        if admission.id == from && newest.lacks(topology.newest_tag()) {
            peers.push(env, from, Push { placements: topology.tags(), ..Push::default() });
            return Some(Ruling::NotYet);
        }
        let is_in_ring = topology.is_in_ring(&admission.name);
        let can_vote = topology.is_voter() || self.stands_in(topology);
        // An unconfirmed disk may have been rolled back, and have forgotten a vote. A name enters only if no live
        // version has it, or the new node would pass for a replica that holds the old disk's data.
        if !can_vote || !env.conditions().confirmed || (admission.enters() && is_in_ring) {
            return Some(Ruling::NotYet);
        }
        let departs = admission.removes() && from == admission.predecessor;
        let takes_out = admission.takes_out();
        // An entry displaces a node if it takes that node out, or fences it without its own request. `must_go` is true
        // in the two exceptions that the module describes, in which even a running node is displaced.
        let displaces = takes_out || (!admission.enters() && !admission.reaffirms() && !departs);
        let must_go = *commanded && (takes_out || self.is_blocked_by(topology, &admission.name));
        // Fencing is permanent, and a running node may hold writes that too few others have.
        if displaces && peers.may_be_running(env, admission.predecessor) && !must_go {
            return Some(Ruling::Lives(admission.predecessor));
        }
        // A membership coordinator that was cut off may not know that the name has joined the ring and holds data.
        let is_meant = departs || *commanded || matches!(admission.note, Some(Note::Healed { .. }));
        (admission.removes() && is_in_ring && !is_meant).then_some(Ruling::IsMember)
    }

    /// Whether a replacement node is waiting for the removal of this member to be decided.
    pub(crate) fn is_blocked_by(&self, topology: &Topology, name: &NodeName) -> bool {
        let open = self.blocking_removal.as_ref().zip(topology.cluster());
        open.is_some_and(|(removal, cluster)| {
            removal.name == *name && removal.number == cluster.next_number()
        })
    }

    /// An undecided healing step that this node has voted for.
    pub(super) fn open_healing_vote(&self, topology: &Topology) -> Option<&Admission> {
        let (_, voted) = self.vote.accepted.as_ref()?;
        let is_healing = matches!(voted.note, Some(Note::Out(_) | Note::Healed { .. }));
        (is_healing && voted.number == topology.cluster()?.next_number()).then_some(voted)
    }

    /// A name whose undecided removal this node voted for, and the position of the first version
    /// that adds it. This node must not acknowledge that version yet.
    pub(crate) fn held_version(&self, topology: &Topology) -> Option<(&NodeName, usize)> {
        let (_, voted) = self.vote.accepted.as_ref()?;
        if voted.number != topology.cluster()?.next_number() || !voted.removes() {
            return None;
        }
        Some((&voted.name, topology.unacknowledged_join(&voted.name)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::tests::fixtures;
    use crate::control::wire::admission::Ballot;

    #[test]
    fn a_ring_member_is_removed_only_if_it_is_down_and_an_admin_asks() {
        let (env, topology) = (&mut fixtures::env(), fixtures::topology());
        env.now.mono = env.now.mono.after_millis(60_000);
        let mut ruling = |peers: Peers, commanded| {
            let (ballot, admission) = (Ballot::default(), fixtures::removal(3));
            let claim = Claim {
                ballot,
                admission,
                accept: false,
                newest: topology.newest_tag(),
                commanded,
            };
            Acceptor::default()
                .on_claim(env, &peers, &topology, NodeId(2), &claim)
                .map(|it| it.ruling)
        };
        assert_eq!(ruling(fixtures::peers(), true), Some(Ruling::Lives(NodeId(3))));
        assert_eq!(ruling(Peers::default(), false), Some(Ruling::IsMember));
        assert_eq!(ruling(Peers::default(), true), None, "a promise waits for the disk");
        assert!(matches!(env.persistence.complete(1), Some(Pending::Verdict(NodeId(2), _))));
    }
}
