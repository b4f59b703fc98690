//! Decides whether a node or a zone can be stopped without any partition losing its quorum.

use coterie_base::Partition;
use coterie_base::text::count;
use coterie_proto::{CanRestartResponse, ClusterView, NodeView};

use super::from_core::narrow;
use super::judge::Judgement;
use super::replicas::{Node, Rebuilding};
use super::slow;
use super::under_way::UnderWay;

/// What is to be stopped, by name.
#[derive(Clone, Copy)]
pub enum Scope<'a> {
    Node(&'a str),
    /// A majority of the members must remain too, or no other node could restart or be replaced.
    Zone(&'a str),
}

impl Judgement {
    /// The view must include the ring and the hints. The response does not repeat it.
    pub fn can_stop(&self, scope: Scope<'_>) -> CanRestartResponse {
        let (view, availability) = (self.health.view(), &self.availability);
        let includes = |name: &str, zone: &str| match scope {
            Scope::Node(it) => it == name,
            Scope::Zone(it) => it == zone,
        };
        let stops = |node: &Node| includes(&node.name, &node.zone);
        let is_member =
            view.ring.iter().flat_map(|ring| &ring.members).any(|it| includes(&it.name, &it.zone));
        let keeps_majority = match scope {
            Scope::Node(_) => None,
            Scope::Zone(zone) => Some(availability.keeps_majority(zone)),
        };
        let loses_majority = keeps_majority == Some(false);
        let stopped = availability.positions(stops);
        let short = availability.short_without_all(&stopped).len();
        let changing = UnderWay::in_view(view);
        // A running change ends by itself, and a restart would delay it. With a member down it can last for
        // days, so only the quorums decide, if those of every live version are known.
        let is_stalled = changing.iter().flat_map(UnderWay::away).next().is_some();
        let must_wait = changing
            .as_ref()
            .is_some_and(|it| !is_stalled || it.versions() != availability.versions());
        let nodes = availability.nodes();
        // This only explains to the operator why a remaining node does not count. `short` has already decided.
        let why = |(at, node): (usize, &Node)| {
            let remaining = nodes.iter().filter(|other| !stops(other) && other.takes_requests());
            let cut_off: Vec<&str> =
                remaining.filter(|other| !other.reaches[at]).map(|it| it.name.as_str()).collect();
            let is_cut_off = || format!("is not reachable from {}", cut_off.join(", "));
            let is_comparing =
                || "may have missed writes, and is being compared with other replicas".to_owned();
            let why = why_not_in_sync(view, node)
                .or_else(|| (!cut_off.is_empty()).then(is_cut_off))
                .or_else(|| slow::warning(&node.slow_according_to))
                .or_else(|| availability.missed_writes(&node.name))
                .or_else(|| availability.is_behind(at, &stopped).then(is_comparing));
            Some((node.name.clone(), why?))
        };
        let others = nodes.iter().enumerate().filter(|(_, node)| !stops(node));
        let is_known = availability.counts().is_some();
        CanRestartResponse {
            can_restart: is_member && is_known && short == 0 && !loses_majority && !must_wait,
            is_member,
            changing: changing.map_or_default(|change| change.way()),
            short_partitions: narrow(short),
            not_counted: others.filter_map(why).collect(),
            view: None,
            keeps_majority,
        }
    }
}

fn why_not_in_sync(view: &ClusterView, node: &Node) -> Option<String> {
    node.problem.clone().or_else(|| {
        let status = view.ring_member(&node.name).and_then(NodeView::status)?;
        let partitions = match &node.rebuilding {
            Rebuilding::Nothing => return None,
            _ if !status.rebuilding.is_empty() => {
                return Some(format!("is rebuilding: {}", status.rebuilding));
            }
            Rebuilding::These(partitions) => Partition::count_ordinary(partitions) as u64,
            Rebuilding::Unknown => status.counters.unwrap_or_default().partitions_lost,
        };
        Some(format!("is rebuilding {}", count(partitions, "partition")))
    })
}
