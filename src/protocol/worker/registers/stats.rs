//! What a worker reports about registers.

/// Counters since the start, and current gauges.
#[derive(Clone, Copy, Debug, Default)]
pub struct RegisterStats {
    pub takeovers: u64,
    pub batches: u64,
    pub unknown_outcomes: u64,
    /// Partitions of which this node is the proposer.
    pub proposing: u64,
    pub watches: u64,
    /// Reads that arrived with the votes of a quorum.
    pub confirmed_reads: u64,
    /// Partitions that are settled in this node's term.
    pub settled: u64,
    pub snapshots: u64,
    /// The size of the states that open snapshots keep.
    pub snapshot_bytes: u64,
    pub snapshots_evicted: u64,
}

impl std::ops::Add for RegisterStats {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            takeovers: self.takeovers + other.takeovers,
            batches: self.batches + other.batches,
            unknown_outcomes: self.unknown_outcomes + other.unknown_outcomes,
            proposing: self.proposing + other.proposing,
            watches: self.watches + other.watches,
            confirmed_reads: self.confirmed_reads + other.confirmed_reads,
            settled: self.settled + other.settled,
            snapshots: self.snapshots + other.snapshots,
            snapshot_bytes: self.snapshot_bytes + other.snapshot_bytes,
            snapshots_evicted: self.snapshots_evicted + other.snapshots_evicted,
        }
    }
}
