//! The Rust client of Coterie, a leaderless, Dynamo-style replicated key-value store.
//!
//! Start a cluster with `coterie local`, and connect to any of its nodes:
//!
//! ```no_run
//! use coterie::client::{Client, Options};
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<(), coterie::client::Error> {
//!     let client = Client::connect(["127.0.0.1:7400"], Options::default())?;
//!
//!     client.set("greeting", "hello").await?;
//!     if let Some(found) = client.get("greeting").await? {
//!         assert_eq!(found.value, "hello");
//!     }
//!
//!     // Registers are a second key space, with atomic updates.
//!     let visits = client.registers().increment("visits", 1).await?;
//!     println!("visits: {:?}", visits.integer());
//!     Ok(())
//! }
//! ```
//!
//! [`client`] describes retries, batches and scans, [`client::Group`] sorted items, and
//! [`client::registers`] compare-and-set, transactions, locks and watches. [`proto`] has
//! the generated gRPC messages and stubs.
//!
//! # Features
//!
//! The default feature `server` builds the node and the `coterie` binary. An application that only
//! needs the client sets `default-features = false`, and then compiles no storage engine, gossip,
//! command line or Lua.

// The client shares some modules with the server, and uses only a part of each.
#![cfg_attr(not(feature = "server"), allow(dead_code, unused_imports))]
#![cfg_attr(internal_docs, allow(missing_docs))]

pub mod client;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod clock_rate;
mod codec;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod collections;
mod consistency;
mod files;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod item;
mod number;
mod register_item;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod security;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod sync;
mod text;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod types;

// The server. Modules are public only for this workspace's tests and tools, and are no API. To see them
// in the documentation, pass `--cfg internal_docs` in RUSTDOCFLAGS.
#[cfg(feature = "server")]
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod api;
#[cfg(feature = "server")]
mod backup;
#[cfg(feature = "server")]
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod cli;
#[cfg(feature = "server")]
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod config;
#[cfg(all(feature = "server", any(test, fuzzing)))]
pub mod fuzz;
#[cfg(feature = "server")]
mod gossip;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod harness;
#[cfg(feature = "server")]
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod health;
#[cfg(feature = "server")]
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod http;
#[cfg(feature = "server")]
mod keepalive;
#[cfg(feature = "server")]
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod linearizability;
#[cfg(feature = "server")]
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod metrics;
#[cfg(feature = "server")]
mod node;
#[cfg(feature = "server")]
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod peers;
#[cfg(feature = "server")]
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod protocol;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod redis;
#[cfg(feature = "server")]
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod store;
#[cfg(feature = "server")]
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod telemetry;
#[cfg(feature = "server")]
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod term;
#[cfg(feature = "server")]
mod transfer;

/// The protocol buffers of `proto/coterie/v1`, generated.
///
/// A release can add fields, variants and methods. End each message that you construct with
/// `..Default::default()`, each pattern with `..`, and each `match` with a wildcard arm.
#[allow(missing_docs, clippy::all, clippy::pedantic)]
pub mod proto {
    include!("../proto/generated/coterie.v1.rs");
    /// The encoded descriptors, for reflection.
    pub const DESCRIPTORS: &[u8] = include_bytes!("../proto/generated/descriptors.bin");
    /// The domain of the `google.rpc.ErrorInfo` in every error.
    pub const ERROR_DOMAIN: &str = crate::codec::ERROR_DOMAIN;
    /// What the admin port says to a call: clients know it by these words, for it is no node's answer.
    pub const ADMIN_PORT_SPEAKS_HTTP: &str =
        "this is the admin port (HTTP); the port for clients is listen.client";

    /// The context of a client that has read nothing. A write with it replaces no value.
    pub(crate) const EMPTY_CONTEXT: &[u8] = &[0];

    /// The response metadata that reports unchecked writes: `true` for one, a count for a batch.
    pub(crate) const UNCHECKED: &str = "coterie-unchecked";

    /// The response metadata of a health check with a reading of the node's monotonic clock.
    pub(crate) const CLOCK: &str = "coterie-clock";
    /// The request metadata of a register write with its deadline on that clock.
    pub(crate) const DEADLINE: &str = "coterie-deadline";

    /// The key, in an error's `ErrorInfo`, of the index of a transaction's step that cannot run.
    pub(crate) const FAILED_STEP: &str = "step";

    /// The request metadata that asks for a partial scan. A node that supports those echoes it.
    pub(crate) const ALLOW_PARTIAL: &str = "coterie-allow-partial";
    /// The request metadata that asks a register scan to name the groups that have changed. A node echoes it.
    pub(crate) const GROUP_REPORTS: &str = "coterie-group-reports";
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
        /// The error reason for a call that expected another node.
        pub(crate) const WRONG_NODE: &str = "WRONG_NODE";
        /// The error reason for a call that expected another cluster.
        pub(crate) const WRONG_CLUSTER: &str = "WRONG_CLUSTER";
    }
}
