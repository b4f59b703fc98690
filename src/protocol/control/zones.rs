//! Zones that no member is in: new, or misspelt.
//!
//! A node in a misspelt zone counts as one that is apart from all others, and gets copies that are to lie apart from
//! those of its neighbours. Only people know which it is: it does not become a member by itself.

use std::collections::BTreeSet;

use super::state::Control;
use crate::protocol::placement::{Member, Placement};
use crate::protocol::spelling::distance;
use crate::types::NodeName;

impl Control {
    /// What keeps a node from becoming a member by itself because of its zone, and what to do; none if nothing does:
    /// it says no zone, some member has none either, or it was founded in this one and comes back.
    pub(super) fn zone_waits_for(
        &self,
        newest: &Placement,
        name: &NodeName,
        zone: &str,
    ) -> Option<String> {
        let zones: BTreeSet<&str> = newest.members.iter().map(|m| m.zone.as_str()).collect();
        if zone.is_empty() || zones.contains("") || zones.contains(zone) {
            return None;
        }
        let is_its_own = |member: &Member| member.name == *name && member.zone == zone;
        if self.founding.cluster()?.first.members.iter().any(is_its_own) {
            return None;
        }
        let nearest = zones.into_iter().min_by_key(|known| distance(zone, known))?;
        Some(format!(
            "no member is in its zone {zone:?}, and the closest match is {nearest:?}: correct \
             node.zone and restart it; or, if the zone is new, run `coterie apply --join {name} \
             --new-zone {zone}`"
        ))
    }
}
