//! The settings that the workers and the control core get.

use std::time::Duration;

use coterie_protocol::control::ControlConfig;
use coterie_protocol::step::Tuning;
use coterie_protocol::wire::FeatureLevel;
use coterie_store::Durability;

use super::budget::Budget;
use super::settings::Config;

impl Config {
    /// The memory for recently changed keys, for all workers together.
    pub(crate) fn recent_keys_bytes(&self) -> usize {
        usize::try_from(Budget::of(self).memory.recent_keys).unwrap_or(usize::MAX)
    }

    /// What a worker is told, one of `workers` that share the node's limits.
    #[must_use]
    pub fn tuning(&self, workers: usize) -> Tuning {
        let workers = workers.max(1);
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let size = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
        // `recent_bytes_max` below is the record cache, and is unrelated to the lists of recent keys.
        let memory = Budget::of(self).memory;
        Tuning {
            siblings_max: self.limits.siblings,
            record_bytes_max: self.limits.record_bytes,
            is_buffered: self.storage.durability == Durability::Buffered,
            skew_ms_max: micros(self.clock.max_skew) / 1000,
            replica_timeout: micros(self.timeouts.replica),
            hedge_min: micros(self.timeouts.hedge),
            hint_bytes_max: self.hints.max_bytes / workers as u64,
            replay_window: self.hints.replay_window,
            recent_bytes_max: size(memory.record_cache) / workers,
            in_flight_max: self.limits.in_flight.div_ceil(workers),
            commit_bytes_max: size(memory.commit_queue_each(workers)),
            snapshot_bytes_max: size(self.memory.bytes() / 8) / workers,
            sync_interval: micros(self.anti_entropy.interval),
            sync_bytes_per_second: self.anti_entropy.bytes_per_second.div_ceil(workers as u64),
            rebuild_bytes_per_second: self
                .anti_entropy
                .rebuild_bytes_per_second
                .div_ceil(workers as u64),
            scrub_interval: micros(self.scrub.interval),
            scrub_bytes_per_second: self.scrub.bytes_per_second.div_ceil(workers as u64),
            collect_interval: micros(self.collection.interval),
            collect_rest: micros(self.collection.rest),
            ..Tuning::default()
        }
    }

    /// What the control core is told.
    #[must_use]
    pub fn control(&self) -> ControlConfig {
        ControlConfig {
            cluster_name: self.cluster.name.clone(),
            zone: self.node.zone.clone(),
            weight: self.node.weight,
            internal: self.advertise.internal,
            client: self.advertise.client.to_string(),
            admin: self.advertise.admin.to_string(),
            founders: self.bootstrap.founders.clone(),
            automatic_bootstrap: self.bootstrap.automatic,
            replicas: self.replication.replicas,
            partitions: self.replication.partitions,
            skew_ms_max: u64::try_from(self.clock.max_skew.as_millis()).unwrap_or(u64::MAX),
            auto_join: self.membership.auto_join,
            settle_ms: u64::try_from(self.membership.settle.as_millis()).unwrap_or(u64::MAX),
            supported_level: FeatureLevel::NEWEST,
        }
    }
}
