//! The hints that a node has counted on its disk.

use coterie_base::{NodeName, Wall};

/// What a node keeps for others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HintsHeld {
    /// Sorted by target; those without hints are left out.
    pub targets: Vec<TargetHints>,
    /// Whether everything was counted before the time was up.
    pub complete: bool,
}

/// What a node keeps for one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetHints {
    /// The replica.
    pub target: NodeName,
    /// How many keys have a hint.
    pub hints: u64,
    /// As they are stored.
    pub bytes: u64,
    /// How many of them do not pass their checksum.
    pub damaged: u64,
    /// The oldest write in any of them, by its stamp: hints themselves bear no time.
    pub oldest_write: Option<Wall>,
}
