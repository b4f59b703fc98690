//! The benchmark's load. `coterie bench` sends it to nodes, and `coterie-bench` also to other stores.
//!
//! [`clients`] send the [`request`]s through a [`link`], and with `--verify` note their writes in a
//! [`book`]. A [`row`] holds the figures of one workload, with their [`conditions`].

pub mod book;
pub mod clients;
pub mod conditions;
pub mod link;
pub mod request;
pub mod row;
