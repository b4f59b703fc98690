//! One seed, one run.
//!
//! ```text
//!   start ── safety: clients and faults ── heal ── hints drain ── replicas agree ── ALL read of every key ── judge
//!            until everybody is tired      late    bounded        bounded        bounded
//! ```
//!
//! Dead nodes and small disks [outlive](super::lifecycle) the other faults.
//! Registers must recover before the replicas agree.
//! All times below are the nodes' own; in most worlds they live at twenty times the world's
//! pace, so that a run of six hundred of their seconds takes thirty of the world's.

use coterie_base::{Key, SmallMap, SmallSet};
use coterie_protocol::model::{Action, Consistency, Op};
use rand::seq::SliceRandom;

use super::draw::{Preset, ROUND, RunConfig};
use super::script::{JUDGE, Script};
use super::setup::{Clients, Setup};
use crate::checks::registers::Guarantees;
use crate::checks::shown::Premises;
use crate::checks::ttls;
use crate::faults::inject::Fault;
use crate::faults::plan::{Kind, Plan};
use crate::model::clock::{SECOND, Time};
use crate::model::history::End;
use crate::observer::violation::Check;
use crate::report::totals::Totals;
use crate::workload::mixed::{TURNS, Workload};
use crate::workload::registers::REGISTERS;
use crate::workload::sequential::SEQUENTIAL;
use crate::workload::transactions::TRANSACTIONS;
use crate::workload::ttls::TTLS;
use crate::world::state::{Notice, World};

/// After the last message that was under way at the healing has arrived, coordinators wait for
/// answers that were lost for ten seconds: until then they leave the key to the write under way.
const LATE: Time = 12 * SECOND;
/// Hints must be gone this long after the healing.
const DRAIN_MAX: Time = 90 * SECOND;
/// Replicas must agree this long after the hints are gone, by what they do of their own accord: two
/// rounds of comparisons, and the scrub that finds what was damaged behind their backs.
const AGREE_MAX: Time = 210 * SECOND;
/// In one seed of so many it is seen that the round after that finds nothing to do: replicas that exchange what they have
/// agreed on would do so in most worlds, and the wait takes a tenth of a run.
const IDLE_ROUND_EVERY: u64 = 9;
/// Exchanges that are under way when replicas agree are over by then.
const EXCHANGE: Time = 3 * SECOND;
/// Every key must have been read at ALL within this, and every replica repaired.
const REPAIR_MAX: Time = 60 * SECOND;
/// What is under way after all that must have ended within this.
const REST_MAX: Time = 30 * SECOND;
/// Every register must be readable this long after the healing, and the cluster at rest.
const RECOVERY_MAX: Time = 180 * SECOND;
/// A register write that a replica has missed must be reported within this time.
const NOTICE_MAX: Time = 10 * SECOND;
/// A run has at most so many events: a core that never rests is a finding, not a hang.
const EVENTS_MAX: u64 = 3_000_000;
/// Timestamps count milliseconds.
const CLOCK_RESOLUTION: Time = 1_000;
/// ALL reads that are under way at a time at the end.
const FINAL_READS: usize = 8;

pub(crate) struct Runner {
    pub(super) world: World,
    workload: Workload,
    clients: Clients,
    plan: Plan,
    /// The ALL read of each key that has been answered.
    final_reads: SmallMap<Key, usize>,
    unread: Vec<Key>,
    /// The world had more events than any sound run: no further verdict means anything.
    exhausted: bool,
}

impl Script for Runner {
    fn world(&mut self) -> &mut World {
        &mut self.world
    }

    fn faults(&self) -> (usize, String) {
        (self.plan.faults.len(), self.plan.to_string())
    }

    fn play(&mut self, options: &RunConfig, totals: &mut Totals) -> Result<(), String> {
        if let Some(faults) = &options.limits.faults {
            self.plan.keep(faults);
        }
        self.begin();
        let level = self.world.feature_level();
        self.until(self.plan.span.heal, |_| false);
        totals.count_level(level, self.world.feature_level());
        self.world.upgrade_all();
        self.world.heal();
        let has_keys = !std::mem::replace(&mut self.workload.stopped, true);
        self.outlive();
        let late = self.world.network.last_arrival().max(self.world.time);
        // Each wait gives the next one more time, so the run's main workload goes first.
        let drained = has_keys.then(|| self.drain(late));
        let recovered = self.recover_registers();
        let drained = drained.unwrap_or_else(|| self.drain(late));
        self.recover_keys(drained, options);
        if !self.exhausted {
            self.judge(totals);
        }
        if let Some(lifecycle) = &self.world.lifecycle {
            totals.covered.extend([
                ("runs with small disks", u64::from(lifecycle.spares > 0)),
                ("members taken out", self.world.healing.taken_out),
                ("members removed by healing", self.world.healing.removed),
                ("late writes delivered", lifecycle.delivered),
                ("late writes refused", lifecycle.refused),
            ]);
        }
        if options.preset == Preset::Offers {
            let names = ["offers matched", "offers refused", "offers abandoned"];
            totals.covered.extend(names.into_iter().zip(self.world.offers()));
        }
        recovered
    }
}

