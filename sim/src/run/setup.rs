//! Draws the workloads and the faults of a run, independently of each other.

use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

use super::draw::{Preset, RunConfig, SCRUB, Sloppiness, draw_length, draw_world};
use crate::checks::ttls::Slack;
use crate::faults::lifecycle::Ageing;
use crate::faults::plan::{Cast, Distances, Kind, Moves, Plan, Span};
use crate::model::clock::{SECOND, Time};
use crate::workload::mixed::Workload;
use crate::workload::registers::Registers;
use crate::workload::sequential::Sequential;
use crate::workload::ttls::Ttls;
use crate::world::state::World;

/// Clients and faults begin when the cluster has had this long to come up.
const WARM_UP: Time = 8 * SECOND;
/// Ops that a worker takes on at a time where requests come in floods.
const IN_FLIGHT_FEW: usize = 8;
/// Bytes that a worker has on their way to the disk there: a dozen records.
const COMMIT_BYTES_FEW: usize = 10 << 10;
/// Bytes of hints that a worker keeps there: as many.
const HINT_BYTES_FEW: u64 = 1 << 10;
/// In a small run, clients and faults are at work for at most this long.
const SMALL_LENGTH_MAX: Time = 40 * SECOND;
/// The values with a TTL in a mixed run, about.
const TTL_VALUES: u64 = 24;

pub(crate) struct Setup {
    pub(crate) world: World,
    pub(crate) plan: Plan,
    /// It is stopped from the start if the run has only other clients.
    pub(crate) workload: Workload,
    pub(crate) clients: Clients,
}

/// The workloads that a run may leave out.
#[derive(Default)]
pub(crate) struct Clients {
    pub(crate) sequential: Option<Sequential>,
    pub(crate) registers: Option<Registers>,
    pub(crate) ttls: Option<Ttls>,
    /// `None` if too many clocks are wrong for TTLs to hold.
    pub(crate) slack: Option<Slack>,
}

impl Setup {
    pub(crate) fn draw(seed: u64, options: &RunConfig) -> Self {
        let mut world = World::new(draw_world(seed, options));
        let (pace, preset) = (world.config.pace, options.preset);
        let begin = WARM_UP / pace;
        world.has_outlines = options.defect.is_none() && seed % 2 == 1;
        let length_max = if options.is_small(seed) { SMALL_LENGTH_MAX } else { Time::MAX };
        let drawn = draw_length(pace, &mut world.rng).min(length_max / pace);
        let length = options.story.and_then(|story| story.length(pace)).unwrap_or(drawn);
        let told = options.story.and_then(|story| story.workload(length));
        let is_mixed = preset == Preset::Mixed && told.is_none();
        let mut workload = told.unwrap_or_else(|| Workload::draw(length, &mut world.rng));
        if options.collects(seed) {
            workload.delete_often();
        }
        if options.keeps_sessions(seed) {
            workload.keep_sessions();
        }
        workload.mixes_sloppy = options.sloppiness(seed) == Sloppiness::SomeRequests;
        let span = Span { begin, heal: begin + length, pace, beat: workload.beat() };
        let ageing = if world.config.control { options.ageing(seed) } else { Ageing::default() };
        let cast = Cast {
            nodes: world.nodes.len() - ageing.spares(),
            founders: world.config.founders,
            disks: world.config.control,
            replicas: world.config.replicas,
            moves: if options.is_still() { Moves::Never } else { Moves::Sometimes },
            theme: options.theme(seed),
        };
        let plan = match options.story {
            Some(story) => story.plan(cast, span, &mut world.rng),
            None => Plan::draw(&cast, span, &mut world.rng),
        };
        let mut setup = Self { world, plan, workload, clients: Clients::default() };
        match preset {
            Preset::Mixed if is_mixed => setup.mix(seed, &cast),
            Preset::Offers => setup.favour_offers(seed),
            Preset::Registers => {
                setup.workload.stopped = true;
                setup.add_registers(seed);
            }
            Preset::Mixed
            | Preset::Keys
            | Preset::Sick
            | Preset::Bandwidth
            | Preset::Verdict
            | Preset::Operator => {}
        }
        // Their keys would draw disk faults away from the keys that expose a seeded defect.
        setup.clients.sequential = options.defect.is_none().then(|| Sequential::new(seed, length));
        if options.may_slew() {
            setup.slew_clocks(seed);
        }
        if is_mixed && options.defect.is_none() {
            setup.narrow_links(seed);
        }
        setup.plan.draw_upgrades(&setup.world);
        setup.plan.draw_ageing(ageing, &mut setup.world);
        setup.adapt_to_faults();
        setup
    }

    fn mix(&mut self, seed: u64, cast: &Cast) {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x313e);
        if rng.random_ratio(2, 3) {
            self.add_registers(seed);
            self.workload.stopped = rng.random_ratio(1, 6);
        }
        self.clients.ttls =
            rng.random_ratio(2, 3).then(|| Ttls::new(seed, self.plan.span, TTL_VALUES));
        if rng.random_ratio(1, 12) {
            self.favour_offers(seed);
        }
        // Only control cores compare clocks. Without them, each node has to trust its own.
        let are_most_right = rng.random_ratio(3, 4) && self.world.config.control;
        if are_most_right {
            self.plan.draw_wrong_minority(cast, &mut rng);
        }
        if are_most_right || !self.plan.changes_clocks() {
            self.clients.slack =
                Some(Slack { drift_ppm: self.plan.drift_ppm, follows_slews: true, late: None });
        }
    }

    /// In one run of three, most nodes slew their clocks, each in its own way.
    fn slew_clocks(&mut self, seed: u64) {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x51e3);
        if rng.random_ratio(1, 3) {
            for node in 0..self.world.config.nodes {
                if rng.random_ratio(2, 3) {
                    self.plan.draw_slews(node, &mut rng);
                }
            }
        }
    }

    /// In one run of eight, the links of one node are so slow that even small messages queue.
    fn narrow_links(&mut self, seed: u64) {
        let (mut rng, world) = (ChaCha8Rng::seed_from_u64(seed ^ 0xba4d), &mut self.world);
        if rng.random_ratio(1, 8) {
            let queue_max = Some(world.paced(2 * SECOND));
            let bandwidth = Some((10_000 << rng.random_range(0..5)) * world.config.pace);
            let links = &mut world.network.bad_links[rng.random_range(0..world.config.founders)];
            (links.bandwidth, links.queue_max) = (bandwidth, queue_max);
        }
    }

    fn add_registers(&mut self, seed: u64) {
        self.clients.registers = Some(Registers::new(seed, self.plan.span));
        // Most drawn networks have a distant link. Without one, terms begin only on demand.
        if seed.is_multiple_of(2) {
            self.plan.distances = Distances::Equal(0);
        }
    }

    fn favour_offers(&mut self, seed: u64) {
        self.workload.overwrite_often();
        self.plan.distances = Distances::Equal(self.world.paced(5_000 + seed % 11 * 2_500));
    }

    fn adapt_to_faults(&mut self) {
        let tuning = &mut self.world.config.tuning;
        if !self.plan.victims.is_empty() {
            // A cached copy would hide the damage on disk from the reads that repair it.
            (tuning.recent_bytes_max, tuning.scrub_interval) = (0, SCRUB);
            self.workload.ask_for_quorums();
        }
        if self.plan.has(Kind::Overload) {
            tuning.in_flight_max = IN_FLIGHT_FEW;
            tuning.commit_bytes_max = COMMIT_BYTES_FEW;
            tuning.hint_bytes_max = HINT_BYTES_FEW;
        }
    }
}
