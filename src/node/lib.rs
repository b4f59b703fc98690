//! A node: its ports, its drivers and its settings, around the state machines of `coterie_protocol`.
//!
//! ```text
//!   server      starts and stops a node, and connects its core to the ports and drivers
//!   backup      backup, restore and salvage
//!   ports       serves clients and operators: gRPC, Redis and HTTP
//!   gossip      the driver for UDP, which runs the control core
//!   peers       the driver for the TCP streams between nodes
//!   telemetry   logs, and the export of metrics and traces
//!   config      the settings
//!   security    certificates, keys, users and the audit log
//!   pool        threads for work that blocks
//! ```
//!
//! A module imports only those below it. Start with `server`.

pub mod backup;
pub mod config;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod gossip;
pub mod peers;
mod pool;
pub mod ports;
pub mod security;
pub mod server;
pub mod telemetry;
