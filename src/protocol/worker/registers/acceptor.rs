//! The Paxos acceptor: a replica's votes on the questions of proposers.
//!
//! A question first waits until the partition's promise is loaded, and is durably at least its ballot.
//! A Read or an Accept then waits for its key's record, and for the commits of that record. A Prepare
//! does the same for the journal, so that no earlier proposer can change it after the grant.
//!
//! Invariants:
//! - No vote is granted before all that it depends on is durable.
//! - A state is read or merged only while its ballot is at least the promise, including a queued one.
//!
//! A *Handover* precedes a Prepare: a *candidate* for proposer asks for the promises, and raises none. A replica
//! *abstains* if it cannot vote now, and may be asked again. It *refuses* if waiting for it is useless, and *defers* a
//! candidate to another proposer.

use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{Mono, NodeId, Partition, RoundNumber};
use rustc_hash::FxHashMap;

use super::disks::DiskConditions;
use crate::defect::SeededDefect;
use crate::model::Record;
use crate::model::register::{Ballot, Listing, LocalCopy, Operation, RegisterKey, RegisterState};
use crate::step::{Page, ReadFailed};
use crate::wire::{Confirmation, Grant, Question, RegisterMessage, Vote};
use crate::worker::continuation::{Asked, Incoming, Reading, Signal, Task, Waiter};
use crate::worker::services::{Context, RecordId, stored_name};

/// For how many replica timeouts after its last question a proposer counts as active.
const ACTIVE_TIMEOUTS: u64 = 2;
/// Within this many replica timeouts, the other members confirm a node that has started, if they can.
const CONFIRM_TIMEOUTS: u64 = 12;

#[derive(Debug, Default)]
pub struct Acceptor {
    /// The promises that have been read from the store.
    promises: FxHashMap<Partition, Promise>,
}

/// Invariant: `durable ≤ highest`.
#[derive(Debug, Default)]
struct Promise {
    highest: Ballot,
    durable: Ballot,
    /// Who last prepared or used a ballot, and when.
    proposer: Option<(NodeId, Mono)>,
    /// The candidate of the last Handover, and the replicas that it has asked too.
    candidate: Option<(NodeId, Vec<NodeId>)>,
}

impl Acceptor {
    pub fn on_ask(&mut self, asked: Asked, disks: &DiskConditions, cx: &mut Context) {
        let Asked { sender, partition, .. } = asked;
        // A sender that lacks a placement version has not addressed all replicas.
        let knows_ring = cx.env.view().is_some_and(|view| {
            let is_member = |name| !view.versions_of(name).is_empty();
            view.name_of(sender.from).is_some_and(is_member)
                && !sender.placement.lacks(view.newest().tag())
        });
        // It refuses instead of abstaining, so that the proposer does not wait for it.
        if is_stranded(cx) {
            return vote(&asked, Vote::Refused, disks, cx);
        }
        let key = asked.question.key();
        let is_misplaced = key.is_some_and(|key| !cx.env.key_belongs_to(partition, key.stored()));
        if !knows_ring || is_misplaced || !may_answer(&asked, cx) {
            cx.ask_sender_for_gc_state(sender.from, partition);
            return vote(&asked, Vote::Abstained, disks, cx);
        }
        let is_own = cx.env.view().is_some_and(|view| view.me == sender.from);
        let is_accept = matches!(asked.question, Question::Accept { .. });
        // The proposer's own Accept is exempt: its abstention would end the term, and it has checked its backlog before
        // it admitted the write.
        if is_accept && !is_own && cx.store.is_backlogged(&cx.env) {
            return vote(&asked, Vote::Abstained, disks, cx);
        }
        // Every grant within a term implies the promise, so a replica that has missed the Prepare stores it first.
        match self.promises.get(&partition) {
            Some(promise) if is_in_term(&asked) && promise.durable >= asked.ballot => {
                self.on_promised(asked, disks, cx);
            }
            Some(_) | None => {
                let id = RecordId::own(partition, &RegisterKey::promise());
                cx.store.submit(id, Task::Vote(Box::new(asked)));
            }
        }
    }

