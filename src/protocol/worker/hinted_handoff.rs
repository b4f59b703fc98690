//! Hints: records kept for a home that could not take them, and their replay.
//!
//! A hint is merged with the hint of the same key for the same home, so they are bounded by
//! distinct keys. They are counted at the start from the store itself, replayed whenever their
//! target can be reached, and retried for ever.
//!
//! A hint goes to its target; while the ring changes, or when its target is no home of the partition
//! any more, to every home in every live version that was not removed. It is deleted only after all to
//! whom it goes have acknowledged it, and only if the hint in the worker's view is still the one that
//! was acknowledged: it may have grown meanwhile.

mod replay;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

pub(super) use self::replay::DeliveryId;
use self::replay::{Delivery, Replay};
use super::cells::{CellId, Incoming, Waiter};
use super::timers::Timer;
use super::{RETRY_MS, Reading, Worker};
use crate::protocol::message::{Refusal, WriteAnswer};
use crate::protocol::record::{Record, Sealed};
use crate::protocol::step::{Effect, Event, Page, ReadFailed, Space};
use crate::types::{NodeId, NodeName, Now};

/// Bytes of hints that are read at a time.
const PAGE_BYTES: usize = 256 << 10;

/// Peers that are told of, once each, for wanting what no member wants: more than a cluster has.
const MISLED_BY_MAX: usize = 256;

/// How many hints there are, and how large.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Held {
    pub count: u64,
    pub bytes: u64,
}

/// How large a hint was, and how large it is now; none: there is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct HintChange {
    pub before: Option<u64>,
    pub after: Option<u64>,
}

/// What a worker keeps for others.
#[derive(Debug, Default)]
pub(super) struct Hints {
    held: BTreeMap<NodeName, Held>,
    /// Targets whose count may be off, because a commit of a hint was refused.
    doubted: BTreeSet<NodeName>,
    /// Whether a hint was refused for want of room, and half of it has not become free since.
    full: bool,
    /// Peers that wanted hints kept for nodes that are no members.
    misled_by: BTreeSet<NodeId>,
    replays: BTreeMap<NodeName, Replay>,
    deliveries: BTreeMap<DeliveryId, Delivery>,
    last_delivery: u64,
}

impl Hints {
    pub fn total(&self) -> Held {
        self.held.values().fold(Held::default(), |sum, held| Held {
            count: sum.count + held.count,
            bytes: sum.bytes + held.bytes,
        })
    }

    /// Counts that a hint has changed from `before` bytes to `after` (none: there is none).
    fn count(&mut self, target: &NodeName, before: Option<u64>, after: Option<u64>) {
        let held = self.held.entry(target.clone()).or_default();
        held.count =
            (held.count + u64::from(after.is_some())).saturating_sub(u64::from(before.is_some()));
        held.bytes = (held.bytes + after.unwrap_or(0)).saturating_sub(before.unwrap_or(0));
    }

    fn any_for(&self, target: &NodeName) -> bool {
        self.doubted.contains(target) || self.held.get(target).is_some_and(|held| held.count > 0)
    }
}

impl Worker {
    /// Whether there is room for a hint to become `merged`. What is queued to be committed counts
    /// like what is stored; what does not grow always fits.
    pub(super) fn hint_fits(&self, id: &CellId, held: &Record, merged: &Incoming) -> bool {
        let size = |sealed: &Sealed| sealed.stored().len() as u64;
        let seal = |record: &Record| record.seal(id.partition, &id.key);
        let before = if held.is_empty() { 0 } else { size(&seal(held)) };
        let after = merged.sealed.as_ref().map_or_else(|| size(&seal(&merged.record)), size);
        let more = after.saturating_sub(before);
        more == 0 || self.hints.total().bytes + more <= self.config.tuning.hint_bytes_max
    }

