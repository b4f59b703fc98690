//! Membership changes, automatic and by admin command, and the exchange of cluster state.

pub(super) mod changes;
pub(super) mod commands;
pub(super) mod coordinator;
pub(super) mod exchange;
mod joins;
