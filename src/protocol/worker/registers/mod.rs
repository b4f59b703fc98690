//! The register protocol: `CASPaxos` (Rystsov, 2018) with one ballot for each partition.
//!
//! ```text
//!   client ─▶ router ─ ─ ─ Forward ─ ─ ─▶ router ─▶ proposer ─ ─ Ask ─ ─▶ acceptor (each replica)
//!             any node                    a replica   │ takeover            │ promise
//!                                                     │ batches             │ state of each key
//!                                                     │ turns               │ journal
//! ```
//!
//! Replicas agree on each key's whole state, without a log. One replica of a partition, the
//! *proposer*, runs all its reads and writes. A *quorum* is the proposer itself and a majority of the
//! replicas in every live placement version. docs/internals/register-protocol.md has the rules and their reasons.
//!
//! A *term* is one replica's time as the proposer. It runs the requests for one key in *batches*, and transactions
//! and queries in *turns*. A *place* is a reserved position in a key's queue.
//!
//! A *ballot* numbers a term, and a replica's *promise* is the lowest ballot that it still accepts. A *stamp* is a
//! ballot with a sequence number, and orders the states of a key. A state is *final* if no replica can hold an
//! unfinished write that outranks it. A partition is *settled* once all of the proposer's states are known to be final.
//!
//! A *slot* is a Redis hash slot. Registers share one if they have the same *tag*, the text in braces in their names.
//! The items of a register *group* do. Each partition has a *journal*, one record that holds the new states of a
//! transaction until all are stored. A *job* runs scripts outside the worker. A request's *allowance* is the size of
//! the largest record or result that its caller has reserved memory for. A *GC round* is a pass of tombstone GC, and
//! unrelated to a round of votes.
//!
//! A request *fills* the place that was reserved for it. Until then, the place is *empty*. A *snapshot* lets a reader
//! see one instant across several pages: the proposer *keeps* the earlier state of each register that changes
//! meanwhile. A *gap* is a time in which it kept none, as after an eviction or a takeover. A *lane* is a fixed group of
//! partitions that one worker owns. A node is *confirmed* once its peers have found that it lost no writes in its last
//! restart.

mod acceptor;
mod accepts;
mod batch;
mod claims;
mod contact;
mod deleted_runs;
mod disks;
mod duty;
mod electors;
mod group_versions;
mod inbound;
mod line;
mod lister;
mod loading;
mod places;
mod proposer;
mod queue;
mod reader;
mod reads;
mod round;
mod routed;
mod router;
mod settlement;
mod shared;
mod shutdown;
mod snapshots;
mod stats;
mod takeover;
mod term;
mod turn;
mod turn_memory;
mod turns;
mod vacancy;
mod warming;

use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{Mono, NodeId, Partition, RoundNumber, TraceContext};

use self::acceptor::Acceptor;
use self::accepts::Accepts;
use self::claims::Claims;
use self::proposer::Proposer;
use self::router::Router;
use self::shutdown::Shutdown;
pub use self::stats::RegisterStats;
use self::warming::Warming;
use super::continuation::{Asked, Incoming, RegisterTimer, Signal, Waiter};
use super::interface::{JobId, Publication};
use super::services::{Context, OutboundSessions, RecordId, Sender};
use crate::defect::SeededDefect;
use crate::model::register::{Ballot, Claim, Interpreter, Job, Place, Request, expiry_of};
use crate::model::{Record, TimeRange};
use crate::step::{Page, Reach, ReadFailed, Ticket};
use crate::wire::{Grant, OpenSession, PeerMessage, Question, RegisterMessage, Session, Vote};

#[derive(Debug, Default)]
pub struct Registers {
    router: Router,
    proposer: Proposer,
    acceptor: Acceptor,
    accepts: Accepts,
    warming: Warming,
    claims: Claims,
    pub shutdown: Shutdown,
}

impl Registers {
    pub fn set_interpreter(&mut self, interpreter: Interpreter) {
        self.proposer.interpreter = interpreter;
    }

    pub fn on_request(
        &mut self,
        ticket: Ticket,
        request: Request,
        deadline: Mono,
        trace: Option<TraceContext>,
        cx: &mut Context,
    ) {
        let Self { router, proposer, acceptor, warming, .. } = self;
        warming.on_request(&mut cx.env);
        router.on_request(ticket, request, deadline, trace, acceptor, proposer, cx);
        self.settle(cx);
    }

