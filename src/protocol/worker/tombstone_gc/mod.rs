//! Collection: how dead records go for good, round by round (see [`crate::protocol::rounds`]).
//!
//! ```text
//!   sweep ── finds dead records ──▶ drive ── asks ──▶ every member: this file, drain, look
//!   (the home with the lowest name)                  and close, which drops them
//! ```
//!
//! Here is the part of every member: where the rounds of each partition are, what that means for what
//! comes in, and the answers to a driver. A state is durable before anyone is told of it, and one change
//! of a partition's state is under way at a time; a question that comes meanwhile is not answered, and
//! is asked again. A copy that has
//! missed a round catches up (`late`), a disk that is new in its place is told first where the rounds are (`newcomer`).

mod aside;
mod close;
mod drain;
mod drive;
mod late;
mod look;
mod members;
mod newcomer;
mod origin;
mod sweep;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rustc_hash::FxHashMap;

use self::close::Applying;
use self::drain::Draining;
use self::drive::{Drive, Stage};
use self::late::Late;
pub(super) use self::late::{PastRead, past_change};
pub(super) use self::look::LookId;
use self::look::{LookFor, Looks};
use self::newcomer::Newcomers;
use self::origin::Joined;
use self::sweep::Sweep;
use super::Worker;
use super::cells::{CellId, Incoming, Waiter};
use crate::protocol::defect::Defect;
use crate::protocol::message::{DataMessage, Reached, RoundMessage};
use crate::protocol::meta::partition_key;
use crate::protocol::record::{Record, Sealed};
use crate::protocol::rounds::{self, Cut, CutId, PastCut, Ripe, Rounds, Verdict};
use crate::protocol::step::{Change, Effect, Page, Space, Tuning};
use crate::protocol::worker::signals::Signal;
use crate::types::{Key, Mono, NodeId, Now, Partition, RoundNumber};

/// Keys of `Space::Meta` under which the rounds of a partition are kept: `prefix ‖ partition`.
pub(super) const ROUNDS_PREFIX: &[u8] = b"rounds/";

/// What a worker knows of the rounds of its partitions.
#[derive(Debug, Default)]
pub(super) struct Collect {
    rounds: FxHashMap<Partition, Rounds>,
    /// Partitions whose state is being committed.
    committing: BTreeSet<Partition>,
    /// Partitions whose cut is being applied.
    applying: BTreeMap<Partition, Applying>,
    draining: BTreeMap<Partition, Draining>,
    looks: Looks,
    /// Copies that have missed a round.
    late: BTreeMap<Partition, Late>,
    /// Found at the start: copies that were being set aside, and for which round.
    found_late: BTreeMap<Partition, RoundNumber>,
    drives: BTreeMap<Partition, Drive>,
    /// Rounds that were refused: the next has a higher number.
    refused: BTreeMap<Partition, RoundNumber>,
    /// Partitions with a round that some members have opened and others never will: the next comes soon,
    /// whether anything is dead or not, for whoever has opened it waits for the others' numbers.
    spent: BTreeSet<Partition>,
    sweep: Sweep,
    /// How this disk has joined; none: it is a founder, or took the place of another.
    joined: Option<Joined>,
    newcomers: Newcomers,
    /// Partitions of which the state of the rounds could not be read at the start.
    unreadable: BTreeSet<Partition>,
    /// The time of the last step.
    pub latest: Mono,
}

/// What is done once a change is durable.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "it is boxed where it waits")]
pub(super) enum Durable {
    /// This is where the rounds are.
    State(Rounds, Then),
    /// A record of the cut is gone.
    Cut,
    /// What a record had superseded is gone from a late copy.
    Buried,
    /// A page of a late copy has been set aside.
    Aside,
    /// A late copy begins anew.
    Late,
}

/// What follows from a new state.
#[derive(Debug)]
pub(super) enum Then {
    Nothing,
    /// A newcomer knows where the rounds are, and takes records from now on.
    Begin,
    Answer(NodeId, RoundMessage),
    Apply(Option<NodeId>),
}

