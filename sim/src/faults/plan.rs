//! What is done to the world: a plan drawn from the seed.
//!
//! "Swarm" testing (Groce, Zhang, Eide, Chen, Regehr: *Swarm Testing*, 2012): a seed enables a
//! random subset of the kinds of faults, each at a random rate. Runs with few kinds go deep
//! where runs with all kinds would only make noise.

use std::fmt;

use coterie_base::{ColdSort as _, SmallSet};
use rand::rngs::ChaCha8Rng;
use rand::seq::SliceRandom;
use rand::{Rng, RngExt};

use super::inject::{Fault, Shape};
use super::sickness::Sickness;
use crate::model::clock::{NodeClock, SECOND, Time};
use crate::model::disk::DiskWeather;
use crate::model::event::Event;
use crate::model::network::Weather;
use crate::model::ring::Move;
use crate::model::tally::FaultKind;
use crate::world::state::World;

/// Clocks are off by at most so much: the largest jump that a well-known test of stores injects.
const WALL_OFFSET_MAX_MS: i64 = 288_000;
/// A burst of requests takes about so long.
const BURST: Time = 20_000;
const MS: Time = 1_000;

/// The kinds that a seed may enable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Kill,
    PowerLoss,
    PowerLossOfAll,
    Pause,
    Cut,
    Network,
    Disk,
    Full,
    ClockOffset,
    ClockJump,
    ClockStrobe,
    Damage,
    Wipe,
    Restore,
    Overload,
    RoughStart,
    Twin,
    Ring,
    Remove,
    Sick,
    ColdStart,
    PausedMachine,
    Split,
    ZoneLoss,
    UnwitnessedRollback,
}

/// The kinds that any seed may draw.
const KINDS: [Kind; 20] = [
    Kind::Twin,
    Kind::Kill,
    Kind::PowerLoss,
    Kind::PowerLossOfAll,
    Kind::Pause,
    Kind::Cut,
    Kind::Network,
    Kind::Disk,
    Kind::Full,
    Kind::ClockOffset,
    Kind::ClockJump,
    Kind::ClockStrobe,
    Kind::Damage,
    Kind::Wipe,
    Kind::Restore,
    Kind::Overload,
    Kind::RoughStart,
    Kind::Ring,
    Kind::Remove,
    Kind::Sick,
];

/// When a plan has its faults, in the world's time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    /// Clients begin, and with them the faults.
    pub(crate) begin: Time,
    /// All of it ends and everything is healed.
    pub(crate) heal: Time,
    pub(crate) pace: u64,
    /// How far apart the clients' bursts begin, if they come in bursts: many faults come with one.
    pub(crate) beat: Option<Time>,
}

/// Everything that is going to be done to a world.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) faults: Vec<(Time, Fault)>,
    pub(crate) span: Span,
    /// Nodes whose disks are damaged or lost: at most as many as the claim allows.
    pub(crate) victims: Vec<usize>,
    victims_max: usize,
    /// Nodes that are not started at the beginning: a fault starts them.
    pub(crate) late: SmallSet<usize>,
    pub(super) kinds: Vec<Kind>,
    pub(crate) distances: Distances,
    /// How far the rate of a monotonic clock can be off, in parts per million.
    pub(crate) drift_ppm: u32,
}

/// The delays of the links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Distances {
    /// Some links take up to 20 ms.
    Near,
    /// Sometimes the zones are also far apart.
    Any,
    Equal(Time),
}

/// In which worlds nodes join and leave.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Moves {
    Never,
    Sometimes,
    /// And disks are replaced and members removed in one world of three, each.
    Always,
}

/// Whom a plan is drawn for.
#[derive(Clone, Copy)]
pub(crate) struct Cast {
    pub(crate) nodes: usize,
    /// The first so many nodes.
    pub(crate) founders: usize,
    /// N at the bootstrap.
    pub(crate) replicas: u8,
    /// Whether whole disks may be lost.
    pub(crate) disks: bool,
    pub(crate) moves: Moves,
    /// Just these kinds, and then often; else random ones.
    pub(crate) theme: Option<&'static [Kind]>,
}

