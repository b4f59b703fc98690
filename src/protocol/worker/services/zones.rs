//! The zones of a partition's replicas. A member may have another zone in each live placement version.

use coterie_base::{NodeId, NodeName};

use super::context::Context;
use super::env::Env;
use super::route::{Route, Target};
use crate::defect::SeededDefect;
use crate::model::QuorumKind;
use crate::ring::zones::{MinZones, fatal_zone};

/// The zone of a member in a live version. It is empty if there is none.
pub fn of_name<'a>(route: &'a Route, place: usize, name: &NodeName) -> &'a str {
    let placement = &route.view.live()[place].placement;
    placement.member(name).map_or("", |at| placement.members[usize::from(at)].zone.as_str())
}

pub fn of_node(route: &Route, place: usize, node: NodeId) -> &str {
    route.view.name_of(node).map_or("", |name| of_name(route, place, name))
}

/// Whether the replicas that `counts` selects are in two zones, in every live version.
pub fn span_two(route: &Route, counts: impl Fn(&Target) -> bool) -> bool {
    (0..route.view.live().len()).all(|place| {
        fatal_zone(replicas(route, place).filter(|it| counts(it.0)).map(|it| [it.1; 2])).is_none()
    })
}

/// The zones that a write of this node's clients must reach. Unless the setting says otherwise, that is two
/// wherever the partition spans three. A majority that cannot be in one zone needs no check.
pub fn required(route: &Route, quorum: QuorumKind, env: &Env) -> MinZones {
    let is_needed = route.spans_three_zones
        && (quorum == QuorumKind::Sloppy || route.one_zone_has_majority)
        && !env.has(SeededDefect::IgnoreZones);
    env.min_zones.unwrap_or(if is_needed { MinZones::Two } else { MinZones::One })
}

/// Whether the replicas and fallbacks that are up could store a write in two zones.
pub fn can_reach_two(route: &Route, cx: &Context) -> bool {
    // Each copy is a pair of zones: its holder's and its target's. A hint moves to its target when it is delivered, so
    // the loss of either zone can destroy it.
    let with_hints = |place: usize| {
        let holders = cx.rpc.peers.live_fallbacks(route, place);
        let copies = replicas(route, place).flat_map(|(target, zone)| {
            let hints = holders.iter().map(move |&node| [of_node(route, place, node), zone]);
            hints.chain(cx.rpc.peers.can_count_on(target, &cx.env).then_some([zone; 2]))
        });
        fatal_zone(copies).is_none()
    };
    span_two(route, |it| cx.rpc.peers.can_count_on(it, &cx.env))
        || (0..route.view.live().len()).all(with_hints)
}

/// The replicas of a live version, with their zones.
pub fn replicas(route: &Route, place: usize) -> impl Iterator<Item = (&Target, &str)> {
    let targets = route.targets.iter().filter(move |it| it.versions.contains(place));
    targets.map(move |it| (it, of_name(route, place, &it.name)))
}
