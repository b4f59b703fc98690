//! Anti-entropy (Dynamo, section 4.7): two replicas compare Merkle trees and exchange what differs.
//!
//! ```text
//!   interval, peer is back ─┐                                 ┌ session  leads an exchange
//!   rebuild, transfer ──────┴─▶ schedule ─▶ 16 to 128 at once  ┤ serve    answers the leader
//!                                                             └ batch    makes a page durable
//! ```
//!
//! One protocol serves four goals:
//!
//! - A *comparison* covers the partitions of one lane that both nodes replicate, because a lane
//!   belongs to one worker on each side, whatever the number of workers. The node with the lower
//!   name leads. It costs two small messages if nothing differs.
//! - A *catch-up* is a comparison that repairs only marked partitions. The node that marked
//!   them leads.
//! - A *rebuild* refills a lost partition. The node that lost it leads.
//! - A *transfer* fills a new replica. Each old replica leads one. Comparisons skip the new copy
//!   until it serves reads.
//!
//! Where leaves differ, a session first [searches](search) the recently changed keys, and reads the
//! whole partition only if they do not explain the difference.
//!
//! The leader keeps all the state of an exchange, and applies the rate limit.
//!
//! A *lane* is a fixed group of partitions, and an *outline* is a large record without its values. Pages carry the
//! tombstone GC *round* of their copy, so that a replica can refuse *ghosts*: writes that a collected tombstone had
//! deleted. A *late* copy has missed a round, and may hold some. The *due index* lists records by the time at which GC
//! or expiry has work for them, and the *name index* lists keys in order.
//!
//! A *fold* is one hash over the Merkle roots of a lane. A *loss notice* is an empty push, which says that a copy has
//! lost data or missed a write. A commit is *reported* once the store has told the worker that it is durable or
//! refused.

mod batch;
mod catch_up;
mod checkpoint;
mod congestion;
mod overlap;
mod page;
mod queue;
mod rate_limit;
mod recent;
mod recovery;
mod referrals;
mod rescan;
mod room;
mod saved_tree;
mod schedule;
mod search;
mod serve;
mod session;
mod trees;
mod walk;
mod width;

use bytes::Bytes;
use coterie_base::{NodeId, Partition, SmallMap, SmallSet};

use self::batch::{Batches, Owner};
use self::catch_up::CatchUp;
pub use self::catch_up::ReplicaLag;
use self::congestion::Congestion;
pub use self::page::PAGE_BYTES;
use self::rate_limit::RateLimit;
pub use self::rate_limit::{duration, weight};
#[cfg(test)]
pub use self::rescan::RescanReason;
pub use self::saved_tree::{DIRTY_PREFIX, TREE_PREFIX};
#[cfg(test)]
pub use self::saved_tree::{Indexed, Summary};
use self::schedule::Schedule;
pub use self::serve::Request;
use self::serve::{Responder, SERVED_MAX};
use self::session::{End, Session, Step};
pub use self::trees::MerkleTrees;
use self::width::{SESSIONS_MAX, SESSIONS_MIN, Width};
use super::continuation::{
    BatchId, Goal, Purpose, Reading, ServedKey, ServedPage, SessionId, Signal, Timer,
};
use super::services::{BACKGROUND_TIMEOUT, Context};
use crate::step::{Page, ReadFailed};
use crate::wire::{CallId, PeerMessage, SearchAnswer, SearchAsk, SyncAnswer, SyncAsk};
use crate::worker::interface::WorkerEvent;

/// The exchanges that one worker leads or serves.
#[derive(Debug, Default)]
pub struct AntiEntropy {
    pub catch_up: CatchUp,
    schedule: Schedule,
    limit: RateLimit,
    congestion: Congestion,
    sessions: SmallMap<SessionId, Session>,
    last_session: u64,
    batches: Batches,
    responder: Responder,
}

impl AntiEntropy {
    /// Starts periodic comparisons, at a random offset so that nodes do not run them together.
    pub fn start(cx: &mut Context) {
        let offset = cx.env.random() % cx.env.config.tuning.sync_interval.max(1);
        cx.env.arm(cx.env.now.mono.after_micros(offset), Timer::Compare);
    }

