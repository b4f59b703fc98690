//! One seed, one run.
//!
//! ```text
//!   start ── safety: clients and faults ── heal ── hints drain ── homes agree ── ALL read of every key ── judge
//!            until everybody is tired      late    bounded        bounded        bounded
//! ```
//!
//! All times below are the nodes' own; in most worlds they live at twenty times the world's
//! pace, so that a run of six hundred of their seconds takes thirty of the world's.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use rand::seq::SliceRandom;

use super::draw::{ROUND, RunConfig, SCRUB, draw_length, draw_world};
use crate::protocol::op::Op;
use crate::protocol::quorum::Consistency;
use crate::sim::faults::inject::Fault;
use crate::sim::faults::plan::{Cast, Kind, Moves, Plan, Span};
use crate::sim::model::clock::{SECOND, Time};
use crate::sim::model::history::End;
use crate::sim::model::trace::TraceMode;
use crate::sim::observer::violation::Check;
use crate::sim::report::checked::Checked;
use crate::sim::report::shrunk::Size;
use crate::sim::report::summary::{Report, RunStats};
use crate::sim::story::Story;
use crate::sim::workload::mixed::{TURNS, Workload};
use crate::sim::workload::sequential::{Judged, SEQUENTIAL, Sequential};
use crate::sim::world::state::{LevelLimit, Notice, World, WorldConfig};
use crate::types::Key;

/// Clients and faults begin when the cluster has had this long to come up.
const WARM_UP: Time = 8 * SECOND;
/// After the last message that was under way at the healing has arrived, coordinators wait for
/// answers that were lost for ten seconds: until then they leave the key to the write under way.
const LATE: Time = 12 * SECOND;
/// Hints must be gone this long after the healing.
const DRAIN_MAX: Time = 90 * SECOND;
/// Homes must agree this long after the hints are gone, by what they do of their own accord: two
/// rounds of comparisons, and the scrub that finds what was damaged behind their backs.
const AGREE_MAX: Time = 210 * SECOND;
/// In one seed of so many it is seen that the round after that finds nothing to do: homes that exchange what they have
/// agreed on would do so in most worlds, and the wait takes a tenth of a run.
const IDLE_ROUND_EVERY: u64 = 9;
/// Exchanges that are under way when homes agree are over by then.
const EXCHANGE: Time = 3 * SECOND;
/// Every key must have been read at ALL within this, and every replica repaired.
const REPAIR_MAX: Time = 60 * SECOND;
/// What is under way after all that must have ended within this.
const REST_MAX: Time = 30 * SECOND;
/// Ops that a worker takes on at a time where requests come in floods.
const IN_FLIGHT_FEW: usize = 8;
/// Bytes that a worker has on their way to the disk there: a dozen records.
const COMMIT_BYTES_FEW: usize = 10 << 10;
/// Bytes of hints that a worker keeps there: as many.
const HINT_BYTES_FEW: u64 = 1 << 10;
/// A run has at most so many events: a core that never rests is a finding, not a hang.
const EVENTS_MAX: u64 = 3_000_000;
/// ALL reads that are under way at a time at the end.
const FINAL_READS: usize = 8;
/// The client's number of those reads: no client of the workload.
const JUDGE: usize = usize::MAX;
/// In a run for offers, clients and faults are at work for at most this long.
const OFFERS_LENGTH_MAX: Time = 40 * SECOND;

/// Runs one seed to its verdict.
pub(crate) fn run(seed: u64, options: &RunConfig) -> Report {
    run_judged(seed, options).0
}

pub(super) fn run_judged(seed: u64, options: &RunConfig) -> (Report, Judged) {
    let made = catch_unwind(AssertUnwindSafe(|| {
        Runner::new(draw_world(seed, options), Time::MAX, options)
    }));
    let Ok(mut runner) = made else {
        return (Report::of_panic(seed, options.story), Judged::default());
    };
    runner.run_caught();
    let judged = runner.judged;
    (runner.report(), judged)
}

/// Runs a seed with the usual faults and checks, in a small cluster whose nodes are all distant.
pub(crate) fn check_offers(seed: u64, trace: TraceMode) -> Checked {
    let mut options = RunConfig { trace, ..RunConfig::default() };
    options.limits.nodes = Some(if seed % 7 < 4 { 3 } else { 5 });
    let drawn = draw_world(seed, &options);
    let config =
        WorldConfig { replicas: 3, partitions: 16, level_limit: LevelLimit::None, ..drawn };
    let mut runner = Runner::new(config, OFFERS_LENGTH_MAX, &options);
    runner.workload.overwrite_often();
    runner.delay = Some(runner.world.paced(5_000 + seed % 11 * 2_500));
    runner.run_caught();
    let names = ["offers matched", "offers refused", "offers abandoned"];
    let covered = names.into_iter().zip(runner.world.offers()).collect();
    let report = runner.report();
    let failures = report.violations.iter().take(1).map(|it| (seed, it.to_string())).collect();
    Checked { seeds: 1, covered, failures, trace: report.lines }
}

