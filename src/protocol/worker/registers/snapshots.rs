//! The open snapshots of all terms of a worker, and the earlier states that they keep.
//!
//! Forgetting a snapshot is always safe, because its reader then finds a [gap](crate::model::register::Kept).
//! So writers never wait for a reader. When a limit is reached, the snapshot that has been idle longest is evicted.
//!
//! A value that expires ahead of a reader can also go without a write. GC leaves it for as long as it is
//! [needed](Snapshots::need_expired). Replicas free its bytes without asking, and the read then fails.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use coterie_base::{Key, Mono, Partition, Stamp, Wall};

use super::turn_memory::TurnMemory;
use crate::allowance::Allowance;
use crate::defect::SeededDefect;
use crate::model::TOLERANCE_MS;
use crate::model::register::{
    Answer, Ballot, ClosedUnit, Form, Hold, Journal, Kept, KeptPage, Query, RegisterKey,
    RegisterResult, RegisterState, SnapshotId, Stamps, Status,
};
use crate::worker::continuation::{RegisterTimer, Timer};
use crate::worker::services::{Context, Env};

/// This also bounds the cost of a write, which checks all snapshots of its partition.
const SNAPSHOTS_MAX: usize = 256;
/// A reader that takes no page for this long has probably gone.
const IDLE_MICROS: u64 = 60_000_000;
/// No reader makes writers pay for longer than this.
const AGE_MICROS: u64 = 3_600_000_000;
/// About what a kept state takes in memory, besides its key and value.
const OVERHEAD_BYTES: usize = 192;
/// Stands for a state that cannot be kept. Like a change in a gap, it fails the page that covers it.
const UNKNOWN: RegisterState =
    RegisterState { stamp: Stamp(u64::MAX), changed: Stamp(u64::MAX), value: None };

type Name = (Partition, Stamp);

#[derive(Debug, Default)]
pub struct Snapshots {
    open: BTreeMap<Name, Snapshot>,
    /// The size of all kept states.
    bytes: usize,
    /// How many were forgotten at a bound on memory.
    evicted: u64,
    is_armed: bool,
}

#[derive(Debug)]
pub struct Snapshot {
    id: SnapshotId,
    /// It keeps states only in this range.
    keys: Range<Bytes>,
    pub kept: Kept,
    /// The units that were closed for a restore when it began to keep states.
    closed: Vec<ClosedUnit>,
    bytes: usize,
    began: Mono,
    used: Mono,
}

pub struct OfTerm<'a> {
    pub partition: Partition,
    pub stamps: &'a mut Stamps,
    pub memory: &'a TurnMemory,
}

impl Snapshots {
    /// How many are open, their bytes, and how many were evicted.
    pub fn counts(&self) -> [u64; 3] {
        [self.open.len() as u64, self.bytes as u64, self.evicted]
    }

    /// No transaction may be half applied, and no batch may be running in the range.
    pub fn open(
        &mut self,
        keys: Range<Bytes>,
        at: &mut OfTerm<'_>,
        cx: &mut Context,
    ) -> SnapshotId {
        let (stamp, round) = (at.stamps.next(), cx.gc.own_round(at.partition));
        let id = SnapshotId { stamp, round, time: cx.env.expiry_clock().earliest(cx.env.now) };
        self.insert(id, stamp, keys, at, &mut cx.env);
        id
    }

    /// Narrows a snapshot to the keys that its reader still needs. If it does not cover them, it begins again
    /// with a gap. Returns the stamp since which it keeps states.
    pub fn resume(
        &mut self,
        id: SnapshotId,
        keys: &Range<Bytes>,
        at: &mut OfTerm<'_>,
        env: &mut Env,
    ) -> Stamp {
        let found = self.open.get_mut(&(at.partition, id.stamp));
        if let Some(snapshot) = found.filter(|it| it.id == id && it.covers(keys)) {
            self.bytes -= snapshot.narrow(keys.clone());
            snapshot.used = env.now.mono;
            return snapshot.kept.since;
        }
        let since =
            if env.has(SeededDefect::SnapshotGapIgnored) { id.stamp } else { at.stamps.next() };
        self.insert(id, since, keys.clone(), at, env);
        since
    }

