//! Real processes: the binary itself, sockets on loopback, data on disk, and signals. What the
//! simulator cannot cover (the engine, the transports, the kernel) is covered here.
//!
//! ```text
//!   test ── spawn, SIGKILL, SIGSTOP, SIGTERM ──▶ coterie serve × n     a directory and an address
//!     ├──── load: unique keys, request ids ────▶ client ports          of its own for each test
//!     ├──── garbage ───────────────────────────▶ every port
//!     └──── verify: every acknowledged write, from each node
//! ```
//!
//! - Every wait has a limit. It only catches hangs: claims about speed are goals of
//!   `coterie-bench`.
//! - Nothing but children of these tests is ever signalled, by process id. A child ends with its
//!   test, however that ends: its standard input is a pipe from here.
//! - [`turn`] limits the clusters that run at a time.

mod acknowledged_writes;
mod additions;
mod arguments;
mod backup;
mod backup_guards;
mod bad_calls;
mod batches;
mod broken_disks;
mod capacity;
mod cli;
mod cluster;
mod cluster_view;
#[path = "../common/mod.rs"]
mod common;
mod conflicts;
mod counts;
mod damage;
mod directories;
mod disks;
mod explain;
mod exports;
mod foreign;
mod garbage;
mod group_snapshots;
mod groups;
mod handoff;
mod healing;
mod import_defaults;
#[cfg(target_os = "linux")]
mod import_memory;
mod import_redis;
mod impostors;
mod init;
mod interrupted_work;
mod kills;
mod late_attempts;
mod load;
mod log_pipe;
mod logs;
mod lost_disks;
mod lost_majority;
mod membership_log;
mod metrics;
mod network_paths;
mod notice;
#[cfg(target_os = "linux")]
mod open_files;
mod otlp;
mod pause;
mod procedures;
mod process;
mod readiness;
mod recovery;
mod redis;
mod register_group_copies;
mod register_groups;
mod register_tools;
mod registers;
mod relays;
mod restarts;
mod reused_addresses;
mod ring;
mod scans;
mod selective_restore;
mod sessions;
mod shared_channel;
mod shutdown;
mod slow_link;
mod startup;
mod stored_data;
#[cfg(target_os = "linux")]
mod terminal;
mod tombstones;
/// The example is a test, too.
#[path = "../../examples/tour.rs"]
#[expect(dead_code, reason = "its main is for people")]
mod tour;
mod traces;
mod transfer;
mod turn;
mod version;
mod witnesses;
