//! How messages name a placement version.

use std::fmt;

/// A placement version as requests and trackers name it: never a bare number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct PlacementTag {
    /// Counts up from 1; 0 before the bootstrap.
    pub number: u32,
    /// The hash of the whole version.
    pub hash: u64,
}

impl PlacementTag {
    /// Whether a node whose newest version is this one does not know `other`: a later version, or a rival.
    #[must_use]
    pub fn lacks(self, other: Self) -> bool {
        self.number < other.number || (self.number == other.number && self != other)
    }
}

/// As people are told of it: `number:hash`.
impl fmt::Display for PlacementTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{:016x}", self.number, self.hash)
    }
}
