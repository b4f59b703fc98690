//! Holds a run at a feature level, and raises it during the faults.
//!
//! Every node starts with `upgrade.max_feature_level` at the drawn level, and an upgrade lifts one node's
//! limit. Control cores then negotiate the rise. With the oracle, each node learns of it at its own upgrade.

use coterie_base::ColdSort as _;
use coterie_protocol::wire::FeatureLevel;
use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

use super::inject::Fault;
use super::plan::{Kind, Plan};
use crate::model::clock::SECOND;
use crate::model::event::{Event, News};
use crate::world::state::World;

/// The level at which a seed holds its cluster, or `None` for the newest. One run in five upgrades from
/// the previous release.
pub(crate) fn draw_level_limit(seed: u64) -> Option<FeatureLevel> {
    let is_upgrade = ChaCha8Rng::seed_from_u64(seed ^ 0x1e7e1).random_range(0..5) == 4;
    is_upgrade.then_some(FeatureLevel::OLDEST)
}

impl Plan {
    /// A held run upgrades all nodes, in random order. Where nodes are killed anyway, some restart for it.
    pub(crate) fn draw_upgrades(&mut self, world: &World) {
        let mut rng = ChaCha8Rng::seed_from_u64(world.config.seed ^ 0x0b96);
        if world.config.level_limit.is_none() {
            return;
        }
        let length = self.span.heal - self.span.begin;
        let first = self.span.begin + rng.random_range(0..length / 2);
        for node in 0..world.config.nodes {
            let at = first + rng.random_range(0..length / 4);
            if self.has(Kind::Kill) && rng.random_ratio(1, 3) {
                self.push(at, Fault::Kill(node));
                self.push(at + rng.random_range(1..world.paced(SECOND)), Fault::Start(node));
            }
            self.push(at, Fault::Upgrade(node));
        }
        self.faults.cold_sort_by_key(|fault| fault.0);
    }
}

impl World {
    /// Lifts a node's limit. A running process needs no restart, so the level can rise at any moment
    /// of its life, as it does in production when a member was away.
    pub(crate) fn upgrade(&mut self, node: usize) {
        if self.level_limit(node).is_none() {
            return;
        }
        self.upgraded.insert(node);
        self.trace.say(self.time, Some(node), || "is upgraded".into());
        let Some(process) = &mut self.nodes[node].process else { return };
        let boot = process.number;
        match process.brain.mind_mut() {
            Some(mind) => mind.control.limit_feature_level(FeatureLevel::NEWEST),
            None => self.schedule(0, Event::News { node, boot, news: News::View }),
        }
    }

    pub(crate) fn upgrade_all(&mut self) {
        (0..self.config.nodes).for_each(|node| self.upgrade(node));
    }

    /// The highest level in the view of a running process.
    pub(crate) fn feature_level(&self) -> Option<FeatureLevel> {
        self.feature_levels().max()
    }

    pub(crate) fn feature_levels(&self) -> impl Iterator<Item = FeatureLevel> {
        let views = self.nodes.iter().flat_map(|it| &it.process).flat_map(|it| &it.view);
        views.map(|it| it.feature_level())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Preset;
    use crate::batch::assert_hold;

    #[test]
    fn one_run_in_five_starts_at_the_previous_level() {
        let held = (0..2_000).filter_map(draw_level_limit).count();
        assert!((350..450).contains(&held), "{held}");
    }

    #[test]
    fn held_runs_raise_their_level_during_the_faults() {
        let held = (0..).filter(|seed| draw_level_limit(*seed).is_some()).take(4);
        let rose = held.map(|seed| assert_hold(seed..seed + 1, Preset::Keys).levels);
        assert!(rose.flatten().map(|(_, runs)| runs.rose).sum::<u64>() > 0);
    }
}
