//! What a member says to those who ask for the place of a name: see [`super::admission`] for why it is safe.

use super::admission::{Claim, Ruling, VOTE_KEY, Verdict};
use super::claim::STOP_ONE;
use super::founding::Standing;
use super::peers::{Life, Peer};
use super::rejection::{Rejection, RejectionCode};
use super::settle::put;
use super::state::{Control, Pending};
use super::wire::{ControlMessage, PeerRecord, Push};
use crate::types::{Mono, NodeId};

/// A disk that was not heard for this long may be replaced. Longer than a restart's stream is away for
/// a process that was only started again, and than the challenge of a silent one.
const HUSH_MICROS: u64 = 3_000_000;

impl Control {
    /// A disk asks for a place, or a member asks on behalf of a name.
    pub(super) fn claimed(&mut self, from: NodeId, claim: &Claim) {
        let Some(cluster) = self.founding.cluster() else { return };
        let number = cluster.next_number();
        if claim.admission.number < number {
            let (founded, admissions) = (cluster.record.clone(), cluster.admissions.clone());
            let push =
                Push { founded: Some(founded), admissions: Some(admissions), ..Push::default() };
            return self.say(from, ControlMessage::Push(Box::new(push)));
        }
        if claim.admission.number > number {
            let digests = self.digests();
            self.say(from, ControlMessage::Digest(digests));
            // It asks again at its next turn, rather than when it takes its messages for lost.
            let (number, ballot) = (claim.admission.number, claim.ballot);
            return self.rule(from, Box::new(Verdict { number, ballot, ruling: Ruling::NotYet }));
        }
        if !cluster.follows(&claim.admission) {
            let name = claim.admission.name.to_string();
            return self.refuse(&name, "its request does not match the membership history");
        }
        // Who has no place asks for a removal only because it is bound to.
        if claim.admission.removes() && !cluster.ids.values().any(|member| *member == from) {
            self.claims.in_the_way = Some(claim.admission.clone());
        }
        let ruling = self.ruling(from, claim);
        let verdict = Box::new(Verdict { number, ballot: claim.ballot, ruling });
        if !verdict.ruling.is_vote() {
            return self.rule(from, verdict);
        }
        let mut value = Vec::new();
        self.claims.vote.encode(&mut value);
        self.write(vec![put(VOTE_KEY, value)], Pending::Verdict(from, verdict));
    }

    /// What this node says to a claim to the next admission, which follows from the ones before.
    pub(super) fn ruling(&mut self, from: NodeId, claim: &Claim) -> Ruling {
        let Claim { admission, newest, ordered, .. } = claim;
        // A disk that takes its name's place must know of which partitions it is home: nothing of them is here.
        if admission.id == from && newest.lacks(self.newest()) {
            let placements = self.placements();
            self.say(from, ControlMessage::Push(Box::new(Push { placements, ..Push::default() })));
            return Ruling::NotYet;
        }
        if self.founding.standing() != Some(Standing::Voter) || !self.conditions.confirmed {
            return Ruling::NotYet;
        }
        let is_ring_member = self.is_named(&admission.name);
        // A name enters only once no live version means another disk by it.
        if admission.enters() && is_ring_member {
            return Ruling::NotYet;
        }
        let departs = admission.removes() && from == admission.predecessor;
        let displaces = !admission.enters() && !admission.reaffirms() && !departs;
        let has_to_go = *ordered && self.is_in_the_way(&admission.name);
        if displaces && self.hears(admission.predecessor) && !has_to_go {
            return Ruling::Lives(admission.predecessor);
        }
        // A member is removed by itself, or by order.
        if admission.removes() && is_ring_member && !departs && !ordered {
            return Ruling::IsMember;
        }
        self.claims.vote.judge(admission.number, claim)
    }

    /// Whether a disk was heard lately. One that has a stream and does not answer when it is asked
    /// whether it lives is not: its machine is gone.
    pub(super) fn hears(&self, id: NodeId) -> bool {
        let lately =
            |at: Option<Mono>| at.is_some_and(|at| self.now.mono.micros_since(at) < HUSH_MICROS);
        if lately(Some(self.began)) || id == self.identity.id {
            return true;
        }
        let Some(peer) = self.peers.get(id) else { return false };
        let asked = peer.challenge.filter(|challenge| !challenge.answered);
        let silent = asked.is_some_and(|challenge| !lately(Some(challenge.since)));
        (peer.is_live() && !silent) || lately(peer.streamless) || lately(peer.datagram)
    }

    /// Whether a disk may speak here as a claimant of a name that is the disk `present`.
    pub(super) fn judge_claimant(
        &mut self,
        record: &PeerRecord,
        present: NodeId,
    ) -> Result<(), Rejection> {
        let (name, id) = (&record.descriptor.name, record.descriptor.id);
        let taken = format!(
            "{name} is running in this cluster with node ID {present}, but this node has ID \
             {id}: {STOP_ONE}"
        );
        if present == self.identity.id {
            return Err(RejectionCode::NameLives.with(taken));
        }
        if !self.hears(present) {
            return Ok(());
        }
        let live = self.peers.get(present).is_some_and(Peer::is_live);
        if live && self.challenge(present, record.boot) == Life::Proven {
            // The next time it is asked anew.
            if let Some(peer) = self.peers.get_mut(present) {
                peer.challenge = None;
            }
            return Err(RejectionCode::NameLives.with(taken));
        }
        let sentence = format!(
            "node ID {present} of {name} may still be running; checking whether it is alive"
        );
        Err(RejectionCode::Later.with(sentence))
    }
}
