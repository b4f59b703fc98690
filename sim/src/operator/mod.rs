//! A cluster's life, with an operator who does only what `coterie status` advises.
//!
//! ```text
//!   one node or many ─▶ grow, shrink, heal ─▶ overlapping faults ─▶ absent nodes return
//!                        └───── after each stage, the operator must reach a healthy cluster ─────┘
//! ```
//!
//! Healthy means that `status` says OK, that every key has N copies, and in the end that both key spaces
//! take writes. Nothing may be lost, unless the operator has followed advice that says so.

mod checks;
mod cluster;
mod data;
mod events;
mod follow;
mod hosts;
mod status;
#[cfg(test)]
mod tests;

use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

use self::cluster::{Cluster, HEAL_AFTER, HOSTS};
use self::events::Stage;
use self::follow::{Operator, Outcome};
use super::model::clock::PACE;
use super::model::lifecycle::Lifecycle;
use super::report::totals::Totals;
use super::run::draw::RunConfig;
use super::run::script::Script;
use super::world::state::{World, WorldConfig};

pub(super) struct Life {
    cluster: Cluster,
    stages: Vec<Stage>,
}

impl Life {
    pub(super) fn draw(seed: u64, options: &RunConfig) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x09e2);
        let founders = [1, 1, 3, 4, 4, 5][rng.random_range(0..6)];
        let mut world = World::new(WorldConfig {
            founders,
            replicas: if founders == 1 { 1 } else { 3 },
            auto_join: rng.random_ratio(4, 5),
            partitions: if rng.random_ratio(1, 4) { 16 } else { 8 },
            pace: PACE,
            defect: options.defect,
            ..WorldConfig::new(seed, HOSTS, options.trace)
        });
        world.lifecycle =
            Some(Lifecycle { heal_after_ms: HEAL_AFTER / 1000, ..Lifecycle::default() });
        let stages = events::draw(founders, &mut rng);
        let (hosts, watch) = Default::default();
        Self { cluster: Cluster { world, rng, hosts, watch }, stages }
    }
}

impl Script for Life {
    fn world(&mut self) -> &mut World {
        &mut self.cluster.world
    }

    fn faults(&self) -> (usize, String) {
        (self.stages.len(), format!("stages: {:?}", self.stages))
    }

    fn play(&mut self, options: &RunConfig, totals: &mut Totals) -> Result<(), String> {
        let cluster = &mut self.cluster;
        cluster.bootstrap();
        Operator::default().recover(cluster, totals)?;
        cluster.write_data()?;
        let stages = self.stages.iter().enumerate();
        for (_, stage) in stages.filter(|(number, _)| options.limits.keeps_fault(*number)) {
            let mut operator = stage.operator(cluster);
            for event in &stage.0 {
                cluster.inflict(*event, totals)?;
            }
            if operator.recover(cluster, totals)? == Outcome::Salvaged {
                return Ok(());
            }
            cluster.check_copies()?;
            cluster.check_deleted_engines()?;
        }
        if (0..cluster.world.config.founders).all(|at| !cluster.is_member(at)) {
            totals.cover("no initial member is left");
        }
        // These requests may be the ones that fill a disk. Then `status` must say so, and lead out again.
        let requests = |it: &mut Cluster| it.check_registers().and_then(|()| it.probe());
        let mut result = requests(cluster);
        if result.is_err() && cluster.world.nodes.iter().any(|it| it.disk.pressure().0) {
            Operator::default().recover(cluster, totals)?;
            result = requests(cluster);
        }
        result.map_err(|what| format!("status says OK, but {what}"))
    }
}
