//! Rate limits for log messages that remote hosts can trigger, so that they cannot fill the disk.

use std::collections::BTreeSet;
use std::sync::Mutex;

pub(crate) use coterie_base::metrics::quiet::Quiet;
use coterie_base::sync::lock;
use coterie_base::{NodeId, SmallMap};

/// The most peers with a limiter of their own. Further peers share one.
const PEERS_MAX: usize = 256;

/// Limits log messages for each peer, so that one peer cannot suppress those about another.
#[derive(Debug, Default)]
pub(crate) struct QuietByPeer {
    of: Mutex<SmallMap<NodeId, Quiet>>,
    others: Quiet,
}

impl QuietByPeer {
    /// If a message about this peer may be logged now, returns how many were suppressed since the last one.
    pub(crate) fn allow(&self, peer: NodeId) -> Option<u64> {
        let mut limiters = lock(&self.of);
        if limiters.len() >= PEERS_MAX && !limiters.contains_key(&peer) {
            return self.others.allow();
        }
        limiters.entry(peer).or_default().allow()
    }
}

/// Limits log messages for each cause, so that a frequent one rarely hides another. Causes share a fixed number of
/// limiters by their hash.
#[derive(Debug, Default)]
pub(crate) struct QuietByCause([Quiet; 32]);

impl QuietByCause {
    /// How many such lines were suppressed since the last one, if one may be written now.
    pub(crate) fn allow(&self, cause: &str) -> Option<u64> {
        self.0[crc32fast::hash(cause.as_bytes()) as usize % self.0.len()].allow()
    }
}

/// Allows one log message for each peer.
#[derive(Debug, Default)]
pub(crate) struct OnceByPeer {
    told: Mutex<BTreeSet<NodeId>>,
    others: Quiet,
}

impl OnceByPeer {
    /// Whether a line about this peer may be written.
    pub(crate) fn allow(&self, peer: NodeId) -> bool {
        let mut logged = lock(&self.told);
        if logged.len() >= PEERS_MAX && !logged.contains(&peer) {
            return self.others.allow().is_some();
        }
        logged.insert(peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_messages_are_limited_per_peer_and_the_limiters_are_bounded() {
        let quiet = QuietByPeer::default();
        let lines = |peers: std::ops::Range<u128>| {
            peers.filter(|peer| quiet.allow(NodeId(*peer)).is_some()).count()
        };
        assert_eq!((lines(0..2), lines(0..3)), (2, 1));
        assert_eq!(lines(3..10_000), PEERS_MAX - 3 + 1);
    }
}
