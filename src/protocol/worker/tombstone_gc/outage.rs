//! Why tombstone GC is paused, for `coterie status`, and the warnings while it waits for an unreachable member.

use coterie_base::{Mono, NodeName, Wall};

use super::members::unreachable_members;
use crate::worker::interface::WorkerEvent;
use crate::worker::services::Context;

/// The first warning comes after this long, so that a quick restart causes none.
const FIRST_WARNING_MS: u64 = 20_000;
/// The time between later warnings.
const WARNING_MS: u64 = 600_000;

/// Why this node starts no round that removes records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GcPause {
    /// `collection.interval` is zero.
    Disabled,
    /// These members may hold hints.
    Unreachable(Vec<NodeName>),
    /// A member that healing has removed may return with writes that only it has.
    Healing {
        until: Wall,
    },
    RingChange,
}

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
        // Only one worker of the node logs the warning.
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

/// Every reason that applies now. A node outside the ring drives no rounds, and has none.
pub fn pauses(cx: &Context) -> Vec<GcPause> {
    if !cx.env.view().is_some_and(|view| view.is_member()) {
        return Vec::new();
    }
    let unreachable = unreachable_members(cx);
    let reasons = [
        (cx.env.config.tuning.collect_interval == 0).then_some(GcPause::Disabled),
        (!unreachable.is_empty()).then_some(GcPause::Unreachable(unreachable)),
        healing_pause(cx).map(|until| GcPause::Healing { until }),
        is_ring_changing(cx).then_some(GcPause::RingChange),
    ];
    reasons.into_iter().flatten().collect()
}

/// Until when GC gives a removed member time to return. A disk that is short of space cannot wait.
pub fn healing_pause(cx: &Context) -> Option<Wall> {
    let pause = cx.env.view()?.gc_pause();
    (!cx.store.is_low && pause.contains(&cx.env.now.wall)).then_some(pause.end)
}

pub fn is_ring_changing(cx: &Context) -> bool {
    cx.env.view().is_some_and(|view| view.is_changing())
}
