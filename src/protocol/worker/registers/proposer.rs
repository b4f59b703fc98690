//! The proposer: begins and ends this worker's terms.
//!
//! A takeover starts with a partition's first request, or to warm it. A term *yields* by finishing its
//! running batches, serving its places and refusing all other requests, so that a planned change leaves no outcome
//! unknown. It does so for a better replica, at shutdown and when its node leaves the ring. It ends at once if a
//! round is lost, if the local copy has lost data, or if reads have moved to other replicas.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{ColdSort as _, Mono, NodeId, Partition, RoundNumber, SmallSet, TraceContext};
use rustc_hash::FxHashMap;

use super::acceptor::is_stranded;
use super::batch::Queued;
use super::disks::DiskConditions;
use super::places::{Overdue, Places};
use super::round::is_quorum;
use super::settlement::can_settle;
use super::shared::{Lost, Results, Shared};
use super::snapshots::Snapshots;
use super::stats::RegisterStats;
use super::takeover::{Takeover, TakeoverProgress, rank};
use super::term::Term;
use crate::defect::SeededDefect;
use crate::model::register::{
    Access, Ballot, Claim, Interpreter, Job, Operation, Place, PlaceId, Refusal, RegisterError,
    RegisterKey, RegisterResult, Reservation,
};
use crate::ring::Version;
use crate::wire::{CallId, DiskCondition, Vote};
use crate::worker::continuation::OpId;
use crate::worker::interface::Publication;
use crate::worker::services::{Context, Env, RecordId, Route, Sender};

/// A failed takeover is repeated after this long, or up to twice as long, in microseconds. At that
/// rate, the ballots last for years of continuous failure.
const BACKOFF: u64 = 100_000;
/// For how many replica timeouts requests go to another proposer before it is asked again.
const DEFER_TIMEOUTS: u64 = 2;

#[derive(Debug, Default)]
pub struct Proposer {
    pub disks: DiskConditions,
    pub interpreter: Interpreter,
    terms: FxHashMap<Partition, Term>,
    places: Places,
    pub snapshots: Snapshots,
    /// The takeovers of the terms that have no ballot yet.
    takeovers: BTreeMap<Partition, Takeover>,
    pauses: BTreeMap<Partition, Pause>,
    /// Terms of a node that is leaving, each with the last view epoch in which it was a member.
    leaving: BTreeMap<Partition, u64>,
    /// New terms get a higher ballot. A restore raises it.
    floor: Ballot,
    results: Results,
    stats: RegisterStats,
}

/// A time without takeovers of a partition.
#[derive(Clone, Copy, Debug)]
struct Pause {
    until: Mono,
    /// Who is or should be the proposer, if that is known.
    instead: Option<NodeId>,
}

impl Proposer {
    /// Takes a request. Its result comes from [`Self::next_done`].
    pub fn submit(
        &mut self,
        partition: Partition,
        key: &RegisterKey,
        op: OpId,
        request: Queued,
        cx: &mut Context,
    ) {
        let route = match self.admit(partition, &request, cx) {
            Ok(route) => route,
            Err(refusal) => {
                return self.results.push_back((op, Err(RegisterError::NotStarted(refusal))));
            }
        };
        if !self.terms.contains_key(&partition) {
            self.take_over(route, request.trace, cx);
        }
        self.stats.confirmed_reads += u64::from(request.confirmed.is_some());
        self.with_term(partition, cx, |term, shared, cx| {
            term.submit(key, op, request, shared, cx);
            Ok(())
        });
    }

