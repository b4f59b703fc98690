//! What befalls whole disks: one is emptied, or an old snapshot of it is put back.
//!
//! Either is the loss of one disk: the claim allows W − 1 between two completed repairs. The node's
//! next process has a new node ID in the same place; see the control core's admissions.

use bytes::Bytes;
use coterie_base::{NodeId, Partition, SmallSet};
use coterie_protocol::control::{goes_on_as, was_removed};
use coterie_protocol::step::Space;
use coterie_protocol::stored::lost::{LOST_PREFIX, LOST_REGISTERS_PREFIX, LossMarker};
use rand::RngExt;

use super::state::World;
use crate::model::event::Event;
use crate::model::node::{SimNode, Snapshot};
use crate::model::tally::FaultKind;
use crate::observer::violation::Check;

/// A process that found that its disk has forgotten something starts again after this.
const AGAIN: u64 = 50_000;

impl World {
    /// The node is killed and its disk is emptied: the next process has another id.
    pub(crate) fn wipe(&mut self, at: usize) {
        self.kill(at);
        self.empty_disk(at, "its disk is wiped");
        self.observer.wiped_at = self.time;
        self.observer.disk_lost(at);
        self.view_lost(at);
    }

    /// What the disk holds now.
    pub(crate) fn snapshot(&mut self, at: usize) {
        let audience = self.audience(at);
        let node = &mut self.nodes[at];
        // A copy of an old copy lacks the same commits.
        if !node.is_rolled_back {
            node.audience = Some(audience);
        }
        let (disk, id, generation) = (node.disk.copy(), node.id, node.generation);
        node.snapshot = Some(Snapshot { disk, id, generation });
        self.trace.say(self.time, Some(at), || "a snapshot of its disk is taken".into());
    }

    /// The node is killed, and an old snapshot of its disk is put back. False if there is none, or
    /// if the disk has been another one since.
    pub(crate) fn restore(&mut self, at: usize) -> bool {
        let taken = self.nodes[at].snapshot.take();
        let Some(snapshot) = taken.filter(|snapshot| snapshot.id == self.nodes[at].id) else {
            return false;
        };
        self.kill(at);
        self.trace.say(self.time, Some(at), || "its disk is rolled back to an old snapshot".into());
        let node = &mut self.nodes[at];
        node.disk.set_to(snapshot.disk);
        node.generation = snapshot.generation;
        node.is_rolled_back = true;
        node.audience.iter_mut().for_each(|it| it.restored = Some(self.time));
        self.forget_heard(at);
        self.observer.disk_lost(at);
        self.observer.rollbacks.begin(self.time, at);
        self.view_lost(at);
        true
    }

    /// A control core has found that its disk has forgotten something.
    pub(crate) fn come_back(&mut self, at: usize, why: &str) {
        self.trace.say(self.time, Some(at), || format!("restarts with a new node ID: {why}"));
        let durable = self.meta_of(at);
        let holds_nothing = self.nodes[at].disk.len(Space::Records) == 0;
        if was_removed(&durable, self.nodes[at].id) || holds_nothing {
            self.count(FaultKind::QuarantinedDisk);
        } else if self.observer.is_lost(at) {
            self.count(FaultKind::OldSnapshot);
        } else {
            let what = format!("node-{at} took a new node ID although no disk was lost: {why}");
            self.observer.violate(Check::M, self.time, what);
        }
        self.remove_process(at);
        self.schedule(self.paced(AGAIN), Event::Start { node: at });
    }

    /// Before a process starts: a disk that has forgotten something goes on as another one.
    pub(crate) fn take_up_disk(&mut self, at: usize) {
        let durable = self.meta_of(at);
        if was_removed(&durable, self.nodes[at].id) {
            // What a removed disk holds no longer counts.
            self.quarantine_disk(at, &durable);
            return self.empty_disk(at, "its data is quarantined");
        }
        if let Some(id) = goes_on_as(&durable).filter(|id| *id != self.nodes[at].id) {
            self.change_node_id(at, id);
        }
    }

    /// The node starts over with an empty disk and a new node ID.
    fn empty_disk(&mut self, at: usize, why: &str) {
        let id = NodeId(self.rng.random());
        self.trace.say(self.time, Some(at), || format!("{why}; its new node ID is {id}"));
        self.nodes[at].disk = self.nodes[at].disk.emptied();
        self.nodes[at].generation = 0;
        self.change_node_id(at, id);
    }

    /// What a disk holds beside records and hints.
    fn meta_of(&self, at: usize) -> Vec<(Bytes, Bytes)> {
        let meta = self.nodes[at].disk.entries(Space::Meta);
        meta.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    fn change_node_id(&mut self, at: usize, id: NodeId) {
        self.nodes[at].id = id;
        self.nodes[at].is_rolled_back = false;
        self.observer.rollbacks.end(self.time, at);
        self.ids.retain(|_, node| *node != at);
        self.ids.insert(id, at);
    }

    /// How many partitions of all members wait for their rebuilding.
    pub(crate) fn partitions_lost(&self) -> usize {
        let lost = |node: &SimNode| {
            let mut marks = node.disk.scan(Space::Meta, LOST_PREFIX, b"", usize::MAX).entries;
            marks.extend(
                node.disk.scan(Space::Meta, LOST_REGISTERS_PREFIX, b"", usize::MAX).entries,
            );
            let lost = marks.iter().filter(|(_, mark)| LossMarker::is_loss(mark));
            let arc =
                |key: &Bytes| Some(Partition(u16::from_be_bytes(*key.last_chunk()?)).ordinary());
            lost.map(|(key, _)| arc(key)).collect::<SmallSet<_>>().len()
        };
        let nodes = self.nodes[..self.config.nodes].iter();
        nodes.filter(|node| self.observer.is_member(&node.name)).map(lost).sum()
    }
}
