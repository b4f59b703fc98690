//! Where every partition spans three zones, an acknowledged write survives the loss of any one.

use coterie_base::{NodeName, Partition, SmallMap, SmallSet};
use coterie_protocol::ring::Placement;

pub(super) fn spans_three_zones(version: &Placement) -> bool {
    (0..version.partitions).all(|partition| {
        let replicas = version.replicas(Partition(partition)).iter();
        let zones = replicas.map(|&at| version.members[usize::from(at)].zone.as_str());
        zones.filter(|zone| !zone.is_empty()).collect::<SmallSet<_>>().len() >= 3
    })
}

/// A zone whose loss can destroy all `copies`. Each is a holder, and the replica that it will hand the copy to.
pub(super) fn fatal_zone<'a>(version: &'a Placement, copies: &[[&NodeName; 2]]) -> Option<&'a str> {
    let zones: SmallMap<&NodeName, &str> =
        version.members.iter().map(|it| (&it.name, it.zone.as_str())).collect();
    let is_lost = |copy: &[&NodeName; 2], zone| copy.iter().any(|it| zones.get(it) == Some(&zone));
    zones.values().copied().find(|zone| copies.iter().all(|copy| is_lost(copy, *zone)))
}