    /// Answers a scan with the first kept states in the range of its query. Only opening a snapshot needs a turn.
    pub fn answer_scan(
        &mut self,
        (key, query, hold): (&RegisterKey, &Query, &Hold),
        allowance: Allowance,
        at: &mut OfTerm<'_>,
        cx: &mut Context,
    ) -> RegisterResult {
        let id = match hold.id {
            Some(id) => {
                self.resume(id, &hold.keys, at, &mut cx.env);
                id
            }
            None => self.open(hold.keys.clone(), at, cx),
        };
        let (snapshot, keys) = (&self.open[&(at.partition, id.stamp)], query.keys(key));
        let is_last = keys.end >= hold.keys.end;
        let (mut states, mut entries, mut bytes) =
            (snapshot.states(keys).peekable(), Vec::new(), 0);
        while let Some((key, state)) = states.next_if(|_| bytes < Form::Kept.bytes_max()) {
            let mut state = state.clone();
            state.value.iter_mut().filter(|_| query.keys_only).for_each(|it| it.bytes.clear());
            bytes += key.stored().bytes().len() + state.size();
            entries.push((key, state));
        }
        let page = KeptPage {
            id,
            since: snapshot.kept.since,
            has_collected: snapshot.has_collected(at.partition, cx),
            has_transactions: at.memory.has_journal,
            kept: Journal { entries, closed: snapshot.closed.clone() },
            has_more: { states }.next().is_some(),
        };
        let output = page.encode();
        allowance.check(output.len())?;
        if is_last && !page.has_more {
            self.close(at.partition, id);
        }
        Ok(Answer::with_output(Status::Unchanged, 0, output))
    }

    pub fn get(&self, partition: Partition, id: SnapshotId) -> Option<&Snapshot> {
        self.open.get(&(partition, id.stamp)).filter(|it| it.id == id)
    }

    pub fn close(&mut self, partition: Partition, id: SnapshotId) {
        self.bytes -= self.open.remove(&(partition, id.stamp)).map_or(0, |it| it.bytes);
    }

    pub fn close_all(&mut self, partition: Partition) {
        self.retain(|name, _| name.0 != partition);
    }

    /// Whether a write of this key must first read its state.
    #[inline]
    pub fn need(&self, partition: Partition, key: &RegisterKey) -> bool {
        !self.open.is_empty()
            && self.open.range(names(partition)).any(|it| it.1.keys.contains(key.stored().bytes()))
    }

    /// Whether a reader has yet to show the value of this stored key, although it has expired since.
    pub fn need_expired(&self, partition: Partition, key: &Bytes, expiry: Wall) -> bool {
        let mut open = self.open.range(names(partition)).map(|it| it.1);
        open.any(|it| it.keys.contains(key) && it.precedes(expiry))
    }

    /// Must be called in the step that proposes a change of the register. `freed` is the expiry of a value that
    /// `before` lacks because a replica has freed it.
    #[inline]
    pub fn keep(
        &mut self,
        partition: Partition,
        key: &RegisterKey,
        before: &RegisterState,
        freed: Option<Wall>,
        env: &Env,
    ) {
        if self.open.is_empty() {
            return;
        }
        for (_, snapshot) in self.open.range_mut(names(partition)) {
            self.bytes += snapshot.keep(key.stored().bytes(), before, freed);
        }
        while self.bytes > env.config.tuning.snapshot_bytes_max {
            self.evict(|it| it.bytes > 0);
        }
    }

    pub fn on_timer(&mut self, env: &mut Env) {
        let now = env.now.mono;
        self.retain(|_, it| {
            now.micros_since(it.used) < IDLE_MICROS && now.micros_since(it.began) < AGE_MICROS
        });
        self.is_armed = false;
        self.arm(env);
    }

    fn insert(
        &mut self,
        id: SnapshotId,
        since: Stamp,
        keys: Range<Bytes>,
        at: &OfTerm<'_>,
        env: &mut Env,
    ) {
        self.close(at.partition, id);
        if self.open.len() >= SNAPSHOTS_MAX {
            self.evict(|_| true);
        }
        let (kept, now) = (Kept { since, states: BTreeMap::new() }, env.now.mono);
        let (keys, closed) = (copy_range(&keys), at.memory.restoring.clone());
        let snapshot = Snapshot { id, keys, kept, closed, bytes: 0, began: now, used: now };
        self.open.insert((at.partition, id.stamp), snapshot);
        self.arm(env);
    }

