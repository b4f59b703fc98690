//! The number and size of the hints that are stored or queued for commit, by target.

use coterie_base::{NodeName, SmallMap, SmallSet};

/// A number of hints and their total size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub count: u64,
    pub bytes: u64,
}

/// Accounts for hints by target.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    usage: SmallMap<NodeName, Usage>,
    /// Targets whose count may be wrong, because a commit was refused or a hint was corrupt.
    uncertain: SmallSet<NodeName>,
}

impl Ledger {
    pub fn total(&self) -> Usage {
        self.usage.values().fold(Usage::default(), |sum, usage| Usage {
            count: sum.count + usage.count,
            bytes: sum.bytes + usage.bytes,
        })
    }

    pub fn by_target(&self) -> impl Iterator<Item = (&NodeName, &Usage)> {
        self.usage.iter()
    }

    /// Whether hints may be stored for `target`.
    pub fn has_hints(&self, target: &NodeName) -> bool {
        self.uncertain.contains(target) || self.usage.get(target).is_some_and(|it| it.count > 0)
    }

    /// Every target for which hints may be stored.
    pub fn targets(&self) -> SmallSet<NodeName> {
        self.usage.keys().chain(&self.uncertain).cloned().collect()
    }

    /// Records that a hint changed from `before` bytes to `after`. `None` means no hint.
    pub fn record(&mut self, target: &NodeName, before: Option<u64>, after: Option<u64>) {
        let usage = self.usage.entry(target.clone()).or_default();
        usage.count =
            (usage.count + u64::from(after.is_some())).saturating_sub(u64::from(before.is_some()));
        usage.bytes = (usage.bytes + after.unwrap_or(0)).saturating_sub(before.unwrap_or(0));
    }

    pub fn mark_uncertain(&mut self, target: &NodeName) {
        self.uncertain.insert(target.clone());
    }

    /// Forgets a target for which the store is known to hold no hints.
    pub fn remove(&mut self, target: &NodeName) {
        self.usage.remove(target);
        self.uncertain.remove(target);
    }

    pub fn reset_counts(&mut self) {
        self.usage.clear();
    }
}
