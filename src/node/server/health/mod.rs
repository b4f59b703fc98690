//! What a node knows about its own health, and the reports that it exchanges with its peers.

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