    fn evict(&mut self, is_candidate: fn(&Snapshot) -> bool) {
        let idlest = self.open.iter().filter(|it| is_candidate(it.1)).min_by_key(|it| it.1.used);
        let (&(partition, _), &Snapshot { id, .. }) = idlest.expect("a bound is exceeded");
        self.close(partition, id);
        self.evicted += 1;
    }

    fn retain(&mut self, stays: impl Fn(&Name, &Snapshot) -> bool) {
        self.open.retain(|name, it| stays(name, it));
        self.bytes = self.open.values().map(|it| it.bytes).sum();
    }

    fn arm(&mut self, env: &mut Env) {
        if !self.is_armed && !self.open.is_empty() {
            self.is_armed = true;
            // One timer serves all snapshots, so each may outlive its limit by this interval.
            let due = env.now.mono.after_micros(IDLE_MICROS / 8);
            env.arm(due, Timer::Register(RegisterTimer::Snapshots));
        }
    }
}

impl Snapshot {
    pub fn covers(&self, keys: &Range<Bytes>) -> bool {
        keys.start <= keys.end && self.keys.start <= keys.start && keys.end <= self.keys.end
    }

    /// Whether GC may have removed the tombstone of a change in its gap.
    pub fn has_collected(&self, partition: Partition, cx: &Context) -> bool {
        self.kept.since != self.id.stamp
            && cx.gc.own_round(partition) != self.id.round
            && !cx.env.has(SeededDefect::GapSurvivesGc)
    }

    /// The registers in a range whose states it has kept, in ascending order.
    pub fn states(
        &self,
        keys: Range<Bytes>,
    ) -> impl DoubleEndedIterator<Item = (RegisterKey, &RegisterState)> {
        let states = self.kept.states.range(keys.start.clone()..keys.end.max(keys.start));
        states.filter_map(|(key, it)| {
            Some((RegisterKey::from_stored(Key::new(key.clone()).ok()?)?, it))
        })
    }

    /// Whether a value with this expiry may have been live at its instant.
    fn precedes(&self, expiry: Wall) -> bool {
        self.id.time.0 < expiry.0.saturating_add(TOLERANCE_MS)
    }

    /// Returns the bytes that it has added.
    fn keep(&mut self, key: &Bytes, before: &RegisterState, freed: Option<Wall>) -> usize {
        // Only the first change since `kept.since` replaces the state that the reader needs.
        if !self.keys.contains(key)
            || before.changed > self.kept.since
            || self.kept.states.contains_key(key)
        {
            return 0;
        }
        let is_lost = freed.is_some_and(|expiry| self.precedes(expiry));
        let mut state = if is_lost { UNKNOWN } else { before.clone() };
        // This also adds the margin for clock skew to an earlier proposer's expiry, and the kept state includes it.
        let has_expired = state.has_expired(Ballot::of(self.kept.since), self.id.time);
        // Without a kept state, the register counts as created since.
        if state.changed <= self.id.stamp && (has_expired || state.value.is_none()) {
            return 0;
        }
        // A slice would hold on to the whole buffer that it was read from.
        state.value.iter_mut().for_each(|it| it.bytes = Bytes::copy_from_slice(&it.bytes));
        let bytes = size(key, &state);
        self.kept.states.insert(Bytes::copy_from_slice(key), state);
        self.bytes += bytes;
        bytes
    }

    /// Returns the bytes that it has freed.
    fn narrow(&mut self, keys: Range<Bytes>) -> usize {
        let states = &mut self.kept.states;
        let after = states.split_off(&keys.end);
        let inside = states.split_off(&keys.start);
        let before = std::mem::replace(states, inside);
        let freed = before.iter().chain(&after).map(|(key, state)| size(key, state)).sum();
        (self.keys, self.bytes) = (copy_range(&keys), self.bytes - freed);
        freed
    }
}

fn names(partition: Partition) -> RangeInclusive<Name> {
    (partition, Stamp(0))..=(partition, Stamp(u64::MAX))
}

fn size(key: &Bytes, state: &RegisterState) -> usize {
    OVERHEAD_BYTES + key.len() + state.size()
}

fn copy_range(keys: &Range<Bytes>) -> Range<Bytes> {
    Bytes::copy_from_slice(&keys.start)..Bytes::copy_from_slice(&keys.end)
}
