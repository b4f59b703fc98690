//! The table of peers and their streams. All control messages are sent and received through it.
//!
//! Invariant: all streams of a peer belong to one process, which its boot identifies.

use std::net::SocketAddr;

use bytes::Bytes;
use coterie_base::{
    Boot, ClusterId, CommitNumber, Mono, NodeId, NodeName, SmallMap, SmallSet, Wall,
};

use crate::control::env::Env;
use crate::control::interface::{ConnId, ControlEffect};
use crate::control::rejection::{Rejection, RejectionCode};
use crate::control::wire::features::Announcement;
use crate::control::wire::messages::{
    ControlMessage, Descriptor, Hello, MemberState, PeerRecord, Push, Said,
};
use crate::ring::MEMBERS_MAX;
use crate::step::Reach;

/// Bounds the memory that peers can make this node use.
pub(crate) const PEERS_MAX: usize = 1024;
/// Streams of one peer: one each way, and two more while they are being replaced.
const CONNS_MAX: usize = 4;
/// A node that has been silent for this long may be replaced. A restart and a challenge take less.
const SILENCE_MICROS: u64 = 3_000_000;
/// A node whose last datagram is this recent is alive, even without a stream.
const DATAGRAM_FRESH_MICROS: u64 = 1_500_000;
/// In a cluster of 30, a node probes each peer about this often.
const HEARD_MICROS: u64 = 30_000_000;
/// How long a connected peer that gossip has declared dead may take to answer over its stream.
const PROBE_MICROS: u64 = 3_000_000;

/// What is known about one node. Only [`Peers`] changes it.
#[allow(clippy::struct_excessive_bools, reason = "independent facts of one node")]
pub(crate) struct Peer {
    pub(crate) record: PeerRecord,
    /// Accepted streams. The newest has the greatest ID.
    pub(crate) conns: SmallSet<ConnId>,
    pub(crate) clock: Option<PeerClock>,
    pub(crate) sight: Option<GossipState>,
    pub(crate) features: PeerFeatures,
    /// It has checked our mark of its commits for a rollback.
    pub(crate) recalled: bool,
    /// The highest commit that it announced.
    pub(crate) announced: CommitNumber,
    challenge: Option<Challenge>,
    /// The workers' calls to it time out.
    silent: bool,
    /// Gossip has declared it dead, and it has not answered over its stream.
    presumed_dead: bool,
    /// This node has reported it as a suspect since its last stream ended.
    suspected: bool,
    published_reach: Reach,
    pub(crate) last_message: Option<Mono>,
    last_datagram: Option<Mono>,
    disconnected_at: Option<Mono>,
}

/// A liveness check of a peer, caused by another process that claims its node ID or name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Challenge {
    pub(crate) since: Mono,
    /// The other process. An answer to an earlier challenge is stale: the peer may have restarted.
    pub(crate) by: Boot,
    /// Only an answer proves liveness, because a dead process's messages may still be in flight.
    pub(crate) answered: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Liveness {
    Proven,
    AskedSince(Mono),
}

/// A peer's state in gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GossipState {
    pub(crate) state: MemberState,
    pub(crate) incarnation: u16,
    pub(crate) epoch: u64,
    pub(crate) since: Mono,
}

/// What the running process of a peer has said about feature levels.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeerFeatures {
    pub(crate) announced: Option<Announcement>,
    /// It knew no cluster when it announced.
    pub(crate) is_bootstrapping: bool,
}

/// A peer's wall clock, as read when a message of it came.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerClock {
    pub(crate) wall: Wall,
    pub(crate) at: Mono,
}

impl PeerClock {
    /// By how much the peer's clock is ahead of ours now, in milliseconds. Both clocks may have
    /// been set since: ours is judged as it is now, the peer's is taken to have run on.
    pub(crate) fn ahead_ms(self, mono: Mono, wall: Wall) -> i64 {
        let theirs = self.wall.0.saturating_add(mono.micros_since(self.at) / 1000);
        let clamp = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
        clamp(theirs).saturating_sub(clamp(wall.0))
    }
}

impl Peer {
    fn new(record: PeerRecord) -> Self {
        Self {
            record,
            conns: SmallSet::new(),
            clock: None,
            sight: None,
            features: PeerFeatures::default(),
            recalled: false,
            announced: CommitNumber(0),
            challenge: None,
            silent: false,
            presumed_dead: false,
            suspected: false,
            published_reach: Reach::Away,
            last_message: None,
            last_datagram: None,
            disconnected_at: None,
        }
    }

