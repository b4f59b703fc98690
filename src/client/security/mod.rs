//! TLS and tokens, as far as both the client and a node need them. This is not API.
//!
//! No type here shows a key or a token in its `Debug` output or in an error.

mod certificate;
mod chain;
mod error;
pub mod files;
mod pem;
mod revoked;
pub mod secrets;
mod sections;
mod settings;
mod stream;
mod token;
mod usage;
mod verify;
mod version1;

pub use self::certificate::{Certificate, normal_serial, x509};
pub use self::chain::{Chain, is_ca_expiry};
pub use self::error::{Error, Result, date, describe, describe_io, is_not_tls, tls_error};
pub use self::pem::{
    Identity, PROVIDER, Roots, algorithms, certificates, client_builder, leaf, leaf_first,
};
pub use self::revoked::{Issuer, Revoked};
pub use self::settings::{
    ACCESS_FILE, CA_FILE, KEYRING_FILE, Mode, NODE_DOMAIN, Paths, SHARED_STEM, SecuritySettings,
    node_server_name,
};
pub use self::stream::{Stream, connect, is_tls};
pub use self::token::{Hash, Token, random_secret, sha256};
pub use self::usage::{Usage, Verified};
pub use self::verify::{KeyPossession, NamedServer, Trust, client_config};
pub use self::version1::verify_signature;