    /// Returns the merge that must be durable before [`Self::on_durable`]. It may change nothing.
    pub fn on_loaded(
        &mut self,
        id: &RecordId,
        held: &Arc<Record>,
        mut asked: Box<Asked>,
        disks: &DiskConditions,
        cx: &mut Context,
    ) -> Option<(Incoming, Waiter)> {
        let written = if !may_answer(&asked, cx) {
            Err(Vote::Abstained)
        } else if RegisterKey::is_promise(&id.key) {
            self.raise_promise(held, &asked, cx)
        } else if asked.question == Question::Prepare {
            asked.grant.stamp = held.seen().highest();
            asked.grant.state = (!held.is_empty()).then(|| held.seal(id.partition, &id.key));
            Ok(unchanged(held))
        } else {
            // Check the ballot again: a Prepare may have been granted while the record was loading, and its
            // proposer could miss a state that is accepted now.
            let is_checked = cx.env.has(SeededDefect::BallotCheckedOnArrival);
            let checked = if is_checked { Ok(()) } else { self.check_ballot(&asked, cx) };
            checked.and_then(|()| read_or_accept(id, held, &mut asked, cx))
        };
        match written {
            Ok(new) if skips_sync(id, &asked, cx) => {
                vote(&asked, Vote::Granted(asked.grant.clone()), disks, cx);
                Some((new, Waiter::None))
            }
            // Even a Read waits for the queued commits. A crash could otherwise undo the state that it reports.
            Ok(new) => Some((new, Waiter::Vote(asked))),
            Err(answer) => {
                vote(&asked, answer, disks, cx);
                None
            }
        }
    }

    pub fn on_durable(
        &mut self,
        id: &RecordId,
        mut asked: Box<Asked>,
        disks: &DiskConditions,
        cx: &mut Context,
    ) {
        // The copy may have lost data while the commit was waiting.
        let is_voter = may_answer(&asked, cx);
        let Some(promise) = self.promises.get_mut(&id.partition).filter(|_| is_voter) else {
            return vote(&asked, Vote::Abstained, disks, cx);
        };
        // The promise was only the first step of a question within a term, or of a Prepare. They go on to their own
        // record. Any other commit is the last step, and the vote is granted.
        if RegisterKey::is_promise(&id.key) {
            promise.durable = promise.durable.max(asked.ballot);
            if is_in_term(&asked) {
                return self.on_promised(*asked, disks, cx);
            }
            if asked.question == Question::Prepare {
                let journal = RecordId::own(id.partition, RegisterKey::journal().stored());
                return cx.store.submit(journal, Task::Vote(asked));
            }
        }
        let mut grant = std::mem::take(&mut asked.grant);
        grant.round = grant.round.min(cx.gc.own_round(id.partition));
        // The time lets the proposer notice that its clock is behind before it sets a TTL, or acknowledges one.
        if grant.time.is_some() || matches!(asked.question, Question::Prepare) {
            grant.time = cx.env.time_for_peer();
        }
        vote(&asked, Vote::Granted(grant), disks, cx);
    }

    /// Votes on a read that has just arrived, without being asked.
    ///
    /// A watch needs a new vote for each of its reads. During a ring change, a new replica may still lack
    /// the promise, and its vote could be counted after the old version has retired.
    pub fn confirm(
        &self,
        partition: Partition,
        operation: &Operation,
        cx: &Context,
    ) -> Option<Confirmation> {
        if operation.is_write() || operation.is_watch() {
            return None;
        }
        let (promise, view) = (self.promises.get(&partition)?.highest, cx.env.view()?);
        let is_stable = !view.is_changing() || cx.env.has(SeededDefect::ConfirmDuringRingChange);
        (is_stable && may_vote(partition, None, cx))
            .then(|| Confirmation { promise, placement: view.newest().tag() })
    }

    /// A forward has succeeded, which may be the only sign that the proposer is active. An answer from any node but
    /// the known proposer does not count, because that node has only relayed it.
    pub fn on_answered_by(&mut self, partition: Partition, node: NodeId, now: Mono) {
        if let Some(promise) = self.promises.get_mut(&partition)
            && promise.proposer.is_none_or(|(proposer, _)| proposer == node)
        {
            promise.proposer = Some((node, now));
        }
    }

    /// Repairs, rebuilds and transfers raise the promise too.
    pub fn on_record_changed(&mut self, id: &RecordId, ballot: Ballot) {
        if RegisterKey::is_promise(&id.key)
            && let Some(promise) = self.promises.get_mut(&id.partition)
        {
            promise.highest = promise.highest.max(ballot);
        }
    }

    /// Forgets promises that the store may no longer hold.
    pub fn forget(&mut self, is_gone: impl Fn(Partition) -> bool) {
        self.promises.retain(|partition, _| !is_gone(*partition));
    }

    /// The promise is durably at least the ballot of a question within a term.
    fn on_promised(&mut self, asked: Asked, disks: &DiskConditions, cx: &mut Context) {
        if let Err(answer) = self.check_ballot(&asked, cx) {
            return vote(&asked, answer, disks, cx);
        }
        if let Some(promise) = self.promises.get_mut(&asked.partition) {
            promise.proposer = Some((asked.sender.from, cx.env.now.mono));
        }
        if let Question::List(scan) = &asked.question {
            let scan = scan.clone();
            let partition = asked.partition;
            return cx.store.scan_range(
                partition,
                &scan,
                Reading::Listing(asked.into()),
                &mut cx.env,
            );
        }
        match asked.question.key().map(|key| RecordId::own(asked.partition, key.stored())) {
            Some(id) => cx.store.submit(id, Task::Vote(Box::new(asked))),
            None if matches!(asked.question, Question::Compare) => {
                cx.env.signal(Signal::RootWanted(Box::new(asked)));
            }
            None => vote(&asked, Vote::Granted(Grant::default()), disks, cx),
        }
    }

