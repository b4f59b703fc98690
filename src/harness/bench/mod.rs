//! `coterie bench`: measures throughput and latency of a cluster, or of gRPC echo servers.
//!
//! [`servers`] starts what is measured, [`target`] drives the load generator against it, and
//! [`suite`] and [`compare`] interleave such runs in [`pairs`].

pub mod book;
pub mod compare;
pub mod echo;
pub mod pairs;
pub mod request;
pub mod row;
pub mod servers;
pub mod side;
pub mod suite;
pub mod target;
