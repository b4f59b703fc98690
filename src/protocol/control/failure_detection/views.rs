//! Each node's view of the members' liveness, and where those views differ. The gossip page shows the differences.
//!
//! A node's view is numbered: the number rises when what it sees changes. Nodes compare a hash
//! of all numbers, then the numbers, then send what is newer.
//!
//! A view omits the members that are alive and reachable. Its size then follows
//! the number of faults, and not that of the members.

use std::collections::BTreeSet;

use coterie_base::{ColdSort as _, Generation, InsertAll as _, Mono, NodeId, SmallMap};
use serde::{Deserialize, Serialize};

use crate::control::wire::messages::{
    MemberState, NodeView, Sight, ViewVersion, encode_version, section_hash,
};

/// Bounds the memory that peers can make this node use.
const VIEWS_MAX: usize = 1024;

/// This node's view and the last heard view of every other.
pub(crate) struct Views {
    mine: NodeView,
    /// What this node sees, including what its view omits. Sorted by ID.
    sights: Vec<Sight>,
    others: SmallMap<NodeId, HeardView>,
}

pub(crate) struct HeardView {
    pub(crate) view: NodeView,
    /// When it was last known to be its observer's present view.
    pub(crate) heard: Mono,
}

/// Members on which two nodes' views differ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// The member's name, or its id if the name is unknown.
    pub member: String,
    /// Its id.
    pub id: String,
    /// What each node says of it.
    pub says: Vec<Says>,
}

/// What one node says of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Says {
    /// The node that says it, by name, or by id if the name is unknown.
    pub node: String,
    /// Alive, suspect, down, or unknown.
    pub state: MemberState,
    /// The member's SWIM incarnation, which rises when it refutes a suspicion.
    pub incarnation: u16,
    /// Whether that node can reach the member.
    pub reachable: bool,
    /// How long ago this was last known to be what that node says.
    pub age_ms: u64,
}

impl Views {
    pub(crate) fn new(observer: NodeId, generation: Generation) -> Self {
        let version = ViewVersion { observer, generation, count: 0 };
        let mine = NodeView { version, entries: Vec::new() };
        Self { mine, sights: Vec::new(), others: SmallMap::new() }
    }

    /// Updates this node's own view.
    pub(crate) fn see(&mut self, sights: Vec<Sight>) {
        let is_listed = |it: &&Sight| it.state != MemberState::Alive || !it.reachable;
        let entries: Vec<Sight> = sights.iter().filter(is_listed).copied().collect();
        self.sights = sights;
        if self.mine.entries != entries {
            self.mine.entries = entries;
            self.mine.version.count += 1;
        }
    }

    /// Stores another node's view if it is newer, and if that node is a `known` peer.
    pub(crate) fn hear(&mut self, view: NodeView, known: bool, now: Mono) {
        let observer = view.version.observer;
        let held = self.others.get(&observer);
        let newer = held.is_none_or(|held| is_newer(view.version, held.view.version));
        let room = self.others.len() < VIEWS_MAX || held.is_some();
        if known && newer && room && observer != self.mine.version.observer {
            self.others.insert(observer, HeardView { view, heard: now });
        }
    }

    /// Notes that the stored view of `observer` is still current.
    pub(crate) fn confirm(&mut self, observer: NodeId, now: Mono) {
        if let Some(held) = self.others.get_mut(&observer) {
            held.heard = now;
        }
    }

    pub(crate) fn digest(&self) -> u64 {
        section_hash(&self.versions(), encode_version)
    }

    /// In order of observer.
    pub(crate) fn versions(&self) -> Vec<ViewVersion> {
        let mut versions: Vec<_> = self.others.values().map(|held| held.view.version).collect();
        versions.push(self.mine.version);
        versions.cold_sort_by_key(|version| version.observer);
        versions
    }

    /// Views that are newer here than by `versions`.
    pub(crate) fn newer_than(&self, versions: &[ViewVersion]) -> Vec<NodeView> {
        let all = self.others.values().map(|held| &held.view).chain([&self.mine]);
        all.filter(|view| is_news(view.version, versions)).cloned().collect()
    }

    /// Whether `versions` names a view that is newer than ours, or that we lack.
    pub(crate) fn lacks(&self, versions: &[ViewVersion]) -> bool {
        let mine = self.versions();
        versions.iter().any(|&theirs| is_news(theirs, &mine))
    }

    /// The highest epoch that anybody saw of `id`.
    pub(crate) fn epoch_of(&self, id: NodeId) -> u64 {
        let entries = self.others.values().flat_map(|held| &held.view.entries);
        entries.filter(|sight| sight.id == id).map(|sight| sight.epoch).max().unwrap_or(0)
    }

