//! Ring changes, and the oracle's record of their progress.

use std::collections::BTreeSet;
use std::sync::Arc;

use coterie_base::{NodeId, NodeName, SmallMap, SmallSet};
use coterie_protocol::ring::{Change, Member as Named, Placement};
use coterie_protocol::wire::PlacementTag;

use super::tally::FaultKind;

/// A change that someone asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Move {
    Join(usize),
    Leave(usize),
    /// The node is dead for good, and its disk with it.
    Remove(usize),
    /// A member is to have another share.
    Reweigh(usize, u32),
    /// A member is to be in another zone.
    Rezone(usize, u8),
    /// N is to be another.
    Resize(u8),
}

impl Move {
    /// Whom it concerns; none: all.
    pub(crate) fn node(self) -> Option<usize> {
        match self {
            Self::Join(at)
            | Self::Leave(at)
            | Self::Remove(at)
            | Self::Reweigh(at, _)
            | Self::Rezone(at, _) => Some(at),
            Self::Resize(_) => None,
        }
    }

    /// What it asks of the ring, where the name is that of the node whom it concerns.
    pub(crate) fn change(self, name: Option<NodeName>) -> Change {
        let names = || name.iter().cloned();
        let joins = |name| Named { name, zone: String::new(), weight: 1 };
        let none = Change::default();
        match self {
            Self::Join(_) => Change { joins: names().map(joins).collect(), ..none },
            Self::Leave(_) | Self::Remove(_) => Change { leaves: names().collect(), ..none },
            Self::Reweigh(_, weight) => {
                Change { reweighed: names().map(|name| (name, weight)).collect(), ..none }
            }
            Self::Rezone(_, zone) => {
                let zone = format!("zone-{zone}");
                Change { rezoned: names().map(|name| (name, zone.clone())).collect(), ..none }
            }
            Self::Resize(replicas) => Change { replicas: Some(replicas), ..none },
        }
    }

    /// What it counts as, once it is begun.
    pub(crate) fn kind(self) -> FaultKind {
        match self {
            Self::Join(_) => FaultKind::Join,
            Self::Leave(_) => FaultKind::Leave,
            Self::Remove(_) => FaultKind::Remove,
            Self::Reweigh(..) => FaultKind::Reweigh,
            Self::Rezone(..) => FaultKind::Rezone,
            Self::Resize(_) => FaultKind::Resize,
        }
    }
}

/// Where the changes of the ring are.
pub(crate) struct Ring {
    /// Versions that have not retired, oldest first.
    pub(crate) live: Vec<Arc<Placement>>,
    /// What each node has told, by number.
    pub(crate) told: Vec<Told>,
    pub(crate) removed: SmallSet<NodeName>,
    /// The same, by place.
    pub(crate) dead: SmallSet<usize>,
    /// Who has left: it would have to come back as another.
    pub(crate) left: SmallSet<NodeName>,
    pub(crate) fenced: BTreeSet<NodeId>,
    /// What processes were last told of: (oldest, read, acknowledged by all, newest).
    pub(crate) news: (u32, u32, u32, u32),
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Told {
    pub(crate) acked: u32,
    pub(crate) synced: u32,
    pub(crate) reads_ended: u32,
}

impl Ring {
    pub(crate) fn new(placement: Arc<Placement>, nodes: usize) -> Self {
        Self {
            live: vec![placement],
            told: vec![Told::default(); nodes],
            removed: SmallSet::new(),
            dead: SmallSet::new(),
            left: SmallSet::new(),
            fenced: BTreeSet::new(),
            news: (1, 1, 1, 1),
        }
    }

    pub(crate) fn live(&self) -> &[Arc<Placement>] {
        &self.live
    }

    /// Whether a node was removed by force.
    pub(crate) fn is_removed(&self, at: usize) -> bool {
        self.dead.contains(&at)
    }

    /// Whether no change is under way.
    pub(crate) fn is_still(&self) -> bool {
        self.live.len() == 1
    }

    /// Of the members of all live versions, the lowest number of what they have told.
    pub(crate) fn least(
        &self,
        names: &SmallMap<NodeName, usize>,
        what: impl Fn(&Told) -> u32,
    ) -> u32 {
        let members = self.live.iter().flat_map(|version| &version.members);
        let members = members.filter(|member| !self.removed.contains(&member.name));
        let told = members.filter_map(|member| names.get(&member.name)).map(|&at| &self.told[at]);
        told.map(what).min().unwrap_or(0)
    }

    /// The newest live version of at most this number.
    pub(crate) fn newest_to(&self, number: u32) -> PlacementTag {
        let reached = self.live.iter().take_while(|version| version.tag.number <= number);
        reached.last().unwrap_or(&self.live[0]).tag
    }
}
