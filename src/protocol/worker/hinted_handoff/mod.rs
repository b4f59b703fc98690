//! Hinted handoff (Dynamo, section 4.6).
//!
//! When a replica is unavailable, another node stores its writes as hints. This component accounts
//! for them and replays them whenever their target is reachable, without a limit on retries. Hints
//! for the same key and target are merged, so their number is bounded by the distinct keys.
//!
//! A hint normally goes to its target. If its partition is moving, or the target is no longer a
//! replica of it, the hint goes to every replica in every live placement version, except those that
//! were force-removed. So do all hints of a leaving node.
//!
//! Invariant: a hint is deleted only after all its recipients have stored it durably, and only if it
//! has not changed since it was sent. For a leaving node, a majority is enough if the others refuse it.
//!
//! A *transfer* moves this node's data to the new replicas in a ring change, which waits for it. An *early copy* does
//! the same before every member has acknowledged the change, and nothing waits for it (see `rebalance`).
//!
//! A *pass* scans all hints for one target, and a *delivery* is one hint in flight. The *ledger* counts the hints.

mod delivery;
mod ledger;
mod replay;
mod transfer;

use bytes::Bytes;
use coterie_base::{NodeId, NodeName, Partition, SmallMap, SmallSet};

use self::delivery::{Answer, Deliveries, Delivery};
use self::ledger::{Ledger, Usage};
use self::replay::{PAGE_BYTES, Replay};
use self::transfer::HintTransfer;
use super::continuation::{DeliveryId, HintChange, Incoming, Reading, Task, Timer};
use super::services::{Context, RecordId};
use crate::model::{Record, Sealed};
use crate::step::{Page, ReadFailed, Space};
use crate::wire::{Refusal, WriteAnswer};
use crate::worker::interface::WorkerEvent;

/// The hints that this worker stores for other nodes.
#[derive(Debug, Default)]
pub struct HintedHandoff {
    ledger: Ledger,
    /// Whether a hint was refused for lack of space, and usage has not dropped below half since.
    is_full: bool,
    replays: SmallMap<NodeName, Replay>,
    deliveries: Deliveries,
    transfer: HintTransfer,
}

/// Accounting: how many hints are stored for each target, and whether another one fits.
impl HintedHandoff {
    /// The usage once all queued commits are durable.
    pub fn usage(&self) -> Usage {
        self.ledger.total()
    }

    /// What the gauges report. A hint counts until its deletion is durable, because `coterie hints`
    /// reads the store, and a restart would bring it back.
    pub fn held(&self, cx: &Context) -> Ledger {
        let mut held = self.ledger.clone();
        for (target, bytes) in cx.store.hints_being_deleted() {
            held.record(target, None, Some(bytes));
        }
        held
    }

    /// Every target for which hints may be stored.
    pub fn targets(&self) -> SmallSet<NodeName> {
        self.ledger.targets()
    }

    pub fn has_hints_for(&self, node: NodeId, cx: &Context) -> bool {
        let target = cx.env.view().and_then(|view| view.name_of(node));
        target.is_some_and(|target| self.ledger.has_hints(target))
    }

    /// Starts counting the stored hints. Startup calls this first, and again after a failed read.
    pub fn start_count(&mut self, cx: &mut Context) {
        self.ledger.reset_counts();
        count_after(Bytes::new(), cx);
    }

    /// Counts a page of stored hints. Returns whether the count is complete.
    pub fn on_count_page(&mut self, result: Result<Page, ReadFailed>, cx: &mut Context) -> bool {
        let Ok(page) = result else {
            // The worker cannot serve from an unreadable store, so startup begins again.
            cx.env.retry(Timer::Startup);
            return false;
        };
        for (key, stored) in &page.entries {
            let id = RecordId::from_hint_key(key).filter(|id| cx.env.owns(id.partition));
            if let Some(target) = id.and_then(|id| id.hint_for) {
                self.ledger.record(&target, None, Some(stored.len() as u64));
            }
        }
        let Some((last, _)) = page.entries.last().filter(|_| !page.done) else { return true };
        count_after(last.clone(), cx);
        false
    }

