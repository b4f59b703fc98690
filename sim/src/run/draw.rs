//! Which world a seed makes, and what it is about.

use coterie_protocol::defect::SeededDefect;
use coterie_protocol::step::Tuning;
use coterie_protocol::wire::FeatureLevel;
use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};

use crate::faults::lifecycle::Ageing;
use crate::faults::plan::Kind;
use crate::faults::sites::ZONES;
use crate::faults::upgrades::draw_level_limit;
use crate::model::clock::{PACE, SECOND, Time};
use crate::model::trace::TraceMode;
use crate::report::shrunk::Limits;
use crate::story::Story;
use crate::world::state::WorldConfig;

/// From one round of collection to the next; none in half of the worlds.
const COLLECT: [Time; 6] = [0, 0, 0, 5 * SECOND, 15 * SECOND, 45 * SECOND];
/// A world with many partitions takes as long as two with few, most of it to find equal what holds nothing.
const PARTITIONS: [u16; 8] = [16, 16, 32, 32, 64, 64, 128, 256];
/// One seed in so many has each of the themes that need no seeded defect.
const THEME_EVERY: u64 = 16;
/// Disks that are new in their places, and dead records that go meanwhile.
const NEWCOMERS: &[Kind] = &[Kind::Kill, Kind::Cut, Kind::Wipe, Kind::Restore, Kind::Ring];
/// Records that are lost one by one, while others are late: in the smallest world, where each copy counts.
const DAMAGE: &[Kind] = &[Kind::Pause, Kind::Cut, Kind::Damage];
/// Hints that arrive late, while dead records go.
const LATE_HINTS: &[Kind] = &[Kind::Kill, Kind::Cut, Kind::Network];
/// Nothing that keeps a dead member from being replaced.
const DEATHS: &[Kind] = &[Kind::Disk];
/// Five nodes that are cut three to two, while clients update and delete sessions.
const SPLITS: &[Kind] = &[Kind::Split];
/// One of three zones is destroyed.
const ZONE_LOSS: &[Kind] = &[Kind::ZoneLoss];
/// One of three disks is rolled back while the only node that knows better is down.
const ROLLBACK: &[Kind] = &[Kind::UnwitnessedRollback];
/// The seeded defects that show only where hints count.
const NEED_SLOPPY: [SeededDefect; 4] = [
    SeededDefect::CountNodeTwice,
    SeededDefect::CountReplicaAndHint,
    SeededDefect::IgnoreZones,
    SeededDefect::SloppyDeleteLoses,
];
/// Those that break a promise which only the default makes.
const NEED_DEFAULT: [SeededDefect; 2] = [SeededDefect::CountHints, SeededDefect::AbsentPeerVouches];
/// From one round of comparisons to the next: a tenth of the usual.
pub(crate) const ROUND: Time = 60 * SECOND;
/// From one scrub to the next; and where nothing is damaged behind anybody's back, so that none has anything to find.
pub(crate) const SCRUB: Time = 60 * SECOND;
pub(crate) const SCRUB_IDLE: Time = 600 * SECOND;

/// Which workloads and faults a run may draw.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Preset {
    #[default]
    Mixed,
    Keys,
    Registers,
    /// Overwrites in a small cluster whose nodes are all distant.
    Offers,
    Sick,
    /// The largest values on the slowest links.
    Bandwidth,
    Verdict,
    /// Clusters with a past, and an operator who follows the advice of `status`.
    Operator,
}

/// Who asks for a sloppy quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sloppiness {
    Nobody,
    SomeRequests,
    Cluster,
}

/// How to run a seed.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunConfig {
    pub(crate) preset: Preset,
    /// Whether lines are wanted.
    pub(crate) trace: TraceMode,
    /// What is left out of what the seed says.
    pub(crate) limits: Limits,
    /// What is told rather than drawn.
    pub(crate) story: Option<Story>,
    /// The mistake that the cores are to make.
    pub(crate) defect: Option<SeededDefect>,
    /// Whether failed runs are only reported: they are not shrunk, and do not end a range of seeds.
    pub(crate) keep_going: bool,
}

impl RunConfig {
    #[cfg(test)]
    pub(crate) fn of(preset: Preset, defect: Option<SeededDefect>) -> Self {
        Self { preset, defect, ..Self::default() }
    }

