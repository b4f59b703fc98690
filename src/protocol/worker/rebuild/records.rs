//! Rebuilds single records that failed their checksum: sends the loss notice, fetches the key from every other
//! replica, merges the copies, and removes the key's marker once the merge is durable.
//!
//! A damaged record is never served. Its key stays durably marked until the copies of all other
//! replicas have been merged.
//!
//! A loss notice makes coordinators resend every open write of the partition. Each partition
//! therefore has one notice in flight, and the records that are lost meanwhile share the next one.

use std::collections::{BTreeMap, BTreeSet};

use coterie_base::{Key, NodeId, Partition, RoundNumber};

use super::notice::LossNotice;
use crate::model::Record;
use crate::step::Page;
use crate::wire::{PeerMessage, SyncAnswer, SyncAsk};
use crate::worker::continuation::{Incoming, Purpose, RebuildId, RecordId, Task, Timer, Waiter};
use crate::worker::interface::WorkerEvent;
use crate::worker::services::{Context, lost_record_marker, parse_lost_record_marker};

/// Replica timeouts that the members have to answer a loss notice.
const NOTICE_TIMEOUTS: u64 = 4;

/// Drives the rebuild of every damaged record.
#[derive(Debug, Default)]
pub struct RecordRebuild {
    notices: BTreeMap<Partition, SharedNotice>,
    fetches: BTreeMap<RebuildId, Fetch>,
    /// The attempt of each record that does not wait for a notice.
    attempts: BTreeMap<(Partition, Key), Attempt>,
    last_id: u64,
}

/// A partition's loss notice in flight.
#[derive(Debug, Default)]
struct SharedNotice {
    notice: LossNotice,
    /// The keys that were lost before it was sent.
    keys: BTreeSet<Key>,
    /// The keys that were lost since.
    next: BTreeSet<Key>,
}

#[derive(Debug, PartialEq, Eq)]
enum Attempt {
    /// Only this fetch may clear the marker.
    Running(RebuildId),
    /// The retry timer is armed.
    Failed,
}

/// One attempt to fetch a key from all other replicas.
#[derive(Debug)]
struct Fetch {
    record: RecordId,
    /// Nodes that have not answered yet.
    pending: usize,
    failed: bool,
    merged: Record,
    /// The lowest GC round of any answer.
    round: RoundNumber,
}

impl RecordRebuild {
    /// Loads a page of lost-record markers at startup.
    pub fn load(page: &Page, cx: &mut Context) {
        let lost = page.entries.iter().filter_map(|(key, _)| parse_lost_record_marker(key));
        for (partition, key) in lost.filter(|(partition, _)| cx.env.owns(*partition)) {
            cx.losses.add_record(partition, &key);
        }
    }

    /// Whether a record of a partition is being fetched.
    pub fn is_fetching(&self, partition: Partition) -> bool {
        self.notices.contains_key(&partition)
            || self.fetches.values().any(|fetch| fetch.record.partition == partition)
    }

    pub fn start_all(&mut self, cx: &mut Context) {
        for (partition, key) in cx.losses.records() {
            self.start(partition, &key, cx);
        }
    }

    /// Sends the loss notice and then fetches a key, if it is still lost. An earlier attempt no longer
    /// counts, because the record may have been lost again since its notice.
    pub fn start(&mut self, partition: Partition, key: &Key, cx: &mut Context) {
        let record = (partition, key.clone());
        if self.attempts.get(&record) == Some(&Attempt::Failed) {
            return;
        }
        self.attempts.remove(&record);
        if !cx.losses.is_record_lost(partition, key) {
            return;
        }
        if cx.env.route(partition).is_some_and(|route| route.own_target.is_none()) {
            // This node is no longer a replica, so nothing can be missing.
            unmark(&RecordId::own(partition, key), cx);
        } else if let Some(shared) = self.notices.get_mut(&partition) {
            // The notice in flight predates this loss, so it does not cover writes acknowledged since it was sent.
            shared.keys.remove(key);
            shared.next.insert(key.clone());
        } else {
            self.start_notice(partition, BTreeSet::from([key.clone()]), cx);
        }
    }

    pub fn on_retry_timer(&mut self, partition: Partition, key: &Key, cx: &mut Context) {
        self.attempts.remove(&(partition, key.clone()));
        self.start(partition, key, cx);
    }

