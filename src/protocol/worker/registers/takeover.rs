//! A takeover: how a replica becomes the proposer of a partition. No keys move.
//!
//! 1. *Handover.* It asks the reachable replicas for their promises. A better or busy proposer makes it
//!    withdraw, so a planned change interrupts no write. It therefore waits for a replica that is only
//!    late. Without a quorum, no promise is raised.
//! 2. *Prepare.* It syncs a higher promise, and wins once a quorum has done the same. Their grants carry
//!    the partition's journal, if it has one.

use std::sync::Arc;

use coterie_base::{Mono, NodeId, Partition, TraceContext};

use super::disks::DiskConditions;
use super::round::{Round, Tally};
use crate::model::register::{Ballot, Journal, RegisterKey};
use crate::wire::{DiskCondition, Grant, Question, Vote};
use crate::worker::services::{Context, Route};

#[derive(Debug)]
pub struct Takeover {
    pub round: Round,
    /// Zero during the handover.
    pub ballot: Ballot,
    /// The ballot must be higher than this.
    pub floor: Ballot,
    trace: Option<TraceContext>,
    started: Mono,
}

pub enum TakeoverProgress {
    Pending,
    Won(Ballot),
    /// With the replica that should be the proposer instead, if one is known.
    Failed(Option<NodeId>),
}

impl Takeover {
    pub fn start(
        route: Arc<Route>,
        disk: DiskCondition,
        floor: Ballot,
        trace: Option<TraceContext>,
        cx: &mut Context,
    ) -> Self {
        let reaches = cx.rpc.peers.to_ask(route.others().flatten());
        let (ballot, question) =
            (Ballot::default(), Question::Handover { disk, reaches: reaches.collect() });
        let round = Round::start(ballot, question, route, trace, cx);
        Self { round, ballot, floor, trace, started: cx.env.now.mono }
    }

    pub fn on_vote(
        &mut self,
        from: NodeId,
        mut vote: Vote,
        disks: &DiskConditions,
        cx: &mut Context,
    ) -> TakeoverProgress {
        if self.ballot == Ballot::default() && from != self.round.route().view.me {
            cx.rpc.peers.on_round_trip(from, self.started, cx.env.now.mono);
        }
        if let Vote::Deferred(node) = vote {
            return TakeoverProgress::Failed(Some(node));
        }
        // A grant with a corrupt journal must not count, or a committed transaction could be missed.
        if let Vote::Granted(grant) = &vote
            && grant.state.is_some()
            && journal_in(grant, self.round.route().partition).is_none()
        {
            vote = Vote::Abstained;
        }
        self.round.on_vote(from, vote);
        self.advance(disks, cx)
    }

    pub fn advance(&mut self, disks: &DiskConditions, cx: &mut Context) -> TakeoverProgress {
        let round = &mut self.round;
        let is_handover = self.ballot == Ballot::default();
        match round.tally(cx) {
            Tally::Lost => TakeoverProgress::Failed(None),
            _ if is_handover && round.awaits_handover(cx) => TakeoverProgress::Pending,
            Tally::Won if is_handover => self.prepare(disks, cx),
            // A later proposer has written the journal since this ballot was promised.
            Tally::Won
                if round.grants().any(|(_, grant)| Ballot::of(grant.stamp) > self.ballot) =>
            {
                TakeoverProgress::Failed(None)
            }
            Tally::Won => TakeoverProgress::Won(self.ballot),
            Tally::Pending => {
                // Peers get the Prepare only after the local promise is durable, so a stalled disk deposes nobody.
                if !round.is_open() && round.own_grant().is_some() {
                    round.open(None, cx);
                }
                TakeoverProgress::Pending
            }
        }
    }

    fn prepare(&mut self, disks: &DiskConditions, cx: &mut Context) -> TakeoverProgress {
        let (route, own) = (self.round.route().clone(), disks.own(cx));
        let is_slow = |node| cx.rpc.peers.should_avoid(node);
        // The candidate withdraws only for a peer with a better disk, or with an equal one if only the candidate is
        // slow. The preference list merely chooses among such peers.
        let is_better =
            |&node: &NodeId| (disks.of(node), is_slow(node)) < (own, is_slow(route.view.me));
        let peers = self.round.grants().filter(|(_, grant)| grant.may_propose);
        let peers = peers.map(|(node, _)| node).filter(|&node| node != route.view.me);
        if let Some(better) =
            peers.filter(is_better).min_by_key(|&node| rank(node, disks.of(node), &route, cx))
        {
            return TakeoverProgress::Failed(Some(better));
        }
        let promise = self.round.grants().map(|(_, grant)| Ballot::of(grant.stamp)).max();
        let now = cx.env.expiry_clock().earliest(cx.env.now);
        let Some(ballot) = promise.unwrap_or_default().max(self.floor).next(now) else {
            return TakeoverProgress::Failed(None);
        };
        self.round.cancel(&mut cx.env);
        self.round = Round::local(ballot, Question::Prepare, route, self.trace, cx);
        self.ballot = ballot;
        TakeoverProgress::Pending
    }
}

/// The newest journal that the grants of a Prepare carry.
pub fn newest_journal(prepare: &Round) -> Option<Journal> {
    let (_, newest) = prepare.grants().max_by_key(|(_, grant)| grant.stamp)?;
    journal_in(newest, prepare.route().partition)
}

/// `None` if the grant has none, or a corrupt one.
fn journal_in(grant: &Grant, partition: Partition) -> Option<Journal> {
    let record = grant.state.as_ref()?.open(partition, RegisterKey::journal().stored()).ok()?;
    Journal::of(&record).ok().filter(|_| record.seen().highest() == grant.stamp)
}

/// Orders the replicas by how well they suit as the proposer, best first: by their disk and their speed,
/// then by whether they remain a replica after a ring change, and then by the preference list.
pub fn rank(node: NodeId, disk: DiskCondition, route: &Route, cx: &Context) -> impl Ord + use<> {
    let position = route.targets.iter().position(|target| target.node == Some(node));
    (disk, cx.rpc.peers.should_avoid(node), !route.stays(position), position.unwrap_or(usize::MAX))
}
