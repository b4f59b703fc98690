//! The replay of hints: page by page, as many at a time as the window allows, to all who are to have them.
//!
//! ```text
//!   waiting ──▶ scanning ──▶ sending ──▶ … the next page … ──▶ over; or waiting again, if hints are left
//! ```
//!
//! Whether hints are left is read from the store and the view of it, not from a counter.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use super::PAGE_BYTES;
use crate::protocol::defect::Defect;
use crate::protocol::message::WriteAnswer;
use crate::protocol::record::Sealed;
use crate::protocol::step::{Effect, Event, Page, ReadFailed, Space};
use crate::protocol::worker::calls::Purpose;
use crate::protocol::worker::cells::{
    CellId, Incoming, Task, Waiter, open_stored, put_hint_prefix,
};
use crate::protocol::worker::rebalance::{TransferId, is_unmoved};
use crate::protocol::worker::replica::write_message;
use crate::protocol::worker::timers::Timer;
use crate::protocol::worker::{RETRY_MS, Reading, Worker};
use crate::types::{Key, NodeId, NodeName, Now, Partition, RecordHash, RoundNumber};

/// Names a hint on its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeliveryId(u64);

/// A hint on its way to all who are to have it; at most a window of a replay each.
#[derive(Debug)]
pub(super) struct Delivery {
    cell: CellId,
    target: NodeName,
    hash: RecordHash,
    /// Those who have not answered.
    left: usize,
    /// Whether someone has not taken it, or could not be asked.
    failed: bool,
}

/// The replay to one target: under way, or waiting for its next turn.
#[derive(Debug)]
pub(super) struct Replay {
    /// The target's disk, if it has one.
    node: Option<NodeId>,
    /// Hints behind this key of the store come next.
    cursor: Bytes,
    page: VecDeque<(CellId, Sealed)>,
    /// Whether the page reaches the end.
    last_page: bool,
    /// Hints that this pass over the store has come across.
    seen: u64,
    /// How many hints had been written when this pass began: what was written since may have been missed.
    begun_at: u64,
    /// Whether a hint's commit was under way when this pass began: it may have been missed, too.
    begun_amid: bool,
    /// The transfer in which this pass began.
    transfer: Option<TransferId>,
    /// Hints of this pass that a transfer has to bring to all homes, and that did not reach all.
    missed: u64,
    in_flight: usize,
    delivered: u64,
    /// Whether hints of the page are just being sent.
    is_sending: bool,
    state: State,
}

#[derive(Debug, PartialEq, Eq)]
enum State {
    Waiting,
    Scanning,
    Sending,
}

impl Worker {
    /// Whether it makes sense to replay what is kept for a target: it can be reached, or others are
    /// to have it.
    fn may_replay(&self, target: &NodeName) -> bool {
        let Some(view) = &self.view else { return false };
        let node = view.ids.get(target);
        let goes_elsewhere = view.versions_of(target).is_empty() || view.is_removed(target);
        node.is_some_and(|&node| self.peers.reachable(node))
            || self.change.wants_hints(target)
            || goes_elsewhere
    }

    /// Sees to it that a replay to a target comes, if that makes sense.
    pub(in crate::protocol::worker) fn replay_soon(&mut self, now: Now, target: &NodeName) {
        if !self.may_replay(target) {
            return;
        }
        if !self.hints.replays.contains_key(target) {
            let node = self.view.as_ref().and_then(|view| view.ids.get(target).copied());
            self.hints.replays.insert(target.clone(), Replay::waiting(node));
            self.arm(now.mono.after_millis(RETRY_MS), Timer::Replay(target.clone()));
        }
    }

    /// A target is another disk now: what is kept for it goes there.
    pub(in crate::protocol::worker) fn replay_anew(&mut self, now: Now, target: &NodeName) {
        self.hints.deliveries.retain(|_, delivery| delivery.target != *target);
        self.hints.replays.remove(target);
        // A page that was asked for before would pass for one of the new replay.
        self.reads.retain(|_, read| !matches!(read, Reading::Replay(of) if of == target));
        if self.hints.any_for(target) {
            self.replay_soon(now, target);
        }
    }

