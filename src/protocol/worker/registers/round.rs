//! A round: one question of a proposer to the replicas of its partition, and their votes.

use std::sync::Arc;

use coterie_base::{Mono, NodeId, TraceContext};
use smallvec::SmallVec;

use crate::defect::SeededDefect;
use crate::model::Consistency;
use crate::model::register::Ballot;
use crate::timers::TimerKey;
use crate::wire::{CallId, Grant, Question, RegisterMessage, Vote};
use crate::worker::continuation::{RegisterTimer, Signal, Timer};
use crate::worker::services::{Context, Env, Prefer, Route, zones};

/// For how many microseconds a busy link can postpone a round's timeout. It can stay busy with other traffic after
/// it has dropped the question, and the partition's registers wait meanwhile.
const POSTPONED_MAX: u64 = 30_000_000;
/// The replica timeouts after which a question is sent again to those that have not voted.
const RESEND_AFTER: [u64; 3] = [1, 3, 7];
/// The replica timeouts after which a round is lost. That ends its ballot, and leaves the outcome of
/// its writes unknown, so it must outlast a slow fsync.
const LOST_AFTER: u64 = 12;
/// The replica timeouts for which a node is still awaited after it was found slow. It may be running
/// writes that it was sent before, and a takeover would leave their outcome unknown.
const DRAIN_TIMEOUTS: u64 = 4;
/// The replica timeouts after which a takeover goes on without a replica that answers everything else.
const HANDOVER_TIMEOUTS: u64 = 6;

#[derive(Debug)]
pub struct Round {
    call: CallId,
    ballot: Ballot,
    question: Question,
    route: Arc<Route>,
    trace: Option<TraceContext>,
    /// The last vote of each replica. A grant is final.
    votes: SmallVec<(NodeId, Vote), 3>,
    /// Whether the other replicas have been asked.
    is_open: bool,
    /// Set while only some of them have been asked.
    narrow: Option<Narrow>,
    began: Mono,
    /// The replica timeouts that have passed. Those that a busy link has postponed do not count.
    timeouts: u64,
    timer: TimerKey,
}

/// The peers that were asked first.
#[derive(Debug)]
struct Narrow {
    peers: SmallVec<NodeId, 3>,
    asked: Mono,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tally {
    Pending,
    Won,
    Lost,
}

impl Round {
    /// Asks the local replica only. [`Self::open`] asks the others.
    pub fn local(
        ballot: Ballot,
        question: Question,
        route: Arc<Route>,
        trace: Option<TraceContext>,
        cx: &mut Context,
    ) -> Self {
        Self::new(ballot, question, route, trace, cx.env.config.tuning.replica_timeout, cx)
    }

    /// Asks the fastest replicas that make a quorum, and the others only if one of those is late.
    pub fn to_quorum(
        ballot: Ballot,
        question: Question,
        route: Arc<Route>,
        trace: Option<TraceContext>,
        cx: &mut Context,
    ) -> Self {
        let me = route.view.me;
        let mut peers = cx.rpc.peers.order(route.others().flatten(), None, Prefer::Fastest);
        let is_enough = |count: &usize| {
            is_quorum(&route, |node| node == me || peers[..*count].contains(&node), &cx.env)
        };
        let needed = (0..peers.len()).find(is_enough).unwrap_or(peers.len());
        peers.truncate(needed);
        let patience = cx.rpc.peers.hedge_delay(peers.iter().copied(), &cx.env);
        let mut round = Self::new(ballot, question, route, trace, patience, cx);
        peers.iter().for_each(|&node| round.ask(node, cx));
        round.narrow = Some(Narrow { peers, asked: cx.env.now.mono });
        round
    }

