//! The settings of the Redis port.

use std::net::SocketAddr;
use std::time::Duration;

use super::values::{AUTO, HostPort, duration_text, list, quoted};

/// The two listeners, and `[redis]`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Redis {
    /// `listen.redis` and `advertise.redis`.
    pub standalone: RedisListener,
    /// `listen.redis_cluster` and `advertise.redis_cluster`.
    pub cluster: RedisListener,
    pub(crate) allow_non_atomic: bool,
    pub(crate) ordered_pipelines: bool,
    pub(crate) concurrent_pipelines: bool,
    pub(crate) script_time: Duration,
    pub(crate) sentinel_names: Vec<String>,
    pub(crate) single_master_clients: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RedisListener {
    /// `None` if the port is closed.
    pub listen: Option<SocketAddr>,
    /// With "auto", the port is closed until `serve` has found it free.
    pub is_auto: bool,
    /// Only if it was set. See [`Config::redis_address`](super::Config::redis_address).
    pub advertise: Option<HostPort>,
}

/// Which pipelined commands for different keys may run concurrently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PipelineOrder {
    /// None, unless reservations keep their order. This is the default.
    Strict,
    /// Consecutive commands of one kind.
    Runs,
    /// All.
    Concurrent,
}

impl Redis {
    pub(crate) fn pipeline_order(&self) -> PipelineOrder {
        match (self.ordered_pipelines, self.concurrent_pipelines) {
            (true, _) => PipelineOrder::Strict,
            (false, false) => PipelineOrder::Runs,
            (false, true) => PipelineOrder::Concurrent,
        }
    }

    /// The address that "auto" stands for, given the address for gRPC clients.
    pub fn auto_address(client: SocketAddr) -> Option<SocketAddr> {
        Some(SocketAddr::new(client.ip(), client.port().checked_add(3)?))
    }

    /// Like [`Self::auto_address`], for `listen.redis_cluster`.
    pub fn auto_cluster_address(client: SocketAddr) -> Option<SocketAddr> {
        Some(SocketAddr::new(client.ip(), client.port().checked_add(4)?))
    }

    /// The addresses of the standalone and the cluster-mode listener.
    pub fn addresses(&self) -> [Option<SocketAddr>; 2] {
        [self.standalone.listen, self.cluster.listen]
    }

    pub(super) fn listen_literals(&self) -> [(&'static str, String); 2] {
        let literal = |it: &RedisListener| {
            if it.is_auto { quoted(AUTO) } else { optional(it.listen.as_ref()) }
        };
        [
            ("listen.redis", literal(&self.standalone)),
            ("listen.redis_cluster", literal(&self.cluster)),
        ]
    }

    pub(super) fn advertise_literals(&self) -> [(&'static str, String); 2] {
        [
            ("advertise.redis", optional(self.standalone.advertise.as_ref())),
            ("advertise.redis_cluster", optional(self.cluster.advertise.as_ref())),
        ]
    }

    pub(super) fn literals(&self) -> [(&'static str, String); 6] {
        [
            ("redis.allow_non_atomic", self.allow_non_atomic.to_string()),
            ("redis.ordered_pipelines", self.ordered_pipelines.to_string()),
            ("redis.concurrent_pipelines", self.concurrent_pipelines.to_string()),
            ("redis.script_time", quoted(&duration_text(self.script_time))),
            ("redis.sentinel_names", list(&self.sentinel_names)),
            ("redis.single_master_clients", list(&self.single_master_clients)),
        ]
    }
}

fn optional(address: Option<&impl ToString>) -> String {
    quoted(&address.map_or_default(ToString::to_string))
}
