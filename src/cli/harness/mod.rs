//! Tooling that runs real nodes: the local cluster launcher, the load generator, and the benchmark and
//! demo built on them.
//!
//! This module is public only for this workspace's benchmarks and tests. It is not a stable API.

pub mod bench;
pub mod cluster;
pub(crate) mod demo;
#[cfg(test)]
pub(crate) mod fake;
pub mod load;
pub(crate) mod verdict;
