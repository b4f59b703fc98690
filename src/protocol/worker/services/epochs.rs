//! Actor epochs: the actor under which this node writes each partition.
//!
//! A new dot covers all earlier dots of its actor, so a merge drops any of them that the new record lacks. Hence the
//! invariant: *within an epoch, the node stores everything that the epoch's actor wrote to a key, or whatever
//! superseded it.* An epoch ends whenever that may no longer hold:
//!
//! - the process restarts, or a commit is refused;
//! - a record is corrupt, or the partition is lost or quarantined;
//! - tombstone GC removes a record that the actor wrote;
//! - a peer knows a later write of the actor than this node stores;
//! - the node gains or loses the partition.

use coterie_base::{Actor, Dot, Key, Partition};
use rustc_hash::FxHashMap;

use super::env::Env;
use super::offer_epochs::OfferEpochs;
use crate::defect::SeededDefect;
use crate::model::VersionVector;
use crate::worker::interface::WorkerEvent;

/// Keys whose last fallback write is remembered. At the limit, all are forgotten.
const FALLBACK_KEYS_MAX: usize = 4096;

/// The actors that this node writes under.
#[derive(Debug, Default)]
pub struct ActorEpochs {
    /// Each of these lies within an epoch of `actors`, and ends with it.
    pub offers: OfferEpochs,
    actors: FxHashMap<Partition, Actor>,
    /// Epochs begun by this process. It makes each actor unique.
    begun: u64,
    /// The last write of each key that this node coordinated without being one of its replicas.
    fallback_writes: FxHashMap<Key, Dot>,
}

impl ActorEpochs {
    /// The actor of the partition's current epoch, if one has begun.
    pub fn actor(&self, partition: Partition) -> Option<Actor> {
        self.actors.get(&partition).copied()
    }

    /// The partitions that have a current epoch, in no particular order.
    pub fn partitions(&self) -> impl Iterator<Item = Partition> {
        self.actors.keys().copied()
    }

    /// The actor for a write to the partition. Begins an epoch if there is none.
    pub fn actor_for_write(&mut self, partition: Partition, env: &Env) -> Actor {
        *self.actors.entry(partition).or_insert_with(|| {
            self.begun += 1;
            let reuse = env.has(SeededDefect::KeepActorAfterRestart);
            let process = if reuse {
                env.view().map_or(0, |view| view.me.0)
            } else {
                u128::from(env.config.boot.0)
            };
            // The boot is random and `begun` only grows, so an ended epoch's actor is never used again.
            let mut name = process.to_le_bytes().to_vec();
            name.extend(partition.0.to_le_bytes());
            if !reuse {
                name.extend(self.begun.to_le_bytes());
            }
            Actor(xxhash_rust::xxh3::xxh3_64(&name))
        })
    }

    /// The actor for an offer.
    pub fn actor_for_offer(&mut self, partition: Partition, env: &mut Env) -> Actor {
        let first = self.actor_for_write(partition, env);
        if env.has(SeededDefect::OfferSharesActor) {
            return first;
        }
        self.offers.actor(partition).unwrap_or_else(|| Actor(env.random()))
    }

    /// Ends the partition's epoch, so that the next write uses a new actor.
    pub fn end(&mut self, partition: Partition, why: &'static str, env: &mut Env) {
        self.offers.end(partition);
        if self.actors.remove(&partition).is_some() {
            env.event(WorkerEvent::ActorEpochEnded(partition, why));
        }
    }

    /// Ends the epoch if `theirs` shows a later write of its actor than `ours`: this node has lost
    /// something that it wrote.
    pub fn check_own_actor(
        &mut self,
        partition: Partition,
        ours: &VersionVector,
        theirs: &VersionVector,
        env: &mut Env,
    ) {
        // This check would mask the seeded defects that keep an actor for too long.
        let disabled = env.has(SeededDefect::KeepActorAfterRestart)
            || env.has(SeededDefect::KeepActorAfterRefusal)
            || env.has(SeededDefect::KeepActorAfterLoss);
        let is_ahead = |actor| theirs.of(actor) > ours.of(actor);
        let has_lost_offer = self.offers.has_lost_write(partition, ours, theirs);
        if !disabled && (has_lost_offer || self.actor(partition).is_some_and(is_ahead)) {
            self.end(partition, "a peer knows more of this actor than is held here", env);
        }
    }

    /// The actor for a write to a key of which this node is not a replica.
    ///
    /// The previous actor is reused if `seen` covers its last write, and therefore all its writes.
    /// Otherwise the key's version vector would grow by one actor per write for as long as all its
    /// replicas are unreachable.
    pub fn actor_for_fallback_write(
        &self,
        key: &Key,
        seen: &VersionVector,
        env: &mut Env,
    ) -> Actor {
        let last = self.fallback_writes.get(key).filter(|last| seen.covers(**last));
        last.map_or_else(|| Actor(env.random()), |last| last.actor)
    }

    /// Remembers a write to a key of which this node is not a replica.
    pub fn note_fallback_write(&mut self, key: &Key, dot: Dot) {
        if self.fallback_writes.len() >= FALLBACK_KEYS_MAX {
            // Forgetting is safe: the next write of each key takes a new actor.
            self.fallback_writes.clear();
        }
        self.fallback_writes.insert(key.clone(), dot);
    }
}

#[cfg(test)]
mod tests {
    use coterie_base::Stamp;

    use super::*;
    use crate::worker::services::Context;

    fn covering(dot: Dot) -> VersionVector {
        let mut seen = VersionVector::default();
        seen.add(dot);
        seen
    }

    #[test]
    fn the_actor_changes_only_when_a_peer_knows_more_of_it() {
        let Context { mut env, mut epochs, .. } = Context::for_test(3);
        let partition = Partition(1);
        let actor = epochs.actor_for_write(partition, &env);
        let [old, new] = [1, 2].map(|stamp| covering(Dot::new(actor, Stamp(stamp))));
        epochs.check_own_actor(partition, &new, &old, &mut env);
        assert_eq!(epochs.actor_for_write(partition, &env), actor);
        epochs.check_own_actor(partition, &old, &new, &mut env);
        assert_ne!(epochs.actor_for_write(partition, &env), actor);
    }

    #[test]
    fn a_fallback_reuses_its_actor_only_over_its_last_write() {
        let Context { mut env, mut epochs, .. } = Context::for_test(3);
        let (key, dot) = (Key::new("k").unwrap(), Dot::new(Actor(7), Stamp(2)));
        epochs.note_fallback_write(&key, dot);
        assert_eq!(epochs.actor_for_fallback_write(&key, &covering(dot), &mut env), dot.actor);
        let older = covering(Dot::new(dot.actor, Stamp(1)));
        assert_ne!(epochs.actor_for_fallback_write(&key, &older, &mut env), dot.actor);
    }
}
