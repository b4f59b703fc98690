//! Rollback detection: compares what peers remember of this node's commits ([`super::marks`]) with
//! what its disk recovered at each start ([`super::starts`]).
//!
//! Invariant: a peer's announcements count only after it has checked our mark of it, so a
//! rolled-back process cannot overwrite the evidence against it.
//!
//! A process is *confirmed* once a majority has attested to its disk, and one of its
//! [witnesses](super::witnesses) has answered. Only an operator can waive the second condition. If the majority is
//! lost, `recovery.accept_rollback` waives both (see `lost_majority`).
//!
//! Disks that were rolled back together are each other's witnesses, and look like the survivors of a
//! power failure. Unless a peer has kept running, a node therefore waits for its other witnesses too.
//! That wait is bounded, so a member that stays down cannot block the others.

use coterie_base::{CommitNumber, Generation, Mono, NodeId, NodeName, SmallSet};

use super::marks::Marks;
use super::starts::Starts;
use super::witnesses::Witnesses;
use crate::control::cluster::Cluster;
use crate::control::connections::peers::{Peer, Peers};
use crate::control::env::{Env, Timer};
use crate::control::interface::{ControlEffect, Level};
use crate::control::persistence::Pending;
use crate::control::wire::messages::{CommitMark, ControlMessage, MemberState};
use crate::defect::SeededDefect;
use crate::step::Change;

/// Up to this many members ping each other all the time, so any witness knows of a node's last commits.
const ALL_INFORMED_MAX: usize = 5;
/// In a larger cluster, only a few peers may know. A node then waits this long for those outside the
/// first majority. In any cluster, a shorter wait for a witness is not reported.
const STRAGGLERS_MS: u64 = 1_000;
/// It waits longer for those that are known to run, or may be starting: nodes that are started together
/// can take seconds longer than others to open their stores.
const LIKELY_STRAGGLERS_MS: u64 = 5_000;

/// The proof that this disk has lost commits.
pub(crate) struct Evidence {
    pub(crate) text: String,
    /// A process was confirmed after the loss.
    pub(crate) is_late: bool,
}

pub(crate) struct RollbackDetector {
    marks: Marks,
    starts: Starts,
    /// `None` if the last confirmed process of this node ID has stored none. Any member then counts as one.
    witnesses: Option<Witnesses>,
    /// The witnesses of which one must answer, if nothing else keeps this process from being confirmed.
    awaited: Vec<NodeName>,
    /// The operator's consent has taken the place of a witness.
    is_accepted: bool,
    /// The operator's consent has taken the place of a majority: see [`super::lost_majority`].
    resumed: bool,
    /// Whether a peer has answered that has kept running since this disk was last written.
    has_survivor: bool,
    /// When the wait for the remaining members began.
    attested_at: Option<Mono>,
    /// The peers that are shutting down, and for which a commit has been made.
    leaving: SmallSet<NodeId>,
}

impl RollbackDetector {
    pub(crate) fn new(marks: Marks, starts: Starts, witnesses: Option<Witnesses>) -> Self {
        Self {
            marks,
            starts,
            witnesses,
            awaited: Vec::new(),
            is_accepted: false,
            resumed: false,
            has_survivor: false,
            attested_at: None,
            leaving: SmallSet::new(),
        }
    }

    pub(crate) fn marks(&self) -> &Marks {
        &self.marks
    }

    pub(crate) fn take_notes(&mut self) -> Vec<Change> {
        self.marks.flush()
    }

    pub(crate) fn start(&mut self, env: &mut Env) {
        let change = self.starts.begin(&env.identity);
        // A node that knows no cluster has nothing to lose.
        if env.cluster_id.is_some() {
            env.persist(vec![change], Pending::Nothing);
        }
    }

    pub(crate) fn send_mark(&self, env: &mut Env, peers: &Peers, to: NodeId) {
        peers.send(env, to, ControlMessage::Remember(self.marks.of(to)));
    }

    /// Sends marks again to the peers that have not checked theirs.
    pub(crate) fn resend_marks(&self, env: &mut Env, peers: &Peers) {
        for (id, _) in peers.iter().filter(|(_, peer)| !peer.recalled) {
            self.send_mark(env, peers, id);
        }
    }

