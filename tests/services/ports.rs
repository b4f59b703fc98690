//! Ports on 127.0.0.1, which is the only loopback address on macOS.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU16, Ordering};

use tokio::sync::RwLock;

use crate::common::{is_free, raise_file_limit};

/// Each test process uses one block. All blocks lie below the ephemeral ports.
const FIRST: u16 = 12_000;
const BLOCKS: u32 = 40;
const BLOCK_PORTS: u16 = 500;

/// Held for reading from before a spawn until the child is known to run.
pub static SPAWNING: RwLock<()> = RwLock::const_new(());

/// Waits for children that are being spawned. Until `exec`, they keep dropped listeners open.
pub async fn until_spawned() {
    drop(SPAWNING.write().await);
}

/// An address that no other test and no outgoing connection takes, even while nothing listens there.
pub fn free_address() -> SocketAddr {
    static TAKEN: AtomicU16 = AtomicU16::new(0);
    raise_file_limit();
    let block = u16::try_from(std::process::id() % BLOCKS).unwrap();
    loop {
        let taken = TAKEN.fetch_add(1, Ordering::Relaxed);
        assert!(taken < BLOCK_PORTS, "the tests need more than {BLOCK_PORTS} ports");
        let address = SocketAddr::from(([127, 0, 0, 1], FIRST + block * BLOCK_PORTS + taken));
        if is_free(address) {
            return address;
        }
    }
}
