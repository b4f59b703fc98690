//! Delivery of register requests and their results. A call ends with its result, or when its node's
//! process does.

use std::collections::VecDeque;
use std::mem::take;

use coterie_protocol::model::register::{
    Effort, Job, Refusal, RegisterError, RegisterResult, Request,
};
use coterie_protocol::step::Ticket;
use coterie_protocol::worker::{JobId, RegisterStats, WorkerInput};
use rand::RngExt;

use super::state::{Notice, World};
use crate::model::clock::Time;
use crate::model::event::Event;
use crate::model::history::RegisterCall;
use crate::model::program;

/// How far a client is from a node, in microseconds.
pub(super) const WAY: Time = 150;
/// The longest delays of a job in the nodes' time: quick, slow, and beyond a start deadline.
const JOB_DELAYS: [Time; 4] = [1_000, 1_000, 100_000, 1_200_000];

impl World {
    /// A client sends a request to a node. `timeout` is in the nodes' time.
    pub(crate) fn call_register(&mut self, node: usize, request: Request, timeout: Time) -> usize {
        self.call_register_after(0, node, request, timeout)
    }

    pub(crate) fn call_register_after(
        &mut self,
        delay: Time,
        node: usize,
        request: Request,
        timeout: Time,
    ) -> usize {
        let (call, begin) = (self.history.registers.len(), self.time + delay);
        let record = RegisterCall {
            node,
            request,
            pipeline: None,
            timeout,
            begin,
            is_running: false,
            end: None,
        };
        self.history.registers.push(record);
        self.schedule(delay + WAY, Event::RegisterRequest { call });
        call
    }

    /// The sum over all running processes.
    pub(crate) fn register_stats(&self) -> RegisterStats {
        let workers = self.nodes.iter().flat_map(|node| &node.process).flat_map(|it| &it.workers);
        workers.fold(RegisterStats::default(), |sum, worker| sum + worker.register_stats())
    }

    pub(super) fn register_request_arrives(&mut self, call: usize) {
        let record = &mut self.history.registers[call];
        let (node, request) = (record.node, record.request.clone());
        if self.nodes[node].process.is_none() {
            let result = Some(Err(RegisterError::NotStarted(Refusal::ShuttingDown)));
            return self.schedule(WAY, Event::RegisterResult { call, result });
        }
        record.is_running = true;
        let deadline = self.nodes[node].clock.now(self.time).mono.after_micros(record.timeout);
        self.trace.event(self.time, node, b'r', request.key.stored().bytes());
        self.trace.say(self.time, Some(node), || format!("← call {call} {request:?}"));
        let worker = request.key.partition(self.config.partitions).worker(self.config.workers);
        let ticket = Ticket(call as u64);
        self.feed(node, worker, WorkerInput::Register { ticket, request, deadline, trace: None });
        self.settle(node);
    }

    pub(super) fn register_reply(&mut self, node: usize, ticket: Ticket, result: RegisterResult) {
        let call = usize::try_from(ticket.0).unwrap_or(usize::MAX);
        let Some(record) = self.history.registers.get_mut(call).filter(|it| it.is_running) else {
            return self.observer.foreign_answer(self.time, node, ticket);
        };
        record.is_running = false;
        if let Err(RegisterError::NotStarted(Refusal::Oversized(size))) = result {
            record.request.allowance = size.next_allowance();
            return self.schedule(WAY, Event::RegisterRequest { call });
        }
        if let Ok(answer) = &result {
            self.check_applied(call, answer);
        }
        self.trace.say(self.time, Some(node), || format!("→ call {call} {result:?}"));
        self.schedule(WAY, Event::RegisterResult { call, result: Some(result) });
    }

    /// A job waits in a queue, and each of its operations takes time.
    pub(super) fn begin_job(&mut self, node: usize, id: JobId, mut job: Box<Job>) {
        let longest = JOB_DELAYS[self.rng.random_range(0..JOB_DELAYS.len())];
        let (longest, mut delay) = (self.paced(longest), 0);
        job.run(program::INTERPRETER, Effort::FULL, || {
            delay += self.rng.random_range(0..=longest);
            self.nodes[node].clock.now(self.time).mono.after_micros(delay * self.config.pace)
        });
        self.schedule(delay, Event::Ran { node, boot: self.nodes[node].starts, id, job });
    }

    pub(super) fn job_ends(&mut self, node: usize, boot: u64, id: JobId, job: Box<Job>) {
        if self.nodes[node].starts == boot {
            self.trace
                .say(self.time, Some(node), || format!("has run {:?}", job.evaluation.results));
            self.feed(node, id.0.worker(self.config.workers), WorkerInput::Ran(id, job));
            self.settle(node);
        }
    }

    pub(super) fn register_result_arrives(
        &mut self,
        call: usize,
        result: Option<RegisterResult>,
    ) -> Notice {
        self.history.registers[call].end = Some((self.time, result));
        if let Some(pipeline) = self.history.registers[call].pipeline {
            self.advance_pipeline(pipeline);
        }
        Notice::RegisterEnded(call)
    }

    /// The connections of clients to a node break, also those whose requests it has not read yet.
    pub(super) fn break_register_calls(&mut self, node: usize, held: &VecDeque<Event>) {
        for call in 0..self.history.registers.len() {
            let record = &mut self.history.registers[call];
            let is_held =
                |it: &Event| matches!(it, Event::RegisterRequest { call: it } if *it == call);
            if record.node == node && (take(&mut record.is_running) || held.iter().any(is_held)) {
                self.schedule(WAY, Event::RegisterResult { call, result: None });
            }
        }
    }
}
