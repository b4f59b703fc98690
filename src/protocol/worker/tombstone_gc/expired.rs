//! Frees the bytes of expired values that GC has not removed, in records and in hints.
//!
//! Each node does this by itself, so it works while GC waits for a member. It costs a read and a
//! write on every replica, and a record that changes aborts the GC round that lists it. So unless
//! there is a sign of trouble, GC first gets a grace period.
//!
//! Freeing cannot be undone, because the remaining tombstone wins every merge. A value is therefore freed only
//! `clock.max_skew` after its expiry, measured by the lower bound of the current time.
//!
//! The sweep also deletes the entries of the due index that a fault has left stale.
//!
//! A *range* is a partition's records, or its hints for one target. To *refile* a record is to correct its entry in the
//! due index. The *window* is the work whose commits the sweep has not yet waited for.

use std::collections::BTreeMap;

use bytes::Bytes;
use coterie_base::{Mono, Wall};

use super::members::all_reachable;
use super::source::{self, Found, Item, PAGE_BYTES, Range, indexed_times};
use super::sweep::{DEAD_CREDIT, rest_after};
use crate::defect::SeededDefect;
use crate::model::{Outline, Record};
use crate::step::{Page, ReadFailed};
use crate::worker::continuation::{RecordId, Sweeper, Task, Timer, Waiter};
use crate::worker::services::{Context, Env, due_index};

/// The due index lists tombstones before this time. They have nothing to free.
pub const FIRST_EXPIRY: Wall = Wall(1);
/// The pause between two passes.
const PASS_PAUSE_MS: u64 = 2_000;
/// The pause after a page of which a read or a write failed.
const FAILURE_PAUSE_MS: u64 = 100;
/// GC gets two of its intervals, within these bounds.
const GRACE_MS_MIN: u64 = 30_000;
const GRACE_MS_MAX: u64 = 600_000;
/// Bytes of records that are freed before the sweep waits for their commits.
const WINDOW_BYTES: u64 = 2 << 20;
/// What a read costs besides its bytes. It limits a window to 512 records.
const OVERHEAD_BYTES: u64 = 4 << 10;
/// A full disk refuses writes, so its scan may be this many times faster.
const FULL_DISK_SPEEDUP: u64 = 16;
/// The most rate limit credit that freed records can build up for later pages.
const CREDIT_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, Default)]
pub struct ExpirySweep {
    /// For each range that may hold a value to free, a lower bound of its expiry times. With the due
    /// index, it is a lower bound of the entries that have not been examined.
    expiries: BTreeMap<Range, Wall>,
    /// The ranges left in this pass.
    queue: Vec<Range>,
    /// The range that is being scanned, and the cursor of its next page.
    current: Option<(Range, Bytes)>,
    state: FreeingState,
    /// When the last pass began.
    last_pass: Mono,
    /// How long GC may currently take to remove a dead value.
    grace_ms: u64,
    /// Records that are being freed or refiled.
    pending: usize,
    /// The cost of the tasks that have started since `pending` was last zero.
    window_bytes: u64,
    has_failed: bool,
    /// Bytes of reading that freed records have paid for.
    credit_bytes: u64,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum FreeingState {
    /// The worker does not serve yet.
    #[default]
    Starting,
    /// No stored value needs freeing, now or later.
    Idle,
    /// A timer or a read is outstanding.
    Running,
    /// The window is full.
    Committing,
}

impl ExpirySweep {
    /// Notes the ranges in a page of the hints that startup counts.
    pub fn on_stored_hints(&mut self, page: &Page, env: &Env) {
        let hints = page.entries.iter().filter_map(|(key, _)| RecordId::from_hint_key(key));
        let owned = hints.filter(|id| env.owns(id.partition));
        self.expiries.extend(owned.map(|id| ((id.partition, id.hint_for), Wall(0))));
    }

    /// After a restart, any partition of this replica may hold expired values.
    pub fn start(&mut self, env: &mut Env) {
        let partitions = env.view().into_iter().flat_map(|view| view.all_partitions());
        let held = partitions.filter(|&it| env.owns(it) && env.is_replica(it));
        self.expiries.extend(held.map(|it| ((it, None), FIRST_EXPIRY)));
        self.last_pass = env.now.mono;
        self.schedule(PASS_PAUSE_MS * 1_000, env);
    }

    /// Notes a record that is stored, or is about to be. `due` are its times in the due index.
    pub fn note(&mut self, id: &RecordId, record: &Record, due: &[Wall], env: &mut Env) {
        let first = if id.hint_for.is_none() {
            due.iter().copied().filter(|time| *time >= FIRST_EXPIRY).min()
        } else {
            record.first_freeable()
        };
        if let Some(expiry) = first {
            self.note_expiry((id.partition, id.hint_for.clone()), expiry, env);
        }
    }

