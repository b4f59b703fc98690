//! One seed: clients and faults, then healing, a last read of every register, and the verdict.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use rand::RngExt;

use super::clients::Clients;
use super::summary::RegisterRuns;
use crate::protocol::defect::SeededDefect;
use crate::protocol::register::{Operation, RegisterError, RegisterKey, Request};
use crate::protocol::worker::RegisterStats;
use crate::sim::checks::registers::Guarantees;
use crate::sim::faults::inject::Fault;
use crate::sim::faults::plan::{Cast, Kind, Moves, Plan, Span};
use crate::sim::model::clock::{SECOND, Time};
use crate::sim::model::event::Event;
use crate::sim::model::trace::TraceMode;
use crate::sim::run::draw::{RunConfig, SCRUB, draw_length, draw_world};
use crate::sim::world::state::{Notice, World};

/// Clients and faults begin when the cluster has had this long to come up, in the nodes' time.
const WARM_UP: Time = 8 * SECOND;
/// Every register must be readable this long after the healing, and the cluster at rest.
const RECOVERY_MAX: Time = 180 * SECOND;
/// A missed write must be reported within this time.
const NOTICE_MAX: Time = 10 * SECOND;
/// The requests of a run, about.
const CALLS: u64 = 200;
/// Names the clients' turn among the planned events. Lower numbers are faults.
const TURN: usize = usize::MAX;

struct Run {
    world: World,
    plan: Plan,
    clients: Clients,
    /// The registers that have not been read since the healing.
    unread: BTreeSet<RegisterKey>,
}

pub(super) fn run(seed: u64, trace: TraceMode, defect: Option<SeededDefect>) -> RegisterRuns {
    let mut run = Run::new(seed, trace);
    run.world.config.defect = defect;
    let ended = catch_unwind(AssertUnwindSafe(|| run.run())).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        Err(format!("the core panicked: {}", text.or(panic.downcast_ref().copied()).unwrap_or("")))
    });
    run.report(seed, ended)
}

/// The sum over all running processes.
pub(super) fn stats(world: &World) -> RegisterStats {
    let processes = world.nodes.iter().filter_map(|node| node.process.as_ref());
    let workers = processes.flat_map(|process| &process.workers);
    workers.fold(RegisterStats::default(), |sum, worker| sum + worker.register_stats())
}

impl Run {
    fn new(seed: u64, trace: TraceMode) -> Self {
        let options = RunConfig { trace, ..RunConfig::default() };
        let mut world = World::new(draw_world(seed, &options));
        let pace = world.config.pace;
        let (begin, length) = (WARM_UP / pace, draw_length(pace, &mut world.rng));
        let cast = Cast {
            nodes: world.nodes.len(),
            founders: world.config.founders,
            disks: world.config.control,
            replicas: world.config.replicas,
            moves: Moves::Sometimes,
            theme: options.theme(seed),
        };
        let span = Span { begin, heal: begin + length, pace, beat: None };
        let plan = Plan::draw(&cast, span, &mut world.rng);
        let tuning = &mut world.config.tuning;
        if !plan.victims.is_empty() {
            // A cached copy would hide the damage on disk.
            (tuning.recent_bytes_max, tuning.scrub_interval) = (0, SCRUB);
        }
        if plan.has(Kind::Overload) {
            (tuning.in_flight_max, tuning.commit_bytes_max) = (8, 10 << 10);
        }
        let clients = Clients::new(seed);
        Self { unread: clients.keys().into_iter().collect(), world, plan, clients }
    }

    fn run(&mut self) -> Result<(), String> {
        self.world.begin_run(&self.plan);
        // Most drawn networks have a distant link. Without one, terms begin only on demand.
        if self.world.config.seed.is_multiple_of(2) {
            let nodes = self.world.config.nodes;
            (0..nodes * nodes)
                .for_each(|link| self.world.network.stretch(link / nodes, link % nodes, 0));
        }
        self.world.schedule(self.plan.span.begin, Event::Planned(TURN));
        self.until(self.plan.span.heal);
        if self.world.level_limit(0).is_some() {
            // The node that holds the feature level down is upgraded at last.
            self.world.kill(0);
        }
        self.world.heal();
        let limit = self.world.time + self.world.paced(RECOVERY_MAX);
        while !self.is_over() {
            if self.world.time >= limit {
                return Err(format!(
                    "no recovery after healing: {} registers unread, {} partitions lost",
                    self.unread.len(),
                    self.world.partitions_lost()
                ));
            }
            for key in self.unread.clone() {
                let node = self.world.rng.random_range(0..self.world.config.nodes);
                self.world.call_register(node, Request::new(key, Operation::Get), SECOND);
            }
            self.until(self.world.time + self.world.paced(2 * SECOND));
        }
        self.await_catch_up()
    }

