//! The driver: turns what the sweep finds into rounds, and leads each round through its stages.
//!
//! The choice of driver affects only liveness. A member confirms one cut per round number, whoever
//! asks, and a driver closes a round only after every member has drained that same cut. The driver
//! takes each step itself first, durably, so it resumes from its own state after a restart. If a
//! member refuses a round, the driver abandons it and uses a higher number for the next.
//!
//! Keys that change do not hold back the others. A round that is refused for such keys starts again
//! at once without them. If the survey leaves a cut empty, the scan continues after its keys.

use std::collections::{BTreeMap, BTreeSet};

use coterie_base::{Mono, NodeId, Partition, RoundNumber, SmallMap, Wall};

use super::members::{all_reachable, is_driver, round_members};
use super::outage::{Outage, healing_pause, is_ring_changing, pauses};
use super::round::{Ack, Round, RoundStage, Surveyed};
use super::source::Found;
use super::sweep::{Scan, Sweep};
use crate::defect::SeededDefect;
use crate::model::rounds::{Cut, Rounds};
use crate::ring::View;
use crate::step::ReadFailed;
use crate::wire::Reached;
use crate::worker::continuation::{RecordId, Task};
use crate::worker::services::Context;

/// Rounds that a worker drives at a time. Each keeps a cut in the memory of every replica.
const ROUNDS_MAX: usize = 16;
/// One round in this many prunes live records even though dead ones are waiting. Otherwise constant
/// deletes would starve them.
const LIVE_EVERY: u64 = 4;

#[derive(Debug, Default)]
pub struct Driver {
    rounds: SmallMap<Partition, Round>,
    /// The highest round number that a member has refused.
    refused: BTreeMap<Partition, RoundNumber>,
    /// Partitions with a round that some members opened and others never will. They need another round even if
    /// nothing is dead: a replica that opened it cannot rebuild a key until the others reach its number.
    abandoned: BTreeSet<Partition>,
    sweep: Sweep,
    outage: Outage,
}

impl Driver {
    pub fn open_rounds(&self) -> u64 {
        self.rounds.len() as u64
    }

    pub fn age_micros_max(&self, now: Mono) -> u64 {
        let ages = self.rounds.values().map(|round| round.age_micros(now));
        ages.fold(self.outage.age_micros(now), u64::max)
    }

    pub fn is_driving(&self, partition: Partition) -> bool {
        self.rounds.contains_key(&partition)
    }

    /// Whether this node will close a round that its durable state does not yet show as closed.
    pub fn is_about_to_close(&self, partition: Partition, cx: &Context) -> bool {
        let closed = cx.gc.closed(partition);
        self.rounds.get(&partition).is_some_and(|round| round.closes_after(closed))
    }

    #[cfg(test)]
    pub fn is_abandoned(&self, partition: Partition) -> bool {
        self.abandoned.contains(&partition)
    }

    /// Includes a partition in the first sweep after `from`.
    pub fn suspect(&mut self, partition: Partition, from: Wall) {
        self.sweep.suspect(partition, from);
    }

    /// Resumes open rounds and schedules a sweep of every partition.
    pub fn start(&mut self, cx: &mut Context) {
        self.resume(cx);
        let partitions = cx.env.view().into_iter().flat_map(|view| view.all_partitions());
        partitions.filter(|&it| cx.env.owns(it)).for_each(|it| self.sweep.suspect(it, Wall(0)));
        self.sweep.schedule_next_pass(&mut cx.env);
    }

    pub fn on_sweep_timer(&mut self, cx: &mut Context) {
        if !self.sweep.take_due(cx.env.now.mono) {
            return;
        }
        if !self.sweep.is_scanning() {
            self.sweep.refill(&cx.env, |partition| is_driver(partition, cx));
            let must_wait = self.outage.check(cx)
                || healing_pause(cx).is_some()
                || self.rounds.len() >= ROUNDS_MAX;
            if must_wait && !cx.env.has(SeededDefect::CollectEarly) {
                return self.sweep.postpone(&mut cx.env);
            }
            let is_eligible = |partition| {
                // An abandoned partition cannot wait, because its rebuild may itself be waiting for the next round.
                let is_unsettled = is_ring_changing(cx) || cx.is_any_rebuilding(partition);
                (!is_unsettled || self.abandoned.contains(&partition))
                    && !self.rounds.contains_key(&partition)
                    && may_drive(partition, cx)
            };
            if !self.sweep.advance(is_eligible) {
                return self.sweep.schedule_next_pass(&mut cx.env);
            }
            self.sweep.suspect_pending(cx);
        }
        self.sweep.read_page(cx);
    }

