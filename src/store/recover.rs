//! Makes a working engine from what is readable in a quarantined one, which stays as it is.
//!
//! The new engine is built beside the current one, and takes its place once it is durable. If the
//! tables of the records are intact, it shares them and the separated values through hard links, so a
//! damaged journal can be recovered on a volume that is mostly full. Otherwise the readable records are copied.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use coterie_base::CommitNumber;
use coterie_protocol::control::META_PREFIX;

use super::directory::sync_directory_of;
use super::engine::{Change, Durability, Space, Store as _, StoreError};
use super::fjall::{FjallStore, Resources, StoreOptions};
use super::flush_note::FLUSH_NOTE_KEY;
use super::layout::index;
use super::manifest;
use super::offline::OfflineStore;
use super::open::{Opened, recovery_directory};
use super::paths::keyspace_directory;
use super::point::{BatchPoint, COMMIT_KEY, CommitPoint};
use super::quarantine::has_met_corruption;
use super::space::change_bytes;
use super::tables::USUAL_IDS;
use super::values::{blob_file, create_keyspace};

/// The size of one commit of copied entries.
const BATCH_BYTES: usize = 4 << 20;

/// Why an engine was not recovered. The quarantined engine is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error(
        "the volume has no room for a second copy of the data that cannot be shared: \
         enlarge it, or save the data to another disk with `coterie salvage`"
    )]
    NoRoom(#[source] StoreError),
    #[error("cannot write the recovered engine")]
    Store(#[source] StoreError),
    #[error("cannot write the recovered engine")]
    Io(#[from] io::Error),
}

/// The input of a recovery.
pub struct Recovery<'a> {
    /// `None` if nothing is left.
    pub source: Option<&'a OfflineStore>,
    /// Whether every block of the source's records has been read without an error.
    pub has_intact_blocks: bool,
    /// These take the place of the source's control entries, which are the metadata about the node and its cluster.
    /// They are written last.
    pub control: Vec<Change>,
}

impl Recovery<'_> {
    /// Replaces the engine of `opened`, which must hold no data. The directory must be opened again.
    pub fn run(
        self,
        opened: Opened,
        options: &StoreOptions,
        resources: Resources,
    ) -> Result<(), RecoveryError> {
        let engine = opened.directory.engine();
        let new = recovery_directory(&engine);
        // Reads work on a volume below storage.min_free, and deletes can then make room.
        let options = StoreOptions { min_free: 0, ..options.clone() };
        // The current engine is replaced only once the new one is complete and synced.
        if let Err(error) = self.build(&new, &opened, &options, resources) {
            let _ = std::fs::remove_dir_all(&new);
            return Err(error);
        }
        let Opened { directory: _locked, store, .. } = opened;
        drop(store);
        // A crash here leaves no engine, and the node waits for another recovery. The old engine is moved into the
        // recovery directory, because the next start deletes whatever is left there.
        let old = new.join("replaced");
        std::fs::rename(&engine, &old)?;
        std::fs::remove_dir_all(&old)?;
        std::fs::rename(&new, &engine)?;
        Ok(sync_directory_of(&engine)?)
    }

    fn build(
        self,
        new: &Path,
        opened: &Opened,
        options: &StoreOptions,
        resources: Resources,
    ) -> Result<(), RecoveryError> {
        let open = || FjallStore::open_with(new, options, resources);
        let mut store = open()?;
        let mut point = opened.recovered;
        if let Some(source) = self.source {
            let is_intact = self.has_intact_blocks && !has_met_corruption(&source.path);
            // The values' keyspace is created now, so that it has a directory which the shared files can replace.
            let values = source.has_separated_values().then(|| create_keyspace(store.trees()));
            let values = values.transpose().map_err(|error| StoreError::Write(error.into()))?;
            let values = values.map(|keyspace| keyspace.path().to_owned());
            // These say what the new engine shares with the source. The engine is closed while its files are replaced.
            let (mut has_records, mut has_values) = (false, false);
            if let Some(tables) = source.intact_records().filter(|_| is_intact) {
                drop(store);
                let records = keyspace_directory(new, USUAL_IDS[index(Space::Records)]);
                has_records = share(tables, new, &records)?;
                if has_records && let Some((to, from)) = values.zip(source.intact_values()) {
                    has_values = share(from, new, &to)?;
                }
                store = open()?;
            }
            if has_records {
                copy(&store, Space::Records, source.missing_from_shared(has_values))?;
            } else {
                copy(&store, Space::Records, entries(source, Space::Records))?;
            }
            copy(&store, Space::Hints, entries(source, Space::Hints))?;
            copy(
                &store,
                Space::Meta,
                entries(source, Space::Meta).filter(|(key, _)| is_kept(key)),
            )?;
            // The node's clock must start above every timestamp that the old engine issued.
            point.clock = point.clock.max(source.clock);
        }
        let point = CommitPoint { number: CommitNumber(point.number.0 + 1), ..point };
        // The new engine has no earlier commit. With a higher `synced`, the check at startup would report a gap.
        let point = BatchPoint { point, synced: CommitNumber(0) }.encode(opened.directory.secret());
        let mut last = self.control;
        last.push(Change { space: Space::Meta, key: COMMIT_KEY.into(), value: Some(point) });
        store.commit(&last, Durability::Fsync)?;
        store.note_flushes();
        Ok(store.sync()?)
    }
}