    /// A peer can be reached: what is kept for it is replayed now.
    pub(in crate::protocol::worker) fn replay_to(&mut self, node: NodeId, out: &mut Vec<Effect>) {
        let target = self.view.as_ref().and_then(|view| view.name_of(node).cloned());
        let Some(target) = target.filter(|target| self.hints.any_for(target)) else { return };
        let waiting = |replay: &Replay| replay.state == State::Waiting;
        if self.hints.replays.get(&target).is_none_or(waiting) {
            self.hints.replays.insert(target.clone(), Replay::waiting(Some(node)));
            out.push(Effect::Event(Event::ReplayStarted(node)));
            self.replay_due(&target, out);
        }
    }

    /// The time for a replay has come: reads its first page.
    pub(in crate::protocol::worker) fn replay_due(
        &mut self,
        target: &NodeName,
        out: &mut Vec<Effect>,
    ) {
        let any = self.hints.any_for(target) || self.change.wants_hints(target);
        let amid = self.any_hint_in_use(target);
        let may = self.may_replay(target);
        let transfer = self.change.transfer();
        let Some(replay) = self.hints.replays.get_mut(target) else { return };
        if replay.state != State::Waiting {
            return;
        }
        if !any || !may {
            self.hints.replays.remove(target);
            return;
        }
        replay.transfer = transfer;
        replay.missed = 0;
        replay.cursor = Bytes::new();
        replay.seen = 0;
        replay.begun_at = self.stats.hints_written;
        replay.begun_amid = amid;
        self.replay_scan(target, out);
    }

    fn replay_scan(&mut self, target: &NodeName, out: &mut Vec<Effect>) {
        let token = self.next_token();
        let Some(replay) = self.hints.replays.get_mut(target) else { return };
        replay.state = State::Scanning;
        let mut prefix = BytesMut::new();
        put_hint_prefix(&mut prefix, target);
        let (prefix, after) = (prefix.freeze(), replay.cursor.clone());
        self.reads.insert(token, Reading::Replay(target.clone()));
        out.push(Effect::Scan { token, space: Space::Hints, prefix, after, bytes_max: PAGE_BYTES });
    }

    pub(in crate::protocol::worker) fn replay_scanned(
        &mut self,
        now: Now,
        target: &NodeName,
        result: Result<Page, ReadFailed>,
        out: &mut Vec<Effect>,
    ) {
        let may = self.may_replay(target);
        let Some(replay) = self.hints.replays.get_mut(target) else { return };
        let page = result.ok().filter(|_| may);
        let Some(page) = page else {
            return self.replay_later(now, target);
        };
        replay.state = State::Sending;
        replay.last_page = page.done;
        if let Some((key, _)) = page.entries.last() {
            replay.cursor = key.clone();
        }
        for (key, stored) in page.entries {
            let Some(id) = CellId::from_hint_key(&key) else { continue };
            if !self.is_mine(id.partition) {
                continue;
            }
            if let Some(replay) = self.hints.replays.get_mut(target) {
                replay.seen += 1;
            }
            if open_stored(&id, stored.clone()).is_err() {
                self.record_lost(&id, out);
            } else if let (Ok(sealed), Some(replay)) =
                (Sealed::from_stored(stored), self.hints.replays.get_mut(target))
            {
                replay.page.push_back((id, sealed));
            }
        }
        self.replay_more(now, target, out);
    }

    /// Those who are to have a hint: its target, or all homes in all live versions. None where a
    /// disk is not known.
    fn destinations(&mut self, cell: &CellId) -> Vec<Option<NodeId>> {
        let Some(route) = self.route(cell.partition) else { return vec![None] };
        let target = route.targets.iter().find(|home| Some(&home.name) == cell.hint_for.as_ref());
        match target {
            Some(target) if is_unmoved(&route) && !target.removed => vec![target.node],
            _ => {
                let homes = route.targets.iter().filter(|home| !home.removed);
                homes.map(|home| home.node).collect()
            }
        }
    }