    pub fn on_sweep_page(&mut self, result: Result<Found, ReadFailed>, cx: &mut Context) {
        if !self.sweep.is_scanning() {
            return;
        }
        if let Some(scan) = self.sweep.on_page(result, &cx.env) {
            self.propose(scan, cx);
        }
        self.sweep.schedule_next_page(&mut cx.env);
    }

    /// A replica waits for the next round, because only some members opened round `number`. Its
    /// driver may no longer be a replica, so an empty round starts here unless one is running.
    pub fn on_round_wanted(&mut self, partition: Partition, number: RoundNumber, cx: &mut Context) {
        let is_needed = number > cx.gc.closed(partition) && !self.is_driving(partition);
        // `ROUNDS_MAX` does not apply: those rounds may wait for a ring change that waits for this.
        if may_drive(partition, cx) && is_needed && all_reachable(cx) {
            self.abandoned.insert(partition);
            self.survey(partition, Cut::default(), cx);
        }
    }

    pub fn on_round_timer(&mut self, partition: Partition, cx: &mut Context) {
        if self.rounds.get_mut(&partition).is_some_and(|round| !round.on_timer(cx)) {
            self.abandon(partition);
        }
    }

    pub fn on_surveyed(
        &mut self,
        from: NodeId,
        partition: Partition,
        number: RoundNumber,
        held: &[bool],
        cx: &mut Context,
    ) {
        let Some(round) = self.rounds.get_mut(&partition) else { return };
        match round.on_surveyed(from, number, held, self.abandoned.contains(&partition), cx) {
            Surveyed::Continues => {}
            Surveyed::Empty => {
                self.abandon(partition);
                self.sweep.on_round_over(partition, &mut cx.env);
            }
            Surveyed::Refused(rest) => {
                cx.env.stats.rounds_refused += 1;
                self.abandon(partition);
                // A new scan would find the busy keys again. The cut only shrinks, so this ends.
                let is_free = pauses(cx).is_empty() && !cx.is_any_rebuilding(partition);
                if is_free && may_drive(partition, cx) {
                    self.survey(partition, rest, cx);
                }
            }
        }
    }

    /// Moves to the next stage once every member has acknowledged the current one.
    pub fn on_ack(&mut self, from: NodeId, partition: Partition, ack: Ack, cx: &mut Context) {
        let Some(round) = self.rounds.get_mut(&partition) else { return };
        if !round.on_ack(from, ack, cx) {
            return;
        }
        match ack.stage {
            RoundStage::Surveying | RoundStage::Opening => {
                // Every member has now opened this round, which makes up for any abandoned one.
                self.abandoned.remove(&partition);
                round.enter(RoundStage::Draining, cx);
            }
            RoundStage::Draining => round.enter(RoundStage::Closing, cx),
            RoundStage::Closing => self.finish(partition, cx),
        }
    }

    /// Abandons the round if a member's state shows that it can never complete.
    pub fn on_state(
        &mut self,
        from: NodeId,
        partition: Partition,
        reached: Reached,
        cx: &mut Context,
    ) {
        if self.rounds.get(&partition).is_some_and(|it| it.is_refused_by(from, reached, cx)) {
            cx.env.stats.rounds_refused += 1;
            let refused = self.refused.entry(partition).or_default();
            *refused = reached.number.max(*refused);
            self.abandon(partition);
        }
    }

