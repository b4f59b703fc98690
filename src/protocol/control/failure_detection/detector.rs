//! Drives SWIM: datagrams, announcements, and rejoining after this node was declared dead.
//!
//! A broken stream that cannot be reopened counts as a lost ping. The peer becomes a suspect at
//! once, so a killed process is detected in bounded time whatever the order of probes. A peer that
//! has lost only its streams refutes the suspicion over gossip.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use coterie_base::{ColdSort as _, Mono, NodeId};
use rand::RngExt;

use super::link_check::LinkCheck;
use super::swim::{DatagramHeader, Sighting, Swim, Wish};
use super::views::Views;
use crate::control::connections::peers::{GossipState, Peer, Peers};
use crate::control::env::{Env, Timer};
use crate::control::interface::ControlEffect;
use crate::control::wire::gossip_id::{GossipId, SwimTimer};
use crate::control::wire::messages::{Digests, MemberState, NodeView, PeerRecord, Sight};

/// A node announces itself after this interval, plus a random part of the spread.
pub(crate) const ANNOUNCE_EVERY_MS: u64 = 4500;
pub(crate) const ANNOUNCE_SPREAD_MS: u64 = 1000;
/// An announcement goes to this many dead or unknown nodes, and to as many live ones.
pub(crate) const ANNOUNCE_TO: usize = 3;
/// The delay before a rejoin. It doubles up to [`REJOIN_MAX_MS`].
const REJOIN_MS: u64 = 200;
const REJOIN_MAX_MS: u64 = 6400;
/// The backoff is reset after this long without a rejoin.
const REJOIN_RESET_MICROS: u64 = 30_000_000;
const REJOIN_ANNOUNCE_TO: usize = 8;

pub(crate) struct FailureDetector {
    pub(crate) link_check: LinkCheck,
    swim: Swim,
    views: Views,
    rejoin_scheduled: bool,
    rejoin_attempts: u32,
    last_rejoin: Option<Mono>,
}

impl FailureDetector {
    pub(crate) fn new(env: &mut Env) -> Self {
        let me = GossipId::of_start(&env.identity, env.config.internal);
        let swim = Swim::new(me, env.rng.random());
        let views = Views::new(me.id, env.identity.generation);
        Self {
            link_check: LinkCheck::default(),
            swim,
            views,
            rejoin_scheduled: false,
            rejoin_attempts: 0,
            last_rejoin: None,
        }
    }

    pub(crate) fn swim(&self) -> &Swim {
        &self.swim
    }

    pub(crate) fn views(&self) -> &Views {
        &self.views
    }

    pub(crate) fn on_views(&mut self, peers: &Peers, views: Vec<NodeView>, now: Mono) {
        for view in views {
            let is_known = peers.get(view.version.observer).is_some();
            self.views.hear(view, is_known, now);
        }
    }

    /// If the digests match, the stored view of the peer is current.
    pub(crate) fn on_digests(&mut self, from: NodeId, theirs: Digests, now: Mono) {
        if self.views.digest() == theirs.views {
            self.views.confirm(from, now);
        }
    }

    pub(crate) fn set_cluster_size(&mut self, nodes: usize) {
        self.swim.tune(u32::try_from(nodes).unwrap_or(u32::MAX));
    }

    pub(crate) fn on_timer(&mut self, timer: SwimTimer) {
        self.swim.timer(timer);
    }

    pub(crate) fn leave(&mut self) {
        self.swim.leave();
    }

    pub(crate) fn on_connected(&mut self, record: &PeerRecord, epoch: u64) {
        let who = gossip_id(record, epoch);
        self.swim.tell(who, 0, MemberState::Alive);
        self.swim.announce(who);
    }

    pub(crate) fn on_datagram(
        &mut self,
        env: &mut Env,
        peers: &mut Peers,
        from: SocketAddr,
        bytes: Bytes,
    ) {
        env.traffic.datagrams_in += 1;
        env.traffic.datagram_bytes_in += bytes.len() as u64;
        match open_datagram(env, bytes) {
            Err(why) => {
                env.traffic.datagrams_refused += 1;
                env.refuse(&from.to_string(), &why);
            }
            // Some node must have accepted the process's hello. This keeps copies of a disk out.
            Ok((header, _)) if peers.process(header.from) != Some(header.boot) => {
                env.traffic.datagrams_unmet += 1;
            }
            Ok((header, payload)) => {
                peers.on_datagram(header.from, env.now.mono);
                self.swim.datagram(&payload);
                self.end_forgotten_suspicion(env, peers, header.from);
            }
        }
    }

