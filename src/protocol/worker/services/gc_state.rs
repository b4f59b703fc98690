//! The part of the tombstone GC state that other components read.
//!
//! Every copy of a record carries the lowest GC round that it was formed from (see
//! [`crate::model::rounds`]). This state supplies those numbers, and the floors below which a
//! copy is refused.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};
use coterie_base::{NodeId, Partition, RoundNumber};
use rustc_hash::FxHashMap;

use crate::codec::{DecodeError, Reader, Write};
use crate::model::rounds::{Rounds, Stay};
use crate::wire::Reached;

/// Metadata keys that hold a partition's GC state: `prefix ‖ partition`.
pub const ROUNDS_PREFIX: &[u8] = b"rounds/";

/// The GC state of this worker's partitions.
#[derive(Debug, Default)]
pub struct GcState {
    rounds: FxHashMap<Partition, Rounds>,
    /// Partitions that missed a round and are catching up. Only `CatchUp` changes this set.
    late: BTreeSet<Partition>,
    /// The late partitions whose marker says that they are being quarantined.
    quarantined: BTreeSet<Partition>,
    /// Quarantines that a restart interrupted, each with the round that was missed.
    interrupted: BTreeMap<Partition, RoundNumber>,
    /// Rounds that are being drained. Anything older is already refused. Only `Drains` changes this.
    draining: BTreeMap<Partition, RoundNumber>,
    /// Partitions whose stored state could not be decoded at startup.
    unreadable: BTreeSet<Partition>,
    /// `None` for an initial member or a replacement node.
    joined: Option<Joined>,
}

/// How this node joined the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Joined {
    /// Identifies this membership: the node ID, and the placement version in which it joined.
    pub stay: Stay,
    /// False if it had also joined with an earlier ring version, so that old data may remain.
    pub is_first: bool,
}

impl GcState {
    /// The round of the local replica: the last one that it opened or learned of. A late replica
    /// may have opened a different round of that number, so it reports its last closed round.
    pub fn own_round(&self, partition: Partition) -> RoundNumber {
        self.round(partition, |it| if self.is_late(partition) { it.closed } else { it.number })
    }

    /// The round of the stored hints: the last one drained, or the replica's round if it has never
    /// opened one.
    pub fn hint_round(&self, partition: Partition) -> RoundNumber {
        self.round(partition, |rounds| {
            if self.is_late(partition) {
                rounds.closed
            } else if rounds.never_opened() {
                rounds.number
            } else {
                rounds.drained
            }
        })
    }

    /// The lowest round of a record or hint that is read now.
    pub fn read_round(&self, partition: Partition, hint: bool) -> RoundNumber {
        if hint { self.hint_round(partition) } else { self.own_round(partition) }
    }

    /// The lowest round that the local replica merges.
    pub fn closed(&self, partition: Partition) -> RoundNumber {
        self.round(partition, |rounds| rounds.closed)
    }

    /// The lowest round that a key merges while it is being rebuilt.
    pub fn rebuild_floor(&self, partition: Partition) -> RoundNumber {
        self.round(partition, Rounds::floor_of_rebuilding)
    }

    /// The lowest round that may be held outside the local replica, or shown to a client.
    pub fn drain_floor(&self, partition: Partition) -> RoundNumber {
        let draining = self.draining.get(&partition).copied().unwrap_or_default();
        self.round(partition, |rounds| rounds.drained).max(draining)
    }

    /// Sets or clears the round that is being drained.
    pub fn set_draining(&mut self, partition: Partition, round: Option<RoundNumber>) {
        match round {
            Some(round) => self.draining.insert(partition, round),
            None => self.draining.remove(&partition),
        };
    }

    /// Whether the local replica missed a round. It accepts nothing until it has caught up.
    pub fn is_late(&self, partition: Partition) -> bool {
        self.late.contains(&partition)
    }

    pub fn late(&self) -> impl Iterator<Item = Partition> {
        self.late.iter().copied()
    }

    pub fn set_late(&mut self, partition: Partition, is_late: bool) {
        if is_late {
            self.late.insert(partition);
        } else {
            self.late.remove(&partition);
            self.quarantined.remove(&partition);
        }
    }

    pub fn is_quarantined(&self, partition: Partition) -> bool {
        self.quarantined.contains(&partition)
    }

    pub fn set_quarantined(&mut self, partition: Partition) {
        self.quarantined.insert(partition);
    }

    /// Records, at startup, that a partition was being quarantined for missing round `closed`.
    pub fn mark_late(&mut self, partition: Partition, closed: RoundNumber) {
        if closed > self.closed(partition) {
            self.interrupted.insert(partition, closed);
            self.set_quarantined(partition);
        }
    }

    /// Takes what [`Self::mark_late`] recorded.
    pub fn take_marked_late(&mut self) -> BTreeMap<Partition, RoundNumber> {
        std::mem::take(&mut self.interrupted)
    }

    /// A partition's state, if it has one.
    pub fn get(&self, partition: Partition) -> Option<&Rounds> {
        self.rounds.get(&partition)
    }

    /// A copy of a partition's state, or the initial state.
    pub fn state(&self, partition: Partition) -> Rounds {
        self.get(partition).cloned().unwrap_or_default()
    }

    pub fn set(&mut self, partition: Partition, state: Rounds) {
        self.rounds.insert(partition, state);
    }

    /// The summary of a partition's state that is sent to peers.
    pub fn reached(&self, partition: Partition) -> Reached {
        let Rounds { number, closed, id, .. } = self.state(partition);
        Reached { number, closed, id }
    }

    /// Whether this node has ever opened a round of the partition.
    pub fn has_opened(&self, partition: Partition) -> bool {
        self.get(partition).is_some_and(|rounds| !rounds.never_opened())
    }

    /// The partitions that still keep a cut, in order.
    pub fn partitions_with_cut(&self) -> BTreeSet<Partition> {
        let with_cut = self.rounds.iter().filter(|(_, rounds)| rounds.cut.is_some());
        with_cut.map(|(partition, _)| *partition).collect()
    }

    pub fn is_unreadable(&self, partition: Partition) -> bool {
        self.unreadable.contains(&partition)
    }

    pub fn set_unreadable(&mut self, partition: Partition, is_unreadable: bool) {
        if is_unreadable {
            self.unreadable.insert(partition);
        } else {
            self.unreadable.remove(&partition);
        }
    }

    /// How this node joined under the node ID `me`.
    pub fn joined(&self, me: NodeId) -> Option<Joined> {
        self.joined.filter(|joined| joined.stay.id == me)
    }

    pub fn set_joined(&mut self, joined: Joined) {
        self.joined = Some(joined);
    }

    fn round(&self, partition: Partition, of: impl FnOnce(&Rounds) -> RoundNumber) -> RoundNumber {
        self.get(partition).map_or_else(RoundNumber::default, of)
    }
}

impl Joined {
    pub fn encode(self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u128_le(self.stay.id.0);
        out.bool(self.is_first);
        out.varint(self.stay.joined.into());
        out.freeze()
    }

    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader::new(bytes);
        let (id, is_first) = (NodeId(r.u128()?), r.bool()?);
        let joined = u32::try_from(r.varint()?).map_err(|_| DecodeError::Malformed("joined"))?;
        r.end()?;
        Ok(Self { stay: Stay { id, joined }, is_first })
    }
}
