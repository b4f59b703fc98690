//! A copy of a keyspace's table list.

use fjall::{AbstractTree as _, Keyspace};
use lsm_tree::Table;

/// The last level.
pub const BOTTOM: u8 = 6;
/// Rewriting a table needs two empty levels above the top one.
pub const TOP_LEVEL_MIN: u8 = 3;

/// For each level, its sorted runs from newest to oldest. Only level 0 has more than one.
pub struct Levels(Vec<Vec<Vec<Table>>>);

impl Levels {
    pub fn of(keyspace: &Keyspace) -> Self {
        let version = keyspace.tree.current_version();
        let runs =
            version.iter_levels().map(|level| level.iter().map(|run| run.to_vec()).collect());
        Self(runs.collect())
    }

    pub fn runs(&self, level: u8) -> &[Vec<Table>] {
        &self.0[usize::from(level)]
    }

    pub fn tables(&self, level: u8) -> impl Iterator<Item = &Table> {
        self.runs(level).iter().flatten()
    }

    pub fn bytes(&self, level: u8) -> u64 {
        bytes_of(self.tables(level))
    }

    pub fn is_empty(&self, level: u8) -> bool {
        self.runs(level).is_empty()
    }

    /// The first sorted level that has tables, or the bottom.
    pub fn top(&self) -> u8 {
        (1..BOTTOM).find(|level| !self.is_empty(*level)).unwrap_or(BOTTOM)
    }

    /// The runs of the levels above this one, from newest to oldest.
    pub fn runs_above(&self, level: u8) -> Vec<Vec<Table>> {
        self.0[..usize::from(level)].concat()
    }
}

pub fn bytes_of<'a>(tables: impl IntoIterator<Item = &'a Table>) -> u64 {
    tables.into_iter().map(|table| table.metadata.file_size).sum()
}
