//! Lets a burst of inputs from many peers share one reconciliation.
//!
//! Reconciling visits every peer. If each message caused it, a node's work would grow with the square of
//! the members whenever all of them speak, as at a cold start. A delay only postpones progress.

use coterie_base::Mono;

use super::env::{Env, Timer};
use super::interface::ControlInput;

/// With up to this many peers, every input is reconciled at once.
const UNPACED_PEERS: usize = 4;
/// The least time between two reconciliations, for each further peer.
const PAUSE_PER_PEER_MICROS: u64 = 1_000;

#[derive(Default)]
pub(crate) struct Pacing {
    paused_until: Mono,
    is_armed: bool,
}

impl Pacing {
    /// Returns whether reconciling must wait. A timer then causes it.
    pub(crate) fn defers(&mut self, env: &mut Env) -> bool {
        let wait = self.paused_until.micros_since(env.now.mono);
        if wait > 0 && !std::mem::replace(&mut self.is_armed, true) {
            env.arm(wait, Timer::Reconcile);
        }
        wait > 0
    }

    pub(crate) fn on_reconciled(&mut self, now: Mono, peers: usize) {
        if now >= self.paused_until {
            let pause = peers.saturating_sub(UNPACED_PEERS) as u64 * PAUSE_PER_PEER_MICROS;
            *self = Self { paused_until: now.after_micros(pause), is_armed: false };
        }
    }
}

/// How soon an input must be reconciled.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// It is frequent, and normally affects only gossip and marks.
    Routine,
    /// Every peer may cause one at the same time.
    Soon,
    Now,
}

impl Urgency {
    pub(crate) fn of(input: &ControlInput) -> Self {
        match input {
            ControlInput::Synced(..)
            | ControlInput::Datagram(..)
            | ControlInput::DialFailed(_)
            | ControlInput::Tick => Self::Routine,
            ControlInput::Dialled(..)
            | ControlInput::Hello(..)
            | ControlInput::Rejected(..)
            | ControlInput::Message(..)
            | ControlInput::Broken(_)
            | ControlInput::Answering(..) => Self::Soon,
            ControlInput::Seeds(_)
            | ControlInput::Persisted(_)
            | ControlInput::Progress(_)
            | ControlInput::AdminCommand(..)
            | ControlInput::AcceptRollback
            | ControlInput::Draining => Self::Now,
        }
    }
}
