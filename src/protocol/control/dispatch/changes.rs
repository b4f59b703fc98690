//! Dispatches durable writes, admin commands and ring changes.

use super::Control;
use crate::control::cluster::Cluster;
use crate::control::command::{AdminCommand, Refusal};
use crate::control::interface::{AdminCommandId, ControlEffect};
use crate::control::membership::changes::ChangeContext;
use crate::control::persistence::Pending;
use crate::control::recovery::fencing::AfterLeaving;
use crate::control::wire::admission::{Admission, NOBODY};
use crate::control::wire::note::Note;

impl Control {
    /// Votes, versions and trackers are announced only from here, so a crash cannot undo what a peer has heard.
    pub(super) fn on_durable(&mut self, write: Pending) {
        let Self { env, peers, topology, .. } = self;
        match write {
            Pending::Promise(promise) => self.bootstrap.on_promise_durable(env, peers, promise),
            Pending::Bootstrap(cluster) => self.on_bootstrapped(&cluster),
            Pending::Verdict(to, verdict) => {
                self.admissions.reply(env, peers, topology, to, *verdict);
            }
            Pending::Admissions(admissions) => self.on_admitted(admissions),
            Pending::Versions(versions) => topology.on_versions_durable(versions),
            Pending::Trackers(own) => topology.on_trackers_durable(env, peers, own),
            Pending::Retired(oldest, own) => {
                if let Some(own) = own {
                    topology.on_trackers_durable(env, peers, own);
                }
                topology.on_retired(env, oldest);
            }
            Pending::Planned(version, command) => {
                self.planner.on_durable(env, peers, topology, version, command);
            }
            Pending::Features(steps) => {
                let was_below_floor = self.upgrade.is_below_floor();
                let has_risen = self.upgrade.on_durable(env, peers, topology.cluster(), steps);
                // Below the floor, the components have not started yet. Starting them also publishes the view.
                if has_risen && was_below_floor {
                    self.on_floor_reached();
                } else if has_risen {
                    self.refresh_view();
                }
            }
            Pending::Restart(why) => env.stop(ControlEffect::ComeBack(why)),
            Pending::Unmarked => {
                self.recovery.fencing.on_unmarked();
                self.refresh_view();
            }
            Pending::Announce(to) => self.recovery.rollback.send_mark(env, peers, to),
            Pending::Nothing => {}
        }
    }

    /// Acts on what the log says about this node ID. A node that may keep it asks for its name, if another ID has that.
    pub(super) fn check_standing(&mut self) {
        if !self.recovery.fencing.enforce(&mut self.env, &self.topology) {
            self.admissions.claim_own_name(&mut self.env, &self.topology);
        }
    }

    fn on_admitted(&mut self, admitted: Vec<Admission>) {
        let Self { env, peers, topology, .. } = self;
        self.admissions.on_durable();
        let recipients = self.admissions.recipients(env, peers, &admitted);
        for admission in admitted {
            self.membership.healer.on_admitted(&admission);
            if topology.admit(env, &admission) {
                self.discovery.save_later(admission.name);
            }
        }
        let log = topology.cluster().map_or_default(Cluster::log_to_push);
        // The log is sent first, because `enforce` may stop this node, which may be the only one to know the decision.
        for id in recipients {
            peers.push(env, id, log.clone());
        }
        if !self.recovery.fencing.enforce(env, topology) {
            self.admissions.resume(env, topology);
            self.refresh_view();
        }
    }

    pub(super) fn on_command(&mut self, id: AdminCommandId, command: AdminCommand) {
        // `coterie init` is meant for a node that is not ready yet, so it skips the next check.
        if command == AdminCommand::Init && !self.env.conditions().draining {
            return self.bootstrap.init.begin(&mut self.env, id);
        }
        if let Some(why) = self.not_ready() {
            return self.env.emit(ControlEffect::Answer(id, Err(Refusal::NotReady(why))));
        }
        let Self { env, peers, topology, admissions, planner, .. } = self;
        let reports = &mut self.membership.reports;
        self.membership.commands.start(
            &mut ChangeContext { env, peers, topology, admissions, planner, reports },
            id,
            command,
        );
    }

    pub(super) fn advance_ring(&mut self) {
        self.topology.choose_versions(&mut self.env);
        // This node may have voted to remove a name that a version adds. It withholds its ack until that is decided,
        // so that the older version stays live with all its replicas.
        let held = self.admissions.acceptor().held_version(&self.topology);
        // The limit is the version before the held one, which is never the oldest.
        self.topology.advance(&mut self.env, held.map_or(usize::MAX, |(_, position)| position - 1));
        self.topology.track_stragglers(self.env.now.mono);
        if self.view.is_stale(&self.topology, self.upgrade.level()) {
            self.refresh_view();
        }
        let Self { env, peers, topology, admissions, planner, .. } = self;
        let reports = &mut self.membership.reports;
        planner.advance(env, topology);
        self.membership.commands.advance(&mut ChangeContext {
            env,
            peers,
            topology,
            admissions,
            planner,
            reports,
        });
        // The removal fences this node, so anything that it had not delivered by then would be lost.
        if topology.has_handed_off() && topology.is_voter() {
            self.leave();
        }
    }

    /// Asks for this node's own removal.
    fn leave(&mut self) {
        let (name, id) = (self.env.identity.name.clone(), self.env.identity.id);
        let absences = self.topology.cluster().map(|cluster| &cluster.absences);
        let rejoins = absences.is_some_and(|it| it.is_out(&name) && it.is_invited(&name));
        let then = if rejoins { AfterLeaving::Rejoin } else { AfterLeaving::Exit };
        if self.recovery.fencing.leave(&mut self.env, then) {
            self.admissions.propose_noted(&mut self.env, name, NOBODY, id, Some(Note::HandedOff));
        }
    }
}
