//! Dispatches hellos, rejections and control messages.

use std::net::SocketAddr;

use bytes::Bytes;
use coterie_base::{Boot, CommitNumber, NodeId, NodeName, Wall};
use rand::RngExt;

use super::Control;
use crate::control::admission::handshake::{
    check_cluster, check_identity, evict_fenced, read_hello, reject_foreign,
};
use crate::control::admission::log_pages::{Fetch, page_of};
use crate::control::bootstrap::Adoption;
use crate::control::clock_probes::sent_at;
use crate::control::env::Timer;
use crate::control::interface::{ConnId, ControlEffect};
use crate::control::membership::changes::ChangeContext;
use crate::control::membership::coordinator::Coordinator;
use crate::control::membership::exchange::{EXCHANGE_EVERY_MS, EXCHANGE_SPREAD_MS, Sections};
use crate::control::recovery::fencing::{Rejecter, concerns_other_predecessor};
use crate::control::rejection::{Detail, Rejection, RejectionCode};
use crate::control::upgrade::PROBE;
use crate::control::wire::messages::{ControlMessage, Hello, Push};

impl Control {
    pub(super) fn on_hello(&mut self, conn: ConnId, from: SocketAddr, bytes: Bytes) {
        self.peers.mark_addresses_changed();
        let Some(hello) = read_hello(&mut self.env, &mut self.peers, conn, from, bytes) else {
            return;
        };
        let Err(rejection) = self.accept(conn, &hello) else {
            return self.on_connected(conn, &hello);
        };
        // Dialling oneself, a retry and the first notice of the feature level are routine, and worth no warning.
        let is_expected = matches!(rejection.code, RejectionCode::Itself | RejectionCode::Later)
            || (rejection.code == RejectionCode::Stranger
                && self.upgrade.is_first_notice(&self.env, &hello, &rejection));
        if !is_expected {
            let source = format!("{} at {}", hello.record.descriptor.name, hello.record.internal);
            self.env.refuse(&source, &rejection.sentence);
        }
        self.peers.reject(&mut self.env, conn, &rejection);
    }

    fn accept(&mut self, conn: ConnId, hello: &Hello) -> Result<(), Rejection> {
        let Self { env, peers, topology, .. } = self;
        let dialled = peers.dialled(conn);
        if let Some(address) = dialled {
            self.discovery.on_answer(address, &hello.record);
        }
        // This precedes the checks: even a rejected hello can show that a cluster exists, which blocks a bootstrap.
        if let Some(survey) = self.discovery.survey(env) {
            survey.on_hello(env, dialled, hello);
        }
        check_cluster(env, hello)?;
        self.recovery.past.check_peer(env, hello.record.descriptor.id)?;
        if dialled.is_none() {
            self.discovery.check_caller(env, peers, hello)?;
        }
        check_identity(env, peers, topology.cluster(), &hello.record)?;
        if self.upgrade.is_older(hello.requirement) {
            self.on_older_node(hello.record.internal);
        }
        let Self { env, peers, topology, .. } = self;
        // This follows the identity checks, because it can raise the level for good. A stranger must not cause that.
        self.upgrade.check_hello(env, topology.cluster(), hello)?;
        peers.accept(conn, hello, env.now.mono)
    }

    fn on_connected(&mut self, conn: ConnId, hello: &Hello) {
        let Self { env, peers, .. } = self;
        let (record, id) = (&hello.record, hello.record.descriptor.id);
        // The first peer ends the wait for the seeds. Stored addresses that are not in use by now are learned again.
        self.discovery.drop_stored_addresses(env);
        self.discovery.save_later(record.descriptor.name.clone());
        self.recovery.fencing.on_connected(record.internal);
        env.emit(ControlEffect::Accept(conn, id));
        self.bootstrap.on_connected(env, &record.descriptor);
        self.upgrade.announce(env, peers, id);
        self.recovery.rollback.send_mark(env, peers, id);
        let greeting = self.sections().greeting(id, hello.cluster);
        self.peers.push(&mut self.env, id, greeting);
        self.detector.on_connected(record, hello.epoch);
        self.refresh_view();
    }

