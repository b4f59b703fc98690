//! The replay of one target's hints, in passes over the store.
//!
//! ```text
//!   waiting ──▶ scanning ──▶ sending ──▶ next page … ──▶ done, or waiting again if hints remain
//! ```
//!
//! A target that is full or too slow ends a pass early. The next pass continues after the failed hint,
//! and sends one hint at a time until one is stored. Such a target thus costs little, whatever the backlog.

use std::collections::{BTreeSet, VecDeque};

use bytes::{Bytes, BytesMut};
use coterie_base::{NodeId, NodeName, Partition};

use super::delivery::{Answer, Deliveries, Delivery, is_leaving, must_transfer};
use super::transfer::TransferId;
use crate::defect::SeededDefect;
use crate::model::Sealed;
use crate::step::{Page, Space};
use crate::window::{CongestionWindow, PENALTY};
use crate::worker::continuation::{Reading, Timer};
use crate::worker::interface::WorkerEvent;
use crate::worker::services::{Context, Env, RecordId, put_hint_prefix};

/// Bytes of hints that are read at a time.
pub const PAGE_BYTES: usize = 256 << 10;
/// Bytes that are read at a time while only one hint may be in flight.
const PROBE_PAGE_BYTES: usize = 4 << 10;
/// A page takes at least one round trip, so it grows with the window, up to this factor.
const PAGE_GROWTH_MAX: usize = 4;
/// The default `hints.replay_window`, and how far it grows for a distant target. Other values are fixed.
const NEAR_WINDOW: usize = 128;
const DISTANT_WINDOW: usize = 1024;

/// A replay that is running or waits for its next pass.
#[derive(Debug)]
pub struct Replay {
    target: NodeName,
    node: Option<NodeId>,
    state: ReplayState,
    pass: Pass,
    /// Hints of the current page that have not been sent yet.
    unsent: VecDeque<(RecordId, Sealed)>,
    is_last_page: bool,
    in_flight: usize,
    window: CongestionWindow,
    /// The hints that were delivered in all passes, for the log.
    delivered: u64,
    /// Whether the target has failed to store a hint, and has stored none since.
    is_probing: bool,
    /// The store key of the hint after which the next pass continues.
    resume_after: Option<Bytes>,
}

#[derive(Debug, PartialEq, Eq)]
enum ReplayState {
    Waiting,
    Scanning,
    Sending,
}

/// One scan of all hints for the target.
#[derive(Debug, Default)]
struct Pass {
    /// The store key after which the next page starts.
    cursor: Bytes,
    /// Whether a hint of this worker was read, or may have been skipped. The pass then cannot prove that none remain.
    found_hints: bool,
    /// `Stats::hints_written` at the start. The pass may miss hints that are written later.
    written_before: u64,
    /// Whether a hint was being read or committed at the start. The pass may miss that one too.
    started_during_commit: bool,
    /// The transfer that was running at the start, until a hint that it needs is not delivered.
    transfer: Option<TransferId>,
    view_epoch: u64,
    /// The recipients that were unreachable.
    away: BTreeSet<NodeId>,
    /// Failed reads, and deliveries that a reachable recipient did not store.
    failures: u64,
    /// Whether a hint for the target has changed since the start.
    has_changed: bool,
}

impl Replay {
    pub fn new(target: NodeName, node: Option<NodeId>) -> Self {
        Self {
            target,
            node,
            state: ReplayState::Waiting,
            pass: Pass::default(),
            unsent: VecDeque::new(),
            is_last_page: false,
            in_flight: 0,
            window: CongestionWindow::default(),
            delivered: 0,
            is_probing: false,
            resume_after: None,
        }
    }

    pub fn is_waiting(&self) -> bool {
        self.state == ReplayState::Waiting
    }

    /// Whether hints of `partition` may have been read and not sent yet.
    pub fn holds(&self, partition: Partition) -> bool {
        self.state == ReplayState::Scanning
            || self.unsent.iter().any(|(id, _)| id.partition == partition)
    }

    /// Waits for the next pass.
    pub fn schedule(&mut self, env: &mut Env) {
        self.state = ReplayState::Waiting;
        self.unsent.clear();
        env.retry(Timer::Replay(self.target.clone()));
    }

    /// Whether another pass would only repeat the last one, which reached all but unreachable nodes.
    /// They can stay away for days. New hints for an unreachable target can wait for it.
    pub fn is_blocked(&self, cx: &Context) -> bool {
        let Pass { away, failures, has_changed, started_during_commit, .. } = &self.pass;
        let is_target_away = self.node.is_some_and(|node| away.contains(&node));
        !away.is_empty()
            && !away.iter().any(|node| cx.rpc.peers.should_ask(*node))
            && self.pass.view_epoch == cx.env.view_epoch()
            && *failures == 0
            && (is_target_away || !(*has_changed || *started_during_commit))
    }

    pub fn note_failure(&mut self) {
        self.pass.failures += 1;
    }

    pub fn note_change(&mut self) {
        self.pass.has_changed = true;
    }

    /// `is_full` asks for a complete pass, as a transfer or an early copy needs. It starts at the first hint and with
    /// the whole window, even if the last pass ended early.
    pub fn start_pass(&mut self, transfer: Option<TransferId>, is_full: bool, cx: &mut Context) {
        let resume_after = self.resume_after.take().filter(|_| !is_full);
        self.is_probing &= !is_full;
        self.pass = Pass {
            written_before: cx.env.stats.hints_written,
            started_during_commit: self.is_hint_in_use(cx),
            transfer,
            view_epoch: cx.env.view_epoch(),
            ..Pass::default()
        };
        if let Some(cursor) = resume_after {
            // A resumed pass skips the hints before the cursor, so it can neither complete a transfer nor prove
            // that no hints remain. It also inherits the failure that ended the last pass.
            (self.pass.cursor, self.pass.transfer) = (cursor, None);
            (self.pass.found_hints, self.pass.failures) = (true, 1);
        }
        self.scan(cx);
    }

