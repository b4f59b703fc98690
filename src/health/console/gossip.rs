//! Who sees whom, and what has changed.

use coterie_base::ColdSort as _;
use coterie_proto::{ClusterView, MemberStatus, MembershipEvent, NodeView};
use coterie_protocol::control::{Difference, MemberState};
use serde::Serialize;

/// Nodes that see the same change within this time have seen one event.
const SAME_EVENT_MS: u64 = 15_000;
/// A node that learns of a failure this soon after its start may have missed the failure itself.
const STARTUP_MS: u64 = 10_000;
const ENTRIES_MAX: usize = 100;

/// How one node sees another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Sight {
    Alive,
    /// Alive in gossip, which other nodes relay, but without a connection.
    Unreachable,
    Suspect,
    Down,
    Unknown,
}

/// An event of the timeline.
#[derive(Debug, Serialize)]
pub(super) struct TimelineEntry {
    #[serde(flatten)]
    event: MembershipEvent,
    seen_by: Vec<String>,
}

/// How long a node has been down.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Downtime {
    ms: u64,
    /// Whether it was already down when the node that has run longest started.
    is_lower_bound: bool,
}

impl Downtime {
    /// The longest time that any node reports, because a node that restarts forgets it.
    pub(super) fn of(view: &ClusterView, node: &NodeView) -> Option<Self> {
        if node.report.is_some() {
            return None;
        }
        let MemberStatus { name, node_id, .. } = node.member();
        let mut longest: Option<Self> = None;
        for observer in view.statuses() {
            let mut members = observer.members.iter();
            let Some(seen) = members.find(|it| it.name == *name && it.node_id == *node_id) else {
                continue;
            };
            // One observer that has not declared it down is enough for it to have no downtime. An observer that has
            // never seen it has missed it for its whole uptime.
            let (ms, is_lower_bound) = match state(&seen.state) {
                MemberState::Alive | MemberState::Suspect => return None,
                MemberState::Down => {
                    (seen.since_ms, observer.uptime_ms.saturating_sub(seen.since_ms) < STARTUP_MS)
                }
                MemberState::Unknown => (observer.uptime_ms, true),
            };
            if longest.is_none_or(|longest| longest.ms < ms) {
                longest = Some(Self { ms, is_lower_bound });
            }
        }
        longest
    }
}

impl Sight {
    fn new(state: MemberState, reachable: bool) -> Self {
        match state {
            MemberState::Alive if reachable => Self::Alive,
            MemberState::Alive => Self::Unreachable,
            MemberState::Suspect => Self::Suspect,
            MemberState::Down => Self::Down,
            MemberState::Unknown => Self::Unknown,
        }
    }
}

/// How `observer` sees each node. If it did not answer, gossip may still have relayed where its
/// view differs from those of others.
pub(super) fn sights(
    view: &ClusterView,
    observer: &NodeView,
    differences: &[Difference],
) -> Vec<Option<Sight>> {
    let sight = |subject: &NodeView| {
        let id = &subject.member().node_id;
        let Some(status) = observer.status() else {
            let says = &differences.iter().find(|it| it.id == *id)?.says;
            let says = says.iter().find(|says| says.node == observer.member().name)?;
            return Some(Sight::new(says.state, says.reachable));
        };
        // The collecting node may know an initial member only by name.
        let name = &subject.member().name;
        let mut named = status.members.iter().filter(|seen| seen.name == *name);
        let seen = named.find(|seen| id.is_empty() || seen.node_id == *id);
        Some(seen.map_or(Sight::Unknown, |seen| Sight::new(state(&seen.state), seen.reachable)))
    };
    view.nodes.iter().map(sight).collect()
}

fn state(name: &str) -> MemberState {
    match name {
        "alive" => MemberState::Alive,
        "suspect" => MemberState::Suspect,
        "down" => MemberState::Down,
        _ => MemberState::Unknown,
    }
}

/// Merges every node's events, newest first, by the collecting node's clock.
pub(super) fn timeline(view: &ClusterView) -> Vec<TimelineEntry> {
    let mut events = Vec::new();
    for (node, report) in view.reports() {
        // Whole seconds, so that the times do not jitter with the delay of each call.
        let ahead_ms = node.clock_offset_ms.unwrap_or(0) / 1000 * 1000;
        for mut event in report.peers().events.clone() {
            event.at_ms = event.at_ms.saturating_add_signed(ahead_ms.saturating_neg());
            events.push((event, &node.member().name));
        }
    }
    events.cold_sort_by_key(|(event, _)| event.at_ms);
    let mut entries: Vec<TimelineEntry> = Vec::new();
    for (event, observer) in events {
        let recent = entries.iter_mut().rev();
        let same = recent
            .take_while(|entry| event.at_ms - entry.event.at_ms <= SAME_EVENT_MS)
            .find(|entry| entry.event.member == event.member && entry.event.kind == event.kind);
        // A node does not see one event twice, so its second report starts a new entry.
        match same.filter(|entry| !entry.seen_by.contains(observer)) {
            Some(entry) => entry.seen_by.push(observer.clone()),
            None => entries.push(TimelineEntry { event, seen_by: vec![observer.clone()] }),
        }
    }
    entries.reverse();
    entries.truncate(ENTRIES_MAX);
    entries.iter_mut().for_each(|entry| entry.seen_by.cold_sort());
    entries
}
