//! Connections, TLS and the framing of gRPC messages.

pub(super) mod backlog;
pub(crate) mod capacity;
pub(crate) mod closing;
pub(crate) mod connection;
pub(super) mod empty_frames;
pub(super) mod gzip;
pub(super) mod inline;
pub(super) mod request_body;
mod stream;
pub(super) mod unary;
mod vanished;
