//! Rebalancing: this worker's part in a ring change.
//!
//! ```text
//!   control ── view: live versions, which to read, all_acked ──▶ worker
//!     ▲                                                            │ writes, repairs, replays: all live
//!     │                                                            │ reads: one of them
//!     └── Progress: acked, synced, reads_ended ◀───────────────────┘ then: transfer, cleanup
//! ```
//!
//! A change adds a placement version to the live ones and finally retires the oldest:
//!
//! 1. New work addresses all live versions. A write needs W in each, a strict read writes back to a
//!    majority of each, and repairs and hints go to the replicas of all. Once all older work has
//!    ended, the worker has *acked* the version. While another member has not, an [`EarlyCopy`] fills
//!    the new replicas. It does not count for step 2, which then sends only what differs.
//! 2. Once every member has (`all_acked`), whatever an older quorum depends on is durable somewhere,
//!    and later writes reach W in the new version by themselves. Each node then pushes its data to
//!    the [new replicas](recipients): one new anti-entropy session for each partition and replica,
//!    and one pass over all hints. After that the worker has *synced*. A transfer neither deletes
//!    nor fetches: each node answers for its own data, and pushes lost data after rebuilding it,
//!    unless its disk is full. A new disk first passes the [`GcCheck`].
//! 3. When all members have synced, the control core moves reads to the new version. The worker
//!    reports when its reads of older versions have ended.
//! 4. After the old version has retired, [`Cleanup`] deletes the partitions that have moved away.
//!
//! A partition with the same replicas in all live versions needs no transfer, because its old and
//! new quorums intersect as before. Its hints stay in place if their holder remains a member.
//!
//! A hint of a moving partition is deleted only when every replica in every live version has it. Its
//! target alone is not enough, because the target's own transfer may already have passed the key.
//! The transfer does not wait for a replica that refuses it.
//!
//! A version's *tag* is its number and its hash. The *view epoch* counts the views that this worker has received. A
//! *cut* lists the records that a tombstone GC round removes, and a *late* copy has missed such a round.
//!
//! A new replica whose disk is full may *defer* its copy, and rebuild it later. A *tracker* is one of the three
//! reported versions: acked, synced and `reads_ended`.

mod cleanup;
mod early_copy;
mod gc_check;
mod progress;
mod recipients;
mod transfer;

use coterie_base::{ColdSort as _, Mono, NodeId, Partition};

pub use self::cleanup::Cleanup;
use self::early_copy::EarlyCopy;
use self::gc_check::GcCheck;
use self::progress::ProgressTracker;
pub use self::recipients::Pushed;
pub use self::transfer::Movers;
use self::transfer::{Transfer, live_index};
use super::anti_entropy::AntiEntropy;
use super::continuation::{Purpose, Timer};
use super::coordinator::Coordinator;
use super::registers::Registers;
use super::services::Context;
use crate::defect::SeededDefect;
use crate::ring::{RingProgress, Version, View, Waiting};
use crate::wire::PlacementTag;

/// The interval between progress checks during a ring change, in milliseconds.
const POLL_MS: u64 = 50;

/// Moves this worker's data to its new replicas and reports the progress.
#[derive(Debug, Default)]
pub struct Rebalance {
    pub cleanup: Cleanup,
    progress: ProgressTracker,
    /// The newest version to which everything has been transferred.
    synced: PlacementTag,
    transfer: Option<Transfer>,
    /// Exists while a member has not acknowledged the newest version.
    early: Option<EarlyCopy>,
    gc_check: GcCheck,
    /// When to poll next. A timer that fires earlier is stale.
    due: Option<Mono>,
}

/// The components whose running work a ring change waits for.
pub struct InFlight<'a> {
    pub coordinator: &'a Coordinator,
    pub registers: &'a Registers,
}

impl Rebalance {
    /// The newest version that this worker has acknowledged. `None` before the first view.
    pub fn acked(&self) -> Option<PlacementTag> {
        self.progress.reported_acked()
    }

    /// Ends the actor epoch of each partition that this node has gained or lost.
    pub fn end_moved_epochs(before: &View, view: &View, cx: &mut Context) {
        if cx.env.has(SeededDefect::KeepActorAfterMove) {
            return;
        }
        let has_moved =
            |&partition: &Partition| before.is_replica(partition) != view.is_replica(partition);
        let mut moved: Vec<Partition> = cx.epochs.partitions().filter(has_moved).collect();
        moved.cold_sort();
        for partition in moved {
            // A node must hold everything that its actor wrote, or it could reuse a dot. After a move, it may not.
            cx.epochs.end(partition, "the partition's replicas changed", &mut cx.env);
        }
    }

