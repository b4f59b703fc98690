//! The replica role: serves the reads and writes that coordinators on other nodes send.
//!
//! A write is acknowledged only after it is durable. Reads and writes may also address a hint that
//! this node stores for another replica.
//!
//! A *digest* is a record with fingerprints in place of its values. An *outline* is the same for a large stored record,
//! and is read without loading them. An *offer* is a write that the replica stores only if its own copy has nothing
//! that the coordinator lacked. Records and answers carry the tombstone GC *round* in which they were read, so that a
//! node can refuse values that were collected since.
//!
//! During a ring change, several placement versions are *live*, until the oldest *retires*. A *tag* is a version's
//! number and hash, and every message carries its sender's newest. A worker *acknowledges* a version once none of its
//! writes ignores that version.

pub mod merge;
pub mod names;
pub mod offer;
pub mod scan;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{NodeId, NodeName, Partition, Wall};

use super::continuation::{Incoming, PeerWaiter, Reading, ReplicaOffer, ReplicaRead, Task, Waiter};
use super::services::{Context, Env, RecordId, Sender};
use crate::defect::SeededDefect;
use crate::model::{Digest, Outline, Record, Sealed};
use crate::step::{ReadFailed, Space};
use crate::wire::{
    Known, Offer, OfferAnswer, PartialRecord, PeerMessage, PlacementTag, ReadAnswer, ReadRequest,
    Refusal, WriteAnswer, WriteRequest,
};
use crate::worker::demand::Demand;
use crate::worker::interface::WorkerEvent;

/// The most peers that are reported for sending hints for a non-member. No cluster has as many.
const MISLED_BY_MAX: usize = 256;
/// A coordinator whose offer seems older may have been paused. The read that replaces the offer corrects its time.
const OFFER_AGE_MS_MAX: u64 = 250;

/// Serves requests from peers.
#[derive(Debug, Default)]
pub struct Replica {
    /// Peers that have sent a hint for a node that is not a member. Each is reported once.
    misled_by: BTreeSet<NodeId>,
    offers: offer::RecentOffers,
}

impl Replica {
    /// Serves a read from the record cache, or starts reading the store.
    pub fn on_read(sender: Sender, partition: Partition, read: ReadRequest, cx: &mut Context) {
        let ReadRequest { call, key, hint_for, known, as_digest, allowance } = read;
        let is_hint = hint_for.is_some();
        // A copy that writes now skip, or that is being rebuilt, may lack acknowledged writes. It must not count.
        let refusal = if is_retired(sender.placement, &cx.env)
            || !cx.env.key_belongs_to(partition, &key)
            || !(is_hint || answers_reads(sender.from, partition, &cx.env))
        {
            Some(ReadAnswer::NotMine)
        } else {
            (!is_hint && cx.is_rebuilding(partition, &key)).then_some(ReadAnswer::Rebuilding)
        };
        // Taken before the read: a later round would vouch for data that was read before that round opened.
        let round = cx.gc.read_round(partition, is_hint);
        // A request for a digest precedes a write, whose coordinator needs this node's time to check a TTL.
        let time = |cx: &Context| as_digest.then(|| cx.env.time_for_peer()).flatten();
        if let Some(answer) = refusal {
            let answer = PeerMessage::ReadReply { call, round, answer, time: time(cx) };
            return reply(sender, partition, answer, cx);
        }
        if let Err(size) = allowance.check(cx.store.cache.size_hint(partition, &key)) {
            return reply(sender, partition, PeerMessage::Oversized { call, size }, cx);
        }
        let version = cx.store.cache.version();
        let id = RecordId { hint_for, partition, key };
        // A copy with the hash of the coordinator's verified one is intact too.
        if !is_hint && known.as_ref().is_some_and(|it| cx.store.cache.hash(&id) == Some(it.hash)) {
            let answer =
                PeerMessage::ReadReply { call, round, answer: ReadAnswer::Equal, time: time(cx) };
            return reply(sender, partition, answer, cx);
        }
        let cached = if is_hint { None } else { cx.store.cache.get(&id) };
        let read = ReplicaRead { sender, call, id, known, as_digest, allowance, version, round };
        if cached.is_some() {
            return answer_read(read, Ok(cached), cx);
        }
        // An outline would confirm the hash of a corrupt value. A coordinator that lists no dots wants it verified.
        let needs_values = !as_digest && read.known.as_ref().is_none_or(|it| it.dots.is_empty());
        let space = read.id.source(needs_values);
        cx.store.read_for_request(space, Reading::Replica(read), as_digest, &mut cx.env);
    }

