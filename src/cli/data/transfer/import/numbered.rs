//! A record on its way to the cluster, with its place in the input.

use coterie_protocol::model::register::RegisterKey;
use xxhash_rust::xxh3::xxh3_64;

use crate::data::transfer::record::{Record, SourcePosition};

/// The memory that a pending record takes besides its key and value.
const RECORD_OVERHEAD_BYTES: u64 = 128;
/// The bits of a hash that tell the registers of one tag apart.
const TAG_SHIFT: u32 = 40;

pub struct Numbered {
    pub place: SourcePosition,
    /// The key's position on the ring. Registers with one hash tag (the text in braces in their names) are adjacent
    /// instead, so that one transaction can create them.
    pub hash: u64,
    pub record: Record,
}

impl Numbered {
    pub fn new(place: SourcePosition, record: Record) -> Self {
        let hash = xxh3_64(&record.key);
        let hash =
            tag(&record).map_or(hash, |tag| xxh3_64(tag) << TAG_SHIFT | hash >> (64 - TAG_SHIFT));
        Self { place, hash, record }
    }

    /// The hash tag of a register.
    pub fn tag(&self) -> Option<&[u8]> {
        tag(&self.record)
    }

    pub fn memory(&self) -> u64 {
        self.bytes() + RECORD_OVERHEAD_BYTES
    }

    pub fn bytes(&self) -> u64 {
        (self.record.key.len() + self.record.values().map(|(it, _)| it.len()).sum::<usize>()) as u64
    }
}

fn tag(record: &Record) -> Option<&[u8]> {
    record.register.and_then(|_| RegisterKey::tag_of(&record.key))
}
