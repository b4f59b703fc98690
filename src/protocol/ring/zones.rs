//! `replication.min_zones`: whether a write survives the loss of any zone.
//!
//! A hint moves from its holder to its target, so it is lost with the zone of either. A member without
//! a zone could be anywhere, so its copies never count.

use coterie_base::{Partition, majority};
use smallvec::SmallVec;

use super::placement::{Placement, View};

/// How many zones must store a write. The node that the client calls decides.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum MinZones {
    #[default]
    One = 1,
    Two = 2,
}

/// Why a write is not stored in two zones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum ZoneShortage {
    #[error(
        "the write cannot reach a second zone, so losing one zone could lose it; \
         replication.min_zones = 1 accepts that risk"
    )]
    Unreachable,
    #[error(
        "replication.min_zones is 2, but the key does not have replicas in two zones; check the \
         zones and the replication factor with `coterie ring`, and change them with `coterie apply`"
    )]
    Layout,
}

impl MinZones {
    pub fn count(self) -> u8 {
        self as u8
    }
}

/// Whether a partition has replicas in three zones, in every live version. Only then can its writes
/// wait for a second zone while any one is lost.
pub(crate) fn spans_three(view: &View, partition: Partition) -> bool {
    view.live().iter().all(|version| {
        let mut zones = zones_of(&version.placement, partition).filter(|it| !it.is_empty());
        let first = zones.next();
        let second = zones.find(|it| Some(*it) != first);
        zones.any(|it| Some(it) != first && Some(it) != second)
    })
}

/// Whether a majority of a partition's replicas could be in one zone, in some live version.
pub(crate) fn one_has_majority(view: &View, partition: Partition) -> bool {
    view.live().iter().any(|version| {
        let zones = || zones_of(&version.placement, partition);
        let needed = majority(version.placement.replicas.into());
        // A member without a zone could be in any, so it counts toward each.
        zones().any(|zone| zones().filter(|&it| it == zone || it.is_empty()).count() >= needed)
    })
}

/// Whether every quorum write survives the loss of a zone, or fails. A `setting` of `None` is "auto".
pub fn is_enforced(setting: Option<MinZones>, view: &View) -> bool {
    let all_span_three = || (0..view.partitions()).all(|it| spans_three(view, Partition(it)));
    setting.map_or_else(all_span_three, |it| it == MinZones::Two)
}

fn zones_of(placement: &Placement, partition: Partition) -> impl Iterator<Item = &str> {
    let replicas = placement.replicas(partition).iter();
    replicas.map(|&member| placement.members[usize::from(member)].zone.as_str())
}

/// A zone whose loss could destroy all copies, each given as the zones of its holder and its target.
/// The name is empty if no copy counts.
pub(crate) fn fatal_zone<'a>(copies: impl Iterator<Item = [&'a str; 2]>) -> Option<&'a str> {
    let copies: SmallVec<_, 4> = copies.filter(|copy| !copy.contains(&"")).collect();
    let Some(&first) = copies.first() else { return Some("") };
    first.into_iter().find(|zone| copies.iter().all(|copy| copy.contains(zone)))
}