    pub fn on_members_changed(&mut self, view: &View, cx: &mut Context) {
        let members = round_members(view).cloned().collect();
        for partition in self.rounds.keys().copied().collect::<Vec<_>>() {
            let Some(round) = self.rounds.get_mut(&partition) else { continue };
            match round.stage() {
                RoundStage::Surveying => self.abandon(partition),
                // A new member has confirmed nothing, and could keep a ghost if the round went on without it.
                RoundStage::Opening | RoundStage::Draining => round.enter(RoundStage::Opening, cx),
                RoundStage::Closing => {
                    // Every member had drained the round, and records may already be gone, so it must finish.
                    if round.retain_members(&members) {
                        self.finish(partition, cx);
                    }
                }
            }
        }
        self.resume(cx);
    }

    /// Opens every open round again, because a new node ID has not confirmed what the old one did.
    pub fn on_node_id_replaced(&mut self, cx: &mut Context) {
        for round in self.rounds.values_mut().filter(|round| round.is_open()) {
            round.enter(RoundStage::Opening, cx);
        }
    }

    /// Drops a partition's round, because the local replica is late.
    pub fn cancel(&mut self, partition: Partition) {
        self.rounds.remove(&partition);
    }

    fn propose(&mut self, scan: Scan, cx: &mut Context) {
        let Scan { partition, start, after, found } = scan;
        let is_full = found.is_full();
        let prefer_live = found.has_both_kinds() && cx.env.random().is_multiple_of(LIVE_EVERY);
        let entries = found.into_entries(prefer_live);
        if cx.env.has(SeededDefect::CollectEarly) {
            for (key, hash) in entries {
                cx.store.submit(RecordId::own(partition, &key), Task::Cut(hash));
            }
            return;
        }
        // During a ring change, only an empty round may start. It just brings the members to one number.
        let cut = Cut::new(if is_ring_changing(cx) { vec![] } else { entries });
        let cut = cut.filter(|cut| !cut.is_empty() || self.abandoned.contains(&partition));
        if let Some(cut) = cut.filter(|_| !self.is_driving(partition)) {
            self.survey(partition, cut, cx);
            // The scan continues after this round: from its start if the dead records were passed over, or else from
            // where the cut became full.
            if prefer_live {
                self.sweep.mark_unfinished(partition, start);
            } else if is_full {
                self.sweep.mark_unfinished(partition, after);
            }
        }
    }

    /// Starts a round. Even an empty one is surveyed: this node may have been rolled back, and a
    /// replica that knows the number must be able to object before it is opened here.
    fn survey(&mut self, partition: Partition, cut: Cut, cx: &mut Context) {
        let refused = self.refused.get(&partition).copied().unwrap_or_default();
        // A member confirms one cut per number, so a number that any member has used would be refused again.
        let number = RoundNumber(cx.gc.state(partition).number.max(refused).0.saturating_add(1));
        self.rounds
            .insert(partition, Round::start(partition, number, cut, RoundStage::Surveying, cx));
    }

    /// Drives the rounds that this node has opened, after a restart or a change of driver.
    fn resume(&mut self, cx: &mut Context) {
        for partition in cx.gc.partitions_with_cut() {
            let Rounds { number, closed, cut, .. } = cx.gc.state(partition);
            let is_undriven = is_driver(partition, cx) && !self.is_driving(partition);
            if let Some(cut) = cut.filter(|_| is_undriven) {
                // A round that has closed here must be finished everywhere. Any other starts again at its opening.
                let stage =
                    if closed == number { RoundStage::Closing } else { RoundStage::Opening };
                self.rounds.insert(partition, Round::start(partition, number, cut, stage, cx));
            }
        }
    }

    fn abandon(&mut self, partition: Partition) {
        if self.rounds.remove(&partition).is_some_and(|round| round.is_open()) {
            self.abandoned.insert(partition);
        }
        self.sweep.suspect(partition, Wall(0));
    }

    fn finish(&mut self, partition: Partition, cx: &mut Context) {
        if let Some(round) = self.rounds.remove(&partition) {
            round.finish(cx);
            self.sweep.on_round_over(partition, &mut cx.env);
        }
    }
}

fn may_drive(partition: Partition, cx: &Context) -> bool {
    is_driver(partition, cx) && !cx.lacks_gc_state(partition)
}
