//! The replica's side of offers. An offer is both a read and a write, and must pass the checks of both.
//!
//! A refusal must be final, because the coordinator then builds another record. GC or a refused commit can shrink the
//! local copy until the offer matches. So a refusal waits until the copy is durable, and duplicates are ignored.
//!
//! The coordinator has applied its write to its own copy, whose digest is the *base*. The offer *matches* if the base
//! contains this replica's copy, and is then stored. It is *refused*, with a digest, if this copy has more. It is
//! *declined* if this copy cannot count as a read.

use std::mem;

use coterie_base::{NodeId, Partition};
use rustc_hash::FxHashSet;

use crate::defect::SeededDefect;
use crate::model::{Digest, Record};
use crate::wire::{CallId, OfferAnswer, PeerMessage};
use crate::worker::continuation::{Incoming, PeerWaiter, ReplicaOffer, Waiter};
use crate::worker::services::{Context, Sender};

/// The calls in one generation of [`RecentOffers`].
const GENERATION: usize = 1024;

/// The calls of the latest offers, in two generations.
#[derive(Debug, Default)]
pub struct RecentOffers([FxHashSet<(NodeId, CallId)>; 2]);

impl RecentOffers {
    /// Returns false for a duplicate.
    pub fn insert(&mut self, from: NodeId, call: CallId) -> bool {
        let [new, old] = &mut self.0;
        if new.len() >= GENERATION {
            *old = mem::take(new);
        }
        !old.contains(&(from, call)) && new.insert((from, call))
    }
}

/// Compares an offer with the local copy, and returns what to merge into that.
pub fn on_loaded(
    offer: ReplicaOffer,
    partition: Partition,
    held: &Record,
    cx: &mut Context,
) -> Option<(Incoming, Waiter)> {
    let ReplicaOffer { sender, write, record, base, round } = offer;
    let (call, round) = (write.call, round.min(cx.gc.own_round(partition)));
    // Storing the record decides the offer, so the coordinator cannot discount this copy afterwards. The replica
    // therefore applies the rules of a quorum read itself: it must be confirmed and complete, have the sender's
    // placement version as its only one, and not be behind the offer's GC round.
    let counts = cx.env.conditions.confirmed
        && cx
            .env
            .view()
            .is_some_and(|it| it.live().len() == 1 && it.newest().tag() == sender.placement)
        && round >= write.round
        && !cx.is_rebuilding(partition, &write.key)
        && cx.accepts(partition, &write.key, false, write.round);
    // The offered write is later than all that its base had seen, so it is the last sibling.
    let Some(dot) = record.siblings().last().map(|it| it.dot).filter(|_| counts) else {
        answer(sender, partition, call, OfferAnswer::Declined, cx);
        return None;
    };
    let has = |defect| cx.env.has(defect);
    // A match means that reading this copy first would have given the same record, or that the offer is stored already.
    let is_match = (base.contains(held)
        && (!has(SeededDefect::OfferNeedsEqualCopy) || base.is_within(held)))
        || held.siblings().iter().any(|it| it.dot == dot)
        || (has(SeededDefect::CoveredOfferMatches) && held.seen().covers(dot));
    if !is_match {
        let refusal = OfferAnswer::Refused(Digest::of(held).seal(partition, &write.key), round);
        let reply = Box::new((sender, PeerMessage::OfferReply { call, answer: refusal }));
        // Merging an empty record changes nothing, but holds the refusal until the copy is durable.
        return Some((Record::default().into(), Waiter::Refusal(reply)));
    }
    answer(sender, partition, call, OfferAnswer::Matched, cx);
    let peer = PeerWaiter {
        to: sender.from,
        call,
        trace: sender.trace,
        hash: write.record.hash(),
        from_hint: false,
    };
    let incoming =
        Incoming { record: record.into(), sealed: Some(write.record), round: write.round };
    Some((incoming, Waiter::Peer(peer)))
}

pub fn answer(
    to: Sender,
    partition: Partition,
    call: CallId,
    verdict: OfferAnswer,
    cx: &mut Context,
) {
    cx.env.send(to.from, partition, to.trace, PeerMessage::OfferReply { call, answer: verdict });
}
