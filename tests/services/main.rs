//! The services, the admin port and the client together, over real connections on loopback, with
//! a node that lives in memory.

mod admin_commands;
mod admin_port;
mod auto_batch;
mod bad_input;
mod batches;
mod client;
#[path = "../common/mod.rs"]
mod common;
mod conflicts;
mod connections;
mod fake;
mod follow;
mod framing;
mod gzip;
mod identity;
mod limits;
mod operators;
mod plans;
mod ports;
mod reflection;
mod ring;
mod scans;
mod security;
mod sloppy;
mod status;
mod traces;
