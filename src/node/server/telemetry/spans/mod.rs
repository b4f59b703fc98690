//! The spans of one worker: its calls to peers, the calls that it serves, and its commits.
//!
//! ```text
//!  a request's span, or a peer's call
//!      ├─ peer write ─ ─ ─ ─ ─ ─ ─ the envelope's trace context ─ ─ ─ ▶ peer write
//!      │    ends with the answer                                          ├─ commit
//!      ├─ commit                                                          └ ends with the answer
//!      ├─ store hint for node-2
//!      ╎
//!      ╎ linked, by the node that stored the hint       hint replay ─ ─ ─▶ peer write
//! ```
//!
//! The core only passes trace contexts from an input to its effects. Spans begin and end here, as
//! messages and commit reports pass by. A message that is not sampled costs a comparison.
//!
//! An unanswered call ends as failed at its request's deadline, or when its peer becomes
//! unreachable. The host wakes the worker at [`Spans::next_deadline`], even if it is idle.
//!
//! A span ends when it is dropped, so removing it from a table ends it as a success.

mod registers;
mod tables;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use coterie_base::{Mono, NodeId, Partition, RecordHash, TraceContext};
use coterie_protocol::model::Sealed;
use coterie_protocol::ring::View;
use coterie_protocol::step::{Change, CommitId, Reach, Space};
use coterie_protocol::wire::{CallId, ForwardAnswer, PeerMessage, WriteAnswer};
use coterie_protocol::worker::{RecordId, WorkerInput};
use opentelemetry::trace::SpanKind;

use self::tables::{CallSpan, Calls, ENTRIES_MAX, Recent};
use crate::telemetry::{OpenSpan, Origin, Traces};

/// Stands in for `timeouts.replica` if the node's settings are unknown.
const REPLICA_TIMEOUT_DEFAULT: Duration = Duration::from_millis(250);
/// Stands in for `timeouts.request` if the node's settings are unknown.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// Marks a read repair in the trace flags of an envelope, because the message looks like any other
/// write. W3C Trace Context does not use this bit.
const READ_REPAIR_FLAG: u8 = 0x80;

const HINT_TARGET: &str = "coterie.hint.target";
const REPAIR_TARGET: &str = "coterie.repair.target";

/// The spans of one worker.
#[derive(Default)]
pub(crate) struct Spans {
    traces: Traces,
    /// For the names of nodes.
    view: Option<Arc<View>>,
    /// The span that the present input is about.
    current: Option<TraceContext>,
    /// The sampled requests that this worker coordinates, by span ID.
    requests: Recent<u64, Request>,
    /// Calls to peers.
    asked: Calls<CallId>,
    /// Calls from peers.
    serving: Calls<(NodeId, CallId)>,
    /// In the order of their IDs, as they are reported.
    commits: VecDeque<(CommitId, OpenSpan)>,
    /// Records of sampled writes that may become hints here, outside their request's input.
    written: Recent<RecordHash, TraceContext>,
    /// Records that became hints here. A replay sends the same record.
    hinted: Recent<RecordHash, TraceContext>,
}

#[derive(Clone, Copy)]
struct Request {
    deadline: Mono,
    /// Whatever a read writes is read repair.
    is_read: bool,
}

/// What a message is in an exchange.
enum Part {
    Question(&'static str, CallId),
    /// Whether what was asked was done.
    Answer(CallId, bool),
    Other,
}

impl Spans {
    pub(crate) fn new(traces: Traces) -> Self {
        Self { traces, ..Self::default() }
    }