    /// Answers a claim of the node `from`. The best replica takes over a partition that it lacks.
    pub fn reserve(&mut self, from: NodeId, claim: Claim, cx: &mut Context) -> Reservation {
        let partition = cx.env.view().map(|view| claim.key.partition(view.partitions()));
        let route = partition.filter(|it| cx.env.owns(*it)).and_then(|it| cx.env.route(it));
        // A replica that a ring change removes may have to end its term at once.
        let Some(route) = route.filter(|it| it.stays(it.own_target) && reaches_quorum(it, cx))
        else {
            return Reservation::NoProposer;
        };
        let (partition, me) = (route.partition, route.view.me);
        if !is_eligible(partition, cx) {
            return Reservation::NoProposer;
        }
        let Some(term) = self.terms.get_mut(&partition) else {
            let rank =
                |node: &NodeId| rank(*node, self.disks.of_replica(*node, &route, cx), &route, cx);
            let best = route.replicas().filter(|it| cx.rpc.peers.should_ask(*it)).min_by_key(rank);
            if best != Some(me) || self.pause(partition, &cx.env).is_some() {
                return Reservation::NoProposer;
            }
            self.take_over(route, None, cx);
            return Reservation::TakingOver;
        };
        // A request that fills a place is exempt from the checks in `admit`, so the load and the disks are checked
        // before the place is granted.
        let lacks_room = self.places.count() >= cx.env.config.tuning.in_flight_max
            || (claim.access != Access::Read
                && (cx.store.is_backlogged(&cx.env) || !self.disks.have_room(&route, cx)));
        if term.is_yielding() {
            Reservation::NoProposer
        } else if term.ballot().is_none() {
            Reservation::TakingOver
        } else if lacks_room || term.is_exhausted() || cx.rpc.peers.should_avoid(from) {
            Reservation::Busy
        } else {
            let id = term.reserve(claim, &mut self.places, cx);
            id.map_or(Reservation::Busy, |id| {
                Reservation::Granted(Place { proposer: me, partition, id })
            })
        }
    }

    /// Drops an empty place. Without `force`, it stays unless somebody waits for it.
    pub fn drop_place(&mut self, partition: Partition, id: PlaceId, force: bool, cx: &mut Context) {
        self.with_term(partition, cx, |term, shared, cx| {
            term.drop_place(id, force, shared, cx);
            Ok(())
        });
    }

    pub fn on_places_timer(&mut self, cx: &mut Context) {
        for Overdue { partition, id, is_abandoned } in self.places.on_timer(&mut cx.env) {
            self.drop_place(partition, id, is_abandoned, cx);
        }
    }

    pub fn empty_places(&self) -> usize {
        self.places.count()
    }

    /// Whether a request may still come to fill a place.
    pub fn awaits_requests(&self) -> bool {
        self.terms.values().any(Term::is_closing)
    }

    pub fn on_published(
        &mut self,
        Publication { partition, op, answer, .. }: Publication,
        cx: &mut Context,
    ) {
        self.results.push_back((op, Ok(answer)));
        self.with_term(partition, cx, |term, _, _| {
            term.on_published();
            Ok(())
        });
    }

    /// Settles a partition, or takes it over if no replica can suit better. Returns whether either began.
    pub fn warm(&mut self, partition: Partition, cx: &mut Context) -> bool {
        if let Some(term) = self.terms.get_mut(&partition) {
            return term.try_to_settle(cx);
        }
        let Some(route) = cx.env.route(partition) else { return false };
        // Only the first replica of the preference list warms a partition, and only while it is healthy. No other
        // replica then outranks it.
        let is_due = route.own == Some(0)
            && self.disks.own(cx) == DiskCondition::Good
            && !cx.rpc.peers.should_avoid(route.view.me)
            && !cx.store.is_backlogged(&cx.env)
            && self.pause(partition, &cx.env).is_none()
            && can_settle(&route, cx)
            && is_eligible(partition, cx);
        if is_due {
            self.take_over(route, None, cx);
        }
        is_due
    }

    pub fn takeovers(&self) -> usize {
        self.takeovers.len()
    }

    pub fn next_done(&mut self) -> Option<(OpId, RegisterResult)> {
        self.results.pop_front()
    }

    /// Withdraws a request. Returns false if it has been applied.
    pub fn cancel(
        &mut self,
        partition: Partition,
        key: &RegisterKey,
        op: OpId,
        env: &mut Env,
    ) -> bool {
        self.terms.get_mut(&partition).is_some_and(|term| term.cancel(key, op, env))
    }

    /// The replica that this node currently defers to as the proposer.
    pub fn instead(&self, partition: Partition, env: &Env) -> Option<NodeId> {
        self.pause(partition, env)?.instead
    }

