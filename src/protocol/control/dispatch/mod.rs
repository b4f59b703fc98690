//! [`Control`] composes the components. Each step does the following, in order:
//!
//! 1. It runs the timers that are due.
//! 2. It routes the input to the component that owns it.
//! 3. It *reconciles*: every component acts on the resulting state. A routine input skips this, and pacing defers it.
//!
//! `control.rs` defines the shared terms, such as voter, fenced, mark and confirmed. A *claimant* is a node that waits
//! to replace the node ID of its name. The *floor* is the oldest feature level at which this build serves.
//! A *note* is a write to disk that is batched, and that nothing waits for.

mod bootstrap;
mod changes;
mod healing;
mod level_floor;
mod queries;
mod recovery;
mod restore;
mod streams;

use coterie_base::Now;

use super::admission::log_pages::LogPages;
use super::admission::proposer::Admissions;
use super::bootstrap::Bootstrap;
use super::clocks::Clocks;
use super::connections::discovery::Discovery;
use super::connections::peers::Peers;
use super::env::{Env, Timer};
use super::failure_detection::detector::FailureDetector;
use super::interface::{ControlEffect, ControlInput};
use super::membership::Membership;
use super::pacing::{Pacing, Urgency};
use super::recovery::Recovery;
use super::topology::planner::Planner;
use super::topology::state::Topology;
use super::topology::view::{LocalState, ViewPublisher};
use super::upgrade::Upgrade;
use crate::step::Conditions;

/// The control core of one node.
pub struct Control {
    pub(super) env: Env,
    pub(super) peers: Peers,
    pub(super) topology: Topology,
    pub(super) upgrade: Upgrade,
    discovery: Discovery,
    detector: FailureDetector,
    clocks: Clocks,
    bootstrap: Bootstrap,
    pub(super) admissions: Admissions,
    recovery: Recovery,
    planner: Planner,
    membership: Membership,
    log_pages: LogPages,
    view: ViewPublisher,
    pacing: Pacing,
}

impl Control {
    /// Handles an input, and appends its effects to `out` in order.
    pub fn step(&mut self, now: Now, input: ControlInput, out: &mut Vec<ControlEffect>) {
        if !self.accepts(&input) {
            return;
        }
        if self.env.begin_step(now) {
            self.start();
        }
        self.clocks.watch_local_clock(now);
        // A timer other than SWIM's makes the step urgent, because it may be the one that ends a deferral.
        let urgency = if self.run_timers() { Urgency::of(&input) } else { Urgency::Now };
        let is_routine = urgency == Urgency::Routine && !self.clocks.is_due(now);
        self.on_input(input);
        self.detector.flush(&mut self.env, &mut self.peers);
        if (is_routine && !self.peers.has_changes())
            || (urgency != Urgency::Now && self.pacing.defers(&mut self.env))
        {
            self.schedule_notes();
        } else if !self.env.is_stopped() {
            self.reconcile();
            self.pacing.on_reconciled(now.mono, self.peers.count());
        }
        self.env.end_step(out);
    }

    /// A node that is about to restart only waits for its last write. It must not act under its old node ID again.
    fn accepts(&self, input: &ControlInput) -> bool {
        !self.env.is_stopped()
            && (!self.recovery.fencing.is_restarting()
                || matches!(input, ControlInput::Persisted(_)))
    }

    fn start(&mut self) {
        self.discovery.start(&self.env, &mut self.peers);
        if self.upgrade.is_below_floor() {
            self.start_below_floor();
        } else {
            self.start_components();
        }
    }

    fn start_components(&mut self) {
        // The start is stored first, because rollback detection compares peers' marks with where recovery ended.
        self.recovery.rollback.start(&mut self.env);
        self.recovery.expiry.start(&mut self.env, &mut self.recovery.consent);
        if self.recovery.consent.rollback {
            self.recovery.late.accept(&mut self.env);
        }
        self.upgrade.warn_of_ignored_limit(&mut self.env);
        // This precedes the first view, which it withholds while lost-partition markers are being removed.
        self.check_standing();
        self.refresh_view();
        self.env.arm_jittered(500, 1000, Timer::Announce);
        self.env.arm_jittered(500, 1000, Timer::Exchange);
    }

    /// Returns whether all timers that fired were SWIM's own.
    fn run_timers(&mut self) -> bool {
        self.env.skip_pause();
        let mut is_gossip = true;
        // The bound keeps a timer that arms itself for now from running for ever.
        for _ in 0..self.env.timers().count() {
            let Some(timer) = self.env.pop_timer() else { break };
            is_gossip &= matches!(timer, Timer::Swim(_));
            let Self { env, peers, detector, .. } = self;
            match timer {
                Timer::Swim(timer) => detector.on_timer(timer),
                Timer::Announce => detector.announce(env, peers),
                Timer::Rejoin => detector.rejoin(env, peers),
                Timer::SuspicionEnds(who, incarnation) => {
                    detector.on_suspicion_end(peers, who, incarnation);
                }
                Timer::Propose => self.on_propose_timer(),
                Timer::Exchange => self.on_exchange_timer(),
                Timer::Notes => self.write_notes(),
                Timer::LevelFloor => self.on_floor_timer(),
                Timer::Reconcile => {}
            }
            self.detector.flush(&mut self.env, &mut self.peers);
        }
        is_gossip
    }

