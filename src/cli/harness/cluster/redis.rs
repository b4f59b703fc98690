//! The Redis ports of a local cluster.

use std::net::SocketAddr;

use coterie_node::config::Redis;

use super::place::PORT_STEP;

/// Where the nodes serve Redis clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RedisPorts {
    /// No node serves them.
    Closed,
    /// Each node derives the port from its client port at every start, so a copy of its configuration can run on other
    /// ports.
    Auto,
    /// Node 0 listens at this address, and the others in steps from it.
    From(SocketAddr),
}

impl RedisPorts {
    /// The Redis address of a node, or `None` if the port is closed or beyond 65535.
    pub(super) fn address(self, first_client: SocketAddr, node: u16) -> Option<SocketAddr> {
        let first = match self {
            RedisPorts::Closed => return None,
            RedisPorts::Auto => Redis::auto_address(first_client)?,
            RedisPorts::From(first) => first,
        };
        Some(SocketAddr::new(first.ip(), first.port().checked_add(PORT_STEP * node)?))
    }

    /// The start of a node's [`Place::more`](super::Place::more).
    pub(super) fn settings(self, first_client: SocketAddr, node: u16) -> String {
        let value = match (self, self.address(first_client, node)) {
            (RedisPorts::Auto, _) => "auto".to_owned(),
            (_, Some(address)) => address.to_string(),
            (_, None) => return String::new(),
        };
        format!("[listen]\nredis = \"{value}\"\n")
    }
}
