//! Routes each event to its handler.

use super::state::{Notice, World};
use crate::model::clock::Time;
use crate::model::event::Event;

impl World {
    /// The next event happens; none if nothing ever will, or not before `until`.
    pub(crate) fn next(&mut self, until: Time) -> Option<Notice> {
        self.take_event(until).map(|event| self.dispatch(event))
    }

    /// Advances the time to the next event, and returns it unhandled.
    pub(crate) fn take_event(&mut self, until: Time) -> Option<Event> {
        let Some((at, event)) = self.agenda.next(until) else {
            self.time = self.time.max(until);
            return None;
        };
        self.time = at;
        self.counts.events += 1;
        Some(event)
    }

    /// Handles an event, or holds it while its node is stopped.
    pub(crate) fn dispatch(&mut self, event: Event) -> Notice {
        if let Some(node) = self.node_of(&event) {
            let holder = &mut self.nodes[node];
            if holder.paused && holder.process.is_some() {
                holder.held.push_back(event);
                return Notice::None;
            }
        }
        match event {
            Event::Wake { node, boot } => self.wake(node, boot),
            Event::Envelope { to, from, process, bytes } => {
                self.receive(to, (from, process), bytes);
            }
            Event::LinkBusy { to, from, process } => self.link_busy(to, (from, process)),
            Event::Disk { node, life } => self.disk_step(node, life),
            Event::Reported { node, boot } => self.reported(node, boot),
            Event::ReadDone { at, space, key, answer } => self.read_done(at, space, &key, answer),
            Event::Scanned { at, page } => self.scanned(at, page),
            Event::Ran { node, boot, id, job } => self.job_ends(node, boot, id, job),
            Event::Input { node, boot, worker, input } => {
                self.input_arrives(node, boot, worker, *input);
            }
            Event::Reserved { pipeline } => self.advance_pipeline(pipeline),
            Event::News { node, boot, news } => self.news(node, boot, news),
            Event::Request { attempt } => self.request_arrives(attempt),
            Event::Answer { attempt, outcome } => return self.answer_arrives(attempt, outcome),
            Event::Patience { attempt } => return self.patience_ends(attempt),
            Event::Retry { op } => self.try_again(op),
            Event::Page { scan } => self.page_is_asked_for(scan),
            Event::RegisterRequest { call } => self.register_request_arrives(call),
            Event::RegisterResult { call, result } => {
                return self.register_result_arrives(call, result);
            }
            Event::Datagram { to, source, bytes } => self.datagram(to, source, bytes),
            Event::Frame { to, frame } => self.frame(to, frame),
            Event::Dial { node, boot } => self.dial(node, boot),
            Event::Broken { node, boot, conn } => self.broken(node, boot, conn),
            Event::Streams => self.look_after_streams(),
            Event::Operator => self.operate(),
            Event::Start { node } => self.start(node),
            Event::Planned(what) => return Notice::Planned(what),
        }
        Notice::None
    }

    /// The node whose process has to handle an event.
    fn node_of(&self, event: &Event) -> Option<usize> {
        match event {
            Event::Wake { node, .. }
            | Event::Disk { node, .. }
            | Event::Reported { node, .. }
            | Event::Ran { node, .. }
            | Event::Input { node, .. }
            | Event::News { node, .. }
            | Event::Dial { node, .. }
            | Event::Broken { node, .. } => Some(*node),
            Event::Envelope { to, .. }
            | Event::LinkBusy { to, .. }
            | Event::Datagram { to, .. } => Some(*to),
            Event::Frame { to, .. } => self.end_node(*to),
            Event::ReadDone { at, .. } | Event::Scanned { at, .. } => Some(at.node),
            Event::Request { attempt } => Some(self.history.attempts[*attempt].node),
            Event::Page { scan } => Some(self.history.scans[*scan].node),
            Event::RegisterRequest { call } => Some(self.history.registers[*call].node),
            Event::Answer { .. }
            | Event::RegisterResult { .. }
            | Event::Reserved { .. }
            | Event::Patience { .. }
            | Event::Retry { .. }
            | Event::Streams
            | Event::Operator
            | Event::Start { .. }
            | Event::Planned(_) => None,
        }
    }
}
