//! Which node a cluster-mode client should use for each slot. A wrong guess costs only a hop.

use std::collections::BTreeMap;

use super::node::Node;
use crate::api::node::NodeApi;
use crate::protocol::register::RegisterKey;
use crate::types::Partition;

pub(super) struct SlotMap {
    /// This node, and then the reachable nodes with a Redis port. Each address appears once.
    pub(super) servers: Vec<Server>,
    /// They cover all slots, in order.
    pub(super) ranges: Vec<Slots>,
    pub(super) epoch: u32,
}

pub(super) struct Server {
    pub(super) id: String,
    pub(super) host: String,
    pub(super) port: u16,
}

pub(super) struct Slots {
    pub(super) first: u32,
    pub(super) last: u32,
    /// A position in `servers`.
    pub(super) master: usize,
}

impl SlotMap {
    /// Ranks each partition's replicas as the core does when it picks a proposer. With
    /// `has_one_master`, this node gets all slots. `None` if this node is cut off.
    pub(super) fn of<B: NodeApi>(node: &Node<B>, has_one_master: bool) -> Option<Self> {
        let view = node.backend.view().filter(|_| !node.is_cut_off())?;
        let (status, vitals) = (node.backend.status(), node.backend.vitals());
        let (host, port) = node.address.clone();
        let mut servers = vec![Server { id: padded(&status.node_id), host, port }];
        let mut candidates = BTreeMap::new();
        for member in
            status.members.iter().filter(|it| it.reachable || it.node_id == status.node_id)
        {
            let id = &member.node_id;
            let Some(reported) = vitals.get(id) else { continue };
            let Some((host, port)) = reported.redis.clone() else { continue };
            let known = servers.iter().position(|it| it.host == host && it.port == port);
            let server = known.unwrap_or_else(|| {
                servers.push(Server { id: padded(id), host, port });
                servers.len() - 1
            });
            let has_fault = reported.replica.as_ref().is_some_and(|it| it.disk.is_some());
            let is_slow = vitals.get(&status.node_id).is_some_and(|own| own.slow.contains(id));
            candidates.insert(member.name.as_str(), ((has_fault, is_slow), server));
        }
        let proposer = |partition: Partition| {
            let ranked = view.reads().home_names(partition).filter_map(|name| {
                let (health, server) = *candidates.get(name.as_str())?;
                let leaves = view.newest().home_names(partition).all(|it| it != name);
                Some(((health, leaves), server))
            });
            ranked.min_by_key(|(rank, _)| *rank).map_or(0, |(_, server)| server)
        };
        let ranges =
            if has_one_master { ranges(1, |_| 0) } else { ranges(view.partitions(), proposer) };
        Some(Self { servers, ranges, epoch: status.placement_number })
    }

    pub(super) fn ranges_of(&self, server: usize) -> impl Iterator<Item = &Slots> {
        self.ranges.iter().filter(move |it| it.master == server)
    }

    /// The server itself if it has slots. Any other is shown as a replica of slot 0's master.
    pub(super) fn master_of(&self, server: usize) -> usize {
        self.ranges_of(server).next().unwrap_or(&self.ranges[0]).master
    }

    pub(super) fn masters(&self) -> impl Iterator<Item = usize> {
        (0..self.servers.len()).filter(move |it| self.master_of(*it) == *it)
    }
}

/// A node ID of the length that Redis uses.
pub(super) fn padded(id: &str) -> String {
    format!("{id:0<40}")
}

fn ranges(partitions: u16, master_of: impl Fn(Partition) -> usize) -> Vec<Slots> {
    let start =
        |index: u16| (u32::from(index) * RegisterKey::SLOTS).div_ceil(u32::from(partitions));
    let mut ranges = Vec::<Slots>::new();
    for index in 0..partitions {
        let (last, master) = (start(index + 1) - 1, master_of(Partition(index)));
        match ranges.last_mut() {
            Some(previous) if previous.master == master => previous.last = last,
            _ => ranges.push(Slots { first: start(index), last, master }),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_is_in_the_range_of_its_partition() {
        for partitions in [1, 12, 1000, 4096] {
            let ranges = ranges(partitions, |it| usize::from(it.0 / 2));
            let masters: Vec<_> =
                ranges.iter().flat_map(|it| (it.first..=it.last).map(move |_| it.master)).collect();
            assert_eq!(masters.len(), 16_384);
            for name in (0..=u16::MAX).map(u16::to_be_bytes) {
                let partition = RegisterKey::new(&name).unwrap().partition(partitions).ordinary();
                assert_eq!(
                    masters[RegisterKey::slot(&name) as usize],
                    usize::from(partition.0 / 2)
                );
            }
        }
    }
}
