//! The trackers that the other members have published: their progress through ring changes.

use coterie_base::{NodeId, NodeName, SmallMap};

use crate::control::wire::messages::Trackers;
use crate::ring::MEMBERS_MAX;

/// The newest trackers of each name, from the node ID that it had when they arrived.
#[derive(Clone, Debug, Default)]
pub(super) struct Heard(SmallMap<NodeName, Trackers>);

impl Heard {
    /// Stores the trackers of a name's current node ID, unless later ones are known. Returns whether it did.
    pub(super) fn hear(&mut self, theirs: &Trackers) -> bool {
        let known = self.0.get(&theirs.name);
        let news = known.is_none_or(|known| known.id != theirs.id || known.count < theirs.count);
        let room = known.is_some() || self.0.len() < MEMBERS_MAX;
        if news && room {
            self.0.insert(theirs.name.clone(), theirs.clone());
        }
        news && room
    }

    /// Call it when the name gets another node ID, or is removed.
    pub(super) fn forget(&mut self, name: &NodeName) {
        self.0.remove(name);
    }

    pub(super) fn of(&self, name: &NodeName, id: NodeId) -> Option<&Trackers> {
        self.0.get(name).filter(|trackers| trackers.id == id)
    }

    /// In order of name.
    pub(super) fn all(&self) -> impl Iterator<Item = &Trackers> {
        self.0.values()
    }
}