impl Runner {
    pub(crate) fn new(Setup { world, plan, workload, clients }: Setup) -> Self {
        let (final_reads, unread) = Default::default();
        Self { world, workload, clients, plan, final_reads, unread, exhausted: false }
    }

    fn judge(&mut self, totals: &mut Totals) {
        let Self { world, clients, plan, .. } = self;
        for value in clients.ttls.iter().flat_map(|it| &it.values) {
            match clients.slack.map_or(Ok(0), |slack| ttls::judge(world, value, slack)) {
                Ok(reads) => totals.ttl_reads += reads,
                Err(what) => world.observer.violate(Check::C1, world.time, what),
            }
        }
        let are_clocks_right = !plan.changes_clocks() && !plan.slews_clocks();
        let premises = Premises {
            clock_resolution: are_clocks_right.then(|| world.paced(CLOCK_RESOLUTION)),
            old_level_until: world.history.old_level_until,
        };
        totals.overwritten = world.judge(&self.workload.keys, &self.final_reads, premises);
        self.workload.ranges.iter().for_each(|it| it.judge(world, &self.final_reads));
        if let Some(sequential) = &clients.sequential {
            totals.sequential = sequential.judge(world, &self.final_reads, are_clocks_right);
        }
        let guarantees = Guarantees { ttls: are_clocks_right, settling: !plan.has(Kind::Damage) };
        let histories = world.judge_registers(guarantees);
        totals.registers =
            [("histories", histories.checked), ("undecided", histories.undecided)].into();
        for what in histories.violations {
            world.observer.violate(Check::C4, world.time, what);
        }
    }

    /// Every register must become readable again, and every call must end.
    fn recover_registers(&mut self) -> Result<(), String> {
        let limit = self.world.time + self.world.paced(RECOVERY_MAX);
        while let (Some(registers), false) = (&mut self.clients.registers, self.exhausted) {
            let (unread, lost) = (registers.unread(), self.world.partitions_lost());
            let have_ended = self.world.history.registers.iter().all(|call| call.end.is_some());
            if unread + lost == 0 && have_ended && self.world.is_at_rest() {
                return self.await_catch_up();
            }
            if self.world.time >= limit {
                return Err(format!(
                    "no recovery: {unread} registers unread, {lost} partitions lost"
                ));
            }
            registers.read_unread(&mut self.world);
            self.until(self.world.time + self.world.paced(2 * SECOND), |_| false);
        }
        Ok(())
    }

    /// Once the nodes have stopped reporting any lag, every replica must have the acknowledged writes.
    fn await_catch_up(&mut self) -> Result<(), String> {
        let limit = self.world.time + self.world.paced(RECOVERY_MAX);
        let mut quiet_since = self.world.time;
        while self.world.time < limit && !self.exhausted {
            // Only a scrub finds damage.
            let stale = self.world.stale_register().or_else(|| self.world.stale_key());
            let stale = stale.filter(|_| self.plan.victims.is_empty());
            if !self.world.reports_in_sync() {
                quiet_since = self.world.time;
            } else if stale.is_none()
                || self.world.time > quiet_since + self.world.paced(NOTICE_MAX)
            {
                return stale.map_or(Ok(()), Err);
            }
            self.until(self.world.time + self.world.paced(SECOND / 4), |_| false);
        }
        Err("replicas are still reported as lagging after healing".to_owned())
    }

    /// Whether hints, rebuilds and ring changes end in time. The last delayed message arrives at `late`.
    fn drain(&mut self, late: Time) -> bool {
        self.until(late + self.world.paced(LATE), |_| false);
        self.until(late + self.world.paced(DRAIN_MAX), |runner| {
            let world = &runner.world;
            world.hints_left() == 0 && world.partitions_lost() == 0 && world.is_ring_still()
        })
    }

