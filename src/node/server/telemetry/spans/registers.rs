//! The spans of register messages: forwarded requests, and a proposer's questions to the replicas.

use coterie_base::{Mono, NodeId, Partition, TraceContext};
use coterie_protocol::wire::{CallId, Question, RegisterMessage, Vote};
use opentelemetry::trace::SpanKind;

use super::tables::CallSpan;
use super::{Part, Spans, end};
use crate::telemetry::Origin;

impl Spans {
    /// Like [`Self::received`].
    pub(super) fn received_register(
        &mut self,
        now: Mono,
        from: NodeId,
        trace: Option<TraceContext>,
        partition: Partition,
        message: &RegisterMessage,
    ) -> Option<TraceContext> {
        if !self.traces.are_on() {
            return trace;
        }
        match (part(message), trace.filter(TraceContext::is_sampled)) {
            (Part::Question(name, call), Some(caller)) => {
                let mut span = self.traces.begin(name, SpanKind::Server, Origin::Within(caller))?;
                self.describe_call(&mut span, from, partition);
                let (own, deadline) = (span.context(), self.default_deadline(now));
                self.serving
                    .open((from, call), CallSpan { span, peer: from, deadline, within: None });
                self.current = Some(own);
                return Some(own);
            }
            (Part::Answer(call, done), _) => {
                if let Some(call) = self.asked.close(peer_call(call, from)) {
                    self.current = call.within;
                    end(call, done);
                }
            }
            (Part::Question(..) | Part::Other, _) => {}
        }
        trace
    }

    /// Like [`Self::sent`].
    pub(super) fn sent_register(
        &mut self,
        now: Mono,
        to: NodeId,
        trace: Option<TraceContext>,
        partition: Partition,
        message: &RegisterMessage,
    ) -> Option<TraceContext> {
        if !self.traces.are_on() {
            return trace;
        }
        match (part(message), trace.filter(TraceContext::is_sampled)) {
            (Part::Question(name, call), Some(within)) => {
                let span = self.begin_call(name, Origin::Within(within), to, partition)?;
                let (own, deadline) = (span.context(), self.default_deadline(now));
                let open = CallSpan { span, peer: to, deadline, within: Some(within) };
                self.asked.open(peer_call(call, to), open);
                return Some(own);
            }
            (Part::Answer(call, done), _) => {
                self.serving.close((to, call)).into_iter().for_each(|call| end(call, done));
            }
            (Part::Question(..) | Part::Other, _) => {}
        }
        trace
    }
}

/// A round asks all replicas under one call ID, and each of them gets its own span.
fn peer_call(call: CallId, peer: NodeId) -> CallId {
    CallId(xxhash_rust::xxh3::xxh3_64_with_seed(&peer.0.to_le_bytes(), call.0))
}

fn part(message: &RegisterMessage) -> Part {
    match message {
        RegisterMessage::Forward(forward) => Part::Question("register forward", forward.call),
        RegisterMessage::Reply { call, result } => Part::Answer(*call, result.is_ok()),
        RegisterMessage::Ask { call, question, .. } => {
            let name = match question {
                Question::Handover { .. } => "register handover",
                Question::Prepare => "register prepare",
                Question::Confirm => "register confirm",
                Question::Compare => return Part::Other,
                Question::Read { .. } => "register read",
                Question::Accept { .. } => "register accept",
                Question::List(_) => "register list",
            };
            Part::Question(name, *call)
        }
        RegisterMessage::Vote { call, vote, .. } => {
            Part::Answer(*call, matches!(vote, Vote::Granted(_) | Vote::Deferred(_)))
        }
        RegisterMessage::UnknownSession { call, .. } => Part::Answer(*call, false),
        RegisterMessage::SessionClosed
        | RegisterMessage::Reserve { .. }
        | RegisterMessage::Reserved { .. }
        | RegisterMessage::Release(_) => Part::Other,
    }
}
