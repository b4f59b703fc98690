//! The sweep: finds collectable records, a page of its [source] at a time.
//!
//! Only *suspect* partitions are scanned. A partition becomes suspect when a record that may become
//! collectable is written to it or found in it, and is scanned once the first of them is due.
//!
//! The pauses between pages limit only the reading of records that stay. The more is dead, the
//! faster a pass runs, so GC keeps up with any rate of deletes and expiry.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use coterie_base::{Mono, Partition, Wall};

use super::candidates::{Candidates, after_skew, collectable, collectable_from};
use super::source::{self, Found, PAGE_BYTES};
use crate::model::rounds::Ripe;
use crate::step::ReadFailed;
use crate::worker::continuation::{Sweeper, Timer};
use crate::worker::services::{Context, Env};

/// What a page costs besides its bytes. It spreads out the rounds of nearly empty partitions.
const PAGE_OVERHEAD_BYTES: u64 = 16 << 10;
/// Each dead byte exempts this many bytes from the rate limit, so a page that is a quarter dead needs no pause.
pub const DEAD_CREDIT: u64 = 4;
/// How long a pass waits before it checks again whether a round can start.
const WAIT_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub struct Sweep {
    /// For each suspect, the time before which none of its records is collectable.
    suspects: BTreeMap<Partition, Wall>,
    /// The partitions left in this pass, each with the cursor at which its scan starts.
    queue: VecDeque<(Partition, Bytes)>,
    current: Option<Scan>,
    /// Partitions with more dead records than their running round takes, and where those start.
    unfinished: BTreeMap<Partition, Bytes>,
    /// The cost of the last page, in bytes.
    cost: u64,
    /// When the sweep continues. A timer that fires earlier is stale.
    due: Option<Mono>,
    /// Whether the pass waits until another round may start.
    is_postponed: bool,
}

/// The scan of one partition.
#[derive(Debug)]
pub struct Scan {
    pub partition: Partition,
    /// The cursor at which it began.
    pub start: Bytes,
    /// The cursor after the last record that was examined.
    pub after: Bytes,
    pub found: Candidates,
}

impl Sweep {
    pub fn suspect(&mut self, partition: Partition, from: Wall) {
        let earliest = self.suspects.entry(partition).or_insert(from);
        *earliest = from.min(*earliest);
    }

    pub fn is_scanning(&self) -> bool {
        self.current.is_some()
    }

    /// Consumes a timer. Returns false if it is stale.
    pub fn take_due(&mut self, now: Mono) -> bool {
        let is_due = self.due.take_if(|due| now >= *due).is_some();
        self.is_postponed &= !is_due;
        is_due
    }

    /// Queues the suspects that are due and that `is_driven` selects, if the last pass is over.
    pub fn refill(&mut self, env: &Env, is_driven: impl Fn(Partition) -> bool) {
        if self.queue.is_empty() {
            let now = env.expiry_clock().earliest(env.now);
            let due = self.suspects.iter().filter(|&(&it, &from)| from <= now && is_driven(it));
            self.queue = due.map(|(&partition, _)| (partition, Bytes::new())).collect();
        }
    }

    /// Moves to the next queued partition that is eligible. Returns false at the end of the pass.
    pub fn advance(&mut self, is_eligible: impl Fn(Partition) -> bool) -> bool {
        while let Some((partition, after)) = self.queue.pop_front() {
            if is_eligible(partition) {
                // Only a scan from the start sees every record, and marks the partition again if necessary.
                if after.is_empty() {
                    self.suspects.remove(&partition);
                }
                self.unfinished.remove(&partition);
                let (start, found) = (after.clone(), Candidates::default());
                self.current = Some(Scan { partition, start, after, found });
                return true;
            }
        }
        false
    }

    /// Marks the partition as suspect for its pending commits, which the scan that has just begun may miss.
    pub fn suspect_pending(&mut self, cx: &Context) {
        let Some(partition) = self.current.as_ref().map(|scan| scan.partition) else { return };
        let ids = cx.store.in_use().filter(|id| id.partition == partition && id.hint_for.is_none());
        let times = ids.filter_map(|id| collectable_from(&*cx.store.record(id)?, &cx.env));
        times.min().into_iter().for_each(|from| self.suspect(partition, from));
    }

