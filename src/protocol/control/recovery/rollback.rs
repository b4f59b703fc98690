//! Rollback detection: compares what peers remember of this node's commits ([`super::marks`]) with
//! what its disk recovered at each start ([`super::starts`]).
//!
//! Invariant: a peer's announcements count only after it has checked our mark of it, so a
//! rolled-back process cannot overwrite the evidence against it.
//!
//! Disks that were rolled back together attest to each other. Once confirmed, they are a register
//! quorum, and even a read stores their old state above the writes that they have lost. A node
//! therefore waits for the remaining members unless it has a *witness*: a member whose running process
//! its disk remembers. The wait is bounded, so a member that stays down cannot block the others.

use super::marks::Marks;
use super::starts::Starts;
use crate::base::types::{CommitNumber, Mono, NodeId};
use crate::protocol::control::cluster::Cluster;
use crate::protocol::control::connections::peers::{Peer, Peers};
use crate::protocol::control::env::{Env, Timer};
use crate::protocol::control::interface::ControlEffect;
use crate::protocol::control::persistence::Pending;
use crate::protocol::control::wire::messages::{ControlMessage, Mark, MemberState};
use crate::protocol::step::Change;

/// Up to this many members ping each other all the time, so any witness knows of a node's last commits.
const ALL_INFORMED_MAX: usize = 5;
/// In a larger cluster, only a few peers may know. A node then waits this long for those outside the
/// first majority.
const STRAGGLERS_MS: u64 = 1_000;
/// It waits longer for those that are known to run. Without a witness, it waits this long in a cluster
/// of any size: nodes that are started together can take seconds longer than others to open their stores.
const LIKELY_STRAGGLERS_MS: u64 = 5_000;

pub(crate) struct RollbackDetector {
    marks: Marks,
    starts: Starts,
    /// The operator's consent has taken the place of a majority: see [`super::lost_majority`].
    resumed: bool,
    /// Whether a witness has attested to this disk.
    has_witness: bool,
    /// When the wait for the remaining members began.
    attested_at: Option<Mono>,
}

impl RollbackDetector {
    pub(crate) fn new(marks: Marks, starts: Starts) -> Self {
        Self { marks, starts, resumed: false, has_witness: false, attested_at: None }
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
        mark: Mark,
    ) -> Option<String> {
        let Some((generation, recovered)) = self.starts.forgotten(mark, env.identity.boot) else {
            self.marks.answered(from, mark, env.identity.boot);
            self.has_witness |=
                peers.get(from).is_some_and(|peer| self.marks.is_witness(from, peer.record.boot));
            peers.send(env, from, ControlMessage::Recalled);
            return None;
        };
        let name = peers.get(from).map(|peer| peer.record.descriptor.name.to_string());
        Some(format!(
            "{} has seen commit {} of this node's generation {}, but this data directory \
                 ended at commit {} when generation {} began: it has lost acknowledged writes \
                 (it is an old copy, or the disk ignored fsync)",
            name.unwrap_or_default(),
            mark.number.0,
            mark.generation.0,
            recovered.0,
            generation.0,
        ))
    }

    /// Takes a peer's commit number. `recalled` says that it has just checked our mark of it.
    pub(crate) fn on_commit(
        &mut self,
        peers: &mut Peers,
        from: NodeId,
        number: CommitNumber,
        recalled: bool,
    ) {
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

    /// Returns whether enough members have attested to this disk, and notes the members if so.
    pub(crate) fn confirm(&mut self, env: &mut Env, peers: &Peers, cluster: &Cluster) -> bool {
        let members = cluster.ids.values().copied();
        let confirmed = env.conditions().confirmed
            || self.resumed
            || self.marks.confirm(env.identity.id, members.clone())
                && !self.awaits_stragglers(env, peers, cluster);
        if confirmed
            && let Some(change) = self.marks.note_confirmed(env.identity.generation, members)
        {
            env.emit(ControlEffect::Note(vec![change]));
        }
        confirmed
    }

    fn awaits_stragglers(&mut self, env: &mut Env, peers: &Peers, cluster: &Cluster) -> bool {
        if self.has_witness && cluster.ids.len() <= ALL_INFORMED_MAX {
            return false;
        }
        let (me, now) = (env.identity.id, env.now.mono);
        let since = *self.attested_at.get_or_insert_with(|| {
            env.arm(STRAGGLERS_MS * 1000, Timer::Reconcile);
            env.arm(LIKELY_STRAGGLERS_MS * 1000, Timer::Reconcile);
            now
        });
        let is_running =
            |peer: &Peer| peer.is_connected() || peer.gossip_state() == MemberState::Alive;
        let is_silent =
            |id: &NodeId| *id != me && !self.marks.has_answered(*id) && cluster.is_voter(*id);
        self.marks.known().filter(is_silent).any(|id| {
            let is_likely = !self.has_witness || peers.get(id).is_some_and(is_running);
            now < since.after_millis(if is_likely { LIKELY_STRAGGLERS_MS } else { STRAGGLERS_MS })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::control::tests::fixtures;

    #[test]
    fn a_peers_commits_count_only_after_it_has_checked_its_mark() {
        let (peers, id) = (&mut fixtures::peers(), NodeId(2));
        let mut detector = RollbackDetector::new(Marks::default(), Starts::new(NodeId(1)));
        detector.on_commit(peers, id, CommitNumber(5), false);
        assert_eq!(detector.marks().of(id).number, CommitNumber(0));
        detector.on_commit(peers, id, CommitNumber(0), true);
        assert_eq!(detector.marks().of(id).number, CommitNumber(5));
    }
}