impl Plan {
    /// Draws a plan.
    pub(crate) fn draw(cast: &Cast, span: Span, rng: &mut ChaCha8Rng) -> Self {
        let &Cast { nodes, founders, replicas, disks, moves, theme } = cast;
        // Every write asks for a quorum, where disks are at risk.
        let victims_max = usize::from(replicas / 2);
        let mut plan = Self { victims_max, ..Self::told(Vec::new(), span, []) };
        let length = span.heal - span.begin;
        // Who is no founder comes when it is told to, or at the end.
        plan.late.extend((founders..nodes).filter(|_| disks));
        for kind in KINDS {
            let lacks_disks = matches!(kind, Kind::Wipe | Kind::Restore) && !disks;
            if lacks_disks || matches!(kind, Kind::Ring | Kind::Remove) && moves == Moves::Never {
                continue;
            }
            let drawn = match (moves, kind) {
                (Moves::Always, Kind::Ring) => true,
                (Moves::Always, Kind::Twin) => false,
                (Moves::Always, Kind::Wipe | Kind::Remove) => rng.random_ratio(1, 3),
                _ => rng.random_ratio(1, kind.odds()),
            };
            let enabled = theme.map_or(drawn, |kinds| kinds.contains(&kind));
            if !enabled || (plan.has(Kind::Twin) && !kind.spares_the_first()) {
                continue;
            }
            plan.kinds.push(kind);
            if matches!(kind, Kind::ClockOffset | Kind::RoughStart) {
                plan.draw_start(kind, nodes, rng);
                continue;
            }
            let rarest = if theme.is_some() { length / 6 } else { length };
            let mean = rng.random_range(length / 24..=rarest);
            let mut at = span.begin + rng.random_range(0..=mean);
            while at < span.heal {
                plan.draw_one(kind, cast, span.near_a_burst(at, rng), rng);
                at += rng.random_range(mean / 4..=mean * 2);
            }
        }
        if theme.is_some_and(|kinds| kinds.contains(&Kind::Split)) {
            plan.kinds.push(Kind::Split);
            plan.draw_splits(cast, rng);
        }
        if theme.is_some_and(|kinds| kinds.contains(&Kind::UnwitnessedRollback)) {
            plan.kinds.push(Kind::UnwitnessedRollback);
            plan.draw_unwitnessed_rollback(rng);
        }
        if theme.is_some_and(|kinds| kinds.contains(&Kind::ZoneLoss)) {
            plan.kinds.push(Kind::ZoneLoss);
            plan.draw_zone_loss(cast, rng);
        }
        plan.faults.cold_sort_by_key(|fault| fault.0);
        plan
    }

    /// A plan that is told rather than drawn; some nodes are started by it.
    pub(crate) fn told(
        mut faults: Vec<(Time, Fault)>,
        span: Span,
        late: impl IntoIterator<Item = usize>,
    ) -> Self {
        faults.cold_sort_by_key(|fault| fault.0);
        let (victims, late) = (Vec::new(), late.into_iter().collect());
        let (kinds, distances) = (Vec::new(), Distances::Any);
        Self { faults, span, victims, victims_max: 0, late, kinds, distances, drift_ppm: 10_000 }
    }

    /// Only these faults are left, by their place in the plan.
    pub(crate) fn keep(&mut self, places: &[usize]) {
        let all = std::mem::take(&mut self.faults).into_iter().enumerate();
        self.faults = all.filter(|(at, _)| places.contains(at)).map(|(_, fault)| fault).collect();
    }

    /// Whether a kind is enabled.
    pub(crate) fn has(&self, kind: Kind) -> bool {
        self.kinds.contains(&kind)
    }

    /// Draws what is so from the beginning.
    fn draw_start(&mut self, kind: Kind, nodes: usize, rng: &mut ChaCha8Rng) {
        for node in 0..nodes {
            if kind == Kind::ClockOffset && rng.random_ratio(1, 2) {
                let offset = rng.random_range(-WALL_OFFSET_MAX_MS..=WALL_OFFSET_MAX_MS);
                self.push(0, Fault::WallClock(node, offset, FaultKind::ClockOffset));
            }
            if kind == Kind::RoughStart && rng.random_ratio(1, 2) {
                self.late.insert(node);
                self.push(rng.random_range(0..=self.span.begin / 2), Fault::Start(node));
            }
        }
        if kind == Kind::RoughStart {
            let (shape, links) = draw_cut(nodes, rng);
            self.push(0, Fault::Cut(shape, links));
            self.push(rng.random_range(0..=self.span.begin / 2), Fault::Mend);
            self.push(0, Fault::Network(Weather::random(rng)));
            self.push(self.span.begin, Fault::Network(Weather::calm()));
        }
    }

