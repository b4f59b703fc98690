//! Reading one key from R replicas.
//!
//! 1. The coordinator reads its own copy, if it is a replica and its reads are not stalled.
//! 2. It asks enough other replicas for a quorum: those in its own zone first, and then the fastest. Each request
//!    carries the hash and the dots of the local copy, so a replica with the same record answers only `Equal`.
//! 3. It merges the answers, and asks another node for each that fails or is late. The quorum counts distinct nodes in
//!    distinct slots.
//!
//! A coordinator that is not a replica has no copy to compare with. Only the first replica that it asks sends a large
//! record. The others hold theirs back, and are asked again with its hash. Distant ones send theirs at once.
//!
//! A write that supersedes every sibling asks for digests, so that no old value crosses the network.

use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{Key, Mono, NodeId, NodeName, RoundNumber, TraceContext};
use smallvec::SmallVec;

use super::candidates::{Candidate, Candidates, candidates};
use super::timing::SILENCE_MAX;
use crate::allowance::{Allowance, Oversized};
use crate::model::{
    Consistency, Digest, Failure, QuorumKind, Reason, Record, Sealed, Tally, majority,
};
use crate::step::ReadFailed;
use crate::wire::{Known, PeerMessage, ReadAnswer, ReadRequest};
use crate::worker::continuation::{Decoded, OpId, Purpose, Reading, RecordId, Sender, Timer};
use crate::worker::services::{Context, Env, Route, Target, stored_hash};

/// A second copy of a record up to this size costs less than a second request.
const SECOND_COPY: Allowance = Allowance(32 << 10);
/// How often in a replica timeout an unconfirmed replica is asked again.
const RECHECKS_PER_TIMEOUT: u64 = 4;

/// A read of one key in progress.
#[derive(Debug)]
pub struct QuorumRead {
    op: OpId,
    route: Arc<Route>,
    key: Key,
    needed: usize,
    counting: Counting,
    /// Whether a write follows. The local read is then kept for it, and a required read repeats late requests.
    precedes_write: bool,
    as_digest: bool,
    verifies_values: bool,
    /// Present if peers may refuse to send a large record.
    allowance: Option<Allowance>,
    trace: Option<TraceContext>,
    /// The lowest GC round of any answer.
    round: RoundNumber,
    /// Whom to ask, in order. `answers[i]` is from `candidates[i]`.
    candidates: Candidates,
    answers: SmallVec<Answer, 3>,
    tally: Tally,
    merged: Option<Arc<Record>>,
    /// The merge of the answers that are digests. Elsewhere they count as empty records.
    digest: Option<Box<Digest>>,
    /// What peers compare their records with: this node's durable copy, or a large record that a peer has sent.
    /// It is set only once, because answers refer to it. The record of an outline is empty, as that of a digest.
    known: Option<Decoded>,
    rechecks: Rechecks,
}

/// A restarted replica is usually confirmed within a round trip, so a read that needs it asks it again.
#[derive(Debug, Default)]
struct Rechecks {
    /// Timers that have yet to fire.
    pending: usize,
    /// Set by the first unconfirmed answer.
    until: Option<Mono>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadProgress {
    Quorum,
    Waiting,
    /// There is no quorum, and nobody is left to ask or await.
    Exhausted,
}

/// Whose answers count. An unconfirmed node may be a restored snapshot that does not know it yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Counting {
    Any,
    /// An unconfirmed answer is merged, because it may have the newest write, but another is sought.
    Confirmed,
    /// The same, and no fallback is asked. Once every replica has answered, no node can know more.
    Replicas,
    /// An unconfirmed answer is ignored.
    Strict,
}

#[derive(Debug)]
enum Answer {
    Outstanding,
    /// Timed out, so another node may be asked. The answer still counts if it arrives.
    Late,
    /// It has a large record, and is asked again after the first candidate.
    HeldBack,
    Failed,
    Received {
        record: Arc<Record>,
        is_confirmed: bool,
    },
}