    fn recover_keys(&mut self, drained: bool, options: &RunConfig) {
        if self.exhausted {
            return;
        }
        if drained {
            self.agree(options);
        } else {
            self.violate_hints("after healing");
        }
        let read_at = self.world.time;
        self.read_all();
        if drained {
            self.settle(read_at);
        }
    }

    /// Replicas come to agree without a reader's help; in some worlds, the next round is seen to find nothing to do.
    fn agree(&mut self, options: &RunConfig) {
        let until = self.world.time + self.world.paced(AGREE_MAX);
        let divergent = |runner: &Self| runner.world.divergent(&runner.workload.keys);
        if !self.until(until, |runner| divergent(runner).is_none()) {
            let copies = divergent(self).map(|copies| copies.describe());
            let what = format!("replicas still differ: {}", copies.unwrap_or_default());
            return self.world.observer.violate(Check::C6, self.world.time, what);
        }
        // The count of exchanged records includes registers, which have not been compared here.
        // Few mixed runs have none.
        let every = if options.preset == Preset::Mixed { 1 } else { IDLE_ROUND_EVERY };
        if !self.world.config.seed.is_multiple_of(every) || !self.world.history.registers.is_empty()
        {
            return;
        }
        let agreed_at = self.world.time;
        self.until(self.world.time + self.world.paced(EXCHANGE), |_| false);
        let (before, collected) = (self.world.exchanged(), self.world.counts.collected);
        self.until(self.world.time + self.world.paced(ROUND + EXCHANGE), |_| false);
        let more = self.world.exchanged() - before;
        // Replicas apply a round of collection one after the other, and differ in between.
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

    /// After the ALL reads all replicas are equal, and everything comes to rest.
    fn settle(&mut self, read_at: Time) {
        let began = self.world.time;
        // A replica that has just collected a record takes no repair with it, though others may: that is left to comparisons.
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
        self.until(self.plan.span.begin, |_| false);
        self.workload.begin(&mut self.world);
        if let Some(sequential) = &mut self.clients.sequential {
            sequential.begin(&mut self.world);
        }
        if let Some(registers) = &mut self.clients.registers {
            registers.transactions.begin(&mut self.world, &self.plan);
        }
        self.planned(REGISTERS);
        self.planned(TTLS);
    }

    /// Lets the world go on until a time or until `done`, which is asked every tenth of a second.
    /// Limits are looked at every half second.
    pub(super) fn until(&mut self, time: Time, done: impl Fn(&Self) -> bool) -> bool {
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
                None | Some(Notice::None) => {}
                Some(Notice::RegisterEnded(call)) => {
                    self.clients
                        .registers
                        .iter_mut()
                        .for_each(|it| it.ended(&mut self.world, call));
                }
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
        let Self { world, workload, plan, .. } = self;
        let Clients { sequential, registers, ttls, .. } = &mut self.clients;
        let sent = world.history.ops.len();
        match (what, sequential) {
            (TURNS..SEQUENTIAL, _) => workload.turn(world, what - TURNS),
            (SEQUENTIAL..TTLS, Some(sequential)) if !workload.stopped => {
                if !workload.is_done() && world.history.admit() {
                    sequential.turn(world, what - SEQUENTIAL);
                } else {
                    sequential.rest(world, what - SEQUENTIAL);
                }
            }
            (SEQUENTIAL..TTLS, _) => {}
            _ if world.time >= plan.span.heal => {}
            (REGISTERS, _) => registers.iter_mut().for_each(|it| it.turn(world)),
            (TRANSACTIONS, _) => registers.iter_mut().for_each(|it| it.transactions.burst(world)),
            (TTLS.., _) => ttls.iter_mut().for_each(|it| it.turn(world, what)),
            _ => {
                let fault = &plan.faults[what].1;
                world.inflict(fault);
                if let Fault::Overload(node, count) = *fault {
                    workload.flood(world, node, count);
                }
                registers.iter_mut().for_each(|it| it.on_fault(world, fault));
                ttls.iter_mut().for_each(|it| it.on_fault(world, fault));
            }
        }
        workload.keys.extend(world.history.ops[sent..].iter().map(|op| op.key().clone()));
    }

    fn ended(&mut self, op: usize) {
        let record = &self.world.history.ops[op];
        match (record.client, &mut self.clients.sequential) {
            (JUDGE, _) if matches!(record.op.action, Action::Put(_)) => return,
            (JUDGE, _) => {}
            (SEQUENTIAL..TTLS, Some(sequential)) => return sequential.ended(&mut self.world, op),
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
            let unread: SmallSet<_> = self.workload.keys.iter().collect();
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
            let disk = node.disk.len(coterie_protocol::step::Space::Hints);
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
}
