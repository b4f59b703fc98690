//! How a write learns about earlier writes of its key. The first row that applies decides.
//!
//! | The write | Plan | Reads |
//! |---|---|---|
//! | can be [offered](super::offer) | `Offer` | a majority, through the offer |
//! | is strict, was forwarded again, or has a context from the future | `Read` | a majority, or fails |
//! | is not sloppy, and has no context or no complete local copy | `Read` | a majority, or fails |
//! | needs the majority check, or needs two zones and has no complete local copy | `Read` | a majority, for a bounded time |
//! | has no complete local copy | `Read` | whatever answers at once |
//! | is any other | `Apply` | a majority, if its context is ahead of the local copy |

use coterie_base::Mono;

use super::majority_check::majority_read_due;
use super::offer::offer_due;
use super::write::ClientWrite;
use crate::model::{Consistency, QuorumKind, Record, VersionVector};
use crate::ring::zones::MinZones;
use crate::worker::services::{Context, Route};

#[derive(Clone, Copy, Debug)]
pub enum Plan {
    Offer,
    Read(ReadPolicy),
    Apply,
}

/// Why a plan is chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    First,
    /// The offer could not be made, or no peer answered it.
    WithoutOffer,
    /// Digests have shown that the write is a retry, which needs the values.
    WithValues,
}

/// How a write reads before it is applied.
#[derive(Clone, Copy, Debug)]
pub struct ReadPolicy {
    /// Whether the write fails unless a majority answers.
    pub required: bool,
    /// Until when a majority of the replicas themselves is awaited, if it is.
    pub majority_due: Option<Mono>,
    /// Whether peers are asked for digests in place of their records.
    pub as_digest: bool,
}

impl Plan {
    pub fn choose(write: &ClientWrite, attempt: Attempt, route: &Route, cx: &Context) -> Self {
        if attempt == Attempt::First && offer_due(write, route, cx).is_some() {
            return Self::Offer;
        }
        let (context, key) = (write.put.context.as_deref(), &write.key);
        let is_far = |it: &VersionVector| cx.env.clock.is_far(cx.env.now.wall, it.highest());
        let in_sync = route.own.is_some() && !cx.is_rebuilding(route.partition, key);
        let as_digest = attempt != Attempt::WithValues && write.takes_digests();
        if write.quorum == QuorumKind::Replicas && (context.is_none() || !in_sync) {
            return Self::Read(ReadPolicy::required(as_digest));
        }
        // A write that was forwarded again must find its first attempt, and a context from the future must be verified.
        let required = write.quorum.is_strict() || write.again || context.is_some_and(is_far);
        // A write that needs two zones also needs the key's write history, which this node may lack.
        let majority_due =
            if write.needs_majority_check() || (write.min_zones == MinZones::Two && !in_sync) {
                majority_read_due(route, key, write.deadline, cx)
            } else if required || !in_sync {
                None
            } else {
                return Self::Apply;
            };
        Self::Read(ReadPolicy { required, majority_due, as_digest })
    }
}

impl ReadPolicy {
    fn required(as_digest: bool) -> Self {
        Self { required: true, majority_due: None, as_digest }
    }

    /// The read that is needed if the context covers a write that the local copy has not seen.
    /// Superseding that write unseen would drop its history, and with it the safety of its retries.
    pub fn for_context(
        write: &ClientWrite,
        local: &Record,
        route: &Route,
        cx: &Context,
    ) -> Option<Self> {
        let context = write.put.context.as_ref()?;
        if write.consistency == Consistency::One || local.seen().covers_all(context) {
            return None;
        }
        if write.quorum == QuorumKind::Replicas {
            return Some(Self::required(false));
        }
        let due = majority_read_due(route, &write.key, write.deadline, cx)?;
        Some(Self { required: false, majority_due: Some(due), as_digest: false })
    }

    /// Until when reading goes on; none if the write takes whatever answers at once.
    pub fn until(self, deadline: Mono) -> Option<Mono> {
        if self.required { Some(deadline) } else { self.majority_due }
    }
}
