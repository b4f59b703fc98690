//! Connections and TLS, for all ports.

pub(super) mod backlog;
pub(crate) mod capacity;
pub(crate) mod closing;
pub(crate) mod connection;
pub(super) mod empty_frames;
pub(super) mod stalls;
mod stream;
mod vanished;
