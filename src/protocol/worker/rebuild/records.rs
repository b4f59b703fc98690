//! Rebuilds single records that failed their checksum.
//!
//! A damaged record is never served. Its key stays durably marked until the copies of all other
//! replicas have been merged.

use std::collections::BTreeMap;

use super::notice::send_loss_notice;
use crate::protocol::message::{DataMessage, SyncAnswer, SyncAsk};
use crate::protocol::record::Record;
use crate::protocol::step::{Event, Page};
use crate::protocol::worker::continuation::{
    Incoming, Purpose, RebuildId, RecordId, Task, Timer, Waiter,
};
use crate::protocol::worker::services::{Context, lost_record_marker, parse_lost_record_marker};
use crate::types::{Key, NodeId, Partition, RoundNumber};

/// Replica timeouts that the members have to answer a loss notice. One slow member fails it.
const NOTICE_TIMEOUTS: u64 = 4;

/// Drives the rebuild of every damaged record.
#[derive(Debug, Default)]
pub struct RecordRebuild {
    fetches: BTreeMap<RebuildId, Fetch>,
    last_id: u64,
}

/// One attempt to fetch a key from all other replicas.
#[derive(Debug)]
struct Fetch {
    record: RecordId,
    /// Whether it still waits for the answers to its loss notice.
    is_notifying: bool,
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
        self.fetches.values().any(|fetch| fetch.record.partition == partition)
    }

    pub fn start_all(&mut self, cx: &mut Context) {
        for (partition, key) in cx.losses.records() {
            self.start(partition, &key, cx);
        }
    }

    /// Sends the loss notice and then fetches a key, if it is still lost.
    pub fn start(&mut self, partition: Partition, key: &Key, cx: &mut Context) {
        if !cx.losses.is_record_lost(partition, key) {
            return;
        }
        let record = RecordId::own(partition, key);
        let Some(route) = cx.env.route(partition) else { return retry_later(&record, cx) };
        if route.own_target.is_none() {
            // This node is no longer a replica, so nothing can be missing.
            unmark(&record, cx);
            return;
        }
        self.last_id += 1;
        let id = RebuildId(self.last_id);
        let micros = NOTICE_TIMEOUTS * cx.env.config.tuning.replica_timeout;
        let calls = send_loss_notice(&route, micros, || Purpose::Rebuild(id), cx);
        let fetch = Fetch {
            record,
            is_notifying: true,
            pending: calls.unwrap_or(0),
            failed: calls.is_none(),
            merged: Record::default(),
            round: RoundNumber::MAX,
        };
        if fetch.pending == 0 {
            self.ask_replicas(id, fetch, cx);
        } else {
            self.fetches.insert(id, fetch);
        }
    }

    /// Asks every other replica for its copy. If the notice failed, the copies are stored all the
    /// same, and the fetch is repeated.
    fn ask_replicas(&mut self, id: RebuildId, mut fetch: Fetch, cx: &mut Context) {
        let RecordId { partition, key, .. } = fetch.record.clone();
        let Some(route) = cx.env.route(partition) else { return retry_later(&fetch.record, cx) };
        (fetch.is_notifying, fetch.pending) = (false, route.others().count());
        if fetch.pending == 0 {
            // The only replica has nowhere to fetch from.
            return fetch.finish(cx);
        }
        self.fetches.insert(id, fetch);
        for node in route.others() {
            if let Some(node) = node {
                let message = |call| DataMessage::Sync(call, SyncAsk::Key(key.clone()));
                cx.rpc.call(node, Purpose::Rebuild(id), partition, None, message, &mut cx.env);
            } else {
                self.on_call_failed(id, cx);
            }
        }
    }

    pub fn on_reply(&mut self, id: RebuildId, from: NodeId, answer: SyncAnswer, cx: &mut Context) {
        let Some(fetch) = self.fetches.get(&id) else { return };
        let copy = if fetch.is_notifying {
            Some((RoundNumber::MAX, Record::default()))
        } else {
            open_copy(&fetch.record, from, answer, cx)
        };
        self.count(id, copy, cx);
    }

    pub fn on_call_failed(&mut self, id: RebuildId, cx: &mut Context) {
        self.count(id, None, cx);
    }

    /// The merge of all other replicas' copies has ended.
    pub fn on_merged(record: &RecordId, durable: bool, cx: &mut Context) {
        if !durable {
            retry_later(record, cx);
        } else if unmark(record, cx) {
            cx.env.event(Event::RecordRebuilt(record.partition, record.key.clone()));
        }
    }

    /// Counts one node's copy, or its failure to supply one. An answer to the notice is empty.
    fn count(&mut self, id: RebuildId, copy: Option<(RoundNumber, Record)>, cx: &mut Context) {
        let Some(fetch) = self.fetches.get_mut(&id) else { return };
        if let Some((round, record)) = copy {
            fetch.merged = fetch.merged.merge(&record);
            fetch.round = round.min(fetch.round);
        } else {
            fetch.failed = true;
        }
        fetch.pending -= 1;
        if fetch.pending == 0
            && let Some(fetch) = self.fetches.remove(&id)
        {
            if fetch.is_notifying { self.ask_replicas(id, fetch, cx) } else { fetch.finish(cx) }
        }
    }
}

impl Fetch {
    /// Stores what was fetched, and tries again later if a replica failed.
    fn finish(self, cx: &mut Context) {
        let waiter = if self.failed {
            retry_later(&self.record, cx);
            Waiter::None
        } else {
            Waiter::RecordRebuilt
        };
        let incoming = Incoming { round: self.round, ..Incoming::from(self.merged) };
        cx.store.submit(self.record, Task::Merge(incoming, waiter));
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
        // the round's coordinator may have been rolled back, and must not reopen a closed round.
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

fn retry_later(record: &RecordId, cx: &mut Context) {
    cx.env.retry(Timer::RebuildRecord(record.partition, record.key.clone()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::worker::services::testing::node_id;

    #[test]
    fn a_record_is_rebuilt_only_when_every_replica_has_answered() {
        let (cx, mut rebuild) = (&mut Context::for_test(3), RecordRebuild::default());
        let key = Key::new("k").unwrap();
        let record = RecordId::own(key.partition(64), &key);
        let absent = || SyncAnswer::Key(RoundNumber::default(), None);
        cx.record_lost(&record);
        for (id, last, is_complete) in [(1, SyncAnswer::NotNow, false), (2, absent(), true)] {
            rebuild.start_all(cx);
            for node in [1, 2] {
                rebuild.on_reply(RebuildId(id), node_id(node), SyncAnswer::Stored, cx);
            }
            rebuild.on_reply(RebuildId(id), node_id(1), absent(), cx);
            assert!(rebuild.is_fetching(record.partition) && cx.store.next_task().is_none());
            rebuild.on_reply(RebuildId(id), node_id(2), last, cx);
            let Some((_, Task::Merge(_, waiter))) = cx.store.next_task() else {
                panic!("no merge")
            };
            assert_eq!(matches!(waiter, Waiter::RecordRebuilt), is_complete);
        }
        assert!(cx.is_rebuilding(record.partition, &key), "the merge is not durable yet");
        RecordRebuild::on_merged(&record, true, cx);
        assert!(!cx.is_any_rebuilding(record.partition));
    }
}
