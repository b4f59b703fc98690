//! The rules that tombstone GC imposes on every component: which records may be accepted, and when
//! this node knows a partition's GC state well enough to use it or to report it.

use std::sync::Arc;

use coterie_base::{Key, NodeId, Partition, RoundNumber};

use super::context::Context;
use crate::defect::SeededDefect;
use crate::model::rounds::{Rounds, Stay};
use crate::model::{Record, Sealed};
use crate::wire::{PeerMessage, RoundMessage};
use crate::worker::continuation::{Incoming, RecordId, Sender, Signal};

/// Where a directory's data comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DirectoryOrigin {
    /// It is an initial member, or it keeps data and GC state from an earlier node ID.
    Existing,
    /// It started empty, when it joined or replaced another node ID.
    Empty,
    /// It joined again, so data from its earlier membership may remain.
    Rejoined,
}

impl Context {
    /// Whether a record of `round` may be stored, in the local replica or as a hint.
    pub fn accepts(&self, partition: Partition, key: &Key, hint: bool, round: RoundNumber) -> bool {
        // Without the current round numbers, this node cannot tell whether the record would revive a deleted value.
        if self.gc.is_late(partition) || self.lacks_gc_state(partition) {
            return false;
        }
        if hint {
            // This node has told the driver, or is about to, that it holds no older hint.
            return !self.is_below_drained(partition, round)
                || self.env.has(SeededDefect::ConfirmWithoutBarrier);
        }
        // This node does not lack the state, so having none means that it has closed no round.
        let Some(rounds) = self.gc.get(partition) else { return true };
        rounds.takes(round, self.is_rebuilding(partition, key))
            || self.env.has(SeededDefect::AcceptOverRound)
    }

    /// Whether a record of `round` is too old to be held or shown.
    pub fn is_below_drained(&self, partition: Partition, round: RoundNumber) -> bool {
        round < self.gc.drain_floor(partition) && !self.env.has(SeededDefect::AcceptOverRound)
    }

    /// The part of `incoming` that may be merged into the local record `held`, given the last cut.
    pub fn without_collected(&self, id: &RecordId, held: &Record, incoming: Incoming) -> Incoming {
        let Some(rounds) = self.gc.get(id.partition) else { return incoming };
        let seal = || incoming.record.seal(id.partition, &id.key).hash();
        let hash = || incoming.sealed.as_ref().map_or_else(seal, Sealed::hash);
        let bygone_max = self.env.config.tuning.bygone_max;
        match rounds.kept_of(&id.key, &incoming.record, hash, held, bygone_max) {
            Some(kept) => Incoming { record: Arc::new(kept), sealed: None, round: incoming.round },
            None => incoming,
        }
    }

    /// Records a merge of data from `round`. A replica that has never opened a round takes the
    /// lowest round that it has merged. It lacks the cut's tombstones, so it may now hold values that they deleted.
    pub fn note_merged_round(&mut self, partition: Partition, round: RoundNumber) {
        if let Some(rounds) = self.gc.get(partition)
            && rounds.never_opened()
            && round < rounds.number
        {
            self.gc.set(partition, rounds.after_bringing(round));
        }
    }

    /// Whether this node is new or has forgotten the partition's GC state, and has yet to learn it
    /// from a peer. Until then it accepts nothing for the partition.
    pub fn lacks_gc_state(&self, partition: Partition) -> bool {
        // An existing directory knows the state unless it has lost it, and an empty one once it has any. A node that
        // has rejoined may hold the state of its earlier membership, so merely having one proves nothing.
        let lacks = match self.directory_origin() {
            DirectoryOrigin::Existing => self.losses.has_forgotten_rounds(partition),
            DirectoryOrigin::Empty => self.gc.get(partition).is_none(),
            DirectoryOrigin::Rejoined => !self.gc.has_opened(partition),
        };
        lacks && !self.has_learned_gc_state(partition) && !self.env.has(SeededDefect::TakeUntold)
    }

    /// Whether the replica learned its GC state, or caught up, during this node's current
    /// membership. If so, it can only have missed the round that was open at that time.
    pub fn has_learned_gc_state(&self, partition: Partition) -> bool {
        let told_in = self.gc.get(partition).and_then(|rounds| rounds.told_in);
        told_in.is_some() && told_in == self.stay()
    }

    /// Marks `state` as [learned](Self::has_learned_gc_state).
    pub fn as_learned(&self, state: Rounds) -> Rounds {
        Rounds { told_in: self.stay(), ..state }
    }

    /// Whether this node started empty and has opened no round of the partition, so that all its
    /// data is new or came from peers. Any other node that missed a round may have been rolled
    /// back.
    pub fn is_gc_newcomer(&self, partition: Partition) -> bool {
        self.directory_origin() == DirectoryOrigin::Empty
            && !self.gc.has_opened(partition)
            && !self.gc.is_unreadable(partition)
    }

