//! Runs pipelines in rounds with reservations, as the Redis port does by default. Each is a new connection.

use coterie_base::SmallMap;
use coterie_protocol::allowance::Allowance;
use coterie_protocol::model::register::window::{
    Assignment, Fate, PipelineWindow, Step, repeat_from,
};
use coterie_protocol::model::register::{
    Access, Claim, Operation, Place, Refusal, RegisterError, RegisterKey, Request, Reservation,
    Status, Transaction, TransactionBody,
};
use coterie_protocol::step::Ticket;
use coterie_protocol::worker::{Publication, WorkerInput};

use super::registers::WAY;
use super::state::World;
use crate::model::clock::SECOND;
use crate::model::event::Event;
use crate::model::pipeline::{Command, Outcome, Pipeline, PipelineState};
use crate::model::program::{self, Verb};

impl World {
    /// Returns the pipeline's index.
    pub(crate) fn send_pipeline(
        &mut self,
        node: usize,
        commands: Vec<(RegisterKey, Verb)>,
    ) -> usize {
        let index = self.add_pipeline(node, commands);
        self.begin_round(index);
        index
    }

    /// Sends one command as a transaction, which has no place. Returns the index of its pipeline.
    pub(crate) fn send_in_turn(&mut self, node: usize, key: RegisterKey, verb: Verb) -> usize {
        let index = self.add_pipeline(node, vec![(key, verb)]);
        self.history.pipelines[index].is_transaction = true;
        self.send_round(index, Vec::new());
        index
    }

    pub(super) fn add_pipeline(
        &mut self,
        node: usize,
        commands: Vec<(RegisterKey, Verb)>,
    ) -> usize {
        let last = self.history.pipelines.last().and_then(|it| it.commands.last());
        let numbers = last.map_or(1, |it| it.number + 1)..;
        let command = |((key, verb), number)| Command {
            key,
            verb,
            number,
            place: None,
            outcome: None,
            end: None,
        };
        let commands = commands.into_iter().zip(numbers).map(command).collect();
        let (index, window) = (self.history.pipelines.len(), PipelineWindow::default());
        self.history.pipelines.push(Pipeline {
            node,
            begin: self.time,
            commands,
            is_transaction: false,
            multi_read: None,
            window,
            state: PipelineState::Over,
        });
        index
    }

    /// Goes on if all claims or all requests of its round are answered.
    pub(super) fn advance_pipeline(&mut self, index: usize) {
        let Pipeline { state, window, commands, .. } = &mut self.history.pipelines[index];
        match state {
            PipelineState::Reserving(candidates, answers) => {
                let Some(answers) = answers.iter().copied().collect::<Option<Vec<_>>>() else {
                    return;
                };
                let done = commands.iter().take_while(|it| it.outcome.is_some()).count();
                let Assignment { places, unused } = window.assign(candidates, &answers, done + 1);
                let open = (0..commands.len()).filter(|&at| commands[at].outcome.is_none());
                let round: Vec<usize> = open.take(places.len()).collect();
                round.iter().zip(places).for_each(|(&at, place)| commands[at].place = place);
                self.release(index, unused);
                self.send_round(index, round);
            }
            PipelineState::Running(requests)
                if requests.iter().all(|it| self.history.registers[it.0].end.is_some()) =>
            {
                let requests = std::mem::take(requests);
                self.end_round(index, &requests);
            }
            PipelineState::Claiming(..) | PipelineState::Reading { .. } => {
                self.advance_multi_read(index);
            }
            PipelineState::Running(_) | PipelineState::Over => {}
        }
    }

    pub(super) fn reserved(&mut self, worker: usize, ticket: Ticket, answers: Vec<Reservation>) {
        let (index, config) = (usize::try_from(ticket.0).unwrap(), &self.config);
        let (claims, all): (Vec<&Claim>, _) = match &mut self.history.pipelines[index].state {
            PipelineState::Reserving(candidates, all) => (candidates.claims.iter().collect(), all),
            PipelineState::Claiming(claims, all) => (claims.iter().map(|it| &it.1).collect(), all),
            _ => unreachable!("claims are answered once"),
        };
        let own = claims
            .into_iter()
            .zip(all)
            .filter(|it| it.0.key.partition(config.partitions).worker(config.workers) == worker);
        own.zip(answers).for_each(|((_, slot), answer)| *slot = Some(answer));
        self.schedule(WAY, Event::Reserved { pipeline: index });
    }

    pub(super) fn publish(&mut self, node: usize, worker: usize, publication: Box<Publication>) {
        self.send_input(node, worker, WorkerInput::Published(publication));
    }

    pub(super) fn input_arrives(
        &mut self,
        node: usize,
        boot: u64,
        worker: usize,
        input: WorkerInput,
    ) {
        if self.nodes[node].starts == boot {
            self.trace.say(self.time, Some(node), || format!("← {input:?}"));
            self.feed(node, worker, input);
            self.settle(node);
        }
    }

    fn send_input(&mut self, node: usize, worker: usize, input: WorkerInput) {
        let (boot, input) = (self.nodes[node].starts, input.into());
        self.schedule(WAY, Event::Input { node, boot, worker, input });
    }

    pub(super) fn release(&mut self, index: usize, places: Vec<Place>) {
        for place in places {
            let worker = place.partition.worker(self.config.workers);
            self.send_input(
                self.history.pipelines[index].node,
                worker,
                WorkerInput::Release(place),
            );
        }
    }