    /// If this node defers to `node`, it stops doing so, because that replica has refused a request.
    pub fn on_refused_by(&mut self, partition: Partition, node: NodeId) {
        if self.pauses.get(&partition).is_some_and(|pause| pause.instead == Some(node)) {
            self.pauses.remove(&partition);
        }
    }

    /// A candidate asks whether it may take over. Returns true if it must not, or not yet.
    pub fn on_handover(
        &mut self,
        candidate: NodeId,
        disk: DiskCondition,
        partition: Partition,
        cx: &mut Context,
    ) -> bool {
        let Some(term) = self.terms.get(&partition) else { return false };
        let (route, me) = (term.route(), term.route().view.me);
        if candidate == me {
            return false;
        }
        // The term stays only if this node suits better and can still serve. Otherwise it yields, and the candidate is
        // deferred until the running batches have ended.
        let is_better = rank(me, self.disks.own(cx), route, cx) < rank(candidate, disk, route, cx);
        if !(is_better && !term.is_yielding() && reaches_quorum(route, cx)) {
            self.defer(partition, candidate, &cx.env);
            self.give_way(partition, cx);
        }
        self.terms.contains_key(&partition)
    }

    pub fn on_vote(
        &mut self,
        partition: Partition,
        call: CallId,
        sender: Sender,
        vote: Vote,
        cx: &mut Context,
    ) {
        if vote == Vote::Refused && self.needs_stranded(partition, sender, cx) {
            return self.end(partition, Refusal::NoQuorum, cx);
        }
        let promise = if let Vote::Rejected(promise) = vote { promise } else { Ballot::default() };
        match self.takeovers.get_mut(&partition) {
            Some(takeover) if takeover.round.call() == call => {
                let progress = takeover.on_vote(sender.from, vote, &self.disks, cx);
                self.on_takeover(partition, progress, cx);
            }
            Some(_) => {}
            None => self.with_term(partition, cx, |term, shared, cx| {
                term.on_round(call, Some((sender.from, vote)), shared, cx)
            }),
        }
        self.on_ballot_seen(partition, promise, cx);
    }

    pub fn on_timer(&mut self, partition: Partition, call: CallId, cx: &mut Context) {
        match self.takeovers.get_mut(&partition) {
            Some(takeover) => {
                takeover.round.on_timer(cx);
                let progress = takeover.advance(&self.disks, cx);
                self.on_takeover(partition, progress, cx);
            }
            None => {
                self.with_term(partition, cx, |term, shared, cx| {
                    term.on_round(call, None, shared, cx)
                });
            }
        }
    }

    pub fn on_ran(&mut self, partition: Partition, call: CallId, job: Job, cx: &mut Context) {
        self.with_term(partition, cx, |term, shared, cx| term.on_ran(call, job, shared, cx));
    }

    pub fn wake(&mut self, partition: Partition, key: &RegisterKey, op: OpId, cx: &mut Context) {
        self.with_term(partition, cx, |term, shared, cx| {
            term.wake(key, op, shared, cx);
            Ok(())
        });
    }

    /// The local copy of a key changes to a state of this ballot, or to none. Unless the term has made that
    /// state, other replicas may lack it: it comes from a late repair, from GC or from freeing a value.
    pub fn on_record_changed(&mut self, partition: Partition, ballot: Ballot, cx: &mut Context) {
        let Some(term) = self.terms.get_mut(&partition) else { return };
        // Only an empty record has no ballot, so the record is being removed.
        if ballot == Ballot::default() {
            term.on_removal();
        }
        if term.ballot() != Some(ballot) {
            if !cx.env.has(SeededDefect::SettledSurvivesRepair) {
                term.settlement.clear();
            }
            self.on_ballot_seen(partition, ballot, cx);
        }
    }

    /// A commit of the local copy has become durable.
    pub fn on_stored(&mut self, id: &RecordId, stored: &Bytes) {
        if let Some(term) = self.terms.get_mut(&id.partition) {
            term.on_stored(id, stored);
        }
    }