    pub(super) fn on_rejected(&mut self, conn: ConnId, reason: &str) {
        let Self { env, peers, topology, .. } = self;
        let address = peers.take_dialled(conn);
        let by = address.map_or("a peer".to_owned(), |address| address.to_string());
        let Some(rejection) = Rejection::parse(reason) else {
            return env.refuse(&by, "it rejected this node for an unknown reason");
        };
        if let Some(seed) = address
            && let Some(survey) = self.discovery.survey(env)
        {
            survey.on_rejection(env, seed, &rejection);
        }
        let is_older = match rejection.detail {
            Some(Detail::Level { requirement, .. }) => self.upgrade.is_older(Some(requirement)),
            Some(Detail::NoLevel) => true,
            Some(Detail::Predecessor(_)) | None => false,
        };
        if let Some(address) = address.filter(|_| is_older) {
            return self.on_older_node(address);
        }
        if self.upgrade.on_rejection(env, topology.cluster(), rejection.detail, address.is_some()) {
            return;
        }
        match (rejection.code, address) {
            (RejectionCode::Itself, Some(address)) => {
                self.discovery.on_dialled_self(env, peers, address);
            }
            (RejectionCode::Itself, None) => {}
            // The peer may be checking whether this node's predecessor runs, so the claim of its name waits. A check on
            // another node ID says nothing about that predecessor.
            (RejectionCode::Later, _) if concerns_other_predecessor(topology, &rejection) => {}
            (RejectionCode::Later, _) => self.admissions.defer(env.now.mono),
            (RejectionCode::Stranger, _) => {
                env.refuse(&by, &format!("it rejected this node: {}", rejection.sentence));
            }
            // Only a peer that this node has dialled can make it stop. Otherwise anyone who reaches the port could.
            (_, None) => env.refuse(&by, "it connected only to reject this node"),
            (_, Some(address)) => {
                peers.on_broken(conn, env.now.mono);
                self.on_identity_rejected(address, rejection);
            }
        }
    }

    pub(super) fn on_dial_failed(&mut self, address: SocketAddr) {
        let Self { env, peers, .. } = self;
        self.detector.on_dial_failed(env, peers, address);
        if let Some(survey) = self.discovery.survey(env)
            && survey.on_dial_failed(address)
        {
            // The bootstrap may have waited for this seed. A failed dial is routine, so only a change makes it
            // reconcile.
            peers.mark_addresses_changed();
        }
    }

    fn on_identity_rejected(&mut self, by: SocketAddr, rejection: Rejection) {
        let Self { env, peers, topology, .. } = self;
        let by = Rejecter::assess(
            by,
            peers,
            topology,
            &self.discovery,
            self.recovery.rollback.marks(),
            &self.recovery.fencing,
        );
        if let Some(why) = self.recovery.fencing.on_rejection(env, topology, by, rejection) {
            self.admissions.on_name_taken(env, why);
        }
    }

