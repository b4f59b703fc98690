//! Connections, TLS and the framing of gRPC messages.

pub(super) mod backlog;
pub(crate) mod closing;
pub(crate) mod connection;
pub(super) mod gzip;
pub(super) mod inline;
mod stream;
pub(super) mod unary;
