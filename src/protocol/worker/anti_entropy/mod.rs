//! Anti-entropy: two homes compare what they hold, and exchange what differs.
//!
//! ```text
//!   round, peer is back ─┐                          ┌ session  leads a comparison, page by page
//!   lost partition ──────┴─▶ queue ─▶ ≤ 16 at once ─┤ serve    answers another's questions
//!                                                   └ batch    waits until a page is durable
//! ```
//!
//! Of two homes the one whose name comes first leads. A *comparison* is about the partitions of a
//! lane that both are home to, for a lane is what one worker owns on either side, however many
//! workers there are. It costs two small messages if nothing differs. The same exchange
//! rebuilds a lost partition; there, whoever has lost it leads. And it fills a new home, as a *transfer*
//! that each old home leads; comparisons leave such a copy alone until it is read.
//!
//! Whoever leads keeps the state of it and the [`pace`].

mod batch;
mod pace;
mod queue;
mod serve;
mod session;

use std::collections::{BTreeMap, BTreeSet};

pub(super) use self::batch::BatchId;
pub(super) use self::pace::{duration, weight};
pub(super) use self::serve::{PAGE_BYTES, ServedKey, ServedPage};
use self::session::Session;
use super::Worker;
use super::timers::Timer;
use crate::protocol::placement::{LIVE_MAX, Version, View};
use crate::protocol::step::Effect;
use crate::protocol::worker::signals::Signal;
use crate::types::{LANES, NodeId, Now, Partition};

/// Sessions that one worker leads at a time: each may hold a page of each side in memory.
const SESSIONS_MAX: usize = 16;
/// A peer that has come back is left alone for this part of the time between two rounds, in which
/// hints are replayed to it: for half a minute of ten. What failed is tried again after it, too.
const SOON_PART: u64 = 20;

/// What a session is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Goal {
    /// That two homes hold the same of a lane.
    Compare(u16),
    /// That a lost partition has all that the other home holds.
    Rebuild(Partition),
    /// That a home of a new placement version has all that this node holds of a partition.
    Transfer(Partition),
}

/// Names a session within the worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SessionId(u64);

/// All exchanges of a worker.
#[derive(Debug, Default)]
pub(super) struct Sync {
    queue: queue::Queue,
    /// What has failed, and is tried again in a while.
    again: BTreeSet<(Goal, NodeId)>,
    /// Comparisons that have left partitions to transfers, and are made again after the next view.
    deferred: BTreeSet<(Goal, NodeId)>,
    /// Peers that are compared with in a while.
    soon: BTreeSet<NodeId>,
    /// Those among them that lack what no hint is kept of: this node leads, whoever has the lower name.
    owed: BTreeSet<NodeId>,
    sessions: BTreeMap<SessionId, Session>,
    last_session: u64,
    pace: pace::Pace,
    batches: batch::Batches,
    /// Pages that are being read for others.
    serving: usize,
}

impl Sync {
    fn next_to_begin(&mut self) -> Option<(Goal, NodeId)> {
        if self.sessions.len() >= SESSIONS_MAX {
            return None;
        }
        self.queue.begin(|goal| self.sessions.values().any(|session| session.goal() == goal))
    }
}