    /// Checks a peer's mark of this node. Returns the evidence if the disk has lost commits.
    pub(crate) fn on_mark(
        &mut self,
        env: &mut Env,
        peers: &Peers,
        from: NodeId,
        mark: CommitMark,
    ) -> Option<Evidence> {
        let Some((generation, recovered)) = self.starts.forgotten(mark, env.identity.boot) else {
            self.marks.answered(from, mark, env.identity.boot);
            self.has_survivor |=
                peers.process(from).is_some_and(|boot| self.marks.has_kept_running(from, boot));
            peers.send(env, from, ControlMessage::Recalled);
            return None;
        };
        let name = peers.get(from).map(|peer| peer.record.descriptor.name.to_string());
        let text = format!(
            "{} has seen commit {} of this node's generation {}, but this data directory \
                 ended at commit {} when generation {} began: it has lost acknowledged writes \
                 (it is an old copy, or the disk ignored fsync)",
            name.unwrap_or_default(),
            mark.number.0,
            mark.generation.0,
            recovered.0,
            generation.0,
        );
        Some(Evidence { text, is_late: self.has_served_since(env, generation, from, mark) })
    }

    /// Whether a process was confirmed after the loss that this mark has exposed at the start of `found`.
    fn has_served_since(
        &self,
        env: &Env,
        found: Generation,
        from: NodeId,
        mark: CommitMark,
    ) -> bool {
        // This process takes its generation from the file `GENERATION`. If only that file was rolled back, the last
        // confirmed generation may not be below this one, and then says nothing about this start.
        let earlier = self.marks.last_confirmed().filter(|it| *it < env.identity.generation);
        // A mark of a process that this disk never had does not tell at which start the loss happened. It counts as
        // late if the disk has served without this witness's answer.
        let was_skipped = self.witnesses.as_ref().is_some_and(|it| it.was_skipped(from));
        env.conditions().confirmed
            || earlier.is_some_and(|it| it >= found || (it < mark.generation && was_skipped))
    }

    /// Takes a peer's commit number. `recalled` says that it has just checked our mark of it.
    pub(crate) fn on_commit(
        &mut self,
        peers: &mut Peers,
        from: NodeId,
        number: CommitNumber,
        recalled: bool,
    ) {
        // Until the peer has checked the old mark, a new one could overwrite the only evidence of its rollback.
        if let Some(peer) = peers.on_commit(from, number, recalled).filter(|peer| peer.recalled) {
            self.marks.synced(from, peer.record.generation, peer.record.boot, peer.announced);
        }
    }

    /// Lets this process count as confirmed. Marks are still checked.
    pub(crate) fn resume(&mut self) {
        self.resumed = true;
    }

    pub(crate) fn has_resumed(&self) -> bool {
        self.resumed
    }

    pub(crate) fn awaited_witnesses(&self) -> &[NodeName] {
        &self.awaited
    }

    /// Ends the wait for a witness. Without such a wait it does nothing, so no consent lingers.
    pub(crate) fn accept(&mut self, env: &mut Env) {
        if !self.awaited.is_empty() {
            self.is_accepted = true;
            let line = "an operator has accepted that this node serves without a witness";
            env.log(Level::Warn, line.to_owned());
        }
    }

    /// Returns whether this process is confirmed, and notes the members and witnesses if so.
    /// `has_consent` is `recovery.accept_rollback`.
    pub(crate) fn confirm(
        &mut self,
        env: &mut Env,
        peers: &Peers,
        cluster: &Cluster,
        has_consent: bool,
    ) -> bool {
        let was_waiting = !std::mem::take(&mut self.awaited).is_empty();
        let is_settled = env.conditions().confirmed || self.resumed || self.is_accepted;
        if is_settled || self.is_vouched_for(env, peers, cluster, has_consent) {
            self.note_confirmed(env, peers, cluster);
            self.commit_for_leaving_peers(env, peers);
            return true;
        }
        if !was_waiting && !self.awaited.is_empty() {
            let names: Vec<&str> = self.awaited.iter().map(NodeName::as_str).collect();
            let line = format!(
                "this node waits for a witness ({}) to confirm that its data directory was not \
                 rolled back: see `coterie status`",
                names.join(", ")
            );
            env.log(Level::Warn, line);
        }
        false
    }

