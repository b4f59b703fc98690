//! Infers from a worker's inputs and effects what a slow request has waited for.
//!
//! The host does not know which calls belong to a request, so it times one call at a time to each peer,
//! to the disk and to the scripts. A party is *stalled* during a long call. If the party whose answer
//! ended the request was stalled, the request waited for it. Otherwise it waited for every stalled one
//! that it could have asked, such as a silent replica that it gave up on.

use coterie_base::{Mono, NodeId, Partition};
use coterie_protocol::ring::View;
use coterie_protocol::wire::{CallId, PeerMessage, RegisterMessage};
use coterie_protocol::worker::{WorkerEffect, WorkerInput};
use rustc_hash::FxHashMap;

/// A call is given up as lost if its peer answers another one this much later, in microseconds.
const LOST_AFTER: u64 = 2_000_000;
/// A silent party counts only if it was asked at most so long before the request started.
const ASKED_WITHIN: u64 = 1_000_000;
/// Requests for a session have no ID.
const SESSION: CallId = CallId(0);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Party {
    Peer(NodeId),
    Disk,
    Script,
}

pub(super) struct Waits {
    /// The shortest stall, in microseconds.
    pub(super) stall_min: u64,
    peers: FxHashMap<NodeId, Watch>,
    disk: Watch,
    scripts: Watch,
    /// Who has caused the current input.
    cause: Option<Party>,
    /// If the current input is the result of a forwarded request, its call.
    result_of: Option<CallId>,
}

#[derive(Default)]
struct Watch {
    /// The ID of the timed call, and its start.
    timed: Option<(u64, Mono)>,
    last_asked: Mono,
    last_stall_end: Mono,
}

/// What a message is to a client's request.
pub(super) enum Part {
    Question(CallId),
    Answer(CallId),
    Forward(CallId),
    Result(CallId),
    Other,
}

impl Waits {
    pub(super) fn new(stall_min: u64) -> Self {
        let (peers, disk, scripts) = Default::default();
        Self { stall_min, peers, disk, scripts, cause: None, result_of: None }
    }

    #[inline]
    pub(super) fn on_received(&mut self, now: Mono, from: NodeId, part: &Part) {
        (self.cause, self.result_of) = (Some(Party::Peer(from)), None);
        let (Part::Answer(call) | Part::Result(call)) = *part else { return };
        self.result_of = matches!(part, Part::Result(_)).then_some(call);
        if let Some(watch) = self.peers.get_mut(&from) {
            let ends = |id, start| id == call.0 || now.micros_since(start) > LOST_AFTER;
            watch.end(now, self.stall_min, ends);
        }
    }

    #[inline]
    pub(super) fn on_sent(&mut self, now: Mono, to: NodeId, part: &Part) {
        if let Part::Question(call) | Part::Forward(call) = part {
            self.peers.entry(to).or_default().begin(call.0, now);
        }
    }

    /// Takes any input but a message.
    pub(super) fn on_input(&mut self, now: Mono, input: &WorkerInput) {
        self.result_of = None;
        self.cause = match input {
            WorkerInput::Committed(through) | WorkerInput::Refused(through) => {
                self.disk.end(now, self.stall_min, |id, _| id <= through.0);
                Some(Party::Disk)
            }
            WorkerInput::ReadDone(..) | WorkerInput::Scanned(..) => Some(Party::Disk),
            WorkerInput::Ran(job, _) => {
                self.scripts.end(now, self.stall_min, |id, _| id == job.1.0);
                Some(Party::Script)
            }
            WorkerInput::View(view) => {
                self.peers.retain(|id, _| view.name_of(*id).is_some());
                None
            }
            _ => None,
        };
    }

    /// Takes any effect but a message.
    pub(super) fn on_effect(&mut self, now: Mono, effect: &WorkerEffect) {
        match effect {
            WorkerEffect::Commit { id, .. } => self.disk.begin(id.0, now),
            WorkerEffect::Run(job, _) => self.scripts.begin(job.1.0, now),
            _ => {}
        }
    }

