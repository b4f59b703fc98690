//! How many connections a port takes, and whether it is refusing further ones.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use coterie_base::metrics::{Kind, Limit, Page};
use coterie_base::sync::lock;
use coterie_health::ClientPort;
use coterie_proto::FullPort;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A port whose clients come and go can have room whenever it is checked, and still refuse many of them.
const REFUSAL_COUNTS_FOR: Duration = Duration::from_secs(10);

/// The connection limit of one port, or of several that share it.
#[derive(Debug)]
pub struct Capacity {
    free: Arc<Semaphore>,
    connections_max: usize,
    last_refusal: Mutex<Option<Instant>>,
}

/// The open ports of a node that refuse clients at their limit.
#[derive(Debug, Default)]
pub struct ClientPorts(Mutex<Vec<(ClientPort, Arc<Capacity>)>>);

impl Capacity {
    pub(crate) fn new(connections_max: usize) -> Arc<Self> {
        let free = Arc::new(Semaphore::new(connections_max));
        Arc::new(Self { free, connections_max, last_refusal: Mutex::default() })
    }

    pub(super) fn connections_max(&self) -> usize {
        self.connections_max
    }

    pub(super) fn is_full(&self) -> bool {
        self.free.available_permits() == 0
    }

    /// A permit for one connection. If there is none, the refusal is counted.
    pub(super) fn admit(&self) -> Option<OwnedSemaphorePermit> {
        let place = self.free.clone().try_acquire_owned().ok();
        if place.is_none() {
            *lock(&self.last_refusal) = Some(Instant::now());
            Limit::ClientConnections.reached(self.connections_max);
        }
        place
    }

    /// Being full is not enough, because a secured port then evicts callers without credentials.
    fn is_refusing(&self, now: Instant) -> bool {
        lock(&self.last_refusal).is_some_and(|at| self.is_full() || now - at < REFUSAL_COUNTS_FOR)
    }
}

impl ClientPorts {
    pub fn open(&self, port: ClientPort, connections_max: usize) -> Arc<Capacity> {
        let capacity = Capacity::new(connections_max);
        let mut ports = lock(&self.0);
        ports.retain(|(other, _)| *other != port);
        ports.push((port, capacity.clone()));
        capacity
    }

    pub(crate) fn refusing(&self, now: Instant) -> Vec<FullPort> {
        let ports = lock(&self.0);
        let refusing = ports.iter().filter(|(_, capacity)| capacity.is_refusing(now));
        refusing.map(|(port, capacity)| port.full(capacity.connections_max)).collect()
    }

    pub fn write(&self, page: &mut Page) {
        let help = "1 while a port refuses clients because it is at its connection limit.";
        let family = page.family("coterie_port_refusing", Kind::Gauge, help);
        for (port, capacity) in &*lock(&self.0) {
            let is_refusing = capacity.is_refusing(Instant::now());
            family.sample(&[("port", port.label())], u64::from(is_refusing));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_refusing_from_its_first_refusal_until_it_has_room_and_has_refused_none_lately() {
        let ports = ClientPorts::default();
        let _client = ports.open(ClientPort::Grpc, 1);
        let redis = ports.open(ClientPort::Redis, 1);
        let place = redis.admit().unwrap();
        assert_eq!(ports.refusing(Instant::now()), []);

        let before = Instant::now();
        assert!(redis.admit().is_none());
        let later = Instant::now() + REFUSAL_COUNTS_FOR;
        let full = [ClientPort::Redis.full(1)];
        assert_eq!(ports.refusing(later), full);
        drop(place);
        assert_eq!(ports.refusing(before), full);
        assert_eq!(ports.refusing(later), []);
    }
}