    /// A member has answered a partition's loss notice, or has failed to.
    pub fn on_notice_ended(
        &mut self,
        partition: Partition,
        answered_by: Option<NodeId>,
        cx: &mut Context,
    ) {
        if self.notices.get_mut(&partition).is_some_and(|it| it.notice.on_call_ended(answered_by))
            && let Some(shared) = self.notices.remove(&partition)
        {
            let route = cx.env.route(partition);
            // The other members are called again only if every replica has answered. Otherwise the notice has failed.
            let may_send = route.is_some_and(|route| shared.notice.has_reached_replicas(&route));
            self.send_or_fetch(partition, shared, may_send, cx);
        }
    }

    pub fn on_reply(&mut self, id: RebuildId, from: NodeId, answer: SyncAnswer, cx: &mut Context) {
        let Some(fetch) = self.fetches.get(&id) else { return };
        let copy = open_copy(&fetch.record, from, answer, cx);
        self.count(id, copy, cx);
    }

    pub fn on_call_failed(&mut self, id: RebuildId, cx: &mut Context) {
        self.count(id, None, cx);
    }

    /// The merge of all other replicas' copies has ended.
    pub fn on_merged(&mut self, id: RebuildId, record: &RecordId, durable: bool, cx: &mut Context) {
        if !durable {
            self.retry_later(id, record, cx);
        } else if self.end_attempt(id, record) && unmark(record, cx) {
            cx.env.event(WorkerEvent::RecordRebuilt(record.partition, record.key.clone()));
        }
    }

    /// While a replica is unreachable, the fetch cannot succeed, so no notice is sent.
    fn start_notice(&mut self, partition: Partition, keys: BTreeSet<Key>, cx: &mut Context) {
        let route = cx.env.route(partition);
        let may_send = route.is_some_and(|route| cx.rpc.peers.should_ask_all(route.others()));
        let shared = SharedNotice { keys, ..SharedNotice::default() };
        self.send_or_fetch(partition, shared, may_send, cx);
    }

    /// Calls the members that have yet to answer a notice, or else fetches its keys.
    fn send_or_fetch(
        &mut self,
        partition: Partition,
        mut shared: SharedNotice,
        may_send: bool,
        cx: &mut Context,
    ) {
        let micros = NOTICE_TIMEOUTS * cx.env.config.tuning.replica_timeout;
        let route = cx.env.route(partition).filter(|_| may_send);
        let purpose = || Purpose::RecordLossNotice(partition);
        if route.is_some_and(|route| shared.notice.send(&route, micros, purpose, cx)) {
            self.notices.insert(partition, shared);
            return;
        }
        for key in &shared.keys {
            self.fetch(RecordId::own(partition, key), &shared.notice, cx);
        }
        if !shared.next.is_empty() {
            self.start_notice(partition, shared.next, cx);
        }
    }

    /// Asks every other replica for its copy. If the notice failed, the copies are stored all the
    /// same, and the fetch is repeated.
    fn fetch(&mut self, record: RecordId, notice: &LossNotice, cx: &mut Context) {
        let RecordId { partition, key, .. } = record.clone();
        self.last_id += 1;
        let id = RebuildId(self.last_id);
        self.attempts.insert((partition, key.clone()), Attempt::Running(id));
        let Some(route) = cx.env.route(partition) else { return self.retry_later(id, &record, cx) };
        let fetch = Fetch {
            record,
            pending: route.others().count(),
            failed: !notice.is_delivered(&route, cx),
            merged: Record::default(),
            round: RoundNumber::MAX,
        };
        if fetch.pending == 0 {
            // The only replica has nowhere to fetch from.
            return self.finish(id, fetch, cx);
        }
        self.fetches.insert(id, fetch);
        for node in route.others() {
            if let Some(node) = node {
                let message = |call| PeerMessage::Sync { call, ask: SyncAsk::Key(key.clone()) };
                cx.rpc.call(node, Purpose::Rebuild(id), partition, None, message, &mut cx.env);
            } else {
                self.on_call_failed(id, cx);
            }
        }
    }