    /// Starts or stops a transfer as the new view requires. Must be called for every view.
    pub fn on_view(&mut self, requests: &InFlight<'_>, mut movers: Movers<'_>, cx: &mut Context) {
        let Some(view) = cx.env.view().cloned() else { return };
        self.progress.on_view(view.live().iter().map(Version::tag), cx.env.view_epoch());
        // If the synced version is no longer live, or there is none yet, the oldest live one takes its place.
        let synced = live_index(&view, self.synced).unwrap_or(0);
        self.synced = view.live()[synced].tag();
        movers.anti_entropy.on_view(cx);
        // A transfer leads to the newest version that all members have acked, if that is beyond the synced one. It
        // starts over when that version changes.
        match view.all_acked.and_then(|tag| live_index(&view, tag)).filter(|to| *to > synced) {
            Some(to) if self.transfer.as_ref().map(Transfer::version) != view.all_acked => {
                let transfer = Transfer::begin(&view, to, &mut movers, cx);
                let reused = self.early.take_if(|early| {
                    cx.env.has(SeededDefect::SkipSecondPass)
                        && early.transfer.version() == transfer.version()
                });
                self.transfer = Some(reused.map_or(transfer, |early| early.transfer));
            }
            Some(_) => {}
            None => {
                self.transfer = None;
                movers.hints.end_transfer();
            }
        }
        let newest = view.newest().tag();
        let is_unacked = view.all_acked != Some(newest) && self.synced != newest;
        self.early.take_if(|early| !is_unacked || early.transfer.version() != newest);
        if self.early.is_none() {
            movers.hints.end_early_copy();
        }
        if is_unacked && self.early.is_none() {
            self.early = Some(EarlyCopy::new(&view, &movers, cx));
        }
        self.poll(requests, &mut movers, cx);
    }

    pub fn on_timer(&mut self, requests: &InFlight<'_>, mut movers: Movers<'_>, cx: &mut Context) {
        if self.due.take_if(|due| cx.env.now.mono >= *due).is_some() {
            self.poll(requests, &mut movers, cx);
        }
    }

    /// Whether the replicas of the `newest` version have everything that this worker must copy.
    pub fn has_copied(&self, newest: PlacementTag) -> bool {
        let mut transfers = self.transfer.iter().chain(self.early.as_ref().map(|it| &it.transfer));
        self.synced == newest || transfers.any(|it| it.version() == newest && it.has_copied())
    }

    /// A session that pushed a partition to `node` has ended.
    pub fn on_pushed(
        &mut self,
        partition: Partition,
        node: NodeId,
        pushed: Pushed,
        mut movers: Movers<'_>,
        cx: &mut Context,
    ) {
        let synced = self.synced;
        for transfer in self.transfers() {
            transfer.mark_done(partition, node, pushed, cx);
            transfer.push(partition, synced, &mut movers, cx);
        }
    }

    /// Repeats the transfer of a partition that has lost data: earlier sessions may have skipped it.
    pub fn on_data_lost(&mut self, partition: Partition, anti_entropy: &mut AntiEntropy) {
        for transfer in self.transfers() {
            transfer.forget_done(partition);
            anti_entropy.cancel_transfer(partition);
        }
    }

    /// The transfer and the early copy. Both run if one version has been acknowledged and a newer one has not.
    /// They can share sessions, because [`Transfer::begin`] has cancelled all that began too early.
    fn transfers(&mut self) -> impl Iterator<Item = &mut Transfer> {
        self.transfer.iter_mut().chain(self.early.as_mut().map(|early| &mut early.transfer))
    }

    /// Advances the transfer, reports the progress, and polls again later if work remains.
    fn poll(&mut self, requests: &InFlight<'_>, movers: &mut Movers<'_>, cx: &mut Context) {
        let Some(view) = cx.env.view().cloned() else { return };
        // Acking promises that no running work ignores the version. Older work could still put a record on the old
        // replicas alone, after the transfer has passed its key.
        let repairs = cx.rpc.calls().filter(|call| {
            matches!(call.purpose, Purpose::ReadRepair { .. } | Purpose::Replay { .. })
        });
        let epochs = requests.coordinator.write_epochs().chain(repairs.map(|call| call.epoch));
        let epochs = epochs.chain(requests.registers.leaving_epochs());
        let (acked, ops) = self.progress.acked(epochs.chain(self.cleanup.active_epoch()));
        let (reads_ended, reads) =
            self.progress.reads_ended(&view, requests.coordinator.read_placements());
        let (exchanges, hints) = self.poll_transfer(movers, cx);
        let mut waiting = Waiting { ops, reads, exchanges, hints };
        // This is decided before the early copy is counted. That copy can wait for days, and sets its own time to poll.
        let is_behind = waiting != Waiting::default() || acked != view.newest().tag();
        if let Some(early) = &mut self.early {
            waiting.exchanges = exchanges.max(early.poll(self.synced, movers, cx));
        }
        let progress = RingProgress { acked, synced: self.synced, reads_ended, waiting };
        self.progress.report(progress, &mut cx.env);
        let soon = is_behind.then(|| cx.env.now.mono.after_millis(POLL_MS));
        let due = soon.or_else(|| self.early.as_ref()?.due());
        if let Some(due) = due.filter(|due| self.due.is_none_or(|armed| *due < armed)) {
            self.due = Some(due);
            cx.env.arm(due, Timer::Rebalance);
        }
    }

    /// Returns the numbers of partitions and of hint targets that remain. Ends the transfer if both
    /// are zero.
    fn poll_transfer(&mut self, movers: &mut Movers<'_>, cx: &mut Context) -> (u64, u64) {
        // Cancelled sessions have freed slots that nothing else may fill.
        movers.anti_entropy.start_sessions(movers.trees, cx);
        let Some(transfer) = &mut self.transfer else { return (0, 0) };
        let mut remaining =
            (transfer.poll(self.synced, movers, cx), movers.hints.continue_transfer(cx));
        if remaining == (0, 0) {
            // Syncing lets the former replicas go, and only they may know the cut of a GC round that this node missed.
            remaining.0 = self.gc_check.poll(cx);
        }
        if remaining == (0, 0) {
            self.synced = transfer.version();
            self.transfer = None;
            movers.hints.end_transfer();
        }
        remaining
    }
}