impl QuorumRead {
    /// A read that has asked nobody yet.
    pub fn new(
        op: OpId,
        route: Arc<Route>,
        key: Key,
        needed: usize,
        quorum: QuorumKind,
        trace: Option<TraceContext>,
        cx: &Context,
    ) -> Self {
        Self {
            round: cx.gc.own_round(route.partition),
            candidates: candidates(&route, &key, quorum, cx),
            op,
            route,
            key,
            needed,
            counting: match quorum {
                QuorumKind::Sloppy => Counting::Any,
                QuorumKind::Replicas => Counting::Replicas,
                QuorumKind::Strict => Counting::Strict,
            },
            precedes_write: false,
            as_digest: false,
            verifies_values: false,
            allowance: None,
            trace,
            answers: SmallVec::new(),
            tally: Tally::default(),
            merged: None,
            digest: None,
            known: None,
            rechecks: Rechecks::default(),
        }
    }

    /// Makes this the read before a write. Call it before anyone is asked.
    pub fn precede_write(&mut self, as_digest: bool) {
        (self.precedes_write, self.as_digest) = (true, as_digest);
    }

    /// Makes peers load a large value, so that a corrupt one is found. Call it before anyone is asked.
    pub fn verify_values(&mut self) {
        self.verifies_values = true;
    }

    /// Makes peers refuse to send a larger record. Call it before anyone is asked.
    pub fn limit(&mut self, allowance: Allowance) {
        self.allowance = Some(allowance);
    }

    /// Leaves out the peers that are away. Call it before anyone is asked.
    pub fn skip_away(&mut self, cx: &Context) {
        self.candidates.retain(|who| cx.rpc.peers.should_send(who.node));
    }

    /// Leaves out the fallbacks. Call it before anyone is asked.
    pub fn skip_hints(&mut self) {
        self.candidates.retain(|who| !who.hint);
    }

    /// Makes a sloppy read need confirmed nodes. Call it before anyone is asked.
    pub fn seek_confirmed(&mut self) {
        self.counting = Counting::Confirmed;
    }

    pub fn route(&self) -> &Arc<Route> {
        &self.route
    }

    pub fn key(&self) -> &Key {
        &self.key
    }

    pub fn trace(&self) -> Option<TraceContext> {
        self.trace
    }

    pub fn round(&self) -> RoundNumber {
        self.round
    }

    pub fn lower_round(&mut self, round: RoundNumber) {
        self.round = self.round.min(round);
    }

    /// The merge of all answers so far.
    pub fn merged(&self) -> Arc<Record> {
        self.merged.clone().unwrap_or_default()
    }

    /// The local copy, unless only its outline was read. Only a write may call it: in a read with an allowance, `known`
    /// can be a peer's record.
    pub fn take_local(&mut self) -> Option<Decoded> {
        self.known.take().filter(|known| !known.record.is_empty())
    }

    /// Ends the read. Returns the merge of the records that it received, and that of the digests.
    pub fn finish(&mut self) -> (Option<Arc<Record>>, Option<Box<Digest>>) {
        (self.merged.take(), self.digest.take())
    }

    pub fn progress(&self) -> ReadProgress {
        // A pending recheck keeps the read waiting only if enough replicas have answered for a confirmation to complete
        // the quorum. The tally is told no slot's replica, because a read does not depend on where a hint is later
        // delivered.
        if self.tally.count(|_| None) >= self.needed
            || (self.counting == Counting::Replicas && self.has_all_replicas())
        {
            ReadProgress::Quorum
        } else if self.is_idle()
            && self.answers.len() == self.candidates.len()
            && (self.rechecks.pending == 0 || self.replicas_heard() < self.needed)
        {
            ReadProgress::Exhausted
        } else {
            ReadProgress::Waiting
        }
    }

    /// Whether no answer is awaited.
    pub fn is_idle(&self) -> bool {
        !self.answers.iter().any(|answer| matches!(answer, Answer::Outstanding | Answer::Late))
    }