    /// Asks the local replica, and arms the timer to fire in `micros`.
    fn new(
        ballot: Ballot,
        question: Question,
        route: Arc<Route>,
        trace: Option<TraceContext>,
        micros: u64,
        cx: &mut Context,
    ) -> Self {
        let call = cx.rpc.next_call(&cx.env);
        let timer = arm(&route, call, micros, &mut cx.env);
        let (votes, is_open, narrow, timeouts) = (SmallVec::new(), false, None, 0);
        let began = cx.env.now.mono;
        let round = Self {
            call,
            ballot,
            question,
            route,
            trace,
            votes,
            is_open,
            narrow,
            began,
            timeouts,
            timer,
        };
        round.ask(round.route.view.me, cx);
        round
    }

    /// Asks all replicas.
    pub fn start(
        ballot: Ballot,
        question: Question,
        route: Arc<Route>,
        trace: Option<TraceContext>,
        cx: &mut Context,
    ) -> Self {
        let mut round = Self::local(ballot, question, route, trace, cx);
        round.open(None, cx);
        round
    }

    /// Asks the other replicas. `question`, if given, replaces the one that the local replica was asked.
    pub fn open(&mut self, question: Option<Question>, cx: &mut Context) {
        if let Some(question) = question {
            self.question = question;
        }
        self.is_open = true;
        self.route.others().flatten().for_each(|node| self.ask(node, cx));
    }

    /// Starts over with other replicas. Earlier votes no longer count.
    pub fn restart(&mut self, question: Question, route: Arc<Route>, cx: &mut Context) {
        self.cancel(&mut cx.env);
        let mut round = Self::local(self.ballot, question, route, self.trace, cx);
        if self.is_open || self.narrow.is_some() {
            round.open(None, cx);
        }
        *self = round;
    }

    pub fn set_timer(&mut self, due: Mono, env: &mut Env) {
        self.cancel(env);
        self.timer = arm(&self.route, self.call, due.micros_since(env.now.mono), env);
    }

    pub fn cancel(&self, env: &mut Env) {
        env.timers.cancel(self.timer);
    }

    pub fn call(&self) -> CallId {
        self.call
    }

    pub fn question(&self) -> &Question {
        &self.question
    }

    pub fn route(&self) -> &Arc<Route> {
        &self.route
    }

    pub fn trace(&self) -> Option<TraceContext> {
        self.trace
    }

    pub fn is_open(&self) -> bool {
        self.is_open
    }

    pub fn on_vote(&mut self, from: NodeId, vote: Vote) {
        if self.grant(from).is_none() && self.route.targets.iter().any(|it| it.node == Some(from)) {
            self.votes.retain(|(node, _)| *node != from);
            self.votes.push((from, vote));
        }
    }

    /// Counts a vote of a round [to a quorum](Self::to_quorum), and notes how long it took.
    pub fn on_timed_vote(&mut self, from: NodeId, vote: Vote, cx: &mut Context) {
        if let Some(narrow) = self.narrow.as_ref().filter(|it| it.peers.contains(&from)) {
            cx.rpc.peers.latency_mut(from).on_wait(cx.env.now.mono.micros_since(narrow.asked));
        }
        self.on_vote(from, vote);
    }

    /// Asks all replicas if one of those that were asked first will not grant.
    pub fn widen_if_hopeless(&mut self, cx: &mut Context) {
        let may_grant = |&node: &NodeId| match self.vote(node) {
            Some(vote) => matches!(vote, Vote::Granted(_)),
            None => cx.rpc.peers.should_ask(node),
        };
        if self.narrow.as_ref().is_some_and(|it| !it.peers.iter().all(may_grant)) {
            self.widen(cx);
        }
    }

    fn widen(&mut self, cx: &mut Context) {
        self.narrow = None;
        self.cancel(&mut cx.env);
        self.timer = arm(&self.route, self.call, cx.env.config.tuning.replica_timeout, &mut cx.env);
        self.open(None, cx);
    }