    /// Every member on which two nodes differ. The views of nodes that are `gone` are ignored.
    pub(crate) fn differences(
        &self,
        now: Mono,
        name: impl Fn(NodeId) -> String,
        gone: impl Fn(NodeId) -> bool,
    ) -> Vec<Difference> {
        let others = self.others.values().map(|held| (&held.view, now.micros_since(held.heard)));
        let views: Vec<_> = others
            .chain([(&self.mine, 0)])
            .filter(|(view, _)| !gone(view.version.observer))
            .collect();
        let listed: BTreeSet<NodeId> =
            views.iter().flat_map(|(view, _)| &view.entries).map(|sight| sight.id).insert_all();
        let says = |id| -> Vec<(Sight, NodeId, u64)> {
            let say = |&(view, age): &(&NodeView, u64)| {
                Some((self.sight_in(view, id)?, view.version.observer, age / 1000))
            };
            views.iter().filter_map(say).collect()
        };
        let mut by_member: SmallMap<_, _> = listed.into_iter().map(|id| (id, says(id))).collect();
        let differ = |says: &Vec<(Sight, NodeId, u64)>| {
            let state = |(sight, ..): &(Sight, NodeId, u64)| (sight.state, sight.reachable);
            says.iter().any(|say| state(say) != state(&says[0]))
        };
        by_member.retain(|_, says| differ(says));
        let say = |(sight, observer, age_ms): (Sight, NodeId, u64)| Says {
            node: name(observer),
            state: sight.state,
            incarnation: sight.incarnation,
            reachable: sight.reachable,
            age_ms,
        };
        by_member
            .into_iter()
            .map(|(id, says)| Difference {
                member: name(id),
                id: id.to_string(),
                says: says.into_iter().map(say).collect(),
            })
            .collect()
    }

    /// What a view says of a member, if its observer knows that member.
    fn sight_in(&self, view: &NodeView, id: NodeId) -> Option<Sight> {
        let find = |all: &[Sight]| all.binary_search_by_key(&id, |it| it.id).ok().map(|at| all[at]);
        let healthy = || {
            let (incarnation, epoch) =
                find(&self.sights).map_or((0, 0), |it| (it.incarnation, it.epoch));
            Sight { id, state: MemberState::Alive, incarnation, epoch, reachable: true }
        };
        let sight = find(&view.entries).unwrap_or_else(healthy);
        (sight.state != MemberState::Unknown && id != view.version.observer).then_some(sight)
    }
}

/// Whether `known`, which is sorted by observer, lacks this version.
fn is_news(version: ViewVersion, known: &[ViewVersion]) -> bool {
    let at = known.binary_search_by_key(&version.observer, |it| it.observer).ok();
    at.is_none_or(|at| is_newer(version, known[at]))
}

fn is_newer(a: ViewVersion, b: ViewVersion) -> bool {
    (a.generation, a.count) > (b.generation, b.count)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sight(id: u128, state: MemberState) -> Sight {
        Sight { id: NodeId(id), state, incarnation: 1, epoch: 9, reachable: true }
    }

    fn view(observer: u128, count: u64, entries: Vec<Sight>) -> NodeView {
        let version = ViewVersion { observer: NodeId(observer), generation: Generation(1), count };
        NodeView { version, entries }
    }

    #[test]
    fn two_nodes_that_differ_on_a_member_are_named_with_what_they_say() {
        let mut views = Views::new(NodeId(1), Generation(1));
        views.see(vec![sight(2, MemberState::Alive), sight(3, MemberState::Alive)]);
        views.hear(view(2, 1, vec![sight(3, MemberState::Down)]), true, Mono(0));
        let now = Mono(0).after_millis(40);
        let found = views.differences(now, |id| format!("n{}", id.0), |_| false);
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].member, "n3");
        let says: Vec<_> =
            found[0].says.iter().map(|s| (s.node.as_str(), s.state, s.age_ms)).collect();
        assert_eq!(says, [("n2", MemberState::Down, 40), ("n1", MemberState::Alive, 0)]);
        let gone = views.differences(now, |id| format!("n{}", id.0), |id| id == NodeId(2));
        assert_eq!(gone, [], "a dead node has no say");
    }

    #[test]
    fn only_newer_views_of_known_nodes_are_taken() {
        let mut views = Views::new(NodeId(1), Generation(1));
        let digest = views.digest();
        views.hear(view(2, 2, vec![sight(1, MemberState::Down)]), false, Mono(0));
        assert_eq!(views.digest(), digest, "a view of a stranger");
        views.hear(view(2, 2, vec![sight(1, MemberState::Down)]), true, Mono(0));
        views.hear(view(2, 1, vec![]), true, Mono(0));
        assert_eq!(views.epoch_of(NodeId(1)), 9);
        assert_ne!(views.digest(), digest);
        assert!(!views.lacks(&views.versions()));
        assert_eq!(views.newer_than(&views.versions()), []);
        assert_eq!(views.newer_than(&[]).len(), 2);
    }
}
