//! Read-only queries of a worker's state, for the drivers, the simulator and tombstone GC.

use std::collections::BTreeSet;

use bytes::Bytes;
use coterie_base::{InsertAll as _, Key, MemoryPart, NodeName, Partition, RoundNumber, SmallSet};

use super::Worker;
use crate::model::tree::Tree;
use crate::step::{RepairReport, Stats};
use crate::worker::anti_entropy::{MerkleTrees, ReplicaLag};
use crate::worker::coordinator::Coordinator;
use crate::worker::hinted_handoff::HintedHandoff;
use crate::worker::rebalance::Cleanup;
use crate::worker::rebuild::Rebuild;
use crate::worker::registers::{RegisterStats, Registers};
use crate::worker::services::{Context, RecordId};
use crate::worker::tombstone_gc::{GcPause, LocalData, TombstoneGc};
use crate::worker::{rebuild, tombstone_gc};

impl Worker {
    /// Whether startup has finished.
    #[must_use]
    pub fn serves(&self) -> bool {
        self.cx.env.view().is_some()
    }

    /// Counters since the start, and current gauges.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let (env, hints) = (&self.cx.env, self.hints.held(&self.cx).total());
        Stats {
            in_flight: self.in_flight() as u64,
            awaiting_peers: self.registers.shutdown.awaits_peers(&self.cx).into(),
            hints_held: hints.count,
            hint_bytes: hints.bytes,
            partitions_rebuilding: rebuild::partitions_rebuilding(
                &self.rebuild.partitions,
                &self.cx,
            ),
            trees_unknown: self.trees.unknown_count() as u64,
            rounds_open: self.gc.open_rounds(),
            round_age_micros_max: self.gc.round_age_micros_max(env.now.mono),
            partitions_leaving: self.rebalance.cleanup.pending_count() as u64,
            hint_bytes_max: env.config.tuning.hint_bytes_max,
            ..env.stats
        }
    }

    pub(super) fn in_flight(&self) -> usize {
        self.coordinator.in_flight() + self.forwarder.in_flight() + self.registers.in_flight()
    }

    /// What its caches and queues hold.
    pub fn memory(&self) -> Vec<MemoryPart> {
        [&self.cx.store.memory(&self.cx.env)[..], &self.trees.memory(&self.cx.env)].concat()
    }

    /// The number and the bytes of the hints for each target that has any.
    pub fn hint_usage(&self) -> Vec<(NodeName, u64, u64)> {
        let held = self.hints.held(&self.cx);
        let usage = held.by_target().filter(|(_, usage)| usage.count > 0);
        usage.map(|(target, usage)| (target.clone(), usage.count, usage.bytes)).collect()
    }

    /// The partitions in which this worker's copy of some key does not count toward a read quorum,
    /// or would not after a restart.
    pub fn incomplete_partitions(&self) -> Vec<Partition> {
        let all: BTreeSet<_> =
            self.cx.rebuilding().chain(self.rebuild.partitions.unmarking()).insert_all();
        all.into_iter().filter(|&it| self.cx.env.is_replica(it)).collect()
    }

    /// Why tombstone GC starts no rounds. All workers of a node have the same reasons.
    pub fn gc_pauses(&self) -> Vec<GcPause> {
        tombstone_gc::pauses(&self.cx)
    }

    /// How many offers were matched, refused and abandoned.
    pub fn offers(&self) -> [u64; 3] {
        self.cx.epochs.offers.counts
    }

    pub fn register_stats(&self) -> RegisterStats {
        self.registers.stats()
    }

    /// The round trip to the farthest reachable member, or zero if all are near.
    pub fn distance_micros(&self) -> u64 {
        self.cx.rpc.peers.farthest(&self.cx.env)
    }

    /// The partitions that are not known to be in sync with a peer.
    pub fn replica_lag(&self) -> Vec<ReplicaLag> {
        self.anti_entropy.catch_up.lag(&self.trees, &self.cx.env)
    }

    /// Which of this worker's partitions are known to be in sync, and since when.
    pub fn repair_report(&mut self) -> RepairReport {
        rebuild::repair_report(&self.rebuild.partitions, &self.trees, &mut self.cx)
    }

    /// The name, length and limit of each anti-entropy queue.
    #[must_use]
    pub fn queues(&self) -> [(&'static str, usize, usize); 3] {
        self.anti_entropy.queues()
    }

    /// Whether this node has an actor epoch for a partition that it does not replicate. The
    /// simulator checks that it never does.
    #[must_use]
    pub fn has_actor_epoch_elsewhere(&self, partition: Partition) -> bool {
        self.cx.epochs.actor(partition).is_some() && !self.cx.env.is_replica(partition)
    }

    /// The cached record of a key.
    #[must_use]
    pub fn remembered(&self, key: &Key) -> Option<Bytes> {
        self.cached(key.partition(self.cx.env.view()?.partitions()), key)
    }

    /// The same in either key space.
    pub fn cached(&self, partition: Partition, key: &Key) -> Option<Bytes> {
        self.cx.store.cache.peek(&RecordId::own(partition, key))
    }

    /// The Merkle tree of a partition, if it is known.
    #[must_use]
    pub fn tree(&self, partition: Partition) -> Option<&Tree> {
        self.trees.known(partition)
    }

    /// Whether the name index counts as complete for a partition.
    pub fn has_names(&self, partition: Partition) -> bool {
        self.trees.has_names(partition)
    }

    /// Whether the saved Merkle trees have been loaded.
    pub fn has_loaded_trees(&self) -> bool {
        self.trees.is_loaded()
    }

    /// Calls tombstone GC with what it must know about the other components.
    pub(super) fn with_gc(&mut self, call: impl FnOnce(&mut TombstoneGc, &Holders, &mut Context)) {
        let Self { cx, gc, coordinator, rebuild, hints, trees, rebalance, registers, .. } = self;
        call(
            gc,
            &Holders { coordinator, registers, rebuild, hints, trees, cleanup: &rebalance.cleanup },
            cx,
        );
    }
}

/// The components that can hold an old copy of a record.
pub(super) struct Holders<'a> {
    coordinator: &'a Coordinator,
    registers: &'a Registers,
    rebuild: &'a Rebuild,
    hints: &'a HintedHandoff,
    trees: &'a MerkleTrees,
    cleanup: &'a Cleanup,
}

impl LocalData for Holders<'_> {
    fn holds_older(&self, partition: Partition, round: RoundNumber) -> bool {
        self.coordinator.holds_record_before(partition, round)
            || self.registers.holds_older(partition, round)
            || self.rebuild.records.is_fetching(partition)
    }

    fn is_replaying(&self, partition: Partition) -> bool {
        self.hints.is_replaying(partition)
    }

    fn hint_targets(&self) -> SmallSet<NodeName> {
        self.hints.targets()
    }

    fn has_leftovers(&self, partition: Partition) -> bool {
        self.cleanup.is_pending(partition)
            || self.trees.is_rescan_due(partition)
            || !self.trees.is_loaded()
    }
}
