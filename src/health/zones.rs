//! Whether the cluster can lose a zone. That is two separate questions: whether the other zones would
//! keep serving, and whether every node makes its writes reach two zones.

use coterie_base::SmallSet;
use coterie_base::text::{count, some_of};
use coterie_proto::{ClusterView, ZoneLoss, ZoneTolerance};

use super::availability::Availability;
use super::replicas::needs_two_zones;

/// `None` if no member has a zone.
pub(super) fn tolerance(view: &ClusterView, cluster: &Availability) -> Option<ZoneTolerance> {
    let zones: SmallSet<&str> = cluster.nodes().iter().map(|it| it.zone.as_str()).collect();
    // The empty name sorts first, so the last one is empty only if no member has a zone.
    zones.last().filter(|zone| !zone.is_empty())?;
    let loss = |zone: &&str| ZoneLoss {
        name: (*zone).to_owned(),
        unavailable_partitions: cluster
            .unavailable_without(&cluster.positions(|it| it.zone == *zone)),
        keeps_majority: cluster.keeps_majority(zone),
    };
    let if_lost: Vec<ZoneLoss> = zones.iter().map(loss).collect();
    let problems: Vec<String> = if_lost.iter().filter_map(problem).collect();
    let availability = if problems.is_empty() {
        "Yes: without any one zone, keys, registers and membership keep their quorums.".into()
    } else {
        format!("No: {}.", problems.join("; "))
    };
    let [not_enforcing, unknown] = [Some(false), None].map(|setting| {
        let nodes = view.nodes.iter().filter(|node| needs_two_zones(node) == setting);
        nodes.map(|node| node.member().name.clone()).collect::<Vec<_>>()
    });
    let durability = match (not_enforcing.len(), unknown.len()) {
        (0, 0) => "Yes: every node requires it.".to_owned(),
        (0, _) => {
            format!("Unknown: could not read the setting of {}.", some_of(&unknown, ", "))
        }
        (nodes, _) => format!(
            "No: writes through {} need only one, so a lost zone can take acknowledged writes with \
             it. Use three zones, and do not set replication.min_zones to 1.",
            if nodes == view.nodes.len() {
                "every node".to_owned()
            } else {
                some_of(&not_enforcing, ", ")
            }
        ),
    };
    let this = ZoneTolerance {
        can_lose_zone: problems.is_empty(),
        availability,
        min_zones_enforced: not_enforcing.is_empty() && unknown.is_empty(),
        durability,
        not_enforcing,
        if_lost,
    };
    let this = doubted_if(this, zones.contains(""), "some members have no zone");
    Some(doubted_if(this, cluster.unverified().next().is_some(), "could not query every node"))
}

/// Withdraws a yes to `can_lose_zone`.
fn doubted_if(mut tolerance: ZoneTolerance, has_doubt: bool, reason: &str) -> ZoneTolerance {
    if has_doubt && tolerance.can_lose_zone {
        (tolerance.can_lose_zone, tolerance.availability) = (false, format!("Unknown: {reason}."));
    }
    tolerance
}

fn problem(loss: &ZoneLoss) -> Option<String> {
    let partitions = count(loss.unavailable_partitions.into(), "partition");
    let losers = match (loss.unavailable_partitions, loss.keeps_majority) {
        (0, true) => return None,
        (0, false) => "membership".to_owned(),
        (_, true) => partitions,
        (_, false) => format!("{partitions} and membership"),
    };
    let zone = if loss.name.is_empty() { "(none)" } else { &loss.name };
    Some(format!("without zone {zone}, {losers} would have no quorum"))
}