    /// Commands that have kept their places go first.
    fn begin_round(&mut self, index: usize) {
        let Pipeline { node, commands, window, state, .. } = &mut self.history.pipelines[index];
        let open = || commands.iter().enumerate().filter(|it| it.1.outcome.is_none());
        let kept: Vec<usize> = open().filter(|it| it.1.place.is_some()).map(|it| it.0).collect();
        let steps = open().map(|(command, Command { key, verb, .. })| {
            let access = if *verb == Verb::Get { Access::Read } else { Access::Write };
            Step { command, key, access, may_publish: *verb == Verb::Script, keys_max: usize::MAX }
        });
        let Some(candidates) = kept.is_empty().then(|| window.select(steps)).flatten() else {
            return self.send_round(index, kept);
        };
        let (node, claims) = (*node, candidates.claims.clone());
        *state = PipelineState::Reserving(candidates, vec![None; claims.len()]);
        self.send_claims(index, node, claims);
    }

    pub(super) fn send_claims(&mut self, index: usize, node: usize, claims: Vec<Claim>) {
        let mut by_worker = SmallMap::<usize, Vec<_>>::new();
        for claim in claims {
            let worker = claim.key.partition(self.config.partitions).worker(self.config.workers);
            by_worker.entry(worker).or_default().push(claim);
        }
        for (worker, claims) in by_worker {
            self.send_input(node, worker, WorkerInput::Reserve(Ticket(index as u64), claims));
        }
    }

    /// If `round` is empty, the first open command runs alone.
    fn send_round(&mut self, index: usize, mut round: Vec<usize>) {
        let Pipeline { node, commands, is_transaction, .. } = &mut self.history.pipelines[index];
        if round.is_empty() {
            round.extend(commands.iter().position(|it| it.outcome.is_none()));
        }
        let mut by_key = SmallMap::<RegisterKey, Vec<usize>>::new();
        for at in round {
            let command = &mut commands[at];
            command.outcome = (command.verb != Verb::Get).then_some(Outcome::Unknown);
            by_key.entry(command.key.clone()).or_default().push(at);
        }
        let request = |(key, own): (RegisterKey, Vec<usize>)| {
            let verbs: Vec<_> =
                own.iter().map(|&at| (commands[at].verb, commands[at].number)).collect();
            let first = &commands[own[0]];
            // Such a request is refused, and then sent again.
            let allowance =
                if first.number.is_multiple_of(7) { Allowance(1) } else { Allowance::UNLIMITED };
            let place = first.place.map(Box::new);
            let request = if *is_transaction {
                let body = TransactionBody::Program(program::compile(&verbs));
                Request::transact(Transaction::new(vec![key], body).expect("it has one key"))
            } else {
                Request::new(key, program::commands(&verbs))
            };
            (Request { allowance, place, ..request }, own)
        };
        let (node, requests) = (*node, by_key.into_iter().map(request).collect::<Vec<_>>());
        let mut calls = Vec::new();
        for (request, own) in requests {
            let call = self.call_register(node, request, 5 * SECOND);
            self.history.registers[call].pipeline = Some(index);
            calls.push((call, own));
        }
        self.history.pipelines[index].state =
            if calls.is_empty() { PipelineState::Over } else { PipelineState::Running(calls) };
    }

    fn end_round(&mut self, index: usize, requests: &[(usize, Vec<usize>)]) {
        let Pipeline { commands, window, state, .. } = &mut self.history.pipelines[index];
        let mut places: Vec<Place> = commands.iter().filter_map(|it| it.place).collect();
        for (call, own) in requests {
            let call = &self.history.registers[*call];
            let Some((_, Some(result))) = &call.end else {
                *state = PipelineState::Over;
                return;
            };
            for (position, &at) in own.iter().enumerate() {
                commands[at].outcome = match result {
                    Ok(answer) => {
                        let value = answer
                            .value
                            .as_chunks()
                            .0
                            .get(position)
                            .copied()
                            .map(u32::from_le_bytes);
                        let value = match call.request.operation {
                            Operation::Get => value.or(Some(0)),
                            Operation::Write(..) => Some(commands[at].number),
                            _ => value,
                        };
                        let (version, has_written) =
                            (answer.version, answer.status == Status::Changed);
                        value.map(|value| Outcome::Done { value, version, has_written })
                    }
                    Err(RegisterError::NotStarted(Refusal::PlaceLost)) => Some(Outcome::PlaceLost),
                    Err(RegisterError::Unknown) if commands[at].verb != Verb::Get => {
                        Some(Outcome::Unknown)
                    }
                    Err(_) => Some(Outcome::Refused),
                };
            }
        }
        if let Some(first) =
            repeat_from(commands.iter().enumerate().filter_map(|(at, it)| Some((at, fate(it)?))))
        {
            window.on_repeat();
            commands[first..].iter_mut().for_each(|it| (it.outcome, it.place) = (None, None));
        }
        commands.iter_mut().filter(|it| it.outcome.is_some()).for_each(|it| it.place = None);
        for command in commands.iter_mut().take_while(|it| it.outcome.is_some()) {
            command.end.get_or_insert(self.time);
        }
        places.retain(|place| commands.iter().all(|it| it.place != Some(*place)));
        places.dedup();
        self.release(index, places);
        self.begin_round(index);
    }
}

fn fate(command: &Command) -> Option<Fate> {
    match command.outcome? {
        Outcome::PlaceLost => Some(Fate::Lost),
        Outcome::Refused => None,
        Outcome::Done { .. } | Outcome::Unknown => {
            (command.verb != Verb::Get).then_some(Fate::MayHaveWritten)
        }
    }
}
