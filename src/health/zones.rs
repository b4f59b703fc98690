//! Whether the cluster can lose a zone. That is two separate questions: whether the other zones would
//! keep serving, and whether every node makes its writes reach two zones.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::availability::Availability;
use super::replicas::needs_two_zones;
use super::vitals::Vitals;
use crate::collections::SmallSet;
use crate::proto::ClusterView;
use crate::text::count;

/// Both answers. They change neither the verdict nor an exit code.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ZoneTolerance {
    pub(crate) can_lose_zone: bool,
    /// Explains `can_lose_zone`.
    pub(crate) availability: String,
    pub(crate) min_zones_enforced: bool,
    /// Explains `min_zones_enforced`.
    pub(crate) durability: String,
    /// The nodes that are known to have `replication.min_zones = 1`, members or not.
    pub(crate) not_enforcing: Vec<String>,
    pub(crate) if_lost: Vec<ZoneLoss>,
}

/// The state of the cluster without one zone.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ZoneLoss {
    /// Empty for the members without a zone, which placement treats as one.
    pub(crate) name: String,
    /// In either key space.
    pub(crate) unavailable_partitions: u32,
    pub(crate) keeps_majority: bool,
}

impl ZoneTolerance {
    /// `None` if no member has a zone. `vitals` is by node ID.
    pub(crate) fn new(
        view: &ClusterView,
        cluster: &Availability,
        vitals: &BTreeMap<String, Vitals>,
    ) -> Option<Self> {
        let zones: SmallSet<&str> = cluster.nodes().iter().map(|it| it.zone.as_str()).collect();
        zones.last().filter(|zone| !zone.is_empty())?;
        let loss = |zone: &&str| ZoneLoss {
            name: (*zone).to_owned(),
            unavailable_partitions: cluster
                .unavailable_without(&cluster.positions(|it| it.zone == *zone)),
            keeps_majority: cluster.keeps_majority(zone),
        };
        let if_lost: Vec<ZoneLoss> = zones.iter().map(loss).collect();
        let problems: Vec<String> = if_lost.iter().filter_map(ZoneLoss::problem).collect();
        let availability = if problems.is_empty() {
            "Yes: without any one zone, keys, registers and membership keep their quorums.".into()
        } else {
            format!("No: {}.", problems.join("; "))
        };
        let [not_enforcing, unknown] = [Some(false), None].map(|setting| {
            let nodes = view.nodes.iter().filter(|node| needs_two_zones(node, vitals) == setting);
            nodes.map(|node| node.member().name.clone()).collect::<Vec<_>>()
        });
        let durability = match (not_enforcing.len(), unknown.len()) {
            (0, 0) => "Yes: replication.min_zones is 2 on every node.".to_owned(),
            (0, _) => format!("Unknown: could not read the setting of {}.", unknown.join(", ")),
            (nodes, _) => format!(
                "No: replication.min_zones is 1 on {}, so a lost zone can take acknowledged \
                 writes with it.",
                if nodes == view.nodes.len() {
                    "every node".to_owned()
                } else {
                    not_enforcing.join(", ")
                }
            ),
        };
        let this = Self {
            can_lose_zone: problems.is_empty(),
            availability,
            min_zones_enforced: not_enforcing.is_empty() && unknown.is_empty(),
            durability,
            not_enforcing,
            if_lost,
        };
        let this = this.doubted_if(zones.contains(""), "some members have no zone");
        Some(this.doubted_if(cluster.unverified().next().is_some(), "could not query every node"))
    }

    /// Withdraws a yes to `can_lose_zone`.
    pub(crate) fn doubted_if(mut self, has_doubt: bool, reason: &str) -> Self {
        if has_doubt && self.can_lose_zone {
            (self.can_lose_zone, self.availability) = (false, format!("Unknown: {reason}."));
        }
        self
    }
}

impl ZoneLoss {
    fn problem(&self) -> Option<String> {
        let partitions = count(self.unavailable_partitions.into(), "partition");
        let losers = match (self.unavailable_partitions, self.keeps_majority) {
            (0, true) => return None,
            (0, false) => "membership".to_owned(),
            (_, true) => partitions,
            (_, false) => format!("{partitions} and membership"),
        };
        let zone = if self.name.is_empty() { "(none)" } else { &self.name };
        Some(format!("without zone {zone}, {losers} would have no quorum"))
    }
}
