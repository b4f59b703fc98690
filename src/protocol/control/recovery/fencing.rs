//! Disks that have no place any more: who turns them away, and when one believes it.
//!
//! A disk that was replaced stops. One that was removed waits until a majority of those who are left know of it; then its
//! contents are set aside, and its node joins anew.

use std::net::SocketAddr;

use bytes::Bytes;

use super::admission::Admission;
use super::founding::{Cluster, Standing};
use super::rejection::{Rejection, RejectionCode};
use super::settle::put;
use super::state::{Control, Pending};
use super::wire::MemberState;
use super::{ControlEffect, Level};
use crate::protocol::quorum::majority;
use crate::types::{Mono, NodeId};

/// Where a disk that was removed says so, for its node's next start.
const REMOVED_KEY: &[u8] = b"control/removed";

/// Who takes this disk for no member says so every second or so, as long as it does. What was said from an address before is forgotten
/// after this: another node may have it by now.
const DISOWNED_MICROS: u64 = 5_000_000;

/// Somebody takes this disk for no member.
pub(super) struct Disowned {
    at: Mono,
    /// How many members there are, if that was said.
    members: Option<usize>,
}

/// Whether the disk of a folder was removed from its cluster: its contents are to be set aside.
#[must_use]
pub fn was_removed(durable: &[(Bytes, Bytes)], id: NodeId) -> bool {
    let said = durable.iter().find(|(key, _)| key == REMOVED_KEY);
    said.is_some_and(|(_, value)| value[..] == id.0.to_le_bytes())
}

/// What is told to a disk that was replaced or removed.
pub(super) fn why_fenced(admission: &Admission) -> String {
    let Admission { number, name, id, predecessor } = admission;
    if admission.removes() {
        return format!(
            "node ID {predecessor} of {name} was removed from the cluster (membership change \
             {number}) and is permanently fenced: the node quarantines its data and joins as a \
             new member"
        );
    }
    format!(
        "node ID {predecessor} of {name} was replaced by {id} (membership change {number}) and \
         is permanently fenced: move its data directory away, and start {name} with the \
         directory of {id} or an empty one"
    )
}

/// How a disk that was replaced or removed is turned away.
pub(super) fn turn_away(cluster: &Cluster, admission: &Admission) -> Rejection {
    let code = if admission.removes() { RejectionCode::Removed } else { RejectionCode::Fenced };
    Rejection { members: Some(cluster.ids.len()), ..code.with(why_fenced(admission)) }
}

impl Control {
    /// Parts with replaced disks, which were told.
    pub(super) fn part_with_fenced(&mut self) {
        let Some(cluster) = self.founding.cluster() else { return };
        let known = |(id, admission): (&NodeId, &Admission)| {
            self.peers.get(*id).map(|_| (*id, turn_away(cluster, admission)))
        };
        let gone: Vec<_> = cluster.fenced.iter().filter_map(known).collect();
        for (id, rejection) in gone {
            self.part(id, &rejection);
            self.peers.remove(id);
            self.contacts_changed = true;
        }
    }

    /// A node that we called wants us to stop.
    pub(super) fn turned_away(&mut self, by: SocketAddr, rejection: Rejection) {
        if self.doubts(by, &rejection) {
            let why = format!(
                "it rejected this node, but may belong to another cluster or to a copy of this \
                 one: {}",
                rejection.sentence
            );
            return self.refuse(&by.to_string(), &why);
        }
        let has_place = self.founding.standing() == Some(Standing::Voter);
        match rejection.code {
            RejectionCode::DuplicateId if !self.is_established(by) => {
                self.stop(rejection.sentence);
            }
            // A member parts with its place only when a majority says so.
            RejectionCode::NameLives if !has_place => self.place_is_taken(rejection.sentence),
            _ => self.disowned(by, rejection),
        }
    }

    /// Whether to ignore a rejection, because the address may have passed to a node of a twin
    /// cluster or of a restored copy.
    fn doubts(&self, by: SocketAddr, rejection: &Rejection) -> bool {
        let is_confirmed = self.conditions.confirmed;
        let is_unlisted = self.discovery.has_seeds() && !self.seeds.contains(&by);
        match (rejection.code, self.founding.standing()) {
            (RejectionCode::DuplicateId, _) => self.is_established(by) && self.reaches_majority(),
            (RejectionCode::NameLives, Some(Standing::Claimant(_))) => {
                self.concerns_other_predecessor(rejection)
            }
            (RejectionCode::NameLives | RejectionCode::OtherDisk, Some(standing)) => {
                is_unlisted || (is_confirmed && standing == Standing::Voter)
            }
            _ => false,
        }
    }