    /// The name, length and bound of each queue.
    pub fn queues(&self) -> [(&'static str, usize, usize); 3] {
        let (queue, sessions) = (&self.schedule.queue, self.sessions.len());
        let untracked = queue.wanted().abs_diff(queue.waiting() + sessions);
        [
            ("sessions", sessions, SESSIONS_MAX),
            ("exchanges that are forgotten or there twice", untracked, 0),
            ("pages being read for others", self.responder.pages_in_flight(), SERVED_MAX),
        ]
    }

    /// The number of transfers that wait for a session.
    pub fn transfers_waiting(&self) -> usize {
        self.schedule.queue.transfers_waiting()
    }

    /// Requests a session, which starts as soon as there is room.
    pub fn request(&mut self, goal: Goal, node: NodeId, cx: &mut Context) {
        self.schedule.request(goal, node, cx);
    }

    /// This worker serves a request, as its coordinator or as a replica. Transfers yield to those.
    pub fn on_foreground(&mut self, cx: &Context) {
        self.limit.on_foreground(&cx.env);
    }

    /// Schedules a comparison with a peer that has come back.
    pub fn compare_soon(&mut self, node: NodeId, cx: &mut Context) {
        self.schedule.compare_soon(node, cx);
    }

    /// The view has changed, so transfers may have started or ended.
    pub fn on_view(&mut self, cx: &mut Context) {
        self.schedule.retry_deferred(cx);
    }

    pub fn on_compare_timer(&mut self, cx: &mut Context) {
        self.schedule.on_interval(cx);
    }

    /// `has_hints` tells whether this node still holds hints for a peer.
    pub fn on_catch_up_timer(
        &mut self,
        has_hints: impl Fn(NodeId, &Context) -> bool,
        trees: &MerkleTrees,
        cx: &mut Context,
    ) {
        self.catch_up.on_timer(has_hints, trees, &mut self.schedule, cx);
    }

    /// `has_hints` tells whether this node still holds hints for the peer.
    pub fn on_peer_timer(&mut self, node: NodeId, has_hints: bool, cx: &mut Context) {
        self.schedule.on_peer_timer(node, has_hints, cx);
    }

    pub fn on_retry_timer(&mut self, goal: Goal, node: NodeId, cx: &mut Context) {
        self.schedule.on_retry_timer(goal, node, cx);
    }

    /// Stops fetching a partition that is rebuilt, lost again, or no longer replicated here.
    pub fn cancel_rebuild(&mut self, partition: Partition) {
        // Usually its last session has just ended. Do not search the thousands of others.
        if self.schedule.queue.wants(Goal::Rebuild(partition)) {
            self.cancel(|goal| goal == Goal::Rebuild(partition));
        }
    }

    /// Stops fetching a partition if a session of it has begun.
    pub fn cancel_running_rebuild(&mut self, partition: Partition) {
        if self.sessions.values().any(|session| session.goal() == Goal::Rebuild(partition)) {
            self.cancel_rebuild(partition);
        }
    }

    pub fn cancel_rebuilds(&mut self) {
        self.cancel(|goal| matches!(goal, Goal::Rebuild(_)));
    }

    pub fn cancel_transfers(&mut self) {
        self.cancel(|goal| matches!(goal, Goal::Transfer(_)));
    }

    pub fn cancel_transfer(&mut self, partition: Partition) {
        self.cancel(|goal| goal == Goal::Transfer(partition));
    }

    /// Starts waiting exchanges while there is room.
    pub fn start_sessions(&mut self, trees: &MerkleTrees, cx: &mut Context) {
        while self.has_room() {
            let running: SmallSet<Goal> = self.sessions.values().map(Session::goal).collect();
            // On a full disk, most rebuilds fail. They must not starve the transfers that make room.
            let is_rebuilding = running.iter().any(|goal| matches!(goal, Goal::Rebuild(_)));
            let next = if cx.store.is_full && is_rebuilding {
                self.schedule.queue.begin_other()
            } else {
                self.schedule.queue.begin(|goal| running.contains(&goal))
            };
            let Some((goal, node)) = next else { break };
            if !cx.rpc.peers.should_repair(node, &cx.env) {
                // Thousands of exchanges may wait for this peer, and each would hold a session
                // until it timed out.
                self.schedule.queue.ended(goal, node);
                self.schedule.skip(goal, node, cx);
            } else if let Some(session) = Session::new(goal, node, cx) {
                self.last_session += 1;
                let id = SessionId(self.last_session);
                let session = self.sessions.entry(id).or_insert(session);
                if let Goal::CatchUp(_) = goal {
                    session.claim(|shared| self.catch_up.claim(node, shared));
                }
                let step = session.start(trees, cx);
                self.run(id, step, cx);
            }
        }
        if self.sessions.is_empty() {
            self.schedule.width = Width::default();
        }
    }

    /// Extra sessions start only while the local disk keeps up, and the peers would not refuse them.
    fn has_room(&self) -> bool {
        let peers = || self.sessions.values().map(Session::peer).collect::<SmallSet<_>>().len();
        let running = self.sessions.len();
        running < SESSIONS_MIN
            || (running < self.schedule.width.sessions()
                && self.batches.len() < SESSIONS_MIN
                && running < SERVED_MAX * peers())
    }

    pub fn on_session_timer(&mut self, id: SessionId, cx: &mut Context) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let step = session.on_timer(cx);
        self.run(id, step, cx);
    }

