//! A line of the log that others can provoke must not fill the disk.

use std::collections::BTreeSet;
use std::sync::Mutex;

use crate::base::collections::SmallMap;
pub(crate) use crate::base::metrics::quiet::Quiet;
use crate::base::sync::lock;
use crate::base::types::NodeId;

/// Peers with lines of their own: more than a cluster has. Others share theirs.
const PEERS_MAX: usize = 256;

/// Lets a line through now and then for each peer: nobody's lines keep back those of another.
#[derive(Debug, Default)]
pub(crate) struct QuietByPeer {
    of: Mutex<SmallMap<NodeId, Quiet>>,
    others: Quiet,
}

impl QuietByPeer {
    /// How many lines about this peer were kept back since the last one, if one may be written now.
    pub(crate) fn allow(&self, peer: NodeId) -> Option<u64> {
        let mut of = lock(&self.of);
        if of.len() >= PEERS_MAX && !of.contains_key(&peer) {
            return self.others.allow();
        }
        of.entry(peer).or_default().allow()
    }
}

/// Lets a line through now and then for each cause, so that a frequent one rarely hides another.
/// Causes share a fixed number of limiters by their hash.
#[derive(Debug, Default)]
pub(crate) struct QuietByCause([Quiet; 32]);

impl QuietByCause {
    /// How many such lines were suppressed since the last one, if one may be written now.
    pub(crate) fn allow(&self, cause: &str) -> Option<u64> {
        self.0[crc32fast::hash(cause.as_bytes()) as usize % self.0.len()].allow()
    }
}

/// Lets one line through for each peer.
#[derive(Debug, Default)]
pub(crate) struct OnceByPeer {
    told: Mutex<BTreeSet<NodeId>>,
    others: Quiet,
}

impl OnceByPeer {
    /// Whether a line about this peer may be written.
    pub(crate) fn allow(&self, peer: NodeId) -> bool {
        let mut told = lock(&self.told);
        if told.len() >= PEERS_MAX && !told.contains(&peer) {
            return self.others.allow().is_some();
        }
        told.insert(peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peers_lines_keep_back_its_own_only_and_peers_are_bounded() {
        let quiet = QuietByPeer::default();
        let lines = |peers: std::ops::Range<u128>| {
            peers.filter(|peer| quiet.allow(NodeId(*peer)).is_some()).count()
        };
        assert_eq!((lines(0..2), lines(0..3)), (2, 1));
        assert_eq!(lines(3..10_000), PEERS_MAX - 3 + 1);
    }
}
