//! What one node tells the node that was asked. It travels only between nodes.

use coterie_base::ColdSort as _;
use coterie_proto::{LargeKey, RequestDetails, SlowRequest, TopKey};

/// The rows of a list, unless the caller asks for another number.
pub const DEFAULT_ROWS: usize = 10;
/// The most rows that a caller can get of a list.
pub const ROWS_MAX: usize = 30;
/// Smaller keys and groups are never listed as large.
pub const LARGE_BYTES_MIN: u64 = 1 << 10;
/// What all nodes together send of each list, and the bounds of one node's part.
const LIST_BYTES: usize = 2 << 20;
const PART_BYTES_MIN: usize = 32 << 10;
const PART_BYTES_MAX: usize = 256 << 10;

/// Each list has its most important entries first.
#[derive(Clone, PartialEq, prost::Message)]
pub struct NodeTop {
    /// Of the requests that name a key.
    #[prost(double, tag = "1")]
    pub requests_per_second: f64,
    #[prost(message, repeated, tag = "2")]
    pub sampled: Vec<Sampled>,
    #[prost(message, repeated, tag = "3")]
    pub largest: Vec<LargeKey>,
    /// Whether it has measured the size of every key that may belong in `largest`.
    #[prost(bool, tag = "4")]
    pub is_measured: bool,
    #[prost(message, repeated, tag = "5")]
    pub slow: Vec<Slow>,
    /// The slow requests that it ran for other nodes. They have only an age and `waited_for`.
    #[prost(message, repeated, tag = "6")]
    pub served: Vec<Slow>,
    #[prost(uint64, tag = "7")]
    pub slow_threshold_micros: u64,
    /// Of the requests that name no key, such as scans and pings.
    #[prost(double, tag = "8")]
    pub keyless_per_second: f64,
}

/// The estimated traffic of one key.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Sampled {
    #[prost(message, required, tag = "1")]
    pub(crate) key: TopKey,
    #[prost(double, tag = "2")]
    pub(crate) reads_per_second: f64,
    #[prost(double, tag = "3")]
    pub(crate) writes_per_second: f64,
    /// The number of requests behind the estimate.
    #[prost(uint32, tag = "4")]
    pub(crate) samples: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Slow {
    #[prost(message, required, tag = "1")]
    pub request: SlowRequest,
    /// The call that forwarded it, by which both ends know it.
    #[prost(fixed64, optional, tag = "2")]
    pub call: Option<u64>,
    #[prost(message, optional, tag = "3")]
    pub details: Option<RequestDetails>,
}

impl NodeTop {
    /// Cuts the lists to one node's part in a cluster of this size.
    #[must_use]
    pub fn cut(mut self, nodes: usize) -> Self {
        let bytes_max = (LIST_BYTES / nodes.max(1)).clamp(PART_BYTES_MIN, PART_BYTES_MAX);
        cut(&mut self.sampled, bytes_max);
        cut(&mut self.largest, bytes_max);
        cut(&mut self.slow, bytes_max);
        self
    }
}

impl Sampled {
    pub(super) fn rate(&self) -> f64 {
        self.reads_per_second + self.writes_per_second
    }

    /// Adds up the entries of each key, and puts the busiest first.
    pub(super) fn sum(all: impl Iterator<Item = Self>) -> Vec<Self> {
        // Ties come in a random order, so that a cut favours no key.
        let mut sums = std::collections::HashMap::new();
        for one in all {
            let sum = sums.entry(one.key.id()).or_insert(Self { key: one.key, ..Self::default() });
            sum.reads_per_second += one.reads_per_second;
            sum.writes_per_second += one.writes_per_second;
            sum.samples = one.samples.saturating_add(sum.samples);
        }
        let mut sums: Vec<Self> = sums.into_values().collect();
        sums.cold_sort_by(|a, b| b.rate().total_cmp(&a.rate()));
        sums
    }
}

fn cut(list: &mut Vec<impl prost::Message>, bytes_max: usize) {
    let mut bytes = 0;
    list.retain(|entry| {
        bytes += entry.encoded_len();
        bytes <= bytes_max
    });
}