    /// Answers a read for which the store has returned.
    pub fn on_record_read(
        read: ReplicaRead,
        result: Result<Option<Bytes>, ReadFailed>,
        cx: &mut Context,
    ) {
        cx.store.cache_read(&read.id, &result, read.version, &cx.env);
        let result = cx.unless_lost(&read.id, result);
        answer_read(read, result, cx);
    }

    /// Merges a record into the local copy or into a hint. `acked` is the newest placement version
    /// that this worker has acknowledged.
    pub fn on_write(
        &mut self,
        sender: Sender,
        partition: Partition,
        write: WriteRequest,
        acked: Option<PlacementTag>,
        cx: &mut Context,
    ) {
        let call = write.call;
        let refuse = |refusal, cx: &mut Context| {
            let answer = PeerMessage::WriteReply { call, answer: WriteAnswer::Refused(refusal) };
            reply(sender, partition, answer, cx);
        };
        if cx.env.view().is_none() {
            return refuse(Refusal::NotMine, cx);
        }
        // A sender that lacks an acknowledged version skips its new replicas, and their transfers may miss the write.
        if acked.is_none_or(|acked| sender.placement.lacks(acked)) {
            return refuse(Refusal::PlacementOld, cx);
        }
        // Stay silent, as if the write were queued. After a prompt refusal the coordinator would
        // count a hint instead, which reads of the replicas do not see.
        if cx.store.is_backlogged(&cx.env) {
            if let Some(refusal) = self.refusal_of_hint(sender.from, partition, &write, cx) {
                refuse(refusal, cx);
            }
            return;
        }
        let record = match self.check_write(sender.from, partition, &write, cx) {
            Ok(record) => record,
            Err(refusal) => return refuse(refusal, cx),
        };
        let WriteRequest { key, record: sealed, hint_for, round, from_hint, .. } = write;
        if hint_for.is_some() && cx.env.is_replica(partition) {
            // A replica merges a hint for another replica into its own copy first.
            let incoming = Incoming { round, ..Incoming::from(record.clone()) };
            cx.store.submit(RecordId::own(partition, &key), Task::Merge(incoming, Waiter::None));
        }
        let peer = PeerWaiter {
            to: sender.from,
            call,
            trace: sender.trace,
            hash: sealed.hash(),
            from_hint,
        };
        // The sender deletes its hint on this answer, so the record must be synced even if commits are buffered.
        let needs_fsync = from_hint && cx.env.config.tuning.is_buffered;
        let waiter = if needs_fsync { Waiter::HintHolder(peer) } else { Waiter::Peer(peer) };
        let incoming = Incoming { record: Arc::new(record), sealed: Some(sealed), round };
        cx.store.submit(RecordId { hint_for, partition, key }, Task::Merge(incoming, waiter));
    }

    /// Queues an offer. A declined offer needs no reason, because the ordinary write that follows gets one.
    pub fn on_offer(
        &mut self,
        sender: Sender,
        partition: Partition,
        Offer { write, base, ttl_start }: Offer,
        acked: Option<PlacementTag>,
        cx: &mut Context,
    ) {
        // A duplicate could match after the first delivery was refused, and a refusal must be final.
        if !self.offers.insert(sender.from, write.call) {
            return;
        }
        let is_recent = |sent: Wall| cx.env.now.wall.0.saturating_sub(sent.0) <= OFFER_AGE_MS_MAX;
        // Anything unusual declines the offer: another placement version, a TTL that counts from an old time, or a
        // backlog.
        if acked == Some(sender.placement)
            && ttl_start.is_none_or(is_recent)
            && write.hint_for.is_none()
            && !cx.store.is_backlogged(&cx.env)
            && let Ok(record) = self.check_write(sender.from, partition, &write, cx)
            && let Ok(base) = Digest::open(&base, partition, &write.key)
        {
            let (id, round) = (RecordId::own(partition, &write.key), cx.gc.own_round(partition));
            let offer = ReplicaOffer { sender, write, record, base, round };
            cx.store.submit(id, Task::Offer(Box::new(offer)));
        } else {
            offer::answer(sender, partition, write.call, OfferAnswer::Declined, cx);
        }
    }

