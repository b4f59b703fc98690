//! Who could know that a disk was rolled back, and the operator's consent where nobody can.
//!
//! The world decides that from what each node has heard, not from the witnesses that the core stores.

use coterie_base::{CommitNumber, NodeId, NodeName};
use coterie_protocol::control::ControlInput;

use super::state::World;
use crate::model::clock::{SECOND, Time};
use crate::model::node::{Audience, SimNode};

/// A node that has a majority knows by then that a silent peer is away.
const ABSENT_MS: u64 = 2_000;
/// The same for a paused peer, whose streams stay open.
const PAUSED_ABSENT: Time = 10 * SECOND;

impl World {
    /// The audience of the commits that a node makes from now on.
    pub(crate) fn audience(&self, at: usize) -> Audience {
        let node = &self.nodes[at];
        let knows = node.control().filter(|it| it.conditions().confirmed && it.is_settled());
        let silent = knows.into_iter().flat_map(|it| it.silent_members(node.clock.now(self.time)));
        let is_absent = |(peer, ms): &(usize, u64)| {
            let SimNode { paused, paused_at, .. } = self.nodes[*peer];
            *ms >= ABSENT_MS || paused && self.time >= paused_at + self.paced(PAUSED_ABSENT)
        };
        let silent = silent.filter_map(|(name, ms)| Some((*self.names.get(&name)?, ms)));
        let absent = silent.filter(is_absent).map(|(peer, _)| peer).collect();
        Audience { after: node.disk.number(), absent, ..Audience::default() }
    }

    /// The process at `at` hears of a peer's commit. It has stored that if it still runs a second later.
    pub(crate) fn note_heard(&mut self, at: usize, from: NodeId, synced: CommitNumber) {
        let Some(&peer) = self.ids.get(&from) else { return };
        let (listener, now, second) = (&self.nodes[at], self.time, self.paced(SECOND));
        let (id, generation) = (listener.id, listener.generation);
        let audience = self.nodes[peer].audience.as_mut();
        if let Some(audience) = audience.filter(|it| synced > it.after && it.restored.is_none())
            && *audience.heard.entry((id, generation)).or_insert(now) + second <= now
        {
            audience.informed.insert(id);
        }
    }

    /// A disk that is rolled back forgets what its node has heard of the others.
    pub(crate) fn forget_heard(&mut self, at: usize) {
        let id = self.nodes[at].id;
        for audience in self.nodes.iter_mut().filter_map(|node| node.audience.as_mut()) {
            audience.heard.retain(|(listener, _), _| *listener != id);
            audience.informed.remove(&id);
        }
    }

    /// A process has been confirmed. If it runs on an old copy, that is excused if an operator has
    /// consented, if a peer that was present has answered and cannot know, or if no such peer is left.
    pub(crate) fn note_confirmed(&mut self, at: usize) {
        let node = &self.nodes[at];
        let audience = node.audience.as_ref().filter(|_| node.is_rolled_back);
        let Some((audience, control)) = audience.zip(node.control()) else { return };
        let members = control.members(node.clock.now(self.time));
        let has_answered = |peer: usize| {
            members.iter().any(|it| it.reachable && it.name == self.nodes[peer].name.as_str())
                || self.healing.stopped.get(&peer).copied() > audience.restored
        };
        let present: Vec<usize> = (0..self.config.nodes)
            .filter(|peer| *peer != at && !audience.absent.contains(peer))
            .filter(|&peer| control.admitted_id(&self.nodes[peer].name).is_some())
            .collect();
        let cannot_know = |&peer: &usize| {
            let SimNode { id, generation, process, .. } = &self.nodes[peer];
            let remembers = process.is_some() && audience.heard.contains_key(&(*id, *generation));
            has_answered(peer) && !remembers && !audience.informed.contains(id)
        };
        if self.admin_commands.consent.rollback
            || present.is_empty()
            || present.iter().any(cannot_know)
        {
            self.observer.rollbacks.excuse(self.time, at);
        }
    }

    /// The operator consents for each node whose witnesses are all dead, or have lost their disks.
    pub(crate) fn do_without_lost_witnesses(&mut self) {
        for at in 0..self.config.nodes {
            let Some(control) = self.nodes[at].control().filter(|_| self.nodes[at].is_live())
            else {
                continue;
            };
            let is_lost = |name: &NodeName| {
                let witness = &self.nodes[self.names[name]];
                witness.process.is_none() || control.admitted_id(name) != Some(witness.id)
            };
            let awaited = control.awaited_witnesses();
            if !awaited.is_empty() && awaited.iter().all(is_lost) {
                self.accept_rollback(at);
            }
        }
    }

    /// An operator runs `coterie accept-rollback`, and it reaches this node.
    pub(crate) fn accept_rollback(&mut self, at: usize) {
        self.trace.say(self.time, Some(at), || "an operator accepts a rollback".into());
        if self.nodes[at].control().is_some_and(|it| !it.awaited_witnesses().is_empty()) {
            self.observer.rollbacks.excuse(self.time, at);
        }
        self.control(at, ControlInput::AcceptRollback);
        self.settle(at);
    }
}