    pub fn on_reply(
        &mut self,
        id: SessionId,
        answer: SyncAnswer,
        trees: &mut MerkleTrees,
        cx: &mut Context,
    ) {
        if matches!(answer, SyncAnswer::Deferred) {
            return self.on_deferred(id, trees, cx);
        }
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let (before, is_busy) = (cx.env.stats.sync_bytes, matches!(answer, SyncAnswer::NotNow));
        session.time_call(&mut self.congestion, !is_busy, cx);
        let step = session.on_reply(answer, trees, &mut self.schedule, &mut self.limit, cx);
        self.schedule.width.on_answer(cx.env.stats.sync_bytes - before, is_busy);
        self.run(id, step, cx);
    }

    pub fn on_search_reply(
        &mut self,
        id: SessionId,
        answer: SearchAnswer,
        trees: &MerkleTrees,
        cx: &mut Context,
    ) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let before = cx.env.stats.sync_bytes;
        // A busy peer refuses a search with `NotNow`, which `on_reply` handles. This call was therefore served.
        session.time_call(&mut self.congestion, true, cx);
        let step = session.on_search_reply(answer, trees, &mut self.limit, cx);
        self.schedule.width.on_answer(cx.env.stats.sync_bytes - before, false);
        self.run(id, step, cx);
    }

    /// The peer has no room for a push, and will rebuild the partition instead. To anything but a
    /// transfer, that is a refusal like any other.
    fn on_deferred(&mut self, id: SessionId, trees: &mut MerkleTrees, cx: &mut Context) {
        let Some(session) = self.sessions.get(&id) else { return };
        let Goal::Transfer(partition) = session.goal() else {
            return self.on_reply(id, SyncAnswer::NotNow, trees, cx);
        };
        cx.env.signal(Signal::PushDeferred(partition, session.peer()));
        self.finish(id, End::Stopped("its disk is full"), cx);
    }

    /// Answers a push once the commit that marks its partition as lost has ended.
    pub fn on_deferral_stored(
        partition: Partition,
        to: NodeId,
        call: CallId,
        durable: bool,
        cx: &mut Context,
    ) {
        let answer = if durable { SyncAnswer::Deferred } else { SyncAnswer::NotNow };
        cx.env.send(to, partition, None, PeerMessage::SyncReply { call, answer });
    }

    pub fn on_call_failed(&mut self, id: SessionId, cx: &mut Context) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        session.time_call(&mut self.congestion, false, cx);
        let step = session.on_call_failed(cx);
        self.run(id, step, cx);
    }

    /// The local side of a session's page has been read.
    pub fn on_local_page(
        &mut self,
        id: SessionId,
        result: Result<Page, ReadFailed>,
        trees: &MerkleTrees,
        cx: &mut Context,
    ) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let step = session.on_local_page(result, trees, cx);
        self.run(id, step, cx);
    }

    /// One record of a batch is durable, or could not be stored.
    pub fn on_merged(&mut self, batch: BatchId, durable: bool, cx: &mut Context) {
        if let Some((id, durable)) = self.batches.on_merged(batch, durable, cx) {
            self.on_batch_done(id, durable, cx);
        }
    }

    /// Serves a request from a peer that leads a session or rebuilds a record.
    pub fn on_request(
        &mut self,
        request: Request,
        ask: SyncAsk,
        trees: &mut MerkleTrees,
        cx: &mut Context,
    ) {
        if matches!(ask, SyncAsk::Fold(_))
            && self.catch_up.awaits_slow_replay(request.partition, cx)
        {
            return request.reply(SyncAnswer::NotNow, cx);
        }
        self.responder.on_request(request, ask, trees, &mut self.batches, cx);
    }

    pub fn on_search(
        &mut self,
        request: Request,
        ask: SearchAsk,
        trees: &MerkleTrees,
        cx: &mut Context,
    ) {
        self.responder.on_search(request, ask, trees, &self.batches, cx);
    }

    pub fn on_served_page(
        &mut self,
        asked: Box<ServedPage>,
        result: Result<Page, ReadFailed>,
        trees: &MerkleTrees,
        cx: &mut Context,
    ) {
        self.responder.on_page_read(asked, result, trees, cx);
    }

    pub fn on_served_key(
        asked: ServedKey,
        result: Result<Option<Bytes>, ReadFailed>,
        cx: &mut Context,
    ) {
        cx.store.on_uncached_read(&asked.id);
        serve::on_key_read(asked, result, cx);
    }

    /// Carries out a session's next step.
    fn run(&mut self, id: SessionId, step: Step, cx: &mut Context) {
        let step = self.unless_congested(id, step, cx);
        // The width, which is the number of sessions that may run, adapts to how long each step took. A pause is not
        // timed.
        let next = (!matches!(step, Step::Pause(_))).then_some(cx.env.now.mono);
        if let Some(session) = self.sessions.get_mut(&id)
            && let Some(began) = std::mem::replace(&mut session.step_began, next)
        {
            // A request for leaves or for a snapshot begins the next partition, so the previous one is finished.
            let ends_partition = matches!(
                step,
                Step::Ask(_, SyncAsk::Leaves)
                    | Step::Search(_, SearchAsk::Snapshot)
                    | Step::End(End::Repaired)
            );
            self.schedule.width.on_step(began, session.peer(), ends_partition, cx);
        }
        match step {
            Step::Wait => {}
            Step::Pause(until) => cx.env.arm(until, Timer::Sync(id)),
            Step::Read(source, after) => {
                let reading = Reading::SyncLocal(id);
                cx.store.scan_records(source, &after, PAGE_BYTES, reading, &mut cx.env);
            }
            Step::ReadKeys(source, keys) => {
                let reading = Reading::SyncLocal(id);
                cx.store.read_keys(source, &keys, PAGE_BYTES, reading, &mut cx.env);
            }
            Step::Ask(partition, ask) => {
                self.call(id, partition, |call| PeerMessage::Sync { call, ask }, cx);
            }
            Step::Search(partition, ask) => {
                self.call(id, partition, |call| PeerMessage::Search { call, ask }, cx);
            }
            Step::Exchange { push, fetched } => {
                if let Some(push) = push {
                    let message = |call| PeerMessage::Sync { call, ask: push };
                    self.call(id, fetched.partition, message, cx);
                }
                if let Some((id, durable)) = self.batches.merge(fetched, Owner::Session(id), cx) {
                    self.on_batch_done(id, durable, cx);
                }
            }
            Step::End(end) => self.finish(id, end, cx),
        }
    }

    /// Replaces the start of a page by a pause, if its peer has enough pages in flight.
    fn unless_congested(&mut self, id: SessionId, step: Step, cx: &Context) -> Step {
        let Some(peer) = self.sessions.get(&id).map(Session::peer) else { return step };
        let others = self.sessions.iter().filter(|(other, it)| **other != id && it.peer() == peer);
        let is_page = matches!(step, Step::Read(..) | Step::ReadKeys(..));
        if !is_page || self.congestion.admits(peer, || others.filter(|it| it.1.has_page()).count())
        {
            return step;
        }
        self.sessions.get_mut(&id).map_or(step, |session| session.back_off(cx))
    }

    fn call(
        &self,
        id: SessionId,
        partition: Partition,
        message: impl FnOnce(CallId) -> PeerMessage,
        cx: &mut Context,
    ) {
        let (session, purpose) = (&self.sessions[&id], Purpose::Sync { session: id });
        // It doubles with each attempt, so that a page gets through the slowest disk.
        let timeout = BACKGROUND_TIMEOUT << session.failures();
        cx.rpc.call_within(session.peer(), timeout, purpose, partition, None, message, &mut cx.env);
    }

    fn on_batch_done(&mut self, id: SessionId, durable: bool, cx: &mut Context) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let step = session.on_stored(durable, cx);
        self.run(id, step, cx);
    }

    fn finish(&mut self, id: SessionId, end: End, cx: &mut Context) {
        let Some(session) = self.sessions.remove(&id) else { return };
        let (goal, peer) = (session.goal(), session.peer());
        self.schedule.queue.ended(goal, peer);
        match end {
            End::Equal | End::Repaired => {
                cx.env.stats.syncs += 1;
                cx.env.stats.syncs_equal += u64::from(end == End::Equal);
            }
            End::NotReady | End::Stopped(_) => {
                cx.env.stats.syncs_failed += 1;
                if let End::Stopped(why) = end {
                    cx.rpc.peers.warn_once(peer, why, WorkerEvent::SyncStopped, &mut cx.env);
                }
                // The other goals have their own, faster retries.
                if matches!(goal, Goal::Compare(_)) {
                    self.schedule.retry_later(goal, peer, cx);
                }
            }
            End::Rejected(why) => page::reject(peer, why, cx),
        }
        if let Goal::CatchUp(lane) = goal {
            self.catch_up.on_session_ended(peer, lane, session.claims(), &mut self.schedule, cx);
        }
        if session.exchanged() > 0 {
            cx.env.event(WorkerEvent::Mended(peer, session.exchanged()));
        }
        // Only rebuilds and transfers wait for this signal. They compare no roots, so they never end as `Equal`.
        if end == End::Repaired {
            cx.env.signal(Signal::Synced(goal, peer));
        }
        cx.env.signal(Signal::SessionWanted);
    }

    fn cancel(&mut self, matches: impl Fn(Goal) -> bool) {
        self.sessions.retain(|_, session| !matches(session.goal()));
        self.schedule.cancel(matches);
    }
}