impl Worker {
    /// The queues of exchanges: what is in each, how many, and how many may be.
    #[must_use]
    pub fn queues(&self) -> [(&'static str, usize, usize); 3] {
        let Sync { queue, sessions, serving, .. } = &self.sync;
        let astray = queue.wanted().abs_diff(queue.waiting() + sessions.len());
        [
            ("sessions", sessions.len(), SESSIONS_MAX),
            ("exchanges that are forgotten or there twice", astray, 0),
            ("pages being read for others", *serving, serve::SERVED_MAX),
        ]
    }

    /// The worker serves: rounds begin, at different times on different nodes.
    pub(super) fn begin_comparing(&mut self, now: Now) {
        let first = self.random() % self.config.tuning.sync_interval.max(1);
        self.arm(now.mono.after_micros(first), Timer::Compare);
    }

    /// The time for a round has come.
    pub(super) fn compare_due(&mut self, now: Now) {
        self.arm(now.mono.after_micros(self.config.tuning.sync_interval), Timer::Compare);
        let Some(view) = self.view.clone() else { return };
        let others: Vec<NodeId> = view.ids.values().copied().collect();
        others.into_iter().for_each(|node| self.compare_with(node, false));
    }

    /// A peer has come back, or what it lacks was not kept for it: it is compared with soon.
    pub(super) fn compare_soon(&mut self, now: Now, node: NodeId) {
        if !self.sync.soon.insert(node) {
            return;
        }
        self.arm(now.mono.after_micros(self.soon()), Timer::CompareWith(node));
    }

    /// A peer lacks what no hint could be kept of.
    pub(super) fn compare_for_a_hint(&mut self, now: Now, node: NodeId) {
        self.sync.owed.insert(node);
        self.compare_soon(now, node);
    }

    fn soon(&self) -> u64 {
        self.config.tuning.sync_interval / SOON_PART
    }

    /// Compares with a peer that has come back, once the hints that wait for it here are gone.
    pub(super) fn compare_back(&mut self, now: Now, node: NodeId) {
        self.sync.soon.remove(&node);
        if self.peers.reachable(node) && self.keeps_hints_for(node) {
            return self.compare_soon(now, node);
        }
        let is_owed = self.peers.reachable(node) && self.sync.owed.remove(&node);
        self.compare_with(node, is_owed);
    }

    /// Compares every lane that is shared with a node, if it is for this one to lead.
    fn compare_with(&mut self, node: NodeId, is_owed: bool) {
        let Some(view) = self.view.clone() else { return };
        let leads = is_owed || view.name_of(node).is_some_and(|name| view.name < *name);
        if !leads || !self.peers.reachable(node) {
            return;
        }
        let shared = Shared::with(&view, node);
        for lane in 0..LANES {
            if self.is_mine(Partition(lane)) && shared.of(lane).next().is_some() {
                self.sync_with(Goal::Compare(lane), node);
            }
        }
    }

    /// Tries again in a while.
    fn sync_later(&mut self, now: Now, goal: Goal, node: NodeId) {
        if self.sync.again.insert((goal, node)) {
            self.arm(now.mono.after_micros(self.soon()), Timer::SyncAgain(goal, node));
        }
    }

    /// What has failed is tried again, if it is still to be done.
    pub(super) fn sync_again(&mut self, goal: Goal, node: NodeId) {
        if self.sync.again.remove(&(goal, node)) {
            self.sync_with(goal, node);
        }
    }

    /// Begins a session, now or once there is room.
    pub(super) fn sync_with(&mut self, goal: Goal, node: NodeId) {
        if self.may_answer(node) && self.sync.queue.push(goal, node) {
            self.signals.push_back(Signal::SessionWanted);
        }
    }

    /// Of a disk that was fenced nobody tells any more whether it can be reached.
    fn may_answer(&self, node: NodeId) -> bool {
        self.peers.reachable(node) && !self.is_no_peer(node)
    }

    /// Transfers that there was no room for yet.
    pub(super) fn transfers_waiting(&self) -> usize {
        self.sync.queue.transfers_waiting()
    }

    /// What fetches a lost partition stops: it is rebuilt, or lost again, or no longer this node's.
    pub(super) fn abandon_rebuilds(&mut self, partition: Partition) {
        // Mostly its last exchange has just ended, and thousands of others wait.
        if self.sync.queue.wants(Goal::Rebuild(partition)) {
            self.abandon(|goal| goal == Goal::Rebuild(partition));
        }
    }

    /// A view was taken: transfers may have begun, or ended.
    pub(super) fn sync_viewed(&mut self, now: Now) {
        for (goal, node) in std::mem::take(&mut self.sync.deferred) {
            self.sync_later(now, goal, node);
        }
    }

    /// What is held here goes to another version, or to none any more.
    pub(super) fn abandon_transfers(&mut self) {
        self.abandon(|goal| matches!(goal, Goal::Transfer(_)));
    }

    /// What was brought of a partition has to be brought anew.
    pub(super) fn abandon_transfer(&mut self, partition: Partition) {
        self.abandon(|goal| goal == Goal::Transfer(partition));
    }

    fn abandon(&mut self, which: impl Fn(Goal) -> bool) {
        let (sessions, pace) = (&mut self.sync.sessions, &mut self.sync.pace);
        sessions.retain(|_, session| {
            let goes = which(session.goal());
            if goes {
                session.give_back(pace);
            }
            !goes
        });
        self.sync.queue.abandon(&which);
        self.sync.again.retain(|(goal, _)| !which(*goal));
    }

    /// Begins what waits, as far as there is room.
    pub(super) fn sync_more(&mut self, now: Now, out: &mut Vec<Effect>) {
        while let Some((goal, node)) = self.sync.next_to_begin() {
            if self.may_answer(node) {
                self.session_start(now, goal, node, out);
            } else {
                // Thousands may wait for it, and each would hold a session until its time is up. They are asked for again.
                self.sync.queue.ended(goal, node);
            }
        }
    }
}

/// The partitions that this node and another are both home to.
struct Shared<'a> {
    view: &'a View,
    /// Which member the other is in each live version.
    other: [Option<u16>; LIVE_MAX],
}

impl<'a> Shared<'a> {
    fn with(view: &'a View, node: NodeId) -> Self {
        let mut other = [None; LIVE_MAX];
        if let Some(name) = view.name_of(node) {
            let members = view.live().iter().map(|version| version.placement.member(name));
            other.iter_mut().zip(members).for_each(|(other, member)| *other = member);
        }
        Self { view, other }
    }

    /// Whether they share a partition only by a version that transfers go to, and that is not read yet.
    fn is_being_filled(&self, partition: Partition) -> bool {
        let live = self.view.live();
        let acked = live.iter().position(|version| Some(version.tag()) == self.view.all_acked);
        acked.is_some_and(|acked| self.by(&live[..=acked], partition))
            && !self.by(&live[..=self.view.reads_place()], partition)
    }

    /// Whether each of the two is a home of a partition in one of the oldest live versions.
    fn by(&self, oldest: &[Version], partition: Partition) -> bool {
        let is_other_home = |(version, other): (&Version, Option<u16>)| {
            other.is_some_and(|other| version.homes(partition).contains(&other))
        };
        oldest.iter().any(|version| version.is_home(partition))
            && oldest.iter().zip(self.other).any(is_other_home)
    }

    /// Those of a lane, in order.
    fn of(&self, lane: u16) -> impl Iterator<Item = Partition> {
        let both = |partition: &Partition| self.by(self.view.live(), *partition);
        (lane..self.view.partitions()).step_by(LANES.into()).map(Partition).filter(both)
    }
}

/// The partitions of a lane that this node and another are both home to, in order.
fn shared(view: &View, lane: u16, node: NodeId) -> Vec<Partition> {
    Shared::with(view, node).of(lane).collect()
}
