//! The `[registers]` section of a scenario.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;
use serde::Deserialize;

use crate::fault::Fault;
use crate::history::registers::{Protocol, Setup, Workload};
use crate::spelling::{keyword, span, weights};

/// The gRPC deadline. It leaves time for the takeover from a frozen proposer.
pub const DEADLINE: Duration = Duration::from_secs(3);
/// More clients than this measure the harness and not the cluster.
pub const CLIENTS_MAX: u32 = 1000;
/// A Redis command has no deadline of its own, so the default of `timeouts.request` applies.
const REDIS_DEADLINE: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    #[serde(deserialize_with = "keyword")]
    pub protocol: Protocol,
    /// Adds groups of Redis clients, each of the same size and rate but with keys of its own.
    pub redis_keys: bool,
    /// How long a Redis client waits for a master, a connection or a reply.
    #[serde(deserialize_with = "span")]
    pub timeout: Duration,
    pub clients: u32,
    /// The most operations per second, for all clients together.
    pub rate: u32,
    #[serde(deserialize_with = "weights")]
    pub workloads: BTreeMap<Workload, u32>,
    /// The keys of the `probe` workload. All are written before the load starts.
    pub probe_keys: u32,
    /// The share of calls through healthy nodes that may fail while a quorum is up.
    pub failed_percent: f64,
    /// How soon a probe must succeed while a node is dead.
    #[serde(deserialize_with = "span")]
    pub after_kill: Duration,
    /// How soon a probe must succeed while a node is frozen.
    #[serde(deserialize_with = "span")]
    pub after_pause: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            protocol: Protocol::Grpc,
            redis_keys: false,
            // Long enough for the node to report its own timeout.
            timeout: REDIS_DEADLINE + Duration::from_secs(1),
            clients: 15,
            rate: 200,
            workloads: [(Workload::Counter, 2), (Workload::Claim, 1), (Workload::Mixed, 2)].into(),
            // These touch 86% of the default 4096 partitions.
            probe_keys: 8192,
            // Calls are not retried, so each fault may fail those that are in flight.
            failed_percent: 2.0,
            after_kill: Duration::from_millis(500),
            after_pause: Duration::from_secs(2),
        }
    }
}

impl Settings {
    pub fn has(&self, workload: Workload) -> bool {
        self.workloads.get(&workload).is_some_and(|&weight| weight > 0)
    }

    /// `faults` are the faults of the scenario, each with its duration.
    ///
    /// # Errors
    /// If a value is out of range, or a fault is too short to measure the failover.
    pub fn check(&self, faults: &[(Fault, Duration)]) -> anyhow::Result<()> {
        if self.clients == 0 || self.clients > CLIENTS_MAX {
            bail!("registers: clients = {}, but must be from 1 to {CLIENTS_MAX}", self.clients);
        }
        if self.redis_keys && self.protocol != Protocol::Grpc {
            bail!("registers: redis_keys requires the grpc protocol");
        }
        if self.rate == 0 || self.probe_keys == 0 || self.timeout.is_zero() {
            bail!("registers: rate, probe_keys and timeout must be above 0");
        }
        if self.workloads.values().all(|&weight| weight == 0) {
            bail!("registers: no workload has a weight above 0");
        }
        if !(0.0..=100.0).contains(&self.failed_percent) {
            bail!("registers: failed_percent must be from 0 to 100");
        }
        // The node's return would otherwise end every wait within the limit.
        for (fault, limit) in [(Fault::Kill, self.after_kill), (Fault::Pause, self.after_pause)] {
            let is_short = |&(kind, lasts): &(Fault, Duration)| kind == fault && lasts <= limit;
            if self.has(Workload::Probe) && faults.iter().any(is_short) {
                bail!("{fault}: `for` must exceed registers.after_{fault}, which is {limit:?}");
            }
        }
        Ok(())
    }

    pub fn setup(&self) -> Setup {
        let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        Setup {
            protocol: self.protocol,
            workloads: self.workloads.keys().copied().filter(|&it| self.has(it)).collect(),
            deadline_ms: millis(if self.protocol == Protocol::Grpc {
                DEADLINE
            } else {
                REDIS_DEADLINE
            }),
            failed_percent_max: self.failed_percent,
            after_kill_ms_max: millis(self.after_kill),
            after_pause_ms_max: millis(self.after_pause),
        }
    }
}
