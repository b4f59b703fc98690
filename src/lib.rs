//! Coterie: a leaderless, Dynamo-style replicated key-value store.
//!
//! `ARCHITECTURE.md` is the map of the modules.

pub mod api;
mod backup;
pub mod cli;
pub mod client;
pub mod config;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod gossip;
#[doc(hidden)]
pub mod harness;
mod health;
pub mod http;
mod linearizability;
pub mod metrics;
pub mod node;
pub mod peers;
pub mod protocol;
mod redis;
mod security;
pub mod sim;
pub mod store;
mod sync;
pub mod telemetry;
mod term;
mod text;
pub mod types;

/// The protocol buffers of `proto/coterie/v1`, generated.
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod proto {
    tonic::include_proto!("coterie.v1");
    /// The encoded descriptors, for reflection.
    pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
    /// The domain of the `google.rpc.ErrorInfo` in every error.
    pub const ERROR_DOMAIN: &str = "coterie.v1";
    /// What the admin port says to a call: clients know it by these words, for it is no node's answer.
    pub const ADMIN_PORT_SPEAKS_HTTP: &str =
        "this is the admin port (HTTP); the port for clients is listen.client";

    /// The response metadata that reports unchecked writes: `true` for one, a count for a batch.
    pub(crate) const UNCHECKED: &str = "coterie-unchecked";

    /// The response metadata of `Health` and `CanRestart` with the counts of partitions.
    pub(crate) const UNDER_REPLICATED: &str = "coterie-under-replicated-partitions";
    pub(crate) const UNAVAILABLE: &str = "coterie-unavailable-partitions";

    /// The request metadata that asks for a partial scan. A node that supports those echoes it.
    pub(crate) const ALLOW_PARTIAL: &str = "coterie-allow-partial";
    /// The request metadata with the consistency level of a register scan, as its number.
    pub(crate) const SCAN_CONSISTENCY: &str = "coterie-consistency";

    /// The metadata by which a client states whom it expects at an address.
    pub(crate) mod identity {
        /// Request metadata: the ID of the node that the call is meant for.
        pub(crate) const EXPECTED_NODE: &str = "coterie-expected-node";
        /// Request metadata: the fingerprint of the cluster that the call is meant for.
        pub(crate) const EXPECTED_CLUSTER: &str = "coterie-expected-cluster";
        /// The value of [`EXPECTED_CLUSTER`] that asks for [`FINGERPRINT`].
        pub(crate) const ANY_CLUSTER: &str = "any";
        /// Response metadata: the fingerprint of the node's cluster.
        pub(crate) const FINGERPRINT: &str = "coterie-cluster";
        /// Request metadata: the caller of `Status` needs only the nodes and their addresses.
        pub(crate) const DISCOVERY: &str = "coterie-discovery";
        /// Metadata of `Status`. In a request, it asks for the node IDs of all current and former
        /// members. In the response, it lists them, separated by commas.
        pub(crate) const ALL_NODE_IDS: &str = "coterie-all-node-ids";
        /// The error reason for a call that expected another node.
        pub(crate) const WRONG_NODE: &str = "WRONG_NODE";
        /// The error reason for a call that expected another cluster.
        pub(crate) const WRONG_CLUSTER: &str = "WRONG_CLUSTER";
    }
}