    fn draw_one(&mut self, kind: Kind, cast: &Cast, at: Time, rng: &mut ChaCha8Rng) {
        let nodes = cast.nodes;
        let node = rng.random_range(0..nodes);
        let (moment, spell) = (20 * MS / self.span.pace, 10 * SECOND / self.span.pace);
        let short = at + rng.random_range(moment..=spell);
        let offset = rng.random_range(-WALL_OFFSET_MAX_MS..=WALL_OFFSET_MAX_MS);
        match kind {
            Kind::Kill => {
                let victims = if rng.random_ratio(1, 5) { rng.random_range(1..=nodes) } else { 1 };
                for victim in (0..victims).map(|offset| (node + offset) % nodes) {
                    self.push(at, Fault::Kill(victim));
                    self.push(short + rng.random_range(0..spell / 10), Fault::Start(victim));
                }
            }
            Kind::PowerLoss => {
                self.push(at, Fault::PowerLoss(node));
                self.push(short, Fault::Start(node));
            }
            Kind::PowerLossOfAll => {
                self.push(at, Fault::PowerLossOfAll);
                for node in 0..nodes {
                    self.push(at + rng.random_range(moment..=spell / 3), Fault::Start(node));
                }
            }
            Kind::Pause => {
                self.push(at, Fault::Pause(node));
                self.push(short, Fault::Resume(node));
            }
            Kind::Cut => {
                let (shape, links) = draw_cut(nodes, rng);
                self.push(at, Fault::Cut(shape, links));
                self.push(short, Fault::Mend);
            }
            Kind::Network => self.push(at, Fault::Network(Weather::random(rng))),
            Kind::Disk => self.push(at, Fault::Disk(node, DiskWeather::random(rng))),
            Kind::Full => {
                self.push(at, Fault::Full(node, true));
                self.push(at + rng.random_range(MS..=spell / 10), Fault::Full(node, false));
            }
            Kind::ClockJump => {
                self.push(at, Fault::WallClock(node, offset, FaultKind::ClockJump));
            }
            Kind::ClockStrobe => {
                for flip in 0..rng.random_range(2..12) {
                    let offset = if flip % 2 == 0 { offset } else { 0 };
                    let at = at + flip * rng.random_range(moment..=spell / 30);
                    self.push(at, Fault::WallClock(node, offset, FaultKind::ClockStrobe));
                }
            }
            Kind::Damage => self.draw_damage(node, at, rng),
            Kind::Wipe => {
                let victim = self.victim(node);
                self.push(at, Fault::Wipe(victim));
                self.push(short, Fault::Start(victim));
                self.kill_midway(victim, cast.nodes, short, rng);
            }
            Kind::Restore => {
                let victim = self.victim(node);
                self.push(at, Fault::Snapshot(victim));
                self.push(short, Fault::Restore(victim));
                self.push(short + rng.random_range(0..spell / 10), Fault::Start(victim));
            }
            Kind::Sick => {
                self.push(at, Fault::Sick(node, Sickness::draw(rng)));
                self.push(short + spell / 2, Fault::Cure(node));
            }
            Kind::Twin => self.push(at, Fault::Twin(node)),
            Kind::Ring => self.draw_moves(cast, at, rng),
            Kind::Remove => self.draw_removal(cast, at, rng),
            Kind::Overload => self.push(at, Fault::Overload(node, rng.random_range(12..=24))),
            Kind::ClockOffset
            | Kind::RoughStart
            | Kind::ColdStart
            | Kind::PausedMachine
            | Kind::Split
            | Kind::ZoneLoss
            | Kind::UnwitnessedRollback => {}
        }
    }

    fn draw_damage(&mut self, node: usize, at: Time, rng: &mut ChaCha8Rng) {
        let victim = self.victim(node);
        let fault = if rng.random_ratio(2, 3) { Fault::Flip } else { Fault::Misdirect };
        self.push(at, fault(victim));
    }