    /// A replica timeout has passed, or the peers that were asked first are late.
    pub fn on_timer(&mut self, cx: &mut Context) {
        if let Some(narrow) = &self.narrow {
            // A frozen peer never answers, so only this makes later rounds prefer another.
            for &node in narrow.peers.iter().filter(|&&node| self.vote(node).is_none()) {
                cx.rpc.peers.latency_mut(node).on_wait(cx.env.now.mono.micros_since(narrow.asked));
            }
            return self.widen(cx);
        }
        // The question or a vote may still be on its way over a slow link.
        let timeout = (self.timeouts + 1) * cx.env.config.tuning.replica_timeout;
        let awaited =
            self.route.others().flatten().filter(|&it| self.is_open && self.vote(it).is_none());
        let postponed =
            awaited.filter_map(|it| cx.rpc.peers.postponed(it, self.began, timeout, &cx.env)).min();
        if let Some(due) = postponed.filter(|it| it.micros_since(self.began) < POSTPONED_MAX) {
            return self.set_timer(due, &mut cx.env);
        }
        self.timeouts += 1;
        self.timer = arm(&self.route, self.call, cx.env.config.tuning.replica_timeout, &mut cx.env);
        if matches!(self.question, Question::Handover { .. }) {
            // A frozen replica must be found soon, because the takeover waits for one that is not.
            for node in self.route.others().flatten().filter(|&node| self.vote(node).is_none()) {
                if cx.rpc.peers.should_ask(node) {
                    cx.rpc.peers.check_alive(node, &mut cx.env);
                }
            }
        }
        if !RESEND_AFTER.contains(&self.timeouts) {
            return;
        }
        let me = self.route.view.me;
        for node in self.route.others().flatten().filter(|_| self.is_open).chain([me]) {
            match self.vote(node) {
                None if node != me => {
                    cx.env.signal(Signal::TimedOut(node));
                    // A second Prepare would be rejected while the first waits for its fsync.
                    if self.question != Question::Prepare {
                        self.ask(node, cx);
                    }
                }
                Some(Vote::Abstained) => self.ask(node, cx),
                None | Some(_) => {}
            }
        }
    }

    pub fn tally(&self, cx: &Context) -> Tally {
        // After a rejection the ballot is over, and waiting for stragglers would only delay the next one.
        // But their votes on an Accept decide whether the outcome of its writes is known.
        let is_accept = matches!(self.question, Question::Accept { .. });
        let patience = if is_accept { DRAIN_TIMEOUTS } else { 1 };
        let is_rejected = self.votes.iter().any(|(_, vote)| matches!(vote, Vote::Rejected(_)));
        let is_awaited = |node| {
            !is_rejected
                || node == self.route.view.me
                || (self.timeouts < patience && cx.rpc.peers.should_ask(node))
        };
        // A peer that has abstained is asked again, and may still grant. The proposer's own abstention loses the round
        // at once.
        let may_grant = |node| match self.vote(node) {
            Some(Vote::Granted(_)) => true,
            None | Some(Vote::Abstained) => is_awaited(node),
            Some(Vote::Rejected(_) | Vote::Refused | Vote::Deferred(_) | Vote::Root(_)) => false,
        };
        let env = &cx.env;
        if is_quorum(&self.route, |node| self.grant(node).is_some(), env) {
            Tally::Won
        } else if self.timeouts >= LOST_AFTER
            || self.vote(self.route.view.me) == Some(&Vote::Abstained)
            || !is_quorum(&self.route, may_grant, env)
        {
            Tally::Lost
        } else {
            Tally::Pending
        }
    }

    /// The tally of a round that has its quorum, and also needs grants from two zones.
    pub fn tally_zones(&self) -> Tally {
        let may_grant =
            |it| matches!(self.vote(it), None | Some(Vote::Granted(_) | Vote::Abstained));
        let may_win = || zones::span_two(&self.route, |it| it.node.is_some_and(may_grant));
        if zones::span_two(&self.route, |it| it.node.and_then(|node| self.grant(node)).is_some()) {
            Tally::Won
        } else if self.timeouts < LOST_AFTER && may_win() {
            Tally::Pending
        } else {
            Tally::Lost
        }
    }

