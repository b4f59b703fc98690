//! Breaks a Coterie cluster in mid-load, and proves what became of every acknowledged write.
//!
//! ```text
//!   scenario ──▶ run ──┬─▶ target      the cluster: processes, namespaces, containers, pods
//!                      ├─▶ nemesis     faults, each of which must be seen to take effect
//!                      ├─▶ workload    clients, by way of the store's own API
//!                      ├─▶ registers   clients of the `Registers` service, or of the Redis port
//!                      ├─▶ carts       clients of sorted groups
//!                      ├─▶ ranges      clients that delete ranges of sorted groups
//!                      ├─▶ transfers   clients that move amounts within register groups
//!                      ├─▶ backups     a backup during each fault
//!                      ├─▶ compare     the same register clients and faults, on Valkey
//!                      ├─▶ repairs     counts hinted handoff and read repair
//!                      ├─▶ settle      heal, wait, read every key back and look at every copy
//!                      ├─▶ restore     restore each backup into a new cluster, and read again
//!                      │        │
//!                      │     history   what was asked, answered and done, as it happens (NDJSON)
//!                      ▼        ▼
//!                   verdict ◀─ checkers   which know the history, and nothing of the server
//!                      ▼
//!                   report     one HTML file
//! ```
//!
//! The harness knows the store only as a client does. A run is judged from its history alone, so
//! `coterie-chaos check` comes to the same verdict again.
//!
//! `sick_node` uses the same parts to compare several clusters, each with one sick node. `zones` uses
//! them to measure latency across zones.

mod backups;
mod bulk;
mod bulk_value;
mod caller;
mod carts;
mod checkers;
mod cli;
#[cfg(test)]
mod closed_port;
mod compare;
mod credentials;
mod fault;
mod history;
mod nemesis;
mod partition;
mod proxy;
mod ranges;
mod registers;
mod repairs;
mod report;
mod restore;
mod run;
mod scenario;
mod scrape;
mod settle;
mod sick_node;
mod spelling;
mod stock;
mod target;
mod transfers;
mod verdict;
mod workload;
mod zones;

pub use cli::main;
