//! The members that can tell whether this disk was rolled back.
//!
//! A peer that was away remembers no later commit than an old copy of the disk has, so its
//! attestation proves nothing. A confirmed node therefore stores its *witnesses*: the members that
//! hear of its commits. After a start, one of them must answer.
//!
//! A member becomes a witness at once. It ceases to be one only while the rest are a majority, because
//! a node without a majority cannot tell with whom it will commit next.
//!
//! Release 0.1.5 ignores the entry, and does not update it.

use coterie_base::{Generation, Mono, NodeId, NodeName, SmallMap, SmallSet};

use super::marks::Marks;
use crate::codec::{DecodeError, Reader};
use crate::control::cluster::Cluster;
use crate::control::connections::peers::Peers;
use crate::control::env::{Env, Timer};
use crate::control::wire::encoding::{decode_list, encode_list, put, put_u64};
use crate::step::Change;

pub(crate) const WITNESSES_KEY: &[u8] = b"control/witnesses";
/// A witness is dropped after this long. Nodes that fail together thus remain each other's witnesses.
const AWAY_MICROS: u64 = 1_000_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Witnesses {
    /// The node ID and the process that stored them.
    of: (NodeId, Generation),
    /// Each with the time since which it has been away.
    members: SmallMap<NodeId, Option<Mono>>,
    /// The members that were witnesses of an earlier process, and have not answered a confirmed one since.
    skipped: SmallSet<NodeId>,
}

impl Witnesses {
    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let of = (NodeId(r.u128()?), Generation(r.u64()?));
        let members = decode_list(r, 16, |r| Ok((NodeId(r.u128()?), None)))?;
        let skipped = decode_list(r, 16, |r| Ok(NodeId(r.u128()?)))?;
        Ok(Self {
            of,
            members: members.into_iter().collect(),
            skipped: skipped.into_iter().collect(),
        })
    }

    /// Whether they are those of this node ID's last confirmed process.
    pub(crate) fn are_of(&self, id: NodeId, confirmed: Option<Generation>) -> bool {
        self.of.0 == id && Some(self.of.1) == confirmed
    }

    pub(crate) fn contains(&self, id: NodeId) -> bool {
        self.members.contains_key(&id)
    }

    /// Whether this disk has served without the answer of this witness, and still lacks it.
    pub(crate) fn was_skipped(&self, id: NodeId) -> bool {
        self.skipped.contains(&id)
    }

    /// The witnesses that are still members, unless one of them has answered. One that has lost
    /// commits answers under its new node ID, provided that it still remembers this disk.
    pub(crate) fn awaited(&self, cluster: &Cluster, peers: &Peers, marks: &Marks) -> Vec<NodeName> {
        let members = cluster.ids.iter().filter(|(_, id)| self.contains(**id));
        let has_successor = |name| peers.named(name).any(|(id, _)| marks.is_attested_by(id));
        if self.members.keys().any(|id| marks.has_answered(*id))
            || members.clone().any(|(name, _)| has_successor(name))
        {
            return Vec::new();
        }
        members.map(|(name, _)| name.clone()).collect()
    }

    /// Updates the witnesses of a confirmed process. Returns what must be stored, if that has changed.
    pub(crate) fn update(
        stored: &mut Option<Self>,
        env: &mut Env,
        cluster: &Cluster,
        peers: &Peers,
        marks: &Marks,
    ) -> Option<Change> {
        let is_listening = |id| marks.has_answered(id) && peers.is_reachable(id);
        let of = (env.identity.id, env.identity.generation);
        let before = stored.take();
        let others = || cluster.ids.values().copied().filter(|id| *id != of.0);
        let has_majority =
            1 + others().filter(|id| is_listening(*id)).count() >= cluster.majority();
        // In a shutdown of all nodes, the slowest would otherwise lose its witnesses.
        let may_drop = has_majority && !env.conditions().draining;
        let mut members = SmallMap::new();
        for id in others() {
            if is_listening(id) {
                members.insert(id, None);
            } else if let Some(away) = before.as_ref().and_then(|it| it.members.get(&id)) {
                let since = away.unwrap_or_else(|| {
                    env.arm(AWAY_MICROS, Timer::Reconcile);
                    env.now.mono
                });
                if !may_drop || env.is_within(since, AWAY_MICROS) {
                    members.insert(id, Some(since));
                }
            }
        }
        let is_skipped = |id: &NodeId| {
            !marks.has_answered(*id)
                && before.as_ref().is_some_and(|it| it.contains(*id) || it.was_skipped(*id))
        };
        let skipped: SmallSet<NodeId> = others().filter(is_skipped).collect();
        let is_stored = before.is_some_and(|it| {
            it.of == of && it.members.keys().eq(members.keys()) && it.skipped == skipped
        });
        let witnesses = stored.insert(Self { of, members, skipped });
        (!is_stored).then(|| witnesses.to_stored())
    }

    fn to_stored(&self) -> Change {
        let (id, generation) = self.of;
        let members: Vec<NodeId> = self.members.keys().copied().collect();
        let skipped: Vec<NodeId> = self.skipped.iter().copied().collect();
        put(WITNESSES_KEY, |out| {
            out.extend_from_slice(&id.0.to_le_bytes());
            put_u64(out, generation.0);
            for ids in [&members, &skipped] {
                encode_list(ids, out, |id, out| out.extend_from_slice(&id.0.to_le_bytes()));
            }
        })
    }
}
