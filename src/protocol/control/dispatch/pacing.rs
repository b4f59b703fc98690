//! Lets a burst of inputs from many peers share one reconciliation.
//!
//! Reconciling visits every peer. If each message caused it, a node's work would grow with the square of
//! the members whenever all of them speak, as at a cold start. A delay only postpones progress.

use crate::base::types::Mono;
use crate::protocol::control::env::{Env, Timer};

/// With up to this many peers, every input is reconciled at once.
const UNPACED_PEERS: usize = 4;
/// The least time between two reconciliations, for each further peer.
const PAUSE_PER_PEER_MICROS: u64 = 1_000;

#[derive(Default)]
pub(super) struct Pacing {
    paused_until: Mono,
    is_armed: bool,
}

impl Pacing {
    /// Returns whether reconciling must wait. A timer then causes it.
    pub(super) fn defers(&mut self, env: &mut Env) -> bool {
        let wait = self.paused_until.micros_since(env.now.mono);
        if wait > 0 && !std::mem::replace(&mut self.is_armed, true) {
            env.arm(wait, Timer::Reconcile);
        }
        wait > 0
    }

    pub(super) fn on_reconciled(&mut self, now: Mono, peers: usize) {
        if now >= self.paused_until {
            let pause = peers.saturating_sub(UNPACED_PEERS) as u64 * PAUSE_PER_PEER_MICROS;
            *self = Self { paused_until: now.after_micros(pause), is_armed: false };
        }
    }
}
