//! Tells readers of several pages whether a group was written between them.
//!
//! A group gets a version when a page leaves items for the next, and loses it at its next write. Versions are
//! stamps, so no other term repeats one. Forgetting a version is safe: the group then counts as changed.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use super::batch::Stamps;
use crate::model::register::RegisterKey;

/// The limit for one partition. Only groups that are being paged through have a version.
const VERSIONS_MAX: usize = 256;

/// The versions, by a hash of the group's tag. A collision only makes a group seem to change more often.
#[derive(Debug, Default)]
pub struct GroupVersions(BTreeMap<u64, u64>);

impl GroupVersions {
    /// The version of the key's group, or zero.
    pub fn of(&self, key: &RegisterKey) -> u64 {
        self.0.get(&group_of(key)).copied().unwrap_or(0)
    }

    /// Gives the key's group a version, unless it has one.
    pub fn watch(&mut self, key: &RegisterKey, stamps: &mut Stamps) {
        self.0.entry(group_of(key)).or_insert_with(|| stamps.next().0);
        if self.0.len() > VERSIONS_MAX {
            let oldest = self.0.values().min().copied();
            self.0.retain(|_, version| Some(*version) != oldest);
        }
    }

    pub fn on_write(&mut self, key: &RegisterKey) {
        if !self.0.is_empty() {
            self.0.remove(&group_of(key));
        }
    }
}

fn group_of(key: &RegisterKey) -> u64 {
    xxh3_64(key.tag().unwrap_or_default())
}
