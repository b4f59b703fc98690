//! The released ways to embed a node, as adapters around the ones that the product uses.

mod backend;
mod host;
mod start;

pub use self::host::DataCore;
pub use self::start::{Cores, RealCores, Serve, Services, Start, run, serve};