    pub fn on_timer(&mut self, has_hints: bool, cx: &mut Context) {
        if self.window_bytes >= WINDOW_BYTES {
            self.state = FreeingState::Committing;
            return;
        }
        if std::mem::take(&mut self.has_failed) {
            return self.schedule(FAILURE_PAUSE_MS * 1_000, &mut cx.env);
        }
        let interval = cx.env.config.tuning.collect_interval;
        // GC gets no grace period if it is off, if a hint or an unreachable member can stall it, or if space is short.
        let is_urgent = interval == 0 || cx.store.is_full || has_hints || !all_reachable(cx);
        self.grace_ms =
            if is_urgent { 0 } else { (interval / 1_000 * 2).clamp(GRACE_MS_MIN, GRACE_MS_MAX) };
        if self.current.is_none() {
            self.next_range(cx);
        }
        match &self.current {
            Some((range, after)) => {
                let cutoff = cutoff(self.grace_ms, &cx.env).unwrap_or(Wall(0));
                source::read(Sweeper::Expiry, range, after, cutoff, cx);
            }
            None if self.expiries.is_empty() => self.state = FreeingState::Idle,
            None => self.schedule(PASS_PAUSE_MS * 1_000, &mut cx.env),
        }
    }

    pub fn on_page(&mut self, result: Result<Found, ReadFailed>, cx: &mut Context) {
        let Some((range, mut cursor)) = self.current.take() else { return };
        let Found { items, mut next, later } = result.unwrap_or_else(|ReadFailed| {
            self.retry(range.clone(), &mut cx.env);
            Found::default()
        });
        later.into_iter().for_each(|expiry| self.note_expiry(range.clone(), expiry, &mut cx.env));
        let (mut read, mut dead) = (OVERHEAD_BYTES, 0);
        for item in items {
            if self.window_bytes >= WINDOW_BYTES {
                next = Some(cursor);
                break;
            }
            let bytes = item.bytes();
            (read, cursor) = (read + bytes, item.cursor.clone());
            dead += if self.examine(item, cx) { bytes } else { 0 };
        }
        self.current = next.map(|after| (range, after));
        let cost = self.charge(read, dead);
        let pause = if self.current.is_none() && self.queue.is_empty() {
            PASS_PAUSE_MS * 1_000
        } else {
            let speedup = if cx.store.is_full { FULL_DISK_SPEEDUP } else { 1 };
            rest_after(cost, &cx.env) / speedup
        };
        self.schedule(pause, &mut cx.env);
    }

    /// What to merge into a loaded record. Checks expiry again, because the record or the clock may have changed.
    pub fn free(&mut self, id: &RecordId, record: &Record, env: &mut Env) -> Record {
        let freed = cutoff(0, env).map_or_else(|| record.clone(), |it| record.free_expired(it));
        self.note(id, &freed, &due_index::due_times(&freed, env), env);
        freed
    }

    /// Corrects a loaded record's entry of the due index, which has the time `listed`.
    pub fn refile(&mut self, id: &RecordId, record: &Record, listed: Wall, cx: &mut Context) {
        let (range, due) = ((id.partition, None), indexed_times(id, cx));
        // A pending commit may be refused, and the stored record could then still need its entry.
        if !cx.store.is_durable(id) {
            self.note_expiry(range.clone(), listed, &mut cx.env);
        } else if let Some(changes) = due_index::refile(id, listed, &due) {
            self.note(id, record, &due, &mut cx.env);
            return cx.store.commit(changes, Waiter::Refiled(id.partition), &mut cx.env);
        }
        self.on_task_ended(range, true, &mut cx.env);
    }

    /// A [`Task::Free`] or [`Task::Refile`] has ended.
    pub fn on_task_ended(&mut self, range: Range, durable: bool, env: &mut Env) {
        if !durable {
            self.retry(range, env);
        }
        self.pending -= 1;
        if self.pending == 0 {
            self.window_bytes = 0;
            if self.state == FreeingState::Committing {
                self.schedule(0, env);
            }
        }
    }

