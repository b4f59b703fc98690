//! Changes of the ring, as operators request them and nodes bring them about.
//!
//! Where control cores run, the world only does what people do: it starts nodes that are no members,
//! gives admin commands to whichever member it meets, now and then two to two members at once, and starts again
//! who has left. What is live follows from the views that the cores give their workers.

use coterie_protocol::control::{AdminCommand, AdminCommandId, ControlInput, Refusal};
use coterie_protocol::ring::{Change, RingProgress, Waiting};
use coterie_protocol::step::Space;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::state::World;
use crate::model::node::{SimNode, held_at};
use crate::model::place::Place;
use crate::model::ring::Move;
use crate::observer::violation::Check;

/// The ID of every attempt of `coterie init`.
const INIT: AdminCommandId = AdminCommandId(u64::MAX);

impl World {
    /// Repeats `coterie init` at one initial member, or for odd seeds at two, until each has shown a
    /// cluster. It is never run again, whatever happens to the disks.
    pub(super) fn init(&mut self, at: usize) {
        let (founders, shown) = (self.config.founders, &mut self.admin_commands.initialized);
        if at < founders && self.nodes[at].control().is_some_and(|it| it.cluster().is_some()) {
            shown.insert(at);
            return;
        }
        let is_asked = at == 0 || at + 1 == founders && self.config.seed % 2 == 1;
        if is_asked && shown.len() < founders {
            self.control(at, ControlInput::AdminCommand(INIT, AdminCommand::Init));
        }
    }

    /// Somebody requests a change from some node that runs.
    pub(crate) fn admin_command(&mut self, what: Move) {
        self.command_from(what, |_| true);
    }

    fn command_from(&mut self, what: Move, is_asked: impl Fn(&SimNode) -> bool) {
        if let Move::Join(at) = what {
            // A node that is no member comes by itself; where that is not enough, it is requested, too.
            self.start(at);
            if self.config.auto_join {
                return;
            }
        }
        let takes = |node: &usize| Some(*node) != what.node() && self.nodes[*node].is_live();
        let takers = (0..self.config.nodes).filter(takes);
        let takers: Vec<usize> = takers.filter(|&at| is_asked(&self.nodes[at])).collect();
        if takers.is_empty() {
            return;
        }
        let taker = takers[self.rng.random_range(0..takers.len())];
        let Some(command) = self.to_command(taker, what) else { return };
        if let Move::Remove(at) = what {
            // From here on its disk may count no more.
            self.observer.disk_lost(at);
        }
        self.give(taker, Some(what), command);
    }

    /// Requests any change from a random member that stays.
    pub(crate) fn command_change(&mut self, change: Change) {
        let newest = self.observer.placement();
        let takes = |at: &usize| {
            let node = &self.nodes[*at];
            node.is_live()
                && newest.member(&node.name).is_some()
                && !change.leaves.contains(&node.name)
        };
        let (expected, takers) =
            (newest.tag, (0..self.config.nodes).filter(takes).collect::<Vec<_>>());
        if let Some(&taker) = takers.choose(&mut self.rng) {
            self.give(taker, None, AdminCommand::Apply { expected, change });
        }
    }

    pub(crate) fn give(&mut self, taker: usize, what: Option<Move>, command: AdminCommand) {
        if self.lifecycle.is_some() {
            self.collect_reports(taker);
        }
        self.admin_commands.given.push(what);
        self.admin_commands.is_pending = true;
        let id = AdminCommandId(self.admin_commands.given.len() as u64 - 1);
        self.trace
            .say(self.time, Some(taker), || format!("receives the admin command {command:?}"));
        self.control(taker, ControlInput::AdminCommand(id, command));
        self.settle(taker);
    }

    fn to_command(&self, taker: usize, what: Move) -> Option<AdminCommand> {
        let process = self.nodes[taker].process.as_ref()?;
        let view = process.view.as_ref()?;
        let name = |at: usize| self.nodes[at].name.clone();
        Some(match what {
            Move::Leave(at) => AdminCommand::Decommission(name(at)),
            Move::Remove(at) => {
                let accept_loss = process.brain.mind()?.control.is_in_the_way(&name(at));
                AdminCommand::Remove { name: name(at), force: true, accept_loss }
            }
            Move::Join(_) | Move::Reweigh(..) | Move::Rezone(..) | Move::Resize(_) => {
                let change = what.change(what.node().map(name));
                AdminCommand::Apply { expected: view.newest().tag(), change }
            }
        })
    }

    /// A removal for which nodes say that they wait, an operator requests; if its node lives, he stops it
    /// for that, and starts it again afterwards, or if they do not wait for it any more.
    pub(crate) fn operate(&mut self) {
        self.do_without_lost_witnesses();
        let cores = self.nodes.iter().filter(|node| node.is_live());
        let mut cores = cores.filter_map(|node| node.process.as_ref()?.brain.mind());
        let wanted = cores.find_map(|mind| mind.control.removal_to_command().cloned());
        let removed = wanted.and_then(|name| self.names.get(&name).copied());
        let is_over = |&at: &usize| removed != Some(at) || self.is_force_removed(at);
        if let Some(stopped) = self.admin_commands.stopped.filter(is_over) {
            self.admin_commands.stopped = None;
            self.start(stopped);
        }
        if let Some(removed) = removed {
            self.admin_commands.lives = None;
            // He has only a few tries before the world ends, and spends none on nodes that wait to join.
            self.command_from(Move::Remove(removed), |node| {
                let view = node.process.as_ref().and_then(|process| process.view.as_ref());
                view.is_some_and(|view| view.is_member())
            });
            if self.admin_commands.lives == Some(removed) {
                self.kill(removed);
                self.admin_commands.stopped = Some(removed);
            }
        }
    }

