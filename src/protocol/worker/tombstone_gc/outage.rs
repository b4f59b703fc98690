//! The times in which no round starts: while a member is unreachable, and after it was removed.

use super::members::unreachable_members;
use crate::base::types::Mono;
use crate::protocol::worker::interface::WorkerEvent;
use crate::protocol::worker::services::Context;

/// The first warning comes after this long, so that a quick restart causes none.
const FIRST_WARNING_MS: u64 = 20_000;
/// The time between later warnings.
const WARNING_MS: u64 = 600_000;

/// When the wait began and when the next warning is due, while GC waits.
#[derive(Debug, Default)]
pub struct Outage(Option<(Mono, Mono)>);

impl Outage {
    /// Returns whether the sweep must wait for a member. It counts even if this node has nothing to
    /// collect, because the garbage may be in partitions that the unreachable member drives.
    pub fn check(&mut self, cx: &mut Context) -> bool {
        let (now, members) = (cx.env.now.mono, unreachable_members(cx));
        if members.is_empty() {
            self.0 = None;
            return false;
        }
        let (_, warning) = self.0.get_or_insert((now, now.after_millis(FIRST_WARNING_MS)));
        // One worker speaks for the node.
        if now >= *warning && cx.env.config.index == 0 {
            *warning = now.after_millis(WARNING_MS);
            cx.env.event(WorkerEvent::GcWaits(members));
        }
        true
    }

    pub fn age_micros(&self, now: Mono) -> u64 {
        self.0.map_or(0, |(since, _)| now.micros_since(since))
    }
}

/// Whether GC gives a removed member time to return. A disk that is short of space cannot wait.
pub fn is_paused(cx: &Context) -> bool {
    !cx.store.is_low && cx.env.view().is_some_and(|view| view.gc_pause().contains(&cx.env.now.wall))
}