    /// A peer may have restarted. The next comparison makes it load the promise that it attaches to reads.
    pub fn on_connected(&mut self, node: NodeId) {
        let is_shared = |term: &Term| term.route().others().any(|other| other == Some(node));
        self.terms.values_mut().filter(|it| is_shared(it)).for_each(|it| it.settlement.clear());
    }

    /// A higher ballot means that another replica is taking over.
    fn on_ballot_seen(&mut self, partition: Partition, ballot: Ballot, cx: &mut Context) {
        let preparing = self.takeovers.get(&partition).map(|takeover| takeover.ballot);
        let own = preparing.or_else(|| self.terms.get(&partition)?.ballot());
        if own.is_some_and(|own| own != Ballot::default() && own < ballot) {
            self.back_off(partition, &mut cx.env);
            self.with_term(partition, cx, |term, shared, cx| {
                term.start_yielding(shared, &mut cx.env);
                Ok(())
            });
        }
    }

    /// Ends a term at once.
    pub fn resign(&mut self, partition: Partition, cx: &mut Context) {
        self.end(partition, Refusal::NotProposer, cx);
    }

    /// Starts the running rounds over. A takeover ends, because a Prepare cannot be sent twice.
    pub fn discard_votes(&mut self, partition: Partition, cx: &mut Context) {
        if self.takeovers.contains_key(&partition) {
            self.resign(partition, cx);
        } else if let Some(term) = self.terms.get_mut(&partition) {
            // The route stays the same. The flag restarts the rounds, and makes the partition unsettled.
            term.set_route(term.route().clone(), true, cx);
        }
    }

    /// Checks every term against the current view and conditions.
    pub fn review(&mut self, cx: &mut Context) {
        for partition in self.partitions() {
            let route = cx
                .env
                .route(partition)
                .filter(|route| route.own.is_some() || cx.env.has(SeededDefect::LeavingProposer));
            // A copy that reads no longer use, or that is unconfirmed, may be stale.
            let Some(route) = route.filter(|_| cx.env.conditions.confirmed) else {
                self.resign(partition, cx);
                continue;
            };
            let Some(term) = self.terms.get_mut(&partition) else { continue };
            let (before, is_leaving) = (term.route().clone(), is_leaving(&route, &cx.env));
            let has_moved = has_moved(&before, &route, &cx.env);
            term.set_route(route, has_moved, cx);
            if is_leaving {
                self.leaving.entry(partition).or_insert(before.epoch);
            }
            // A Prepare cannot be sent twice, so a takeover does not survive a change of replicas.
            let is_takeover = self.takeovers.contains_key(&partition);
            if is_leaving || cx.env.conditions.draining || (has_moved && is_takeover) {
                self.give_way(partition, cx);
            }
        }
    }

    pub fn on_unreachable(&mut self, node: NodeId, cx: &mut Context) {
        self.pauses.retain(|_, pause| pause.instead != Some(node));
        for partition in self.partitions() {
            match self.takeovers.get_mut(&partition) {
                Some(takeover) => {
                    let progress = takeover.advance(&self.disks, cx);
                    self.on_takeover(partition, progress, cx);
                }
                None => self.with_term(partition, cx, |term, shared, cx| {
                    term.on_unreachable(node, shared, cx)
                }),
            }
        }
    }

    pub fn holds_older(&self, partition: Partition, round: RoundNumber) -> bool {
        self.terms.get(&partition).is_some_and(|term| term.holds_older(round))
    }

    pub fn leaving_epochs(&self) -> impl Iterator<Item = u64> {
        self.leaving.values().copied()
    }

    pub fn stats(&self) -> RegisterStats {
        let proposing = (self.terms.len() - self.takeovers.len()) as u64;
        let settled =
            self.terms.values().filter(|term| term.settlement.is_settled()).count() as u64;
        let [snapshots, snapshot_bytes, snapshots_evicted] = self.snapshots.counts();
        RegisterStats {
            proposing,
            settled,
            snapshots,
            snapshot_bytes,
            snapshots_evicted,
            ..self.stats
        }
    }

    fn take_over(&mut self, route: Arc<Route>, trace: Option<TraceContext>, cx: &mut Context) {
        let takeover = Takeover::start(route.clone(), self.disks.own(cx), self.floor, trace, cx);
        self.takeovers.insert(route.partition, takeover);
        self.terms.insert(route.partition, Term::new(route));
    }

