//! Delivery of register requests and their results. A call ends with its result, or when its node's
//! process does.

use std::collections::VecDeque;
use std::mem::take;

use super::state::{Notice, World};
use crate::protocol::register::{Refusal, RegisterError, RegisterResult, Request};
use crate::protocol::step::Ticket;
use crate::protocol::worker::WorkerInput;
use crate::sim::model::clock::Time;
use crate::sim::model::event::Event;
use crate::sim::model::history::RegisterCall;

/// How far a client is from a node, in microseconds.
const WAY: Time = 150;

impl World {
    /// A client sends a request to a node. `timeout` is in the nodes' time.
    pub(crate) fn call_register(&mut self, node: usize, request: Request, timeout: Time) -> usize {
        let (call, begin) = (self.history.registers.len(), self.time);
        let record = RegisterCall { node, request, timeout, begin, is_running: false, end: None };
        self.history.registers.push(record);
        self.schedule(WAY, Event::RegisterRequest { call });
        call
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
        self.trace.say(self.time, Some(node), || format!("→ call {call} {result:?}"));
        self.schedule(WAY, Event::RegisterResult { call, result: Some(result) });
    }

    pub(super) fn register_result_arrives(
        &mut self,
        call: usize,
        result: Option<RegisterResult>,
    ) -> Notice {
        self.history.registers[call].end = Some((self.time, result));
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