    pub fn on_claims(&mut self, ticket: Ticket, claims: Vec<Claim>, cx: &mut Context) {
        self.claims.on_request(ticket, claims, cx);
    }

    pub fn on_release(place: Place, cx: &mut Context) {
        claims::release(place, &mut cx.env);
    }

    pub fn on_published(&mut self, publication: Publication, cx: &mut Context) {
        self.proposer.on_published(publication, cx);
        self.settle(cx);
    }

    /// Handles a message of a peer, or one that this worker has sent to itself.
    pub fn on_message(
        &mut self,
        sender: Sender,
        partition: Partition,
        message: RegisterMessage,
        cx: &mut Context,
    ) {
        let Self { router, proposer, acceptor, accepts, .. } = self;
        match message {
            RegisterMessage::Forward(forward) => {
                router.on_forward(sender, partition, forward, acceptor, proposer, cx);
            }
            RegisterMessage::Reply { call, result } => {
                if result.is_ok() {
                    acceptor.on_answered_by(partition, sender.from, cx.env.now.mono);
                }
                router.on_reply(sender, call, result, proposer, cx);
            }
            RegisterMessage::UnknownSession { call, uptime } => {
                router.on_unknown_session(sender, call, uptime, proposer, cx);
            }
            RegisterMessage::SessionClosed => {
                router.on_session_closed(sender.from, partition.lane(), proposer, cx);
            }
            RegisterMessage::Reserve { call, claims } => {
                let answers =
                    claims.into_iter().map(|it| proposer.reserve(sender.from, it, cx)).collect();
                let workers = u8::try_from(cx.env.config.workers).unwrap_or(u8::MAX);
                let reply = RegisterMessage::Reserved { call, workers, answers };
                cx.env.send_register(sender.from, partition, None, reply);
            }
            RegisterMessage::Reserved { call, workers, answers } => {
                self.claims.on_reply(sender.from, call, workers, answers, &mut cx.env);
            }
            // Its holder has given the place up, so it is dropped even if nobody waits for it.
            RegisterMessage::Release(id) => proposer.drop_place(partition, id, true, cx),
            RegisterMessage::Ask { call, ballot, question } => {
                // Every Accept also goes to the proposer's own replica, so this is the one place that sees them all.
                if matches!(question, Question::Accept { .. })
                    && cx.env.view().is_some_and(|view| view.me == sender.from)
                {
                    accepts.on_sent(call, partition, &mut cx.env);
                }
                // A Handover goes to this node's proposer first, which may begin to yield. While its term lasts, the
                // candidate is deferred and the acceptor is not asked.
                let is_deferred = matches!(question, Question::Handover { disk, .. }
                    if proposer.on_handover(sender.from, disk, partition, cx));
                let may_propose = matches!(question, Question::Handover { .. })
                    && proposer::is_eligible(partition, cx);
                let grant = Grant { may_propose, ..Grant::default() };
                let asked = Asked { sender, partition, call, ballot, question, grant };
                match cx.env.view().filter(|_| is_deferred) {
                    Some(view) => {
                        acceptor::vote(&asked, Vote::Deferred(view.me), &proposer.disks, cx);
                    }
                    None => acceptor.on_ask(asked, &proposer.disks, cx),
                }
            }
            RegisterMessage::Vote { call, disk, vote } => {
                if let Vote::Granted(Grant { time: Some(time), .. }) = &vote {
                    self.on_peer_time(*time, cx);
                }
                self.accepts.on_vote(call, sender.from, &vote, cx);
                self.proposer.disks.on_report(sender.from, disk);
                self.proposer.on_vote(partition, call, sender, vote, cx);
            }
        }
        self.settle(cx);
    }

    pub fn on_open_session(
        &mut self,
        from: NodeId,
        partition: Partition,
        open: OpenSession,
        cx: &mut Context,
    ) {
        let answer = match self.issue_session((from, partition.lane()), open, cx) {
            Some(session) => PeerMessage::Session { session, time: cx.env.time_for_peer() },
            None => PeerMessage::Register(RegisterMessage::SessionClosed),
        };
        cx.env.send(from, partition, None, answer);
    }

