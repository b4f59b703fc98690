//! The actor for *offers*: writes that a coordinator sends to distant replicas without reading first.
//!
//! An offer is *open* until the local copy covers its dot. A later dot of the same actor would supersede it unseen.
//! Offers therefore have an actor of their own, and a key has at most one open offer.

use coterie_base::{Actor, Dot, Key, Mono, Partition};
use rustc_hash::FxHashMap;

use super::env::Env;
use crate::defect::SeededDefect;
use crate::model::VersionVector;

/// Replica timeouts without offers in a partition after one has not matched, because its key may be hot.
const PAUSE_TIMEOUTS: u64 = 4;

#[derive(Debug, Default)]
pub struct OfferEpochs {
    epochs: FxHashMap<Partition, Epoch>,
    /// A pause outlasts the epoch, so that failing offers cannot add an actor with each write.
    paused_until: FxHashMap<Partition, Mono>,
    /// How many offers have had each [`OfferOutcome`].
    pub counts: [u64; 3],
}

#[derive(Debug)]
struct Epoch {
    actor: Actor,
    open: Vec<(Key, Dot)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OfferOutcome {
    Matched,
    /// Both peers have refused it.
    Refused,
    /// A peer may have stored it.
    Abandoned,
}

impl OfferEpochs {
    pub fn actor(&self, partition: Partition) -> Option<Actor> {
        self.epochs.get(&partition).map(|it| it.actor)
    }

    pub fn may_open(&self, partition: Partition, key: &Key, now: Mono) -> bool {
        let allows = |epoch: &Epoch| epoch.open.iter().all(|(open_key, _)| open_key != key);
        self.epochs.get(&partition).is_none_or(allows)
            && self.paused_until.get(&partition).is_none_or(|&until| now >= until)
    }

    /// Begins an epoch for the dot's actor if there is none.
    pub fn open(&mut self, partition: Partition, key: Key, dot: Dot) {
        let new = Epoch { actor: dot.actor, open: Vec::new() };
        self.epochs.entry(partition).or_insert(new).open.push((key, dot));
    }

    pub fn on_outcome(&mut self, partition: Partition, outcome: OfferOutcome, env: &Env) {
        self.counts[outcome as usize] += 1;
        if outcome != OfferOutcome::Matched {
            let pause = PAUSE_TIMEOUTS * env.config.tuning.replica_timeout;
            self.paused_until.insert(partition, env.now.mono.after_micros(pause));
        }
    }

    /// The local copy of a key now covers `seen`.
    pub fn on_stored(&mut self, partition: Partition, key: &Key, seen: &VersionVector) {
        if let Some(epoch) = self.epochs.get_mut(&partition) {
            epoch.open.retain(|it| it.0 != *key || !seen.covers(it.1));
        }
    }

    pub fn on_request_ended(&mut self, partition: Partition, dot: Dot, env: &Env) {
        if env.has(SeededDefect::OfferKeepsActor) {
            self.epochs.entry(partition).and_modify(|it| it.open.clear());
        } else if self.is_open(partition, dot) {
            // A peer may hold the offer while this node does not, so its actor must not write again.
            self.end(partition);
        }
    }

    /// Whether `theirs` shows a later write of the actor than `ours`, other than an open offer.
    pub(super) fn has_lost_write(
        &self,
        partition: Partition,
        ours: &VersionVector,
        theirs: &VersionVector,
    ) -> bool {
        let last = self.actor(partition).and_then(|it| Some(Dot::new(it, theirs.of(it)?)));
        last.is_some_and(|dot| !ours.covers(dot) && !self.is_open(partition, dot))
    }

    pub(super) fn end(&mut self, partition: Partition) {
        self.epochs.remove(&partition);
    }

    fn is_open(&self, partition: Partition, dot: Dot) -> bool {
        self.epochs.get(&partition).is_some_and(|epoch| epoch.open.iter().any(|it| it.1 == dot))
    }
}
