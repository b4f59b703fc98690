//! Calls for a peer's report, over the streams between nodes.
//!
//! ```text
//!   a stream is accepted:  probe ───────────▶
//!                          ◀─── empty frame
//!   from then on:          frame{request} ──▶
//!                          ◀─── frame{report or error}
//! ```
//!
//! Frames travel as control messages, but are not for the control core. Only a call with an operator's
//! consent changes any state. A stream belongs to one node ID, so a reused address cannot answer for a peer.
//!
//! Every frame also has the sender's Redis [`Announcement`], and whether it has closed its Redis
//! ports, so a new stream delivers both. A change is sent in an empty frame.
//!
//! A *probe* is a fixed message that any peer answers with an empty frame, which also tests the link. An announcement
//! describes a node that serves Redis in cluster mode. The *consent* is that of `coterie accept-rollback`.

use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use coterie_base::sync::lock;
use coterie_base::{NodeId, SmallMap, SmallSet};
use coterie_health::ANSWER_WITHIN;
use coterie_health::top::report::NodeTop;
use coterie_proto::{CollectRequest, NodeReport, RegisterReplica, StatusResponse};
use coterie_protocol::control::peer_call_probe;
use prost::Message as _;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::gossip::Outlet;
use crate::ports::redis::Announcement;

/// The first byte of a frame. Messages of the control core start with their format version.
const TAG: u8 = 0xff;
/// Calls that wait to be answered. More are dropped, and time out at the caller.
const QUEUED_MAX: usize = 256;
/// A link on which a probe is not answered in this time has failed.
const PROBE_WITHIN: Duration = Duration::from_secs(1);

/// A link that carried a frame this recently is not tested.
const HEARD_WITHIN: Duration = Duration::from_secs(8);

/// What a peer was asked for.
pub(crate) enum Answer {
    Report(Box<NodeReport>),
    Register(RegisterReplica),
    Top(NodeTop),
}

#[derive(Clone, PartialEq, prost::Message)]
struct Frame {
    #[prost(fixed64, tag = "1")]
    id: u64,
    #[prost(message, optional, tag = "2")]
    request: Option<CollectRequest>,
    #[prost(message, optional, tag = "3")]
    report: Option<NodeReport>,
    #[prost(string, tag = "4")]
    error: String,
    // Tags 5 and 6 were used by earlier releases.
    /// With a request, asks for the register with this stored key.
    #[prost(bytes = "bytes", optional, tag = "7")]
    register: Option<Bytes>,
    #[prost(message, optional, tag = "8")]
    replica: Option<RegisterReplica>,
    #[prost(message, optional, tag = "9")]
    announcement: Option<Announcement>,
    /// An empty one with a request asks for the node's own.
    #[prost(message, optional, tag = "10")]
    top: Option<NodeTop>,
    #[prost(bool, tag = "11")]
    is_redis_closed: bool,
    /// With a request, keeps a node of 0.2.0 from adding its report as JSON.
    #[prost(bool, tag = "12")]
    reads_whole_report: bool,
    /// With a request, carries `coterie accept-rollback`.
    #[prost(bool, tag = "13")]
    accepts_rollback: bool,
}

/// What a node tells its peers about its Redis ports.
#[derive(Clone, Default, PartialEq)]
enum RedisPorts {
    #[default]
    Unannounced,
    Announced(Announcement),
    /// The node is shutting down.
    Closed,
}

impl RedisPorts {
    fn announcement(&self) -> Option<Announcement> {
        if let Self::Announced(announcement) = self { Some(announcement.clone()) } else { None }
    }
}

/// A call from a peer.
pub(crate) struct PeerCall {
    from: NodeId,
    id: u64,
    pub(crate) request: CollectRequest,
    pub(crate) register: Option<Bytes>,
    pub(crate) wants_top: bool,
    pub(crate) accepts_rollback: bool,
}

/// The calls between this node and its peers.
pub(crate) struct PeerCalls {
    probe: Bytes,
    /// It stays locked while a frame is queued, so that no frame overtakes a newer announcement.
    redis: Mutex<RedisPorts>,
    state: Mutex<PeerCallsState>,
    probe_answered: Notify,
    incoming: mpsc::Sender<PeerCall>,
    queue: tokio::sync::Mutex<mpsc::Receiver<PeerCall>>,
}

#[derive(Default)]
struct PeerCallsState {
    /// Those that have had a stream.
    peers: SmallSet<NodeId>,
    /// The [`kept_part`] of each peer's last report.
    reports: SmallMap<NodeId, NodeReport>,
    waiting: SmallMap<(NodeId, u64), oneshot::Sender<Frame>>,
    /// When the last frame of each peer arrived.
    heard: SmallMap<NodeId, Instant>,
    /// From each peer's last frame.
    redis: SmallMap<NodeId, RedisPorts>,
}

impl PeerCalls {
    pub(crate) fn new() -> Self {
        let (incoming, queue) = mpsc::channel(QUEUED_MAX);
        Self {
            probe: peer_call_probe(),
            redis: Mutex::default(),
            state: Mutex::default(),
            probe_answered: Notify::new(),
            incoming,
            queue: queue.into(),
        }
    }