struct Runner {
    world: World,
    workload: Workload,
    sequential: Option<Sequential>,
    judged: Judged,
    plan: Plan,
    /// The delay of every link, in place of the plan's.
    delay: Option<Time>,
    seed: u64,
    story: Option<Story>,
    /// The ALL read of each key that has been answered.
    final_reads: BTreeMap<Key, usize>,
    unread: Vec<Key>,
    overwritten: u64,
    /// The world had more events than any sound run: no further verdict means anything.
    exhausted: bool,
}

impl Runner {
    fn new(config: WorldConfig, length_max: Time, options: &RunConfig) -> Self {
        let (seed, pace) = (config.seed, config.pace);
        let mut world = World::new(config);
        let begin = WARM_UP / pace;
        let drawn = draw_length(pace, &mut world.rng).min(length_max / pace);
        let length = options.story.and_then(|story| story.length(pace)).unwrap_or(drawn);
        let told = options.story.and_then(|story| story.workload(length));
        let mut workload = told.unwrap_or_else(|| Workload::draw(length, &mut world.rng));
        if options.collects(seed) {
            workload.delete_often();
        }
        let span = Span { begin, heal: begin + length, pace, beat: workload.beat() };
        let cast = Cast {
            nodes: world.nodes.len(),
            founders: world.config.founders,
            disks: world.config.control,
            replicas: world.config.replicas,
            moves: if options.is_still() { Moves::Never } else { Moves::Sometimes },
            theme: options.theme(seed),
        };
        let mut plan = match options.story {
            Some(story) => story.plan(cast, span, &mut world.rng),
            None => Plan::draw(&cast, span, &mut world.rng),
        };
        if !plan.victims.is_empty() {
            // A good copy in memory would hide the damage on disk from the reads that mend it.
            world.config.tuning.recent_bytes_max = 0;
            world.config.tuning.scrub_interval = SCRUB;
            workload.ask_for_quorums();
        }
        if plan.has(Kind::Overload) {
            world.config.tuning.in_flight_max = IN_FLIGHT_FEW;
            world.config.tuning.commit_bytes_max = COMMIT_BYTES_FEW;
            world.config.tuning.hint_bytes_max = HINT_BYTES_FEW;
        }
        if let Some(faults) = &options.limits.faults {
            plan.keep(faults);
        }
        if let Some(window) = &options.limits.ops {
            workload.limit(window);
        }
        Self {
            world,
            workload,
            // Their keys would draw disk faults away from the keys that expose a seeded defect.
            sequential: options.defect.is_none().then(|| Sequential::new(seed, length)),
            judged: Judged::default(),
            plan,
            delay: None,
            seed,
            story: options.story,
            final_reads: BTreeMap::new(),
            unread: Vec::new(),
            overwritten: 0,
            exhausted: false,
        }
    }

    /// Runs, and reports a panic as a violation.
    fn run_caught(&mut self) {
        let done = catch_unwind(AssertUnwindSafe(|| self.run()));
        if let Err(panic) = done {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
            let what = format!("the core panicked: {}", text.unwrap_or_default());
            let time = self.world.time;
            self.world.observer.violate(Check::Panic, time, what);
        }
    }

    fn run(&mut self) {
        self.begin();
        self.until(self.plan.span.heal, |_| false);
        self.world.heal();
        self.workload.stopped = true;
        let healed = self.world.time;
        let late = self.world.network.last_arrival().max(healed);
        self.until(late + self.world.paced(LATE), |_| false);
        let drained = self.until(late + self.world.paced(DRAIN_MAX), |runner| {
            let world = &runner.world;
            world.hints_left() == 0 && world.partitions_lost() == 0 && world.is_ring_still()
        });
        if self.exhausted {
            return;
        }
        if drained {
            self.agree();
        } else {
            self.violate_hints("after healing");
        }
        let read_at = self.world.time;
        self.read_all();
        if drained {
            self.settle(read_at);
        }
        self.overwritten = self.world.judge(&self.workload.keys, &self.final_reads);
        if let Some(sequential) = &self.sequential {
            self.judged = sequential.judge(&mut self.world, &self.final_reads);
        }
    }

