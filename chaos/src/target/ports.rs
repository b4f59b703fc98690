//! Ports on 127.0.0.1 for the nodes of a local run, or for port forwards.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};

use anyhow::Context as _;

/// Blocks lie below the ephemeral ports of Linux and macOS, so that no outgoing connection takes the
/// port of a node while the node is down.
const FIRST: u16 = 12_000;
const BLOCKS: u16 = 16;
/// Enough for the lock and four ports for each of 120 nodes.
const BLOCK_PORTS: u16 = 500;
/// Client, internal, admin and Redis.
const NODE_PORTS: u16 = 4;

/// A block of ports. Concurrent runs skip it while its first port is bound.
#[derive(Debug)]
pub struct Ports {
    _lock: TcpListener,
    /// The client port of each node. Its other ports follow it.
    pub clients: Vec<u16>,
}

impl Ports {
    /// Reserves free ports for this many nodes.
    ///
    /// # Errors
    /// If every block is in use.
    pub fn reserve(nodes: usize) -> anyhow::Result<Self> {
        let start = rand::random_range(0..BLOCKS);
        let mut blocks = (0..BLOCKS).map(|at| FIRST + (start + at) % BLOCKS * BLOCK_PORTS);
        blocks.find_map(|first| Self::try_block(first, nodes)).with_context(|| {
            format!("no free ports on 127.0.0.1 from {FIRST} to {}", FIRST + BLOCKS * BLOCK_PORTS)
        })
    }

    fn try_block(first: u16, nodes: usize) -> Option<Self> {
        let lock = TcpListener::bind((Ipv4Addr::LOCALHOST, first)).ok()?;
        let clients = (first + 1..first + BLOCK_PORTS).step_by(NODE_PORTS.into());
        let clients: Vec<u16> = clients.take(nodes).collect();
        let is_free = |port| {
            let address = (Ipv4Addr::LOCALHOST, port);
            TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
        };
        let all_free = clients.iter().flat_map(|&port| port..port + NODE_PORTS).all(is_free);
        all_free.then_some(Self { _lock: lock, clients })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserved_block_is_not_handed_out_again() {
        let ports = Ports::reserve(120).unwrap();
        assert_eq!((ports.clients.len(), ports.clients[1] - ports.clients[0]), (120, 4));
        assert!(Ports::try_block(ports.clients[0] - 1, 1).is_none());
    }
}
