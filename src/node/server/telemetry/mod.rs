//! A node's logs, metrics and spans.

pub(super) mod capacity;
pub(super) mod events;
pub(super) mod hint_age;
pub(super) mod membership_log;
pub(super) mod metrics;
pub(super) mod slow_nodes;
pub(super) mod spans;
