//! The servers of a node, [`grpc`], [`redis`] and [`http`], and what they share.
//!
//! All three reach the node through the traits in [`node`], and accept connections through `transport`.
//! `admission` decides whether a call may run, and `scan` pages the scans of gRPC and Redis clients.
//! `methods` says how each gRPC method is admitted, dispatched and counted.

pub mod grpc;
pub mod http;
pub mod redis;

pub(crate) mod admission;
pub(crate) mod cache;
pub mod calls;
pub(crate) mod conflict;
pub(crate) mod error;
pub mod held_hints;
mod methods;
pub mod node;
pub(crate) mod register_error;
mod request;
pub(crate) mod scan;
mod settings;
pub(crate) mod timer;
pub(crate) mod trace;
pub(crate) mod transport;

pub use self::admission::memory::Pool;
pub use self::request::TTL_MS_MAX;
pub use self::settings::Settings;
pub(crate) use self::settings::request_bytes_max;
