//! The part of a backup that a restore covers.

use bytes::Bytes;
use coterie_base::item::item_of;
use coterie_base::{ColdSort as _, register_item};

use super::entry::{BackupEntry, KeySpace};

/// The default selects everything.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// An entry must match one of these, if there are any.
    pub patterns: Vec<Pattern>,
    pub space: Option<KeySpace>,
    /// Selects only registers.
    pub database: Option<u8>,
}

/// Matches entries by name.
#[derive(Clone, Debug)]
pub enum Pattern {
    /// As in a scan. An item's key starts with its group, so this matches the names of groups too.
    Prefix(Bytes),
    /// The items of the group and of the register group that have exactly this name.
    Group(Bytes),
}

impl Selection {
    pub fn is_everything(&self) -> bool {
        self.patterns.is_empty() && self.space.is_none() && self.database.is_none()
    }

    pub fn contains(&self, entry: &BackupEntry) -> bool {
        let database = (entry.space == KeySpace::Registers).then(|| entry.database());
        self.space.is_none_or(|space| space == entry.space)
            && (self.database.is_none() || self.database == database)
            && (self.patterns.is_empty() || self.patterns.iter().any(|it| it.matches(entry)))
    }
}

impl Selection {
    /// The parts of a register group that it selects, as ascending prefixes of sort keys that do not overlap.
    pub(super) fn sort_prefixes(&self, group: &[u8]) -> Vec<Bytes> {
        let name = register_item::encode(group, b"").unwrap_or_default();
        let part = |pattern: &Pattern| match pattern {
            Pattern::Group(it) => (it == group).then(Bytes::new),
            Pattern::Prefix(it) if name.starts_with(it) => Some(Bytes::new()),
            Pattern::Prefix(it) => it.starts_with(&name).then(|| it.slice(name.len()..)),
        };
        let mut parts: Vec<Bytes> = self.patterns.iter().filter_map(part).collect();
        parts.extend(self.patterns.is_empty().then(Bytes::new));
        parts.cold_sort();
        parts.dedup_by(|later, earlier| later.starts_with(earlier));
        parts
    }
}

impl Pattern {
    pub fn matches(&self, entry: &BackupEntry) -> bool {
        match self {
            Self::Prefix(prefix) => entry.name().starts_with(prefix),
            Self::Group(group) => {
                entry.name().starts_with(group) && group_of(entry).is_some_and(|it| it == group)
            }
        }
    }
}

fn group_of(entry: &BackupEntry) -> Option<Bytes> {
    match entry.space {
        KeySpace::Ordinary => item_of(entry.name()).map(|item| item.group),
        KeySpace::Registers => entry.register_item().map(|item| item.group),
    }
}
