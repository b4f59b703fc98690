//! The validated settings.

use std::time::Duration;

use coterie_client::security::SecuritySettings;
use coterie_protocol::control::Consent;

use super::budget::memory::Memory;
use super::redis::{Redis, RedisListener};
use super::sections::{
    Advertise, AntiEntropy, Bootstrap, ClockSettings, ClusterSettings, Collection, Hints, Limits,
    Listen, Log, Membership, NodeSettings, Replication, Runtime, Scrub, Storage, Telemetry,
    Timeouts,
};

/// The settings of one node, by section.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    pub node: NodeSettings,
    pub cluster: ClusterSettings,
    pub listen: Listen,
    pub advertise: Advertise,
    pub bootstrap: Bootstrap,
    pub replication: Replication,
    pub storage: Storage,
    pub memory: Memory,
    pub limits: Limits,
    pub membership: Membership,
    pub clock: ClockSettings,
    pub timeouts: Timeouts,
    pub hints: Hints,
    pub anti_entropy: AntiEntropy,
    pub scrub: Scrub,
    pub collection: Collection,
    pub runtime: Runtime,
    pub log: Log,
    pub telemetry: Telemetry,
    pub security: SecuritySettings,
    pub redis: Redis,
    pub recovery: Consent,
    /// `COTERIE_KUBERNETES`: the node is a pod behind a Service.
    pub on_kubernetes: bool,
    /// `COTERIE_GRACE_SECONDS`: how long the pod may take to terminate.
    pub pod_grace: Option<Duration>,
    /// `upgrade.max_feature_level`. `None` means the newest.
    pub max_feature_level: Option<u16>,
}

impl Config {
    /// The host and port at which Redis clients reach this node, if its Redis port is open.
    pub fn redis_address(&self) -> Option<(String, u16)> {
        self.advertised(&self.redis.standalone)
    }

    /// Like [`Self::redis_address`], for the cluster-mode listener.
    pub(crate) fn redis_cluster_address(&self) -> Option<(String, u16)> {
        self.advertised(&self.redis.cluster)
    }

    fn advertised(&self, listener: &RedisListener) -> Option<(String, u16)> {
        let listen = listener.listen?;
        Some(match &listener.advertise {
            Some(given) => (given.host().to_owned(), given.port()),
            None if listen.ip().is_unspecified() => {
                (self.advertise.client.host().to_owned(), listen.port())
            }
            None => (listen.ip().to_string(), listen.port()),
        })
    }
}