    /// Probes a peer whose stream was just accepted.
    pub(crate) fn connected(&self, outlet: &impl Outlet, peer: NodeId) {
        lock(&self.state).peers.insert(peer);
        outlet.send(peer, self.probe.clone());
    }

    /// Probes those of `peers` whose last frame is old, and returns those that do not answer. A peer that has never
    /// sent a frame is neither probed nor returned.
    pub(crate) async fn silent(
        &self,
        send: impl Fn(NodeId, Bytes),
        peers: &[NodeId],
    ) -> Vec<NodeId> {
        let now = Instant::now();
        let silent = || -> Vec<NodeId> {
            let state = lock(&self.state);
            let is_old =
                |peer: &NodeId| state.heard.get(peer).is_some_and(|at| *at + HEARD_WITHIN < now);
            peers.iter().copied().filter(is_old).collect()
        };
        silent().into_iter().for_each(|peer| send(peer, self.probe.clone()));
        loop {
            let (answered, silent) = (self.probe_answered.notified(), silent());
            if silent.is_empty() || timeout_at(now + PROBE_WITHIN, answered).await.is_err() {
                return silent;
            }
        }
    }

    /// The readiness, replicas and ports in each peer's last report.
    pub(crate) fn last_reports(&self) -> Vec<(NodeId, NodeReport)> {
        let state = lock(&self.state);
        let current = |(id, report): (&NodeId, &NodeReport)| {
            let mut report = report.clone();
            report.ports.get_or_insert_default().is_redis_closed =
                state.redis.get(id) == Some(&RedisPorts::Closed);
            (*id, report)
        };
        state.reports.iter().map(current).collect()
    }

    /// Forgets all other peers.
    pub(crate) fn keep_reports(&self, keep: impl Fn(NodeId) -> bool) {
        let mut state = lock(&self.state);
        state.reports.retain(|id, _| keep(*id));
        state.heard.retain(|id, _| keep(*id));
    }

    /// The announcements of the `live` peers. It forgets those of all others, but not that a peer has closed its
    /// ports, which `last_reports` shows.
    pub(crate) fn announcements(&self, live: &[NodeId]) -> SmallMap<NodeId, Announcement> {
        let announced = |(id, ports): (&NodeId, &RedisPorts)| Some((*id, ports.announcement()?));
        let redis = &mut lock(&self.state).redis;
        redis.retain(|id, ports| live.contains(id) || *ports == RedisPorts::Closed);
        redis.iter().filter_map(announced).collect()
    }

    pub(crate) fn announce(&self, outlet: &impl Outlet, announcement: Option<Announcement>) {
        self.set_redis(outlet, announcement.map_or(RedisPorts::Unannounced, RedisPorts::Announced));
    }

    /// Tells every peer to send no more Redis clients here.
    pub(crate) fn announce_redis_closed(&self, outlet: &impl Outlet) {
        self.set_redis(outlet, RedisPorts::Closed);
    }

    /// Tells every peer of a change. Ports that were closed stay closed.
    fn set_redis(&self, outlet: &impl Outlet, ports: RedisPorts) {
        let mut own = lock(&self.redis);
        if *own != ports && *own != RedisPorts::Closed {
            *own = ports;
            drop(own);
            let peers: Vec<NodeId> = lock(&self.state).peers.iter().copied().collect();
            peers.into_iter().for_each(|peer| self.send(outlet, peer, Frame::default()));
        }
    }

    /// Tells every peer again, and probes it for its own announcement. The sender of a lost one may
    /// see no disagreement.
    pub(crate) fn repeat_announcements(&self, outlet: &impl Outlet) {
        let peers: Vec<NodeId> = lock(&self.state).peers.iter().copied().collect();
        for peer in peers {
            self.send(outlet, peer, Frame::default());
            outlet.send(peer, self.probe.clone());
        }
    }

    /// Handles a control message. Returns false if it is for the control core.
    pub(crate) fn receive(&self, outlet: &impl Outlet, from: NodeId, message: &Bytes) -> bool {
        if *message == self.probe {
            self.send(outlet, from, Frame::default());
            return true;
        }
        let frame = message.strip_prefix(&[TAG]).and_then(|frame| Frame::decode(frame).ok());
        let Some(mut frame) = frame else { return false };
        let id = frame.id;
        let mut state = lock(&self.state);
        state.peers.insert(from);
        state.heard.insert(from, Instant::now());
        self.probe_answered.notify_waiters();
        match frame.announcement.take() {
            Some(announcement) => state.redis.insert(from, RedisPorts::Announced(announcement)),
            None if frame.is_redis_closed => state.redis.insert(from, RedisPorts::Closed),
            None => state.redis.remove(&from),
        };
        if let Some(request) = frame.request {
            let (register, wants_top) = (frame.register, frame.top.is_some());
            let accepts_rollback = frame.accepts_rollback;
            let call = PeerCall { from, id, request, register, wants_top, accepts_rollback };
            let _ = self.incoming.try_send(call);
        } else if let Some(caller) = state.waiting.remove(&(from, id)) {
            let _ = caller.send(frame);
        }
        true
    }