    pub fn read_page(&self, cx: &mut Context) {
        if let Some(Scan { partition, after, .. }) = &self.current {
            let now = cx.env.expiry_clock().earliest(cx.env.now);
            let cutoff = Wall(now.0.saturating_sub(cx.env.config.tuning.skew_ms_max));
            source::read(Sweeper::Gc, &(*partition, None), after, cutoff, cx);
        }
    }

    /// Returns the scan once the partition is exhausted or its candidates fill a cut.
    pub fn on_page(&mut self, result: Result<Found, ReadFailed>, env: &Env) -> Option<Scan> {
        let mut scan = self.current.take()?;
        let partition = scan.partition;
        let Ok(Found { items, next, later }) = result else {
            self.suspect(partition, Wall(0));
            self.cost = PAGE_BYTES.into();
            return None;
        };
        later.into_iter().for_each(|expiry| self.suspect(partition, after_skew(expiry, env)));
        let (mut read, mut dead) = (PAGE_OVERHEAD_BYTES, 0);
        for item in items {
            if scan.found.is_full() {
                break;
            }
            let bytes = item.bytes();
            (read, scan.after) = (read + bytes, item.cursor.clone());
            // A read of the key detects and repairs corruption.
            let Some((record, hash)) = item.open() else { continue };
            if let Some(from) = collectable_from(&record, env) {
                self.suspect(partition, from);
            }
            if let Some(kind) = collectable(&record, env) {
                dead += if kind == Ripe::Dead { bytes } else { 0 };
                scan.found.add(item.id.key.clone(), (&record, item.record_bytes()), hash, kind);
            }
        }
        self.cost = page_cost(read, dead);
        let Some(after) = next.filter(|_| !scan.found.is_full()) else { return Some(scan) };
        self.current = Some(Scan { after, ..scan });
        None
    }

    /// Continues the partition's scan at the cursor `after`, once its round is over.
    pub fn mark_unfinished(&mut self, partition: Partition, after: Bytes) {
        self.unfinished.insert(partition, after);
    }

    /// Continues at once if the pass was waiting for this round.
    pub fn on_round_over(&mut self, partition: Partition, env: &mut Env) {
        let was_idle = self.current.is_none() && self.queue.is_empty();
        let rest = self.unfinished.remove(&partition).map(|after| (partition, after));
        let is_awaited = self.is_postponed || (was_idle && rest.is_some());
        self.queue.extend(rest);
        if is_awaited {
            self.schedule(env.now.mono, env);
        }
    }

    /// Continues after a pause in proportion to the last page's cost. A finished pass waits for the
    /// whole interval, because it has itself marked as suspect every partition with dead records.
    pub fn schedule_next_page(&mut self, env: &mut Env) {
        if self.current.is_none() && self.queue.is_empty() {
            return self.schedule_next_pass(env);
        }
        self.schedule(env.now.mono.after_micros(rest_after(self.cost, env)), env);
    }

    pub fn schedule_next_pass(&mut self, env: &mut Env) {
        if env.config.tuning.collect_interval > 0 {
            self.schedule(env.now.mono.after_micros(env.config.tuning.collect_interval), env);
        }
    }

    /// Pauses the pass because no round can start now.
    pub fn postpone(&mut self, env: &mut Env) {
        self.is_postponed = true;
        self.schedule(env.now.mono.after_millis(WAIT_MS), env);
    }

    fn schedule(&mut self, due: Mono, env: &mut Env) {
        self.due = Some(due);
        env.arm(due, Timer::GcSweep);
    }
}

/// The cost of a page of `read` bytes, of which `dead` are about to go.
fn page_cost(read: u64, dead: u64) -> u64 {
    read.saturating_sub(dead * DEAD_CREDIT).min(PAGE_BYTES.into())
}

/// The pause after a page of this cost, in microseconds.
pub fn rest_after(cost: u64, env: &Env) -> u64 {
    env.config.tuning.collect_rest.saturating_mul(cost) / u64::from(PAGE_BYTES)
}

