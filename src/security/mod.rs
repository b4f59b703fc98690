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

mod access;
pub(crate) mod audit;
mod authority;
mod caller;
mod certificate;
mod chain;
mod directory;
mod error;
mod files;
pub(crate) mod gossip;
mod handle;
mod keyring;
mod pem;
mod posture;
mod reload;
mod revocation;
mod revoked;
pub(crate) mod secrets;
mod sections;
mod settings;
mod snapshot;
mod stream;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod token;
#[cfg(test)]
mod trust_tests;
mod verify;
mod version1;

pub(crate) use self::access::Principal;
pub(crate) use self::authority::CertificateOptions;
pub(crate) use self::caller::{AuthError, Caller};
pub(crate) use self::directory::{Directory, Inventory, Step, WILDCARD};
pub(crate) use self::error::{Error, describe, describe_io, is_not_tls, tls_error};
pub use self::handle::Security;
pub(crate) use self::pem::{Identity, Roots, client_config};
pub(crate) use self::revocation::{Revocation, Target};
pub use self::settings::{Mode, SecuritySettings};
pub(crate) use self::settings::{NODE_DOMAIN, node_server_name};
pub(crate) use self::snapshot::{Port, Snapshot, any_peer};
pub(crate) use self::stream::{Stream, accept, connect, is_tls};
pub(crate) use self::token::Token;