    /// A message has arrived. Returns the context for the core.
    pub(crate) fn received(
        &mut self,
        now: Mono,
        from: NodeId,
        trace: Option<TraceContext>,
        partition: Partition,
        message: &PeerMessage,
    ) -> Option<TraceContext> {
        if let PeerMessage::Register(message) = message {
            return self.received_register(now, from, trace, partition, message);
        }
        if !self.traces.are_on() {
            return trace;
        }
        match (part(message), trace.filter(TraceContext::is_sampled)) {
            (Part::Question(name, call), Some(caller)) => {
                let origin = Origin::Within(with_repair_flag(caller, false));
                let mut span = self.traces.begin(name, SpanKind::Server, origin)?;
                self.describe_call(&mut span, from, partition);
                let own = span.context();
                let mut deadline = self.default_deadline(now);
                if let PeerMessage::Forward(forward) = message {
                    self.requests
                        .insert(own.span, Request { deadline: forward.deadline, is_read: false });
                    deadline = self.earliest_deadline(forward.deadline.max(now));
                } else if let PeerMessage::Write(write) = message {
                    if let Some(target) = &write.hint_for {
                        span.tell(HINT_TARGET, target.to_string());
                        self.written.insert(write.record.hash(), own);
                    } else if write.from_hint {
                        span.tell(HINT_TARGET, self.own_name());
                    } else if caller.flags & READ_REPAIR_FLAG != 0 {
                        name_repair(&mut span, self.own_name());
                    }
                }
                self.serving
                    .open((from, call), CallSpan { span, peer: from, deadline, within: None });
                self.current = Some(own);
                Some(own)
            }
            (Part::Answer(call, done), _) => {
                if let Some(call) = self.asked.close(call) {
                    self.current = call.within;
                    // Only a hint replay is within no span. Once its record is stored, it needs no link any more.
                    if call.within.is_none()
                        && let PeerMessage::WriteReply { answer: WriteAnswer::Stored(hash), .. } =
                            message
                    {
                        self.hinted.remove(*hash);
                    }
                    end(call, done);
                }
                trace
            }
            (Part::Question(..) | Part::Other, _) => trace,
        }
    }

    /// A message is about to be sent. Returns the context for its envelope.
    pub(crate) fn sent(
        &mut self,
        now: Mono,
        to: NodeId,
        trace: Option<TraceContext>,
        partition: Partition,
        message: &PeerMessage,
    ) -> Option<TraceContext> {
        if let PeerMessage::Register(message) = message {
            return self.sent_register(now, to, trace, partition, message);
        }
        if !self.traces.are_on() {
            // A client may have set the bit.
            return trace.map(|trace| with_repair_flag(trace, false));
        }
        match (part(message), trace.filter(TraceContext::is_sampled)) {
            (Part::Question(name, call), Some(within)) => {
                let mut span = self.begin_call(name, Origin::Within(within), to, partition)?;
                let request = self.requests.get(within.span);
                let mut is_repair = false;
                if let PeerMessage::Write(write) = message {
                    self.written.insert(write.record.hash(), within);
                    if let Some(target) = &write.hint_for {
                        span.tell(HINT_TARGET, target.to_string());
                    } else if request.is_some_and(|request| request.is_read) {
                        is_repair = true;
                        name_repair(&mut span, self.name(to));
                    }
                }
                let deadline = request.map_or_else(|| self.default_deadline(now), |it| it.deadline);
                let deadline = deadline.max(self.earliest_deadline(now));
                let own = span.context();
                self.asked.open(call, CallSpan { span, peer: to, deadline, within: Some(within) });
                Some(with_repair_flag(own, is_repair))
            }
            (Part::Question(_, call), None) => {
                let Some(write) = self.replayed(message) else { return trace };
                let mut span =
                    self.begin_call("hint replay", Origin::After(write), to, partition)?;
                span.tell(HINT_TARGET, self.name(to));
                let (own, deadline) = (span.context(), self.default_deadline(now));
                self.asked.open(call, CallSpan { span, peer: to, deadline, within: None });
                Some(own)
            }
            (Part::Answer(call, done), _) => {
                if let Some(call) = self.serving.close((to, call)) {
                    end(call, done);
                }
                trace
            }
            (Part::Other, _) => trace,
        }
    }