    /// Whether a replica that has not voted is worth waiting for: it is reachable, has not been slow for
    /// long, and this many replica timeouts have not passed.
    pub fn expects_more(&self, timeouts: u64, cx: &Context) -> bool {
        let peers = &cx.rpc.peers;
        let drain = DRAIN_TIMEOUTS * cx.env.config.tuning.replica_timeout;
        let is_expected =
            |node| self.vote(node).is_none() && peers.should_await_handover(node, drain, &cx.env);
        self.timeouts < timeouts && self.route.others().flatten().any(is_expected)
    }

    /// Whether a replica that has not answered a Handover may be a proposer that is only late.
    pub fn awaits_handover(&self, cx: &Context) -> bool {
        let peers = &cx.rpc.peers;
        let is_paused = |node| self.vote(node).is_none() && peers.may_be_paused(node, &cx.env);
        self.expects_more(HANDOVER_TIMEOUTS, cx)
            || (self.timeouts < HANDOVER_TIMEOUTS && self.route.others().flatten().any(is_paused))
    }

    pub fn is_unanimous(&self) -> bool {
        self.route.targets.iter().all(|it| it.node.is_some_and(|node| self.grant(node).is_some()))
    }

    /// Whether the local disk has let a replica timeout pass without an answer.
    pub fn lacks_own_vote(&self) -> bool {
        self.timeouts > 0 && self.vote(self.route.view.me).is_none()
    }

    pub fn grants(&self) -> impl Iterator<Item = (NodeId, &Grant)> {
        self.votes.iter().filter_map(|(node, _)| Some((*node, self.grant(*node)?)))
    }

    pub fn own_grant(&self) -> Option<&Grant> {
        self.grant(self.route.view.me)
    }

    fn grant(&self, node: NodeId) -> Option<&Grant> {
        if let Vote::Granted(grant) = self.vote(node)? { Some(grant) } else { None }
    }

    fn vote(&self, node: NodeId) -> Option<&Vote> {
        self.votes.iter().find(|(voter, _)| *voter == node).map(|(_, vote)| vote)
    }

    fn ask(&self, node: NodeId, cx: &mut Context) {
        if cx.rpc.peers.should_send(node) {
            let message = RegisterMessage::Ask {
                call: self.call,
                ballot: self.ballot,
                question: self.question.clone(),
            };
            cx.env.send_register(node, self.route.partition, self.trace, message);
        }
    }
}

/// Whether the nodes that `counts` selects are this node and a majority in every live version.
///
/// The proposer's own vote is needed because any other may be lost with its disk before the round
/// ends. That disk is then rebuilt from the proposer, among others.
pub fn is_quorum(route: &Route, counts: impl Fn(NodeId) -> bool, env: &Env) -> bool {
    (counts(route.view.me) || env.has(SeededDefect::OwnVoteOptional))
        && is_majority(route, counts, env)
}

pub fn is_majority(route: &Route, counts: impl Fn(NodeId) -> bool, env: &Env) -> bool {
    // During a ring change, only a majority in every live version intersects the quorums of both placements.
    let newest = route.view.live().len() - 1;
    let count = |place: usize| {
        if place < newest && env.has(SeededDefect::NewestVersionOnly) {
            return usize::MAX;
        }
        let replicas = route.targets.iter().filter(|it| it.versions.contains(place));
        replicas.filter(|it| it.node.is_some_and(&counts)).count()
    };
    route.needed(Consistency::Quorum, true).met(count)
}

fn arm(route: &Route, call: CallId, micros: u64, env: &mut Env) -> TimerKey {
    let due = env.now.mono.after_micros(micros);
    env.timers.set(due, Timer::Register(RegisterTimer::Round(route.partition, call)))
}