    /// Whether the answers include every write that a majority of the replicas stores. If the only replica
    /// has lost the key, nothing is left to find.
    pub fn meets_every_majority(&self) -> bool {
        let confirmed = self.asked().filter(|(who, answer)| {
            !who.hint && matches!(answer, Answer::Received { is_confirmed: true, .. })
        });
        let replicas = self.route.slots.len();
        confirmed.count() > replicas - majority(replicas)
            || self.has_all_replicas()
            || (replicas == 1 && self.route.own.is_some())
    }

    /// Whether a default write can go on although the read has missed its quorum. With an even N, it can
    /// while half of the copies are being rebuilt.
    pub fn is_enough_for_write(&self) -> bool {
        self.counting == Counting::Replicas && self.meets_every_majority()
    }

    /// Whether a sloppy read can end with the answers that it has. That needs one answer from a replica or a hint, and
    /// enough nodes for a sloppy write without the replicas that have not answered. As in Dynamo, a fallback then
    /// stands in for a replica although it has no hint.
    pub fn is_enough_if_sloppy(&self, consistency: Consistency, cx: &Context) -> bool {
        let peers = &cx.rpc.peers;
        let mut unasked = self.candidates.iter().skip(self.answers.len());
        let is_missing = |node| {
            self.asked()
                .any(|(who, answer)| who.node == node && !matches!(answer, Answer::Received { .. }))
        };
        let is_up = |target: &Target| {
            peers.can_count_on(target, &cx.env) && !target.node.is_some_and(is_missing)
        };
        self.received().next().is_some()
            && unasked.all(|who| who.hint || !peers.should_ask(who.node))
            && peers.can_reach_quorum(&self.route, consistency, QuorumKind::Sloppy, is_up)
    }

    /// Whether `node` was asked, and has not answered yet.
    pub fn awaits(&self, node: NodeId) -> bool {
        self.asked().any(|(who, answer)| {
            who.node == node && matches!(answer, Answer::Outstanding | Answer::Late)
        })
    }

    /// Whether a peer has answered with its time. Only the answer to a request for a digest carries one.
    pub fn has_peer_time(&self) -> bool {
        self.as_digest && self.received().any(|(who, _)| who.node != self.route.view.me)
    }

    /// Whether `node` was asked, and its answer counts or still can.
    pub fn may_count(&self, node: NodeId) -> bool {
        self.asked().any(|(who, answer)| who.node == node && !matches!(answer, Answer::Failed))
    }

    /// Whether all answers are the same record.
    pub fn is_unanimous(&self) -> bool {
        self.received().all(|(_, record)| Some(record) == self.merged.as_ref())
    }

    /// The slots whose replica answered with exactly `record`, and whether any replica answered
    /// with something else.
    pub fn compare(&self, record: &Record) -> (Vec<usize>, bool) {
        let (mut equal, mut divergent) = (vec![], false);
        for (who, answered) in self.received().filter(|(who, _)| !who.hint) {
            if **answered == *record {
                equal.push(who.slot);
            } else {
                divergent = true;
            }
        }
        (equal, divergent)
    }

    /// The error for a missed quorum. It lists the nodes in the order in which they were asked.
    pub fn failure(&self) -> Failure {
        let is_default = self.counting == Counting::Replicas;
        let mut failure = Failure::before(if is_default && self.replicas_heard() >= self.needed {
            Reason::NotConfirmed
        } else {
            Reason::QuorumNotReached
        });
        failure.needed = u32::try_from(self.needed).unwrap_or(u32::MAX);
        for (who, answer) in self.asked() {
            let name = self.route.view.name_of(who.node).cloned();
            match answer {
                Answer::Received { is_confirmed: false, .. } if is_default => {
                    failure.missing.extend(name);
                }
                Answer::Received { .. } => failure.reached.extend(name),
                // Most fallbacks have no hint for the key, which is no fault of theirs.
                Answer::Failed if who.hint => {}
                Answer::Outstanding | Answer::Late | Answer::HeldBack | Answer::Failed => {
                    failure.missing.extend(name);
                }
            }
        }
        failure
    }

