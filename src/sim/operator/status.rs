//! `coterie status`, asked of a simulated node. The product's own code judges the nodes' reports.

use rand::seq::IndexedRandom;

use super::cluster::Cluster;
use crate::api::operator::admin;
use crate::health::advice::Advice;
use crate::health::capacity::Capacity;
use crate::health::judge;
use crate::health::vitals::{Disk, DiskFault, Returned};
use crate::protocol::step::RepairReport;
use crate::sim::verdict::reports::{Access, Report, Reports};
use crate::sim::world::state::World;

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
        let collected = reports.collect(report, Access::Connected);
        let ring = self.world.nodes[report.node].control()?.view();
        let capacity = Capacity::new(&collected.view, ring.map(AsRef::as_ref), &collected.vitals);
        let verdict = judge(collected.view, &collected.availability);
        Some(Status {
            asked: report.node,
            is_ok: verdict.healthy,
            summary: verdict.summary,
            notes: capacity.notes(),
            advice: capacity.advice().to_vec(),
        })
    }
}

/// Adds what a driver reports about disk space, rebuilds and healing.
fn complete(world: &mut World, Report { node: at, status, vitals, .. }: &mut Report) {
    let mut repair = RepairReport::default();
    for worker in world.nodes[*at].process.iter_mut().flat_map(|it| &mut it.workers) {
        repair.add(&worker.repair_report());
    }
    status.repair = Some(admin::repair(&repair));
    let (node, is_delivering) = (&world.nodes[*at], world.is_delivering(*at));
    let (Some(control), Some(own)) = (node.control(), world.report_of(node, is_delivering)) else {
        return;
    };
    vitals.add_control(control, node.clock.now(world.time));
    vitals.copied = own.copied.map(|tag| (tag.number, tag.hash));
    vitals.returned =
        is_delivering.then(|| Returned { is_delivering, holds_join: true, ..Returned::default() });
    vitals.disk = own.disk.map(|it| Disk {
        used: it.used,
        free: it.free,
        tables: it.data,
        data: it.data,
        min_free: it.min_free,
        file_system: None,
    });
    if let Some(replica) = &mut vitals.replica {
        replica.disk = node.disk.pressure().0.then_some(DiskFault::Full);
    }
}
