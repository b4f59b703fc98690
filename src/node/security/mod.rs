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
#[cfg(test)]
mod client_tests;
mod directory;
pub(crate) mod gossip;
mod handle;
mod keyring;
mod pinned;
mod posture;
mod reload;
mod revocation;
mod shared_names;
mod snapshot;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod trust_tests;

pub(crate) use self::access::Principal;
pub use self::authority::CertificateOptions;
pub(crate) use self::caller::{AuthError, Caller};
pub use self::directory::{Directory, Inventory, Step, WILDCARD};
pub use self::handle::Security;
pub(crate) use self::handle::accept;
pub use self::pinned::pinning_config;
pub use self::revocation::{Revocation, Target};
pub(crate) use self::snapshot::{Port, Snapshot, any_peer};
