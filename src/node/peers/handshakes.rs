//! Bounds the incoming connections that have not been accepted as a peer's yet.
//!
//! At the limit, a new connection evicts the oldest one of the IP address that has the most. Idle or
//! slow connections therefore cannot lock out a peer.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use coterie_base::SmallMap;
use coterie_base::metrics::Limit;
use coterie_base::sync::lock;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

/// A new connection is safe from eviction for this long, so that a peer which shares its IP address
/// with a flood can finish. With 128 slots, a full listen backlog still drains before that peer
/// gives up.
const PROTECTED_FOR: Duration = Duration::from_millis(100);

type Open = Arc<Mutex<SmallMap<u64, Handshake>>>;

pub(super) struct Handshakes {
    max: usize,
    next: u64,
    open: Open,
}

/// A connection's place among the handshakes. Dropping it frees the place.
pub(super) struct Slot {
    number: u64,
    open: Open,
}

struct Handshake {
    remote: SocketAddr,
    started: Instant,
    closing: CancellationToken,
}

impl Handshakes {
    pub(super) fn new(max: usize) -> Self {
        Self { max, next: 0, open: Open::default() }
    }

    /// Frees a place if none is free. Returns the address of the connection that was evicted.
    pub(super) async fn make_room(&self) -> Option<SocketAddr> {
        loop {
            let (number, started) = self.victim()?;
            if started.elapsed() < PROTECTED_FOR {
                sleep_until(started + PROTECTED_FOR).await;
            } else if let Some(evicted) = lock(&self.open).remove(&number) {
                Limit::PeerHandshakes.reached(self.max);
                evicted.closing.cancel();
                return Some(evicted.remote);
            }
        }
    }

    /// Adds a connection. `closing` is cancelled if it is evicted.
    pub(super) fn add(&mut self, remote: SocketAddr, closing: CancellationToken) -> Slot {
        self.next += 1;
        lock(&self.open).insert(self.next, Handshake { remote, started: Instant::now(), closing });
        Slot { number: self.next, open: self.open.clone() }
    }

    fn victim(&self) -> Option<(u64, Instant)> {
        let open = lock(&self.open);
        if open.len() < self.max {
            return None;
        }
        let mut counts = SmallMap::<IpAddr, usize>::new();
        for handshake in open.values() {
            *counts.entry(handshake.remote.ip()).or_default() += 1;
        }
        // Of equal candidates, the last and therefore oldest is chosen.
        let victim = open.iter().rev().max_by_key(|(_, it)| counts[&it.remote.ip()]);
        victim.map(|(number, handshake)| (*number, handshake.started))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        lock(&self.open).remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_oldest_connection_of_the_busiest_address_is_evicted() {
        let mut handshakes = Handshakes::new(3);
        let remotes = [(1, 1), (2, 1), (2, 2)];
        let remotes = remotes.map(|(host, port)| SocketAddr::from(([127, 0, 0, host], port)));
        let (closing, start) = ([(); 3].map(|()| CancellationToken::new()), Instant::now());
        let _slots = [0, 1, 2].map(|i| handshakes.add(remotes[i], closing[i].clone()));
        assert_eq!(handshakes.make_room().await, Some(remotes[1]));
        assert!(start.elapsed() >= PROTECTED_FOR);
        assert_eq!(closing.map(|it| it.is_cancelled()), [false, true, false]);
        drop(handshakes.add(remotes[1], CancellationToken::new()));
        assert_eq!(handshakes.make_room().await, None);
    }
}