    pub(crate) fn is_connected(&self) -> bool {
        !self.conns.is_empty()
    }

    pub(crate) fn is_reachable(&self) -> bool {
        self.reach().answers()
    }

    /// Whether its datagrams still arrive although it has no stream, as in a one-way partition. The
    /// last datagrams of a process that stopped do not count.
    pub(crate) fn is_only_heard(&self, now: Mono) -> bool {
        let is_later = |at: Mono, end: Mono| at.micros_since(end) > DATAGRAM_FRESH_MICROS;
        let last = self.last_datagram.filter(|at| now.micros_since(*at) < HEARD_MICROS);
        !self.is_connected()
            && last.is_some_and(|at| self.disconnected_at.is_none_or(|end| is_later(at, end)))
    }

    pub(crate) fn gossip_state(&self) -> MemberState {
        self.sight.map_or(MemberState::Unknown, |seen| seen.state)
    }

    /// Whether this node's own suspicion of the peer still stands.
    pub(crate) fn is_suspected(&self) -> bool {
        !self.is_connected() && self.suspected
    }

    fn reach(&self) -> Reach {
        if !self.is_connected() || self.presumed_dead {
            Reach::Away
        } else if self.silent {
            Reach::Silent
        } else {
            Reach::Answers
        }
    }

    fn on_restart(&mut self) {
        (self.recalled, self.announced) = (false, CommitNumber(0));
        self.features = PeerFeatures::default();
    }
}

/// All nodes except this one. Iteration is in order of node ID.
#[derive(Default)]
pub(crate) struct Peers {
    map: SmallMap<NodeId, Peer>,
    owners: SmallMap<ConnId, NodeId>,
    /// The addresses of the streams that this node opened.
    dialled: SmallMap<ConnId, SocketAddr>,
    /// The failure detector's states must be read again.
    liveness_changed: bool,
    /// The addresses to dial must be computed again.
    addresses_changed: bool,
}

impl Peers {
    pub(crate) fn get(&self, id: NodeId) -> Option<&Peer> {
        self.map.get(&id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.map.iter().map(|(&id, peer)| (id, peer))
    }

    pub(crate) fn count(&self) -> usize {
        self.map.len()
    }

    /// The nodes with this name. There is at most one, except while a node ID is being replaced.
    pub(crate) fn named(&self, name: &NodeName) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.iter().filter(move |(_, peer)| peer.record.descriptor.name == *name)
    }

    pub(crate) fn at(&self, address: SocketAddr) -> Vec<NodeId> {
        self.iter().filter(|(_, peer)| peer.record.internal == address).map(|(id, _)| id).collect()
    }

    pub(crate) fn connected(&self) -> Vec<NodeId> {
        self.iter().filter(|(_, peer)| peer.is_connected()).map(|(id, _)| id).collect()
    }

    pub(crate) fn is_connected(&self, id: NodeId) -> bool {
        self.get(id).is_some_and(Peer::is_connected)
    }

    pub(crate) fn is_reachable(&self, id: NodeId) -> bool {
        self.get(id).is_some_and(Peer::is_reachable)
    }

    pub(crate) fn process(&self, id: NodeId) -> Option<Boot> {
        self.get(id).map(|peer| peer.record.boot)
    }

    /// Whether a node was heard from recently, or this one has only just started. A stream does not
    /// count if a challenge went unanswered: the peer's machine is gone.
    pub(crate) fn may_be_running(&self, env: &Env, id: NodeId) -> bool {
        let recent = |at: Option<Mono>| at.is_some_and(|at| env.is_within(at, SILENCE_MICROS));
        if recent(Some(env.started_at)) || id == env.identity.id {
            return true;
        }
        let Some(peer) = self.get(id) else { return false };
        let silent = peer.challenge.is_some_and(|it| !it.answered && !recent(Some(it.since)));
        (peer.is_connected() && !silent)
            || recent(peer.disconnected_at)
            || recent(peer.last_datagram)
    }

    /// When a node was last known to be running. For one that was never heard, this process's start.
    pub(crate) fn last_heard(&self, env: &Env, id: NodeId, now: Mono) -> Mono {
        let Some(peer) = self.get(id) else { return env.started_at };
        let signs = [peer.is_connected().then_some(now), peer.disconnected_at, peer.last_datagram];
        signs.into_iter().flatten().fold(env.started_at, Mono::max)
    }

    pub(crate) fn mark_liveness_changed(&mut self) {
        self.liveness_changed = true;
    }

    pub(crate) fn mark_addresses_changed(&mut self) {
        self.addresses_changed = true;
    }

