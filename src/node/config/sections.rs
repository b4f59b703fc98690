//! The sections of [`Config`](super::Config).

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use coterie_base::{ColdSort as _, NodeName};
use coterie_protocol::ring::zones::MinZones;
use coterie_store::Durability;

use super::error::Origin;
use super::values::{HostPort, LogFormat, Seed};

/// A setting as a node runs with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effective {
    /// `section.key`
    pub key: &'static str,
    /// As a file writes it.
    pub value: String,
    /// The layer that has set it.
    pub origin: Origin,
}

/// Who this node is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSettings {
    /// Its place on the ring.
    pub name: NodeName,
    /// Its directory.
    pub data: PathBuf,
    /// Its failure domain; may be empty.
    pub zone: String,
    /// Its share of the data, relative to the others'.
    pub weight: u32,
}

/// Which cluster it belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSettings {
    /// The cluster's name.
    pub name: String,
}

/// Where it listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listen {
    /// gRPC for clients.
    pub client: SocketAddr,
    /// UDP and TCP for other nodes.
    pub internal: SocketAddr,
    /// HTTP for operators.
    pub admin: SocketAddr,
    /// Whether the operator has said that the network is trusted.
    pub insecure: bool,
}

/// Where others reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advertise {
    /// gRPC for clients.
    pub client: HostPort,
    /// UDP and TCP for other nodes.
    pub internal: SocketAddr,
    /// HTTP for operators.
    pub admin: HostPort,
}

/// How the cluster is bootstrapped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bootstrap {
    /// The initial members: sorted, distinct, and at least one.
    pub founders: Vec<NodeName>,
    /// Where to look for other nodes.
    pub seeds: Vec<Seed>,
    /// Whether the cluster is created without `coterie init`.
    pub automatic: bool,
}

/// How data is spread.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replication {
    /// The replication factor.
    pub replicas: u8,
    /// The number of partitions.
    pub partitions: u16,
    /// How many zones must store a write before it is acknowledged; none if that follows from the placement.
    pub min_zones: Option<MinZones>,
    /// Whether requests use a sloppy quorum without asking for it.
    pub sloppy: bool,
}

/// How data is kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Storage {
    /// What an acknowledgement waits for.
    pub durability: Durability,
    /// Free bytes below which writes are refused.
    pub min_free: u64,
    /// Bytes of memory for blocks that were read.
    pub cache: u64,
    /// Bytes of memory for recently used records.
    pub record_cache: u64,
}

/// The limits on values, records and concurrent requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of a value.
    pub value_bytes: usize,
    /// Concurrent values that a write may leave of one key.
    pub siblings: usize,
    /// Bytes of a record after a write.
    pub record_bytes: usize,
    /// Requests that the node works on at a time.
    pub in_flight: usize,
}

/// How nodes become members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// Whether nodes that appear become members by themselves.
    pub auto_join: bool,
    /// They do once no node has come or gone for this long.
    pub settle: Duration,
    /// How long a member may be down before the cluster removes it. Zero means never.
    pub heal_after: Duration,
}

/// What is expected of clocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClockSettings {
    /// How far the nodes' clocks may differ.
    pub max_skew: Duration,
}

/// How long things may take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// A request.
    pub request: Duration,
    /// A replica's answer.
    pub replica: Duration,
    /// How long a read waits for a replica before it asks one more.
    pub hedge: Duration,
}

/// Hinted handoff.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hints {
    /// Bytes on this node.
    pub max_bytes: u64,
    /// Hints on their way to one node at a time.
    pub replay_window: usize,
}

/// How replicas compare what they hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AntiEntropy {
    /// From one round to the next.
    pub interval: Duration,
    /// Bytes a second that this node exchanges for it.
    pub bytes_per_second: u64,
    /// Bytes a second that this node fetches to rebuild what its disk lost.
    pub rebuild_bytes_per_second: u64,
}

/// How records are read again and verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scrub {
    /// All of them once in this time.
    pub interval: Duration,
    /// Bytes a second that are read for it.
    pub bytes_per_second: u64,
}

/// Tombstone garbage collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Collection {
    /// How often a node searches for deleted and expired records. Zero means never.
    pub interval: Duration,
    /// The pause between two pages of that search.
    pub rest: Duration,
}

/// How the process runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Runtime {
    /// Threads that serve requests; 0: one on up to two processors, else as many as there are.
    pub threads: usize,
}

/// What is logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    /// A filter that `tracing_subscriber::EnvFilter` accepts.
    pub level: String,
    /// Text or JSON.
    pub format: LogFormat,
}

/// The export of spans and metrics to an OpenTelemetry collector.
#[derive(Clone, Debug, PartialEq)]
pub struct Telemetry {
    /// Where spans and metrics are sent; none: nowhere.
    pub otlp_endpoint: Option<String>,
    /// Which part of the requests is traced if the caller has not decided, 0 to 1.
    pub sample_ratio: f64,
    /// A request that takes longer is traced all the same.
    pub slow_request: Duration,
    /// How often metrics are sent; none: never.
    pub metrics_interval: Option<Duration>,
}

/// The names with the prefix of `name` and the numbers 0 to `expect - 1`, sorted; none if `name`
/// has no number at its end.
pub(super) fn derived_founders(name: &NodeName, expect: u64) -> Option<Vec<NodeName>> {
    let (prefix, number) = name.as_str().rsplit_once('-')?;
    let is_number = !number.is_empty() && number.bytes().all(|b| b.is_ascii_digit());
    if !is_number {
        return None;
    }
    let names = (0..expect).map(|number| NodeName::new(&format!("{prefix}-{number}")).ok());
    let mut founders = names.collect::<Option<Vec<_>>>()?;
    founders.cold_sort();
    Some(founders)
}