impl Collect {
    /// The round that the own copy is of: the one that was opened last, or of which it was told. A late copy may have opened
    /// another one of that number.
    pub fn of_own(&self, partition: Partition) -> RoundNumber {
        let of =
            |rounds: &Rounds| if self.is_late(partition) { rounds.closed } else { rounds.number };
        self.rounds.get(&partition).map_or_else(RoundNumber::default, of)
    }

    /// What is merged into a key that is being rebuilt is not older than this.
    pub fn floor_of_rebuilding(&self, partition: Partition) -> RoundNumber {
        let rounds = self.rounds.get(&partition);
        rounds.map_or_else(RoundNumber::default, Rounds::floor_of_rebuilding)
    }

    /// The round that hints are of which are held: the one that was drained last; or what else a copy is of that has
    /// opened none.
    pub fn of_hints(&self, partition: Partition) -> RoundNumber {
        let of = |rounds: &Rounds| {
            if self.is_late(partition) {
                rounds.closed
            } else if rounds.never_opened() {
                rounds.number
            } else {
                rounds.drained
            }
        };
        self.rounds.get(&partition).map_or_else(RoundNumber::default, of)
    }

    /// No hint that is held is of an older round.
    pub fn drained(&self, partition: Partition) -> RoundNumber {
        self.rounds.get(&partition).map_or_else(RoundNumber::default, |rounds| rounds.drained)
    }

    /// Nothing older is merged into the own copy.
    pub fn closed(&self, partition: Partition) -> RoundNumber {
        self.rounds.get(&partition).map_or_else(RoundNumber::default, |rounds| rounds.closed)
    }

    /// Whether the own copy of a partition has missed a round: until it has caught up it takes nothing.
    pub fn is_late(&self, partition: Partition) -> bool {
        self.late.contains_key(&partition)
    }

    /// A record was left in a partition that is or may become ripe for a round.
    pub fn suspect(&mut self, partition: Partition) {
        self.sweep.suspect(partition);
    }

    /// Where the rounds of a partition are.
    fn reached(&self, partition: Partition) -> Reached {
        let Rounds { number, closed, id, .. } = self.state(partition);
        Reached { number, closed, id }
    }

    /// Whether a round of a partition was ever opened here.
    fn has_opened(&self, partition: Partition) -> bool {
        self.rounds.get(&partition).is_some_and(|rounds| !rounds.never_opened())
    }

    fn state(&self, partition: Partition) -> Rounds {
        self.rounds.get(&partition).cloned().unwrap_or_default()
    }

    /// Whether something of a partition is under way that its next change of state must wait for.
    fn is_busy(&self, partition: Partition) -> bool {
        self.committing.contains(&partition)
            || self.applying.contains_key(&partition)
            || self.draining.contains_key(&partition)
            || self.is_late(partition)
    }
}

impl Worker {
    /// The round that what a home reads of its own copy now is of.
    pub(super) fn round(&self, partition: Partition) -> RoundNumber {
        self.collect.of_own(partition)
    }

    /// The lowest round that what is read now may be of: of the own copy, or of a hint.
    pub(super) fn round_read(&self, partition: Partition, hint: bool) -> RoundNumber {
        if hint { self.collect.of_hints(partition) } else { self.round(partition) }
    }

    /// Whether what comes from this round may no longer be held, or shown.
    pub(super) fn is_below_drained(&self, partition: Partition, round: RoundNumber) -> bool {
        let draining = self.collect.draining.get(&partition).map(|draining| draining.number);
        round < self.collect.drained(partition).max(draining.unwrap_or_default())
            && !self.has(Defect::AcceptOverRound)
    }

    /// Whether a record of this round may be kept: as the own copy, or as a hint.
    pub(super) fn takes(
        &self,
        partition: Partition,
        key: &Key,
        hint: bool,
        round: RoundNumber,
    ) -> bool {
        if self.collect.is_late(partition) || self.is_untold(partition) {
            return false;
        }
        if hint {
            return !self.is_below_drained(partition, round)
                || self.has(Defect::ConfirmWithoutBarrier);
        }
        let Some(rounds) = self.collect.rounds.get(&partition) else { return true };
        rounds.takes(round, self.is_rebuilding(partition, key)) || self.has(Defect::AcceptOverRound)
    }