    /// Microseconds to wait before asking one more candidate; unlimited if none is left or needed.
    pub fn hedge_delay(&self, cx: &Context) -> u64 {
        if self.answers.len() >= self.candidates.len() || self.progress() != ReadProgress::Waiting {
            return u64::MAX;
        }
        // While the local copy is being read, the peers that complete the quorum are yet to be asked.
        let next = self.candidates.iter().take(self.needed).skip(self.answers.len());
        let awaited = self.outstanding().chain(next.map(|who| who.node));
        cx.rpc.peers.hedge_delay(awaited, &cx.env)
    }

    /// Asks enough candidates for a quorum if all of them answer. It first waits for the local copy,
    /// whose hash keeps the value out of the other answers.
    ///
    /// The record cache answers at once, so this and [`Self::ask_next`] can end the read.
    pub fn ask_enough(&mut self, cx: &mut Context) {
        self.ask_again(cx);
        while !self.needs_local_copy()
            && self.tally.count(|_| None) + self.outstanding().count() < self.needed
            && self.ask_next(cx)
        {}
    }

    /// Asks the peers that have held their records back, once the first copy has come or is not awaited.
    pub fn ask_again(&mut self, cx: &mut Context) {
        for ask in 1..self.answers.len() {
            if matches!(self.answers[ask], Answer::HeldBack) && !self.awaits_first_copy() {
                self.answers[ask] = Answer::Outstanding;
                self.ask_peer(ask, cx);
            }
        }
    }

    /// Asks the next candidate. Returns false if none is left.
    pub fn ask_next(&mut self, cx: &mut Context) -> bool {
        let ask = self.answers.len();
        if ask == self.candidates.len() {
            return false;
        }
        self.answers.push(Answer::Outstanding);
        self.ask(ask, cx);
        true
    }

    /// Asks a replica again that was not confirmed when it answered, if the read still needs it.
    pub fn recheck(&mut self, ask: usize, cx: &mut Context) {
        let is_needed = self.progress() == ReadProgress::Waiting;
        self.rechecks.pending -= 1;
        if is_needed && matches!(self.answers[ask], Answer::Received { is_confirmed: false, .. }) {
            self.answers[ask] = Answer::Outstanding;
            self.ask(ask, cx);
        }
    }

    fn schedule_recheck(&mut self, ask: usize, env: &mut Env) {
        let (now, timeout) = (env.now.mono, env.config.tuning.replica_timeout);
        if now < *self.rechecks.until.get_or_insert(now.after_micros(SILENCE_MAX * timeout)) {
            self.rechecks.pending += 1;
            env.arm(now.after_micros(timeout / RECHECKS_PER_TIMEOUT), Timer::Recheck(self.op, ask));
        }
    }

    fn ask(&mut self, ask: usize, cx: &mut Context) {
        let who = self.candidates[ask];
        if who.node == self.route.view.me {
            let (partition, key) = (self.route.partition, self.key.clone());
            self.read_local(ask, RecordId { hint_for: self.hint_for(who), partition, key }, cx);
        } else {
            self.ask_peer(ask, cx);
        }
    }

    fn hint_for(&self, who: Candidate) -> Option<NodeName> {
        let Route { view, slots, .. } = &*self.route;
        who.hint.then(|| view.reads().member_name(slots[who.slot].0).clone())
    }

    fn ask_peer(&mut self, ask: usize, cx: &mut Context) {
        if cx.rpc.peers.should_wait(self.candidates[ask].node, &cx.env) {
            self.send(ask, cx);
        } else {
            self.on_failed(ask);
        }
    }

