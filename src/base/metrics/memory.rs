//! What the caches and queues of a node hold.

use super::page::{Kind, Page};
use crate::base::collections::SmallMap;

/// A cache or a queue, by its own count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryPart {
    name: &'static str,
    bytes: u64,
    limit: u64,
}

impl MemoryPart {
    pub(crate) fn new(
        name: &'static str,
        bytes: impl TryInto<u64>,
        limit: impl TryInto<u64>,
    ) -> Self {
        let (bytes, limit) = (bytes.try_into(), limit.try_into());
        Self { name, bytes: bytes.unwrap_or(u64::MAX), limit: limit.unwrap_or(u64::MAX) }
    }

    /// Parts with the same name, such as those of the workers, are added up.
    pub(crate) fn write(parts: impl IntoIterator<Item = Self>, page: &mut Page) {
        let mut sums = SmallMap::<_, (u64, u64)>::new();
        for Self { name, bytes, limit } in parts {
            let sum = sums.entry(name).or_default();
            *sum = (sum.0.saturating_add(bytes), sum.1.saturating_add(limit));
        }
        let help = "Bytes that a cache or a queue holds.";
        let family = page.family("coterie_memory_part_bytes", Kind::Gauge, help);
        for (name, (bytes, _)) in &sums {
            family.sample(&[("part", name)], *bytes);
        }
        let help = "Bytes that a cache or a queue may hold.";
        let family = page.family("coterie_memory_part_limit_bytes", Kind::Gauge, help);
        for (name, (_, limit)) in &sums {
            family.sample(&[("part", name)], *limit);
        }
    }
}