impl From<StoreError> for RecoveryError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Full { .. } => Self::NoRoom(error),
            StoreError::Read(_) | StoreError::Write(_) => Self::Store(error),
        }
    }
}

fn entries(source: &OfflineStore, space: Space) -> impl Iterator<Item = (Bytes, Option<Bytes>)> {
    source.scan(space, b"").map(|(key, value)| (key, Some(value)))
}

/// Whether an entry of the metadata describes the data, rather than the node or its engine.
fn is_kept(key: &[u8]) -> bool {
    !key.starts_with(META_PREFIX) && key != COMMIT_KEY && key != FLUSH_NOTE_KEY
}

fn copy(
    store: &FjallStore,
    space: Space,
    entries: impl Iterator<Item = (Bytes, Option<Bytes>)>,
) -> Result<(), StoreError> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    let mut changes = entries.map(|(key, value)| Change { space, key, value }).peekable();
    while let Some(change) = changes.next() {
        bytes += change_bytes(&change);
        batch.push(change);
        if bytes >= BATCH_BYTES || changes.peek().is_none() {
            store.commit(&std::mem::take(&mut batch), Durability::Buffered)?;
            store.tidy();
            bytes = 0;
        }
    }
    Ok(())
}

/// Replaces the keyspace directory `to` of a new, closed engine with the files of `from`. Returns
/// false, and changes nothing, if the file system cannot link them.
fn share(from: &Path, engine: &Path, to: &Path) -> io::Result<bool> {
    let linked = engine.join("linked");
    let names = ["tables", blob_file::DIRECTORY].into_iter().filter(|name| to.join(name).is_dir());
    let directories: Vec<PathBuf> = names.map(|name| linked.join(name)).collect();
    directories.iter().try_for_each(std::fs::create_dir_all)?;
    let files: Vec<PathBuf> = manifest::files(from).unwrap_or_default();
    let link = |file: &PathBuf| std::fs::hard_link(from.join(file), linked.join(file));
    if files.is_empty() || files.iter().try_for_each(link).is_err() {
        return std::fs::remove_dir_all(&linked).map(|()| false);
    }
    // The links must be durable before they replace the keyspace.
    for directory in directories.iter().chain([&linked]) {
        std::fs::File::open(directory)?.sync_all()?;
    }
    std::fs::remove_dir_all(to)?;
    std::fs::rename(&linked, to)?;
    Ok(true)
}