    /// The answer of a full disk to a hint that it has no room for.
    ///
    /// Every replay sends such hints again, and can cause a backlog each time. A ring change goes on after a refusal,
    /// but not after silence. A delete still fits, so it is not refused, and its sender tries again.
    fn refusal_of_hint(
        &mut self,
        from: NodeId,
        partition: Partition,
        write: &WriteRequest,
        cx: &mut Context,
    ) -> Option<Refusal> {
        if !(write.from_hint && cx.store.is_full) {
            return None;
        }
        match self.check_write(from, partition, write, cx) {
            Ok(record) => (Demand::of_record(&record) == Demand::Growth).then_some(Refusal::Store),
            Err(refusal) => Some(refusal),
        }
    }

    /// Decodes the record of a write, if this node may store it.
    fn check_write(
        &mut self,
        from: NodeId,
        partition: Partition,
        write: &WriteRequest,
        cx: &mut Context,
    ) -> Result<Record, Refusal> {
        let WriteRequest { key, record, hint_for, round, .. } = write;
        let view = cx.env.view().ok_or(Refusal::NotMine)?;
        let is_member = |name: &NodeName| !view.versions_of(name).is_empty();
        // No GC round waits for a non-member. It may therefore only deliver the hints and records that it held when it
        // was removed, and the check of their round may refuse them. That is a *late delivery*.
        let is_late = write.from_hint && hint_for.is_none();
        let name = view.name_of(from).ok_or(Refusal::NotMine)?;
        let is_from_member = is_member(name);
        if !is_from_member && !is_late {
            return Err(Refusal::NotMine);
        }
        if let Some(target) = hint_for.as_ref().filter(|target| !is_member(target)) {
            self.report_unknown_target(from, name.clone(), target, &mut cx.env);
            return Err(Refusal::NotMine);
        }
        let may_store = match hint_for {
            // A leaving node accepts no more hints: it must hand all of them off before it goes.
            Some(_) => view.newest().my_member().is_some(),
            None => cx.env.is_replica(partition),
        };
        if !may_store || !cx.env.key_belongs_to(partition, key) {
            return Err(Refusal::NotMine);
        }
        // A record from before a GC round may hold values whose tombstones are gone, and would resurrect them.
        if !cx.accepts(partition, key, hint_for.is_some(), *round) {
            if is_from_member {
                cx.ask_sender_for_gc_state(from, partition);
                cx.notify_if_behind(from, partition, *round);
            }
            return Err(Refusal::RoundOver);
        }
        let Ok(record) = record.open(partition, key) else {
            cx.rpc.peers.reject_record(from, "a write", &mut cx.env);
            return Err(Refusal::Store);
        };
        let is_far = cx.env.clock.is_far(cx.env.now.wall, record.seen().highest());
        if is_far && cx.env.has(SeededDefect::RefuseFarStamps) {
            return Err(Refusal::Store);
        }
        Ok(record)
    }

    fn report_unknown_target(
        &mut self,
        from: NodeId,
        name: NodeName,
        target: &NodeName,
        env: &mut Env,
    ) {
        env.stats.hints_unknown += 1;
        if self.misled_by.len() < MISLED_BY_MAX && self.misled_by.insert(from) {
            env.event(WorkerEvent::HintUnknown { from, name: Some(name), target: target.clone() });
        }
    }
}

