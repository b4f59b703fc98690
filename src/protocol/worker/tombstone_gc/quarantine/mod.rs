//! Quarantine of a late replica when no member knows what the missed rounds removed.
//!
//! The replica may hold ghosts, which would resurrect deleted data. It may also hold the last copy of
//! a record, and its disk may have no room for two copies of the partition.
//!
//! ```text
//!   sift:     a newer replica has the same record ──▶ it stays in place
//!             a newer replica has a successor ──────▶ it is deleted
//!             otherwise ──▶ evidence? ── yes ───────▶ it is deleted
//!                              └──────── no ────────▶ it moves to a key that nothing serves
//!   release:  deletes those keys once there is evidence, or the local replica has a successor
//! ```
//!
//! A *late* replica has missed a GC round, and a *ghost* is a write that a record removed in that round had superseded.
//! *Evidence* shows that the other replicas hold every acknowledged write, so that a record which they lack is a ghost.

mod evidence;
mod job;
mod keys;
mod release;
mod sift;

use std::collections::{BTreeMap, VecDeque};

use coterie_base::{Mono, Partition};

use self::evidence::Witnesses;
pub use self::job::Outcome;
use self::job::pause;
pub use self::keys::QUARANTINE_PREFIX;
use self::release::Release;
pub use self::sift::Sift;
use self::sift::SiftProgress;
use crate::worker::continuation::{QuarantineJob, Timer};
use crate::worker::services::{Context, Env};

/// Pages that are sifted at a time. A peer serves 32, and must have room for rebuilds too.
const PAGES_MAX: usize = 16;

/// The partitions that are being quarantined, and the release of quarantined data.
#[derive(Debug, Default)]
pub struct Quarantine {
    sifts: BTreeMap<Partition, Sift>,
    /// The sifts that wait for their turn. A turn lasts one page, so a stalled sift blocks no other.
    waiting: VecDeque<Partition>,
    pages_in_flight: usize,
    /// When the rate limit allows the next page.
    paid_at: Mono,
    release: Release,
    witnesses: Witnesses,
}

impl Quarantine {
    /// Looks for data that an earlier process has quarantined.
    pub fn start(&mut self, cx: &mut Context) {
        self.release.start_pass(cx);
    }

    pub fn add(&mut self, sift: Sift, cx: &mut Context) {
        let partition = sift.partition();
        self.witnesses.add(partition, sift.missed(), sift.newer_replicas());
        self.sifts.insert(partition, sift);
        self.waiting.push_back(partition);
        self.start_pages(cx);
    }

    /// A member has returned or was replaced, so there may be evidence now.
    pub fn on_peers_changed(&mut self, env: &mut Env) {
        self.release.hurry(env);
    }

    /// Returns the partition whose quarantine is complete, if any.
    pub fn resume(
        &mut self,
        job: QuarantineJob,
        outcome: Outcome,
        cx: &mut Context,
    ) -> Option<Partition> {
        let QuarantineJob::Sift(partition) = job else {
            self.release.resume(outcome, &self.witnesses, cx);
            return None;
        };
        if matches!(outcome, Outcome::Timer) {
            self.waiting.push_back(partition);
        } else {
            let progress = self.sifts.get_mut(&partition)?.resume(outcome, &self.witnesses, cx);
            self.end_turn(partition, progress, cx);
        }
        self.start_pages(cx);
        (!self.sifts.contains_key(&partition)).then_some(partition)
    }

    fn end_turn(&mut self, partition: Partition, progress: SiftProgress, cx: &mut Context) {
        let env = &mut cx.env;
        let timer = Timer::Quarantine(QuarantineJob::Sift(partition));
        match progress {
            SiftProgress::Running => return,
            SiftProgress::Failed => env.retry(timer),
            SiftProgress::Paused { bytes, has_moved } => {
                self.paid_at = env.now.mono.max(self.paid_at).after_micros(pause(bytes, env));
                if has_moved && cx.store.is_full {
                    // A move needs no space, but only once the store has reclaimed the originals.
                    env.retry(timer);
                } else {
                    env.arm(self.paid_at, timer);
                }
                if has_moved {
                    self.release.on_quarantined(env);
                }
            }
            SiftProgress::Done => drop(self.sifts.remove(&partition)),
        }
        self.pages_in_flight -= 1;
    }

    fn start_pages(&mut self, cx: &mut Context) {
        while self.pages_in_flight < PAGES_MAX
            && let Some(partition) = self.waiting.pop_front()
            && let Some(sift) = self.sifts.get_mut(&partition)
        {
            self.pages_in_flight += 1;
            sift.start_turn(cx);
        }
    }
}