    /// Whether this process holds its node ID against one peer's claim that it is a duplicate.
    ///
    /// A confirmed process does, with one exception. A copy that starts behind a partition can be
    /// confirmed there, and afterwards neither process is rejected by a majority. The copy yields:
    /// it has moved, and it is rejected by a live member that has never accepted it.
    fn is_established(&self, by: SocketAddr) -> bool {
        let has_never_accepted = |id: NodeId| {
            let sight = self.peers.get(id).and_then(|peer| peer.sight);
            sight.is_some_and(|seen| seen.state == MemberState::Alive)
                && self.member_ids().contains(&id)
                && !self.marks.has_answered(id)
        };
        let is_copy = self.discovery.may_have_moved()
            && self.peers.at(by).into_iter().any(has_never_accepted);
        self.conditions.confirmed && !is_copy
    }

    /// Whether a rejection is about a running node other than the one that this node wants to
    /// replace. A twin cluster has its own node of this name.
    pub(super) fn concerns_other_predecessor(&self, rejection: &Rejection) -> bool {
        let Some(Standing::Claimant(present)) = self.founding.standing() else { return false };
        let is_about_predecessor = rejection.code == RejectionCode::NameLives
            || rejection.sentence.contains("may still be running");
        is_about_predecessor && !rejection.sentence.contains(&present.to_string())
    }

    /// The node at an address says that the cluster knows another disk under our name, or none.
    pub(super) fn disowned(&mut self, by: SocketAddr, rejection: Rejection) {
        let Rejection { code, members, sentence } = rejection;
        self.disowned_by.insert(by, Disowned { at: self.now.mono, members });
        if self.is_disowned() {
            return match code {
                RejectionCode::Removed => self.set_aside(sentence),
                _ => self.stop(sentence),
            };
        }
        let why = format!(
            "it does not recognize this node, but a majority of members has not said so: \
                 {sentence}"
        );
        self.refuse(&by.to_string(), &why);
    }

    /// Whether a majority has said so: of the members that there are by now, which may be fewer than this disk
    /// remembers.
    pub(super) fn is_disowned(&self) -> bool {
        let is_news = |said: &&Disowned| self.now.mono.micros_since(said.at) < DISOWNED_MICROS;
        let said: Vec<&Disowned> = self.disowned_by.values().filter(is_news).collect();
        let Some(cluster) = self.founding.cluster() else { return !said.is_empty() };
        let known = cluster.ids.len();
        let members = said.iter().map(|said| said.members.unwrap_or(known)).max().unwrap_or(known);
        let fenced = matches!(self.founding.standing(), Some(Standing::Fenced(_)));
        // Two, at least, where this node knows nothing of it itself.
        let enough = if fenced { majority(members) } else { majority(members).max(2) };
        said.len() >= enough
    }

    /// This disk has no place any more: it was replaced, or removed. A removed one waits until a majority of
    /// those who are left know of it: nobody else may, and without one of those who agreed they could
    /// agree on nothing more.
    pub(super) fn cast_out(&mut self, admission: &Admission) {
        if !admission.removes() {
            return self.stop(why_fenced(admission));
        }
        if self.is_disowned() {
            self.set_aside(why_fenced(admission));
        }
    }

    /// This disk was removed, and a majority knows: its contents count no more.
    pub(super) fn set_aside(&mut self, sentence: String) {
        if self.claims.departs {
            let name = &self.identity.name;
            let sentence = format!("{name} has left the cluster and handed off all its data");
            self.stopped = true;
            return self.effects.push(ControlEffect::Decommissioned(sentence));
        }
        if std::mem::replace(&mut self.claims.forgetting, true) {
            return;
        }
        self.log(Level::Warn, sentence.clone());
        let id = self.identity.id.0.to_le_bytes().to_vec();
        self.write(vec![put(REMOVED_KEY, id)], Pending::Forgotten(sentence));
    }
}
