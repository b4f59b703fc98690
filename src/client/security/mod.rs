//! TLS and tokens, as far as both the client and a node need them. This is not API.
//!
//! No type here shows a key or a token in its `Debug` output or in an error.

pub(crate) mod certificate;
pub(crate) mod chain;
pub(crate) mod error;
pub(crate) mod files;
pub(crate) mod pem;
pub(crate) mod revoked;
pub(crate) mod secrets;
pub(crate) mod sections;
pub(crate) mod settings;
pub(crate) mod stream;
pub(crate) mod token;
pub(crate) mod usage;
pub(crate) mod verify;
pub(crate) mod version1;

pub(crate) use self::error::{Error, describe, describe_io, is_not_tls, tls_error};
pub(crate) use self::pem::{Identity, Roots};
pub use self::settings::{Mode, SecuritySettings};
pub(crate) use self::settings::{NODE_DOMAIN, node_server_name};
pub(crate) use self::stream::{Stream, connect, is_tls};
pub(crate) use self::token::Token;
pub(crate) use self::verify::client_config;
