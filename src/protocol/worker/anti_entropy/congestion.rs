//! Limits the pages in flight to a peer whose answers are late, as over a slow link.
//!
//! Pages share a stream with requests. Without this limit, large records would queue there until calls
//! time out, and every retry would lengthen the queue.

use coterie_base::NodeId;
use rustc_hash::FxHashMap;

use super::width::SESSIONS_MIN;

/// A slower answer takes one page from the limit, and a faster one adds one. In microseconds.
const LATE: u64 = 1_000_000;
const PROMPT: u64 = 500_000;

/// The limit of each congested peer.
#[derive(Debug, Default)]
pub struct Congestion(FxHashMap<NodeId, usize>);

impl Congestion {
    /// Whether another page may start. `in_flight` counts the peer's other pages.
    pub fn admits(&self, peer: NodeId, in_flight: impl FnOnce() -> usize) -> bool {
        self.0.get(&peer).is_none_or(|&limit| in_flight() < limit)
    }

    /// A call about a page was served, or has failed, after this many microseconds.
    pub fn on_call_ended(&mut self, peer: NodeId, micros: u64, is_served: bool) {
        if micros >= LATE {
            let limit = self.0.entry(peer).or_insert(SESSIONS_MIN);
            *limit = (*limit - 1).max(1);
        } else if let Some(limit) = self.0.get_mut(&peer).filter(|_| is_served && micros < PROMPT) {
            *limit += 1;
            if *limit >= SESSIONS_MIN {
                self.0.remove(&peer);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slow_peer_is_limited_to_one_page_until_it_answers_promptly_again() {
        let (mut congestion, slow, other) = (Congestion::default(), NodeId(1), NodeId(2));
        (0..99).for_each(|_| congestion.on_call_ended(slow, LATE, true));
        congestion.on_call_ended(slow, 0, false);
        assert!(congestion.admits(slow, || 0) && !congestion.admits(slow, || 1));
        assert!(congestion.admits(other, || 99));
        (1..SESSIONS_MIN).for_each(|_| congestion.on_call_ended(slow, 0, true));
        assert!(congestion.admits(slow, || 99));
    }
}