    /// Returns `None` if this node takes no requests now.
    pub fn issue_session(
        &mut self,
        link: (NodeId, u16),
        open: OpenSession,
        cx: &mut Context,
    ) -> Option<Session> {
        self.router.check_lost_time(&mut self.proposer, cx);
        self.router.inbound.issue(link, open, &mut cx.env)
    }

    pub fn outbound(&mut self) -> &mut OutboundSessions {
        &mut self.router.outbound
    }

    pub fn on_peer_time(&mut self, time: TimeRange, cx: &mut Context) {
        cx.env.on_peer_time(Some(time));
        self.router.check_lost_time(&mut self.proposer, cx);
    }

    /// Some worker in the cluster has register requests and a distant peer.
    pub fn on_in_use(&mut self, cx: &mut Context) {
        self.warming.on_announcement(&mut cx.env);
        self.router.outbound.keep_warm(cx);
    }

    pub fn on_session(
        &mut self,
        from: NodeId,
        partition: Partition,
        session: Session,
        cx: &mut Context,
    ) {
        self.router.on_session(from, partition.lane(), session, &mut self.proposer, cx);
        self.settle(cx);
    }

    pub fn renew_sessions(&mut self, cx: &mut Context) {
        self.router.outbound.renew(cx);
    }

    pub fn on_timer(&mut self, timer: RegisterTimer, cx: &mut Context) {
        match timer {
            RegisterTimer::Accepts => self.accepts.on_timer(&mut cx.env),
            RegisterTimer::Warming => {
                // The distance may have been unknown when the request came.
                self.renew_sessions(cx);
                self.warming.on_timer(&mut self.proposer, cx);
            }
            RegisterTimer::Claims(ticket) => self.claims.finish(ticket, &mut cx.env),
            RegisterTimer::Places => self.proposer.on_places_timer(cx),
            RegisterTimer::Snapshots => self.proposer.snapshots.on_timer(&mut cx.env),
            RegisterTimer::Request(op) => self.router.on_timer(op, &mut self.proposer, cx),
            RegisterTimer::Round(partition, call) => self.proposer.on_timer(partition, call, cx),
            RegisterTimer::Watch(partition, key, op) => self.proposer.wake(partition, &key, op, cx),
        }
        self.settle(cx);
    }

    pub fn on_ran(&mut self, JobId(partition, call): JobId, job: Job, cx: &mut Context) {
        self.proposer.on_ran(partition, call, job, cx);
        self.settle(cx);
    }

    /// The record that a question waits for is loaded. Returns what to merge before it is answered.
    pub fn on_loaded(
        &mut self,
        id: &RecordId,
        held: &Arc<Record>,
        asked: Box<Asked>,
        cx: &mut Context,
    ) -> Option<(Incoming, Waiter)> {
        self.acceptor.on_loaded(id, held, asked, &self.proposer.disks, cx)
    }

    /// Answers a comparison, if the local copy is complete and has a `root` that covers all its commits.
    pub fn on_root(&self, asked: &Asked, root: Option<u128>, cx: &mut Context) {
        let root = root.filter(|_| !cx.is_any_rebuilding(asked.partition));
        acceptor::vote(asked, root.map_or(Vote::Abstained, Vote::Root), &self.proposer.disks, cx);
    }

    /// The range that a List waits for has been read.
    pub fn on_listed(&self, asked: &Asked, page: Result<Page, ReadFailed>, cx: &mut Context) {
        acceptor::vote(asked, acceptor::listing_vote(asked, page, cx), &self.proposer.disks, cx);
    }

    /// The record that a question waits for cannot be read.
    pub fn on_unreadable(&mut self, asked: &Asked, cx: &mut Context) {
        self.proposer.disks.on_fault(&cx.env);
        acceptor::vote(asked, Vote::Abstained, &self.proposer.disks, cx);
    }

    /// The commit that a question waits for is durable, or was refused.
    pub fn on_commit(&mut self, id: &RecordId, asked: Box<Asked>, durable: bool, cx: &mut Context) {
        if durable {
            self.acceptor.on_durable(id, asked, &self.proposer.disks, cx);
        } else {
            self.proposer.disks.on_refusal(&cx.env);
            acceptor::vote(&asked, Vote::Refused, &self.proposer.disks, cx);
            // The proposer may fail before it learns of the refusal.
            if let Some(me) = cx.env.view().map(|view| view.me) {
                cx.env.signal(Signal::AcceptMissed(id.partition, me));
            }
        }
    }

