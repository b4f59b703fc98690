//! The start of a worker: what the disk says of its copies is read before anything is served.
//!
//! ```text
//!   first view ─▶ hints are counted ─▶ each of KEPT, in order, page by page ─▶ it serves
//!        ▲                 └───────────────────┴── could not be read ─┐
//!        └────────────────────────── a while later ───────────────────┘
//! ```

use bytes::Bytes;

use super::rebuild::LOST_RECORD_PREFIX;
use super::timers::Timer;
use super::tombstone_gc::ROUNDS_PREFIX;
use super::trees::DIRTY_PREFIX;
use super::{RETRY_MS, Reading, Worker};
use crate::protocol::lost::LOST_PREFIX;
use crate::protocol::step::{Effect, Page, ReadFailed};
use crate::types::Now;

/// The prefix of some keys, and who takes in a page of them.
type Kept = (&'static [u8], fn(&mut Worker, &Page));

/// What is kept in [`crate::protocol::step::Space::Meta`] of each partition.
const KEPT: [Kept; 4] = [
    (LOST_RECORD_PREFIX, Worker::find_lost_records),
    (ROUNDS_PREFIX, Worker::find_rounds),
    // Behind the rounds: whether a copy is still to be set aside depends on them.
    (LOST_PREFIX, Worker::find_lost_partitions),
    (DIRTY_PREFIX, Worker::find_unsaved_trees),
];

impl Worker {
    /// Reads what is kept, from this place of [`KEPT`] on; behind the last one the worker serves.
    pub(super) fn read_kept(&mut self, now: Now, place: usize, out: &mut Vec<Effect>) {
        match KEPT.get(place) {
            Some((prefix, _)) => self.scan_meta(prefix, Bytes::new(), Reading::Kept(place), out),
            None => self.arrive(now, out),
        }
    }

    pub(super) fn kept_read(
        &mut self,
        now: Now,
        place: usize,
        result: Result<Page, ReadFailed>,
        out: &mut Vec<Effect>,
    ) {
        let Ok(page) = result else {
            return self.arm(now.mono.after_millis(RETRY_MS), Timer::Arrive);
        };
        let (prefix, take) = KEPT[place];
        take(self, &page);
        if self.is_last_page(prefix, &page, Reading::Kept(place), out) {
            self.read_kept(now, place + 1, out);
        }
    }

    /// What the store held at the start is known: the worker begins to serve.
    fn arrive(&mut self, now: Now, out: &mut Vec<Effect>) {
        self.view = self.arriving.take();
        if let Some(view) = &self.view {
            self.change.take(view);
        }
        self.replay_to_all(now);
        for (partition, key) in self.lost_records.clone() {
            self.start_rebuild(now, partition, &key, out);
        }
        self.learn_trees(now);
        self.load_trees(out);
        self.begin_comparing(now);
        self.begin_scrubs(now);
        self.rebuild_lost(now, out);
        self.start_collecting(now, out);
        if let Some(view) = self.view.clone() {
            self.change_taken(now, &view, out);
            self.heed_members(now, &view, out);
        }
    }
}
