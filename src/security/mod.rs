//! TLS, the gossip keyring, and who may do what.
//!
//! ```text
//!   Directory ──writes──▶ CA bundle, certificate, key ─┐
//!   (or openssl,          gossip keyring ──────────────┼─ polled ─▶ Security ─▶ Snapshot
//!    cert-manager)        access file ─────────────────┘
//! ```
//!
//! - A [`Snapshot`] never changes. A reload replaces it, and a rejected file leaves its part as it
//!   was.
//! - A node without security has no [`Security`] at all.
//! - No type here shows a key or a token in its `Debug` output or in an error.

// The client needs these too.
mod certificate;
mod chain;
mod error;
mod files;
mod pem;
mod revoked;
pub(crate) mod secrets;
mod sections;
mod settings;
mod stream;
mod token;
mod usage;
mod verify;
mod version1;

#[cfg(feature = "server")]
mod access;
#[cfg(feature = "server")]
pub(crate) mod audit;
#[cfg(feature = "server")]
mod authority;
#[cfg(feature = "server")]
mod caller;
#[cfg(feature = "server")]
mod directory;
#[cfg(feature = "server")]
pub(crate) mod gossip;
#[cfg(feature = "server")]
mod handle;
#[cfg(feature = "server")]
mod keyring;
#[cfg(feature = "server")]
mod pinned;
#[cfg(feature = "server")]
mod posture;
#[cfg(feature = "server")]
mod reload;
#[cfg(feature = "server")]
mod revocation;
#[cfg(feature = "server")]
mod shared_names;
#[cfg(feature = "server")]
mod snapshot;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod trust_tests;

pub(crate) use self::error::{Error, describe, describe_io, is_not_tls, tls_error};
#[cfg(feature = "server")]
pub use self::handle::Security;
pub(crate) use self::pem::{Identity, Roots};
pub use self::settings::{Mode, SecuritySettings};
pub(crate) use self::settings::{NODE_DOMAIN, node_server_name};
pub(crate) use self::stream::{Stream, connect, is_tls};
pub(crate) use self::token::Token;
pub(crate) use self::verify::client_config;
#[cfg(feature = "server")]
pub(crate) use self::{
    access::Principal,
    authority::CertificateOptions,
    caller::{AuthError, Caller},
    directory::{Directory, Inventory, Step, WILDCARD},
    pinned::pinning_config,
    revocation::{Revocation, Target},
    snapshot::{Port, Snapshot, any_peer},
    stream::accept,
};