    /// Decides whether a hint may change from `held` to `merged`, and reports a refusal. Queued
    /// commits count toward the limit. A hint that does not grow is always admitted.
    pub fn admit(
        &mut self,
        id: &RecordId,
        held: &Record,
        merged: &Incoming,
        cx: &mut Context,
    ) -> bool {
        let size = |sealed: &Sealed| sealed.stored().len() as u64;
        let sealed_size = |record: &Record| size(&record.seal(id.partition, &id.key));
        let before = if held.is_empty() { 0 } else { sealed_size(held) };
        let after = merged.sealed.as_ref().map_or_else(|| sealed_size(&merged.record), size);
        let growth = after.saturating_sub(before);
        // The store may refuse a pending deletion, so its bytes still count toward the limit.
        let used = self.usage().bytes + cx.store.hint_bytes_freeing();
        if growth == 0 || used + growth <= cx.env.config.tuning.hint_bytes_max {
            return true;
        }
        cx.env.stats.hints_refused += 1;
        if !std::mem::replace(&mut self.is_full, true) {
            cx.env.event(WorkerEvent::HintsFull);
        }
        false
    }

    /// Accounts for a change that was queued for commit. Ignores records that are not hints. A change
    /// that only `frees` expired values does not count as a written hint.
    pub fn on_change(&mut self, id: &RecordId, change: HintChange, frees: bool, cx: &mut Context) {
        let Some(target) = &id.hint_for else { return };
        self.ledger.record(target, change.before, change.after);
        if let Some(replay) = self.replays.get_mut(target) {
            replay.note_change();
        }
        // The warning is armed again only at half the limit, so that usage near the limit does not repeat it.
        if self.usage().bytes < cx.env.config.tuning.hint_bytes_max / 2 {
            self.is_full = false;
        }
        if change.after.is_some() && !frees {
            cx.env.stats.hints_written += 1;
            self.schedule(target, cx);
        }
    }

    /// Reverts a change whose commit was refused. Ignores records that are not hints.
    pub fn on_change_refused(&mut self, id: &RecordId, change: HintChange, cx: &mut Context) {
        self.on_uncertain_change(id, HintChange { before: change.after, after: change.before }, cx);
    }

    /// Accounts for a change after which only a replay can show that the target has no hints left.
    pub fn on_uncertain_change(&mut self, id: &RecordId, change: HintChange, cx: &mut Context) {
        let Some(target) = &id.hint_for else { return };
        self.ledger.record(target, change.before, change.after);
        self.ledger.mark_uncertain(target);
        if let Some(replay) = self.replays.get_mut(target) {
            replay.note_change();
        }
        self.schedule(target, cx);
    }
}

/// Replay: sends the stored hints, and deletes those that were delivered.
impl HintedHandoff {
    /// Whether hints of `partition` may have been read from the store and not sent yet.
    pub fn is_replaying(&self, partition: Partition) -> bool {
        self.replays.values().any(|replay| replay.holds(partition))
    }

    /// Schedules a replay for every target whose hints can be delivered.
    pub fn schedule_all(&mut self, cx: &mut Context) {
        for target in self.targets() {
            self.schedule(&target, cx);
        }
    }

    /// Replays the hints for a node that has become reachable, without waiting for the timer.
    pub fn on_replica_up(&mut self, node: NodeId, cx: &mut Context) {
        let target = cx.env.view().and_then(|view| view.name_of(node).cloned());
        let Some(target) = target.filter(|target| self.ledger.has_hints(target)) else { return };
        if self.replays.get(&target).is_none_or(Replay::is_waiting) {
            self.replays.insert(target.clone(), Replay::new(target.clone(), Some(node)));
            cx.env.event(WorkerEvent::ReplayStarted(node));
            self.on_replay_timer(&target, cx);
        }
    }

    /// Restarts the replay for a target whose node ID has changed or is gone.
    pub fn on_target_replaced(&mut self, target: &NodeName, cx: &mut Context) {
        // The old node ID's acknowledgements must not delete hints that its replacement lacks.
        self.deliveries.cancel(target);
        self.replays.remove(target);
        // A page that the old replay requested must not be mistaken for a page of the new one.
        cx.store.cancel_reads(|reading| matches!(reading, Reading::Replay(of) if of == target));
        if self.ledger.has_hints(target) {
            self.schedule(target, cx);
        }
    }

    pub fn on_replay_timer(&mut self, target: &NodeName, cx: &mut Context) {
        let is_needed = self.ledger.has_hints(target) || self.transfer.waits_for(target);
        let starts = is_needed && self.can_replay(target, cx);
        let Some(replay) = self.replays.get_mut(target).filter(|it| it.is_waiting()) else {
            return;
        };
        if !starts {
            self.replays.remove(target);
        } else if replay.is_blocked(cx) {
            replay.schedule(&mut cx.env);
        } else {
            replay.start_pass(self.transfer.current(), self.transfer.needs_pass(target), cx);
        }
    }

