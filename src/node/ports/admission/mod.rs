//! Decides whether a call may run: its credentials, its target and the limits on load.

pub(crate) mod access;
pub(super) mod gate;
pub(super) mod guard;
pub(super) mod identity;
pub(crate) mod memory;
pub(crate) mod remote;
pub(super) mod strangers;
pub(crate) mod usage;
