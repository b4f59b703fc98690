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
//! Start: reserve every port, open the data directory, start the committer, the workers, the streams,
//! the gossip, the services; a port refuses connections until it is served.
//! Stop: no new requests, wait for those under way, commit and sync
//! what is queued, write the mark, close. A store that failed, or a defect, stops the node at
//! once and loudly; from then on it acknowledges nothing.

mod handle;
mod health;
mod host;
mod lifecycle;
mod requests;
mod returning;
mod telemetry;
#[cfg(test)]
mod tests;
mod top;

use std::sync::OnceLock;

pub use lifecycle::ending::{ComesBack, Failed};
pub use lifecycle::enforced;
pub use lifecycle::ports::Reserved;
pub use lifecycle::run::run_server;
pub use lifecycle::start::seeds;

/// The commit of this build, which is empty if it is unknown. The binary sets it at its start. As a
/// constant, it would make every edit recompile this crate.
pub static COMMIT: OnceLock<&str> = OnceLock::new();
