//! Divides the disk space that flushes and compactions need beyond the stored data.
//!
//! A compaction keeps its input until its output is complete. The size of a compaction follows from
//! the size of a table, so tables get smaller as the disk fills up:
//!
//! ```text
//!  reserve = 32 tables or more:  ├─ level 0: 12 ─┼─ first sorted level: 12 ─┼─ flushes, deletes: 8 ─┤
//! ```

const MIB: u64 = 1 << 20;
/// The reserve holds at least this many tables.
const TABLES: u64 = 32;
const TABLE_BYTES_MIN: u64 = MIB;
/// The journal's fsyncs wait behind the fsync of a table, so this is half of the engine's default.
const TABLE_BYTES_MAX: u64 = 32 * MIB;
/// Twice what the largest tables need. The rest lets level 0 absorb a burst of writes.
const RESERVE_MAX: u64 = 2 * TABLES * TABLE_BYTES_MAX;

/// The size of the stored data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Tables and blob files.
    pub tables: u64,
    /// The tables that point to separated values. Each step that reclaims some of those rewrites all of them.
    pub value_index: u64,
    /// Memtables, which a flush turns into at most as many bytes of tables.
    pub unflushed: u64,
}

impl Usage {
    /// The free space below which values are refused. It grows with the data, so that a large store
    /// does not end up with thousands of small tables.
    pub fn min_free(self, configured: u64) -> u64 {
        let data = self.tables + self.unflushed;
        // Compaction needs 32 of the smallest tables, or twice the data if that is less. A larger store needs a
        // sixteenth of its data, up to 32 of the largest tables. Reclaiming separated values also rewrites their index
        // twice.
        let smallest_tables = (2 * data).min(TABLES * TABLE_BYTES_MIN);
        let needed = smallest_tables.max((data / 16).min(TABLES * TABLE_BYTES_MAX));
        configured.max(needed + 2 * self.value_index)
    }

    /// The space that deletes leave, so that the garbage they make can be reclaimed.
    pub fn reclaim_bytes(self) -> u64 {
        self.unflushed + (self.tables / 16).min(2 * TABLE_BYTES_MAX) + 2 * self.value_index
    }
}

/// The bound of the temporary space of flushes and compactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reserve(u64);

impl Reserve {
    /// A quarter of the `available` space, but at least `min_free` while that much is left.
    pub fn new(available: u64, min_free: u64) -> Self {
        let bytes = (available / 4).max(min_free).min(available);
        Self(bytes.clamp(TABLES * TABLE_BYTES_MIN, RESERVE_MAX) / MIB * MIB)
    }

    pub fn bytes(self) -> u64 {
        self.0
    }

    /// The most that a memtable may hold. With much free space, the memory budget is the lower limit.
    pub fn memtable_bytes(self) -> u64 {
        self.0 / TABLES
    }

    /// The size of a table that compaction writes.
    pub fn table_bytes(self) -> u64 {
        self.memtable_bytes().min(TABLE_BYTES_MAX)
    }

    /// The largest merge that the layout calls for.
    pub fn merge_bytes(self) -> u64 {
        self.0 / 4 * 3
    }

    /// The tables in level 0 at which commits wait: half of the largest merge.
    pub fn level_0_tables_max(self) -> u64 {
        self.merge_bytes() / 2 / self.table_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_shrink_with_the_available_space() {
        let layout = |available: u64| {
            let reserve = Reserve::new(available * MIB, 256 * MIB);
            (reserve.bytes() / MIB, reserve.table_bytes() / MIB, reserve.level_0_tables_max())
        };
        assert_eq!(
            [100_000, 4_096, 2_048].map(layout),
            [(2048, 32, 24), (1024, 32, 12), (512, 16, 12)]
        );
        assert_eq!(
            [1_024, 256, 128, 0].map(layout),
            [(256, 8, 12), (256, 8, 12), (128, 4, 12), (32, 1, 12)]
        );
    }

    #[test]
    fn the_minimum_is_the_setting_until_the_data_needs_more() {
        let min_free = |tables: u64, configured: u64| {
            Usage { tables: tables * MIB, ..Usage::default() }.min_free(configured * MIB) / MIB
        };
        assert_eq!(
            [0, 4_096, 8_192, 1 << 20].map(|data| min_free(data, 256)),
            [256, 256, 512, 1024]
        );
        assert_eq!([0, 4, 100].map(|data| min_free(data, 0)), [0, 8, 32]);
    }
}
