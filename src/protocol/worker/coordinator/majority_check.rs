//! The majority check of a write without a context.
//!
//! Such a write supersedes what its coordinator knows. It therefore reads a majority of the
//! replicas first, and is acknowledged once a majority has stored it, so that the next write of the
//! key finds it. Without either majority, the write fails, unless it is sloppy. A sloppy write waits
//! for them for a bounded time, and then succeeds as *unchecked*.

use coterie_base::{Key, Mono};

use super::timing::{SILENCE_MAX, silence_ends};
use crate::model::majority;
use crate::worker::services::{Context, Route};

/// How far the majority check of one write has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MajorityCheck {
    /// The write has a context, or asks for one replica only.
    #[default]
    NotRequired,
    /// The write is based on what a majority of the replicas stores.
    Passed,
    /// It has not read a majority, and may miss an earlier write.
    NotPassed,
}

impl MajorityCheck {
    /// Whether an acknowledged write is reported as unchecked.
    pub fn is_unchecked(self, majority_stored: bool) -> bool {
        match self {
            Self::NotRequired => false,
            Self::Passed => !majority_stored,
            Self::NotPassed => true,
        }
    }
}

/// Until when a sloppy write waits to read a majority of its replicas, or `None` if too few can answer. A replica that
/// is merely slow still can.
pub fn majority_read_due(route: &Route, key: &Key, deadline: Mono, cx: &Context) -> Option<Mono> {
    let can_answer = |node| {
        if node == route.view.me {
            !cx.is_rebuilding(route.partition, key)
        } else {
            cx.rpc.peers.should_send(node)
        }
    };
    let enough =
        route.replicas().filter(|&node| can_answer(node)).count() >= majority(route.slots.len());
    enough.then(|| silence_ends(SILENCE_MAX, deadline, &cx.env))
}
