//! Startup. After its first view, a worker takes these steps:
//!
//! 1. It counts its hints.
//! 2. It loads its metadata: lost records, GC state, lost partitions and dirty Merkle trees.
//! 3. On a rolled-back disk, it undoes what reads have stored in registers.
//! 4. It sets the view, and with that starts to serve. Any earlier, it would answer from copies that are marked as
//!    lost, and accept records from before a closed GC round.
//!
//! If a read of hints or metadata fails, startup begins again after a delay.

use bytes::Bytes;

use super::Worker;
use crate::step::{Page, ReadFailed};
use crate::stored::lost::{LOST_PREFIX, LOST_REGISTERS_PREFIX};
use crate::worker::anti_entropy::{AntiEntropy, DIRTY_PREFIX};
use crate::worker::continuation::{Reading, Timer};
use crate::worker::rebuild::{PartitionRebuild, RecordRebuild, Restamps};
use crate::worker::services::{LOST_RECORD_PREFIX, ROUNDS_PREFIX};
use crate::worker::tombstone_gc;

/// A prefix of the metadata, and what loads a page of it.
type MetadataLoader = (&'static [u8], fn(&mut Worker, &Page));

const STAGES: [MetadataLoader; 5] = [
    (LOST_RECORD_PREFIX, |worker, page| RecordRebuild::load(page, &mut worker.cx)),
    (ROUNDS_PREFIX, |worker, page| tombstone_gc::load(page, &mut worker.cx)),
    // After the GC rounds, which decide whether a partition must still be quarantined.
    (LOST_PREFIX, |worker, page| PartitionRebuild::load(LOST_PREFIX, page, &mut worker.cx)),
    (LOST_REGISTERS_PREFIX, |worker, page| {
        PartitionRebuild::load(LOST_REGISTERS_PREFIX, page, &mut worker.cx);
    }),
    (DIRTY_PREFIX, |worker, page| worker.trees.load_dirty_markers(page, &worker.cx)),
];

impl Worker {
    pub(super) fn on_hint_count_page(&mut self, result: Result<Page, ReadFailed>) {
        if let Ok(page) = &result {
            self.gc.expired.on_stored_hints(page, &self.cx.env);
        }
        if self.hints.on_count_page(result, &mut self.cx) {
            self.start_stage(0);
        }
    }

    pub(super) fn on_startup_page(&mut self, stage: usize, result: Result<Page, ReadFailed>) {
        let Ok(page) = result else { return self.cx.env.retry(Timer::Startup) };
        let (prefix, load) = STAGES[stage];
        load(self, &page);
        let cx = &mut self.cx;
        if !cx.store.continue_meta_scan(prefix, &page, Reading::Startup(stage), &mut cx.env) {
            self.start_stage(stage + 1);
        }
    }

    fn start_stage(&mut self, stage: usize) {
        let Some((prefix, _)) = STAGES.get(stage) else {
            // The disk holds data from an earlier node ID, so it may have been rolled back. A read can store a
            // register's state again under a higher stamp (a *restamp*), which would let an old state win over a newer
            // write.
            if self.first_view.as_ref().is_some_and(|view| view.has_past) {
                self.rebuild.restamps = Restamps::new(&self.cx);
            }
            return self.undo_restamps();
        };
        self.cx.store.scan_meta(prefix, Bytes::new(), Reading::Startup(stage), &mut self.cx.env);
    }

    pub(super) fn on_restamps_page(&mut self, result: Result<Page, ReadFailed>) {
        if !self.rebuild.restamps.on_page(result, &mut self.trees, &mut self.cx) {
            self.undo_restamps();
        }
    }

    pub(super) fn undo_restamps(&mut self) {
        if !self.rebuild.restamps.read_on(&mut self.cx) {
            self.start_serving();
        }
    }

    fn start_serving(&mut self) {
        let Some(view) = self.first_view.take() else { return };
        self.cx.rpc.peers.start_serving(view.me, self.cx.env.now.mono);
        self.cx.env.set_view(view.clone());
        self.hints.schedule_all(&mut self.cx);
        self.rebuild.records.start_all(&mut self.cx);
        self.update_trees();
        let Self { cx, trees, .. } = self;
        trees.load(cx);
        AntiEntropy::start(cx);
        trees.start_scrubbing(cx);
        self.rebuild.partitions.start_all(&mut self.anti_entropy, trees, cx);
        self.with_gc(|gc, data, cx| gc.start(data, cx));
        self.update_rebalance();
        self.gc.on_members_changed(&view, &mut self.cx);
    }
}