    /// A record of a register partition is about to be committed, whoever wrote it.
    pub fn on_record_changed(&mut self, id: &RecordId, record: &Record, cx: &mut Context) {
        let ballot = Ballot::of(record.seen().highest());
        self.acceptor.on_record_changed(id, ballot);
        self.proposer.on_record_changed(id.partition, ballot, cx);
        self.settle(cx);
    }

    /// A commit of a record has become durable. Call this before its waiters resume, or a listing could skip the key.
    pub fn on_stored(&mut self, id: &RecordId, stored: &Bytes, cx: &Context) {
        if !cx.env.has(SeededDefect::DeletedRunStays) {
            self.proposer.on_stored(id, stored);
        }
    }

    /// Whether GC must leave this dead record, because a snapshot has yet to show its value.
    pub fn need_record(&self, id: &RecordId, record: &Record) -> bool {
        let snapshots = &self.proposer.snapshots;
        expiry_of(record).is_some_and(|it| snapshots.need_expired(id.partition, id.key.bytes(), it))
    }

    /// The local copy of a partition has lost data, or has missed a GC round.
    pub fn on_local_loss(&mut self, partition: Partition, cx: &mut Context) {
        self.acceptor.forget(|it| it == partition);
        // A term trusts its own copy without asking a quorum, so after a loss it would serve stale states.
        if !cx.env.has(SeededDefect::BallotSurvivesLoss) {
            self.proposer.resign(partition, cx);
        }
        self.settle(cx);
    }

    /// A replica has lost data of a partition, and with it perhaps what it has voted for.
    pub fn on_replica_loss(&mut self, partition: Partition, cx: &mut Context) {
        if !cx.env.has(SeededDefect::LossNoticeIgnored) {
            self.proposer.discard_votes(partition, cx);
            self.settle(cx);
        }
    }

    /// Must be called for every view, before the worker reports its progress in a ring change.
    pub fn on_view(&mut self, cx: &mut Context) {
        self.acceptor.forget(|partition| !cx.env.is_replica(partition));
        self.proposer.review(cx);
        self.settle(cx);
    }

    /// The node's conditions have changed. `drains` says that it has just begun to shut down.
    pub fn on_conditions(&mut self, drains: bool, cx: &mut Context) {
        self.router.inbound.is_closing |= drains;
        self.proposer.review(cx);
        self.settle(cx);
    }

    pub fn on_connected(&mut self, node: NodeId) {
        self.router.on_connected(node);
        self.proposer.on_connected(node);
    }

    pub fn on_unreachable(&mut self, node: NodeId, reach: Reach, cx: &mut Context) {
        self.proposer.on_unreachable(node, cx);
        self.router.on_unreachable(node, reach, &mut self.proposer, cx);
        self.settle(cx);
    }

    /// The requests and places that a shutdown must wait for. Watches are not among them.
    pub fn in_flight(&self) -> usize {
        self.router.in_flight() + self.proposer.empty_places()
    }

    /// The node shuts down, and this worker has no request left. Its sessions may still be open for
    /// the requests that fill places.
    pub fn on_drained(&mut self, cx: &mut Context) {
        if !self.router.inbound.is_closing {
            self.shutdown.ping(&mut self.router.outbound, cx);
        }
    }

    /// Whether a running batch may store a state from before this GC round.
    pub fn holds_older(&self, partition: Partition, round: RoundNumber) -> bool {
        self.proposer.holds_older(partition, round)
    }

    /// The view epochs of the terms that must end before the worker acknowledges a later view.
    pub fn leaving_epochs(&self) -> impl Iterator<Item = u64> {
        self.proposer.leaving_epochs()
    }

    pub fn stats(&self) -> RegisterStats {
        let (unknown_outcomes, watches) = self.router.counts();
        RegisterStats { unknown_outcomes, watches, ..self.proposer.stats() }
    }

    /// Passes the proposer's results to the router, which may submit some of the requests again.
    fn settle(&mut self, cx: &mut Context) {
        // At shutdown, the sessions stay open until the places are filled, because those requests can run nowhere else.
        if self.router.inbound.is_closing && !self.proposer.awaits_requests() {
            self.router.inbound.close_all(&mut cx.env);
        }
        while let Some(done) = self.proposer.next_done() {
            self.router.on_done(done, &mut self.proposer, cx);
        }
    }
}
