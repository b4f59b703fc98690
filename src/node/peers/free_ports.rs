//! Ports for tests that need an address before they listen on it, or listen on it again after a restart.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};

/// Below the ephemeral range, so that no outgoing connection takes a port while its node is not listening.
const FIRST: u16 = 12_000;
/// The ports of one test process, and the number of such ranges. Concurrent processes have nearby PIDs.
const EACH: u16 = 200;
const PROCESSES: u32 = 100;

/// A loopback address whose port is free for TCP and UDP, and unique within this process.
pub(crate) fn free_address() -> SocketAddr {
    static TAKEN: AtomicU16 = AtomicU16::new(0);
    let range = u16::try_from(std::process::id() % PROCESSES).expect("less than 100");
    loop {
        let taken = TAKEN.fetch_add(1, Ordering::Relaxed);
        assert!(taken < EACH, "the tests of one process take more than {EACH} ports");
        let address = SocketAddr::from(([127, 0, 0, 1], FIRST + range * EACH + taken));
        if TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok() {
            return address;
        }
    }
}