    /// Whether the run is short and has few partitions. It has as many faults, at a fraction of the cost.
    pub(crate) fn is_small(&self, seed: u64) -> bool {
        self.preset == Preset::Offers || self.preset == Preset::Mixed && !seed.is_multiple_of(13)
    }

    /// The feature level at which the run is held. Seeded defects and the operator's advice are about the
    /// newest level.
    pub(crate) fn level_limit(&self, seed: u64) -> Option<FeatureLevel> {
        draw_level_limit(seed).filter(|_| self.defect.is_none() && self.preset != Preset::Operator)
    }

    /// Five runs in six keep the default settings. The search for a seeded defect uses both settings,
    /// because a sloppy quorum reaches more states of hints, and the default has stricter checks.
    pub(crate) fn sloppiness(&self, seed: u64) -> Sloppiness {
        match (self.defect, ChaCha8Rng::seed_from_u64(seed ^ 0x5109).random_range(0..6)) {
            (Some(defect), _) if NEED_SLOPPY.contains(&defect) => Sloppiness::Cluster,
            (Some(defect), 0..3) if !NEED_DEFAULT.contains(&defect) => Sloppiness::Cluster,
            (None, 0) => Sloppiness::Cluster,
            (None, 1 | 2) => Sloppiness::SomeRequests,
            _ => Sloppiness::Nobody,
        }
    }

    /// Slews widen the tolerance for TTLs, which could hide a seeded defect.
    pub(crate) fn may_slew(&self) -> bool {
        self.defect.is_none_or(|defect| defect == SeededDefect::SlewIgnored)
    }

    /// Whether nobody joins or leaves: a mistake that has nothing to do with that is met sooner without.
    pub(crate) fn is_still(&self) -> bool {
        self.defect.is_some_and(|mistake| !mistake.is_of_the_ring())
    }

    /// Whether it is about dead records that go: much is deleted, and collected often.
    pub(crate) fn collects(&self, seed: u64) -> bool {
        [Some(NEWCOMERS), Some(LATE_HINTS), Some(DEATHS)].contains(&self.theme(seed))
    }

    /// The slow events of a run, if it has control cores.
    pub(crate) fn ageing(&self, seed: u64) -> Ageing {
        // A death in addition to a lost zone or disk would destroy more than the guarantee allows.
        let is_drawn = self.story.is_none()
            && !matches!(self.preset, Preset::Sick | Preset::Verdict)
            && !matches!(self.theme(seed), Some(ZONE_LOSS | ROLLBACK));
        if is_drawn { Ageing::draw(seed, self.defect) } else { Ageing::default() }
    }

    /// Just these kinds of faults, where few seeds have them together by chance: those that bring a mistake out, or
    /// those of newcomers.
    pub(crate) fn theme(&self, seed: u64) -> Option<&'static [Kind]> {
        match self.defect {
            Some(SeededDefect::CountRebuilding | SeededDefect::KeepActorAfterLoss) => Some(DAMAGE),
            Some(SeededDefect::TakeUntold) => Some(NEWCOMERS),
            Some(SeededDefect::ConfirmWithoutBarrier) => Some(LATE_HINTS),
            Some(
                SeededDefect::CountHints
                | SeededDefect::SloppyDeleteLoses
                | SeededDefect::HideConflict,
            ) => Some(SPLITS),
            Some(SeededDefect::IgnoreZones) => Some(ZONE_LOSS),
            Some(SeededDefect::AbsentPeerVouches) => Some(ROLLBACK),
            Some(mistake) if mistake.is_of_healing() => Some(DEATHS),
            Some(mistake) if mistake.is_of_the_ring() => Some(&[Kind::Kill, Kind::Cut, Kind::Ring]),
            Some(_) => None,
            None if self.story.is_some() => None,
            None => match (seed % THEME_EVERY, self.preset) {
                (15, _) => Some(NEWCOMERS),
                (7, Preset::Mixed | Preset::Keys) => Some(SPLITS),
                (11, Preset::Mixed | Preset::Keys) => Some(ZONE_LOSS),
                (3, Preset::Mixed | Preset::Keys | Preset::Registers) => Some(ROLLBACK),
                _ => None,
            },
        }
    }

    /// Whether the clients also keep sessions, which get writes both with and without a context.
    pub(crate) fn keeps_sessions(&self, seed: u64) -> bool {
        self.theme(seed) == Some(SPLITS)
            || self.defect.is_none() && self.story.is_none() && seed % 5 == 2
    }
}