    /// Homes come to agree without a reader's help; in some worlds, the next round is seen to find nothing to do.
    fn agree(&mut self) {
        let until = self.world.time + self.world.paced(AGREE_MAX);
        let divergent = |runner: &Self| runner.world.divergent(&runner.workload.keys);
        if !self.until(until, |runner| divergent(runner).is_none()) {
            let copies = divergent(self).map(|copies| copies.describe());
            let what = format!("replicas still differ: {}", copies.unwrap_or_default());
            return self.world.observer.violate(Check::C6, self.world.time, what);
        }
        if !self.seed.is_multiple_of(IDLE_ROUND_EVERY) {
            return;
        }
        let agreed_at = self.world.time;
        self.until(self.world.time + self.world.paced(EXCHANGE), |_| false);
        let (before, collected) = (self.world.exchanged(), self.world.counts.collected);
        self.until(self.world.time + self.world.paced(ROUND + EXCHANGE), |_| false);
        let more = self.world.exchanged() - before;
        // Homes apply a round of collection one after the other, and differ in between.
        // The same goes for a value that none of them had freed when they agreed.
        let frees = self
            .workload
            .keys
            .iter()
            .any(|it| self.world.observer.freed.since(it, agreed_at).is_some());
        if more > 0 && self.world.counts.collected == collected && !frees {
            let what = format!("the replicas agreed, but {more} more records were exchanged");
            self.world.observer.violate(Check::C6, self.world.time, what);
        }
    }

    /// After the ALL reads all homes are equal, and everything comes to rest.
    fn settle(&mut self, read_at: Time) {
        let began = self.world.time;
        // A home that has just collected a record takes no repair with it, though others may: that is left to comparisons.
        // So is a value that was first freed after its read.
        let repaired =
            self.until(began + self.world.paced(REPAIR_MAX), |Self { world, workload, .. }| {
                let mut keys = workload.keys.iter().filter(|key| {
                    !world.observer.collected.has(key)
                        && world.observer.freed.since(key, read_at).is_none()
                });
                world.hints_left() == 0 && keys.all(|key| world.copies(key).agree())
            });
        let settled = repaired
            && self.until(began + self.world.paced(AGREE_MAX), |runner| {
                runner.world.hints_left() == 0
                    && runner.world.divergent(&runner.workload.keys).is_none()
            });
        if !settled {
            self.violate_divergence();
        }
        let until = self.world.time + self.world.paced(REST_MAX);
        self.until(until, |runner| runner.world.is_at_rest());
        self.world.check_rest();
    }

    fn begin(&mut self) {
        self.world.begin_run(&self.plan);
        if let Some(delay) = self.delay {
            let nodes = self.world.config.nodes;
            (0..nodes * nodes)
                .for_each(|at| self.world.network.stretch(at / nodes, at % nodes, delay));
        }
        self.until(self.plan.span.begin, |_| false);
        self.workload.begin(&mut self.world);
        if let Some(sequential) = &mut self.sequential {
            sequential.begin(&mut self.world);
        }
    }

    /// Lets the world go on until a time or until `done`, which is asked every tenth of a second.
    /// Limits are looked at every half second.
    fn until(&mut self, time: Time, done: impl Fn(&Self) -> bool) -> bool {
        let (mut look_at, mut bounds_at) = (self.world.time, self.world.time);
        while self.world.counts.events < EVENTS_MAX {
            if self.world.time >= look_at {
                if self.world.time >= bounds_at {
                    self.world.check_bounds(self.workload.keys.len());
                    bounds_at = self.world.time + self.world.paced(SECOND / 2);
                }
                if done(self) {
                    return true;
                }
                look_at = self.world.time + self.world.paced(SECOND / 10);
            }
            match self.world.next(time.min(look_at)) {
                None if self.world.time >= time => return done(self),
                None | Some(Notice::None | Notice::RegisterEnded(_)) => {}
                Some(Notice::Ended(op)) => self.ended(op),
                Some(Notice::Planned(what)) => self.planned(what),
            }
        }
        if !self.exhausted {
            self.exhausted = true;
            let what = format!("more than {EVENTS_MAX} events: the simulation does not quiesce");
            self.world.observer.violate(Check::Panic, self.world.time, what);
        }
        false
    }

    fn planned(&mut self, what: usize) {
        if let (Some(client), Some(sequential)) =
            (what.checked_sub(SEQUENTIAL), &mut self.sequential)
        {
            if self.workload.admits_other() {
                self.workload.keys.insert(sequential.turn(&mut self.world, client));
            } else if !self.workload.stopped {
                sequential.rest(&mut self.world, client);
            }
            return;
        }
        if what >= TURNS {
            return self.workload.turn(&mut self.world, what - TURNS);
        }
        if self.world.time >= self.plan.span.heal {
            return;
        }
        self.world.inflict(&self.plan.faults[what].1);
        if let Fault::Overload(node, count) = self.plan.faults[what].1 {
            self.workload.flood(&mut self.world, node, count);
        }
    }

