//! Draws the slow events of a cluster's life: disks that fill with data, and nodes that die.

use coterie_base::ColdSort as _;
use coterie_protocol::defect::SeededDefect;
use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

use super::inject::{Fault, Shape};
use super::plan::{Kind, Plan};
use crate::model::clock::SECOND;
use crate::model::lifecycle::Lifecycle;
use crate::world::state::World;

/// Enough to hold every replica at the usual replication factor.
pub(crate) const SPARES: usize = 3;

/// Which of these a run has. It needs control cores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ageing {
    pub(crate) has_small_disks: bool,
    pub(crate) heals: bool,
}

impl Ageing {
    /// Runs with other seeded defects have neither, so that those are met as soon as before.
    pub(crate) fn draw(seed: u64, defect: Option<SeededDefect>) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0xa6e);
        let (has_small_disks, heals) = match defect {
            None => (rng.random_ratio(1, 4), rng.random_ratio(1, 3)),
            Some(defect) => (defect == SeededDefect::WaitForFullDisks, defect.is_of_healing()),
        };
        Self { has_small_disks, heals }
    }

    pub(crate) fn spares(self) -> usize {
        if self.has_small_disks { SPARES } else { 0 }
    }
}

impl Plan {
    /// Sizes the disks, configures healing, and adds the deaths that call for it.
    pub(crate) fn draw_ageing(&mut self, ageing: Ageing, world: &mut World) {
        if ageing == Ageing::default() {
            return;
        }
        let mut rng = ChaCha8Rng::seed_from_u64(world.config.seed ^ 0x11fe);
        let (mut lifecycle, nodes) = (Lifecycle::default(), world.config.nodes - ageing.spares());
        lifecycle.spares = ageing.spares();
        lifecycle.held.extend(nodes..world.config.nodes);
        if ageing.has_small_disks {
            let typical: u64 = 200 << rng.random_range(0..6);
            for node in &mut world.nodes[..nodes] {
                let size = rng.random_range(typical * 2 / 3..=typical * 4 / 3);
                node.disk.capacity = rng.random_ratio(5, 6).then_some(size);
            }
        }
        // The members could not tell which of two processes with one node ID is to be replaced.
        if ageing.heals && !self.has(Kind::Twin) {
            lifecycle.heal_after_ms = rng.random_range(4_000..=9_000);
            lifecycle.gc_pause_ms = rng.random_ratio(1, 2).then_some(0);
            for _ in 0..if rng.random_ratio(1, 4) { 2 } else { 1 } {
                self.draw_death(rng.random_range(0..world.config.founders), nodes, world, &mut rng);
            }
            self.faults.cold_sort_by_key(|fault| fault.0);
        }
        world.lifecycle = Some(lifecycle);
    }

    /// The node is often cut off first, so that it alone has some writes. It returns at any step of
    /// its replacement, or after the last.
    fn draw_death(&mut self, node: usize, nodes: usize, world: &World, rng: &mut ChaCha8Rng) {
        let at = rng.random_range(self.span.begin..self.span.heal);
        if rng.random_ratio(1, 2) {
            let others = (0..nodes).filter(|other| *other != node);
            let links = others.flat_map(|other| [(node, other), (other, node)]).collect();
            let before = at.saturating_sub(rng.random_range(0..world.paced(8 * SECOND)));
            self.push(before.max(self.span.begin), Fault::Cut(Shape::Single, links));
            self.push(at + 1, Fault::Mend);
        }
        self.push(at, Fault::Die(node));
        if rng.random_ratio(1, 3) {
            self.push(
                at + world.paced(rng.random_range(4 * SECOND..20 * SECOND)),
                Fault::Return(node),
            );
        }
    }
}