    /// Returns the promise to store, or the vote if there is none. `Err` is any vote that is sent at once, which
    /// includes the grant of a Handover.
    fn raise_promise(
        &mut self,
        held: &Arc<Record>,
        asked: &Asked,
        cx: &Context,
    ) -> Result<Incoming, Vote> {
        let stored = Ballot::of(held.seen().highest());
        let promise = self.promises.entry(asked.partition).or_default();
        promise.highest = promise.highest.max(stored);
        let from = asked.sender.from;
        if let Question::Handover { reaches, .. } = &asked.question {
            promise.candidate = Some((from, reaches.clone()));
        }
        // A proposer may have become active since the Handover, so a Prepare is checked again.
        if let Some(active) = promise.protected_from(from, cx).filter(|_| !is_in_term(asked)) {
            return Err(Vote::Deferred(active));
        }
        if matches!(asked.question, Question::Handover { .. }) {
            // A Handover only reports the promise, so a candidate without a quorum deposes nobody.
            let stamp = promise.highest.stamp(0);
            return Err(Vote::Granted(Grant { stamp, ..asked.grant.clone() }));
        }
        self.check_ballot(asked, cx)?;
        self.promises.entry(asked.partition).or_default().proposer = Some((from, cx.env.now.mono));
        Ok(if stored < asked.ballot { asked.ballot.promise().into() } else { unchanged(held) })
    }

    fn check_ballot(&self, asked: &Asked, cx: &Context) -> Result<(), Vote> {
        let promise = self.promises.get(&asked.partition).ok_or(Vote::Abstained)?.highest;
        let has = |defect| cx.env.has(defect);
        let is_granted = match asked.question {
            // Strictly higher, or two proposers could win one ballot and give different states the same stamp.
            Question::Prepare if !has(SeededDefect::GrantEqualBallot) => asked.ballot > promise,
            Question::Accept { .. } if has(SeededDefect::AcceptIgnoresPromise) => true,
            _ => asked.ballot >= promise,
        };
        if is_granted { Ok(()) } else { Err(Vote::Rejected(promise)) }
    }
}

impl Promise {
    /// The active proposer that a candidate cannot ask itself. Deposing it would leave the outcome of its
    /// writes unknown, and the two ends of a cut link would depose each other forever. A proposer is protected only if
    /// this replica can reach it and has heard from it recently.
    fn protected_from(&self, candidate: NodeId, cx: &Context) -> Option<NodeId> {
        let (node, at) = self.proposer?;
        let active_for = ACTIVE_TIMEOUTS * cx.env.config.tuning.replica_timeout;
        let was_asked = self
            .candidate
            .as_ref()
            .is_some_and(|(by, asked)| *by == candidate && asked.contains(&node));
        (node != candidate
            && !was_asked
            && cx.rpc.peers.to_ask([node]).next().is_some()
            && cx.env.now.mono.micros_since(at) < active_for)
            .then_some(node)
    }
}

pub fn vote(asked: &Asked, vote: Vote, disks: &DiskConditions, cx: &mut Context) {
    let message = RegisterMessage::Vote { call: asked.call, disk: disks.own(cx), vote };
    cx.env.send_register(asked.sender.from, asked.partition, asked.sender.trace, message);
}

/// The answer to a List whose range has been read.
pub fn listing_vote(asked: &Asked, page: Result<Page, ReadFailed>, cx: &Context) -> Vote {
    let listing = page.ok().filter(|_| may_answer(asked, cx)).and_then(|page| {
        let keys = page.entries.iter().map(|(key, _)| RegisterKey::from_stored(stored_name(key)?));
        let keys: Vec<_> = keys.collect::<Option<_>>()?;
        let is_own = cx.env.view().is_some_and(|view| view.me == asked.sender.from);
        let own = keys.iter().zip(page.entries).take_while(|_| is_own);
        let copies =
            own.map(|(key, (_, stored))| local_copy(asked.partition, key, stored)).collect();
        Some(Listing { keys, is_complete: page.done, copies })
    });
    match listing.filter(|it| it.is_complete || !it.keys.is_empty()) {
        Some(listing) => Vote::Granted(Grant { listing: Some(listing.into()), ..Grant::default() }),
        None => Vote::Abstained,
    }
}

