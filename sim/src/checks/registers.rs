//! Judges the register calls of a run with the linearizability checkers.

use std::collections::BTreeSet;

use coterie_base::linearizability::HistoryVerdict;
use coterie_base::{InsertAll as _, SmallMap, linearizability};
use coterie_protocol::model::register::RegisterKey;

pub(crate) use super::observed::Guarantees;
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
        let observed = |numbers: &[usize]| {
            let calls = numbers.iter().map(|number| &self.history.registers[*number]);
            Observed {
                world: self,
                guarantees,
                until: self.meets_rollback(calls).unwrap_or(Time::MAX),
            }
        };
        let calls = self.history.registers.iter().enumerate().filter(|it| it.1.pipeline.is_none());
        let in_turns = calls.clone().filter(|it| it.1.request.operation.needs_turn());
        let shared: BTreeSet<u32> = in_turns.map(|it| it.1.request.key.own_slot()).insert_all();
        let mut by_slot = SmallMap::<u32, Vec<usize>>::new();
        let mut by_key = SmallMap::<&RegisterKey, Vec<usize>>::new();
        for (number, record) in calls {
            let slot = record.request.key.own_slot();
            if shared.contains(&slot) {
                by_slot.entry(slot).or_default().push(number);
            } else {
                by_key.entry(&record.request.key).or_default().push(number);
            }
        }
        let mut histories = Histories::default();
        for numbers in by_key.values() {
            let observed = observed(numbers);
            let call =
                |&number: &usize| Some((number, observed.call(&self.history.registers[number])?));
            let (numbers, calls): (Vec<_>, Vec<_>) = numbers.iter().filter_map(call).unzip();
            if !calls.is_empty() {
                histories.add(self, linearizability::check(&calls), &numbers, &[]);
            }
        }
        for (slot, numbers) in &by_slot {
            let scans = self.history.group_scans.iter().filter(|it| it.prefix.own_slot() == *slot);
            let observed = observed(numbers);
            let scans: Vec<_> = scans
                .filter(|it| {
                    it.end < observed.until && !self.observer.was_rolled_back(it.begin, it.end)
                })
                .collect();
            histories.add(self, slots::judge(observed, numbers, &scans), numbers, &scans);
        }
        let piped = self.history.registers.iter().filter(|it| it.pipeline.is_some());
        if self.meets_rollback(piped).is_none() {
            histories.violations.extend(pipelines::judge(&self.history.pipelines));
        }
        histories
    }

    /// When one of these calls may first have been served from an old copy of a disk that no node could
    /// know of. What it has read or overwritten there stays so.
    fn meets_rollback<'a>(&self, calls: impl Iterator<Item = &'a RegisterCall>) -> Option<Time> {
        let spans =
            calls.map(|it| (it.begin, it.end.as_ref().map_or(self.time, |(time, _)| *time)));
        spans.filter_map(|(begin, end)| self.observer.rollbacks.first_excused(begin, end)).min()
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
        match verdict {
            HistoryVerdict::Linearizable => {}
            HistoryVerdict::Undecided => self.undecided += 1,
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