    /// A rumour is repeated only a few times, so a suspect that was cut off may never hear it. If its accuser
    /// has reconnected or rejoined, no timer ends the suspicion either. A datagram then refutes it.
    fn end_forgotten_suspicion(&mut self, env: &Env, peers: &mut Peers, from: NodeId) {
        let sight = peers.get(from).and_then(|peer| peer.sight);
        if let Some(GossipState { state: MemberState::Suspect, since, .. }) = sight
            && !env.is_within(since, 2 * micros(self.swim.suspicion()))
            && let Some(Sighting { who, incarnation, state: MemberState::Suspect }) =
                self.find(from)
        {
            // In SWIM, only a higher incarnation overrides a suspicion.
            self.swim.tell(who, incarnation.saturating_add(1), MemberState::Alive);
            peers.mark_liveness_changed();
        }
    }

    /// Turns the output of SWIM into effects and timers.
    pub(crate) fn flush(&mut self, env: &mut Env, peers: &mut Peers) {
        for wish in self.swim.wishes() {
            match wish {
                Wish::Send(to, payload) => {
                    let datagram = own_header(env).wrap(&payload);
                    env.traffic.datagrams_out += 1;
                    env.traffic.datagram_bytes_out += datagram.len() as u64;
                    env.emit(ControlEffect::SendDatagram(to.addr, datagram));
                }
                Wish::Schedule(after, timer) => env.arm(micros(after), Timer::Swim(timer)),
                Wish::Changed => {
                    peers.mark_liveness_changed();
                    peers.mark_addresses_changed();
                }
                Wish::Dead => self.schedule_rejoin(env),
            }
        }
    }

    /// Announces this node to a few peers, the dead and unknown ones first.
    pub(crate) fn announce(&mut self, env: &mut Env, peers: &Peers) {
        env.arm_jittered(ANNOUNCE_EVERY_MS, ANNOUNCE_SPREAD_MS, Timer::Announce);
        let is_up =
            |peer: &Peer| matches!(peer.gossip_state(), MemberState::Alive | MemberState::Suspect);
        self.announce_to(env, peers, |peer| !is_up(peer), ANNOUNCE_TO);
        self.announce_to(env, peers, is_up, ANNOUNCE_TO);
    }

    fn announce_to(
        &mut self,
        env: &mut Env,
        peers: &Peers,
        is_eligible: impl Fn(&Peer) -> bool,
        count: usize,
    ) {
        let mut group: Vec<&Peer> =
            peers.iter().map(|(_, peer)| peer).filter(|peer| is_eligible(peer)).collect();
        for _ in 0..count.min(group.len()) {
            let peer = group.swap_remove(env.rng.random_range(0..group.len()));
            // An announcement reaches a node even if the epoch is wrong.
            self.swim.announce(gossip_id(&peer.record, peer.sight.map_or(0, |seen| seen.epoch)));
        }
    }

    fn schedule_rejoin(&mut self, env: &mut Env) {
        if self.rejoin_scheduled || env.conditions().draining {
            return;
        }
        if self.last_rejoin.is_some_and(|at| env.now.mono.micros_since(at) > REJOIN_RESET_MICROS) {
            self.rejoin_attempts = 0;
        }
        let wait = REJOIN_MAX_MS.min(REJOIN_MS << self.rejoin_attempts.min(16));
        self.rejoin_scheduled = true;
        self.rejoin_attempts += 1;
        env.arm_jittered(wait, wait / 2, Timer::Rejoin);
    }

    pub(crate) fn rejoin(&mut self, env: &mut Env, peers: &Peers) {
        (self.rejoin_scheduled, self.last_rejoin) = (false, Some(env.now.mono));
        env.traffic.rejoins += 1;
        self.swim.rejoin(self.views.epoch_of(env.identity.id));
        self.announce_to(env, peers, |_| true, REJOIN_ANNOUNCE_TO);
    }