    /// Sends as many hints as the window allows; goes on to the next page, or ends.
    fn replay_more(&mut self, now: Now, target: &NodeName, out: &mut Vec<Effect>) {
        let window = self.config.tuning.replay_window;
        loop {
            let Some(replay) = self.hints.replays.get_mut(target) else { return };
            if replay.state != State::Sending || replay.is_sending || replay.in_flight >= window {
                return;
            }
            let Some((cell, record)) = replay.page.pop_front() else { break };
            replay.is_sending = true;
            self.deliver(now, target, cell, record, out);
            if let Some(replay) = self.hints.replays.get_mut(target) {
                replay.is_sending = false;
            }
        }
        let Some(replay) = self.hints.replays.get(target) else { return };
        if replay.in_flight > 0 {
            return;
        }
        if !replay.last_page {
            return self.replay_scan(target, out);
        }
        self.replay_passed(now, target, out);
    }

    /// Sends a hint to all who are to have it and can be asked.
    fn deliver(
        &mut self,
        now: Now,
        target: &NodeName,
        cell: CellId,
        record: Sealed,
        out: &mut Vec<Effect>,
    ) {
        let destinations = self.destinations(&cell);
        let me = self.view.as_ref().map(|view| view.me);
        let asked = destinations.iter().copied().flatten();
        let asked = asked.filter(|&node| Some(node) == me || self.peers.reachable(node));
        let asked: Vec<NodeId> = asked.collect();
        let (hash, failed) = (record.hash(), asked.len() < destinations.len());
        if asked.is_empty() {
            return self.hint_missed(&cell, target);
        }
        self.hints.last_delivery += 1;
        let id = DeliveryId(self.hints.last_delivery);
        if let Some(replay) = self.hints.replays.get_mut(target) {
            replay.in_flight += 1;
        }
        let (partition, round) = (cell.partition, self.round_read(cell.partition, true));
        if self.has(Defect::DropHintBeforeAck) {
            self.with_cell(cell.clone(), Task::DropHint(hash));
        }
        let key = cell.key.clone();
        let target = target.clone();
        let delivery = Delivery { cell, target, hash, left: asked.len(), failed };
        self.hints.deliveries.insert(id, delivery);
        for node in asked {
            let (key, record) = (key.clone(), record.clone());
            if Some(node) == me {
                self.deliver_here(now, id, partition, &key, &record, round, out);
                continue;
            }
            let message = write_message(key, record, None, round, true);
            let purpose = Purpose::Replay { delivery: id };
            self.call(now, node, purpose, partition, None, message, out);
        }
    }

    /// This node has become a home of what it keeps a hint of.
    fn deliver_here(
        &mut self,
        now: Now,
        id: DeliveryId,
        partition: Partition,
        key: &Key,
        record: &Sealed,
        round: RoundNumber,
        out: &mut Vec<Effect>,
    ) {
        let Ok(record) = record.open(partition, key) else {
            return self.delivery_told(now, id, false, out);
        };
        let incoming = Incoming { round, ..Incoming::from(record) };
        let task = Task::Merge(incoming, Waiter::Delivered(id));
        self.with_cell(CellId::own(partition, key), task);
    }

    /// A hint has not reached all who are to have it.
    fn hint_missed(&mut self, cell: &CellId, target: &NodeName) {
        let moving = self.is_hint_moving(cell.partition, target);
        if let Some(replay) = self.hints.replays.get_mut(target) {
            replay.missed += u64::from(moving);
        }
    }

