//! What a replica merges into a loaded record, and when it may acknowledge that.

use bytes::Bytes;
use coterie_base::Partition;

use crate::defect::SeededDefect;
use crate::model::register::RegisterKey;
use crate::model::{Outline, Record};
use crate::step::{Change, Space};
use crate::wire::{Refusal, WriteAnswer};
use crate::worker::continuation::{Incoming, PeerWaiter, Waiter};
use crate::worker::services::{Context, RecordId, Update};

/// A metadata key that never exists. Deleting it costs only an fsync, because a commit that holds
/// only metadata is always synced, together with all earlier commits.
const BARRIER: &[u8] = b"barrier";

/// What must happen before a write is acknowledged.
pub enum Staged {
    /// Nothing: the record already has this value, durably.
    Durable(Waiter),
    /// A pending commit of this value must end. The waiter has joined it.
    Pending,
    /// The caller must commit the update.
    Changed(Update, Waiter),
}

/// The merge of `held` and `incoming`, or `None` if this node may not store the latter.
pub fn merged(
    id: &RecordId,
    held: &Record,
    incoming: Incoming,
    cx: &mut Context,
) -> Option<Incoming> {
    let (is_hint, round) = (id.hint_for.is_some(), incoming.round);
    // Checked at the merge, because the partition may have moved, or a GC round closed, while the record was read.
    let belongs_here = is_hint || cx.env.is_replica(id.partition);
    if !belongs_here || !cx.accepts(id.partition, &id.key, is_hint, round) {
        return None;
    }
    // A replica that has yet to apply the last GC round must not bring back what this one has removed.
    let incoming = if is_hint { incoming } else { cx.without_collected(id, held, incoming) };
    let merged =
        if incoming.record.contains(held) { incoming } else { held.merge(&incoming.record).into() };
    if *merged.record != *held {
        cx.note_merged_round(id.partition, round);
    }
    // A write of this node's actor that it did not hold means lost data. The epoch must end before the next dot.
    if !is_hint {
        cx.epochs.check_own_actor(id.partition, held.seen(), merged.record.seen(), &mut cx.env);
    }
    Some(merged)
}

/// Whether [`merged`] keeps none of the values of an outlined record.
pub fn replaces(id: &RecordId, held: &Outline, incoming: &Incoming, cx: &Context) -> bool {
    // If the last GC round removed this key, only part of `incoming` may be merged, and old values may stay.
    let was_cut = cx.gc.get(id.partition).is_some_and(|rounds| rounds.gone(&id.key).is_some());
    !was_cut && held.is_superseded_by(&incoming.record)
}

/// Whether a seeded defect discards this copy of a register partition's promise.
pub fn skips_promise(id: &RecordId, cx: &Context) -> bool {
    let has = |defect| cx.env.has(defect);
    let is_skipped = has(SeededDefect::TransferSkipsPromise)
        || (has(SeededDefect::RebuildSkipsPromise) && cx.losses.is_lost(id.partition));
    is_skipped && id.partition.holds_registers() && RegisterKey::is_promise(&id.key)
}

/// Replaces a loaded record in memory. A write that changes nothing still waits for any pending commit of that value,
/// because a crash before the commit would lose it.
pub fn stage(id: &RecordId, new: Incoming, waiter: Waiter, cx: &mut Context) -> Staged {
    if let Some(update) = cx.store.update(id, new) {
        Staged::Changed(update, waiter)
    } else if cx.store.is_durable(id) || cx.env.has(SeededDefect::AckEqualMergeEarly) {
        Staged::Durable(waiter)
    } else {
        cx.store.add_waiter(id, waiter);
        Staged::Pending
    }
}

/// Tells a peer whether its write is durable.
pub fn acknowledge(peer: PeerWaiter, partition: Partition, durable: bool, cx: &mut Context) {
    let answer =
        if durable { WriteAnswer::Stored(peer.hash) } else { WriteAnswer::Refused(Refusal::Store) };
    cx.env.emit(peer.answer(partition, answer));
}

/// Acknowledges a committed write after an fsync, even if commits are buffered.
pub fn acknowledge_after_fsync(peer: PeerWaiter, partition: Partition, cx: &mut Context) {
    let barrier = Change { space: Space::Meta, key: Bytes::from_static(BARRIER), value: None };
    cx.store.commit(vec![barrier], Waiter::Synced(partition, peer), &mut cx.env);
}
