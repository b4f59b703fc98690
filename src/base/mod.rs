//! Types and utilities that know nothing of the protocol.

pub mod clock_rate;
pub mod collections;
pub(crate) mod consistency;
pub(crate) mod files;
pub mod item;
#[cfg(feature = "server")]
pub mod linearizability;
#[cfg(feature = "server")]
pub(crate) mod memory_part;
#[cfg(feature = "server")]
pub mod metrics;
pub(crate) mod number;
pub(crate) mod register_item;
#[cfg(feature = "server")]
pub(crate) mod spelling;
pub mod sync;
pub(crate) mod text;
pub mod types;
