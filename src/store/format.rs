//! Raises the format of the data directory before the store records a new feature level.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use coterie_protocol::control::level_to_store;
use coterie_protocol::model::RangeScan;

use super::directory::raise_format;
use super::engine::{Change, DiskReserve, DiskSpace, Durability, Page, Space, Store, StoreError};

/// Wraps a store, so that older builds refuse its directory before it stores a new feature level.
pub struct FormatGuard {
    store: Arc<dyn Store>,
    directory: PathBuf,
}

impl FormatGuard {
    pub fn new(store: Arc<dyn Store>, directory: &Path) -> Self {
        Self { store, directory: directory.to_owned() }
    }
}

#[deny(clippy::missing_trait_methods, reason = "a wrapper must forward every method")]
impl Store for FormatGuard {
    fn commit(&self, changes: &[Change], durability: Durability) -> Result<(), StoreError> {
        // The format first: after a crash in between, an older build must not open data that it cannot read.
        if let Some(level) = level_to_store(changes) {
            raise_format(&self.directory, level)
                .map_err(|error| StoreError::Write(error.into()))?;
        }
        self.store.commit(changes, durability)
    }

    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.store.get(space, key)
    }

    fn try_get(&self, space: Space, key: &[u8]) -> Option<Result<Option<Bytes>, StoreError>> {
        self.store.try_get(space, key)
    }

    fn scan(
        &self,
        space: Space,
        prefix: &[u8],
        after: &[u8],
        bytes_max: usize,
    ) -> Result<Page, StoreError> {
        self.store.scan(space, prefix, after, bytes_max)
    }

    fn scan_range(&self, space: Space, scan: &RangeScan) -> Result<Page, StoreError> {
        self.store.scan_range(space, scan)
    }

    fn occupied(&self, space: Space, prefixes: &[Bytes]) -> Result<Vec<Bytes>, StoreError> {
        self.store.occupied(space, prefixes)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.store.sync()
    }

    fn tidy(&self) {
        self.store.tidy();
    }

    fn space(&self) -> Option<DiskSpace> {
        self.store.space()
    }

    fn reserve(&self) -> Option<DiskReserve> {
        self.store.reserve()
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use coterie_base::NodeName;

    use super::*;
    use crate::{DataDirectory, MemoryStore};

    const LEVEL_ONE_PREPARED: &[u8] = &[1, 0, 0, 0, 0, 0];

    fn put(key: &'static str, value: &[u8]) -> [Change; 1] {
        [Change { space: Space::Meta, key: key.into(), value: Some(value.to_vec().into()) }]
    }

    fn format(directory: &Path) -> String {
        std::fs::read_to_string(directory.join("FORMAT")).unwrap()
    }

    #[test]
    fn the_format_rises_with_the_feature_level_and_stays() {
        let (directory, name) = (tempfile::tempdir().unwrap(), NodeName::new("node-0").unwrap());
        let directory = directory.path();
        drop(DataDirectory::open(directory, &name).unwrap());
        let store = FormatGuard::new(Arc::new(MemoryStore::default()), directory);
        store.commit(&put("control/vote", b"anything"), Durability::Fsync).unwrap();
        assert_eq!(format(directory), "coterie data folder, format 4\n");
        store.commit(&put("control/feature", LEVEL_ONE_PREPARED), Durability::Fsync).unwrap();
        assert_eq!(format(directory), "coterie data folder, format 5\n");
        drop(DataDirectory::open(directory, &name).unwrap());
        assert_eq!(format(directory), "coterie data folder, format 5\n");
    }

    #[test]
    fn this_build_opens_the_format_that_each_level_has() {
        for (level, expected) in [(6, 10), (8, 13), (9, 14)] {
            let (directory, name) =
                (tempfile::tempdir().unwrap(), NodeName::new("node-0").unwrap());
            drop(DataDirectory::open(directory.path(), &name).unwrap());
            let store = FormatGuard::new(Arc::new(MemoryStore::default()), directory.path());
            store
                .commit(&put("control/feature", &[level, 0, 0, 0, 0, 0]), Durability::Fsync)
                .unwrap();
            drop(DataDirectory::open(directory.path(), &name).unwrap());
            assert_eq!(
                format(directory.path()),
                format!("coterie data folder, format {expected}\n")
            );
        }
    }

    #[test]
    fn the_level_is_not_stored_if_the_format_cannot_be_raised() {
        let parent = tempfile::tempdir().unwrap();
        let missing = parent.path().join("missing");
        let store = FormatGuard::new(Arc::new(MemoryStore::default()), &missing);
        let stored = store.commit(&put("control/feature", LEVEL_ONE_PREPARED), Durability::Fsync);
        assert_matches!(stored, Err(StoreError::Write(_)), "{stored:?}");
        assert_eq!(store.get(Space::Meta, b"control/feature").unwrap(), None);
    }
}