    /// Asks a peer for its report.
    pub(crate) async fn call(
        &self,
        outlet: &impl Outlet,
        peer: NodeId,
        request: CollectRequest,
    ) -> Result<NodeReport, String> {
        let frame = Frame { request: Some(request), ..Frame::default() };
        let answer = self.exchange(outlet, peer, frame).await?;
        let report = answer.report.ok_or(answer.error)?;
        lock(&self.state).reports.insert(peer, kept_part(&report));
        Ok(report)
    }

    /// Asks a peer what it stores for a register.
    pub(crate) async fn call_register(
        &self,
        outlet: &impl Outlet,
        peer: NodeId,
        key: Bytes,
    ) -> Result<RegisterReplica, String> {
        let request = Some(CollectRequest::default());
        let frame = Frame { request, register: Some(key), ..Frame::default() };
        let answer = self.exchange(outlet, peer, frame).await?;
        answer.replica.ok_or(answer.error)
    }

    /// Asks a peer for its busiest and largest keys and its slow requests.
    pub(crate) async fn call_top(
        &self,
        outlet: &impl Outlet,
        peer: NodeId,
    ) -> Result<NodeTop, String> {
        let (request, top) = (Some(CollectRequest::default()), Some(NodeTop::default()));
        let answer =
            self.exchange(outlet, peer, Frame { request, top, ..Frame::default() }).await?;
        answer.top.ok_or(answer.error)
    }

    /// Gives a peer an operator's consent to a rollback.
    pub(crate) async fn call_accept(
        &self,
        outlet: &impl Outlet,
        peer: NodeId,
    ) -> Result<(), String> {
        let request = Some(CollectRequest::default());
        let frame = Frame { request, accepts_rollback: true, ..Frame::default() };
        self.exchange(outlet, peer, frame).await.map(drop)
    }

    async fn exchange(
        &self,
        outlet: &impl Outlet,
        peer: NodeId,
        frame: Frame,
    ) -> Result<Frame, String> {
        // Random, so that a late answer to this node's previous process matches no call.
        let id = rand::random();
        let (sender, receiver) = oneshot::channel();
        {
            let mut state = lock(&self.state);
            state.waiting.retain(|_, caller| !caller.is_closed());
            state.waiting.insert((peer, id), sender);
        }
        self.send(outlet, peer, Frame { id, reads_whole_report: true, ..frame });
        match tokio::time::timeout(ANSWER_WITHIN, receiver).await {
            Ok(Ok(answer)) => Ok(answer),
            _ => Err(format!("no response within {:.1} s", ANSWER_WITHIN.as_secs_f64())),
        }
    }

    /// Waits for a call from a peer.
    pub(crate) async fn next(&self) -> Option<PeerCall> {
        self.queue.lock().await.recv().await
    }

    /// Answers a call from a peer.
    pub(crate) fn answer(
        &self,
        outlet: &impl Outlet,
        call: &PeerCall,
        answer: Result<Answer, String>,
    ) {
        let frame = match answer {
            Ok(Answer::Report(report)) => Frame { report: Some(*report), ..Frame::default() },
            Ok(Answer::Register(replica)) => Frame { replica: Some(replica), ..Frame::default() },
            Ok(Answer::Top(top)) => Frame { top: Some(top), ..Frame::default() },
            Err(error) => Frame { error, ..Frame::default() },
        };
        self.send(outlet, call.from, Frame { id: call.id, ..frame });
    }

    fn send(&self, outlet: &impl Outlet, to: NodeId, frame: Frame) {
        let own = lock(&self.redis);
        let (announcement, is_redis_closed) = (own.announcement(), *own == RedisPorts::Closed);
        let frame = Frame { announcement, is_redis_closed, ..frame };
        outlet.send(to, [vec![TAG], frame.encode_to_vec()].concat().into());
    }
}

/// What routing and readiness need between two collections. A whole report lists every member.
fn kept_part(report: &NodeReport) -> NodeReport {
    let status = report.status.as_ref().map(|it| StatusResponse {
        ready: it.ready,
        not_ready_cause: it.not_ready_cause,
        ..StatusResponse::default()
    });
    let (replica, ports) = (report.replica.clone(), report.ports.clone());
    NodeReport { status, replica, ports, ..NodeReport::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_idle_links_are_tested_and_those_that_do_not_answer_are_silent() {
        let (calls, peers @ [busy, idle, cut]) = (PeerCalls::new(), [1, 2, 3].map(NodeId));
        let (now, long_ago) = (Instant::now(), Instant::now() - 2 * HEARD_WITHIN);
        lock(&calls.state).heard = [(busy, now), (idle, long_ago), (cut, long_ago)].into();
        let send = |peer, _| {
            assert_ne!(peer, busy);
            if peer == idle {
                lock(&calls.state).heard.insert(idle, Instant::now());
            }
        };
        assert_eq!(calls.silent(send, &peers).await, [cut]);
    }
}
