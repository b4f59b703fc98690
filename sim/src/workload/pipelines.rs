//! Connections that send short pipelines over a few shared keys, in bursts, and MGETs of those keys.

use coterie_protocol::defect::SeededDefect;
use coterie_protocol::model::register::RegisterKey;
use rand::rngs::ChaCha8Rng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt, SeedableRng};

use crate::model::program::Verb;
use crate::world::state::World;

/// One in so many turns starts a burst, which lasts for the next few turns.
const BURST_EVERY: u32 = 16;
const BURST_TURNS: u32 = 3;
const MIXES: [&[Verb]; 3] = [
    &[Verb::Get, Verb::Set],
    &[Verb::Get, Verb::Get, Verb::Set, Verb::SetAndStop],
    &[Verb::Get, Verb::Get, Verb::Set, Verb::Set, Verb::SetAndStop, Verb::Script],
];

pub(crate) struct Pipelines {
    rng: ChaCha8Rng,
    keys: Vec<RegisterKey>,
    mix: &'static [Verb],
    turns_left: u32,
}

pub(super) fn name(seed: u64, number: u32) -> String {
    format!("p{seed}.{number}")
}

impl Pipelines {
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x91e);
        let key = |number| RegisterKey::new(name(seed, number).as_bytes());
        let keys = (0..rng.random_range(2..=4)).filter_map(key).collect();
        Self { keys, mix: MIXES[rng.random_range(0..MIXES.len())], rng, turns_left: 0 }
    }

    pub(crate) fn is_in_burst(&self) -> bool {
        self.turns_left > 0
    }

    pub(crate) fn turn(&mut self, world: &mut World) {
        if self.rng.random_ratio(1, BURST_EVERY) {
            self.turns_left = BURST_TURNS;
        }
        if self.turns_left > 0 {
            self.turns_left -= 1;
            (0..self.rng.random_range(1..=3)).for_each(|_| self.send(world));
            self.read_all(world);
            self.send_uniform(world);
        }
    }

    /// Sends an MGET to any node. Its places would slow down the search for other seeded defects.
    fn read_all(&mut self, world: &mut World) {
        let is_wanted = world.config.defect.is_none_or(|it| it == SeededDefect::ReadKeyByKey);
        if is_wanted && self.rng.random_ratio(1, 2) && world.history.admit() {
            let mut keys = self.keys.clone();
            keys.shuffle(&mut self.rng);
            world.send_multi_read(self.rng.random_range(0..world.config.nodes), keys);
        }
    }

    /// Sends a pipeline that only gets, or only sets, every key. It would slow down the search for seeded defects.
    fn send_uniform(&mut self, world: &mut World) {
        if world.config.defect.is_none() && self.rng.random_ratio(1, 2) && world.history.admit() {
            let verb = if self.rng.random() { Verb::Get } else { Verb::Set };
            let mut commands: Vec<_> = self.keys.iter().map(|key| (key.clone(), verb)).collect();
            commands.shuffle(&mut self.rng);
            world.send_pipeline(self.rng.random_range(0..world.config.nodes), commands);
        }
    }

    /// Sends one pipeline to any node.
    pub(crate) fn send(&mut self, world: &mut World) {
        let Self { rng, keys, mix, .. } = self;
        let (node, length) = (rng.random_range(0..world.config.nodes), rng.random_range(1..=4));
        let commands =
            (0..length).filter_map(|_| Some((keys.choose(rng)?.clone(), *mix.choose(rng)?)));
        let commands = commands.collect();
        if world.history.admit() {
            world.send_pipeline(node, commands);
        }
    }
}