    fn on_input(&mut self, input: ControlInput) {
        let Self { env, peers, detector, .. } = self;
        match input {
            ControlInput::Seeds(seeds) => {
                if self.discovery.on_seeds(env, peers, seeds) {
                    self.refresh_view();
                }
            }
            ControlInput::Datagram(from, bytes) => detector.on_datagram(env, peers, from, bytes),
            ControlInput::Dialled(conn, address) => peers.on_dialled(conn, address),
            ControlInput::Hello(conn, from, bytes) => self.on_hello(conn, from, bytes),
            ControlInput::Rejected(conn, reason) => self.on_rejected(conn, &reason),
            ControlInput::Message(from, bytes) => self.on_message(from, bytes),
            ControlInput::Synced(from, number) => {
                // `false` says that this input does not show whether the peer has checked our mark of it.
                self.recovery.rollback.on_commit(peers, from, number, false);
            }
            // The peer may have failed, and this node may be next. A lost mark could hide a rollback of that peer.
            ControlInput::Broken(conn) => {
                peers.on_broken(conn, env.now.mono);
                self.write_marks();
            }
            ControlInput::DialFailed(address) => self.on_dial_failed(address),
            // Members ignore a node's requests until they admit it, so their silence says nothing.
            ControlInput::Answering(id, answering) => {
                peers.set_silent(id, !answering && self.topology.is_voter());
            }
            ControlInput::Persisted(number) => {
                while let Some(write) = self.env.persistence.complete(number) {
                    self.on_durable(write);
                }
            }
            ControlInput::Progress(progress) => self.topology.on_progress(progress),
            ControlInput::AdminCommand(id, command) => self.on_command(id, command),
            ControlInput::AcceptRollback => {
                self.recovery.rollback.accept(env);
                self.recovery.late.accept(env);
            }
            ControlInput::Draining => {
                env.drain();
                detector.leave();
            }
            ControlInput::Tick => {}
        }
    }

    /// Lets every component act on the current state, whatever the input was.
    fn reconcile(&mut self) {
        if !self.upgrade.is_below_floor() {
            self.advance_components();
        }
        self.answer_init();
        let Self { env, peers, topology, detector, .. } = self;
        if peers.take_addresses_changed() {
            self.discovery.publish_targets(env, peers, topology.cluster(), detector.swim().known());
        }
        self.schedule_notes();
    }

    fn advance_components(&mut self) {
        match self.topology.cluster() {
            Some(cluster) => self.upgrade.advance(&mut self.env, &self.peers, Some(cluster)),
            None => self.advance_bootstrap(),
        }
        self.advance_ring();
        self.detector.update_peers(&mut self.env, &mut self.peers);
        self.compare_clocks();
        // The next two steps precede the confirmation below, because it depends on the consent and on a resumption.
        self.expire_consent();
        self.resume_after_rollback();
        let Self { env, peers, topology, detector, .. } = self;
        peers.publish_reachability(env);
        // Reachability is part of what this node gossips about its peers, so a change needs a second update.
        detector.update_peers(env, peers);
        if let Some(cluster) = topology.cluster() {
            let has_consent = self.recovery.consent.rollback;
            let confirmed = self.recovery.rollback.confirm(env, peers, cluster, has_consent);
            let clock_suspect = self.clocks.is_suspect();
            let conditions = Conditions { confirmed, clock_suspect, ..env.conditions() };
            if conditions != env.conditions() {
                env.publish_conditions(conditions);
            }
        }
    }

    fn compare_clocks(&mut self) {
        let Some(cluster) = self.topology.cluster() else { return };
        if let Some(clock) = self.clocks.update(&mut self.env, &self.peers, cluster) {
            self.view.set_clock(&mut self.env, clock);
        }
    }

    fn refresh_view(&mut self) {
        if self.upgrade.is_below_floor() || self.recovery.fencing.withholds_view() {
            return;
        }
        self.compare_clocks();
        let local = LocalState {
            is_replacement: self.recovery.fencing.replaces().is_some(),
            has_old_data: self.recovery.fencing.has_old_data(),
            clock: self.clocks.expiry_clock(),
            level: self.upgrade.level(),
            gc_pause_ms: self.membership.healer.gc_pause_ms,
        };
        if let Some(nodes) = self.view.refresh(&mut self.env, &self.peers, &self.topology, local) {
            self.detector.set_cluster_size(nodes);
        }
    }

    fn schedule_notes(&mut self) {
        // The process may exit before the next batch of notes.
        if self.env.conditions().draining {
            self.write_marks();
        }
        if (self.recovery.rollback.marks().waiting() > 0 || self.discovery.has_notes())
            && let Some(micros) = self.env.persistence.schedule_notes(self.env.now.mono)
        {
            self.env.arm(micros, Timer::Notes);
        }
    }

    /// Stores the marks without waiting for the next batch of notes.
    fn write_marks(&mut self) {
        let marks = self.recovery.rollback.take_notes();
        if !marks.is_empty() {
            self.env.emit(ControlEffect::Note(marks));
        }
    }

    fn write_notes(&mut self) {
        self.env.persistence.on_notes_due(self.env.now.mono);
        let mut notes = self.recovery.rollback.take_notes();
        self.discovery.add_notes(&self.env, &self.peers, self.topology.cluster(), &mut notes);
        if !notes.is_empty() {
            self.env.emit(ControlEffect::Note(notes));
        }
    }
}