/// Whether a peer reads from a placement version that this node has retired.
fn is_retired(theirs: PlacementTag, env: &Env) -> bool {
    env.view().is_none_or(|view| theirs.number < view.oldest().tag().number)
}

/// Whether this node answers a peer's reads of a partition as its replica.
///
/// The oldest version retires once its members and those of the next have stopped reading it. Writes then skip a former
/// replica, which may not know that yet. So once its own reads have moved to a newer version, it answers only the nodes
/// that the retirement waits for.
fn answers_reads(from: NodeId, partition: Partition, env: &Env) -> bool {
    let Some(view) = env.view().filter(|_| env.is_replica(partition)) else { return false };
    // Places 0 and 1 are the oldest live version and the next.
    let is_awaited = |name| view.versions_of(name).places().any(|place| place < 2);
    view.reads_place() == 0
        || view.live()[view.reads_place()..].iter().any(|it| it.is_replica(partition))
        || view.name_of(from).is_some_and(is_awaited)
}

pub(super) fn reply(sender: Sender, partition: Partition, message: PeerMessage, cx: &mut Context) {
    cx.env.send(sender.from, partition, sender.trace, message);
}

fn answer_read(read: ReplicaRead, result: Result<Option<Bytes>, ReadFailed>, cx: &mut Context) {
    let outline = result.as_ref().ok().and_then(|stored| read.id.outline(stored.as_ref()?));
    let is_equal = |it: &Outline| read.known.as_ref().is_some_and(|known| known.hash == it.hash);
    let outlined = match &outline {
        None => None,
        Some(outline) if is_equal(outline) => Some(ReadAnswer::Equal),
        Some(outline) if read.as_digest => {
            Some(ReadAnswer::Digest(outline.digest().seal(read.id.partition, &read.id.key)))
        }
        Some(_) => {
            // The copies differ and the peer needs the values, so the whole record is read. No write follows such a
            // read, so its result is not kept for one.
            let reading = Reading::Replica(read);
            return cx.store.read_for_request(Space::Records, reading, false, &mut cx.env);
        }
    };
    let ReplicaRead { sender, call, id, known, as_digest, allowance, round, .. } = read;
    if let Ok(Some(stored)) = &result
        && let Err(size) = allowance.check(stored.len())
    {
        return reply(sender, id.partition, PeerMessage::Oversized { call, size }, cx);
    }
    // A new replica's round can fall during the read.
    let round = round.min(cx.gc.read_round(id.partition, id.hint_for.is_some()));
    let answer = match result {
        // A failed read gets the same answer as an incomplete copy, so that the coordinator asks another replica.
        Err(ReadFailed) => ReadAnswer::Rebuilding,
        Ok(None) if id.hint_for.is_some() => ReadAnswer::NoHint,
        Ok(None) => ReadAnswer::Absent,
        Ok(Some(stored)) => outlined
            .or_else(|| conditional_answer(&id, stored, known, as_digest, &cx.env))
            .unwrap_or_else(|| {
                cx.record_lost(&id);
                ReadAnswer::Rebuilding
            }),
    };
    let time = as_digest.then(|| cx.env.time_for_peer()).flatten();
    reply(sender, id.partition, PeerMessage::ReadReply { call, round, answer, time }, cx);
}

/// `Equal`, a digest, or every sibling without the values that the peer has. `None` if the record
/// is corrupt.
fn conditional_answer(
    id: &RecordId,
    stored: Bytes,
    known: Option<Known>,
    as_digest: bool,
    env: &Env,
) -> Option<ReadAnswer> {
    let sealed = Sealed::from_stored(stored).ok()?;
    if known.as_ref().is_some_and(|known| known.hash == sealed.hash()) {
        return sealed.verify(id.partition, &id.key).is_ok().then_some(ReadAnswer::Equal);
    }
    let record = sealed.open(id.partition, &id.key).ok()?;
    Some(match known {
        _ if as_digest => ReadAnswer::Digest(Digest::of(&record).seal(id.partition, &id.key)),
        Some(known) if env.has(SeededDefect::AnswerOnlyMissing) => {
            ReadAnswer::Partial(only_missing(id, &record, &known))
        }
        // A partial record cannot carry write history.
        Some(known) if !record.has_history() => {
            ReadAnswer::Partial(PartialRecord::of(&record, sealed.crc(), &known.dots))
        }
        Some(_) | None => ReadAnswer::Record(sealed),
    })
}