    /// The core is about to get an input.
    pub(crate) fn before(&mut self, now: Mono, input: &WorkerInput) {
        if !self.traces.are_on() {
            return;
        }
        match input {
            WorkerInput::Client { trace: Some(trace), op, deadline, .. } if trace.is_sampled() => {
                self.current = Some(*trace);
                let is_read = !op.action.is_write();
                self.requests.insert(trace.span, Request { deadline: *deadline, is_read });
            }
            WorkerInput::Register { trace, .. } => {
                self.current = trace.filter(TraceContext::is_sampled);
            }
            WorkerInput::Committed(through) => {
                while self.commits.front().is_some_and(|(id, _)| id <= through) {
                    self.commits.pop_front();
                }
            }
            WorkerInput::Refused(refused) => self.commits.retain_mut(|(id, span)| {
                if id == refused {
                    span.tell("error.type", "refused");
                    span.fail("refused");
                }
                id != refused
            }),
            // A peer that is only silent can still answer in time.
            WorkerInput::Reachability(peer, Reach::Away) => {
                for call in self.asked.close_all_of(*peer) {
                    let name = self.name(*peer);
                    let why =
                        format!("{name} became unreachable: it disconnected or was declared down");
                    call.fail("unreachable", why);
                }
            }
            WorkerInput::View(view) => self.view = Some(view.clone()),
            WorkerInput::Tick => self.expire(now),
            _ => {}
        }
    }

    /// The core has handled an input, and all that followed from it at once.
    pub(crate) fn after(&mut self) {
        self.current = None;
    }

    /// When the worker must get [`WorkerInput::Tick`] so that an unanswered span ends on time.
    pub(crate) fn next_deadline(&self) -> Option<Mono> {
        self.asked.next_deadline().into_iter().chain(self.serving.next_deadline()).min()
    }

    /// Changes are queued for commit.
    pub(crate) fn committing(&mut self, id: CommitId, changes: &[Change]) {
        let mut is_hint = false;
        for change in changes.iter().filter(|change| change.space == Space::Hints) {
            let Some((write, target)) = self.remember_hint(change) else { continue };
            is_hint = true;
            if let Some(span) = self.begin_commit(id, write) {
                span.rename(format!("store hint for {target}"));
                span.tell(HINT_TARGET, target);
            }
        }
        let Some(within) = self.current else { return };
        let has_record = changes.iter().any(|change| change.space == Space::Records);
        // A commit of only hints already has its spans.
        if is_hint && !has_record {
            return;
        }
        let is_repair = has_record && self.requests.get(within.span).is_some_and(|it| it.is_read);
        let repaired = is_repair.then(|| self.own_name());
        if let (Some(span), Some(target)) = (self.begin_commit(id, within), repaired) {
            name_repair(span, target);
        }
    }

    fn expire(&mut self, now: Mono) {
        while let Some(call) = self.asked.pop_due(now) {
            let why = format!("{} did not respond before the timeout", self.name(call.peer));
            call.fail("timeout", why);
        }
        while let Some(call) = self.serving.pop_due(now) {
            call.fail("timeout", "this node did not respond before the timeout".to_owned());
        }
    }

    fn begin_call(
        &self,
        name: &'static str,
        origin: Origin,
        to: NodeId,
        partition: Partition,
    ) -> Option<OpenSpan> {
        let mut span = self.traces.begin(name, SpanKind::Client, origin)?;
        self.describe_call(&mut span, to, partition);
        // Jaeger shows this in the row of a call that has no span from its peer.
        span.tell("peer.service", self.name(to));
        Some(span)
    }

    fn describe_call(&self, span: &mut OpenSpan, peer: NodeId, partition: Partition) {
        span.tell("coterie.peer.id", peer.to_string());
        span.tell("coterie.peer.name", self.name(peer));
        span.tell("coterie.partition", i64::from(partition.ordinary().0));
    }

    fn begin_commit(&mut self, id: CommitId, within: TraceContext) -> Option<&mut OpenSpan> {
        if self.commits.len() >= ENTRIES_MAX {
            return None;
        }
        let span = self.traces.begin("commit", SpanKind::Internal, Origin::Within(within))?;
        self.commits.push_back((id, span));
        self.commits.back_mut().map(|(_, span)| span)
    }

    /// If the change stores the hint of a sampled write, returns that write and the hint's target.
    fn remember_hint(&mut self, change: &Change) -> Option<(TraceContext, String)> {
        if self.current.is_none() && self.written.is_empty() {
            return None;
        }
        let hash = Sealed::from_stored(change.value.clone()?).ok()?.hash();
        let write = self.current.or_else(|| self.written.get(hash))?;
        self.hinted.insert(hash, write);
        Some((write, RecordId::from_hint_key(&change.key)?.hint_for?.to_string()))
    }

