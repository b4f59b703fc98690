//! Whether the other nodes have room for the data of a member that is lost.

use std::cmp::Reverse;
use std::sync::{Arc, Mutex};

use super::inputs::Disks;
use crate::collections::{ColdSort as _, SmallMap};
use crate::protocol::capacity::{DiskUse, Forecast, healing_forecast};
use crate::protocol::message::PlacementTag;
use crate::protocol::placement::{Member, Placement};
use crate::sync::lock;
use crate::types::NodeName;

/// How many losses are tried: the two largest members of up to four zones, or all of a small ring.
const TRIED_MAX: usize = 8;
/// The cache starts again beyond this. An entry takes 24 KiB with the default number of partitions.
const CACHED_MAX: usize = 32;

type Successor = (PlacementTag, NodeName, Arc<Placement>);

/// Consoles and scrapes ask every few seconds, and a successor takes milliseconds to compute.
static SUCCESSORS: Mutex<Vec<Successor>> = Mutex::new(Vec::new());

/// Why the cluster could not absorb the loss of some member.
pub(super) fn headroom_warning(ring: &Placement, disks: &Disks) -> Option<String> {
    worst_losses(ring).into_iter().find_map(|lost| {
        let short = after_loss(ring, &lost.name, disks).into_iter().find(|it| !it.fits())?;
        Some(format!(
            "the cluster has too little disk space to replace a failed node: without {} and with a \
             safety margin, {short}. Add nodes, enlarge the volumes, or delete data",
            lost.name
        ))
    })
}

/// The free space that the member `name` would need if another one failed. It uses no peer's report,
/// so it does not know of nodes that share its file system.
pub(crate) fn needed_after_loss(ring: &Placement, name: &NodeName, disk: DiskUse) -> u64 {
    let disks = Disks::from([(name.clone(), disk)]);
    let others = worst_losses(ring).into_iter().filter(|lost| lost.name != *name);
    let forecasts = others.flat_map(|lost| after_loss(ring, &lost.name, &disks));
    forecasts.map(|it| it.needed()).max().unwrap_or(0)
}

/// The version that follows `ring` once the member `name` is removed.
pub(super) fn without(ring: &Placement, name: &NodeName) -> Option<Arc<Placement>> {
    let is_it = |it: &&Successor| it.0 == ring.tag && it.1 == *name;
    let cached = lock(&SUCCESSORS).iter().find(is_it).map(|it| it.2.clone());
    cached.or_else(|| {
        let next = Arc::new(ring.without(vec![name.clone()]).ok()?);
        let mut cache = lock(&SUCCESSORS);
        if cache.len() >= CACHED_MAX {
            cache.clear();
        }
        cache.push((ring.tag, name.clone(), next.clone()));
        Some(next)
    })
}

fn after_loss(ring: &Placement, lost: &NodeName, disks: &Disks) -> Vec<Forecast> {
    without(ring, lost).map(|next| healing_forecast(ring, &next, disks)).unwrap_or_default()
}

/// The members whose loss moves the most data. A zone's data usually stays in that zone, so each
/// zone's largest member comes first. With at most N members, a loss moves nothing.
pub(super) fn worst_losses(ring: &Placement) -> Vec<&Member> {
    if ring.members.len() <= usize::from(ring.wanted) {
        return Vec::new();
    }
    let mut members: Vec<_> = ring.members.iter().zip(ring.loads()).collect();
    members.cold_sort_by_key(|(_, load)| Reverse(load.partitions));
    let mut seen: SmallMap<&str, usize> = SmallMap::new();
    let mut ranked = Vec::new();
    for (member, _) in members {
        let rank = seen.entry(&member.zone).or_default();
        ranked.push((*rank, member));
        *rank += 1;
    }
    ranked.cold_sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().take(TRIED_MAX).map(|(_, member)| member).collect()
}