    /// Somebody dies for good, and is given up.
    fn draw_removal(&mut self, cast: &Cast, at: Time, rng: &mut ChaCha8Rng) {
        let spell = 10 * SECOND / self.span.pace;
        let victim = self.victim(rng.random_range(0..cast.nodes));
        self.push(at, Fault::Kill(victim));
        // Whoever gives such an admin command tries again until the dead is known to be dead.
        for attempt in 0..4 {
            let after = attempt * spell / 4 + rng.random_range(0..spell / 4);
            self.push(at + after, Fault::Ring(Move::Remove(victim)));
        }
        let other = (victim + rng.random_range(1..cast.nodes.max(2))) % cast.nodes;
        self.kill_midway(other, cast.nodes, at, rng);
        self.push(at + spell + rng.random_range(0..spell), Fault::Start(victim));
    }

    /// Somebody joins, leaves, or gets another share or zone, or N changes. Often a node is killed while one joins or leaves, and
    /// sometimes two admin commands are given at once.
    fn draw_moves(&mut self, cast: &Cast, at: Time, rng: &mut ChaCha8Rng) {
        let &Cast { nodes, founders, replicas, .. } = cast;
        let moment = 20 * MS / self.span.pace;
        let commands = if rng.random_ratio(1, 4) { 2 } else { 1 };
        for _ in 0..commands {
            let any = rng.random_range(0..nodes);
            let guest = if founders < nodes { rng.random_range(founders..nodes) } else { any };
            let what = match rng.random_range(0..14) {
                0..5 => Move::Join(guest),
                5..10 => Move::Leave(any),
                10..12 => Move::Reweigh(any, rng.random_range(1..=4)),
                12 => Move::Rezone(any, rng.random_range(0..3)),
                // Never below what the founders had: as many disks may be lost as that allows.
                _ => Move::Resize(if rng.random_ratio(2, 3) { replicas + 2 } else { replicas }),
            };
            self.push(at + rng.random_range(0..moment), Fault::Ring(what));
            if let Move::Join(at_heart) | Move::Leave(at_heart) = what {
                self.kill_midway(at_heart, nodes, at, rng);
            }
        }
    }

    /// Half of the time, a node is killed soon after a change of the ring or of a disk has begun, and started again: whom it
    /// concerns, or any.
    fn kill_midway(&mut self, at_heart: usize, nodes: usize, begun: Time, rng: &mut ChaCha8Rng) {
        let (moment, spell) = (20 * MS / self.span.pace, 10 * SECOND / self.span.pace);
        if rng.random_ratio(1, 2) {
            let other = rng.random_range(0..nodes);
            let victim = if rng.random_ratio(1, 2) { at_heart } else { other };
            let soon = begun + rng.random_range(0..spell / 4);
            self.push(soon, Fault::Kill(victim));
            self.push(soon + rng.random_range(moment..spell / 4), Fault::Start(victim));
        }
    }

    /// The node whose disk is next: this one, or, if there are as many victims as there may be, one of them.
    fn victim(&mut self, node: usize) -> usize {
        if !self.victims.contains(&node) && self.victims.len() < self.victims_max {
            self.victims.push(node);
        }
        let is_one = self.victims.contains(&node);
        if is_one { node } else { self.victims[node % self.victims.len()] }
    }

    pub(super) fn push(&mut self, at: Time, fault: Fault) {
        self.faults.push((at, fault));
    }
}

impl World {
    /// Draws clocks and distances, starts the nodes that are not late, and schedules the faults.
    pub(crate) fn begin_run(&mut self, plan: &Plan) {
        let (nodes, pace, drift) = (self.config.nodes, self.config.pace, i64::from(plan.drift_ppm));
        for node in 0..nodes {
            let drift = self.rng.random_range(-drift..=drift);
            self.nodes[node].clock = NodeClock::new(drift, pace);
            for other in 0..nodes {
                if self.rng.random_ratio(1, 6) {
                    let far = self.rng.random_range(0..=20_000) / pace;
                    self.network.stretch(node, other, far);
                }
            }
            if !plan.late.contains(&node) {
                self.start(node);
            }
        }
        let has_zones = self.observer.bootstrapped().members.iter().any(|it| !it.zone.is_empty());
        if plan.distances == Distances::Any && has_zones && self.config.seed % 4 == 3 {
            let way: Time = self.rng.random_range(30_000..=100_000);
            self.trace.say(self.time, None, || format!("zones are {way} µs apart each way"));
            self.network.separate_zones(way / pace);
        }
        if let Distances::Equal(way) = plan.distances {
            (0..nodes * nodes).for_each(|at| self.network.stretch(at / nodes, at % nodes, way));
        }
        if self.config.control {
            self.begin_streams();
        }
        for (at, fault) in plan.faults.iter().enumerate() {
            self.schedule(fault.0, Event::Planned(at));
        }
    }
}

