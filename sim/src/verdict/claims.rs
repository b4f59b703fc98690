//! What `coterie status` and `coterie can-restart` answer, for scripted scenarios.

use coterie_health::Scope;

use super::reports::{Access, Collected, Reports};
use crate::world::state::World;

/// The answers of one node.
#[derive(Debug)]
pub(crate) struct Claims {
    pub(crate) summary: String,
    pub(crate) is_healthy: bool,
    /// For each member, in order of name.
    pub(crate) warnings: Vec<Vec<String>>,
    pub(crate) can_restart: bool,
}

/// Asks every running node for the status, and whether the node `restarted` can stop.
pub(crate) fn claims(world: &World, restarted: usize) -> Vec<Claims> {
    let name = world.nodes[restarted].name.as_str();
    let answers = |Collected { judgement, .. }| {
        let can_restart = judgement.can_stop(Scope::Node(name)).can_restart;
        let status = judgement.health;
        Claims {
            summary: status.summary,
            is_healthy: status.healthy,
            warnings: status.nodes.into_iter().map(|node| node.warnings).collect(),
            can_restart,
        }
    };
    let reports = Reports::of(world);
    let asked = reports.0.iter().filter(|it| !it.placements.is_empty());
    asked.map(|it| answers(reports.collect(it, Access::Connected))).collect()
}
