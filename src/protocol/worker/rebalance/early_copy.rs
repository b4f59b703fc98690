//! Copies data to the replicas of the newest placement version before every member has acknowledged it.
//!
//! A member that is down would otherwise keep the data under-replicated until it returns. The copy uses
//! the sessions of a transfer, so tombstone GC checks its records like those of any repair.
//!
//! Invariant: it advances no tracker, and no session that it has begun counts for the transfer. Until
//! the last acknowledgement, a write can still end on the old replicas alone.
//!
//! Each partition is pushed to each replica once. Writes, hints and anti-entropy keep the copy current.

use coterie_base::Mono;

use super::transfer::{Movers, Transfer};
use crate::ring::View;
use crate::wire::PlacementTag;
use crate::worker::services::Context;

/// Members that are up acknowledge a version within this time. Their change then needs only one pass.
const DELAY_MS: u64 = 1_000;
/// The pause between polls doubles while nothing moves, because a member can stay away for days.
const PAUSE_MS_MIN: u64 = 50;
const PAUSE_MS_MAX: u64 = 10_000;

#[derive(Debug)]
pub struct EarlyCopy {
    pub transfer: Transfer,
    due: Mono,
    /// `None` before the first poll.
    pause_ms: Option<u64>,
    /// The transfer's [`Transfer::state`] at the last poll.
    seen: (usize, usize),
}

impl EarlyCopy {
    pub fn new(view: &View, movers: &Movers<'_>, cx: &Context) -> Self {
        let transfer = Transfer::early(view, movers, cx);
        let due = cx.env.now.mono.after_millis(DELAY_MS);
        Self { seen: transfer.state(), transfer, due, pause_ms: None }
    }

    /// When to poll next. `None` once every replica has its copy.
    pub fn due(&self) -> Option<Mono> {
        (self.pause_ms.is_none() || !self.transfer.is_complete()).then_some(self.due)
    }

    /// Requests sessions, if a poll is due. Returns the number of partitions that a reachable replica
    /// may still lack.
    pub fn poll(&mut self, synced: PlacementTag, movers: &mut Movers<'_>, cx: &mut Context) -> u64 {
        if cx.env.now.mono >= self.due {
            if self.pause_ms.is_none() {
                movers.hints.begin_early_copy(cx);
            }
            self.transfer.resume_skipped(movers, cx);
            self.transfer.poll(synced, movers, cx);
            let state = self.transfer.state();
            let has_moved = std::mem::replace(&mut self.seen, state) != state;
            let idle = self.pause_ms.filter(|_| !has_moved);
            let pause_ms = idle.map_or(PAUSE_MS_MIN, |it| (it * 2).min(PAUSE_MS_MAX));
            (self.pause_ms, self.due) = (Some(pause_ms), cx.env.now.mono.after_millis(pause_ms));
        }
        self.transfer.remaining()
    }
}