    pub fn on_replay_page(
        &mut self,
        target: &NodeName,
        result: Result<Page, ReadFailed>,
        cx: &mut Context,
    ) {
        let page = result.ok().filter(|_| self.can_replay(target, cx));
        let Some(replay) = self.replays.get_mut(target) else { return };
        let Some(page) = page else {
            replay.note_failure();
            return replay.schedule(&mut cx.env);
        };
        replay.load(page, cx);
        self.advance(target, cx);
    }

    pub fn on_replay_reply(
        &mut self,
        id: DeliveryId,
        from: NodeId,
        answer: WriteAnswer,
        cx: &mut Context,
    ) {
        let sent = self.deliveries.get(id).map(|delivery| delivery.hash);
        if answer == WriteAnswer::Refused(Refusal::Store) {
            self.back_off(id);
        }
        let answer = match answer {
            WriteAnswer::Stored(hash) if Some(hash) == sent => Answer::Stored,
            // A replica that has no room to finish its rebuild refuses hints of an older GC round.
            WriteAnswer::Refused(Refusal::Store | Refusal::RoundOver) => Answer::Refused,
            WriteAnswer::Stored(_) | WriteAnswer::Refused(_) => Answer::Missed,
        };
        self.on_delivered(id, from, answer, cx);
    }

    /// This node, as a replica, has merged a hint or failed to.
    pub fn on_merged(&mut self, id: DeliveryId, durable: bool, cx: &mut Context) {
        let Some(me) = cx.env.view().map(|view| view.me) else { return };
        self.on_delivered(id, me, if durable { Answer::Stored } else { Answer::Refused }, cx);
    }

    /// A recipient timed out or became unreachable. The hint stays for a later pass.
    pub fn on_replay_failed(&mut self, id: DeliveryId, to: NodeId, cx: &mut Context) {
        if let Some(delivery) = self.deliveries.get(id)
            && !self.can_replay(&delivery.target, cx)
            && let Some(replay) = self.replays.get_mut(&delivery.target)
        {
            replay.abort_pass();
        }
        self.back_off(id);
        self.on_delivered(id, to, Answer::Missed, cx);
    }

    fn on_delivered(&mut self, id: DeliveryId, from: NodeId, answer: Answer, cx: &mut Context) {
        if let Some(delivery) = self.deliveries.get(id).filter(|_| answer != Answer::Stored)
            && let Some(replay) = self.replays.get_mut(&delivery.target)
        {
            replay.note_failure();
        }
        let Some(delivery) = self.deliveries.answer(id, from, answer) else { return };
        if let Some(replay) = self.replays.get_mut(&delivery.target) {
            replay.on_delivery_end(&delivery, cx);
        }
        if delivery.is_complete(&cx.env) {
            // The hint is deleted only if its hash still matches. A write merged into it since is not delivered yet.
            cx.store.submit(delivery.hint, Task::DropHint(delivery.hash));
        }
        self.advance(&delivery.target, cx);
    }

    /// Ends the pass of a failed delivery, unless a transfer or an early copy depends on that pass.
    fn back_off(&mut self, id: DeliveryId) {
        let Some(Delivery { hint, target, .. }) = self.deliveries.get(id) else { return };
        let Some(replay) = self.replays.get_mut(target) else { return };
        if self.transfer.needs_pass(target) {
            replay.stop_probing();
        } else {
            replay.back_off(hint);
        }
    }

    /// Whether the target is reachable, or its hints go to other nodes: for a transfer or an early copy, or because the
    /// target has left the ring or was force-removed.
    fn can_replay(&self, target: &NodeName, cx: &Context) -> bool {
        cx.env.view().is_some_and(|view| {
            view.ids
                .get(target)
                .is_some_and(|&node| node != view.me && cx.rpc.peers.should_ask(node))
                || self.transfer.needs_pass(target)
                || view.versions_of(target).is_empty()
                || view.is_removed(target)
        })
    }

    fn schedule(&mut self, target: &NodeName, cx: &mut Context) {
        if !self.replays.contains_key(target) && self.can_replay(target, cx) {
            let node = cx.env.view().and_then(|view| view.ids.get(target).copied());
            let mut replay = Replay::new(target.clone(), node);
            replay.schedule(&mut cx.env);
            self.replays.insert(target.clone(), replay);
        }
    }