impl Span {
    /// The same time, or one within the burst that is nearest before it.
    fn near_a_burst(self, at: Time, rng: &mut ChaCha8Rng) -> Time {
        let beat = self.beat.filter(|_| rng.random_ratio(2, 3));
        let within = rng.random_range(0..BURST);
        beat.map_or(at, |beat| (at / beat * beat + within).clamp(self.begin, self.heal))
    }
}

impl Kind {
    /// One seed in so many has it.
    pub(super) fn odds(self) -> u32 {
        match self {
            Self::Kill
            | Self::PowerLoss
            | Self::PowerLossOfAll
            | Self::Pause
            | Self::Cut
            | Self::Network
            | Self::Disk
            | Self::Full
            | Self::ClockJump
            | Self::ClockStrobe => 2,
            Self::ClockOffset | Self::Damage | Self::Overload | Self::RoughStart => 4,
            Self::Ring | Self::Sick | Self::ColdStart | Self::PausedMachine => 3,
            Self::Wipe | Self::Restore | Self::UnwitnessedRollback => 6,
            Self::Twin | Self::Remove | Self::Split | Self::ZoneLoss => 8,
        }
    }

    /// Whether the first of two processes with one identity can always be asked for. Where it
    /// cannot, whoever is there takes its place: a directory that was moved looks like that, too.
    fn spares_the_first(self) -> bool {
        match self {
            Self::Kill
            | Self::PowerLoss
            | Self::PowerLossOfAll
            | Self::Pause
            | Self::Cut
            | Self::Disk
            | Self::Damage
            | Self::Wipe
            | Self::Restore
            | Self::Ring
            | Self::Remove
            | Self::Sick
            | Self::ColdStart
            | Self::PausedMachine
            | Self::Split
            | Self::ZoneLoss
            | Self::UnwitnessedRollback
            | Self::RoughStart => false,
            Self::Network
            | Self::Full
            | Self::ClockOffset
            | Self::ClockJump
            | Self::ClockStrobe
            | Self::Overload
            | Self::Twin => true,
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tenths = self.span.heal / (SECOND / 10);
        let (whole, tenth) = (tenths / 10, tenths % 10);
        let count = self.faults.len();
        write!(f, "{count} faults until {whole}.{tenth} s, of the kinds {:?}", self.kinds)
    }
}

/// Draws a partition: its shape and the links that are cut.
fn draw_cut(nodes: usize, rng: &mut impl Rng) -> (Shape, Vec<(usize, usize)>) {
    let mut order: Vec<usize> = (0..nodes).collect();
    order.shuffle(rng);
    let all = || (0..nodes).flat_map(|a| (0..nodes).map(move |b| (a, b))).filter(|(a, b)| a != b);
    let split = rng.random_range(1..nodes);
    let left = |node: usize| order[..split].contains(&node);
    match rng.random_range(0..5) {
        0 => (Shape::Symmetric, all().filter(|&(a, b)| left(a) != left(b)).collect()),
        1 => (Shape::OneWay, all().filter(|&(a, b)| left(a) && !left(b)).collect()),
        2 => {
            let alone = order[0];
            (Shape::Single, all().filter(|&(a, b)| a == alone || b == alone).collect())
        }
        3 => {
            let bridge = order[nodes - 1];
            let apart = |a: usize, b: usize| left(a) != left(b) && a != bridge && b != bridge;
            (Shape::Bridge, all().filter(|&(a, b)| apart(a, b)).collect())
        }
        _ => {
            let rate = rng.random_range(1..=7);
            (Shape::Ragged, all().filter(|_| rng.random_ratio(rate, 10)).collect())
        }
    }
}
