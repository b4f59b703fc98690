//! What a stopped node knew of its cluster, decoded from its stored control entries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{ClusterId, CommitNumber, NodeId, NodeName, SmallMap};

use super::admission::paxos::ADMISSION_PREFIX;
use super::cluster::{BOOTSTRAPPED_KEY, Cluster};
use super::recovery::marks::{MARK_PREFIX, Marks};
use super::topology::state::StoredRing;
use super::wire::admission::Admission;
use super::wire::encoding::whole;
use super::wire::note::Note;
use crate::ring::Placement;
use crate::step::Change;

/// A cluster as one data directory describes it.
#[derive(Clone, Debug)]
pub struct StoredCluster {
    pub name: String,
    pub id: ClusterId,
    /// Tells apart clusters that were bootstrapped from the same configuration.
    pub fingerprint: u128,
    pub partitions: u16,
    /// The length of the membership log.
    pub admissions: usize,
    /// The current node ID of each member.
    pub ids: BTreeMap<NodeName, NodeId>,
    /// Node IDs that were replaced or removed.
    pub fenced: BTreeSet<NodeId>,
    /// The live placement versions, oldest first. Empty if they are unreadable.
    pub versions: Vec<Arc<Placement>>,
    /// The number of the newest version that this node had started to read from, or 0. No older
    /// version retires before every member has.
    pub read_version: u32,
    /// The highest commit that this node had heard of from each member.
    pub commits: SmallMap<NodeId, CommitNumber>,
}

impl StoredCluster {
    /// Decodes the entries under [`META_PREFIX`](super::persistence::META_PREFIX), skipping damaged
    /// ones. Returns `None` without a bootstrap record. `node` is the directory's owner. Without it, the stored
    /// progress through ring changes is ignored, and `read_version` is 0.
    pub fn read(entries: &[(Bytes, Bytes)], node: Option<&(NodeId, NodeName)>) -> Option<Self> {
        let (_, bootstrapped) = entries.iter().find(|(key, _)| key == BOOTSTRAPPED_KEY)?;
        let (name, record) = Cluster::decode_stored(bootstrapped)?;
        let mut cluster = Cluster::read(record, &name)?;
        let (mut ring, mut marks) = (StoredRing::default(), Marks::default());
        for (key, value) in entries {
            if key.starts_with(ADMISSION_PREFIX) {
                if let Some(admission) = whole(value, Admission::decode) {
                    cluster.admit(admission);
                }
            } else if key.starts_with(MARK_PREFIX) {
                marks.restore(key, value);
            } else {
                ring.read(key, value);
            }
        }
        let nobody = (NodeId(0), cluster.first.members[0].name.clone());
        let (id, node) = node.unwrap_or(&nobody);
        let (versions, read_version) = ring.live(&cluster, node, *id).unwrap_or_default();
        Some(Self {
            name,
            id: cluster.id,
            fingerprint: cluster.fingerprint(),
            partitions: cluster.first.partitions,
            admissions: cluster.admissions.len(),
            fenced: cluster.fenced.keys().copied().collect(),
            versions,
            read_version,
            commits: cluster.ids.values().map(|&id| (id, marks.of(id).number)).collect(),
            ids: cluster.ids,
        })
    }
}

/// An entry of the membership log with which healing replaces a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealingStep {
    Out,
    Removed,
}

/// The number, member and step of the entry that a change stores, for the simulator's checkers.
pub fn healing_step(change: &Change) -> Option<(u64, NodeName, HealingStep)> {
    let value = change.value.as_ref().filter(|_| change.key.starts_with(ADMISSION_PREFIX))?;
    let Admission { number, name, note, .. } = whole(value, Admission::decode)?;
    match note? {
        Note::Out(_) => Some((number, name, HealingStep::Out)),
        Note::Healed { .. } => Some((number, name, HealingStep::Removed)),
        Note::Policy(_) | Note::Forced(_) | Note::HandedOff => None,
    }
}
