//! Judges the register calls of a run with the linearizability checkers.

use std::collections::BTreeSet;

pub(crate) use super::observed::Guarantees;
use coterie::base::collections::{InsertAll as _, SmallMap};
use coterie::base::linearizability::{self, HistoryVerdict};
use coterie::protocol::model::register::RegisterKey;

use super::observed::Observed;
use super::{pipelines, slots};
use crate::model::clock::Time;
use crate::model::history::{GroupScan, RegisterCall};
use crate::world::state::World;

/// The verdicts on the registers of a run.
#[derive(Debug, Default)]
pub(crate) struct Histories {
    pub(crate) checked: u64,
    pub(crate) undecided: u64,
    pub(crate) violations: Vec<String>,
}

impl World {
    /// A slot with transactions or queries has one history. Elsewhere, each register has its own.
    pub(crate) fn judge_registers(&self, guarantees: Guarantees) -> Histories {
        let observed = Observed { world: self, guarantees };
        let calls = self.history.registers.iter().enumerate().filter(|it| it.1.pipeline.is_none());
        let in_turns = calls.clone().filter(|it| it.1.request.operation.needs_turn());
        let shared: BTreeSet<u32> = in_turns.map(|it| it.1.request.key.own_slot()).insert_all();
        let mut by_slot = SmallMap::<u32, Vec<usize>>::new();
        let mut by_key = SmallMap::<&RegisterKey, (Vec<usize>, Vec<_>)>::new();
        for (number, record) in calls {
            let slot = record.request.key.own_slot();
            if shared.contains(&slot) {
                by_slot.entry(slot).or_default().push(number);
            } else if let Some(call) = observed.call(record) {
                let (numbers, calls) = by_key.entry(&record.request.key).or_default();
                numbers.push(number);
                calls.push(call);
            }
        }
        let mut histories = Histories::default();
        for (numbers, calls) in by_key.values() {
            histories.add(self, linearizability::check(calls), numbers, &[]);
        }
        for (slot, numbers) in &by_slot {
            let scans = self.history.group_scans.iter().filter(|it| it.prefix.own_slot() == *slot);
            let scans: Vec<_> = scans.collect();
            histories.add(self, slots::judge(observed, numbers, &scans), numbers, &scans);
        }
        let piped = self.history.registers.iter().filter(|it| it.pipeline.is_some());
        if !self.met_rollback(piped, self.time) {
            histories.violations.extend(pipelines::judge(&self.history.pipelines));
        }
        histories
    }

    /// Whether one of these calls, begun by `until`, may have been served from an old copy of a disk that
    /// no node could know of. What it has read or overwritten there stays so.
    fn met_rollback<'a>(&self, calls: impl Iterator<Item = &'a RegisterCall>, until: Time) -> bool {
        calls.filter(|call| call.begin <= until).any(|call| {
            let ended = call.end.as_ref().map_or(self.time, |(time, _)| *time);
            self.observer.was_rolled_back(call.begin, ended)
        })
    }
}

impl Histories {
    /// Counts the verdict on the calls with these numbers, and on the scans.
    fn add(
        &mut self,
        world: &World,
        verdict: HistoryVerdict,
        numbers: &[usize],
        scans: &[&GroupScan],
    ) {
        self.checked += 1;
        let ended = |at: usize| {
            let end = numbers.get(at).and_then(|call| world.history.registers[*call].end.as_ref());
            end.map_or(world.time, |(time, _)| *time)
        };
        let calls = numbers.iter().map(|call| &world.history.registers[*call]);
        match verdict {
            HistoryVerdict::Linearizable => {}
            HistoryVerdict::Undecided => self.undecided += 1,
            HistoryVerdict::Violated(at) if world.met_rollback(calls.clone(), ended(at)) => {}
            HistoryVerdict::Violated(at) if at >= numbers.len() => {
                self.violations.push(format!("no order explains {:?}", scans[at - numbers.len()]));
            }
            HistoryVerdict::Violated(at) => {
                let call = numbers[at];
                let RegisterCall { request, end, .. } = &world.history.registers[call];
                self.violations
                    .push(format!("no order explains call {call}: {request:?} → {end:?}"));
            }
        }
    }
}
