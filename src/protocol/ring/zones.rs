//! `replication.min_zones`: whether a write survives the loss of any zone.
//!
//! A hint moves from its holder to its target, so it is lost with the zone of either. A member without
//! a zone could be anywhere, so its copies never count.

use smallvec::SmallVec;

/// How many zones must store a write. The node that the client calls decides.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MinZones {
    #[default]
    One = 1,
    Two = 2,
}

/// Why a write is not stored in two zones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum ZoneShortage {
    #[error("the write cannot reach a second zone, which replication.min_zones = 2 requires")]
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

/// A zone whose loss could destroy all copies, each given as the zones of its holder and its target.
/// The name is empty if no copy counts.
pub(crate) fn fatal_zone<'a>(copies: impl Iterator<Item = [&'a str; 2]>) -> Option<&'a str> {
    let copies: SmallVec<[_; 4]> = copies.filter(|copy| !copy.contains(&"")).collect();
    let Some(&first) = copies.first() else { return Some("") };
    first.into_iter().find(|zone| copies.iter().all(|copy| copy.contains(zone)))
}
