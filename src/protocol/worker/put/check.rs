//! The majority check of a write without a context.
//!
//! Such a write supersedes what its coordinator knows. It therefore reads a majority of the
//! replicas first, and is acknowledged once a majority has stored it, so that the next write of the
//! key finds it. Both waits are bounded. If either ends without a majority, the write still
//! succeeds on a sloppy quorum, and the client is told that it was *unchecked*.

use crate::protocol::op::Put;
use crate::protocol::quorum::{Consistency, majority};
use crate::protocol::worker::Worker;
use crate::protocol::worker::route::Route;
use crate::types::{Key, Mono};

/// How far the majority check of one write has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::protocol::worker) enum Check {
    /// The write has a context, or asks for one replica only.
    NotRequired,
    /// A majority of the replicas may answer, and is awaited until then.
    Reading { until: Mono },
    /// The write is formed over what a majority of the replicas holds.
    Passed,
    /// The write may have missed an earlier one.
    Missed,
}

impl Check {
    /// Whether a write is meant to replace every earlier write of its key.
    pub fn is_required(put: &Put, consistency: Consistency, strict: bool) -> bool {
        put.context.is_none() && (strict || consistency != Consistency::One)
    }

    /// The state once reading has ended.
    pub fn after_reading(self, majority_answered: bool) -> Self {
        match self {
            Self::NotRequired => self,
            _ if majority_answered => Self::Passed,
            _ => Self::Missed,
        }
    }

    /// Whether an acknowledged write is reported as unchecked.
    pub fn is_unchecked(self, majority_stored: bool) -> bool {
        match self {
            Self::NotRequired => false,
            Self::Passed => !majority_stored,
            Self::Reading { .. } | Self::Missed => true,
        }
    }
}

impl Worker {
    /// Whether a majority of a key's replicas can answer a read. One that is merely slow still can.
    pub(super) fn can_read_majority(&self, route: &Route, key: &Key) -> bool {
        let can_answer = |node| {
            if node == route.view.me {
                !self.is_rebuilding(route.partition, key)
            } else {
                !self.peers.is_away(node)
            }
        };
        let replicas = route.slots.iter().filter_map(|slot| slot.1);
        replicas.filter(|&node| can_answer(node)).count() >= majority(route.slots.len())
    }
}
