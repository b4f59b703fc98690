//! Everything wired together: one node from its start to its end.
//!
//! ```text
//!  main thread (or several)  data path: workers, streams, gRPC, timers
//!  gossip                    UDP and the control core; nothing delays it
//!  commit, mark              the committer and its mark
//!  admin                     HTTP; answers even if the data path stands still
//!  read                      point reads that wait for the disk; started on demand
//!  directory                 checks that the data directory is still in place
//!  a few more                scans of the store, and what operators look up there
//! ```
//!
//! Start: reserve every port, open the data folder, start the committer, the workers, the streams,
//! the gossip, the services; a port refuses connections until it is served.
//! Stop: no new requests, wait for those under way, commit and sync
//! what is queued, write the mark, close. A store that failed, or a defect, stops the node at
//! once and loudly; from then on it acknowledges nothing.

mod availability;
#[cfg(test)]
mod capture_tests;
#[cfg(test)]
mod cluster_tests;
mod collector;
mod compat;
mod cores;
mod directory_watch;
mod disk_watch;
mod ending;
mod events;
mod gauges;
mod handle;
mod hint_age;
pub mod host;
#[cfg(test)]
mod host_tests;
mod hosted;
mod inspect;
mod inspect_register;
mod majority;
mod membership_log;
mod metrics;
mod orders;
mod peer_answers;
mod peer_calls;
mod ports;
mod read_failures;
mod readiness;
mod rebuild_reports;
#[cfg(test)]
mod register_tests;
mod reports;
mod requests;
mod run;
#[cfg(test)]
mod scan_tests;
mod script_pool;
mod shutdown_delay;
mod slow_nodes;
mod spans;
mod start;
mod strict;
#[cfg(test)]
mod tests;
mod vitals;
mod watched_store;
mod window;
mod wires;

pub use compat::{Cores, RealCores, Serve, Services, Start, run, serve};
pub(crate) use cores::run_server;
pub(crate) use cores::seeded_defect;
pub use ending::{ComesBack, Ending, Failed};
pub use handle::NodeHandle;
pub(crate) use ports::Reserved;
pub use ports::{PortError, Ports};
pub use reports::Reports;
pub use run::Served;
pub use start::{Node, Prepared};
