//! Going on as another disk: an emptied disk, or one that found that it had forgotten something, begins with a new id.
//!
//! A forgetful disk changes its id in this order, each step durable before the next: markers and the
//! new id in one batch; then, at the next start and before anything else, the folder's identity; then
//! it asks for its name's place (see [`super::claim`]). A crash in between leaves the old id unused, or is made good at the next
//! start.

use bytes::Bytes;
use rand::RngExt;

use super::Level;
use super::founding::{Cluster, FOUNDED_KEY, whole};
use super::settle::put;
use super::state::{Control, Pending};
use super::wire::{Founded, put_u64};
use crate::protocol::codec::{DecodeError, Reader};
use crate::protocol::lost;
use crate::protocol::step::Change;
use crate::types::{NodeId, Wall};

/// Where it is stored which disk a folder goes on as, and since when.
pub(super) const ANEW_KEY: &[u8] = b"control/anew";

/// A disk that goes on, or begins, with nothing that counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Anew {
    pub(super) id: NodeId,
    /// The disk that the name was, as far as was known then.
    pub(super) before: NodeId,
    pub(super) since: Wall,
    /// Something is left on it of what it held before.
    pub(super) has_past: bool,
}

impl Anew {
    fn encode(&self) -> Vec<u8> {
        let mut out = self.id.0.to_le_bytes().to_vec();
        out.extend_from_slice(&self.before.0.to_le_bytes());
        put_u64(&mut out, self.since.0);
        out.push(self.has_past.into());
        out
    }

    pub(super) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let (id, before) = (NodeId(r.u128()?), NodeId(r.u128()?));
        Ok(Self { id, before, since: Wall(r.u64()?), has_past: r.bool()? })
    }
}

/// What must be durable, in one batch, before the id of an empty or forgetful disk is used.
pub(super) fn begin_anew(anew: &Anew, partitions: u16) -> impl Iterator<Item = Change> {
    lost::mark_all(partitions).chain([put(ANEW_KEY, anew.encode())])
}

/// The changes, to be made durable in one batch, by which the disk `before` becomes the disk `id` that
/// has forgotten everything; `durable` is what it holds of the cluster, and `has_past` whether it holds
/// anything at all. `partitions` is for a disk that knows no cluster.
#[must_use]
pub fn forget(
    durable: &[(Bytes, Bytes)],
    has_past: bool,
    before: NodeId,
    id: NodeId,
    partitions: u16,
    since: Wall,
) -> Vec<Change> {
    let founded = durable.iter().find(|(key, _)| key == FOUNDED_KEY);
    let founded =
        founded.and_then(|(_, value)| whole(value, |r| Ok((r.text()?, Founded::decode(r)?))));
    let cluster = founded.and_then(|(name, record)| Cluster::read(record, &name));
    let partitions = cluster.map_or(partitions, |cluster| cluster.first.partitions);
    let anew = Anew { id, before, since, has_past };
    begin_anew(&anew, partitions).collect()
}

/// The disk that a folder goes on as, by what is durable in it; none if it is what it always was.
#[must_use]
pub fn goes_on_as(durable: &[(Bytes, Bytes)]) -> Option<NodeId> {
    let (_, value) = durable.iter().find(|(key, _)| key == ANEW_KEY)?;
    whole(value, Anew::decode).map(|anew| anew.id)
}

impl Control {
    /// Whether something is left here of a member that was removed.
    pub(super) fn is_outlived(&self) -> bool {
        let removed = |cluster: &Cluster| cluster.removed.contains(&self.identity.name);
        self.has_past() && self.founding.cluster().is_some_and(removed)
    }

    /// Whether something may be left on this disk of what it held under another id.
    pub(super) fn has_past(&self) -> bool {
        self.claims.anew.as_ref().is_some_and(|anew| anew.has_past)
    }

    /// This disk has forgotten something: it goes on as another one.
    pub(super) fn forget(&mut self, sentence: String) {
        let id = NodeId(self.rng.random());
        self.claims.forgetting = true;
        let partitions = self.placement().map_or(self.config.partitions, |p| p.partitions);
        let (before, since) = (self.identity.id, self.now.wall);
        let anew = Anew { id, before, since, has_past: true };
        let changes = begin_anew(&anew, partitions).collect();
        let why = format!(
            "{sentence}; it gets the new node ID {id} and is rebuilt from the other replicas"
        );
        self.log(Level::Warn, why.clone());
        self.write(changes, Pending::Forgotten(why));
    }

    /// Since when this disk has been rebuilt, and the one that it replaces.
    #[must_use]
    pub fn began_anew(&self) -> Option<(Wall, NodeId)> {
        self.claims.anew.as_ref().map(|anew| (anew.since, anew.before))
    }
}