    fn send(&mut self, ask: usize, cx: &mut Context) {
        let who = self.candidates[ask];
        let (key, hint_for) = (self.key.clone(), self.hint_for(who));
        // A peer leaves out the values whose dots are listed. Unless it is asked for a digest, an empty list also makes
        // it load and verify a large value. A value that was freed here after its expiry cannot be filled in, so it is
        // not listed.
        let known = self.known.as_ref().map(|Decoded { record: local, hash }| {
            let reusable =
                if self.as_digest || self.verifies_values { &[] } else { local.siblings() };
            let dots = reusable.iter().map(|sibling| sibling.dot);
            Known { hash: *hash, dots: dots.filter(|&dot| !local.is_freed(dot)).collect() }
        });
        // A known copy has passed the check already, and the peer most likely has the same.
        let allowance = match self.allowance.filter(|_| known.is_none()) {
            Some(allowance) if self.is_second_copy(ask, cx) => allowance.min(SECOND_COPY),
            Some(allowance) => allowance,
            None => Allowance::UNLIMITED,
        };
        let as_digest = self.as_digest;
        let message = |call| {
            PeerMessage::Read(ReadRequest { call, key, hint_for, known, as_digest, allowance })
        };
        let (purpose, partition) = (Purpose::Read { op: self.op, ask }, self.route.partition);
        cx.rpc.call(who.node, purpose, partition, self.trace, message, &mut cx.env);
    }

    /// This node's own copy, or a hint that it stores, has been read.
    pub fn on_local_read(
        &mut self,
        ask: usize,
        id: &RecordId,
        result: Result<Option<Bytes>, ReadFailed>,
        cx: &mut Context,
    ) {
        self.accept_local(ask, id, cx.unless_lost(id, result), cx);
        // The round is taken again after the read, because a new replica's round can fall meanwhile.
        self.lower_round(cx.gc.read_round(id.partition, id.hint_for.is_some()));
    }

    pub fn on_reply(
        &mut self,
        ask: usize,
        sender: Sender,
        round: RoundNumber,
        answer: ReadAnswer,
        cx: &mut Context,
    ) {
        // An answer from before a drained GC round may hold a value whose tombstone is gone, and would resurrect it.
        if cx.is_below_drained(self.route.partition, round) {
            cx.notify_if_behind(sender.from, self.route.partition, round);
            return self.on_failed(ask);
        }
        if self.counting == Counting::Strict && !sender.confirmed {
            return self.on_failed(ask);
        }
        let adds_data = !matches!(answer, ReadAnswer::Equal | ReadAnswer::Absent);
        let known = || self.known.as_ref().map(|known| known.record.clone());
        let record = match answer {
            // This answer is invalid if the request carried no hash.
            ReadAnswer::Equal => known(),
            ReadAnswer::Absent => Some(Arc::default()),
            ReadAnswer::Record(sealed) => self.open_copy(&sealed),
            ReadAnswer::Partial(partial) => {
                let (partition, key) = (self.route.partition, &self.key);
                partial.fill(partition, key, &known().unwrap_or_default()).ok().map(Arc::new)
            }
            ReadAnswer::Digest(sealed) => self.merge_digest(&sealed).then(Arc::default),
            ReadAnswer::NoHint | ReadAnswer::NotMine | ReadAnswer::Rebuilding => {
                return self.on_failed(ask);
            }
        };
        let Some(record) = record else {
            cx.rpc.peers.reject_record(sender.from, "an answer to a read", &mut cx.env);
            return self.on_failed(ask);
        };
        // The merge carries the lowest round of its inputs, so that replicas can refuse it after a later round.
        if adds_data {
            self.lower_round(round);
        }
        self.accept(ask, record, sender.confirmed, &mut cx.env);
    }

    /// A peer has timed out. Returns false if it had already answered, failed or timed out.
    pub fn on_late(&mut self, ask: usize) -> bool {
        let outstanding = matches!(self.answers[ask], Answer::Outstanding);
        if outstanding {
            self.answers[ask] = Answer::Late;
        }
        outstanding
    }

