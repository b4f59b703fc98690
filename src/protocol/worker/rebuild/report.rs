//! Reports which local partitions are known to be in sync, and since when.
//!
//! A partition is *in sync since T* if, since T, every local record was reread and verified, and
//! each other replica was seen to hold the same data. Hints are not covered, because that requires
//! asking all nodes. Agreement with other replicas is kept in memory, and resets at each start.

use coterie_base::{NodeName, Partition, SmallSet, Wall};

use super::partitions::{PartitionRebuild, lost_arcs};
use crate::step::RepairReport;
use crate::worker::anti_entropy::MerkleTrees;
use crate::worker::services::Context;

/// The repair state of one worker's partitions.
pub fn repair_report(
    rebuild: &PartitionRebuild,
    trees: &MerkleTrees,
    cx: &mut Context,
) -> RepairReport {
    let mut report =
        RepairReport { rebuilding: rebuild.remaining(cx) as u64, ..RepairReport::default() };
    // Operators see one partition for both key spaces.
    let spaces = |arc: Partition| [arc, arc.registers()].into_iter();
    for arc in lost_arcs(cx) {
        let awaited: SmallSet<_> = spaces(arc).flat_map(|it| awaited_replicas(it, cx)).collect();
        for replica in awaited {
            *report.waits_for.entry(replica).or_default() += 1;
        }
    }
    for &arc in trees.partitions().iter().filter(|partition| !partition.holds_registers()) {
        report.partitions += 1;
        // `None` sorts first, so the partition is in sync only if both key spaces are.
        if let Some(since) = spaces(arc).map(|it| in_sync_since(it, trees, cx)).min().flatten() {
            report.whole += 1;
            report.whole_since = Some(report.whole_since.unwrap_or(since).min(since));
        } else {
            report.unverified += 1;
        }
    }
    report
}

impl RepairReport {
    /// Adds what another worker of the node reports.
    pub fn add(&mut self, other: &Self) {
        self.partitions += other.partitions;
        self.rebuilding += other.rebuilding;
        self.unverified += other.unverified;
        self.whole += other.whole;
        self.whole_since = self.whole_since.into_iter().chain(other.whole_since).min();
        for (replica, partitions) in &other.waits_for {
            *self.waits_for.entry(replica.clone()).or_default() += partitions;
        }
    }
}

/// The replicas that a lost partition still waits for.
fn awaited_replicas(partition: Partition, cx: &mut Context) -> Vec<NodeName> {
    let Some(route) = cx.env.route(partition) else { return vec![] };
    let Some(merged) = cx.losses.merged(partition) else { return vec![] };
    let targets = route.targets.iter().enumerate();
    targets
        .filter(|(at, target)| Some(*at) != route.own_target && !target.removed)
        .filter(|(_, target)| target.node.is_none_or(|node| !merged.contains(&node)))
        .map(|(_, target)| target.name.clone())
        .collect()
}

fn in_sync_since(partition: Partition, trees: &MerkleTrees, cx: &mut Context) -> Option<Wall> {
    let scrubbed = trees.scrubbed_at(partition).filter(|_| !cx.is_any_rebuilding(partition))?;
    let route = cx.env.route(partition)?;
    route.others().try_fold(scrubbed, |at, node| Some(at.min(trees.agreed_at(partition, node?)?)))
}
