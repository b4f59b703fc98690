//! `coterie bench`: measures throughput and latency of a cluster, or of gRPC echo servers.
//!
//! [`servers`] starts what is measured, and [`target`] drives the load generator against it.
//! [`series`] interleaves such runs, and [`summary`] turns them into medians and ratios. [`suite`],
//! [`compare`] and [`sizes`] choose the cases. [`link`] also drives [`etcd`] and [`valkey`].

pub mod book;
pub mod compare;
pub mod echo;
pub mod etcd;
pub mod link;
pub mod request;
pub mod resp;
pub mod row;
pub mod series;
pub mod servers;
pub mod side;
pub mod sizes;
pub mod suite;
pub mod summary;
pub mod target;
pub mod usage;
pub mod valkey;
