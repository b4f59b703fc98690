//! Which node a cluster-mode client should use for each slot. A wrong guess costs only a hop.

use std::sync::Arc;

use coterie_base::{Partition, SmallMap};
use coterie_protocol::model::register::RegisterKey;
use coterie_protocol::ring::Version;

use crate::ports::node::NodeApi;

pub(super) struct SlotMap {
    pub(super) servers: Vec<Server>,
    /// They cover all slots, in order.
    pub(super) ranges: Vec<Slots>,
    pub(super) epoch: u32,
    /// The position of this node in `servers`.
    pub(super) own: Option<usize>,
    /// Whether all nodes give this map. It then has no replicas.
    pub(super) is_shared: bool,
}

#[derive(Clone, PartialEq, Eq)]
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
    /// The map of the cluster-mode listener. A partition's master is the first of its replicas, or
    /// else of its fallbacks, that is among the `servers`, which have their names. `None` if none is.
    pub(super) fn shared(
        version: &Version,
        servers: &[(String, Server)],
        own: Option<usize>,
    ) -> Option<Self> {
        let position = |name: &str| servers.iter().position(|it| it.0 == name);
        let members = version.placement.members.iter();
        let positions: Vec<_> = members.map(|it| position(it.name.as_str())).collect();
        let any = positions.iter().find_map(|it| *it)?;
        let first = |members: &[u16]| members.iter().find_map(|it| positions[usize::from(*it)]);
        let master = |it| {
            first(version.replicas(it)).or_else(|| first(&version.fallbacks(it))).unwrap_or(any)
        };
        Some(Self {
            servers: servers.iter().map(|it| it.1.clone()).collect(),
            ranges: ranges(version.placement.partitions, master),
            epoch: version.tag().number,
            own,
            is_shared: true,
        })
    }

    /// The map of the standalone listener at `address`. It has this node, and then the reachable nodes
    /// with such a listener open, each address once. It ranks each partition's replicas as the core does when
    /// it picks a proposer. With `has_one_master`, this node gets all slots.
    pub(super) fn local(
        backend: &impl NodeApi,
        (host, port): (String, u16),
        has_one_master: bool,
    ) -> Option<Self> {
        let view = backend.view()?;
        let (status, reports) = (backend.status(), backend.last_reports());
        let mut servers = vec![Server { id: padded(&status.node_id), host, port }];
        let mut candidates = SmallMap::new();
        for member in
            status.members.iter().filter(|it| it.reachable || it.node_id == status.node_id)
        {
            let id = &member.node_id;
            let Some(reported) = reports.get(id).filter(|it| !it.is_redis_closed()) else {
                continue;
            };
            let Some((host, port)) = reported.redis_address() else { continue };
            let known = servers.iter().position(|it| it.host == host && it.port == port);
            let server = known.unwrap_or_else(|| {
                servers.push(Server { id: padded(id), host, port });
                servers.len() - 1
            });
            let has_fault = reported
                .replica
                .as_ref()
                .is_some_and(|it| it.is_disk_full || it.is_disk_unreadable);
            let is_slow =
                reports.get(&status.node_id).is_some_and(|own| own.peers().slow.contains(id));
            candidates.insert(member.name.as_str(), ((has_fault, is_slow), server));
        }
        let proposer = |partition: Partition| {
            let ranked = view.reads().replica_names(partition).filter_map(|name| {
                let (health, server) = *candidates.get(name.as_str())?;
                let leaves = view.newest().replica_names(partition).all(|it| it != name);
                Some(((health, leaves), server))
            });
            ranked.min_by_key(|(rank, _)| *rank).map_or(0, |(_, server)| server)
        };
        let ranges =
            if has_one_master { ranges(1, |_| 0) } else { ranges(view.partitions(), proposer) };
        Some(Self {
            servers,
            ranges,
            epoch: status.placement_number,
            own: Some(0),
            is_shared: false,
        })
    }

    pub(super) fn ranges_of(&self, server: usize) -> impl Iterator<Item = &Slots> {
        self.ranges.iter().filter(move |it| it.master == server)
    }

    pub(super) fn owner(&self, slot: u32) -> usize {
        self.ranges[self.ranges.partition_point(|it| it.last < slot)].master
    }

    /// Whether the server is the master of each partition.
    pub(super) fn partitions_of(&self, server: Option<usize>, partitions: u16) -> Arc<[bool]> {
        (0..partitions).map(|it| Some(self.owner(first_slot(it, partitions))) == server).collect()
    }

    /// In a local map, a server without slots is shown as a replica of slot 0's master.
    pub(super) fn master_of(&self, server: usize) -> usize {
        if self.is_shared {
            return server;
        }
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

fn first_slot(partition: u16, partitions: u16) -> u32 {
    (u32::from(partition) * RegisterKey::SLOTS).div_ceil(u32::from(partitions))
}

fn ranges(partitions: u16, master_of: impl Fn(Partition) -> usize) -> Vec<Slots> {
    let start = |index| first_slot(index, partitions);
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
