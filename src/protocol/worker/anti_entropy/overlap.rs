//! The partitions that this node and one peer both replicate.

use coterie_base::{LANES, NodeId, Partition};

use crate::ring::{LIVE_MAX, Version, View};

/// The overlap with one peer under one view.
pub struct Overlap<'a> {
    view: &'a View,
    /// The peer's member index in each live placement version.
    peer: [Option<u16>; LIVE_MAX],
}

impl<'a> Overlap<'a> {
    pub fn new(view: &'a View, node: NodeId) -> Self {
        let mut peer = [None; LIVE_MAX];
        if let Some(name) = view.name_of(node) {
            let members = view.live().iter().map(|version| version.placement.member(name));
            peer.iter_mut().zip(members).for_each(|(peer, member)| *peer = member);
        }
        Self { view, peer }
    }

    /// The shared partitions of a lane, in order. A lane is named by its first partition, so each key
    /// space has its own.
    pub fn in_lane(&self, lane: u16) -> impl Iterator<Item = Partition> {
        let is_shared = |partition: &Partition| self.is_shared_in(self.view.live(), *partition);
        let lane = (lane..=u16::MAX).step_by(LANES.into()).map(Partition);
        lane.take_while(|&partition| self.view.has_partition(partition)).filter(is_shared)
    }

    /// Whether a partition is shared only through a version that receives transfers, and does not
    /// serve reads yet.
    pub fn is_being_filled(&self, partition: Partition) -> bool {
        let live = self.view.live();
        let acked = live.iter().position(|version| Some(version.tag()) == self.view.all_acked);
        acked.is_some_and(|acked| self.is_shared_in(&live[..=acked], partition))
            && !self.is_shared_in(&live[..=self.view.reads_place()], partition)
    }

    /// Whether each node is a replica in at least one of `oldest`, a prefix of the live versions.
    fn is_shared_in(&self, oldest: &[Version], partition: Partition) -> bool {
        let has_peer = |(version, peer): (&Version, Option<u16>)| {
            peer.is_some_and(|peer| version.replicas(partition).contains(&peer))
        };
        oldest.iter().any(|version| version.is_replica(partition))
            && oldest.iter().zip(self.peer).any(has_peer)
    }
}
