//! Tooling that runs real nodes: the local cluster launcher, the load generator, the chart writer,
//! and the benchmark and demo built on them.
//!
//! This module is public only for this package's benches and tests. It is not a stable API.

pub(crate) mod bench;
pub(crate) mod chart;
pub mod cluster;
pub(crate) mod demo;
#[cfg(test)]
pub(crate) mod fake;
pub mod load;
