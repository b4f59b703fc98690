//! The local cluster launcher: nodes as child processes on loopback.
//!
//! A [`Plan`] lays out a cluster, a [`Place`] configures and starts one node, a [`Process`] is one
//! child, and a [`Cluster`] supervises them.

mod nodes;
mod place;
mod plan;
mod process;
mod redis;
mod resize;
mod secure;

pub use nodes::{Cluster, POLL_INTERVAL};
pub use place::Place;
pub use plan::{Durability, Plan, temporary_dir, this_program, threads_of};
pub use process::{Process, Signal};
pub(crate) use redis::RedisPorts;
pub(crate) use secure::SecurityFiles;
