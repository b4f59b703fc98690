//! `coterie bench`: measures throughput and latency of a cluster, or of gRPC echo servers.
//!
//! [`target`] drives the load generator against servers, and [`link`] speaks their protocols.
//! [`series`] interleaves such runs, [`outcome`] holds the figures, and [`table`] shows them.
//! [`sizes`] has the rows of `--data`. For the other flags, [`servers`] starts or finds what is
//! measured, and [`suite`] and [`compare`] choose the cases.

pub mod book;
pub mod compare;
pub mod conditions;
pub mod echo;
pub mod etcd;
pub mod link;
pub mod outcome;
pub mod request;
pub mod resp;
pub mod series;
pub mod servers;
pub mod side;
pub mod size;
pub mod sizes;
pub mod suite;
pub mod summary;
pub mod table;
pub mod target;
pub mod usage;
pub mod valkey;
