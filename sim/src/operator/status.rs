//! `coterie status`, asked of a simulated node. The product's own code judges the nodes' reports.

use coterie_health::{capacity, from_core};
use coterie_proto::{Advice, ReturnedData};
use coterie_protocol::step::RepairReport;
use rand::seq::IndexedRandom;

use super::cluster::Cluster;
use crate::verdict::reports::{Access, Report, Reports};
use crate::world::state::World;

#[derive(Clone, Debug, Default)]
pub(super) struct Status {
    /// The node that has answered.
    pub asked: usize,
    pub is_ok: bool,
    pub summary: String,
    pub notes: Vec<String>,
    pub advice: Vec<Advice>,
}

impl Cluster {
    /// Asks the node `asked` again if it still serves, or else another one.
    pub(super) fn status(&mut self, asked: Option<usize>) -> Option<Status> {
        let mut reports = Reports::of(&self.world);
        reports.0.iter_mut().for_each(|report| complete(&mut self.world, report));
        let is_ready = |at: &usize| {
            self.is_member(*at)
                && self.is_current(*at)
                && reports.0.iter().any(|it| it.node == *at && it.status.ready)
        };
        let asked = asked.filter(is_ready).or_else(|| self.any_ready_member());
        let asked = asked.or_else(|| self.running_members().choose(&mut self.rng).copied());
        let report = reports
            .0
            .iter()
            .find(|it| asked.map_or(self.is_member(it.node), |at| at == it.node))?;
        let mut verdict = reports.collect(report, Access::Connected).judgement.health;
        let ring = self.world.nodes[report.node].control()?.view();
        verdict.capacity = Some(capacity::assess(verdict.view(), ring.map(AsRef::as_ref)));
        let mut notes = capacity::notes(&verdict);
        for node in &verdict.nodes {
            notes.extend(node.warnings.iter().map(|it| format!("{}: {it}.", node.name)));
        }
        Some(Status {
            asked: report.node,
            is_ok: verdict.healthy,
            notes,
            summary: verdict.summary,
            advice: verdict.capacity.unwrap_or_default().advice,
        })
    }
}

/// Adds what a driver reports about disk space, rebuilds and healing.
fn complete(world: &mut World, Report { node: at, status, rest, .. }: &mut Report) {
    let mut repair = RepairReport::default();
    for worker in world.nodes[*at].process.iter_mut().flat_map(|it| &mut it.workers) {
        repair.add(&worker.repair_report());
    }
    status.repair = Some(from_core::repair(&repair));
    let (node, is_delivering) = (&world.nodes[*at], world.is_delivering(*at));
    let (Some(control), Some(own)) = (node.control(), world.report_of(node, is_delivering)) else {
        return;
    };
    from_core::add_control(rest, control, node.clock.now(world.time));
    rest.returned = is_delivering.then(|| ReturnedData {
        is_delivering,
        holds_join: true,
        ..ReturnedData::default()
    });
    rest.disk = own.disk.map(from_core::disk_usage);
    if let Some(replica) = &mut rest.replica {
        replica.copied = own.copied.map(from_core::placement_version);
        replica.is_disk_full = node.disk.pressure().0;
    }
}