    /// A backlogged stream drops requests, so a write that cannot go on without them repeats them.
    pub fn schedule_resend(&self, ask: usize, env: &mut Env) {
        if self.precedes_write && matches!(self.counting, Counting::Replicas | Counting::Strict) {
            // The request is late, so one of the `SILENCE_MAX` replica timeouts has passed already.
            let due =
                env.now.mono.after_micros((SILENCE_MAX - 1) * env.config.tuning.replica_timeout);
            env.arm(due, Timer::ResendRead(self.op, ask));
        }
    }

    pub fn resend(&mut self, ask: usize, cx: &mut Context) {
        if !matches!(self.answers[ask], Answer::Late) {
            return;
        }
        if cx.rpc.peers.is_busy(self.candidates[ask].node, &cx.env) {
            return self.schedule_resend(ask, &mut cx.env);
        }
        self.answers[ask] = Answer::Outstanding;
        if cx.rpc.peers.should_send(self.candidates[ask].node) {
            self.send(ask, cx);
        } else {
            self.ask_peer(ask, cx);
        }
    }

    /// The local read has taken a replica timeout. Returns whether it was still outstanding.
    pub fn on_local_late(&mut self) -> bool {
        let ask = self.asked().position(|(who, _)| who.node == self.route.view.me);
        ask.is_some_and(|ask| self.on_late(ask))
    }

    /// A peer's record exceeds the allowance that it was given.
    pub fn on_oversized(&mut self, ask: usize, size: Oversized) {
        // If the record fits the request's own allowance, the peer has only hit the lower limit for second copies.
        let fits = self.allowance.is_some_and(|it| it.check(size.bytes()).is_ok());
        self.answers[ask] = if ask > 0 && fits { Answer::HeldBack } else { Answer::Failed };
    }

    /// A request that was repeated may already have its answer.
    pub fn on_failed(&mut self, ask: usize) {
        if !matches!(self.answers[ask], Answer::Received { .. }) {
            self.answers[ask] = Answer::Failed;
        }
    }

    /// Stops counting the answers of fenced nodes. Returns whether any of them was asked. What they sent stays merged,
    /// but it no longer counts toward R.
    pub fn discard(&mut self, fenced: &[NodeId]) -> bool {
        let mut any = false;
        for (who, answer) in self.candidates.iter().zip(&mut self.answers) {
            if fenced.contains(&who.node) {
                self.tally.forget(who.node);
                *answer = Answer::Failed;
                any = true;
            }
        }
        any
    }

    fn replicas_heard(&self) -> usize {
        self.received().filter(|(who, _)| !who.hint).count()
    }

    fn has_all_replicas(&self) -> bool {
        let replicas = self.route.slots.len();
        self.answers.len() >= replicas && self.replicas_heard() == replicas
    }

    fn needs_local_copy(&self) -> bool {
        matches!(self.answers[..], [Answer::Outstanding])
            && self.candidates[0].node == self.route.view.me
    }

    fn awaits_first_copy(&self) -> bool {
        matches!(self.answers[0], Answer::Outstanding) && self.merged.is_none()
    }

    /// Whether a peer is to hold a large record back. A hedge never is: it may have to replace the first copy.
    fn is_second_copy(&self, ask: usize, cx: &Context) -> bool {
        (1..self.needed).contains(&ask)
            && self.awaits_first_copy()
            && self.candidates[0].node != self.route.view.me
            && [0, ask].iter().all(|at| cx.rpc.peers.distance(self.candidates[*at].node) == 0)
    }

    /// Decodes a peer's record. If it is large, the other peers are to compare theirs with it.
    fn open_copy(&mut self, sealed: &Sealed) -> Option<Arc<Record>> {
        let record = Arc::new(sealed.open(self.route.partition, &self.key).ok()?);
        let is_compared = self.allowance.is_some() && self.needed > 1;
        if is_compared && SECOND_COPY.check(sealed.stored().len()).is_err() {
            self.known
                .get_or_insert_with(|| Decoded { record: record.clone(), hash: sealed.hash() });
        }
        Some(record)
    }

    fn asked(&self) -> impl Iterator<Item = (&Candidate, &Answer)> {
        self.candidates.iter().zip(&self.answers)
    }