#[cfg(test)]
mod tests {
    use coterie_base::{Actor, Dot, Key, Stamp};

    use super::source::Item;
    use super::*;
    use crate::model::rounds::CUT_ENTRIES_MAX;
    use crate::model::{Content, Record, Sibling, VersionVector};
    use crate::worker::continuation::RecordId;

    const PARTITION: Partition = Partition(0);
    const EXPIRED: Option<Wall> = Some(Wall(1));

    fn key(number: usize) -> Key {
        Key::new(format!("{number:05}")).unwrap()
    }

    /// Starts a pass, and gives it a page with a value of this size for each expiry time.
    fn scan(
        expiries: &[Option<Wall>],
        bytes: usize,
        done: bool,
        env: &mut Env,
    ) -> (Sweep, Option<Scan>) {
        let entry = |(number, &expiry): (usize, &Option<Wall>)| {
            let (dot, content) =
                (Dot::new(Actor(1), Stamp(1)), Content::Value(vec![0; bytes].into()));
            let sibling = Sibling { dot, content, expiry, request: None };
            let record = Record::default().write(&VersionVector::default(), sibling);
            let (id, cursor) =
                (RecordId::own(PARTITION, &key(number)), key(number).bytes().clone());
            Item {
                stored: record.seal(PARTITION, &id.key).stored().clone(),
                id,
                listed: None,
                cursor,
            }
        };
        let items = expiries.iter().enumerate().map(entry).collect();
        let page = Found { items, next: (!done).then(Bytes::new), later: None };
        let mut sweep = Sweep::default();
        sweep.suspect(PARTITION, Wall(0));
        sweep.refill(env, |_| true);
        assert!(sweep.advance(|_| true));
        let scan = sweep.on_page(Ok(page), env);
        sweep.schedule_next_page(env);
        (sweep, scan)
    }

    #[test]
    fn the_sweep_pauses_only_for_records_that_stay() {
        let env = &mut Context::for_test(3).env;
        let (now, rest) = (env.now.mono, env.config.tuning.collect_rest);
        assert_eq!(scan(&[None; 4], 64 << 10, false, env).0.due, Some(now.after_micros(rest)));
        assert_eq!(scan(&[None, EXPIRED, None], 64 << 10, false, env).0.due, Some(now));
    }

    #[test]
    fn a_partition_is_not_scanned_again_before_its_first_record_is_due() {
        let env = &mut Context::for_test(3).env;
        let expiry = env.now.wall.0 + 1_000_000;
        let (mut sweep, _) = scan(&[Some(Wall(2 * expiry)), Some(Wall(expiry))], 1, true, env);
        for (wall, is_due) in [(expiry, false), (expiry + env.config.tuning.skew_ms_max, true)] {
            env.now.wall = Wall(wall);
            sweep.refill(env, |_| true);
            assert_eq!(sweep.advance(|_| true), is_due);
        }
    }

    #[test]
    fn a_scan_continues_after_a_full_cut_as_soon_as_its_round_is_over() {
        let env = &mut Context::for_test(3).env;
        for (bytes, taken) in [(1, CUT_ENTRIES_MAX), (1 << 20, 4)] {
            let (mut sweep, scan) = scan(&vec![EXPIRED; taken + 2], bytes, true, env);
            sweep.mark_unfinished(PARTITION, scan.unwrap().after);
            sweep.on_round_over(PARTITION, env);
            assert!(sweep.take_due(env.now.mono) && sweep.advance(|_| true));
            assert_eq!(sweep.current.unwrap().after, key(taken - 1).bytes());
            assert!(sweep.suspects.contains_key(&PARTITION), "the round may have left records");
        }
    }

    #[test]
    fn a_postponed_pass_continues_when_a_round_ends() {
        let (mut sweep, env) = (Sweep::default(), &mut Context::for_test(3).env);
        sweep.postpone(env);
        assert!(!sweep.take_due(env.now.mono));
        sweep.on_round_over(PARTITION, env);
        assert!(sweep.take_due(env.now.mono));
    }
}
