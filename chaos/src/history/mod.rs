//! The history of a run: what was asked, answered and done, in order of time.
//!
//! One JSON object a line. [`Recorder`] writes each event as it happens; [`History`] is what a
//! reader makes of them, and all that checkers know.
//!
//! ```text
//!   run                       once, at the head
//!   valkey                    in a comparison: how Valkey fared
//!   invoke ─▶ ok | fail | unknown     of one operation, joined by `op`; one without an end is unknown
//!   register_call ─▶ register_reply   one attempt at a register, joined by `op`
//!   cart_edit · cart_listing          one operation on a sorted group, once it has ended
//!   range_add · range_delete · range_listing   the same, for the clients that delete ranges
//!   transfer · audit                  a transaction or a query of a register group, once it has ended
//!   backup · restore                  a backup beside a fault, and the banks that it restores
//!   fault                     began, held, ended: with what was seen of its effect
//!   stage                     while volumes are filled: what the cluster must do from now on
//!   level                     the feature level before and after an upgrade
//!   repairs                   how many hints and read repairs the nodes counted
//!   final · copies · node     after all faults: what each key reads as, what each disk holds
//!   restored                  after a backup: what each key reads as in a new cluster
//!   settled                   whether the cluster came to rest
//! ```

pub mod backups;
pub mod carts;
pub mod comparison;
mod event;
mod faults;
pub mod ranges;
mod recorder;
pub mod registers;
pub mod transfers;

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::path::Path;

use anyhow::Context as _;

use self::carts::CartEvent;
pub use self::event::{
    Action, Answer, Conflict, Copies, Copy, DAMAGED, Event, Failure, FaultEvent, Final, Header,
    Invoke, NodeState, Phase, Repairs, Settled, Stage, StageEvent,
};
pub use self::faults::{Fault, faults};
pub use self::recorder::{Recorder, say};
use crate::scenario::WorkloadKind;

/// How an operation ended.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// Answered.
    Ok(Answer),
    /// Failed without effect.
    Fail(Failure),
    /// Failed, perhaps with effect.
    Unknown(Failure),
    /// Never ended.
    Open,
}

/// An operation, whole.
#[derive(Clone, Debug, PartialEq)]
pub struct Op {
    /// How it began.
    pub invoke: Invoke,
    /// How it ended.
    pub outcome: Outcome,
}

/// All that is known of a run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Its head.
    pub header: Header,
    /// Only in a comparison.
    pub valkey: Option<comparison::ValkeyRun>,
    /// In order of their beginnings.
    pub ops: Vec<Op>,
    /// The calls to registers, in the order of their beginnings.
    pub registers: Vec<registers::Op>,
    /// The adds and removes of cart lines, in the order of their ends.
    pub edits: Vec<carts::Edit>,
    /// The listings of carts, in the order of their ends.
    pub listings: Vec<carts::Listing>,
    /// The calls of the clients that delete ranges.
    pub ranges: ranges::Ranges,
    /// The calls of the clients of register groups, and the backups of those groups.
    pub transfers: transfers::Transfers,
    /// In order of time.
    pub faults: Vec<FaultEvent>,
    /// In order of time.
    pub stages: Vec<StageEvent>,
    /// None if the run was interrupted.
    pub repairs: Option<Repairs>,
    /// What each key reads as when all is over.
    pub finals: BTreeMap<String, Final>,
    /// What each key reads as after the backup was restored.
    pub restored: BTreeMap<String, Final>,
    /// What is stored of each key when all is over.
    pub copies: BTreeMap<String, Copies>,
    /// How each node is when all is over.
    pub nodes: Vec<NodeState>,
    /// None if the run was broken off.
    pub settled: Option<Settled>,
}

impl Op {
    /// The answer, if there was one.
    pub fn answer(&self) -> Option<&Answer> {
        match &self.outcome {
            Outcome::Ok(answer) => Some(answer),
            Outcome::Fail(_) | Outcome::Unknown(_) | Outcome::Open => None,
        }
    }

    /// When it ended, however it did.
    pub fn ended_us(&self) -> Option<u64> {
        match &self.outcome {
            Outcome::Ok(answer) => Some(answer.t_us),
            Outcome::Fail(failure) | Outcome::Unknown(failure) => Some(failure.t_us),
            Outcome::Open => None,
        }
    }

    /// When its second attempt had failed, if it came to that.
    pub fn second_failed_us(&self) -> Option<u64> {
        match &self.outcome {
            Outcome::Ok(answer) => answer.second_failed_us,
            Outcome::Fail(failure) | Outcome::Unknown(failure) => failure.second_failed_us,
            Outcome::Open => None,
        }
    }

    /// Whether it was to change something.
    pub fn writes(&self) -> bool {
        self.invoke.action != Action::Read
    }

    /// Whether it was to change something, and nobody knows whether it did.
    pub fn is_unknown(&self) -> bool {
        self.writes() && matches!(self.outcome, Outcome::Unknown(_) | Outcome::Open)
    }