    pub(super) fn on_message(&mut self, from: NodeId, bytes: Bytes) {
        let Self { env, peers, topology, .. } = self;
        let Some(said) = peers.receive(env, from, bytes) else { return };
        if said.cluster.is_some() {
            self.bootstrap.init.on_joined(from);
        }
        match said.message {
            ControlMessage::Remember(mark) => {
                if let Some(evidence) = self.recovery.rollback.on_mark(env, peers, from, mark) {
                    // The finding is stored before the new node ID, so that the restart cannot lose it.
                    if evidence.is_late {
                        self.recovery.late.record(env);
                    }
                    self.recovery.fencing.restart_with_new_id(env, topology, &evidence.text);
                }
            }
            // The peer has checked our mark of it, so the commit numbers that it has announced count from now on.
            ControlMessage::Recalled => {
                self.recovery.rollback.on_commit(peers, from, CommitNumber(0), true);
            }
            ControlMessage::Challenge(by) => self.on_challenge(from, said.boot, by),
            // This value answers no challenge. It asks for this node's feature levels.
            ControlMessage::Alive(PROBE) => self.upgrade.announce(env, peers, from),
            ControlMessage::Alive(by) => self.on_alive(from, by, said.wall, None),
            ControlMessage::ClusterTime(by, time) => self.on_alive(from, by, said.wall, Some(time)),
            ControlMessage::Digest(theirs) => {
                self.detector.on_digests(from, theirs, env.now.mono);
                let answer = self.sections().answer_digests(theirs);
                self.peers.push(&mut self.env, from, answer);
            }
            ControlMessage::Push(push) => self.on_push(from, *push),
            ControlMessage::Claim(claim) => {
                // If the proposer's log is ahead, an exchange fetches the missing admissions.
                if topology.cluster().is_some_and(|it| claim.admission.number > it.next_number()) {
                    self.send_digests(&[from]);
                }
                self.admissions.on_claim(&mut self.env, &self.peers, &self.topology, from, &claim);
            }
            ControlMessage::Verdict(verdict) => {
                self.admissions.on_verdict(env, peers, topology, from, *verdict);
            }
            ControlMessage::WantLog(number) => {
                if let Some(cluster) = topology.cluster() {
                    peers.send(env, from, page_of(cluster, number));
                }
            }
            ControlMessage::LogPage { entries, length } => {
                if let Some(cluster) = topology.cluster() {
                    let fetch = self.log_pages.on_page(cluster, entries, length);
                    self.fetch_log(from, fetch);
                }
            }
            ControlMessage::Features(announcement) => {
                let (cluster, is_new) = (topology.cluster(), said.cluster.is_none());
                self.upgrade.on_announcement(env, peers, cluster, from, announcement, is_new);
            }
        }
    }

    fn on_challenge(&mut self, from: NodeId, process: Boot, by: Boot) {
        let wants_time = sent_at(process, by).is_some();
        let time = self.clocks.cluster_time(self.env.now).filter(|_| wants_time);
        let answer =
            time.map_or(ControlMessage::Alive(by), |time| ControlMessage::ClusterTime(by, time));
        self.peers.send(&mut self.env, from, answer);
    }

    fn on_alive(&mut self, from: NodeId, by: Boot, wall: Wall, cluster_time: Option<Wall>) {
        self.peers.on_challenge_answered(from, by);
        if let Some(sent) = sent_at(self.env.identity.boot, by) {
            self.clocks.probes.on_answer(from, sent, self.env.now.mono, wall, cluster_time);
        }
    }

    /// Runs the periodic work, and starts an exchange with a random peer.
    pub(super) fn on_exchange_timer(&mut self) {
        let Self { env, peers, topology, admissions, planner, .. } = self;
        let reports = &mut self.membership.reports;
        env.arm_jittered(EXCHANGE_EVERY_MS, EXCHANGE_SPREAD_MS, Timer::Exchange);
        // SWIM does not report every change.
        peers.mark_liveness_changed();
        peers.mark_addresses_changed();
        if let Some(cluster) = topology.cluster() {
            evict_fenced(env, peers, cluster);
        }
        self.recovery.rollback.resend_marks(env, peers);
        let time = self.clocks.cluster_time(env.now);
        let cx = &mut ChangeContext { env, peers, topology, admissions, planner, reports };
        let may_act = Coordinator::is_this_node(cx) && !self.membership.commands.is_running();
        self.membership.coordinator.tick(cx, may_act);
        self.membership.healer.tick(cx, may_act, time);
        admissions.resolve_held_version(env, topology);
        admissions.resolve_healing_vote(env, peers, topology);
        let connected = peers.connected();
        if !connected.is_empty() {
            let chosen = connected[env.rng.random_range(0..connected.len())];
            self.detector.link_check.on_exchange(env, peers, chosen);
            self.send_digests(&[chosen]);
            self.upgrade.probe(&mut self.env, &self.peers, chosen);
        }
    }

    pub(super) fn send_digests(&mut self, to: &[NodeId]) {
        let digests = self.sections().digests();
        for id in to {
            self.peers.send(&mut self.env, *id, ControlMessage::Digest(digests));
        }
    }