    pub(crate) fn take_liveness_changed(&mut self) -> bool {
        std::mem::take(&mut self.liveness_changed)
    }

    pub(crate) fn take_addresses_changed(&mut self) -> bool {
        std::mem::take(&mut self.addresses_changed)
    }

    pub(crate) fn has_changes(&self) -> bool {
        self.liveness_changed || self.addresses_changed
    }

    pub(crate) fn on_dialled(&mut self, conn: ConnId, address: SocketAddr) {
        if self.dialled.len() >= MEMBERS_MAX {
            self.dialled.pop_first();
        }
        self.dialled.insert(conn, address);
    }

    pub(crate) fn dialled(&self, conn: ConnId) -> Option<SocketAddr> {
        self.dialled.get(&conn).copied()
    }

    pub(crate) fn take_dialled(&mut self, conn: ConnId) -> Option<SocketAddr> {
        self.dialled.remove(&conn)
    }

    /// Adds a stream whose hello has passed all checks. Fails if the table is full.
    pub(crate) fn accept(
        &mut self,
        conn: ConnId,
        hello: &Hello,
        now: Mono,
    ) -> Result<(), Rejection> {
        let record = &hello.record;
        let Descriptor { id, name, .. } = &record.descriptor;
        if !self.make_room(*id) {
            return Err(RejectionCode::Later.with("too many nodes are known"));
        }
        // The hello supersedes a disconnected node ID of the same name, whose address need no longer be dialled.
        self.map.retain(|other, peer| {
            other == id || peer.record.descriptor.name != *name || peer.is_connected()
        });
        let peer = self.map.entry(*id).or_insert_with(|| Peer::new(record.clone()));
        // A new process may run on an older disk or build, so it must check its mark and announce its levels again.
        if peer.record.boot != record.boot {
            for conn in std::mem::take(&mut peer.conns) {
                self.owners.remove(&conn);
            }
            peer.on_restart();
        }
        peer.record = record.clone();
        if peer.conns.len() >= CONNS_MAX
            && let Some(oldest) = peer.conns.pop_first()
        {
            self.owners.remove(&oldest);
        }
        peer.conns.insert(conn);
        (peer.last_message, peer.clock) =
            (Some(now), Some(PeerClock { wall: hello.wall, at: now }));
        (peer.silent, peer.presumed_dead, peer.suspected) = (false, false, false);
        (peer.challenge, peer.disconnected_at) = (None, None);
        self.owners.insert(conn, *id);
        self.liveness_changed = true;
        Ok(())
    }

    pub(crate) fn reject(&mut self, env: &mut Env, conn: ConnId, rejection: &Rejection) {
        self.dialled.remove(&conn);
        env.emit(ControlEffect::Reject(conn, rejection.to_string()));
    }

    /// Takes a record from a third party or from disk. Returns whether it was new.
    pub(crate) fn learn(&mut self, record: PeerRecord) -> bool {
        let Descriptor { id, name, .. } = &record.descriptor;
        if let Some(peer) = self.map.get_mut(id) {
            let is_newer = record.generation > peer.record.generation && !peer.is_connected();
            if !is_newer || *name != peer.record.descriptor.name {
                return false;
            }
            peer.record = record;
            peer.on_restart();
        } else if self.named(name).next().is_some() || self.map.len() >= PEERS_MAX {
            // Only the node itself can report a new ID for a known name.
            return false;
        } else {
            self.map.insert(*id, Peer::new(record));
        }
        self.addresses_changed = true;
        true
    }

    pub(crate) fn on_broken(&mut self, conn: ConnId, now: Mono) {
        self.dialled.remove(&conn);
        let Some(peer) = self.owners.remove(&conn).and_then(|id| self.map.get_mut(&id)) else {
            return;
        };
        peer.conns.remove(&conn);
        if !peer.is_connected() {
            (peer.disconnected_at, peer.challenge) = (Some(now), None);
        }
        self.liveness_changed = true;
    }

    /// Closes all streams of a peer.
    pub(crate) fn disconnect(&mut self, env: &mut Env, id: NodeId, rejection: &Rejection) {
        for conn in self.get(id).map_or_default(|peer| peer.conns.clone()) {
            self.on_broken(conn, env.now.mono);
            self.reject(env, conn, rejection);
        }
    }

    /// Disconnects a peer and forgets it.
    pub(crate) fn evict(&mut self, env: &mut Env, id: NodeId, rejection: &Rejection) {
        self.disconnect(env, id, rejection);
        self.map.remove(&id);
        self.addresses_changed = true;
    }

