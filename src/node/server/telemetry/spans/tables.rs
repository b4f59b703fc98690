//! Bounded tables for the spans that are open, and for what later spans need to know.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::hash::Hash;

use coterie_base::{Mono, NodeId, TraceContext};

use crate::telemetry::OpenSpan;

/// Entries in one table. At the default ratio, that covers far more requests than are under way.
pub(super) const ENTRIES_MAX: usize = 4096;

/// The span of a call that has not been answered.
pub(super) struct CallSpan {
    pub span: OpenSpan,
    pub peer: NodeId,
    pub deadline: Mono,
    /// The span that the work on the answer belongs to.
    pub within: Option<TraceContext>,
}

/// Open calls. `deadlines` has exactly one entry for each.
pub(super) struct Calls<K> {
    open: HashMap<K, CallSpan>,
    deadlines: BTreeSet<(Mono, K)>,
}

/// A map that forgets its oldest entry when it is full.
pub(super) struct Recent<K, V> {
    values: HashMap<K, V>,
    /// Oldest first. It still lists keys that were removed.
    order: VecDeque<K>,
}

impl CallSpan {
    pub(super) fn fail(mut self, kind: &'static str, why: String) {
        self.span.tell("error.type", kind);
        self.span.fail(why);
    }
}

impl<K: Hash + Ord + Copy> Calls<K> {
    pub(super) fn open(&mut self, key: K, call: CallSpan) {
        self.close(key);
        if self.open.len() >= ENTRIES_MAX
            && let Some(evicted) = self.pop_due(Mono(u64::MAX))
        {
            evicted.fail("evicted", "too many traced calls are unanswered".to_owned());
        }
        self.deadlines.insert((call.deadline, key));
        self.open.insert(key, call);
    }

    pub(super) fn close(&mut self, key: K) -> Option<CallSpan> {
        if self.open.is_empty() {
            return None;
        }
        let call = self.open.remove(&key)?;
        self.deadlines.remove(&(call.deadline, key));
        Some(call)
    }

    pub(super) fn close_all_of(&mut self, peer: NodeId) -> Vec<CallSpan> {
        let of_peer = self.open.iter().filter(|(_, call)| call.peer == peer);
        let keys: Vec<K> = of_peer.map(|(key, _)| *key).collect();
        keys.into_iter().filter_map(|key| self.close(key)).collect()
    }

    pub(super) fn next_deadline(&self) -> Option<Mono> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    pub(super) fn pop_due(&mut self, now: Mono) -> Option<CallSpan> {
        let &(_, key) = self.deadlines.first().filter(|(deadline, _)| *deadline <= now)?;
        self.close(key)
    }
}

impl<K> Default for Calls<K> {
    fn default() -> Self {
        Self { open: HashMap::new(), deadlines: BTreeSet::new() }
    }
}

impl<K: Hash + Eq + Copy, V: Copy> Recent<K, V> {
    pub(super) fn insert(&mut self, key: K, value: V) {
        if self.values.insert(key, value).is_none() {
            self.order.push_back(key);
        }
        if self.order.len() > ENTRIES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.values.remove(&oldest);
        }
    }

    pub(super) fn get(&self, key: K) -> Option<V> {
        self.values.get(&key).copied()
    }

    pub(super) fn remove(&mut self, key: K) {
        self.values.remove(&key);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }
}

impl<K, V> Default for Recent<K, V> {
    fn default() -> Self {
        Self { values: HashMap::new(), order: VecDeque::new() }
    }
}
