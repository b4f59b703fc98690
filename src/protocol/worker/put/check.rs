//! The majority check of a write without a context.
//!
//! Such a write supersedes what its coordinator knows. It therefore reads a majority of the
//! replicas first, and is acknowledged once a majority has stored it, so that the next write of the
//! key finds it. Both waits are bounded. If either ends without a majority, the write still
//! succeeds on a sloppy quorum, and the client is told that it was *unchecked*.

use crate::protocol::op::Put;
use crate::protocol::quorum::{Consistency, majority};
use crate::protocol::worker::Worker;
use crate::protocol::worker::calls::SILENCE_MAX;
use crate::protocol::worker::route::Route;
use crate::types::{Key, Mono, Now};

/// How far the majority check of one write has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::protocol::worker) enum Check {
    /// The write has a context, or asks for one replica only.
    NotRequired,
    /// The write is formed over what a majority of the replicas holds.
    Passed,
    /// It has not read a majority, and may miss an earlier write.
    NotPassed,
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
            _ => Self::NotPassed,
        }
    }

    /// Whether an acknowledged write is reported as unchecked.
    pub fn is_unchecked(self, majority_stored: bool) -> bool {
        match self {
            Self::NotRequired => false,
            Self::Passed => !majority_stored,
            Self::NotPassed => true,
        }
    }
}

impl Worker {
    /// Until when a write waits to read a majority of its replicas; none if too few can answer. One
    /// that is merely slow still can.
    pub(super) fn majority_read_due(
        &self,
        now: Now,
        route: &Route,
        key: &Key,
        deadline: Mono,
    ) -> Option<Mono> {
        let can_answer = |node| {
            if node == route.view.me {
                !self.is_rebuilding(route.partition, key)
            } else {
                !self.peers.is_away(node)
            }
        };
        let replicas = route.slots.iter().filter_map(|slot| slot.1);
        let enough =
            replicas.filter(|&node| can_answer(node)).count() >= majority(route.slots.len());
        enough.then(|| self.silence_ends(now, SILENCE_MAX, deadline))
    }
}