    /// Whether the client stopped waiting for an attempt that may have written, or may still write.
    pub fn has_abandoned_attempt(&self) -> bool {
        let abandoned = |answer: &Answer| answer.abandoned.unwrap_or(answer.attempts > 1);
        self.is_unknown() || (self.writes() && self.answer().is_some_and(abandoned))
    }
}

impl History {
    /// A history for the register checkers that has only this group's calls.
    pub fn of_group(&self, group: registers::Group) -> Cow<'_, Self> {
        if self.registers.iter().all(|op| op.call.group == group) {
            return Cow::Borrowed(self);
        }
        let ops = self.registers.iter().filter(|op| op.call.group == group);
        Cow::Owned(Self {
            header: self.header.clone(),
            faults: self.faults.clone(),
            registers: ops.cloned().collect(),
            ..Self::default()
        })
    }

    /// Reads a history from a file.
    ///
    /// A last line that is torn is left out: so ends the history of a run that was killed.
    ///
    /// # Errors
    /// If it cannot be read, or a line is not an event.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let bytes = std::fs::read(path);
        let bytes = bytes.with_context(|| format!("cannot read {}", path.display()))?;
        let (mut events, mut edits, mut listings) = (Vec::new(), Vec::new(), Vec::new());
        let mut ranges = ranges::Ranges::default();
        let mut transfers = transfers::Transfers::default();
        for (number, line) in (1..).zip(bytes.split_inclusive(|byte| *byte == b'\n')) {
            match serde_json::from_slice(line) {
                Ok(event) => events.push(event),
                Err(error) => match serde_json::from_slice(line) {
                    Ok(CartEvent::CartEdit(edit)) => edits.push(edit),
                    Ok(CartEvent::CartListing(listing)) => listings.push(listing),
                    Err(_) => match serde_json::from_slice(line) {
                        Ok(event) => ranges.push(event),
                        Err(_) => match serde_json::from_slice(line) {
                            Ok(event) => transfers.push(event),
                            Err(_) if !line.ends_with(b"\n") => {}
                            Err(_) => {
                                return Err(error)
                                    .with_context(|| format!("{}, line {number}", path.display()));
                            }
                        },
                    },
                },
            }
        }
        Ok(Self { edits, listings, ranges, transfers, ..Self::from_events(events) })
    }

    /// Puts the parts of operations together.
    pub fn from_events(events: impl IntoIterator<Item = Event>) -> Self {
        let mut history = Self::default();
        let mut places: HashMap<u64, usize> = HashMap::new();
        let mut calls: HashMap<u64, usize> = HashMap::new();
        for event in events {
            match event {
                Event::Run(header) => history.header = header,
                Event::Valkey(run) => history.valkey = Some(run),
                Event::Invoke(invoke) => {
                    places.insert(invoke.op, history.ops.len());
                    history.ops.push(Op { invoke, outcome: Outcome::Open });
                }
                Event::Ok(answer) => history.end(&places, answer.op, Outcome::Ok(answer)),
                Event::Fail(failure) => history.end(&places, failure.op, Outcome::Fail(failure)),
                Event::Unknown(failure) => {
                    history.end(&places, failure.op, Outcome::Unknown(failure));
                }
                Event::RegisterCall(call) => {
                    calls.insert(call.op, history.registers.len());
                    history.registers.push(registers::Op { call, reply: None });
                }
                Event::RegisterReply(reply) => {
                    if let Some(&at) = calls.get(&reply.op) {
                        history.registers[at].reply = Some(reply);
                    }
                }
                Event::Fault(fault) => history.faults.push(fault),
                Event::Stage(stage) => history.stages.push(stage),
                Event::Repairs(repairs) => history.repairs = Some(repairs),
                Event::Final(read) => drop(history.finals.insert(read.key.clone(), read)),
                Event::Restored(read) => drop(history.restored.insert(read.key.clone(), read)),
                Event::Copies(copies) => drop(history.copies.insert(copies.key.clone(), copies)),
                Event::Node(node) => history.nodes.push(node),
                Event::Settled(settled) => history.settled = Some(settled),
            }
        }
        history
    }

    fn end(&mut self, places: &HashMap<u64, usize>, op: u64, outcome: Outcome) {
        if let Some(&at) = places.get(&op) {
            self.ops[at].outcome = outcome;
        }
    }

    /// The operations of a workload.
    pub fn of(&self, workload: WorkloadKind) -> impl Iterator<Item = &Op> {
        self.ops.iter().filter(move |op| op.invoke.workload == workload)
    }

    /// From just before the backup began until after it had finished. None unless it succeeded.
    pub fn backup_window(&self) -> Option<Range<u64>> {
        let of = |phase| self.faults.iter().find(|it| it.kind == "backup" && it.phase == phase);
        let finished = of(Phase::Held).filter(|held| held.unseen.is_none())?;
        Some(of(Phase::Begin)?.t_us..finished.t_us)
    }

    /// What a key reads as when all is over; none if nobody could read it.
    pub fn final_values(&self, key: &str) -> Option<&[String]> {
        self.finals.get(key)?.values.as_deref()
    }
}

#[cfg(test)]
pub mod testing;
