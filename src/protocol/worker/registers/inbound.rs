//! The sessions in which peers forward requests to this node.
//!
//! A forwarded write must not start once its sender may have reported an unknown outcome. The
//! monotonic clock stands still in a paused virtual machine, so a session's clock is the monotonic
//! clock plus the *lost time*. Every forward jump of the cluster time counts as lost. A jump with
//! another cause only makes senders try again.

use coterie_base::{Mono, NodeId, Now};

use crate::model::{ClockBase, TOLERANCE_MS};
use crate::wire::{OpenSession, Session};
use crate::worker::services::{Delivery, Env, InboundSessions};

/// This outlasts every deadline, and keeps the sum from overflowing.
const JUMP_MS_MAX: u64 = 3_600_000;

#[derive(Debug, Default)]
pub struct Inbound {
    sessions: InboundSessions,
    /// The cluster time at the last check.
    clock: Option<ClockBase>,
    lost_micros: u64,
    /// Set while a node that shuts down still takes the requests that fill its places.
    pub is_closing: bool,
}

impl Inbound {
    /// Returns `None` if this node takes no requests now.
    pub fn issue(
        &mut self,
        link: (NodeId, u16),
        open: OpenSession,
        env: &mut Env,
    ) -> Option<Session> {
        (!env.conditions.draining || self.is_closing).then(|| {
            let nonce = self.sessions.issue(link, open.boot, || env.random());
            Session { boot: open.boot, nonce, now: env.now.mono.after_micros(self.lost_micros) }
        })
    }

    pub fn receive(&mut self, link: (NodeId, u16), session: u64, sequence: u64) -> Delivery {
        self.sessions.receive(link, session, sequence)
    }

    pub fn close_all(&mut self, env: &mut Env) {
        self.is_closing = false;
        self.sessions.close_all(true, env);
    }

    /// Returns whether time was lost since the last call.
    pub fn notice_lost_time(&mut self, env: &Env) -> bool {
        let now = ClockBase::of(Now { wall: env.passed_time(), ..env.now });
        let before = self.clock.replace(now).filter(|it| now > it.plus(TOLERANCE_MS));
        self.lost_micros += before.map_or(0, |it| now.distance_ms(it).min(JUMP_MS_MAX) * 1000);
        before.is_some()
    }

    /// Converts a deadline on a session's clock to the monotonic clock.
    pub fn local_deadline(&self, deadline: Mono) -> Mono {
        Mono(deadline.0.saturating_sub(self.lost_micros))
    }
}
