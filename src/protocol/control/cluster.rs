//! The membership log: the initial members, and every admission since.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use coterie_base::{ClusterId, NodeId, NodeName, SmallMap, SmallSet};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::absences::{Absences, Departure};
use super::interface::{ControlError, Identity};
use super::wire::admission::{ADMISSIONS_PAGE, Admission, NOBODY};
use super::wire::encoding::{put, whole};
use super::wire::messages::{Bootstrapped, Push};
use super::wire::note::Note;
use crate::codec::Write;
use crate::model::majority;
use crate::ring::Placement;
use crate::step::Change;

/// Where the cluster's name and bootstrap record are stored.
pub(crate) const BOOTSTRAPPED_KEY: &[u8] = b"control/founded";
/// The entries of a long log that a push carries. A peer that is further behind asks for pages.
const PUSHED_ENTRIES: usize = 16;

/// A bootstrapped cluster.
#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    pub(crate) id: ClusterId,
    /// The first placement version.
    pub(crate) first: Arc<Placement>,
    /// The current node ID of each name.
    pub(crate) ids: BTreeMap<NodeName, NodeId>,
    /// Names that were removed and have not joined again.
    pub(crate) removed: SmallSet<NodeName>,
    pub(crate) record: Bootstrapped,
    /// In order of number, from 1.
    pub(crate) admissions: Vec<Admission>,
    /// Node IDs that were replaced or removed, and by which admission.
    pub(crate) fenced: SmallMap<NodeId, Admission>,
    pub(crate) absences: Absences,
    /// Computed when it is first needed after an admission, because that reads the whole log.
    digest: OnceLock<u64>,
}

/// A node ID's role in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It is the current ID of its name and votes on admissions. It need not hold data.
    Voter,
    /// Its name has no node ID.
    Guest,
    /// Its name has this other ID, which it wants to replace.
    Claimant(NodeId),
    /// It was permanently replaced or removed.
    Fenced(Admission),
}

impl Cluster {
    /// Validates a bootstrap record: it needs a placement, and a distinct node ID for each member.
    pub(crate) fn read(record: Bootstrapped, cluster_name: &str) -> Option<Self> {
        let placement = Placement::decode(&record.placement).ok()?;
        let sorted = record.ids.is_sorted_by(|a, b| a.0 < b.0);
        let names = record.ids.iter().map(|(name, _)| name);
        let distinct = record.ids.iter().map(|(_, id)| id).collect::<SmallSet<_>>().len();
        let complete = names.eq(placement.members.iter().map(|member| &member.name));
        if !sorted || !complete || distinct != record.ids.len() || placement.tag.number != 1 {
            return None;
        }
        let id = placement.cluster_id(cluster_name);
        Some(Self {
            id,
            first: Arc::new(placement),
            ids: record.ids.iter().cloned().collect(),
            removed: SmallSet::new(),
            admissions: Vec::new(),
            fenced: SmallMap::new(),
            absences: Absences::new(record.ids.len()),
            digest: OnceLock::new(),
            record,
        })
    }

    pub(crate) fn to_stored(&self, cluster_name: &str) -> Change {
        put(BOOTSTRAPPED_KEY, |out| {
            out.bytes(cluster_name.as_bytes());
            self.record.encode(out);
        })
    }

    /// Decodes the cluster name and the record that [`Self::to_stored`] wrote.
    pub(crate) fn decode_stored(value: &Bytes) -> Option<(String, Bootstrapped)> {
        whole(value, |r| Ok((r.text()?, Bootstrapped::decode(r)?)))
    }

    /// The message that carries the bootstrap record and the log.
    pub(crate) fn to_push(&self) -> Push {
        Push { bootstrapped: Some(self.record.clone()), ..self.log_to_push() }
    }

    /// The message that carries the log, or the end of a long one.
    pub(crate) fn log_to_push(&self) -> Push {
        let length = self.admissions.len();
        let first = if length > ADMISSIONS_PAGE { length - PUSHED_ENTRIES } else { 0 };
        Push { admissions: Some(self.admissions[first..].to_vec()), ..Push::default() }
    }

    /// A hash of the members and of the log, which nodes compare.
    pub(crate) fn digest(&self) -> u64 {
        *self.digest.get_or_init(|| {
            let mut bytes = self.id.0.to_le_bytes().to_vec();
            for (name, id) in &self.ids {
                bytes.extend_from_slice(name.as_str().as_bytes());
                bytes.extend_from_slice(&id.0.to_le_bytes());
            }
            // The current members do not determine the history.
            self.admissions.iter().for_each(|admission| admission.encode(&mut bytes));
            xxh3_64(&bytes)
        })
    }

    /// Checks that a data directory was not replaced and does not belong to another name.
    pub(crate) fn check_owner(
        &self,
        Identity { name, id, .. }: &Identity,
    ) -> Result<(), ControlError> {
        if let Some(admission) = self.fenced.get(id).filter(|admission| !admission.removes()) {
            return Err(ControlError::Fenced(why_fenced(admission)));
        }
        let Some(other) = self.other_name(*id, name) else { return Ok(()) };
        Err(ControlError::OtherNode { name: name.clone(), why: format!("it belongs to {other}") })
    }