    fn ended(&mut self, op: usize) {
        let record = &self.world.history.ops[op];
        match (record.client, &mut self.sequential) {
            (JUDGE, _) => {}
            (SEQUENTIAL.., Some(sequential)) => return sequential.ended(&mut self.world, op),
            _ => return self.workload.ended(&mut self.world, op),
        }
        let key = record.key().clone();
        match &record.end {
            Some(End::Read(_)) => _ = self.final_reads.insert(key, op),
            _ => self.unread.push(key),
        }
        self.read_next();
    }

    /// Reads every key at ALL, each until it succeeds.
    fn read_all(&mut self) {
        self.unread = self.workload.keys.iter().cloned().collect();
        (0..FINAL_READS).for_each(|_| self.read_next());
        let until = self.world.time + self.world.paced(REPAIR_MAX);
        let keys = self.workload.keys.len();
        if !self.until(until, |runner| runner.final_reads.len() == keys) {
            let unread: BTreeSet<_> = self.workload.keys.iter().collect();
            let first = unread.into_iter().find(|key| !self.final_reads.contains_key(*key));
            let what = format!("{first:?} could not be read at ALL after healing");
            self.world.observer.violate(Check::C6, self.world.time, what);
        }
    }

    fn read_next(&mut self) {
        let Some(key) = self.unread.pop() else { return };
        let mut nodes: Vec<usize> = (0..self.world.config.nodes).collect();
        nodes.shuffle(&mut self.world.rng);
        self.world.submit(
            JUDGE,
            Op::get(key, Consistency::All),
            nodes,
            self.world.paced(2 * SECOND),
        );
    }

    fn violate_hints(&mut self, when: &str) {
        let each = self.world.nodes.iter().map(|node| {
            let disk = node.disk.len(crate::protocol::step::Space::Hints);
            format!("{} {disk} (worker: {})", node.name, node.stats().hints_held)
        });
        let each = each.collect::<Vec<_>>().join(", ");
        let lost = self.world.partitions_lost();
        let what = format!(
            "hints are still pending {} s {when}: {each}; {lost} partitions are waiting to be \
             rebuilt",
            DRAIN_MAX / SECOND
        );
        self.world.observer.violate(Check::C6, self.world.time, what);
        for what in self.world.ring_waits() {
            self.world.observer.violate(Check::M, self.world.time, what);
        }
    }

    fn violate_divergence(&mut self) {
        let what = match self.world.divergent(&self.workload.keys) {
            Some(copies) => format!("replicas differ after a read of {} at ALL", copies.describe()),
            None => return self.violate_hints("after the reads at ALL"),
        };
        self.world.observer.violate(Check::C6, self.world.time, what);
    }

    fn report(mut self) -> Report {
        let config = &self.world.config;
        let topology = format!(
            "{} nodes, N = {}, {} partitions, {} workers per node, pace {}, {}",
            config.nodes,
            config.replicas,
            config.partitions,
            config.workers,
            config.pace,
            if config.control { "real membership protocol" } else { "membership from an oracle" }
        );
        let mut stats = RunStats {
            virtual_micros: self.world.time,
            node_micros: self.world.time * self.world.config.pace,
            faults: self.world.took_effect(),
            counts: self.world.counts,
            overwritten: self.overwritten,
            ..RunStats::default()
        };
        for op in self.world.history.ops.iter().filter(|op| op.client != JUDGE) {
            stats.ops += 1;
            match &op.end {
                Some(End::Written(_)) => stats.acknowledged += 1,
                Some(End::Read(_)) => stats.reads += 1,
                Some(End::Failed(_)) if !op.maybe => stats.failed += 1,
                Some(End::Failed(_)) | None => stats.unknown += 1,
            }
        }
        let ops = usize::try_from(stats.ops).unwrap_or(usize::MAX);
        let size = Size {
            nodes: config.nodes,
            ops,
            wanted: self.workload.wanted(),
            faults: self.plan.faults.len(),
        };
        Report {
            seed: self.seed,
            story: self.story,
            topology,
            size,
            plan: self.plan.to_string(),
            trace_hash: self.world.trace.hash(),
            violations: self.world.observer.violations().to_vec(),
            stats,
            lines: self.world.trace.take_lines(),
            shrunk: None,
        }
    }
}
