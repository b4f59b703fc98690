//! Ports that refuse clients because they are at their connection limit.

use coterie_base::text::count;
use coterie_proto::FullPort;

/// A port for clients. Both Redis listeners share one limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientPort {
    Grpc,
    Redis,
}

impl ClientPort {
    /// As in its setting under `listen`.
    pub fn label(self) -> &'static str {
        match self {
            Self::Grpc => "client",
            Self::Redis => "redis",
        }
    }

    /// The report that it is at this limit.
    pub fn full(self, connections_max: usize) -> FullPort {
        FullPort { port: self.label().to_owned(), connections_max: connections_max as u64 }
    }
}

/// What is said about the node of a full port.
pub(super) fn warning(full: &FullPort) -> String {
    let port = if full.port == ClientPort::Redis.label() { "Redis" } else { &full.port };
    let limit = count(full.connections_max, "connection");
    format!("refuses new connections to its {port} port, which is at its limit of {limit}")
}