    /// The partitions that have a term, in order.
    fn partitions(&self) -> Vec<Partition> {
        let mut partitions: Vec<Partition> = self.terms.keys().copied().collect();
        partitions.cold_sort();
        partitions
    }

    /// Whether a node that has refused a vote is unconfirmed, and no quorum is up without it.
    /// One that has only just started abstains instead.
    fn needs_stranded(&self, partition: Partition, voter: Sender, cx: &Context) -> bool {
        let counts = |node| node != voter.from && cx.rpc.peers.should_wait(node, &cx.env);
        !voter.confirmed
            && self.terms.get(&partition).is_some_and(|it| !is_quorum(it.route(), counts, &cx.env))
    }

    /// Returns the partition's route if this node can run the request, or can try to take over.
    fn admit(
        &mut self,
        partition: Partition,
        request: &Queued,
        cx: &mut Context,
    ) -> Result<Arc<Route>, Refusal> {
        // After a restore, new versions must exceed the backup's, so a term with a lower ballot must yield.
        if let Operation::Fence(floor) = request.operation {
            self.floor = self.floor.max(floor);
            let ballot = self.terms.get(&partition).and_then(Term::ballot);
            // A takeover that already has this floor will get a higher ballot by itself.
            let is_rising = self.takeovers.get(&partition).is_some_and(|it| it.floor >= floor);
            if ballot <= Some(floor) && !is_rising {
                self.give_way(partition, cx);
            }
        }
        if self.terms.get(&partition).is_some_and(Term::is_exhausted) {
            self.give_way(partition, cx);
        }
        let route = cx.env.route(partition).ok_or(Refusal::NotProposer)?;
        let term = self.terms.get(&partition);
        if request.place.is_some() {
            // The term checks the place, and was not overloaded when it granted it.
            return if term.is_some() { Ok(route) } else { Err(Refusal::PlaceLost) };
        }
        let may_propose = is_eligible(partition, cx)
            && term
                .map_or_else(|| self.pause(partition, &cx.env).is_none(), |it| !it.is_yielding());
        if !reaches_quorum(&route, cx) || is_stranded(cx) {
            Err(Refusal::NoQuorum)
        } else if !may_propose {
            Err(Refusal::NotProposer)
        } else if request.operation.is_write() && cx.store.is_backlogged(&cx.env) {
            Err(Refusal::Overloaded)
        } else {
            Ok(route)
        }
    }

    fn on_takeover(&mut self, partition: Partition, progress: TakeoverProgress, cx: &mut Context) {
        match progress {
            TakeoverProgress::Pending => {}
            TakeoverProgress::Won(ballot) => {
                self.stats.takeovers += 1;
                let Some(Takeover { round, .. }) = self.takeovers.remove(&partition) else {
                    return;
                };
                round.cancel(&mut cx.env);
                self.with_term(partition, cx, |term, shared, cx| {
                    term.begin(ballot, &round, shared, cx);
                    Ok(())
                });
            }
            TakeoverProgress::Failed(Some(node)) => {
                self.defer(partition, node, &cx.env);
                self.resign(partition, cx);
            }
            TakeoverProgress::Failed(None) => {
                // The local disk has not answered. Marking it as faulty makes other replicas rank higher as the
                // proposer.
                if self.takeovers.get(&partition).is_some_and(|it| it.round.lacks_own_vote()) {
                    self.disks.on_fault(&cx.env);
                }
                self.fail(partition, cx);
            }
        }
    }