    /// Whether a node ID is not fenced, and its name has no other ID.
    pub(crate) fn is_current(&self, name: &NodeName, id: NodeId) -> bool {
        self.ids.get(name).is_none_or(|it| *it == id) && !self.fenced.contains_key(&id)
    }

    /// Whether a name is admitted, or may return because it was dead when it was removed. A
    /// decommissioned name is neither.
    pub(crate) fn expects(&self, name: &NodeName) -> bool {
        self.ids.contains_key(name) || self.absences.seat(name).is_some()
    }

    pub(crate) fn is_voter(&self, id: NodeId) -> bool {
        self.ids.values().any(|voter| *voter == id)
    }

    /// The name that has this node ID, if it is not `name`.
    pub(crate) fn other_name(&self, id: NodeId, name: &NodeName) -> Option<&NodeName> {
        self.ids.iter().find(|(other, it)| **it == id && *other != name).map(|(other, _)| other)
    }

    /// A hash of the cluster ID and the random node IDs of the initial members. It never changes,
    /// and it differs between clusters that were bootstrapped from the same configuration.
    pub(crate) fn fingerprint(&self) -> u128 {
        let ids = self.record.ids.iter().map(|(_, id)| id.0);
        let bytes: Vec<u8> = ids.chain([self.id.0]).flat_map(u128::to_le_bytes).collect();
        xxh3_128(&bytes)
    }

    /// Whether a disk may have been lost since the node ID `old` was fenced. The log does not record
    /// whether a loss was accepted, so every replacement and every forced removal counts.
    pub(crate) fn has_replaced_id_since(&self, old: NodeId) -> bool {
        let Some(since) = self.fenced.get(&old) else { return true };
        let is_loss = |it: &Admission| !it.removes() || Departure::of(it) == Departure::Forced;
        self.fenced.values().any(|it| it.number > since.number && is_loss(it))
    }

    /// The number of the next admission.
    pub(crate) fn next_number(&self) -> u64 {
        self.admissions.len() as u64 + 1
    }

    /// Whether an admission can be appended. It must name the current ID as its predecessor, reuse
    /// no ID, and leave at least one member.
    pub(crate) fn follows(&self, admission: &Admission) -> bool {
        // A fenced ID never returns, or its outdated disk would count toward quorums again.
        let fresh = !self.fenced.contains_key(&admission.id) && !self.is_voter(admission.id);
        let present = self.ids.get(&admission.name).copied().unwrap_or(NOBODY);
        let leaves_a_member = !admission.removes() || self.ids.len() > 1;
        let names_no_id = admission.removes() && admission.enters();
        (fresh || admission.reaffirms())
            && leaves_a_member
            && !names_no_id
            && admission.number == self.next_number()
            && self.absences.allows(admission)
            && present == admission.predecessor
    }

    /// Appends an admission, and fences the ID that it replaces or removes. Returns false if it does not follow.
    pub(crate) fn admit(&mut self, admission: Admission) -> bool {
        let follows = self.follows(&admission);
        if follows {
            if admission.removes() {
                self.ids.remove(&admission.name);
                self.removed.insert(admission.name.clone());
            } else {
                self.ids.insert(admission.name.clone(), admission.id);
                self.removed.remove(&admission.name);
            }
            if !admission.enters() && !admission.reaffirms() {
                self.fenced.insert(admission.predecessor, admission.clone());
            }
            self.absences.apply(&admission, self.ids.len());
            self.digest.take();
            self.admissions.push(admission);
        }
        follows
    }

    /// The role of a node with this name and ID.
    pub(crate) fn standing(&self, name: &NodeName, id: NodeId) -> Standing {
        if let Some(admission) = self.fenced.get(&id) {
            return Standing::Fenced(admission.clone());
        }
        match self.ids.get(name) {
            Some(present) if *present == id => Standing::Voter,
            Some(present) => Standing::Claimant(*present),
            None => Standing::Guest,
        }
    }

    pub(crate) fn majority(&self) -> usize {
        majority(self.ids.len())
    }
}

/// The explanation for a node that was replaced or removed.
pub(crate) fn why_fenced(admission: &Admission) -> String {
    let Admission { number, name, id, predecessor, .. } = admission;
    if admission.removes() {
        let then = match admission.note {
            Some(Note::Forced(_) | Note::Healed { .. }) => "joins as a new member",
            Some(Note::HandedOff | Note::Policy(_) | Note::Out(_)) | None => "restarts empty",
        };
        return format!(
            "node ID {predecessor} of {name} was removed from the cluster (membership change \
             {number}) and is permanently fenced: the node quarantines its data and {then}"
        );
    }
    format!(
        "node ID {predecessor} of {name} was replaced by {id} (membership change {number}) and \
         is permanently fenced: move its data directory away, and start {name} with the \
         directory of {id} or an empty one"
    )
}