    pub(crate) fn on_dial_failed(&mut self, env: &mut Env, peers: &mut Peers, address: SocketAddr) {
        for id in peers.at(address) {
            if peers.suspect(env, id)
                && let Some(Sighting { who, incarnation, .. }) = self.find(id)
            {
                self.swim.tell(who, incarnation, MemberState::Suspect);
                env.arm(micros(self.swim.suspicion()), Timer::SuspicionEnds(who, incarnation));
                peers.mark_liveness_changed();
            }
        }
    }

    /// Declares a suspect dead unless it has refuted the suspicion or reconnected.
    pub(crate) fn on_suspicion_end(&mut self, peers: &mut Peers, who: GossipId, incarnation: u16) {
        let unrefuted = Sighting { who, incarnation, state: MemberState::Suspect };
        if self.find(who.id) == Some(unrefuted) && peers.get(who.id).is_some_and(Peer::is_suspected)
        {
            self.swim.tell(who, incarnation, MemberState::Down);
            peers.mark_liveness_changed();
        }
    }

    /// Copies all gossip states to the peers, if any may have changed. The notifications of SWIM
    /// are not enough, because they omit suspicions and new identities.
    pub(crate) fn update_peers(&mut self, env: &mut Env, peers: &mut Peers) {
        if !peers.take_liveness_changed() {
            return;
        }
        let observe = |Sighting { who: GossipId { id, epoch, .. }, state, incarnation }| {
            peers.observe(env, id, GossipState { state, incarnation, epoch, since: env.now.mono });
            Sight { id, state, incarnation, epoch, reachable: peers.is_reachable(id) }
        };
        let mut sights: Vec<Sight> = self.swim.members().into_iter().map(observe).collect();
        for (id, _) in peers.iter().filter(|(_, peer)| peer.sight.is_none()) {
            let state = MemberState::Unknown;
            sights.push(Sight { id, state, incarnation: 0, epoch: 0, reachable: false });
        }
        sights.cold_sort_by_key(|sight| sight.id);
        self.views.see(sights);
    }

    fn find(&self, id: NodeId) -> Option<Sighting> {
        self.swim.members().into_iter().find(|sighting| sighting.who.id == id)
    }
}

fn gossip_id(record: &PeerRecord, epoch: u64) -> GossipId {
    GossipId { id: record.descriptor.id, epoch, boot: record.boot, addr: record.internal }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

fn own_header(env: &Env) -> DatagramHeader {
    DatagramHeader::new(
        &env.config.cluster_name,
        env.cluster_id,
        env.identity.id,
        env.identity.boot,
    )
}

/// Splits a datagram of this cluster into its header and payload, or says why it is refused.
fn open_datagram(env: &Env, bytes: Bytes) -> Result<(DatagramHeader, Bytes), String> {
    let (header, payload) = DatagramHeader::unwrap(bytes)
        .map_err(|error| format!("cannot decode its datagram: {error}"))?;
    let mine = own_header(env);
    let other_id = header.cluster != 0 && mine.cluster != 0 && header.cluster != mine.cluster;
    if header.cluster_name != mine.cluster_name || other_id {
        let why = "its datagrams belong to another cluster (different cluster.name or cluster ID)";
        return Err(why.to_owned());
    }
    Ok((header, payload))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::interface::ConnId;
    use crate::control::tests::fixtures;

    #[test]
    fn a_failed_dial_makes_a_peer_suspect_only_after_its_stream_broke() {
        let (env, peers, peer) =
            (&mut fixtures::env(), &mut fixtures::peers(), fixtures::record(2));
        let mut detector = FailureDetector::new(env);
        detector.on_connected(&peer, 1);
        for expected in [MemberState::Alive, MemberState::Suspect] {
            detector.update_peers(env, peers);
            detector.on_dial_failed(env, peers, peer.internal);
            assert_eq!(detector.find(NodeId(2)).unwrap().state, expected);
            peers.on_broken(ConnId(2), env.now.mono);
        }
    }
}