    /// Queues the intact hints of a page that belong to this worker.
    pub fn load(&mut self, page: Page, cx: &mut Context) {
        self.state = ReplayState::Sending;
        self.is_last_page = page.done;
        if let Some((key, _)) = page.entries.last() {
            self.pass.cursor = key.clone();
        }
        for (key, stored) in page.entries {
            let id = RecordId::from_hint_key(&key).filter(|id| cx.env.owns(id.partition));
            let Some(id) = id else { continue };
            self.pass.found_hints = true;
            match Sealed::from_stored(stored) {
                Ok(sealed) if sealed.open(id.partition, &id.key).is_ok() => {
                    self.unsent.push_back((id, sealed));
                }
                _ => cx.record_lost(&id),
            }
        }
    }

    /// Sends as many hints as the window allows, and reads the next page once all are answered.
    /// Returns whether the pass is complete.
    pub fn advance(&mut self, deliveries: &mut Deliveries, cx: &mut Context) -> bool {
        let window = cx.env.config.tuning.replay_window + self.window.extra();
        let limit = if self.is_probing { 1 } else { window };
        loop {
            if self.state != ReplayState::Sending || self.in_flight >= limit {
                return false;
            }
            let Some((hint, sealed)) = self.unsent.pop_front() else { break };
            let partition = hint.partition;
            if deliveries.send(&self.target, hint, &sealed, &mut self.pass.away, cx) {
                self.in_flight += 1;
            } else {
                self.note_undelivered(partition, &mut cx.env);
            }
        }
        if self.in_flight == 0 && !self.is_last_page {
            self.scan(cx);
        }
        self.in_flight == 0 && self.is_last_page
    }

    /// Accounts for a hint whose recipients have all answered.
    pub fn on_delivery_end(&mut self, delivery: &Delivery, cx: &mut Context) {
        self.in_flight = self.in_flight.saturating_sub(1);
        if delivery.is_complete(&cx.env) {
            self.delivered += 1;
            self.is_probing = false;
            let distance = self
                .node
                .map_or_else(|| cx.rpc.peers.farthest(&cx.env), |it| cx.rpc.peers.distance(it));
            let is_default = cx.env.config.tuning.replay_window == NEAR_WINDOW;
            let most = if is_default { DISTANT_WINDOW - NEAR_WINDOW } else { 0 };
            self.window.on_response(cx.env.now.mono.micros_since(delivery.sent), distance, most);
        } else {
            // A refusal alone does not hold up the transfer: the hint stays here, and a full recipient may get room
            // only after the transfer. A leaving node cannot keep the hint, so its transfer waits.
            let may_stay = !is_leaving(&cx.env) && !cx.env.has(SeededDefect::WaitForFullDisks);
            if delivery.has(Answer::Missed) || !may_stay {
                self.note_undelivered(delivery.hint.partition, &mut cx.env);
            }
            self.window.shrink(PENALTY);
        }
    }

    /// Skips the rest of the pass.
    pub fn abort_pass(&mut self) {
        self.unsent.clear();
        self.is_last_page = true;
        self.pass.transfer = None;
    }

    /// Leaves the hints after a failed one to the next pass, if there are any.
    pub fn back_off(&mut self, failed: &RecordId) {
        self.is_probing = true;
        if !self.unsent.is_empty() || !self.is_last_page || self.resume_after.is_some() {
            self.resume_after = self.resume_after.take().max(Some(failed.store_key()));
            self.abort_pass();
        }
    }

    pub fn stop_probing(&mut self) {
        self.is_probing = false;
    }

    /// The transfer for which the completed pass has delivered every hint that must move.
    pub fn completed_transfer(&self) -> Option<TransferId> {
        self.pass.transfer
    }

    /// Whether the completed pass proves that no hints remain, whatever the ledger says.
    pub fn proves_empty(&self, cx: &Context) -> bool {
        let Pass { found_hints, written_before, started_during_commit, .. } = self.pass;
        let may_have_missed = started_during_commit || cx.env.stats.hints_written != written_before;
        !found_hints && !may_have_missed && !self.is_hint_in_use(cx)
    }

    pub fn report_done(&self, env: &mut Env) {
        if let Some(node) = self.node {
            env.event(WorkerEvent::ReplayDone(node, self.delivered));
        }
    }

    fn scan(&mut self, cx: &mut Context) {
        self.state = ReplayState::Scanning;
        let mut prefix = BytesMut::new();
        put_hint_prefix(&mut prefix, &self.target);
        let (after, reading) = (self.pass.cursor.clone(), Reading::Replay(self.target.clone()));
        let bytes = PAGE_BYTES * PAGE_GROWTH_MAX.min(1 + self.window.extra() / NEAR_WINDOW);
        let bytes = if self.is_probing { PROBE_PAGE_BYTES } else { bytes };
        cx.store.scan(Space::Hints, prefix.freeze(), after, bytes, reading, &mut cx.env);
    }

    fn note_undelivered(&mut self, partition: Partition, env: &mut Env) {
        // If this pass counted, reads could switch to new replicas that lack the hint's write.
        if must_transfer(partition, &self.target, env) {
            self.pass.transfer = None;
        }
    }

    /// Whether a hint for the target is being read or committed.
    fn is_hint_in_use(&self, cx: &Context) -> bool {
        cx.store.in_use().any(|id| id.hint_for.as_ref() == Some(&self.target))
    }
}