    /// Whether a round is worth its while for a record, at the earliest time that it can be.
    fn ripe(&self, now: Now, record: &Record) -> Option<Ripe> {
        let Tuning { skew_ms_max, bygone_max, .. } = self.config.tuning;
        rounds::ripe(record, self.expiry_clock().earliest(now), skew_ms_max, bygone_max)
    }

    /// Whether it may be, now or later, without the record's being written again.
    pub(super) fn may_ripen(&self, record: &Record) -> bool {
        rounds::may_die(record) || record.bygone() > self.config.tuning.bygone_max
    }

    /// What there is to merge into the own copy `held` of a record that comes in.
    pub(super) fn past_the_cut(&self, id: &CellId, held: &Record, incoming: Incoming) -> Incoming {
        let Some(rounds) = self.collect.rounds.get(&id.partition) else { return incoming };
        let seal = || incoming.record.seal(id.partition, &id.key).hash();
        let hash = || incoming.sealed.as_ref().map_or_else(seal, Sealed::hash);
        let bygone_max = self.config.tuning.bygone_max;
        let kept = rounds.kept_of(&id.key, &incoming.record, hash, held, bygone_max);
        match kept {
            Some(kept) => Incoming { record: Arc::new(kept), sealed: None, round: incoming.round },
            None => incoming,
        }
    }

    /// Tells a peer where the rounds are, if one above this was closed here; [`RoundNumber::default`]: if
    /// any was. Who cannot vouch for what it knows of them says nothing.
    pub(super) fn tell_if_behind(
        &self,
        to: NodeId,
        partition: Partition,
        round: RoundNumber,
        out: &mut Vec<Effect>,
    ) {
        if round < self.collect.closed(partition) && self.knows_rounds(partition) {
            let behind = RoundMessage::Behind(self.collect.reached(partition));
            let message = DataMessage::Round(behind);
            out.push(Effect::Send { to, trace: None, partition, message });
        }
    }

    /// A member says something of a round.
    pub(super) fn round_heard(
        &mut self,
        now: Now,
        from: NodeId,
        partition: Partition,
        message: RoundMessage,
        out: &mut Vec<Effect>,
    ) {
        let Some(view) = self.view.clone() else { return };
        // Who is no member holds nothing; what it heard of rounds would be of before it joined.
        let is_heeded = view.is_member() && view.name_of(from).is_some();
        if !is_heeded || partition.0 >= view.partitions() {
            return;
        }
        match message {
            // The number is taken. Whoever drives knows less than it did once, if it drives at all.
            RoundMessage::Survey(number, _) if number <= self.collect.state(partition).number => {
                self.answer_behind(from, partition, out);
            }
            RoundMessage::Survey(number, cut) => {
                if self.is_home(partition) {
                    self.heed_survey(partition, number, &cut, out);
                    self.look(from, partition, number, &cut, LookFor::Survey, out);
                }
            }
            RoundMessage::Open { number, closed, cut } => {
                self.asked_to_open(now, from, partition, number, closed, &cut, out);
            }
            RoundMessage::Drain(number, id) => {
                self.asked_to_drain(from, partition, number, id, out);
            }
            RoundMessage::Close(number, id) => {
                self.asked_to_close(now, from, partition, number, id, out);
            }
            RoundMessage::Over(number) => {
                self.round_is_over(partition, number, out);
            }
            RoundMessage::Behind(reached) => self.told_rounds(now, from, partition, reached, out),
            RoundMessage::Where(asked) => self.asked_where(from, partition, &asked, out),
            RoundMessage::There(told) => {
                for (partition, reached) in told {
                    match reached {
                        _ if !self.has_part_in(partition) => {}
                        Some(reached) => self.told_rounds(now, from, partition, reached, out),
                        None => self.asked_in_vain(now, from, partition, out),
                    }
                }
            }
            RoundMessage::Wanted(number) => self.round_wanted(now, partition, number, out),
            RoundMessage::Missed { after, closed } => {
                self.asked_missed(from, partition, after, closed, out);
            }
            RoundMessage::WasCut(after, missed) => {
                self.told_missed(now, from, partition, after, missed, out);
            }
            RoundMessage::Surveyed(number, held) => {
                self.surveyed(now, from, partition, number, &held, out);
            }
            RoundMessage::Opened(number, id) => {
                let round = (number, Some(id));
                self.stage_answered(now, from, partition, round, Stage::Opening, out);
            }
            RoundMessage::Drained(number, id) => {
                let round = (number, Some(id));
                self.stage_answered(now, from, partition, round, Stage::Draining, out);
            }
            RoundMessage::Closed(number) => {
                self.stage_answered(now, from, partition, (number, None), Stage::Closing, out);
            }
        }
    }