    /// Whether this node may report its GC state: it has learned it, and cannot have forgotten it.
    pub fn can_report_gc_state(&self, partition: Partition) -> bool {
        // Data from an earlier node ID may be an old snapshot, whose GC state lacks later rounds. Such a state, or an
        // unreadable one, is not reported until the partition has been rebuilt.
        let has_forgotten =
            self.env.view().is_none_or(|view| view.has_past) || self.gc.is_unreadable(partition);
        let is_behind = self.gc.is_late(partition)
            || (self.losses.has_forgotten_rounds(partition)
                && !self.has_learned_gc_state(partition))
            || (has_forgotten && self.losses.is_lost(partition));
        !self.lacks_gc_state(partition) && !is_behind
    }

    /// False for a message that would teach this node its GC state, if the sender has not been
    /// confirmed since its start. It may have been rolled back, and be unaware of closed rounds.
    pub fn trusts_gc_state(
        &self,
        sender: Sender,
        partition: Partition,
        message: &PeerMessage,
    ) -> bool {
        let teaches = match message {
            // This node asked about every partition that the reply names.
            PeerMessage::Round(RoundMessage::There(_)) => true,
            PeerMessage::Round(_) => self.lacks_gc_state(partition),
            _ => false,
        };
        sender.confirmed || !teaches
    }

    /// The node that drives a partition's rounds: its first replica.
    pub fn gc_driver(&self, partition: Partition) -> Option<NodeId> {
        let newest = self.env.view()?.newest();
        newest.id(*newest.replicas(partition).first()?)
    }

    /// Sends a GC message to a member, which may be this node.
    pub fn send_gc(&mut self, to: NodeId, partition: Partition, message: RoundMessage) {
        if self.env.view().is_some_and(|view| view.me == to) {
            self.env.signal(Signal::GcMessage(partition, message));
        } else {
            self.env.send(to, partition, None, PeerMessage::Round(message));
        }
    }

    /// Sends a peer the GC state if a round above `round` has closed here.
    pub fn notify_if_behind(&mut self, to: NodeId, partition: Partition, round: RoundNumber) {
        if round < self.gc.closed(partition) && self.can_report_gc_state(partition) {
            let behind = RoundMessage::Behind(self.gc.reached(partition));
            self.env.send(to, partition, None, PeerMessage::Round(behind));
        }
    }

    /// Asks the driver for a round, because this replica needs data from one at an older round.
    pub fn request_round(&mut self, partition: Partition) {
        if let Some(driver) = self.gc_driver(partition) {
            // A copy that may have been rolled back cannot tell its peers which rounds it has closed. It therefore asks
            // for the round after its own, which brings them past those.
            let further = u64::from(!self.can_report_gc_state(partition));
            let number = RoundNumber(self.gc.state(partition).number.0.saturating_add(further));
            self.send_gc(driver, partition, RoundMessage::Wanted(number));
        }
    }

    pub fn ask_members_for_gc_state(&mut self, partition: Partition) {
        let Some(view) = self.env.view().cloned() else { return };
        for to in view.members().into_iter().filter_map(|name| view.ids.get(name)) {
            self.ask_for_gc_state(*to, vec![partition]);
        }
    }

    /// Asks a node that sent data for the GC state, if this node still awaits it.
    pub fn ask_sender_for_gc_state(&mut self, from: NodeId, partition: Partition) {
        if self.lacks_gc_state(partition) {
            self.ask_for_gc_state(from, vec![partition]);
        }
    }

    /// Asks a peer, if it is reachable, for the GC state of partitions of one lane.
    pub fn ask_for_gc_state(&mut self, to: NodeId, partitions: Vec<Partition>) {
        let Some(&partition) = partitions.first() else { return };
        if self.rpc.peers.should_ask(to) && self.env.view().is_some_and(|view| view.me != to) {
            self.env.send(to, partition, None, PeerMessage::Round(RoundMessage::Where(partitions)));
        }
    }

    fn directory_origin(&self) -> DirectoryOrigin {
        let Some(view) = self.env.view().filter(|view| !view.has_past) else {
            return DirectoryOrigin::Existing;
        };
        match self.gc.joined(view.me) {
            Some(joined) if joined.is_first => DirectoryOrigin::Empty,
            Some(_) => DirectoryOrigin::Rejoined,
            None if view.is_replacement => DirectoryOrigin::Empty,
            None => DirectoryOrigin::Existing,
        }
    }

    /// This node's current membership.
    fn stay(&self) -> Option<Stay> {
        let id = self.env.view()?.me;
        Some(self.gc.joined(id).map_or(Stay { id, joined: 0 }, |joined| joined.stay))
    }
}
