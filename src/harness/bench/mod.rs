//! `coterie bench`: measures throughput and latency of a cluster, or of gRPC echo servers.
//!
//! [`servers`] starts what is measured, [`target`] drives the load generator against it, and
//! [`suite`] and [`compare`] interleave such runs in [`pairs`]. [`sizes`] measures large data sets,
//! and [`link`] lets the same load generator drive [`etcd`] and [`valkey`].

pub mod book;
pub mod compare;
pub mod echo;
pub mod etcd;
pub mod link;
pub mod pairs;
pub mod request;
pub mod row;
pub mod servers;
pub mod side;
pub mod sizes;
pub mod suite;
pub mod target;
pub mod usage;
pub mod valkey;
