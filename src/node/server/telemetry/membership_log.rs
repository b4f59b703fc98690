//! Logs each change of membership once, by name, and keeps the recent ones for the console.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};

use coterie_base::sync::lock;
use coterie_base::{NodeId, NodeName, SmallMap, SmallSet};
use coterie_health::now_ms;
use coterie_proto::MembershipEvent;
use coterie_protocol::ring::View;
use coterie_protocol::step::Reach;

/// Enough for a rolling restart of 30 nodes.
const EVENTS_MAX: usize = 64;

/// The other members and their node IDs, where known.
type Members = SmallMap<NodeName, Option<NodeId>>;

/// What the log has said about the other members.
#[derive(Default)]
pub(crate) struct MembershipLog {
    /// `None` until the first view, which is a starting point and not a change.
    members: Option<Members>,
    /// Peers that are up, including those that are not members yet.
    up: BTreeSet<NodeId>,
    /// Members that were logged as down.
    down: SmallSet<NodeName>,
    stopping: bool,
    timeline: Timeline,
}

/// The most recent changes, oldest first. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Timeline(Arc<Mutex<VecDeque<MembershipEvent>>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Joined,
    Left,
    Replaced,
    Down,
    Back,
    /// The first contact since this node started, or since the member joined.
    Up,
}

impl Timeline {
    /// Begins with the start of this node.
    pub(crate) fn new(node: &NodeName) -> Self {
        let timeline = Self::default();
        timeline.add(node, "started");
        timeline
    }

    pub(crate) fn events(&self) -> Vec<MembershipEvent> {
        lock(&self.0).iter().cloned().collect()
    }

    fn add(&self, member: &NodeName, kind: &str) {
        let mut events = lock(&self.0);
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        events.push_back(MembershipEvent {
            at_ms: now_ms(),
            member: member.to_string(),
            kind: kind.into(),
        });
    }
}

impl MembershipLog {
    pub(crate) fn new(timeline: Timeline) -> Self {
        Self { timeline, ..Self::default() }
    }

    pub(crate) fn view(&mut self, view: &View) {
        let others = view.members().into_iter().filter(|name| **name != view.name);
        let others = others.filter(|name| !view.is_removed(name));
        let members = others.map(|name| (name.clone(), view.ids.get(name).copied()));
        for (name, change) in self.set_members(members.collect()) {
            self.record(&name, change);
        }
    }

    pub(crate) fn reachability(&mut self, peer: NodeId, reach: Reach) {
        if let Some((name, change)) = self.set_reach(peer, reach) {
            self.record(&name, change);
        }
    }

    /// A node that stops closes its own connections, which says nothing about its peers.
    pub(crate) fn stop(&mut self) {
        self.stopping = true;
    }

    fn record(&self, name: &NodeName, change: Change) {
        log(name, change);
        let kind = match change {
            Change::Joined => "joined",
            Change::Left => "left",
            Change::Replaced => "replaced",
            Change::Down => "down",
            Change::Back => "back",
            // Every start of this node would add one for each member.
            Change::Up => return,
        };
        self.timeline.add(name, kind);
    }

    fn set_members(&mut self, members: Members) -> Vec<(NodeName, Change)> {
        let mut changes = Vec::new();
        if let Some(before) = self.members.take() {
            let left = before.keys().filter(|name| !members.contains_key(*name));
            changes.extend(left.map(|name| (name.clone(), Change::Left)));
            self.down.retain(|name| members.contains_key(name));
            for (name, id) in &members {
                match (before.get(name), id) {
                    (None, _) => changes.push((name.clone(), Change::Joined)),
                    (Some(Some(old)), Some(new)) if old != new => {
                        changes.push((name.clone(), Change::Replaced));
                    }
                    (Some(_), _) => {}
                }
                // A replacement connects before the view has its ID.
                if id.is_some_and(|id| self.up.contains(&id)) && self.down.remove(name) {
                    changes.push((name.clone(), Change::Back));
                }
            }
        }
        self.members = Some(members);
        changes
    }

    fn set_reach(&mut self, peer: NodeId, reach: Reach) -> Option<(NodeName, Change)> {
        let changed = match reach {
            Reach::Answers => self.up.insert(peer),
            Reach::Away => self.up.remove(&peer),
            // A slow peer is not down until gossip says so.
            Reach::Silent => false,
        };
        if !changed || self.stopping {
            return None;
        }
        let (name, _) = self.members.as_ref()?.iter().find(|(_, id)| **id == Some(peer))?;
        let change = if reach == Reach::Away {
            self.down.insert(name.clone());
            Change::Down
        } else if self.down.remove(name) {
            Change::Back
        } else {
            Change::Up
        };
        Some((name.clone(), change))
    }
}

fn log(name: &NodeName, change: Change) {
    let peer = name.as_str();
    match change {
        Change::Joined => {
            tracing::info!(peer, "member {peer} joined the cluster");
        }
        Change::Left => tracing::info!(peer, "member {peer} left the cluster"),
        Change::Replaced => {
            tracing::info!(peer, "member {peer} has a new node ID");
        }
        Change::Down => tracing::warn!(peer, "member {peer} is down"),
        Change::Back => tracing::info!(peer, "member {peer} is back up"),
        Change::Up => tracing::info!(peer, "member {peer} is up"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(name: &str) -> NodeName {
        NodeName::new(name).unwrap()
    }

    fn members(all: &[(&str, u128)]) -> Members {
        all.iter().map(|(member, id)| (name(member), Some(NodeId(*id)))).collect()
    }

    #[test]
    fn an_outage_is_logged_once_and_slowness_or_our_own_shutdown_never() {
        use Reach::{Answers, Away, Silent};
        let mut log = MembershipLog::default();
        assert_eq!(log.set_members(members(&[("a", 1)])), []);
        let reaches = [Away, Answers, Silent, Answers, Silent, Away, Silent, Away, Answers];
        let changes = reaches.into_iter().filter_map(|reach| log.set_reach(NodeId(1), reach));
        let changes: Vec<Change> = changes.map(|(_, change)| change).collect();
        assert_eq!(changes, [Change::Up, Change::Down, Change::Back]);
        log.stop();
        assert_eq!(log.set_reach(NodeId(1), Away), None);
    }

    #[test]
    fn a_member_joins_is_replaced_and_leaves() {
        let mut log = MembershipLog::default();
        log.set_members(members(&[]));
        assert_eq!(log.set_reach(NodeId(1), Reach::Answers), None);
        assert_eq!(log.set_members(members(&[("a", 1)])), [(name("a"), Change::Joined)]);
        assert_eq!(log.set_members(members(&[("a", 1)])), []);
        assert_eq!(log.set_reach(NodeId(1), Reach::Away), Some((name("a"), Change::Down)));
        assert_eq!(log.set_reach(NodeId(2), Reach::Answers), None);
        let replaced = [(name("a"), Change::Replaced), (name("a"), Change::Back)];
        assert_eq!(log.set_members(members(&[("a", 2)])), replaced);
        assert_eq!(log.set_members(members(&[])), [(name("a"), Change::Left)]);
        assert_eq!(log.set_reach(NodeId(2), Reach::Away), None);
    }
}