    /// There is no room for a hint: whoever wanted it kept must not count it.
    pub(super) fn refuse_hint(
        &mut self,
        now: Now,
        id: &CellId,
        waiter: Waiter,
        out: &mut Vec<Effect>,
    ) {
        self.stats.hints_refused += 1;
        if !std::mem::replace(&mut self.hints.full, true) {
            out.push(Effect::Event(Event::HintsFull));
        }
        match waiter {
            Waiter::Spread { op, ask } => self.spread_own_full(now, op, ask, out),
            Waiter::Peer(peer) => {
                peer.answer(id.partition, WriteAnswer::Refused(Refusal::HintsFull), out);
            }
            // Nobody else waits for a hint.
            Waiter::None
            | Waiter::HintHolder(_)
            | Waiter::Synced(..)
            | Waiter::Rebuilt
            | Waiter::Batch(_)
            | Waiter::Whole(_)
            | Waiter::Left(_)
            | Waiter::Delivered(_)
            | Waiter::Round(..) => {}
        }
    }

    /// A peer wants a hint kept for a node that is no member.
    pub(super) fn hint_unknown(&mut self, from: NodeId, target: &NodeName, out: &mut Vec<Effect>) {
        self.stats.hints_unknown += 1;
        if self.hints.misled_by.len() < MISLED_BY_MAX && self.hints.misled_by.insert(from) {
            let name = self.view.as_ref().and_then(|view| view.name_of(from).cloned());
            out.push(Effect::Event(Event::HintUnknown { from, name, target: target.clone() }));
        }
    }

    /// Whether hints wait here for a node.
    pub(super) fn keeps_hints_for(&self, node: NodeId) -> bool {
        let target = self.view.as_ref().and_then(|view| view.name_of(node));
        target.is_some_and(|target| self.hints.any_for(target))
    }

    /// Counts a change of a hint from `before` bytes to `after`.
    pub(super) fn count_hint(&mut self, now: Now, cell: &CellId, change: HintChange) {
        let Some(target) = &cell.hint_for else { return };
        self.hints.count(target, change.before, change.after);
        if self.hints.total().bytes < self.config.tuning.hint_bytes_max / 2 {
            self.hints.full = false;
        }
        if change.after.is_some() {
            self.stats.hints_written += 1;
            self.replay_soon(now, target);
        }
    }

    /// The commit of a change was refused.
    pub(super) fn uncount_hint(&mut self, now: Now, cell: &CellId, change: HintChange) {
        let Some(target) = &cell.hint_for else { return };
        self.hints.count(target, change.after, change.before);
        self.hints.doubted.insert(target.clone());
        self.replay_soon(now, target);
    }

    /// Everyone for whom hints are or may be held.
    pub(super) fn hint_targets(&self) -> BTreeSet<NodeName> {
        self.hints.held.keys().chain(&self.hints.doubted).cloned().collect()
    }

    /// Whether a hint for a target is being read or committed.
    fn any_hint_in_use(&self, target: &NodeName) -> bool {
        self.cells_in_use().any(|id| id.hint_for.as_ref() == Some(target))
    }

    /// At the start, before anything is served: counts what the store holds for others. Begins anew when
    /// a later step of the start could not read.
    pub(super) fn start_counting_hints(&mut self, out: &mut Vec<Effect>) {
        self.hints.held.clear();
        self.count_hints_behind(Bytes::new(), out);
    }

    fn count_hints_behind(&mut self, after: Bytes, out: &mut Vec<Effect>) {
        let token = self.next_token();
        self.reads.insert(token, Reading::CountHints);
        let (space, prefix) = (Space::Hints, Bytes::new());
        out.push(Effect::Scan { token, space, prefix, after, bytes_max: PAGE_BYTES });
    }

    pub(super) fn hints_counted(
        &mut self,
        now: Now,
        result: Result<Page, ReadFailed>,
        out: &mut Vec<Effect>,
    ) {
        let Ok(page) = result else {
            // A store that cannot be read cannot be served from: count again, from the start.
            return self.arm(now.mono.after_millis(RETRY_MS), Timer::Arrive);
        };
        for (key, stored) in &page.entries {
            let Some(id) = CellId::from_hint_key(key) else { continue };
            if let Some(target) = &id.hint_for
                && self.is_mine(id.partition)
            {
                self.hints.count(target, None, Some(stored.len() as u64));
            }
        }
        match page.entries.last() {
            Some((key, _)) if !page.done => self.count_hints_behind(key.clone(), out),
            _ => self.read_kept(now, 0, out),
        }
    }
}
