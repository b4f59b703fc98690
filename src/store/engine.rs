//! The interface of a storage engine.

use bytes::Bytes;
use coterie_protocol::model::RangeScan;
pub use coterie_protocol::step::{Change, Page, Space};

/// The longest key that an engine accepts. Keys cannot be empty.
pub const STORE_KEY_BYTES_MAX: usize = 65_535;

/// What an acknowledgement waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// The journal has been fsynced: survives power loss.
    Fsync,
    /// The journal has been handed to the kernel: survives `kill -9`, not power loss. Registers, hints and the node's
    /// own metadata are still fsynced.
    Buffered,
}

impl Durability {
    /// The value of `storage.durability`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Fsync => "fsync",
            Self::Buffered => "buffered",
        }
    }
}

/// Why a storage operation failed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The disk is too full; nothing changed; retry after space has been made.
    #[error(
        "{free} bytes are free, less than the {needed} that storage.min_free or compaction needs: writes are refused"
    )]
    Full {
        /// Free bytes on the file system.
        free: u64,
        /// `storage.min_free`, or more if compaction needs it.
        needed: u64,
    },
    /// Reading failed; nothing changed.
    #[error("reading failed")]
    Read(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// Writing or syncing failed: what is on disk is unknown, and the node must stop.
    #[error("writing failed; the state of the disk is unknown")]
    Write(#[source] Box<dyn std::error::Error + Send + Sync>),
}

/// The disk usage of a store, and the free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Free bytes on the file system, if it reports them.
    pub free: Option<u64>,
    /// Bytes of tables and blob files, without the journals.
    pub tables: u64,
}

/// The disk space of a store beyond its live data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskReserve {
    /// The bound of the temporary space of flushes and compactions, in bytes.
    pub reserved: u64,
    /// Estimated bytes of garbage that the last attempt failed to reclaim.
    pub unreclaimable: u64,
    /// Whether values are refused for lack of space.
    pub is_full: bool,
    /// The free space below which they are refused. It can exceed `storage.min_free`.
    pub min_free: u64,
    /// Bytes that are not in tables yet.
    pub unflushed: u64,
}

/// An ordered, atomic, durable set of maps.
pub trait Store: Send + Sync + 'static {
    /// The value of a key.
    ///
    /// # Errors
    /// [`StoreError::Read`].
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Like [`Store::get`], but `None` if that would wait for the disk. A store that can wait must
    /// override this.
    fn try_get(&self, space: Space, key: &[u8]) -> Option<Result<Option<Bytes>, StoreError>> {
        Some(self.get(space, key))
    }

    /// One page of the entries that start with `prefix` and sort after `after` (empty for the first page), read on a
    /// snapshot. It ends at about `bytes_max` bytes of keys and values, but has at least one entry if any exists.
    ///
    /// # Errors
    /// [`StoreError::Read`].
    fn scan(
        &self,
        space: Space,
        prefix: &[u8],
        after: &[u8],
        bytes_max: usize,
    ) -> Result<Page, StoreError>;

    /// One page of a range of keys, on a snapshot. By default, it reads all keys with the range's common
    /// prefix, so a store that can hold many must override this.
    ///
    /// # Errors
    /// [`StoreError::Read`].
    fn scan_range(&self, space: Space, scan: &RangeScan) -> Result<Page, StoreError> {
        let all = self.scan(space, &scan.prefix(), &[], usize::MAX)?.entries;
        Ok(scan.page_of(all.into_iter().filter(|(key, _)| scan.keys.contains(key))))
    }

    /// Those of `prefixes` under which there may be a key, in their order. The result can include a
    /// prefix whose keys were all removed. No prefix may be empty.
    ///
    /// # Errors
    /// [`StoreError::Read`].
    fn occupied(&self, space: Space, prefixes: &[Bytes]) -> Result<Vec<Bytes>, StoreError> {
        scan_each(self, space, prefixes)
    }

    /// Applies the changes atomically and in order.
    ///
    /// # Errors
    /// [`StoreError::Full`] if nothing was changed, [`StoreError::Write`] if that is unknown.
    fn commit(&self, changes: &[Change], durability: Durability) -> Result<(), StoreError>;

    /// Makes everything that was committed durable.
    ///
    /// # Errors
    /// [`StoreError::Write`].
    fn sync(&self) -> Result<(), StoreError>;

    /// Runs periodic maintenance. Call it about once a second, on a thread that may wait for the disk.
    fn tidy(&self) {}

    /// The disk usage, or `None` for a store in memory. Never waits for a write.
    fn space(&self) -> Option<DiskSpace> {
        None
    }

    /// The disk space needed beyond the live data, or `None` for a store in memory. Never waits.
    fn reserve(&self) -> Option<DiskReserve> {
        None
    }
}

/// [`Store::occupied`] by one scan for each prefix.
pub(super) fn scan_each(
    store: &(impl Store + ?Sized),
    space: Space,
    prefixes: &[Bytes],
) -> Result<Vec<Bytes>, StoreError> {
    let mut found = Vec::new();
    for prefix in prefixes {
        if !store.scan(space, prefix, &[], 0)?.entries.is_empty() {
            found.push(prefix.clone());
        }
    }
    Ok(found)
}

/// Asserts that an engine can store the changes. The core never produces one that fails this.
///
/// # Panics
/// If a key is empty or too long, or a change writes to `Space::Outlines`.
pub(super) fn assert_keys(changes: &[Change]) {
    for change in changes {
        assert_ne!(change.space, Space::Outlines, "outlines are only read");
        let len = change.key.len();
        assert!(
            (1..=STORE_KEY_BYTES_MAX).contains(&len),
            "a key of the store has 1 to {STORE_KEY_BYTES_MAX} bytes, this one of {:?} has {len}",
            change.space,
        );
    }
}
