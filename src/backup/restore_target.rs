//! The target and the result of a restore, for both key spaces.

use std::time::Duration;

use crate::client::{Client, Error, ErrorKind};
use crate::health::now_ms;
use crate::types::ClusterId;

/// The API takes a TTL, so a slow write moves the expiry. A write slower than this is repeated once.
pub(super) const EXPIRY_DELAY_MAX: Duration = Duration::from_secs(1);

/// The cluster to restore into, and how.
#[derive(Debug)]
pub struct Restore {
    pub client: Client,
    pub cluster: ClusterId,
    /// How far the cluster's clock is ahead of the local one.
    pub clock_offset_ms: i64,
    /// How long to retry without progress.
    pub patience: Duration,
    /// Whether to continue after a key that exceeds the cluster's limits.
    pub skip_oversized: bool,
}

/// What a restore has done.
#[derive(Debug, Default)]
pub struct Restored {
    /// Entries that were handled in any way.
    pub processed: u64,
    pub keys: u64,
    pub values: u64,
    pub expired_values: u64,
    pub registers: u64,
    pub expired_registers: u64,
    /// Includes registers.
    pub oversized_keys: u64,
    /// The labels of the first oversized keys, and why each was refused.
    pub oversized: Vec<(String, Error)>,
}

impl Restore {
    pub(super) fn now_ms(&self) -> u64 {
        now_ms().saturating_add_signed(self.clock_offset_ms)
    }
}

/// Whether a node refused a write for its size. Everything else about a restored write is valid.
pub(super) fn is_oversized(error: &Error) -> bool {
    (error.kind() == ErrorKind::Invalid && !error.node().is_empty())
        || ["TOO_MANY_SIBLINGS", "RECORD_TOO_LARGE"].contains(&error.reason())
}
