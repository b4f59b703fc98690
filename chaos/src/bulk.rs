//! The clients that write, read and delete the large values that fill volumes.
//!
//! Bulk keys belong to the `sequence` workload, so C9 checks their final state.

use std::sync::Arc;

use rand::rngs::ChaCha8Rng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinSet;

use crate::caller::{Called, Caller, Nodes, Subject};
use crate::history::Recorder;
use crate::registers::CLIENTS_MAX;
use crate::scenario::WorkloadKind;
use crate::stock::Change;

/// The start of every bulk key.
pub const PREFIX: &str = "sequence/bulk/";
/// Requests in flight.
const CLIENTS: usize = 32;

/// The bulk clients. They work in rounds of concurrent requests.
pub struct Bulk {
    callers: Vec<Caller>,
    random: ChaCha8Rng,
    next_key: u64,
    /// Keys whose write was acknowledged, and that no delete has touched.
    live: Vec<String>,
    /// Acknowledged deletes.
    deleted: usize,
}

impl Bulk {
    /// Nothing is written yet.
    pub fn new(nodes: &Arc<Nodes>, recorder: &Arc<Recorder>, seed: u64) -> Self {
        // F1 expects an answer from every node, so every node must be asked.
        let caller =
            |number| Caller::new(nodes.clone(), recorder.clone(), number).strictly_in_turn();
        let callers = (CLIENTS_MAX..).take(CLIENTS).map(caller).collect();
        let random = ChaCha8Rng::seed_from_u64(seed);
        Self { callers, random, next_key: 0, live: Vec::new(), deleted: 0 }
    }

    /// How many keys are known to hold a value.
    pub fn live(&self) -> usize {
        self.live.len()
    }

    /// How many deletes were acknowledged.
    pub fn deleted(&self) -> usize {
        self.deleted
    }

    /// Writes one round of new keys. Returns how many were acknowledged.
    pub async fn write(&mut self) -> usize {
        let numbers = (self.next_key..).take(CLIENTS);
        self.next_key += CLIENTS as u64;
        let writes = numbers.map(|at| (format!("{PREFIX}{at}"), Some(format!("bulk-{at}"))));
        let written = self.change(writes.collect()).await;
        self.live.extend_from_slice(&written);
        written.len()
    }

    /// Deletes one round of at most `count` random live keys. Returns how many were acknowledged.
    pub async fn delete(&mut self, count: usize) -> usize {
        let mut deletes = Vec::new();
        for _ in 0..count.min(CLIENTS).min(self.live.len()) {
            let at = self.random.random_range(0..self.live.len());
            deletes.push((self.live.swap_remove(at), None));
        }
        let deleted = self.change(deletes).await.len();
        self.deleted += deleted;
        deleted
    }

    /// Reads one round of at most `count` random live keys.
    pub async fn read(&mut self, count: usize) {
        let keys: Vec<String> = self.live.sample(&mut self.random, count).cloned().collect();
        let mut reads = JoinSet::new();
        for (mut caller, key) in self.callers.iter().cloned().zip(keys) {
            reads.spawn(async move { drop(caller.read(&subject(&key)).await) });
        }
        reads.join_all().await;
    }

    /// Sets or deletes keys, through one node after the other. Returns the acknowledged ones.
    async fn change(&mut self, changes: Vec<(String, Option<String>)>) -> Vec<String> {
        let mut writes = JoinSet::new();
        for (mut caller, (key, value)) in self.callers.iter().cloned().zip(changes) {
            let request_id = self.random.random();
            let change = Change { value, request_id, is_bulk: true, ..Change::default() };
            writes.spawn(async move {
                let outcome = caller.write(&subject(&key), &change).await;
                matches!(outcome, Called::Ok(_)).then_some(key)
            });
        }
        writes.join_all().await.into_iter().flatten().collect()
    }
}

fn subject(key: &str) -> Subject<'_> {
    Subject { workload: WorkloadKind::Sequence, key }
}
