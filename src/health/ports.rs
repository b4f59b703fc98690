//! Ports that refuse clients because they are at their connection limit.

use crate::base::text::count;
use crate::proto::FullPort;

/// A port for clients. Both Redis listeners share one limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientPort {
    Grpc,
    Redis,
}

impl ClientPort {
    /// As in its setting under `listen`.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Grpc => "client",
            Self::Redis => "redis",
        }
    }
}

impl FullPort {
    pub(crate) fn new(port: ClientPort, connections_max: usize) -> Self {
        Self { port: port.label().to_owned(), connections_max: connections_max as u64 }
    }

    /// What is said about its node.
    pub(super) fn warning(&self) -> String {
        let port = if self.port == ClientPort::Redis.label() { "Redis" } else { &self.port };
        let limit = count(self.connections_max, "connection");
        format!("refuses new connections to its {port} port, which is at its limit of {limit}")
    }
}