    /// Runs `step` on a term, and then its turns. Ends the term if it has lost a round or has finished yielding.
    fn with_term(
        &mut self,
        partition: Partition,
        cx: &mut Context,
        step: impl FnOnce(&mut Term, &mut Shared<'_>, &mut Context) -> Result<(), Lost>,
    ) {
        let Self { terms, places, snapshots, disks, results, stats, interpreter, .. } = self;
        let Some(term) = terms.get_mut(&partition) else { return };
        let (batches, interpreter) = (&mut stats.batches, *interpreter);
        let shared = &mut Shared { disks, results, places, snapshots, batches, interpreter };
        if step(term, shared, cx).and_then(|()| term.advance_turns(shared, cx)).is_err() {
            self.fail(partition, cx);
        } else if term.is_over(places) {
            self.resign(partition, cx);
        }
    }

    fn fail(&mut self, partition: Partition, cx: &mut Context) {
        let is_full = |term: &Term| self.disks.block_quorum(term.route(), cx);
        let is_full = self.terms.get(&partition).is_some_and(is_full);
        self.back_off(partition, &mut cx.env);
        self.end(partition, if is_full { Refusal::DiskFull } else { Refusal::NoQuorum }, cx);
    }

    fn give_way(&mut self, partition: Partition, cx: &mut Context) {
        self.with_term(partition, cx, |term, shared, cx| {
            term.give_way(shared, &mut cx.env);
            Ok(())
        });
    }

    /// Ends the term, if there is one, with its takeover, places and snapshots. Requests that have changed nothing get
    /// `refusal`.
    fn end(&mut self, partition: Partition, refusal: Refusal, cx: &mut Context) {
        self.leaving.remove(&partition);
        self.places.remove_all(partition);
        self.snapshots.close_all(partition);
        if let Some(takeover) = self.takeovers.remove(&partition) {
            takeover.round.cancel(&mut cx.env);
        }
        if let Some(term) = self.terms.remove(&partition) {
            term.end(refusal, &mut self.results, &mut cx.env);
        }
    }

    fn pause(&self, partition: Partition, env: &Env) -> Option<&Pause> {
        self.pauses.get(&partition).filter(|pause| env.now.mono < pause.until)
    }

    fn defer(&mut self, partition: Partition, to: NodeId, env: &Env) {
        let until = env.now.mono.after_micros(DEFER_TIMEOUTS * env.config.tuning.replica_timeout);
        self.pauses.insert(partition, Pause { until, instead: Some(to) });
    }

    fn back_off(&mut self, partition: Partition, env: &mut Env) {
        if self.pause(partition, env).is_none() {
            let until = env.now.mono.after_micros(BACKOFF + env.random() % BACKOFF);
            self.pauses.insert(partition, Pause { until, instead: None });
        }
    }
}

/// Whether this node is a complete replica in the version that reads use, and is not about to go.
pub fn is_eligible(partition: Partition, cx: &mut Context) -> bool {
    let Some(route) = cx.env.route(partition) else { return false };
    let is_complete = (!cx.is_any_rebuilding(partition) && !cx.lacks_gc_state(partition))
        || cx.env.has(SeededDefect::VoteWhileRebuilding);
    route.own.is_some()
        && is_complete
        && !is_leaving(&route, &cx.env)
        && cx.env.conditions.confirmed
        && !cx.env.conditions.draining
}

fn reaches_quorum(route: &Route, cx: &Context) -> bool {
    is_quorum(route, |node| cx.rpc.peers.should_ask(node), &cx.env)
}

/// Whether this node leaves the ring, and some replica stays. Nobody waits for such a node before a
/// placement version retires, so it could miss that and go on proposing.
fn is_leaving(route: &Route, env: &Env) -> bool {
    let newest = route.view.newest();
    let stays = |name| newest.placement.member(name).is_some();
    newest.my_member().is_none()
        && route.view.reads().replica_names(route.partition).any(stays)
        && !env.has(SeededDefect::LeavingProposer)
}

/// Whether votes that were counted under one route may be wrong under the other.
fn has_moved(before: &Route, after: &Route, env: &Env) -> bool {
    let tags = |route: &Route| route.view.live().iter().map(Version::tag).collect::<Vec<_>>();
    let nodes = |route: &Route| route.targets.iter().map(|it| it.node).collect::<SmallSet<_>>();
    if tags(before) == tags(after) {
        nodes(before) != nodes(after) && !env.has(SeededDefect::FencedVoteCounts)
    } else {
        let is_added = before.view.newest().tag() != after.view.newest().tag();
        !(is_added && env.has(SeededDefect::RoundSurvivesView))
    }
}