/// A seeded defect: omits whole siblings instead of only their values.
fn only_missing(id: &RecordId, record: &Record, known: &Known) -> PartialRecord {
    let missing = record.siblings().iter().filter(|s| !known.dots.contains(&s.dot)).cloned();
    let rest = Record::from_parts(record.seen().clone(), missing.collect()).unwrap_or_default();
    PartialRecord::of(&rest, rest.seal(id.partition, &id.key).crc(), &[])
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use coterie_base::{Key, RoundNumber};

    use super::*;
    use crate::step::CommitId;
    use crate::wire::CallId;
    use crate::worker::WorkerEffect;
    use crate::worker::services::Commit;
    use crate::worker::services::testing::node_id;

    /// Sends a write from node 1, which knows the current placement version. This node has
    /// acknowledged a version that is `acked_ahead` newer.
    fn write(acked_ahead: u32, cx: &mut Context) {
        let placement = cx.env.view().unwrap().newest().tag();
        let acked = PlacementTag { number: placement.number + acked_ahead, ..placement };
        let sender = Sender { from: node_id(1), placement, confirmed: true, trace: None };
        let key = Key::new("k").unwrap();
        let (partition, round) = (key.partition(64), RoundNumber::default());
        let (call, record) = (CallId(1), Record::default().seal(partition, &key));
        let write = WriteRequest { call, key, record, hint_for: None, round, from_hint: false };
        Replica::default().on_write(sender, partition, write, Some(acked), cx);
    }

    #[test]
    fn a_write_is_not_answered_before_it_is_merged() {
        let mut cx = Context::for_test(3);
        write(0, &mut cx);
        assert!(cx.env.take_effects().is_empty());
        assert_matches!(cx.store.next_task(), Some((_, Task::Merge(_, Waiter::Peer(_)))));
    }

    #[test]
    fn writes_that_wait_for_a_read_count_toward_the_backlog() {
        let mut cx = Context::for_test(3);
        cx.env.config.tuning.commit_bytes_max = 1;
        write(0, &mut cx);
        let (id, task) = cx.store.next_task().unwrap();
        cx.store.open(&id, task, true, &mut cx.env);
        assert!(cx.store.is_backlogged(&cx.env));
        cx.store.take_waiting(&id).unwrap();
        assert!(!cx.store.is_backlogged(&cx.env));
    }

    /// The commit that deletes a damaged record starts without a waiter.
    #[test]
    fn a_write_that_joins_a_commit_without_waiters_leaves_no_backlog() {
        let mut cx = Context::for_test(3);
        cx.env.config.tuning.commit_bytes_max = 1;
        write(0, &mut cx);
        let Some((id, Task::Merge(_, waiter))) = cx.store.next_task() else { panic!("no merge") };
        cx.store.load(&id, None, None);
        let commit = Commit { record: Some(id.clone()), ..Commit::default() };
        cx.store.commit_record(commit, vec![], &mut cx.env);
        cx.store.add_waiter(&id, waiter);
        cx.store.pop_durable(CommitId(1), &cx.env).unwrap();
        assert!(!cx.store.is_backlogged(&cx.env));
    }

    #[test]
    fn a_write_that_ignores_an_acknowledged_version_is_refused() {
        let mut cx = Context::for_test(3);
        write(1, &mut cx);
        let refusal = PeerMessage::WriteReply {
            call: CallId(1),
            answer: WriteAnswer::Refused(Refusal::PlacementOld),
        };
        let effects = cx.env.take_effects();
        assert_matches!(&effects[..], [WorkerEffect::Send { message, .. }] if *message == refusal
        );
        assert!(cx.store.next_task().is_none());
    }
}
