//! What a history keeps of the same scenario on Valkey.

use serde::{Deserialize, Serialize};

/// The `[valkey]` section of a scenario: lines for the configuration files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ValkeySettings {
    pub server: Vec<String>,
    pub sentinel: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "result", rename_all = "snake_case")]
pub enum ValkeyRun {
    Measured { version: String, settings: ValkeySettings, tally: Tally },
    Skipped { reason: String },
}

/// How a store served its Sentinel clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    pub acknowledged: usize,
    /// Acknowledged increments and claims that are provably gone.
    pub lost: usize,
    pub unknown: usize,
    /// The longest time without an acknowledged write.
    pub outage_us: u64,
    /// The kind of each fault, and the longest such time that overlaps it.
    pub fault_outages_us: Vec<(String, u64)>,
}
