//! The sweep: scans partitions for collectable records, a page at a time.
//!
//! Only *suspect* partitions are scanned. A partition becomes suspect when a record that may become
//! collectable is written to it or found in it.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use super::candidates::{Candidates, collectable, may_become_collectable};
use crate::protocol::step::{Page, ReadFailed};
use crate::protocol::worker::continuation::{Reading, Timer};
use crate::protocol::worker::services::{Context, Env, page_as_stored};
use crate::types::{Mono, Partition};

/// Bytes of records read at a time.
const PAGE_BYTES: u32 = 256 << 10;
/// How long a pass waits before it checks again whether a round can start.
const WAIT_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub struct Sweep {
    suspects: BTreeSet<Partition>,
    /// The partitions left in this pass.
    queue: VecDeque<Partition>,
    current: Option<Scan>,
    /// Partitions with more dead records than fit in their running round.
    unfinished: BTreeSet<Partition>,
    /// When the sweep continues. A timer that fires earlier is stale.
    due: Option<Mono>,
}

#[derive(Debug)]
struct Scan {
    partition: Partition,
    after: Bytes,
    found: Candidates,
}

impl Sweep {
    pub fn suspect(&mut self, partition: Partition) {
        self.suspects.insert(partition);
    }

    pub fn is_scanning(&self) -> bool {
        self.current.is_some()
    }

    /// Consumes a timer. Returns false if it is stale.
    pub fn take_due(&mut self, now: Mono) -> bool {
        self.due.take_if(|due| now >= *due).is_some()
    }

    /// Queues the suspects that `is_driven` selects, if the last pass is over.
    pub fn refill(&mut self, is_driven: impl Fn(Partition) -> bool) {
        if self.queue.is_empty() {
            self.queue = self.suspects.iter().copied().filter(|&it| is_driven(it)).collect();
        }
    }

    /// Moves to the next queued partition that is eligible. Returns false at the end of the pass.
    pub fn advance(&mut self, is_eligible: impl Fn(Partition) -> bool) -> bool {
        while let Some(partition) = self.queue.pop_front() {
            if is_eligible(partition) {
                self.suspects.remove(&partition);
                self.unfinished.remove(&partition);
                let (after, found) = (Bytes::new(), Candidates::default());
                self.current = Some(Scan { partition, after, found });
                return true;
            }
        }
        false
    }

    pub fn read_page(&self, cx: &mut Context) {
        if let Some(Scan { partition, after, .. }) = &self.current {
            cx.store.scan_records(*partition, after, PAGE_BYTES, Reading::GcSweep, &mut cx.env);
        }
    }

    /// Returns the candidates once the partition is exhausted or they fill a cut.
    pub fn on_page(
        &mut self,
        result: Result<Page, ReadFailed>,
        env: &Env,
    ) -> Option<(Partition, Candidates)> {
        let Scan { partition, mut after, mut found } = self.current.take()?;
        let Some((entries, done)) = result.ok().and_then(page_as_stored) else {
            self.suspect(partition);
            return None;
        };
        if let Some((key, _)) = entries.last() {
            after = key.bytes().clone();
        }
        for (key, sealed) in entries {
            // A read of the key detects and repairs corruption.
            let Ok(record) = sealed.open(partition, &key) else { continue };
            if may_become_collectable(&record, env) {
                self.suspect(partition);
            }
            if let Some(kind) = collectable(&record, env).filter(|_| !found.is_full()) {
                found.add(key, &record, sealed.hash(), kind);
            }
        }
        if done || found.is_full() {
            return Some((partition, found));
        }
        self.current = Some(Scan { partition, after, found });
        None
    }

    pub fn mark_unfinished(&mut self, partition: Partition) {
        self.unfinished.insert(partition);
    }

    /// Scans a partition again soon if its round could not take all the dead records.
    pub fn on_round_over(&mut self, partition: Partition, env: &mut Env) {
        if self.unfinished.remove(&partition) {
            self.queue.push_back(partition);
            let soon = env.now.mono.after_micros(env.config.tuning.collect_rest);
            if self.due.is_some_and(|due| soon < due) {
                self.schedule(soon, env);
            }
        }
    }

    /// Continues after a short pause. A finished pass waits for the whole interval, because it has
    /// itself marked as suspect every partition with records that are not dead yet.
    pub fn schedule_next_page(&mut self, env: &mut Env) {
        if self.current.is_none() && self.queue.is_empty() {
            return self.schedule_next_pass(env);
        }
        self.schedule(env.now.mono.after_micros(env.config.tuning.collect_rest), env);
    }

    pub fn schedule_next_pass(&mut self, env: &mut Env) {
        if env.config.tuning.collect_interval > 0 {
            self.schedule(env.now.mono.after_micros(env.config.tuning.collect_interval), env);
        }
    }

    /// Pauses the pass because no round can start now.
    pub fn postpone(&mut self, env: &mut Env) {
        self.schedule(env.now.mono.after_millis(WAIT_MS), env);
    }

    fn schedule(&mut self, due: Mono, env: &mut Env) {
        self.due = Some(due);
        env.arm(due, Timer::GcSweep);
    }
}