    /// Counts one node's copy, or its failure to supply one.
    fn count(&mut self, id: RebuildId, copy: Option<(RoundNumber, Record)>, cx: &mut Context) {
        let Some(fetch) = self.fetches.get_mut(&id) else { return };
        if let Some((round, record)) = copy {
            fetch.merged = fetch.merged.merge(&record);
            // A merge is as old as its oldest input. A higher number would let that input's ghosts past the GC checks.
            fetch.round = round.min(fetch.round);
        } else {
            fetch.failed = true;
        }
        fetch.pending -= 1;
        if fetch.pending == 0
            && let Some(fetch) = self.fetches.remove(&id)
        {
            self.finish(id, fetch, cx);
        }
    }

    /// Stores what was fetched, and tries again later if a replica failed.
    fn finish(&mut self, id: RebuildId, fetch: Fetch, cx: &mut Context) {
        // The replica that failed may hold the only other copy of an acknowledged write, so the marker must stay.
        let waiter = if fetch.failed {
            self.retry_later(id, &fetch.record, cx);
            Waiter::None
        } else {
            Waiter::RecordRebuilt(id)
        };
        let incoming = Incoming { round: fetch.round, ..Incoming::from(fetch.merged) };
        cx.store.submit(fetch.record, Task::Merge(incoming, waiter));
    }

    fn retry_later(&mut self, id: RebuildId, record: &RecordId, cx: &mut Context) {
        if self.end_attempt(id, record) {
            self.attempts.insert((record.partition, record.key.clone()), Attempt::Failed);
            cx.env.retry(Timer::RebuildRecord(record.partition, record.key.clone()));
        }
    }

    /// Returns false if the rebuild has started over since fetch `id` began.
    fn end_attempt(&mut self, id: RebuildId, record: &RecordId) -> bool {
        let record = (record.partition, record.key.clone());
        self.attempts.get(&record) == Some(&Attempt::Running(id))
            && self.attempts.remove(&record).is_some()
    }
}

/// The copy in a replica's answer, with its GC round, if it is usable.
fn open_copy(
    record: &RecordId,
    from: NodeId,
    answer: SyncAnswer,
    cx: &mut Context,
) -> Option<(RoundNumber, Record)> {
    let SyncAnswer::Key(round, sealed) = answer else { return None };
    let partition = record.partition;
    if round < cx.gc.rebuild_floor(partition) {
        // An older copy could resurrect a value that the lost record had superseded. Notify first:
        // the round's driver may have been rolled back, and must not reopen a closed round.
        cx.notify_if_behind(from, partition, round);
        cx.request_round(partition);
        return None;
    }
    let opened = sealed.map_or(Ok(Record::default()), |sealed| sealed.open(partition, &record.key));
    if opened.is_err() {
        cx.rpc.peers.reject_record(from, "a copy to rebuild from", &mut cx.env);
    }
    Some((round, opened.ok()?))
}

/// Clears a record's loss and removes its marker. Returns whether it was lost.
fn unmark(record: &RecordId, cx: &mut Context) -> bool {
    let was_lost = cx.losses.clear_record(record.partition, &record.key);
    if was_lost {
        cx.store.put_meta(lost_record_marker(record.partition, &record.key), None, &mut cx.env);
    }
    was_lost
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::services::testing::node_id;

    #[test]
    fn a_record_is_rebuilt_only_when_every_replica_has_answered() {
        let (cx, mut rebuild) = (&mut Context::for_test(3), RecordRebuild::default());
        let key = Key::new("k").unwrap();
        let record = RecordId::own(key.partition(64), &key);
        let absent = || SyncAnswer::Key(RoundNumber::default(), None);
        cx.record_lost(&record);
        for (id, last, is_complete) in [(1, SyncAnswer::NotNow, false), (2, absent(), true)] {
            rebuild.on_retry_timer(record.partition, &key, cx);
            for node in [1, 2] {
                rebuild.on_notice_ended(record.partition, Some(node_id(node)), cx);
            }
            rebuild.on_reply(RebuildId(id), node_id(1), absent(), cx);
            assert!(rebuild.is_fetching(record.partition) && cx.store.next_task().is_none());
            rebuild.on_reply(RebuildId(id), node_id(2), last, cx);
            let Some((_, Task::Merge(_, waiter))) = cx.store.next_task() else {
                panic!("no merge")
            };
            assert_eq!(matches!(waiter, Waiter::RecordRebuilt(_)), is_complete);
        }
        assert!(cx.is_rebuilding(record.partition, &key), "the merge is not durable yet");
        rebuild.on_merged(RebuildId(2), &record, true, cx);
        assert!(!cx.is_any_rebuilding(record.partition));
    }
}
