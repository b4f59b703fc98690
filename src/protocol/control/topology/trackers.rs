//! What other members have published of how far they have come.

use crate::base::collections::SmallMap;
use crate::base::types::{NodeId, NodeName};
use crate::protocol::control::wire::messages::Trackers;
use crate::protocol::ring::placement::MEMBERS_MAX;

/// By name: the newest trackers of the node ID that it had when they were heard.
#[derive(Clone, Debug, Default)]
pub(super) struct Heard(SmallMap<NodeName, Trackers>);

impl Heard {
    /// Takes trackers of the present node ID of their name; says whether they are news. Those of a node ID
    /// replace any of another; of one node ID, the later count.
    pub(super) fn hear(&mut self, theirs: &Trackers) -> bool {
        let known = self.0.get(&theirs.name);
        let news = known.is_none_or(|known| known.id != theirs.id || known.count < theirs.count);
        let room = known.is_some() || self.0.len() < MEMBERS_MAX;
        if news && room {
            self.0.insert(theirs.name.clone(), theirs.clone());
        }
        news && room
    }

    /// The name has another node ID from now on, or none: it starts anew.
    pub(super) fn forget(&mut self, name: &NodeName) {
        self.0.remove(name);
    }

    /// What this node ID of a name has published.
    pub(super) fn of(&self, name: &NodeName, id: NodeId) -> Option<&Trackers> {
        self.0.get(name).filter(|trackers| trackers.id == id)
    }

    /// In order of name.
    pub(super) fn all(&self) -> impl Iterator<Item = &Trackers> {
        self.0.values()
    }
}
