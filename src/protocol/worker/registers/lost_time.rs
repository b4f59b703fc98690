//! The time for which this node's monotonic clock has stood still, as in a paused virtual machine.
//!
//! A forwarded write must not start once its sender may have reported an unknown outcome. Its start
//! deadline therefore runs on the monotonic clock plus the lost time. Every forward jump of the
//! cluster time counts as lost. A jump with another cause only makes senders try again.

use crate::protocol::expiry::{ClockBase, TOLERANCE_MS};
use crate::protocol::worker::services::Env;
use crate::types::{Mono, Now};

/// This outlasts every deadline, and keeps the sum from overflowing.
const JUMP_MS_MAX: u64 = 3_600_000;

#[derive(Debug, Default)]
pub struct LostTime {
    clock: Option<ClockBase>,
    micros: u64,
}

impl LostTime {
    /// Returns whether time was lost since the last call.
    pub fn update(&mut self, env: &Env) -> bool {
        let now = ClockBase::of(Now { wall: env.passed_time(), ..env.now });
        let before = self.clock.replace(now).filter(|it| now > it.plus(TOLERANCE_MS));
        self.micros += before.map_or(0, |it| now.distance_ms(it).min(JUMP_MS_MAX) * 1000);
        before.is_some()
    }

    /// The reading that a session tells its peer.
    pub fn add_to(&self, now: Mono) -> Mono {
        now.after_micros(self.micros)
    }

    /// A peer's deadline on the monotonic clock.
    pub fn subtract_from(&self, deadline: Mono) -> Mono {
        Mono(deadline.0.saturating_sub(self.micros))
    }
}