    /// A member says where the rounds of a partition are.
    fn told_rounds(
        &mut self,
        now: Now,
        from: NodeId,
        partition: Partition,
        reached: Reached,
        out: &mut Vec<Effect>,
    ) {
        // It would be heeded in part only. A copy that stays behind is told again when that shows.
        if self.collect.is_busy(partition) {
            return;
        }
        let Reached { number, closed, id } = reached;
        self.told_where(now, partition, number, closed, out);
        self.heard_of_closed(now, partition, number, closed, id, out);
        self.round_refused(from, partition, reached);
    }

    /// Whether this worker has a part in a partition that a peer has named.
    fn has_part_in(&self, partition: Partition) -> bool {
        let partitions = self.view.as_ref().map_or(0, |view| view.partitions());
        partition.0 < partitions && self.is_mine(partition)
    }

    /// Says something of a round to a member, or to this node itself.
    fn say_of_round(
        &mut self,
        to: NodeId,
        partition: Partition,
        message: RoundMessage,
        out: &mut Vec<Effect>,
    ) {
        if self.view.as_ref().is_some_and(|view| view.me == to) {
            return self.signals.push_back(Signal::GcMessage(partition, message));
        }
        let message = DataMessage::Round(message);
        out.push(Effect::Send { to, trace: None, partition, message });
    }

    fn asked_to_open(
        &mut self,
        now: Now,
        from: NodeId,
        partition: Partition,
        number: RoundNumber,
        closed: RoundNumber,
        cut: &Cut,
        out: &mut Vec<Effect>,
    ) {
        if self.collect.is_busy(partition) || self.has_leftovers(partition) {
            return;
        }
        if self.is_untold(partition) {
            return self.ask_sender(from, partition, out);
        }
        let (state, id) = (self.collect.state(partition), cut.id());
        match state.judge_open(number, closed, id) {
            Verdict::Late => self.copy_is_late(now, partition, closed, out),
            Verdict::CloseFirst => {
                self.commit_rounds(partition, state.after_closing(), Then::Apply(None), out);
            }
            // A cut that is closed goes first.
            Verdict::Go if state.is_applying() => self.apply_cut(partition, None, out),
            Verdict::Go if self.is_home(partition) => {
                self.look(from, partition, number, cut, LookFor::Open, out);
            }
            Verdict::Go => self.open_round(from, partition, number, id, None, out),
            // It was no home when it opened the round, and need not hold what is to be cut.
            Verdict::Done if self.is_home(partition) && !cut.is_empty() && state.lacks_cut() => {
                self.answer_behind(from, partition, out);
            }
            Verdict::Done => {
                self.say_of_round(from, partition, RoundMessage::Opened(number, id), out);
            }
            Verdict::Behind => self.answer_behind(from, partition, out),
        }
    }

    fn answer_behind(&mut self, to: NodeId, partition: Partition, out: &mut Vec<Effect>) {
        let behind = RoundMessage::Behind(self.collect.reached(partition));
        self.say_of_round(to, partition, behind, out);
    }

