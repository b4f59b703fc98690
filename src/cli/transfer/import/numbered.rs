//! A record on its way to the cluster, with its place in the input.

use crate::cli::transfer::record::{Place, Record};

/// The memory that a pending record takes besides its key and value.
const RECORD_OVERHEAD_BYTES: u64 = 128;

pub struct Numbered {
    pub place: Place,
    /// The key's position on the ring.
    pub hash: u64,
    pub record: Record,
}

impl Numbered {
    pub fn new(place: Place, record: Record) -> Self {
        Self { place, hash: xxhash_rust::xxh3::xxh3_64(&record.key), record }
    }

    pub fn memory(&self) -> u64 {
        self.bytes() + RECORD_OVERHEAD_BYTES
    }

    pub fn bytes(&self) -> u64 {
        (self.record.key.len() + self.record.values().map(|(it, _)| it.len()).sum::<usize>()) as u64
    }
}