/// What the proposer's own listing may assume about a register. `None` for one with a TTL, because only a load judges
/// expiry.
fn local_copy(partition: Partition, key: &RegisterKey, stored: Bytes) -> Option<LocalCopy> {
    let record = RecordId::own(partition, key.stored()).open(stored).ok()?;
    let (state, can_expire) =
        (RegisterState::of(&record), record.siblings().last()?.expiry.is_some());
    (!can_expire)
        .then(|| LocalCopy { ballot: Ballot::of(state.stamp), exists: state.value.is_some() })
}

/// Whether this node is still not confirmed long after its start, so that nothing should wait for its vote.
pub fn is_stranded(cx: &Context) -> bool {
    let patience = CONFIRM_TIMEOUTS * cx.env.config.tuning.replica_timeout;
    !cx.env.conditions.confirmed && cx.rpc.peers.uptime(cx.env.now.mono) >= patience
}

/// Whether the question comes from a proposer that has won its ballot.
fn is_in_term(asked: &Asked) -> bool {
    match asked.question {
        Question::Handover { .. } | Question::Prepare => false,
        Question::Confirm
        | Question::Compare
        | Question::Read { .. }
        | Question::Accept { .. }
        | Question::List(_) => true,
    }
}

/// Whether the local copy has all records that the answer depends on.
fn may_answer(asked: &Asked, cx: &Context) -> bool {
    let partition = asked.partition;
    match &asked.question {
        Question::Prepare if !cx.env.has(SeededDefect::PrepareWhileRebuilding) => {
            may_vote(partition, Some(&RegisterKey::journal()), cx)
        }
        Question::List(_) => may_vote(partition, None, cx) && !cx.is_any_rebuilding(partition),
        question => may_vote(partition, question.key(), cx),
    }
}

/// Whether the local copy has every promise and state that it has voted for.
fn may_vote(partition: Partition, key: Option<&RegisterKey>, cx: &Context) -> bool {
    let is_rebuilding = cx.is_rebuilding(partition, &RegisterKey::promise())
        || key.is_some_and(|key| cx.is_rebuilding(partition, key.stored()));
    cx.env.conditions.confirmed
        && cx.env.is_replica(partition)
        && !cx.lacks_gc_state(partition)
        && (!is_rebuilding || cx.env.has(SeededDefect::VoteWhileRebuilding))
}

/// Returns the record to store, and notes the answer to a Read in `asked`.
fn read_or_accept(
    id: &RecordId,
    held: &Arc<Record>,
    asked: &mut Asked,
    cx: &mut Context,
) -> Result<Incoming, Vote> {
    let from = asked.sender.from;
    match &asked.question {
        Question::Read { known, .. } => {
            let stamp = held.seen().highest();
            // Freeing an expired value keeps the stamp, so a freed state is news even if the proposer has that stamp.
            let is_news = stamp > *known || (stamp == *known && held.has_freed());
            let state = is_news.then(|| held.seal(id.partition, &id.key));
            let round = cx.gc.own_round(id.partition);
            asked.grant = Grant { stamp, state, round, ..Grant::default() };
            Ok(unchanged(held))
        }
        Question::Accept { state, round, .. } => {
            let Ok(record) = state.open(id.partition, &id.key) else {
                cx.rpc.peers.reject_record(from, "a register's state", &mut cx.env);
                return Err(Vote::Abstained);
            };
            let ignores_round = cx.env.has(SeededDefect::AcceptAfterClose);
            let round = if ignores_round { RoundNumber::MAX } else { *round };
            // A state that was read before a closed GC round could resurrect a collected key.
            if !cx.accepts(id.partition, &id.key, false, round) {
                cx.notify_if_behind(from, id.partition, round);
                return Err(Vote::Abstained);
            }
            if record.siblings().iter().any(|it| it.expiry.is_some()) {
                asked.grant.time = cx.env.time_for_peer();
            }
            Ok(Incoming { record: Arc::new(record), sealed: Some(state.clone()), round })
        }
        Question::Handover { .. }
        | Question::Prepare
        | Question::Confirm
        | Question::Compare
        | Question::List(_) => Err(Vote::Abstained),
    }
}

/// A merge that only waits for the record's queued commits.
fn unchanged(held: &Arc<Record>) -> Incoming {
    Incoming { record: held.clone(), sealed: None, round: RoundNumber::MAX }
}

fn skips_sync(id: &RecordId, asked: &Asked, cx: &Context) -> bool {
    let defect = match asked.question {
        Question::Accept { .. } => SeededDefect::AckBeforeSync,
        Question::Read { .. } => SeededDefect::ReadIgnoresQueue,
        Question::Handover { .. }
        | Question::Prepare
        | Question::Confirm
        | Question::Compare
        | Question::List(_) => return false,
    };
    cx.env.has(defect) && !RegisterKey::is_promise(&id.key)
}