    /// The write whose hint this message replays, if it is known.
    fn replayed(&self, message: &PeerMessage) -> Option<TraceContext> {
        let PeerMessage::Write(write) = message else { return None };
        if self.hinted.is_empty() || !write.from_hint {
            return None;
        }
        self.hinted.get(write.record.hash())
    }

    /// The deadline of a call whose request is not known here.
    fn default_deadline(&self, now: Mono) -> Mono {
        let timeout = self.traces.node().map_or(TIMEOUT_DEFAULT, |node| node.request_timeout);
        after(now, timeout)
    }

    /// Hinted handoff and read repair can begin at or after a request's deadline, so every call gets
    /// at least one replica timeout.
    fn earliest_deadline(&self, start: Mono) -> Mono {
        after(start, self.traces.node().map_or(REPLICA_TIMEOUT_DEFAULT, |it| it.replica_timeout))
    }

    fn name(&self, node: NodeId) -> String {
        let name = self.view.as_ref().and_then(|view| view.name_of(node));
        name.map_or_else(|| node.to_string(), ToString::to_string)
    }

    fn own_name(&self) -> String {
        self.view.as_ref().map_or_else(|| "this node".to_owned(), |view| view.name.to_string())
    }
}

fn after(start: Mono, timeout: Duration) -> Mono {
    start.after_micros(u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX))
}

fn end(call: CallSpan, done: bool) {
    if !done {
        call.fail("refused", "refused".to_owned());
    }
}

fn name_repair(span: &mut OpenSpan, target: String) {
    span.rename(format!("read repair of {target}"));
    span.tell(REPAIR_TARGET, target);
}

fn with_repair_flag(trace: TraceContext, is_repair: bool) -> TraceContext {
    let flag = if is_repair { READ_REPAIR_FLAG } else { 0 };
    TraceContext { flags: (trace.flags & !READ_REPAIR_FLAG) | flag, ..trace }
}

/// An offer that matches is not answered yet, because a `WriteReply` to the same call follows.
fn part(message: &PeerMessage) -> Part {
    match message {
        PeerMessage::Read(request) => Part::Question("peer read", request.call),
        PeerMessage::Write(request) if request.hint_for.is_some() => {
            Part::Question("peer keep hint", request.call)
        }
        PeerMessage::Write(request) => Part::Question("peer write", request.call),
        PeerMessage::Offer(offer) => Part::Question("peer write", offer.write.call),
        PeerMessage::OfferReply { call, answer } if !answer.is_match() => Part::Answer(*call, true),
        PeerMessage::Forward(forward) => Part::Question("peer coordinate", forward.call),
        PeerMessage::ReadReply { call, .. } | PeerMessage::Oversized { call, .. } => {
            Part::Answer(*call, true)
        }
        PeerMessage::WriteReply { call, answer } => {
            Part::Answer(*call, matches!(answer, WriteAnswer::Stored(_)))
        }
        PeerMessage::ForwardReply { call, answer } => {
            Part::Answer(*call, matches!(answer, ForwardAnswer::Ended(_)))
        }
        PeerMessage::OpenSession(_)
        | PeerMessage::Session { .. }
        | PeerMessage::OpenSessions(_)
        | PeerMessage::Sessions(_)
        | PeerMessage::Scan(_)
        | PeerMessage::ScanReply { .. }
        | PeerMessage::Range(_)
        | PeerMessage::Probe { .. }
        | PeerMessage::ProbeReply { .. }
        | PeerMessage::List { .. }
        | PeerMessage::ListReply { .. }
        | PeerMessage::Sync { .. }
        | PeerMessage::SyncReply { .. }
        | PeerMessage::Search { .. }
        | PeerMessage::SearchReply { .. }
        | PeerMessage::Round(_)
        | PeerMessage::GcBatch(_)
        | PeerMessage::OfferReply { .. }
        | PeerMessage::Heartbeat(_)
        | PeerMessage::Register(_) => Part::Other,
    }
}