    fn outstanding(&self) -> impl Iterator<Item = NodeId> {
        let waiting =
            self.asked().filter(|it| matches!(it.1, Answer::Outstanding | Answer::HeldBack));
        waiting.map(|(who, _)| who.node)
    }

    fn received(&self) -> impl Iterator<Item = (&Candidate, &Arc<Record>)> {
        self.asked().filter_map(|(who, answer)| match answer {
            Answer::Received { record, .. } => Some((who, record)),
            Answer::Outstanding | Answer::Late | Answer::HeldBack | Answer::Failed => None,
        })
    }

    fn read_local(&mut self, ask: usize, id: RecordId, cx: &mut Context) {
        self.lower_round(cx.gc.read_round(id.partition, id.hint_for.is_some()));
        if id.hint_for.is_none()
            && let Some(stored) = cx.store.cache.get(&id)
        {
            return self.accept_local(ask, &id, Ok(Some(stored)), cx);
        }
        // Taken before the read, so that the cache can reject a result that a commit has overtaken.
        let version = cx.store.cache.version();
        let space = id.source(!self.as_digest);
        let reading = Reading::QuorumRead { op: self.op, ask, id, version };
        cx.store.read_for_request(space, reading, self.precedes_write, &mut cx.env);
    }

    fn accept_local(
        &mut self,
        ask: usize,
        id: &RecordId,
        result: Result<Option<Bytes>, ReadFailed>,
        cx: &mut Context,
    ) {
        let (is_replica, is_confirmed) = (id.hint_for.is_none(), cx.env.conditions.confirmed);
        let stored = match result {
            Ok(Some(stored)) => stored,
            // A replica without the key is an answer; a missing hint is not.
            Ok(None) if is_replica => {
                return self.accept(ask, Arc::default(), is_confirmed, &mut cx.env);
            }
            Ok(None) | Err(ReadFailed) => return self.on_failed(ask),
        };
        if let Some(outline) = id.outline(&stored) {
            self.add_digest(outline.digest());
            self.known.get_or_insert(Decoded { record: Arc::default(), hash: outline.hash });
            return self.accept(ask, Arc::default(), is_confirmed, &mut cx.env);
        }
        // A read that ends with this copy has no use for its hash.
        let is_compared = is_replica && (self.needed > 1 || self.precedes_write);
        let hash = is_compared.then(|| stored_hash(&stored)).flatten();
        let Ok(record) = id.open(stored).map(Arc::new) else {
            // A corrupt copy must not count as absent: the read could then miss an acknowledged write.
            cx.record_lost(id);
            return self.on_failed(ask);
        };
        if let Some(hash) = hash {
            self.known.get_or_insert_with(|| Decoded { record: record.clone(), hash });
        }
        self.accept(ask, record, is_confirmed, &mut cx.env);
    }

    /// Returns false if the digest is damaged or was not requested.
    fn merge_digest(&mut self, sealed: &Sealed) -> bool {
        let opened = Digest::open(sealed, self.route.partition, &self.key).ok();
        opened.filter(|_| self.as_digest).map(|new| self.add_digest(new)).is_some()
    }

    fn add_digest(&mut self, new: Digest) {
        self.digest = Some(Box::new(match &self.digest {
            Some(merged) => merged.merge(&new),
            None => new,
        }));
    }

    fn accept(&mut self, ask: usize, record: Arc<Record>, is_confirmed: bool, env: &mut Env) {
        self.merged = Some(match self.merged.take() {
            None => record.clone(),
            Some(merged) if Arc::ptr_eq(&merged, &record) || merged == record => merged,
            Some(merged) => Arc::new(merged.merge(&record)),
        });
        let who = self.candidates[ask];
        match (self.counting, is_confirmed) {
            (Counting::Replicas, false) => self.schedule_recheck(ask, env),
            (Counting::Confirmed, false) => {}
            _ => self.tally.ack(who.slot, who.node),
        }
        self.answers[ask] = Answer::Received { record, is_confirmed };
    }
}