    /// Once the nodes have stopped reporting any lag, every replica must have the acknowledged writes.
    fn await_catch_up(&mut self) -> Result<(), String> {
        let limit = self.world.time + self.world.paced(RECOVERY_MAX);
        let mut quiet_since = self.world.time;
        while self.world.time < limit {
            // Only a scrub finds damage.
            let stale = self.world.stale_register().filter(|_| self.plan.victims.is_empty());
            if !self.world.reports_registers_in_sync() {
                quiet_since = self.world.time;
            } else if stale.is_none()
                || self.world.time > quiet_since + self.world.paced(NOTICE_MAX)
            {
                return stale.map_or(Ok(()), Err);
            }
            self.until(self.world.time + self.world.paced(SECOND / 4));
        }
        Err("registers are still reported as lagging after healing".to_owned())
    }

    fn is_over(&self) -> bool {
        self.unread.is_empty()
            && self.world.history.registers.iter().all(|call| call.end.is_some())
            && self.world.is_at_rest()
            && self.world.partitions_lost() == 0
    }

    fn until(&mut self, time: Time) {
        while let Some(notice) = self.world.next(time) {
            match notice {
                Notice::Planned(what) if self.world.time < self.plan.span.heal => {
                    self.planned(what);
                }
                Notice::RegisterEnded(call) => self.ended(call),
                Notice::None | Notice::Ended(_) | Notice::Planned(_) => {}
            }
        }
    }

    fn planned(&mut self, what: usize) {
        let Some((_, fault)) = self.plan.faults.get(what) else {
            self.clients.call(&mut self.world, None);
            // Most calls follow closely on another, so that they share batches and meet faults together.
            let mean = (self.plan.span.heal - self.plan.span.begin) / CALLS;
            let most = if self.world.rng.random_ratio(3, 4) { mean / 8 } else { 8 * mean };
            let after = self.world.rng.random_range(0..=most);
            return self.world.schedule(after, Event::Planned(TURN));
        };
        // Faults strike while calls run.
        let (node, calls) = match *fault {
            Fault::Overload(node, calls) => (Some(node), calls),
            _ => (None, usize::from(self.world.time >= self.plan.span.begin)),
        };
        (0..calls).for_each(|_| self.clients.call(&mut self.world, node));
        self.world.inflict(fault);
    }

    fn ended(&mut self, call: usize) {
        let record = &self.world.history.registers[call];
        if let Some((_, Some(Ok(answer)))) = &record.end {
            self.clients.on_answer(&record.request.key, answer);
            if record.begin >= self.plan.span.heal {
                self.unread.remove(&record.request.key);
            }
        }
    }

    fn report(mut self, seed: u64, ended: Result<(), String>) -> RegisterRuns {
        let has = |kind| self.plan.has(kind);
        let histories = self.world.judge_registers(Guarantees {
            ttls: ![Kind::ClockOffset, Kind::ClockJump, Kind::ClockStrobe].into_iter().any(has),
            settling: !has(Kind::Damage),
        });
        let observed = self.world.observer.violations().iter().map(ToString::to_string);
        let failure = histories.violations.into_iter().chain(observed).chain(ended.err()).next();
        let RegisterStats { settled, confirmed_reads, .. } = stats(&self.world);
        let mut runs = RegisterRuns {
            seeds: 1,
            settled,
            confirmed_reads,
            histories: histories.checked,
            undecided: histories.undecided,
            faults: self
                .world
                .took_effect()
                .nonzero()
                .map(|(kind, count)| (kind.name(), count))
                .collect(),
            failures: failure
                .map(|what| (seed, format!("{what} ({})", self.plan)))
                .into_iter()
                .collect(),
            trace: self.world.trace.take_lines(),
            ..RegisterRuns::default()
        };
        for call in &self.world.history.registers {
            match call.end.as_ref().and_then(|(_, result)| result.as_ref()) {
                Some(Err(RegisterError::NotStarted(_))) => runs.not_started += 1,
                Some(Err(RegisterError::Unknown)) | None => runs.unknown += 1,
                Some(_) => runs.answered += 1,
            }
        }
        runs
    }
}