    /// Hands each section of a peer's state to its owner, and replies with what the peer lacks.
    fn on_push(&mut self, from: NodeId, mut push: Push) {
        let Some(peer) = self.peers.get(from) else { return };
        let (name, address) = (peer.record.descriptor.name.clone(), peer.record.internal);
        // The bootstrap record comes first, so that no other section is taken from a peer of another cluster.
        if let Some(record) = push.bootstrapped.take() {
            let Self { env, peers, recovery, .. } = self;
            if let Err(rejection) =
                recovery.past.check_cluster(env, &recovery.consent, from, &record)
            {
                // A peer that stayed connected would be admitted, and would stall that cluster's ring.
                env.refuse(name.as_str(), &rejection.sentence);
                return peers.evict(env, from, &rejection);
            }
            let known = self.topology.cluster();
            match self.bootstrap.on_record(&mut self.env, known, record, from, &name) {
                Adoption::Ignore => {}
                Adoption::Store(cluster) => self.store_cluster(cluster),
                Adoption::Foreign(my_id) => {
                    return self.on_foreign_peer(from, &name, address, my_id);
                }
            }
        }
        for record in push.records.take().into_iter().flatten() {
            if self.discovery.on_record(&self.env, &mut self.peers, self.topology.cluster(), record)
            {
                self.refresh_view();
            }
        }
        let Self { env, peers, topology, .. } = self;
        for promise in push.promises.take().into_iter().flatten() {
            self.bootstrap.on_promise(env, promise);
        }
        self.detector.on_views(peers, std::mem::take(&mut push.views), env.now.mono);
        if let Some(theirs) = push.digests {
            self.detector.on_digests(from, theirs, env.now.mono);
        }
        if let Some((log, cluster)) = push.admissions.take().zip(topology.cluster()) {
            let is_behind = log.last().is_some_and(|last| last.number >= cluster.next_number());
            if is_behind && !push.tables.is_empty() {
                // By this node's older log, a member that has returned counts as removed, and a change would not wait
                // for it. A later exchange brings the versions again, once the newer log is durable.
                push.tables.clear();
                push.placements.clear();
            }
            let fetch = self.log_pages.on_push(cluster, log);
            self.fetch_log(from, fetch);
        }
        let ring = self.topology.on_push(&mut self.env, &push, &name);
        if let Some(answer) = self.sections().answer_push(&push, ring) {
            self.peers.push(&mut self.env, from, answer);
        }
    }

    fn fetch_log(&mut self, from: NodeId, fetch: Fetch) {
        let Self { env, peers, topology, .. } = self;
        let Some((peer, cluster)) = peers.get(from).zip(topology.cluster()) else { return };
        match fetch {
            Fetch::From(number) => peers.send(env, from, ControlMessage::WantLog(number)),
            Fetch::Learn(log) => {
                self.admissions.on_log(env, cluster, log, &peer.record.descriptor.name);
            }
            Fetch::Ignore => {}
        }
    }

    /// A peer's cluster was bootstrapped with other node IDs. Each side rejects the other, and a
    /// majority decides which is the stranger.
    fn on_foreign_peer(
        &mut self,
        id: NodeId,
        name: &NodeName,
        address: SocketAddr,
        my_id: Option<NodeId>,
    ) {
        self.env.refuse(name.as_str(), "its cluster was bootstrapped with other node IDs");
        self.env.strangers.on_namesake(self.env.now.mono, address);
        let known = self.topology.cluster().and_then(|cluster| cluster.ids.get(name).copied());
        self.peers.evict(&mut self.env, id, &reject_foreign(name, known));
        self.refresh_view();
        self.on_identity_rejected(address, reject_foreign(&self.env.identity.name, my_id));
    }

    fn sections(&self) -> Sections<'_> {
        let (own_record, promises) = (self.env.own_record(), self.bootstrap.promises());
        let Self { peers, topology, detector, .. } = self;
        Sections { own_record, promises, peers, topology, views: detector.views() }
    }
}