    /// Starts the tasks that a record needs. Returns whether its bytes are dead.
    fn examine(&mut self, item: Item, cx: &mut Context) -> bool {
        let record = item.open().map(|(record, _)| record);
        // Reads, hint replay and the scrub deal with corruption.
        let Some(record) = record.or_else(|| item.stored.is_empty().then(Record::default)) else {
            return false;
        };
        let (bytes, Item { id, listed, .. }) = (item.bytes(), item);
        let mut submit = |task, cx: &mut Context| {
            self.pending += 1;
            self.window_bytes += bytes + OVERHEAD_BYTES;
            cx.store.submit(id.clone(), task);
        };
        if let Some(time) = listed.filter(|it| !due_index::due_times(&record, &cx.env).contains(it))
        {
            submit(Task::Refile(time), cx);
        }
        let cutoff = cutoff(self.grace_ms, &cx.env);
        // A record that a full disk refuses would fail the others in its commit.
        let has_room = !cx.store.is_full || record.fits_reserve(cutoff);
        match record.first_freeable() {
            Some(expiry) if has_room && Some(expiry) <= cutoff => {
                submit(Task::Free, cx);
                return true;
            }
            Some(expiry) => self.note_expiry((id.partition, id.hint_for), expiry, &mut cx.env),
            None => {}
        }
        record.is_empty()
    }

    /// The cost of a page of `read` bytes, of which `dead` are about to go. Unused credit carries over.
    fn charge(&mut self, read: u64, dead: u64) -> u64 {
        let credit = self.credit_bytes + dead * DEAD_CREDIT;
        self.credit_bytes = credit.saturating_sub(read).min(CREDIT_BYTES_MAX);
        read.saturating_sub(credit).min(PAGE_BYTES.into())
    }

    /// Moves to the next range of this pass, or of a new pass if one is due.
    fn next_range(&mut self, cx: &mut Context) {
        let now = cx.env.now.mono;
        if self.queue.is_empty()
            && now >= self.last_pass.after_millis(self.grace_ms)
            && let Some(cutoff) = cutoff(self.grace_ms, &cx.env)
        {
            let due = self.expiries.iter().filter(|(_, expiry)| **expiry <= cutoff);
            (self.queue, self.last_pass) = (due.map(|(range, _)| range.clone()).collect(), now);
        }
        let Some(range) = self.queue.pop() else { return };
        let first = self.expiries.remove(&range).unwrap_or(Wall(0));
        // The scan finds the range's expiry times again, except those of pending commits.
        for id in cx.store.in_use().filter(|id| id.partition == range.0) {
            if let Some(record) = cx.store.record(id) {
                self.note(id, &record, &indexed_times(id, cx), &mut cx.env);
            }
        }
        let cursor = range.1.is_none().then(|| due_index::position(range.0, first));
        self.current = Some((range, cursor.unwrap_or_default()));
    }

    fn retry(&mut self, range: Range, env: &mut Env) {
        self.has_failed = true;
        self.note_expiry(range, FIRST_EXPIRY, env);
    }

    pub fn note_expiry(&mut self, range: Range, expiry: Wall, env: &mut Env) {
        let earliest = self.expiries.entry(range).or_insert(expiry);
        *earliest = expiry.min(*earliest);
        if self.state == FreeingState::Idle {
            self.schedule(PASS_PAUSE_MS * 1_000, env);
        }
    }

    fn schedule(&mut self, micros: u64, env: &mut Env) {
        self.state = FreeingState::Running;
        env.arm(env.now.mono.after_micros(micros), Timer::Expired);
    }
}

/// What [`ExpirySweep::free`] returns for an outlined record, if that keeps no value.
pub fn freed(outline: &Outline, env: &Env) -> Option<Record> {
    outline.freed(cutoff(0, env)?)
}

/// The latest expiry of a value that has been dead for `grace_ms`. `None` if nothing may be freed.
fn cutoff(grace_ms: u64, env: &Env) -> Option<Wall> {
    let is_local = env.has(SeededDefect::FreeByLocalClock);
    let now = if is_local { env.now.wall } else { env.expiry_clock().earliest(env.now) };
    now.0.checked_sub(env.config.tuning.skew_ms_max.saturating_add(grace_ms)).map(Wall)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_sweeps_only_the_partitions_that_the_node_holds() {
        let (cx, mut sweep) = (&mut Context::for_test(12), ExpirySweep::default());
        sweep.start(&mut cx.env);
        let all = cx.env.view().unwrap().all_partitions();
        let held: Vec<_> = all.filter(|&it| cx.env.is_replica(it)).collect();
        assert!((1..64).contains(&held.len()), "{held:?}");
        assert!(sweep.expiries.keys().map(|range| &range.0).eq(&held));
    }

    #[test]
    fn freed_bytes_exempt_later_pages_from_the_rate_limit_up_to_a_bound() {
        let mut sweep = ExpirySweep::default();
        assert_eq!([100, 0, 0, 0, 0].map(|dead| sweep.charge(100, dead)), [0, 0, 0, 0, 100]);
        sweep.charge(CREDIT_BYTES_MAX, CREDIT_BYTES_MAX);
        assert_eq!(sweep.charge(CREDIT_BYTES_MAX + 7, 0), 7);
    }
}
