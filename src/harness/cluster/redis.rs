//! The Redis ports of a local cluster.

use std::net::SocketAddr;

use super::place::PORT_STEP;
use super::plan::Plan;
use crate::config::Redis;

/// Where the nodes serve Redis clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RedisPorts {
    /// The configuration does not name the setting, so older binaries accept it.
    Closed,
    /// Each node decides at every start. A copy of its configuration can run on other ports.
    Auto,
    /// Node 0 listens at this address, and the others in steps from it.
    From(SocketAddr),
}

impl Plan {
    /// The Redis address of a node, or `None` if the port is closed or beyond 65535.
    pub(crate) fn redis_address(&self, node: u16) -> Option<SocketAddr> {
        let first = match self.redis {
            RedisPorts::Closed => return None,
            RedisPorts::Auto => Redis::auto_address(self.first)?,
            RedisPorts::From(first) => first,
        };
        Some(SocketAddr::new(first.ip(), first.port().checked_add(PORT_STEP * node)?))
    }

    /// The start of a node's [`Place::more`](super::Place::more).
    pub(super) fn redis_settings(&self, node: u16) -> String {
        let value = match (self.redis, self.redis_address(node)) {
            (RedisPorts::Auto, _) => "auto".to_owned(),
            (_, Some(address)) => address.to_string(),
            (_, None) => return String::new(),
        };
        format!("[listen]\nredis = \"{value}\"\n")
    }
}