    fn is_vouched_for(
        &mut self,
        env: &mut Env,
        peers: &Peers,
        cluster: &Cluster,
        has_consent: bool,
    ) -> bool {
        if !self.marks.confirm(env.identity.id, cluster.ids.values().copied()) {
            return false;
        }
        let since = *self.attested_at.get_or_insert_with(|| {
            env.arm(STRAGGLERS_MS * 1000, Timer::Reconcile);
            env.arm(LIKELY_STRAGGLERS_MS * 1000, Timer::Reconcile);
            env.now.mono
        });
        let is_waived = has_consent || env.defects.has(SeededDefect::AbsentPeerVouches);
        // A majority is not enough: members that were away remember no later commit than an old copy has.
        let awaited = match self.witnesses.as_ref().filter(|_| !is_waived) {
            Some(witnesses) => witnesses.awaited(cluster, peers, &self.marks),
            None => Vec::new(),
        };
        if awaited.is_empty() {
            return !self.awaits_stragglers(env, peers, cluster, since);
        }
        if !env.is_within(since, STRAGGLERS_MS * 1000) {
            self.awaited = awaited;
        }
        false
    }

    /// Whether the bounded wait for further answers goes on. It began at `since`, when a majority had attested. It
    /// covers the witnesses unless a peer has kept running, and in a large cluster all members that the disk knew.
    fn awaits_stragglers(&self, env: &Env, peers: &Peers, cluster: &Cluster, since: Mono) -> bool {
        let is_large = cluster.ids.len() > ALL_INFORMED_MAX;
        let is_running =
            |peer: &Peer| peer.is_connected() || peer.gossip_state() == MemberState::Alive;
        let patience_ms = |id: NodeId| {
            let is_witness = self.witnesses.as_ref().is_none_or(|it| it.contains(id));
            if (is_witness && !self.has_survivor)
                || (is_large && peers.get(id).is_some_and(is_running))
            {
                LIKELY_STRAGGLERS_MS
            } else if is_large {
                STRAGGLERS_MS
            } else {
                0
            }
        };
        let is_silent = |id: &NodeId| {
            *id != env.identity.id && !self.marks.has_answered(*id) && cluster.is_voter(*id)
        };
        self.marks.known().filter(is_silent).any(|id| env.is_within(since, patience_ms(id) * 1000))
    }

    /// Makes a commit for each peer that begins to shut down, so that its mark exposes every earlier
    /// copy of this disk. Such a copy lists the peer as a witness, and may lack no other commit that it knows.
    fn commit_for_leaving_peers(&mut self, env: &mut Env, peers: &Peers) {
        let is_leaving =
            |peer: &Peer| peer.is_connected() && peer.gossip_state() == MemberState::Down;
        let leaving: SmallSet<NodeId> =
            peers.iter().filter(|(_, peer)| is_leaving(peer)).map(|(id, _)| id).collect();
        for id in leaving.difference(&self.leaving) {
            // Only the commit's number matters, so it repeats an entry that no longer changes.
            env.persist(vec![self.starts.to_stored()], Pending::Announce(*id));
        }
        self.leaving = leaving;
    }

    /// Both entries go into one commit, so the witnesses are those of the last confirmed process.
    fn note_confirmed(&mut self, env: &mut Env, peers: &Peers, cluster: &Cluster) {
        let members =
            self.marks.note_confirmed(env.identity.generation, cluster.ids.values().copied());
        let witnesses = Witnesses::update(&mut self.witnesses, env, cluster, peers, &self.marks);
        let changes: Vec<Change> = members.into_iter().chain(witnesses).collect();
        if !changes.is_empty() {
            env.emit(ControlEffect::Note(changes));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::tests::fixtures;

    #[test]
    fn a_peers_commits_count_only_after_it_has_checked_its_mark() {
        let (peers, id) = (&mut fixtures::peers(), NodeId(2));
        let mut detector = RollbackDetector::new(Marks::default(), Starts::new(NodeId(1)), None);
        detector.on_commit(peers, id, CommitNumber(5), false);
        assert_eq!(detector.marks().of(id).number, CommitNumber(0));
        detector.on_commit(peers, id, CommitNumber(0), true);
        assert_eq!(detector.marks().of(id).number, CommitNumber(5));
    }
}
