//! The empty places of all terms of a worker, and their timeouts.
//!
//! A place stays empty for one round trip, unless its coordinator has stalled or died.

use std::collections::BTreeMap;

use coterie_base::{Mono, Partition};

use crate::model::register::{PlaceId, RegisterKey};
use crate::worker::continuation::{RegisterTimer, Timer};
use crate::worker::services::Env;

/// A place that blocks a request is dropped after this many replica timeouts. That exceeds a
/// coordinator's wait for its other claims, and precedes the start deadline of the blocked request.
const BLOCKING_TIMEOUTS: u64 = 2;
/// A place that blocks nobody is dropped after this many replica timeouts.
const IDLE_TIMEOUTS: u64 = 20;

#[derive(Debug, Default)]
pub struct Places {
    /// Each one's key, and since when it is empty.
    empty: BTreeMap<(Partition, PlaceId), (RegisterKey, Mono)>,
    is_armed: bool,
}

pub struct Overdue {
    pub partition: Partition,
    pub id: PlaceId,
    /// Whether to drop it even if it blocks nobody.
    pub is_abandoned: bool,
}

impl Places {
    pub fn count(&self) -> usize {
        self.empty.len()
    }

    pub fn has_any(&self, partition: Partition) -> bool {
        self.empty.range((partition, PlaceId(0))..).next().is_some_and(|it| it.0.0 == partition)
    }

    pub fn insert(&mut self, partition: Partition, id: PlaceId, key: RegisterKey, env: &mut Env) {
        self.empty.insert((partition, id), (key, env.now.mono));
        self.arm(env);
    }

    pub fn key(&self, partition: Partition, id: PlaceId) -> Option<RegisterKey> {
        self.empty.get(&(partition, id)).map(|it| it.0.clone())
    }

    pub fn remove(&mut self, partition: Partition, id: PlaceId) {
        self.empty.remove(&(partition, id));
    }

    pub fn remove_all(&mut self, partition: Partition) {
        if self.has_any(partition) {
            self.empty.retain(|it, _| it.0 != partition);
        }
    }

    pub fn on_timer(&mut self, env: &mut Env) -> Vec<Overdue> {
        self.is_armed = false;
        self.arm(env);
        let overdue = self.empty.iter().filter_map(|(&(partition, id), &(_, since))| {
            let timeouts = env.now.mono.micros_since(since) / env.config.tuning.replica_timeout;
            let is_abandoned = timeouts >= IDLE_TIMEOUTS;
            (timeouts >= BLOCKING_TIMEOUTS).then_some(Overdue { partition, id, is_abandoned })
        });
        overdue.collect()
    }

    fn arm(&mut self, env: &mut Env) {
        if !self.is_armed && !self.empty.is_empty() {
            self.is_armed = true;
            let due = env.now.mono.after_micros(env.config.tuning.replica_timeout / 2);
            env.arm(due, Timer::Register(RegisterTimer::Places));
        }
    }
}
