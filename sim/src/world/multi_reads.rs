//! Runs an MGET over several slots, as the Redis port does. It counts as a pipeline of Gets.

use coterie_protocol::model::register::multi_read::{Action, MultiRead, Sighting};
use coterie_protocol::model::register::{
    Operation, Place, Refusal, RegisterError, RegisterKey, Request, multi_read,
};

use super::state::World;
use crate::model::clock::{SECOND, Time};
use crate::model::event::Event;
use crate::model::pipeline::{Outcome, Pipeline, PipelineState};
use crate::model::program::{self, Verb};

/// The timeout of each request, and the time after which the whole read is overdue.
const TIMEOUT: Time = 5 * SECOND;

impl World {
    /// The keys must be distinct.
    pub(crate) fn send_multi_read(&mut self, node: usize, keys: Vec<RegisterKey>) {
        let commands = keys.iter().map(|key| (key.clone(), Verb::Get)).collect();
        let (index, required) = (self.add_pipeline(node, commands), keys.len());
        let mut read = MultiRead::new(keys, required);
        read.defects = self.config.defect.into();
        self.history.pipelines[index].multi_read = Some(read);
        self.step_multi_read(index);
    }

    /// Goes on if its last action has all its results.
    pub(super) fn advance_multi_read(&mut self, index: usize) {
        let Pipeline { state, multi_read: Some(read), .. } = &mut self.history.pipelines[index]
        else {
            return;
        };
        let has_ended = |it: &(usize, usize)| self.history.registers[it.0].end.is_some();
        match state {
            PipelineState::Claiming(claims, answers) if answers.iter().all(Option::is_some) => {
                for ((entry, _), answer) in claims.iter().zip(answers.iter().flatten()) {
                    read.on_claim(*entry, *answer);
                }
                self.step_multi_read(index);
            }
            PipelineState::Reading { calls, is_pivot } if calls.iter().all(has_ended) => {
                let (calls, is_pivot) = (std::mem::take(calls), *is_pivot);
                self.end_reads(index, &calls, is_pivot);
            }
            _ => {}
        }
    }

    fn end_reads(&mut self, index: usize, calls: &[(usize, usize)], is_pivot: bool) {
        let Pipeline { state, commands, multi_read: Some(read), .. } =
            &mut self.history.pipelines[index]
        else {
            return;
        };
        let mut has_failed = false;
        for &(call, entry) in calls {
            let result = self.history.registers[call].end.as_ref().and_then(|it| it.1.as_ref());
            let outcome = if let Some(Ok(answer)) = result {
                let value = answer.value.first_chunk().copied().map_or(0, u32::from_le_bytes);
                let version = answer.version;
                commands[entry].outcome =
                    Some(Outcome::Done { value, version, has_written: false });
                let sighting = Sighting { version, exists: value != 0 };
                multi_read::Outcome::Found(sighting, Some(answer.value.len()))
            } else {
                has_failed |=
                    !matches!(result, Some(Err(RegisterError::NotStarted(Refusal::PlaceLost))));
                multi_read::Outcome::Lost
            };
            if !is_pivot {
                read.on_read(entry, outcome);
            }
        }
        if has_failed {
            *state = PipelineState::Over;
            let places = read.abandon();
            return self.release(index, places);
        }
        if is_pivot {
            read.on_pivot(!calls.is_empty());
        }
        self.step_multi_read(index);
    }

    fn step_multi_read(&mut self, index: usize) {
        let timeout = self.paced(TIMEOUT);
        let pipeline = &mut self.history.pipelines[index];
        let Some(read) = &mut pipeline.multi_read else { return };
        // Narrow rounds give writers more time between the reads.
        let action = read.next(1 + index % 3, self.time >= pipeline.begin + timeout);
        let (node, spare) = (pipeline.node, read.take_spare_places());
        self.release(index, spare);
        let state = match action {
            Action::Claim(claims) => {
                self.send_claims(index, node, claims.iter().map(|it| it.1.clone()).collect());
                let answers = vec![None; claims.len()];
                PipelineState::Claiming(claims, answers)
            }
            // Simulated clients have no program that reads several of these keys, so such a pivot fails.
            Action::Pivot(entries) if entries.len() > 1 => self.pause_multi_read(index, 0, true),
            Action::Pivot(entries) => {
                let calls = vec![self.read_entry(index, entries[0], None)];
                PipelineState::Reading { calls, is_pivot: true }
            }
            Action::Read(reads) => {
                let calls = reads.iter().map(|it| self.read_entry(index, it.entry, it.place));
                PipelineState::Reading { calls: calls.collect(), is_pivot: false }
            }
            Action::Pause(most) => self.pause_multi_read(index, most.subsec_micros().into(), false),
            Action::Done(_) => {
                let commands = self.history.pipelines[index].commands.iter_mut();
                commands.for_each(|it| it.end = Some(self.time));
                PipelineState::Over
            }
            Action::GiveUp => PipelineState::Over,
        };
        self.history.pipelines[index].state = state;
    }

    fn pause_multi_read(&mut self, index: usize, pause: Time, is_pivot: bool) -> PipelineState {
        self.schedule(self.paced(pause), Event::Reserved { pipeline: index });
        PipelineState::Reading { calls: Vec::new(), is_pivot }
    }

    /// Returns the call and the entry.
    fn read_entry(&mut self, index: usize, entry: usize, place: Option<Place>) -> (usize, usize) {
        let Pipeline { node, commands, .. } = &self.history.pipelines[index];
        let operation = Operation::Run(program::compile(&[(Verb::Get, commands[entry].number)]));
        let request = Request::new(commands[entry].key.clone(), operation);
        let call =
            self.call_register(*node, Request { place: place.map(Box::new), ..request }, TIMEOUT);
        self.history.registers[call].pipeline = Some(index);
        (call, entry)
    }
}
