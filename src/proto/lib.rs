//! The protocol buffers of `proto/coterie/v1`, generated.
//!
//! A release can add fields, variants and methods. End each message that you construct with
//! `..Default::default()`, each pattern with `..`, and each `match` with a wildcard arm.

#![warn(missing_docs)]

mod accessors;
pub(crate) mod codec;
mod conflict;
mod entry;

#[allow(missing_docs, clippy::all, clippy::pedantic)]
mod generated {
    include!("generated/coterie.v1.rs");
}

pub use self::generated::*;

/// The encoded descriptors, for reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");
/// The domain of the `google.rpc.ErrorInfo` in every error.
pub const ERROR_DOMAIN: &str = codec::ERROR_DOMAIN;
/// What the admin port says to a call: clients know it by these words, for it is no node's answer.
pub const ADMIN_PORT_SPEAKS_HTTP: &str =
    "this is the admin port (HTTP); the port for clients is listen.client";

/// The error reason of a read that has found a [`Conflict`].
#[doc(hidden)]
pub const CONFLICT: &str = "CONFLICT";
/// The error reason of a request that a node or a proxy has refused for its size.
#[doc(hidden)]
pub const REQUEST_TOO_LARGE: &str = "REQUEST_TOO_LARGE";
/// The key, in an error's `ErrorInfo`, that is `true` if enough nodes were up for a sloppy quorum.
#[doc(hidden)]
pub const SLOPPY_WOULD_HELP: &str = "sloppy_would_help";

/// The context of a client that has read nothing. A write with it replaces no value.
#[doc(hidden)]
pub const EMPTY_CONTEXT: &[u8] = &[0];

/// The response metadata that reports unchecked writes: `true` for one, a count for a batch.
#[doc(hidden)]
pub const UNCHECKED: &str = "coterie-unchecked";

/// The key, in an error's `ErrorInfo`, of the index of a transaction's step that cannot run.
#[doc(hidden)]
pub const FAILED_STEP: &str = "step";

/// The request metadata that asks for a partial scan. A node that supports those echoes it.
#[doc(hidden)]
pub const ALLOW_PARTIAL: &str = "coterie-allow-partial";
/// The request metadata that asks a register scan to name the groups that have changed. A node echoes it.
#[doc(hidden)]
pub const GROUP_REPORTS: &str = "coterie-group-reports";
/// The request metadata with the consistency level of a register scan, as its number.
#[doc(hidden)]
pub const SCAN_CONSISTENCY: &str = "coterie-consistency";

/// The metadata by which a client states whom it expects at an address.
#[doc(hidden)]
pub mod identity {
    /// Request metadata: the ID of the node that the call is meant for.
    pub const EXPECTED_NODE: &str = "coterie-expected-node";
    /// Request metadata: the fingerprint of the cluster that the call is meant for.
    pub const EXPECTED_CLUSTER: &str = "coterie-expected-cluster";
    /// The value of [`EXPECTED_CLUSTER`] that asks for [`FINGERPRINT`].
    pub const ANY_CLUSTER: &str = "any";
    /// Response metadata: the fingerprint of the node's cluster.
    pub const FINGERPRINT: &str = "coterie-cluster";
    /// Request metadata: the caller of `Status` needs only the nodes and their addresses.
    pub const DISCOVERY: &str = "coterie-discovery";
    /// The error reason for a call that expected another node.
    pub const WRONG_NODE: &str = "WRONG_NODE";
    /// The error reason for a call that expected another cluster.
    pub const WRONG_CLUSTER: &str = "WRONG_CLUSTER";
}
