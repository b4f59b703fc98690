//! The keys whose value in the cluster is not that of the input, in bounded memory.
//!
//! An input can have a key several times, so a later record can settle an earlier difference.
//!
//! A key's *identity* is a hash of its name and key space, and a *digest* is a hash of a value. The first keys that
//! differ are *followed*: they are remembered by identity. Further ones are only counted.

use coterie_base::{ColdSort as _, SmallMap};
use rustc_hash::FxHashMap;

use crate::data::transfer::record::SourcePosition;

/// The number of keys that are followed, which is about the most that a hash table of 17 MiB holds.
const FOLLOWED_MAX: usize = 900_000;
/// The differences that are described. All are counted.
const DESCRIBED_MAX: usize = 1_000;

#[derive(Default)]
pub struct Differences {
    /// By the identity of a key, the digest of the value that the cluster had at first.
    followed: FxHashMap<u64, u64>,
    unfollowed: u64,
    described: SmallMap<u64, (SourcePosition, String)>,
}

impl Differences {
    /// Adds a key, or replaces what is known of it.
    pub fn add(
        &mut self,
        identity: u64,
        digest: u64,
        describe: &dyn Fn() -> (SourcePosition, String),
    ) {
        if self.followed.len() >= FOLLOWED_MAX && !self.followed.contains_key(&identity) {
            self.unfollowed += 1;
            return;
        }
        self.followed.entry(identity).or_insert(digest);
        if self.described.remove(&identity).is_some() || self.described.len() < DESCRIBED_MAX {
            self.described.insert(identity, describe());
        }
    }

    pub fn settle(&mut self, identity: u64) {
        if self.followed.remove(&identity).is_some() {
            self.described.remove(&identity);
        }
    }

    /// The digest of the value that the cluster had, if this key differs.
    pub fn get(&self, identity: u64) -> Option<u64> {
        self.followed.get(&identity).copied()
    }

    /// Whether [`Self::get`] knows every key that differs. If not, the count may be too high.
    pub fn is_exact(&self) -> bool {
        self.unfollowed == 0
    }

    pub fn count(&self) -> u64 {
        self.followed.len() as u64 + self.unfollowed
    }

    /// In the order of the input.
    pub fn descriptions(&self) -> Vec<String> {
        let mut described: Vec<(SourcePosition, String)> =
            self.described.values().cloned().collect();
        described.cold_sort();
        described.iter().map(|(place, what)| format!("{place}: {what}")).collect()
    }
}
