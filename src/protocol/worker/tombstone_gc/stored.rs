//! The metadata that tombstone GC stores: each partition's round state, the ghosts of recent cuts (for replicas
//! that missed those rounds), and the join marker, which records when this node joined the cluster.

use bytes::{BufMut, Bytes, BytesMut};
use coterie_base::{NodeName, Partition, RoundNumber};

use crate::model::rounds::{Missed, PastCut, Rounds, Stay};
use crate::ring::View;
use crate::step::{Change, Page, ReadFailed, Space};
use crate::stored::partition_key;
use crate::wire::RoundMessage;
use crate::worker::continuation::{Durable, PastRead, Waiter};
use crate::worker::services::{Context, Joined, ROUNDS_PREFIX, put_hint_prefix};

/// Metadata keys that hold the ghosts of a cut: `prefix ‖ partition ‖ round (8 bytes, big-endian)`.
pub const CUTS_PREFIX: &[u8] = b"cuts/";
/// Follows [`ROUNDS_PREFIX`] in the key of the join marker. It cannot be mistaken for a partition,
/// which takes two bytes.
const JOINED: &[u8] = b"joined";

/// Loads a page of the keys under [`ROUNDS_PREFIX`].
pub fn load(page: &Page, cx: &mut Context) {
    let marker =
        page.entries.iter().find(|(key, _)| key.strip_prefix(ROUNDS_PREFIX) == Some(JOINED));
    if let Some(joined) = marker.and_then(|(_, value)| Joined::decode(value.clone()).ok()) {
        cx.gc.set_joined(joined);
    }
    for (partition, value) in cx.env.entries(ROUNDS_PREFIX, page) {
        if let Ok(rounds) = Rounds::decode(value) {
            cx.gc.set(partition, rounds.after_restart());
        } else {
            // Without its GC state, the partition's data cannot be trusted.
            cx.losses.note_lost(partition);
            cx.gc.set_unreadable(partition, true);
        }
    }
}

/// Writes the join marker if this node is in a live ring version, but not in the oldest. After a restart, the marker
/// tells GC state that was learned in this membership from that of an earlier one.
pub fn mark_joined(view: &View, cx: &mut Context) {
    if view.oldest().my_member().is_some() {
        return;
    }
    let Some(first) = view.live().iter().find(|version| version.my_member().is_some()) else {
        return;
    };
    let stay = Stay { id: view.me, joined: first.tag().number };
    let before = cx.gc.joined(view.me);
    // `is_first` stays true until this node ID joins a second time. After that, its disk may hold state from before.
    let is_first = before.is_none_or(|before| before.is_first && before.stay == stay);
    let joined = Joined { stay, is_first };
    if before != Some(joined) {
        cx.gc.set_joined(joined);
        let key = [ROUNDS_PREFIX, JOINED].concat().into();
        cx.store.put_meta(key, Some(joined.encode()), &mut cx.env);
    }
}

/// The changes that store `state` and delete the past cuts that it no longer refers to.
pub fn state_changes(partition: Partition, state: &Rounds, cx: &Context) -> Vec<Change> {
    let (space, key) = (Space::Meta, partition_key(ROUNDS_PREFIX, partition));
    let state_change = Change { space, key, value: Some(state.encode()) };
    let before = cx.gc.state(partition);
    let forgotten = before.remembered().filter(|round| state.remembered().all(|it| it != *round));
    let forgotten = forgotten.map(|round| past_change(partition, round, None));
    std::iter::once(state_change).chain(forgotten).collect()
}

/// The change that stores or deletes the ghosts of a round's cut.
pub fn past_change(partition: Partition, round: RoundNumber, cut: Option<&PastCut>) -> Change {
    Change { space: Space::Meta, key: past_key(partition, round), value: cut.map(PastCut::stored) }
}

pub fn past_key(partition: Partition, round: RoundNumber) -> Bytes {
    let mut out = BytesMut::from(&partition_key(CUTS_PREFIX, partition)[..]);
    out.put_u64(round.0);
    out.freeze()
}

/// The key prefix of a partition's records, or of its hints for a target.
pub fn data_prefix(partition: Partition, hint_for: Option<&NodeName>) -> Bytes {
    let mut prefix = BytesMut::new();
    if let Some(target) = hint_for {
        put_hint_prefix(&mut prefix, target);
    }
    prefix.put_u16(partition.0);
    prefix.freeze()
}

pub fn commit(partition: Partition, changes: Vec<Change>, step: Durable, cx: &mut Context) {
    cx.store.commit(changes, Waiter::Gc(partition, Box::new(step)), &mut cx.env);
}

/// Sends a late replica what a round collected. After a failed read, the replica asks again.
pub fn on_past_cut_read(
    read: PastRead,
    result: Result<Option<Bytes>, ReadFailed>,
    cx: &mut Context,
) {
    let Ok(stored) = result else { return };
    let cut = stored.and_then(|stored| PastCut::from_stored(stored).ok());
    let missed = cut.map_or(Missed::Unknown, |cut| Missed::Cut(read.round, cut));
    cx.send_gc(read.to, read.partition, RoundMessage::WasCut { after: read.after, missed });
}