    /// Sends a message if the peer is connected.
    pub(crate) fn send(&self, env: &mut Env, to: NodeId, message: ControlMessage) {
        if self.is_connected(to) {
            env.traffic.messages_out += 1;
            let (boot, cluster, wall) = (env.identity.boot, env.cluster_id, env.now.wall);
            env.emit(ControlEffect::Send(to, Said { boot, cluster, wall, message }.encode()));
        }
    }

    pub(crate) fn push(&self, env: &mut Env, to: NodeId, push: Push) {
        self.send(env, to, ControlMessage::Push(Box::new(push)));
    }

    pub(crate) fn broadcast(&self, env: &mut Env, push: &Push) {
        for id in self.connected() {
            self.push(env, id, push.clone());
        }
    }

    /// Decodes a message, and checks that it is from the peer's current process in this cluster.
    pub(crate) fn receive(&mut self, env: &mut Env, from: NodeId, bytes: Bytes) -> Option<Said> {
        let peer = self.map.get_mut(&from)?;
        let name = peer.record.descriptor.name.as_str();
        let said = Said::decode(bytes).map_err(|error| {
            env.refuse(name, &format!("cannot decode its control message: {error}"));
        });
        // A message of an earlier process may still be in flight, and must not speak for the current one.
        let Some(said) = said.ok().filter(|said| said.boot == peer.record.boot) else {
            env.traffic.messages_refused += 1;
            return None;
        };
        if let Err(rejection) = check_cluster_id(env, said.cluster) {
            env.refuse(name, &rejection.sentence);
            self.disconnect(env, from, &rejection);
            return None;
        }
        env.traffic.messages_in += 1;
        let at = env.now.mono;
        (peer.last_message, peer.clock) = (Some(at), Some(PeerClock { wall: said.wall, at }));
        peer.presumed_dead = false;
        Some(said)
    }

    /// Checks that a peer is alive on behalf of the process `by`. Sends a challenge if none is open.
    pub(crate) fn challenge(&mut self, env: &mut Env, id: NodeId, by: Boot) -> Liveness {
        let now = env.now.mono;
        match self.get(id).and_then(|peer| peer.challenge) {
            Some(challenge) if !challenge.answered => Liveness::AskedSince(challenge.since),
            Some(challenge) if challenge.by == by => Liveness::Proven,
            Some(_) | None => {
                self.set_challenge(id, Some(Challenge { since: now, by, answered: false }));
                self.send(env, id, ControlMessage::Challenge(by));
                Liveness::AskedSince(now)
            }
        }
    }

    pub(crate) fn set_challenge(&mut self, id: NodeId, challenge: Option<Challenge>) {
        self.map.entry(id).and_modify(|peer| peer.challenge = challenge);
    }

    pub(crate) fn on_challenge_answered(&mut self, from: NodeId, by: Boot) {
        if let Some(challenge) = self.map.get_mut(&from).and_then(|peer| peer.challenge.as_mut()) {
            challenge.answered |= challenge.by == by;
        }
    }

    pub(crate) fn set_silent(&mut self, id: NodeId, silent: bool) {
        self.map.entry(id).and_modify(|peer| peer.silent = silent);
    }

    pub(crate) fn set_features(&mut self, id: NodeId, features: PeerFeatures) {
        self.map.entry(id).and_modify(|peer| peer.features = features);
    }

    /// Records a peer's commit number, and whether it has now checked our mark of it.
    pub(crate) fn on_commit(
        &mut self,
        id: NodeId,
        number: CommitNumber,
        recalled: bool,
    ) -> Option<&Peer> {
        let peer = self.map.get_mut(&id)?;
        peer.announced = peer.announced.max(number);
        peer.recalled |= recalled;
        Some(peer)
    }

    pub(crate) fn on_datagram(&mut self, from: NodeId, now: Mono) {
        self.map.entry(from).and_modify(|peer| peer.last_datagram = Some(now));
    }

    /// Returns whether a failed dial makes the peer a suspect. It does so once per disconnection.
    pub(crate) fn suspect(&mut self, env: &Env, id: NodeId) -> bool {
        let Some(peer) = self.map.get_mut(&id) else { return false };
        // A failed dial is evidence only against a peer that had a stream and has lost it, and whose datagrams have
        // stopped.
        let gossips = peer.last_datagram.is_some_and(|at| env.is_within(at, DATAGRAM_FRESH_MICROS));
        let was_lost = !peer.is_connected() && peer.disconnected_at.is_some() && !gossips;
        let is_new = was_lost && !peer.suspected && peer.gossip_state() == MemberState::Alive;
        peer.suspected |= is_new;
        is_new
    }

