//! Keeps *strangers*, the connections that have not had a request authorized, from filling the client port.
//!
//! At a limit, the oldest such connection is closed instead of the new one, so idle sockets cannot
//! lock out clients or probes. Source addresses do not matter, since a load balancer hides them.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use coterie_base::metrics::Limit;

use super::remote::Remote;

/// Unfinished handshakes at a time. Each can buffer about 64 KiB.
const HANDSHAKES_MAX: usize = 1024;
/// A new connection is safe from eviction for this long. A full listen backlog of stalled
/// handshakes still drains within a second.
const PROTECTED_FOR: Duration = Duration::from_millis(250);

/// Both queues are in the order of arrival. Entries that no longer belong are removed lazily.
pub(crate) struct Strangers {
    handshakes: VecDeque<Weak<Remote>>,
    handshakes_max: usize,
    connections: VecDeque<Weak<Remote>>,
    connections_max: usize,
}

impl Strangers {
    pub(crate) fn new(connections_max: usize) -> Self {
        Self {
            handshakes: VecDeque::new(),
            handshakes_max: (connections_max / 2).clamp(1, HANDSHAKES_MAX),
            connections: VecDeque::new(),
            connections_max,
        }
    }

    pub(crate) fn add(&mut self, remote: &Arc<Remote>) {
        if self.connections.len() >= 2 * self.connections_max {
            retain(&mut self.connections, Remote::is_stranger);
        }
        self.connections.push_back(Arc::downgrade(remote));
        self.handshakes.push_back(Arc::downgrade(remote));
    }

    /// Makes room for a new connection, and returns whether that has to wait for a moment.
    /// `is_full` says that the port is at its connection limit.
    pub(crate) fn make_room(&mut self, is_full: bool) -> bool {
        if self.handshakes.len() >= self.handshakes_max {
            retain(&mut self.handshakes, Remote::is_handshaking);
        }
        if self.handshakes.len() >= self.handshakes_max
            && !evict(&mut self.handshakes, self.handshakes_max)
        {
            return true;
        }
        // An evicted connection releases its place when its task next runs.
        is_full && evict(&mut self.connections, self.connections_max)
    }
}

fn retain(queue: &mut VecDeque<Weak<Remote>>, keep: fn(&Remote) -> bool) {
    queue.retain(|remote| remote.upgrade().is_some_and(|remote| keep(&remote)));
}

/// Closes the oldest stranger unless it is protected, and returns whether it did.
fn evict(queue: &mut VecDeque<Weak<Remote>>, limit: usize) -> bool {
    while let Some(oldest) = queue.front() {
        if let Some(oldest) = oldest.upgrade().filter(|remote| remote.is_stranger()) {
            if oldest.age() < PROTECTED_FOR {
                return false;
            }
            oldest.close();
            queue.pop_front();
            Limit::ClientHandshakes.reached(limit);
            return true;
        }
        queue.pop_front();
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_unauthenticated_connection_is_evicted_but_never_a_new_or_an_authorized_one() {
        let mut strangers = Strangers::new(4);
        let [user, anonymous, stalled, newer] = [(); 4].map(|()| Remote::unknown());
        [&user, &anonymous, &stalled, &newer].into_iter().for_each(|it| strangers.add(it));
        user.end_handshake(None);
        user.admit();
        anonymous.end_handshake(None);
        assert!(strangers.make_room(false) && stalled.is_handshaking());

        std::thread::sleep(PROTECTED_FOR);
        assert!(!strangers.make_room(false));
        assert!(!stalled.is_stranger() && newer.is_stranger() && anonymous.is_stranger());
        assert!(strangers.make_room(true));
        assert!(!anonymous.is_stranger() && newer.is_stranger());
        assert!(!user.poll_closed(&std::task::Context::from_waker(std::task::Waker::noop())));
    }
}