    /// A pass over all that is kept for a target is over.
    fn replay_passed(&mut self, now: Now, target: &NodeName, out: &mut Vec<Effect>) {
        let Some(replay) = self.hints.replays.get(target) else { return };
        if let Some(transfer) = replay.transfer.filter(|_| replay.missed == 0) {
            self.change.hints_brought(transfer, target);
        }
        // Whether hints are left is read from the store and the view of it, not from a counter.
        let (node, delivered) = (replay.node, replay.delivered);
        let missed = replay.begun_amid || self.stats.hints_written != replay.begun_at;
        if replay.seen == 0 && !missed && !self.any_hint_in_use(target) {
            self.hints.held.remove(target);
            self.hints.doubted.remove(target);
        }
        if self.hints.any_for(target) {
            return self.replay_later(now, target);
        }
        self.hints.replays.remove(target);
        if let Some(node) = node {
            out.push(Effect::Event(Event::ReplayDone(node, delivered)));
        }
    }

    /// Whether hints of a partition are in memory, on their way from the store to their target.
    pub(in crate::protocol::worker) fn is_replaying(&self, partition: Partition) -> bool {
        self.hints.replays.values().any(|replay| {
            replay.state == State::Scanning
                || replay.page.iter().any(|(cell, _)| cell.partition == partition)
        })
    }

    fn replay_later(&mut self, now: Now, target: &NodeName) {
        let Some(replay) = self.hints.replays.get_mut(target) else { return };
        replay.state = State::Waiting;
        replay.page.clear();
        self.arm(now.mono.after_millis(RETRY_MS), Timer::Replay(target.clone()));
    }

    /// One of those who are to have a hint has answered.
    pub(in crate::protocol::worker) fn replay_answered(
        &mut self,
        now: Now,
        id: DeliveryId,
        answer: WriteAnswer,
        out: &mut Vec<Effect>,
    ) {
        let sent = self.hints.deliveries.get(&id).map(|delivery| delivery.hash);
        let stored = matches!(answer, WriteAnswer::Stored(hash) if Some(hash) == sent);
        self.delivery_told(now, id, stored, out);
    }

    /// One of those who are to have a hint cannot be reached, or was silent: the hint stays and is
    /// tried again.
    pub(in crate::protocol::worker) fn replay_failed(
        &mut self,
        now: Now,
        id: DeliveryId,
        out: &mut Vec<Effect>,
    ) {
        let target = self.hints.deliveries.get(&id).map(|delivery| delivery.target.clone());
        if let Some(target) = target.filter(|target| !self.may_replay(target))
            && let Some(replay) = self.hints.replays.get_mut(&target)
        {
            replay.page.clear();
            replay.last_page = true;
            replay.missed += 1;
        }
        self.delivery_told(now, id, false, out);
    }

    /// One of those who are to have a hint has it, or has not taken it.
    pub(in crate::protocol::worker) fn delivery_told(
        &mut self,
        now: Now,
        id: DeliveryId,
        stored: bool,
        out: &mut Vec<Effect>,
    ) {
        let Some(delivery) = self.hints.deliveries.get_mut(&id) else { return };
        delivery.left -= 1;
        delivery.failed |= !stored;
        if delivery.left > 0 {
            return;
        }
        let Some(delivery) = self.hints.deliveries.remove(&id) else { return };
        let Delivery { cell, target, hash, failed, .. } = delivery;
        if failed {
            self.hint_missed(&cell, &target);
        }
        if let Some(replay) = self.hints.replays.get_mut(&target) {
            replay.in_flight = replay.in_flight.saturating_sub(1);
            replay.delivered += u64::from(!failed);
        }
        if !failed {
            self.with_cell(cell, Task::DropHint(hash));
        }
        self.replay_more(now, &target, out);
    }

    /// The worker begins to serve: replays to whoever can be reached.
    pub(in crate::protocol::worker) fn replay_to_all(&mut self, now: Now) {
        for target in self.hint_targets() {
            self.replay_soon(now, &target);
        }
    }
}

impl Replay {
    fn waiting(node: Option<NodeId>) -> Self {
        Self {
            node,
            cursor: Bytes::new(),
            page: VecDeque::new(),
            last_page: false,
            seen: 0,
            begun_at: 0,
            begun_amid: false,
            transfer: None,
            missed: 0,
            in_flight: 0,
            delivered: 0,
            is_sending: false,
            state: State::Waiting,
        }
    }
}