    /// Records a peer's gossip state. Challenges the peer if it is declared dead but has a stream.
    pub(crate) fn observe(&mut self, env: &mut Env, id: NodeId, seen: GossipState) {
        let Some(peer) = self.map.get_mut(&id) else { return };
        let since = peer.sight.filter(|old| old.state == seen.state).unwrap_or(seen).since;
        peer.sight = Some(GossipState { since, ..seen });
        // Gossip can be wrong about a connected peer, because only its datagrams may be lost. The peer counts as dead
        // only if its stream has also been silent since that verdict, for `PROBE_MICROS`.
        let has_spoken = peer.last_message.is_some_and(|at| at > since);
        if seen.state == MemberState::Alive {
            peer.presumed_dead = false;
        } else if seen.state == MemberState::Down && peer.is_connected() && !has_spoken {
            peer.presumed_dead = !env.is_within(since, PROBE_MICROS);
            self.send(env, id, ControlMessage::Challenge(env.identity.boot));
        }
    }

    /// Tells the workers whose reachability has changed.
    pub(crate) fn publish_reachability(&mut self, env: &mut Env) {
        for (&id, peer) in &mut self.map {
            let reach = peer.reach();
            let before = std::mem::replace(&mut peer.published_reach, reach);
            if reach != before {
                env.emit(ControlEffect::Reachability(id, reach));
                self.liveness_changed |= reach.answers() != before.answers();
            }
        }
    }

    /// If the table is full, forgets a disconnected node that gossip does not consider alive.
    fn make_room(&mut self, id: NodeId) -> bool {
        if self.map.contains_key(&id) || self.map.len() < PEERS_MAX {
            return true;
        }
        let is_down = |peer: &Peer| peer.sight.is_none_or(|seen| seen.state == MemberState::Down);
        let victim =
            self.iter().find(|(_, peer)| !peer.is_connected() && is_down(peer)).map(|(id, _)| id);
        victim.is_some_and(|victim| self.map.remove(&victim).is_some())
    }
}

/// Rejects a peer whose cluster ID differs from this node's.
pub(crate) fn check_cluster_id(env: &Env, theirs: Option<ClusterId>) -> Result<(), Rejection> {
    let Some((theirs, ours)) = theirs.zip(env.cluster_id).filter(|(a, b)| a != b) else {
        return Ok(());
    };
    Err(RejectionCode::Stranger.with(format!("its cluster ID is {theirs}, but this one is {ours}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::tests::fixtures;

    #[test]
    fn a_step_of_our_own_clock_shows_at_once() {
        let clock = PeerClock { wall: Wall(1_000_000), at: Mono(0) };
        let later = Mono(0).after_millis(500);
        assert_eq!(clock.ahead_ms(later, Wall(1_000_500)), 0);
        assert_eq!(clock.ahead_ms(later, Wall(900_500)), 100_000);
        assert!(clock.ahead_ms(Mono(u64::MAX), Wall(u64::MAX)) <= 0);
    }

    #[test]
    fn a_peer_is_only_heard_if_datagrams_outlast_its_stream() {
        let (mut peers, id) = (fixtures::peers(), NodeId(2));
        let at = |seconds: u64| Mono(seconds * 1_000_000);
        let is_heard = |peers: &Peers, seconds| peers.get(id).unwrap().is_only_heard(at(seconds));
        peers.on_datagram(id, at(9));
        assert!(!is_heard(&peers, 9), "it is connected");
        let conns = peers.get(id).unwrap().conns.clone();
        conns.into_iter().for_each(|conn| peers.on_broken(conn, at(10)));
        peers.on_datagram(id, at(11));
        assert!(!is_heard(&peers, 12), "that datagram may have been in flight");
        peers.on_datagram(id, at(13));
        assert!(is_heard(&peers, 14) && !is_heard(&peers, 50));
    }

    #[test]
    fn only_an_answer_to_the_open_challenge_proves_liveness() {
        let (env, mut peers, id) = (&mut fixtures::env(), fixtures::peers(), NodeId(2));
        let asked = peers.challenge(env, id, Boot(8));
        peers.on_challenge_answered(id, Boot(7));
        assert_eq!(peers.challenge(env, id, Boot(8)), asked);
        peers.on_challenge_answered(id, Boot(8));
        assert_eq!(peers.challenge(env, id, Boot(8)), Liveness::Proven);
        assert_eq!(peers.challenge(env, id, Boot(9)), asked);
    }
}
