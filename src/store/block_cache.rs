//! The block cache of the store's own reads. It grows until it holds all filters and indexes.
//!
//! Every read that misses the record cache needs those, so they get memory before records do: the workers shrink their
//! record caches by what this one has gained. The engine's cache cannot be resized, so a larger, empty one replaces it.

use std::sync::Arc;

use lsm_tree::{Cache, Table};

/// The size to start with, and the most to grow by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CacheSize {
    pub initial: u64,
    pub growth_max: u64,
}

pub(super) struct BlockCache {
    size: CacheSize,
    cache: Arc<Cache>,
}

impl CacheSize {
    /// The next capacity, if `capacity` is too small for filters and indexes of `needed` bytes.
    ///
    /// They should fit the four fifths that the cache keeps for blocks in frequent use. It grows by a quarter more,
    /// because each step empties it. It does not shrink until a restart.
    fn after(self, capacity: u64, needed: u64) -> Option<u64> {
        let (least, most) = (needed / 4 * 5, self.initial.saturating_add(self.growth_max));
        (capacity < least.min(most)).then(|| (least / 4 * 5).min(most))
    }
}

impl BlockCache {
    pub fn new(size: CacheSize) -> Self {
        Self { size, cache: Arc::new(Cache::with_capacity_bytes(size.initial)) }
    }

    pub fn current(&self) -> &Arc<Cache> {
        &self.cache
    }

    /// How much it has grown.
    pub fn growth(&self) -> u64 {
        self.cache.capacity() - self.size.initial
    }

    /// Makes room for filters and indexes of so many bytes.
    pub fn fit(&mut self, needed: u64) {
        if let Some(capacity) = self.size.after(self.cache.capacity(), needed) {
            self.cache = Arc::new(Cache::with_capacity_bytes(capacity));
        }
    }
}

/// What a table's filter and index take in the cache.
pub(super) fn index_bytes(table: &Table) -> u64 {
    let regions = &table.regions;
    let filter = regions.filter.filter(|_| table.pinned_filter_block.is_none());
    let parts = [Some(regions.tli), regions.index, regions.filter_tli, filter];
    parts.into_iter().flatten().map(|part| u64::from(part.size())).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_grows_in_steps_of_a_quarter_up_to_its_limit() {
        let size = CacheSize { initial: 1_000, growth_max: 1_000 };
        let steps = [(1_000, 0), (1_000, 800), (1_000, 880), (1_375, 1_100), (1_375, 9_000)];
        let grown = steps.map(|(capacity, needed)| size.after(capacity, needed));
        assert_eq!(grown, [None, None, Some(1_375), None, Some(2_000)]);
        assert_eq!(size.after(2_000, 9_000), None);
    }
}
