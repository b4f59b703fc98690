//! The machines: which exist, how they are configured, and what has happened to them.

use coterie_protocol::ring::Member;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::cluster::{Cluster, HOSTS};
use crate::model::lifecycle::Host;

impl Cluster {
    pub(super) fn bootstrap(&mut self) {
        let bootstrapped = self.world.observer.bootstrapped().clone();
        self.hosts.used = bootstrapped.members.len();
        let seeds: Vec<_> =
            self.world.nodes[..self.hosts.used].iter().map(|it| it.address).collect();
        for member in &bootstrapped.members {
            let at = self.world.names[&member.name];
            self.set_host(
                at,
                Host { member: member.clone(), seeds: seeds.clone(), has_past: false },
            );
            self.world.start(at);
        }
        self.world.begin_streams();
    }

    pub(super) fn unused_hosts(&self) -> usize {
        HOSTS - self.hosts.used
    }

    /// Starts a new node. Without a `zone`, it takes the next one if the ring has zones.
    pub(super) fn add_node(&mut self, zone: Option<String>, weight: u32, free_bytes: Option<u64>) {
        let at = self.hosts.used;
        self.hosts.used += 1;
        let has_zones = !self.world.observer.bootstrapped().members[0].zone.is_empty();
        let zone =
            zone.or_else(|| has_zones.then(|| format!("zone-{}", at % 3))).unwrap_or_default();
        let member = Member { name: self.world.nodes[at].name.clone(), zone, weight };
        free_bytes.into_iter().for_each(|bytes| self.set_free(at, bytes));
        self.start_empty(at, member);
    }

    /// Starts a node on a new disk, under its old name.
    pub(super) fn replace_disk(&mut self, at: usize) {
        self.world.wipe(at);
        let lifecycle = self.world.lifecycle.as_mut();
        let member = lifecycle.and_then(|it| {
            it.returning.remove(&at);
            Some(it.hosts.get(&at)?.member.clone())
        });
        self.hosts.away.remove(&at);
        self.hosts.lost.remove(&at);
        member.into_iter().for_each(|member| self.start_empty(at, member));
    }

    /// As the manual says, the seeds of an empty node name running members. Later starts keep them.
    fn start_empty(&mut self, at: usize, member: Member) {
        let (running, count) = (self.running_members(), self.rng.random_range(2..=3));
        let seeds =
            running.sample(&mut self.rng, count).map(|&it| self.world.nodes[it].address).collect();
        self.set_host(at, Host { member, seeds, has_past: false });
        self.world.start(at);
    }

    fn set_host(&mut self, at: usize, host: Host) {
        self.world.lifecycle.iter_mut().for_each(|it| _ = it.hosts.insert(at, host.clone()));
    }

    /// Resizes a disk.
    pub(super) fn set_free(&mut self, at: usize, bytes: u64) {
        let disk = &mut self.world.nodes[at].disk;
        let usage = disk.usage();
        disk.capacity = Some((usage.data + bytes).saturating_sub(usage.min_free));
        self.world.report_disk(at);
    }

    pub(super) fn is_member(&self, at: usize) -> bool {
        self.world.observer.is_member(&self.world.nodes[at].name)
    }

    /// The members, oldest first.
    pub(super) fn members(&self) -> Vec<usize> {
        (0..self.hosts.used).filter(|&at| self.is_member(at)).collect()
    }

    /// Whether the node runs with the node ID that the cluster knows it by.
    pub(super) fn is_current(&self, at: usize) -> bool {
        let node = &self.world.nodes[at];
        // A view would not do: it also has the IDs of nodes that are not admitted yet.
        let controls = self.world.nodes.iter().filter_map(|node| node.control());
        let longest_log =
            controls.filter(|it| it.cluster().is_some()).max_by_key(|it| it.membership_changes());
        node.process.is_some()
            && longest_log.and_then(|it| it.admitted_id(&node.name)) == Some(node.id)
    }

    pub(super) fn running_members(&self) -> Vec<usize> {
        self.members().into_iter().filter(|&at| self.is_current(at)).collect()
    }

    /// A member that can take commands and requests.
    pub(super) fn any_ready_member(&mut self) -> Option<usize> {
        let mut members = self.running_members();
        members.retain(|&at| {
            let node = &self.world.nodes[at];
            let stays = self.world.observer.placement().member(&node.name).is_some();
            stays
                && node
                    .control()
                    .is_some_and(|it| it.not_ready().is_none() && it.conditions().confirmed)
        });
        members.choose(&mut self.rng).copied()
    }
}
