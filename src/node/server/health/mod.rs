//! What a node knows about its own health, and the reports that it exchanges with its peers.
//!
//! A *report* is one node's state, as a `NodeReport`. A *collection* asks the nodes for their reports, and its result
//! is a *cluster view*. That is unrelated to the workers' `View`, which holds the placement. A member is `home` if a
//! live placement version includes its name with its node ID.

pub(super) mod availability;
pub(super) mod collector;
pub(super) mod directory_watch;
pub(super) mod disk_watch;
pub(super) mod gauges;
pub(super) mod healing;
mod links;
pub(super) mod majority;
pub(super) mod node_reports;
pub(super) mod own_report;
pub(super) mod peer_answers;
pub(super) mod peer_calls;
pub(super) mod read_failures;
pub(super) mod readiness;
pub(super) mod rebuild_reports;
mod redis_host;
pub(super) mod rollback;
pub(super) mod strict;
pub(super) mod watched_store;