    /// Whether a member was removed, as anybody knows.
    fn is_force_removed(&self, at: usize) -> bool {
        let name = &self.nodes[at].name;
        let mut views = self.nodes.iter().filter_map(|node| node.process.as_ref()?.view.as_ref());
        self.observer.placement().member(name).is_none() || views.any(|view| view.is_removed(name))
    }

    /// A member has answered an admin command.
    pub(crate) fn command_answered(&mut self, command: AdminCommandId, refused: Option<&Refusal>) {
        if command == INIT {
            return;
        }
        let given =
            usize::try_from(command.0).ok().and_then(|at| *self.admin_commands.given.get(at)?);
        (self.admin_commands.is_pending, self.admin_commands.refusal) = (false, refused.cloned());
        if let Some(Refusal::Lives(_)) = refused {
            self.admin_commands.lives = given.and_then(Move::node);
        }
        let Some(what) = given.filter(|_| refused.is_none()) else { return };
        self.count(what.kind());
    }

    /// A node has handed over all that it held, and ends.
    pub(crate) fn decommissioned(&mut self, at: usize, why: String) {
        let hints = self.nodes[at].disk.entries(Space::Hints);
        let hints = hints.filter_map(|(key, _)| Place::of(Space::Hints, key));
        let hints = hints.filter(|hint| self.is_undelivered(at, hint)).count();
        // A snapshot from before it had left brings back what was delivered since.
        if hints > 0 && !self.observer.is_lost(at) {
            let what = format!(
                "node-{at} left with {hints} hints that were not delivered to every replica"
            );
            self.observer.violate(Check::M, self.time, what);
        }
        self.trace.say(self.time, Some(at), || why);
        self.remove_process(at);
    }

    /// Whether some replica lacks what a node holds as a hint. What all have, a node may leave behind: a disk that
    /// could not be read just then may have kept it from being deleted.
    fn is_undelivered(&self, at: usize, hint: &Place) -> bool {
        let Some(held) = held_at(&self.nodes[at], hint) else { return false };
        let own = Place { hint_for: None, ..hint.clone() };
        let replicas = self.observer.replicas(hint.partition);
        let replicas = replicas.iter().filter_map(|name| self.names.get(name));
        let mut replicas = replicas.filter(|&&replica| !self.observer.is_lost(replica));
        replicas.any(|&replica| {
            let record = held_at(&self.nodes[replica], &own).unwrap_or_default();
            record.merge(&held) != record
        })
    }

    /// Whether no change is under way, as all members see it, and none will come by itself.
    pub(crate) fn is_ring_still(&self) -> bool {
        if !self.config.control {
            return self.ring.is_still();
        }
        let newest = self.observer.placement();
        let is_still = |node: &SimNode| {
            let view = node.process.as_ref().and_then(|process| process.view.as_ref());
            view.is_some_and(|view| !view.is_changing() && view.newest().tag() == newest.tag)
        };
        let mut nodes = self.nodes[..self.config.nodes].iter();
        let is_invited =
            |name| self.nodes.iter().any(|it| it.control().is_some_and(|it| it.is_invited(name)));
        self.observer.live().len() == 1
            && !(0..self.config.nodes).any(|at| self.is_delivering(at))
            && nodes.all(|node| {
                let is_member = newest.member(&node.name).is_some();
                let will_join =
                    (self.config.auto_join || is_invited(&node.name)) && node.process.is_some();
                if is_member { is_still(node) } else { !will_join }
            })
    }

    /// What a change of the ring that does not end waits for, as those who hold it up see it.
    pub(crate) fn ring_waits(&self) -> Vec<String> {
        let mut found = Vec::new();
        for (at, node) in self.nodes[..self.config.nodes].iter().enumerate() {
            let Some(process) = node.process.as_ref().filter(|_| !self.is_ring_still()) else {
                continue;
            };
            let own = process.progress.last();
            let newest = self.observer.placement().tag;
            let done = |worker: &RingProgress| {
                worker.waiting == Waiting::default()
                    && [worker.acked, worker.synced].iter().all(|tag| *tag == newest)
            };
            let why = process.brain.mind().and_then(|mind| mind.control.not_ready());
            if own.iter().flatten().all(done) && why.is_none() {
                continue;
            }
            let waits = process.brain.mind().map(|mind| {
                let report = mind.control.change_report(node.clock.now(self.time));
                let acked = process.view.as_ref().and_then(|view| view.all_acked);
                format!("{:?} {} {acked:?} {:?}", report.live, report.all_acked, report.waits)
            });
            found.push(format!("node-{at} waits: {waits:?}, {why:?}; its own: {own:?}"));
        }
        found
    }
}