    /// Confirms a cut, durably, and then says so. A home keeps it, to apply it; and what its records have superseded, for copies
    /// that miss the round.
    fn open_round(
        &mut self,
        from: NodeId,
        partition: Partition,
        number: RoundNumber,
        id: CutId,
        cut: Option<(Cut, PastCut)>,
        out: &mut Vec<Effect>,
    ) {
        let (cut, past) = cut.unzip();
        let state = self.collect.state(partition).after_opening(number, id, cut);
        let past = past.filter(|past| !past.0.is_empty());
        let past = past.map(|past| past_change(partition, number, Some(&past)));
        let answer = Then::Answer(from, RoundMessage::Opened(number, id));
        self.commit_rounds_with(partition, state, past, answer, out);
    }

    /// Makes a state durable, and then does what follows.
    fn commit_rounds(
        &mut self,
        partition: Partition,
        state: Rounds,
        then: Then,
        out: &mut Vec<Effect>,
    ) {
        self.commit_rounds_with(partition, state, None, then, out);
    }

    fn commit_rounds_with(
        &mut self,
        partition: Partition,
        state: Rounds,
        change: Option<Change>,
        then: Then,
        out: &mut Vec<Effect>,
    ) {
        self.collect.committing.insert(partition);
        let mut changes = self.rounds_changes(partition, &state);
        changes.extend(change);
        let waiter = Waiter::Round(partition, Box::new(Durable::State(state, then)));
        self.commit_changes_for(changes, waiter, out);
    }

    /// The changes that leave a partition's rounds in this state; what rounds have cut that it remembers no more goes.
    fn rounds_changes(&self, partition: Partition, state: &Rounds) -> Vec<Change> {
        let (space, key) = (Space::Meta, partition_key(ROUNDS_PREFIX, partition));
        let state_change = Change { space, key, value: Some(state.encode()) };
        let before = self.collect.state(partition);
        let forgotten =
            before.remembered().filter(|round| state.remembered().all(|it| it != *round));
        let forgotten = forgotten.map(|round| past_change(partition, round, None));
        std::iter::once(state_change).chain(forgotten).collect()
    }

    /// A change is durable, or was refused.
    pub(super) fn round_durable(
        &mut self,
        now: Now,
        partition: Partition,
        step: Durable,
        durable: bool,
        out: &mut Vec<Effect>,
    ) {
        match step {
            Durable::Cut if durable => self.cut_done(partition, out),
            Durable::Cut => self.cut_failed(partition, out),
            Durable::Buried => self.buried(now, partition, durable),
            Durable::Aside => self.aside_moved(now, partition, durable, out),
            Durable::Late => self.late_ended(now, partition, durable, out),
            Durable::State(state, then) => {
                self.collect.committing.remove(&partition);
                self.collect.draining.remove(&partition);
                if !durable {
                    return;
                }
                // It may have been brought something meanwhile.
                let state = match self.collect.rounds.get(&partition) {
                    Some(_) => state.after_bringing(self.collect.of_own(partition)),
                    None => state,
                };
                self.collect.rounds.insert(partition, state);
                self.collect.unreadable.remove(&partition);
                match then {
                    Then::Nothing => {}
                    Then::Begin => self.begin(partition),
                    Then::Answer(to, message) => {
                        self.say_of_round(to, partition, message, out);
                    }
                    Then::Apply(asker) => self.apply_cut(partition, asker, out),
                }
            }
        }
    }

    /// Learns where the rounds of each partition are.
    pub(super) fn find_rounds(&mut self, page: &Page) {
        self.find_joined(page);
        for (partition, value) in self.marks_in(ROUNDS_PREFIX, page) {
            if let Ok(rounds) = Rounds::decode(value) {
                self.collect.rounds.insert(partition, rounds.after_restart());
            } else {
                // Where its rounds are is not known: nothing vouches for what is held of it.
                self.note_lost(partition);
                self.collect.unreadable.insert(partition);
            }
        }
    }
}