/// The world that a seed makes.
pub(crate) fn draw_world(seed: u64, options: &RunConfig) -> WorldConfig {
    let mut rng = ChaCha8Rng::seed_from_u64(seed ^ 0x5eed);
    let founders: usize = rng.random_range(3..=7);
    let replicas = if founders >= 5 && rng.random_ratio(1, 4) { 5 } else { 3 };
    let (founders, replicas) = match options.preset {
        Preset::Offers => (founders.min(if seed % 7 < 4 { 3 } else { 5 }), 3),
        _ => (founders, replicas),
    };
    let nodes = options.limits.nodes(founders, replicas);
    let recent_bytes_max = *[0, 250, 1 << 20].get(rng.random_range(0..3)).unwrap_or(&0);
    let control = rng.random_ratio(1, 2);
    let still = options.is_still();
    let joiners = if still { 0 } else { rng.random_range(0..=2) };
    let mut drawn = WorldConfig {
        seed,
        nodes: nodes + joiners,
        founders: nodes,
        auto_join: !still && rng.random_ratio(1, 2),
        replicas,
        zones: None,
        partitions: *PARTITIONS.get(rng.random_range(0..8)).unwrap_or(&16),
        workers: rng.random_range(1..=2),
        pace: if rng.random_ratio(1, 100) { 1 } else { PACE },
        control,
        level_limit: options.level_limit(seed),
        sloppy: options.sloppiness(seed) == Sloppiness::Cluster,
        tuning: Tuning {
            recent_bytes_max,
            sync_interval: ROUND,
            scrub_interval: SCRUB_IDLE,
            collect_interval: *COLLECT.get(rng.random_range(0..6)).unwrap_or(&0),
            collect_rest: rng.random_range(100..=20_000),
            bygone_max: if seed % 3 == 1 { 16 } else { 2 },
            // Groups have only a few items. The smaller bound holds one of them.
            deleted_run_min: 1,
            snapshot_bytes_max: if seed % 4 == 1 { 300 } else { 1 << 20 },
            ..Tuning::default()
        },
        trace: options.trace,
        defect: options.defect,
    };
    if options.collects(seed) {
        drawn.tuning.collect_interval = 5 * SECOND;
    }
    if options.is_small(seed) {
        drawn.partitions = 16;
    }
    let ageing = options.ageing(seed);
    drawn.control |= options.defect.is_some() && ageing != Ageing::default();
    let mut config = match options.theme(seed) {
        Some(NEWCOMERS) => WorldConfig { nodes: nodes + 2, control: true, ..drawn },
        Some(DAMAGE) => WorldConfig { nodes: 3, founders: 3, replicas: 3, control: false, ..drawn },
        Some(SPLITS) => WorldConfig { nodes: 5, founders: 5, replicas: 3, ..drawn },
        Some(ROLLBACK) => {
            WorldConfig { nodes: 3, founders: 3, replicas: 3, control: true, ..drawn }
        }
        Some(ZONE_LOSS) => {
            // No zone has half of the members.
            let nodes = nodes.max(5);
            WorldConfig { nodes, founders: nodes, zones: Some(ZONES), control: true, ..drawn }
        }
        _ => options.story.map_or(drawn.clone(), |story| story.stage(drawn)),
    };
    if config.control {
        config.nodes += ageing.spares();
    }
    config
}

/// How long clients and faults are at work, in the world's time: mostly short, for what goes wrong
/// goes wrong soon; sometimes long.
pub(crate) fn draw_length(pace: u64, rng: &mut impl RngExt) -> Time {
    let tenths = match rng.random_range(0..6) {
        _ if pace == 1 => rng.random_range(50..=100),
        0..3 => rng.random_range(5..=20),
        3..5 => rng.random_range(20..=60),
        _ => rng.random_range(60..=160),
    };
    tenths * SECOND / 10
}