    /// If the request that ends now was forwarded: to whom, and in which call.
    pub(super) fn forwarded(&self) -> Option<(NodeId, CallId)> {
        let Some(Party::Peer(peer)) = self.cause else { return None };
        Some((peer, self.result_of?))
    }

    /// What a request has waited for that began at `start` and ends now.
    pub(super) fn blame(
        &self,
        (start, now): (Mono, Mono),
        partition: Partition,
        view: &View,
    ) -> Vec<String> {
        let replicas = view.other_replicas(partition.ordinary()).into_iter();
        let peers = replicas.filter_map(|id| Some((Party::Peer(id), self.peers.get(&id)?)));
        let all = peers.chain([(Party::Disk, &self.disk), (Party::Script, &self.scripts)]);
        let stalled = all.filter(|it| it.1.has_stalled(start, now, self.stall_min));
        let mut parties: Vec<Party> = stalled.map(|it| it.0).collect();
        if let Some(cause) = self.cause.filter(|it| parties.is_empty() || parties.contains(it)) {
            parties = vec![cause];
        }
        let name = |party| match party {
            Party::Peer(id) => view.name_of(id).map(ToString::to_string),
            Party::Disk => Some(format!("{} (disk)", view.name)),
            Party::Script => Some(format!("{} (script)", view.name)),
        };
        parties.into_iter().filter_map(name).collect()
    }
}

impl Watch {
    fn begin(&mut self, id: u64, now: Mono) {
        self.timed.get_or_insert((id, now));
        self.last_asked = now;
    }

    fn end(&mut self, now: Mono, stall_min: u64, ends: impl Fn(u64, Mono) -> bool) {
        if let Some((_, start)) = self.timed.take_if(|(id, start)| ends(*id, *start))
            && now.micros_since(start) >= stall_min
        {
            self.last_stall_end = now;
        }
    }

    /// Whether a stall has ended since the request began, or one goes on at a party that was asked recently.
    fn has_stalled(&self, since: Mono, now: Mono, stall_min: u64) -> bool {
        let is_stalled = self.timed.is_some_and(|(_, start)| now.micros_since(start) >= stall_min);
        self.last_stall_end > since
            || is_stalled && since.micros_since(self.last_asked) <= ASKED_WITHIN
    }
}

impl Part {
    /// An offer that matches is not answered yet, because a `WriteReply` to the same call follows.
    #[inline]
    pub(super) fn of(message: &PeerMessage) -> Self {
        match message {
            PeerMessage::Read(read) => Self::Question(read.call),
            PeerMessage::Write(write) => Self::Question(write.call),
            PeerMessage::Offer(offer) => Self::Question(offer.write.call),
            PeerMessage::Range(range) => Self::Question(range.call),
            PeerMessage::OpenSession(_) => Self::Question(SESSION),
            PeerMessage::Register(
                RegisterMessage::Ask { call, .. } | RegisterMessage::Reserve { call, .. },
            ) => Self::Question(*call),
            PeerMessage::Forward(forward) => Self::Forward(forward.call),
            // A watch is meant to wait.
            PeerMessage::Register(RegisterMessage::Forward(it))
                if !it.request.operation.is_watch() =>
            {
                Self::Forward(it.call)
            }
            PeerMessage::OfferReply { call, answer } if !answer.is_match() => Self::Answer(*call),
            PeerMessage::ReadReply { call, .. }
            | PeerMessage::WriteReply { call, .. }
            | PeerMessage::ScanReply { call, .. }
            | PeerMessage::Oversized { call, .. }
            | PeerMessage::Register(
                RegisterMessage::Vote { call, .. }
                | RegisterMessage::UnknownSession { call, .. }
                | RegisterMessage::Reserved { call, .. },
            ) => Self::Answer(*call),
            PeerMessage::Session { .. } | PeerMessage::Register(RegisterMessage::SessionClosed) => {
                Self::Answer(SESSION)
            }
            PeerMessage::ForwardReply { call, .. }
            | PeerMessage::Register(RegisterMessage::Reply { call, .. }) => Self::Result(*call),
            _ => Self::Other,
        }
    }
}
