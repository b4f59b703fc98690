//! Offers: the majority read and the replication of a write in one round trip, for N = 3.
//!
//! The coordinator applies the write to its own copy, the *base*, and sends the result to both peers.
//! A peer whose copy the base contains *matches* and stores it: reading that peer first would have
//! given the same record. Until then the coordinator stores nothing, because the write may be a late
//! attempt that only the peers can recognise.
//!
//! | Answers | The write continues with |
//! |---|---|
//! | One match | the offered record |
//! | Two refusals | their digests, as its majority read |
//! | Neither in time | one digest, or an ordinary read |
//!
//! In the last case a peer may store the offer. The write keeps that record if the read shows it, or
//! shows nothing new. Otherwise a checked write supersedes the offer, which then cannot surface later.

use coterie_base::{Mono, RoundNumber};

use super::majority_check::MajorityCheck;
use super::time_check;
use super::write::{Applied, ClientWrite, DotKind};
use crate::defect::SeededDefect;
use crate::model::{Consistency, Digest, Record};
use crate::wire::{CallId, Offer, PeerMessage, WriteRequest};
use crate::worker::continuation::{OpId, Purpose, RecordId, Task, Waiter};
use crate::worker::services::{Context, Route};

const REPLICAS: usize = 3;
/// A refused value is sent twice, which for a larger one can cost more than a round trip.
const VALUE_BYTES_MAX: usize = 64 << 10;

/// An offer that has been sent.
#[derive(Clone, Debug)]
pub struct SentOffer {
    pub applied: Applied,
    refusals: usize,
    /// Whether its TTL counts from a time that only a match confirms.
    needs_match: bool,
    base: Digest,
}

/// An offer whose answers are awaited.
#[derive(Debug)]
pub struct OpenOffer {
    pub sent: SentOffer,
    /// The local copy that it is based on.
    pub local: Record,
    /// The calls that are still open, by target.
    pub calls: [Option<CallId>; REPLICAS],
    /// What the peers that refused it store.
    pub digest: Option<Box<Digest>>,
}

/// Until when an offer of this write would be awaited, or `None` if an offer would be unsafe or save no time.
pub fn offer_due(write: &ClientWrite, route: &Route, cx: &Context) -> Option<Mono> {
    let (peers, env, put) = (&cx.rpc.peers, &cx.env, &write.put);
    // An offer may take a third of the remaining time, because a read and replication follow if it fails.
    let third = write.deadline.micros_since(env.now.mono) / 3;
    let wait = peers.offer_wait(route, env.config.tuning.replica_timeout.min(third))?;
    // Only a write at QUORUM with a request ID is offered, and not if it was forwarded again or no other node took it.
    // It must also accept digests, because a refusal carries nothing more.
    let is_plain = write.consistency == Consistency::Quorum
        && !(write.quorum.is_strict() || write.again || write.is_last_resort)
        && put.request.is_some()
        && write.takes_digests()
        && put.value.as_ref().is_none_or(|it| it.len() <= VALUE_BYTES_MAX);
    // One match decides the write, so the local copy and that peer must be a valid majority read: two of three
    // replicas, with one live placement version, and the local copy confirmed and complete.
    let may_offer = is_plain
        && route.view.live().len() == 1
        && route.targets.len() == REPLICAS
        && route.own.is_some()
        && env.conditions.confirmed
        && !cx.store.is_full
        && !cx.is_rebuilding(route.partition, &write.key)
        && cx.epochs.offers.may_open(route.partition, &write.key, env.now.mono);
    may_offer.then(|| env.now.mono.after_micros(wait))
}

impl OpenOffer {
    /// Returns `None` if the write cannot be offered after all.
    /// Replication takes the calls over after a match, so each has its target's number as its ask.
    pub fn send(
        op: OpId,
        write: &ClientWrite,
        local: &Record,
        round: RoundNumber,
        route: &Route,
        cx: &mut Context,
    ) -> Option<Self> {
        // A retry must keep the dot of its earlier attempt, so it is never offered.
        let base = Some(Digest::of(local)).filter(|base| !write.is_retry(base))?;
        // The record is built as if a majority had been read. It is stored only after a match, which makes that true.
        let check = MajorityCheck::Passed;
        let applied =
            write.apply(local.seen(), local, None, DotKind::Offer, route, check, cx).ok()?;
        let (partition, key) = (route.partition, &write.key);
        let (sealed, digest) = (applied.record.seal(partition, key), base.seal(partition, key));
        cx.epochs.offers.open(partition, key.clone(), applied.dot);
        let needs_match = time_check::is_needed(write, route);
        let ttl_start = needs_match.then(|| cx.env.ttl_start());
        let message = |call| {
            let (key, record) = (key.clone(), sealed.clone());
            let write = WriteRequest { call, key, record, hint_for: None, round, from_hint: false };
            PeerMessage::Offer(Box::new(Offer { write, base: digest.clone(), ttl_start }))
        };
        let calls = std::array::from_fn(|ask| {
            let node = route.targets[ask].node.filter(|&it| it != route.view.me)?;
            let purpose = Purpose::Replicate { op, ask };
            Some(cx.rpc.call(node, purpose, partition, write.trace, message, &mut cx.env))
        });
        if cx.env.has(SeededDefect::OfferStoredEarly) {
            let task = Task::Merge(applied.record.clone().into(), Waiter::None);
            cx.store.submit(RecordId::own(partition, key), task);
        }
        let sent = SentOffer { applied, refusals: 0, needs_match, base };
        Some(Self { sent, local: local.clone(), calls, digest: None })
    }

    pub fn on_refusal(&mut self, theirs: Digest, cx: &Context) {
        // A refusal is final, so after one from each peer the offer is known to be stored nowhere.
        self.sent.refusals += 1 + usize::from(cx.env.has(SeededDefect::FirstRefusalDecides));
        let merged = self.digest.as_ref().map(|old| old.merge(&theirs));
        self.digest = Some(Box::new(merged.unwrap_or(theirs)));
    }

    /// Ignores any further answer of a target.
    pub fn cancel(&mut self, target: usize, cx: &mut Context) {
        if let Some(call) = self.calls[target].take() {
            cx.rpc.cancel(call, &mut cx.env);
        }
    }
}

impl SentOffer {
    pub fn may_be_stored(&self) -> bool {
        self.refusals < REPLICAS - 1
    }

    /// The offered write, if the later read shows that a peer has matched it or would have. `digest` is present if it
    /// includes writes that `known` lacks.
    pub fn confirm(
        &self,
        known: &Record,
        digest: Option<&Digest>,
        read_majority: bool,
    ) -> Option<Applied> {
        // If a copy has seen the offer's dot, a peer has stored it. If a majority has nothing beyond the base, a peer
        // would have matched. That suffices unless the write also needs a peer to check its time.
        let has_matched = digest.map_or(known.seen(), Digest::seen).covers(self.applied.dot);
        let would_match = read_majority && digest.is_none() && self.base.contains(known);
        (has_matched || (would_match && !self.needs_match)).then(|| {
            let record = known.merge(&self.applied.record);
            let replaced = record.siblings().iter().all(|it| it.dot != self.applied.dot);
            Applied { record, replaced, ..self.applied }
        })
    }
}