    /// Continues a pass. At its end, schedules another one if hints remain.
    fn advance(&mut self, target: &NodeName, cx: &mut Context) {
        let Some(replay) = self.replays.get_mut(target) else { return };
        if !replay.advance(&mut self.deliveries, cx) {
            return;
        }
        if let Some(transfer) = replay.completed_transfer() {
            self.transfer.complete(transfer, target);
        }
        // The ledger can be wrong after a refused commit or corruption, so only a scan may clear a target.
        if replay.proves_empty(cx) {
            self.ledger.remove(target);
        }
        if self.ledger.has_hints(target) {
            replay.schedule(&mut cx.env);
        } else {
            replay.report_done(&mut cx.env);
            self.replays.remove(target);
        }
    }
}

/// Rebalancing: a transfer needs one full pass over each target's hints.
impl HintedHandoff {
    pub fn begin_transfer(&mut self, cx: &mut Context) {
        self.transfer.begin();
        self.schedule_all(cx);
    }

    /// Sends each hint to its recipients as they become reachable, even if its target does not.
    pub fn begin_early_copy(&mut self, cx: &mut Context) {
        self.transfer.set_early(self.targets());
        self.schedule_all(cx);
    }

    pub fn end_early_copy(&mut self) {
        self.transfer.set_early(SmallSet::new());
    }

    /// Schedules the passes that the transfer still waits for, and returns their number.
    pub fn continue_transfer(&mut self, cx: &mut Context) -> u64 {
        let mut targets = self.targets();
        targets.retain(|target| self.transfer.waits_for(target));
        for target in &targets {
            self.schedule(target, cx);
        }
        targets.len() as u64
    }

    /// Repeats all passes, because a replacement node lacks the hints that its predecessor received.
    pub fn restart_transfer(&mut self) {
        self.transfer.restart();
    }

    pub fn end_transfer(&mut self) {
        self.transfer.end();
    }
}

fn count_after(after: Bytes, cx: &mut Context) {
    cx.store.scan(Space::Hints, Bytes::new(), after, PAGE_BYTES, Reading::CountHints, &mut cx.env);
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use coterie_base::{Key, RecordHash};

    use super::*;
    use crate::worker::services::testing::{node_id, node_name};

    /// Sends one hint to node 1, as delivery 1.
    fn replaying() -> (HintedHandoff, RecordHash, Context) {
        let (mut hints, mut cx) = (HintedHandoff::default(), Context::for_test(3));
        let key = Key::new("k").unwrap();
        let id = RecordId::hint(&node_name(1), key.partition(64), &key);
        let sealed = Record::default().seal(id.partition, &key);
        let page = || Page { entries: vec![(id.store_key(), sealed.stored().clone())], done: true };
        assert!(hints.on_count_page(Ok(page()), &mut cx));
        hints.on_replica_up(node_id(1), &mut cx);
        hints.on_replay_page(&node_name(1), Ok(page()), &mut cx);
        assert_eq!(cx.rpc.calls().map(|call| call.to).collect::<Vec<_>>(), [node_id(1)]);
        (hints, sealed.hash(), cx)
    }

    #[test]
    fn a_hint_is_deleted_only_after_its_target_has_stored_it() {
        let (mut hints, hash, mut cx) = replaying();
        assert!(cx.store.next_task().is_none());
        hints.on_replay_reply(DeliveryId(1), node_id(1), WriteAnswer::Stored(hash), &mut cx);
        assert_matches!(cx.store.next_task(), Some((_, Task::DropHint(of))) if of == hash);
    }

    #[test]
    fn an_acknowledgement_from_a_replaced_node_deletes_no_hint() {
        let (mut hints, hash, mut cx) = replaying();
        hints.on_target_replaced(&node_name(1), &mut cx);
        hints.on_replay_reply(DeliveryId(1), node_id(1), WriteAnswer::Stored(hash), &mut cx);
        assert!(cx.store.next_task().is_none());
    }

    #[test]
    fn a_pass_that_started_before_a_transfer_does_not_count_for_it() {
        let (mut hints, hash, mut cx) = replaying();
        hints.begin_transfer(&mut cx);
        hints.on_replay_reply(DeliveryId(1), node_id(1), WriteAnswer::Stored(hash), &mut cx);
        assert_eq!(hints.continue_transfer(&mut cx), 1);
    }
}
