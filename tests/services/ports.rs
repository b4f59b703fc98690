//! Ports on 127.0.0.1, which is the only loopback address on macOS.

use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};

use tokio::net::TcpSocket;

use crate::common::raise_file_limit;

/// Each test process uses one block. All blocks lie below the ephemeral ports.
const FIRST: u16 = 12_000;
const BLOCKS: u32 = 40;
const BLOCK_PORTS: u16 = 500;

/// An address that no other test and no outgoing connection takes, even while nothing listens there.
pub fn free_address() -> SocketAddr {
    static TAKEN: AtomicU16 = AtomicU16::new(0);
    raise_file_limit();
    let block = u16::try_from(std::process::id() % BLOCKS).unwrap();
    loop {
        let taken = TAKEN.fetch_add(1, Ordering::Relaxed);
        assert!(taken < BLOCK_PORTS, "the tests need more than {BLOCK_PORTS} ports");
        let address = SocketAddr::from(([127, 0, 0, 1], FIRST + block * BLOCK_PORTS + taken));
        // The probe does not listen, because a child that is being spawned keeps it open briefly.
        let probe = TcpSocket::new_v4().unwrap();
        probe.set_reuseaddr(true).unwrap();
        if probe.bind(address).is_ok() && UdpSocket::bind(address).is_ok() {
            return address;
        }
    }
}
