//! Opens a node's data directory at startup, and detects lost writes.
//!
//! ```text
//!  lock ─▶ format, identity, generation ─▶ mark ─▶ the engine's files, raw ─▶ engine recovers
//!       ─▶ sync ─▶ commit point ≥ mark? ─▶ Opened
//! ```
//!
//! An engine that ends below the high-water mark has lost acknowledged writes. [`open`] refuses such a directory, and
//! [`open_or_rebuild`] gives it a new node ID, so that it is rebuilt.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{CommitNumber, NodeId, NodeName};
use coterie_protocol::control::META_PREFIX;
use coterie_protocol::worker::TREE_PREFIX;

use super::directory::repair::repair_files;
use super::directory::{DataDirectory, DirectoryError, ENGINE, IF_NOT_RESTORED};
use super::engine::{Change, Durability, Space, Store, StoreError};
use super::fjall::{FjallStore, Resources, StoreOptions, corrupt, is_damage, suspect};
use super::journal::JournalError;
use super::loss::Loss;
use super::mark::{Mark, MarkError};
use super::point::{BatchPoint, COMMIT_KEY, CommitPoint, Secret};
use super::quarantine::quarantine;
use super::verify::{EngineVerdict, find_unreadable_table, verify};

/// Bytes of one page of [`scan_meta`].
const META_PAGE_BYTES: usize = 1 << 20;

/// Everything that a node starts from.
#[derive(Debug)]
pub struct Opened {
    /// The node's identity, and the lock on its directory.
    pub directory: DataDirectory,
    /// The engine, recovered and synced.
    pub store: Arc<FjallStore>,
    /// The newest commit, and the clock at it: the node's clock starts above it.
    pub recovered: CommitPoint,
    /// The high-water mark, which the committer takes over.
    pub mark: Mark,
}

/// Why a node cannot start from its directory. Nothing was served.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory cannot be used.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// Acknowledged writes are missing.
    #[error(transparent)]
    RolledBack(#[from] LostWrites),
    /// The mark cannot be read or written.
    #[error(transparent)]
    Mark(MarkError),
    /// The engine's journals or manifests cannot be read.
    #[error(transparent)]
    Journal(JournalError),
    /// The engine does not open.
    #[error(
        "cannot open the storage engine in {directory}. No requests were served. {IF_NOT_RESTORED}"
    )]
    Engine {
        /// The engine's directory.
        directory: PathBuf,
        /// The cause.
        source: StoreError,
    },
    /// A damaged engine cannot be quarantined.
    #[error(
        "cannot quarantine the damaged storage engine {directory}: check the disk and its \
         permissions"
    )]
    Quarantine {
        /// The engine's directory.
        directory: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
}

/// The disk has lost writes that this node had acknowledged.
#[derive(Debug, thiserror::Error)]
#[error(
    "{directory}: {loss}. Writes that this node had acknowledged are missing from its disk; keep the \
     directory unless other replicas hold the data"
)]
pub struct LostWrites {
    /// The data directory.
    pub directory: PathBuf,
    /// The evidence.
    pub loss: Loss,
}

/// Opens the data directory of the node `name` at `path`, making it if there is none.
///
/// # Errors
/// [`OpenError`]; each says what to do.
pub fn open(path: &Path, name: &NodeName, options: &StoreOptions) -> Result<Opened, OpenError> {
    open_directory(DataDirectory::open(path, name)?, options, Resources::default())
}

/// Plans the rebuild of a directory that has lost writes. It gets the control core's remaining entries in
/// [`Space::Meta`], whether any data is left, and the old node ID. It returns the new ID, and the changes that must be
/// durable before that ID is used.
pub type Begin<'a> = &'a dyn Fn(&[(Bytes, Bytes)], bool, NodeId) -> (NodeId, Vec<Change>);

/// Like [`open`], but a directory that has lost acknowledged writes gets a new node ID. Its remaining data is kept for
/// the rebuild, unless the engine cannot be trusted. Also returns the evidence of the loss.
///
/// Each step is durable before the next: quarantine an untrusted engine, commit the changes of `begin`, replace the
/// identity, and replace the mark. After a crash in between, the next start either finds the loss again or finds the
/// changes of `begin`, so the old ID is never served.
///
/// # Errors
/// Any [`OpenError`] except `RolledBack`.
pub fn open_or_rebuild(
    path: &Path,
    name: &NodeName,
    options: &StoreOptions,
    resources: Resources,
    begin: Begin<'_>,
) -> Result<(Opened, Option<Loss>), OpenError> {
    let loss = match open_directory(DataDirectory::open(path, name)?, options, resources) {
        Ok(opened) => return Ok((opened, None)),
        Err(OpenError::RolledBack(LostWrites { loss, .. })) => loss,
        Err(error) => return Err(error),
    };
    // The failed attempt has dropped the directory and its lock.
    let mut directory = DataDirectory::open(path, name)?;
    let marked = match Mark::open(&directory.mark()) {
        Ok(mark) => mark.map_or_default(|mark| mark.at()),
        Err(MarkError::Damaged { .. }) => CommitPoint::default(),
        Err(error @ MarkError::Io { .. }) => return Err(OpenError::Mark(error)),
    };
    let engine = directory.engine();
    // An engine that has passed verification, and only ends early or lacks its mark or number, keeps its data. One with
    // damaged files is quarantined, because opening it could silently drop more.
    let is_unsound = match loss {
        Loss::DamagedJournal { .. }
        | Loss::DisorderedJournal { .. }
        | Loss::DamagedTable(_)
        | Loss::DamagedManifest { .. } => true,
        // The first attempt stopped at the mark, so the engine has not been verified yet. Even a damaged mark proves
        // that the engine was once complete, so `was_open` is true.
        Loss::DamagedMark(_) => matches!(verify_engine(&directory, true)?, EngineVerdict::Lost(_)),
        Loss::Short { .. } | Loss::NoMark { .. } | Loss::NoNumber | Loss::DamagedNumber(_) => false,
    };
    // An interrupted start may have quarantined it already.
    if is_unsound && engine.exists() {
        quarantine_engine(&directory)?;
    }
    let failed = |source| OpenError::Engine { directory: engine.clone(), source };
    let store = FjallStore::open_with(&engine, options, resources).map_err(failed)?;
    let left = recovered(&store, directory.secret()).map_err(failed)?.unwrap_or_default();
    // Continue above both the engine and the mark, so that neither the commit number nor the clock goes back.
    let recovered = CommitPoint {
        number: CommitNumber(left.number.max(marked.number).0 + 1),
        clock: left.clock.max(marked.clock),
    };
    let durable = scan_meta(&store, META_PREFIX).map_err(failed)?;
    // An unreadable space counts as holding data.
    let is_empty = |space| store.scan(space, b"", b"", 1).is_ok_and(|page| page.entries.is_empty());
    let has_past = ![Space::Records, Space::Hints, Space::Meta].into_iter().all(is_empty);
    let (id, mut changes) = begin(&durable, has_past, directory.id());
    // `synced` must not exceed the last surviving commit, or the next journal check would report a gap.
    let point = BatchPoint { point: recovered, synced: left.number };
    let (key, value) = (Bytes::from_static(COMMIT_KEY), Some(point.encode(directory.secret())));
    changes.push(Change { space: Space::Meta, key, value });
    store.commit(&changes, Durability::Fsync).map_err(failed)?;
    store.sync().map_err(failed)?;
    directory.take_node_id(id)?;
    // Last, because a missing or damaged mark may be the only evidence of the loss.
    let mark = Mark::create(&directory.mark(), recovered).map_err(OpenError::Mark)?;
    Ok((Opened { directory, store: Arc::new(store), recovered, mark }, Some(loss)))
}

/// Quarantines the engine, and returns its new path. The directory then opens as one that has lost all of its data: see
/// [`open_or_rebuild`].
///
/// # Errors
/// [`OpenError::Quarantine`]; nothing was changed, or it is not known to be durable.
pub fn quarantine_all(opened: Opened) -> Result<PathBuf, OpenError> {
    let Opened { directory, store, .. } = opened;
    drop(store);
    quarantine_engine(&directory)
}

/// As [`open_or_rebuild`], for an operator who has asked for a recovery. It also quarantines an engine
/// that does not open or has a corrupt block, and replaces damaged files beside it.
pub fn open_for_recovery(
    path: &Path,
    name: &NodeName,
    options: &StoreOptions,
    resources: Resources,
    begin: Begin<'_>,
) -> Result<(Opened, Option<Loss>), OpenError> {
    let engine = path.join(ENGINE);
    // This marker file says that a read has met a corrupt block. An ordinary opening would delete it and keep the
    // engine, so it is not tried. Without the marker, only the damage matched below goes on to the repair.
    if !corrupt(&engine).exists() {
        match open_or_rebuild(path, name, options, resources, begin) {
            Err(OpenError::Directory(
                DirectoryError::Missing { .. } | DirectoryError::Damaged { .. },
            )) => {}
            Err(OpenError::Engine { directory, source }) if is_damage(&source) => {
                // The marker moves into the quarantined engine, so that a recovery copies its records instead of
                // sharing its tables.
                let noted = std::fs::write(corrupt(&engine), b"");
                noted.map_err(|source| OpenError::Quarantine { directory, source })?;
            }
            opened => return opened,
        }
    }
    // The generation may be unreadable. With zero, the engine gets the number after the newest quarantined one.
    let quarantine = || if engine.exists() { quarantine(path, 0).map(drop) } else { Ok(()) };
    repair_files(path, name, quarantine)?;
    open_or_rebuild(path, name, options, resources, begin)
}

/// Forgets that a read has met a corrupt block, so that [`open_for_recovery`] keeps the engine.
pub fn forget_corrupt_block(directory: &Path) {
    let _ = std::fs::remove_file(corrupt(&directory.join(ENGINE)));
}

/// Where a recovery builds the engine that is to replace this one.
pub(super) fn recovery_directory(engine: &Path) -> PathBuf {
    engine.with_extension("recovered")
}

fn quarantine_engine(directory: &DataDirectory) -> Result<PathBuf, OpenError> {
    quarantine(directory.path(), directory.generation().0)
        .map_err(|source| OpenError::Quarantine { directory: directory.engine(), source })
}

fn open_directory(
    directory: DataDirectory,
    options: &StoreOptions,
    resources: Resources,
) -> Result<Opened, OpenError> {
    let rollback =
        |loss| OpenError::RolledBack(LostWrites { directory: directory.path().into(), loss });
    let mark = match Mark::open(&directory.mark()) {
        Ok(mark) => mark,
        Err(damaged @ MarkError::Damaged { .. }) => {
            return Err(rollback(Loss::DamagedMark(damaged)));
        }
        Err(error @ MarkError::Io { .. }) => return Err(OpenError::Mark(error)),
    };
    let marked = mark.as_ref().map_or_default(|mark| mark.at().number);
    let engine = directory.engine();
    // Left over from an interrupted recovery. It holds only copies.
    let _ = std::fs::remove_dir_all(recovery_directory(&engine));
    // If the block is still corrupt, a read notes that again.
    forget_corrupt_block(directory.path());
    // If an engine was once complete here, its missing files are a loss and not an interrupted first start.
    let was_open = mark.is_some() || directory.had_engine();
    if marked > CommitNumber(0) && !engine.exists() {
        return Err(rollback(Loss::Short { recovered: CommitNumber(0), marked }));
    }
    // Verify before opening: the engine silently truncates a corrupt journal and deletes unlisted tables.
    let is_unproven = match verify_engine(&directory, was_open)? {
        EngineVerdict::Lost(loss) => return Err(rollback(loss)),
        EngineVerdict::Unproven => true,
        EngineVerdict::Sound => false,
    };
    let failed = |source| OpenError::Engine { directory: engine.clone(), source };
    let store = match FjallStore::open_with(&engine, options, resources) {
        Ok(store) => store,
        Err(error) => {
            let loss = find_unreadable_table(&engine).map_err(OpenError::Journal)?;
            return Err(loss.map_or_else(|| failed(error), rollback));
        }
    };
    // This marker file says that background work failed in the last run, perhaps at a corrupt table.
    let suspect = suspect(&engine);
    if suspect.exists() {
        // Removed first, so that a node that is killed during a long check does not repeat it at every start.
        std::fs::remove_file(&suspect).map_err(|source| failed(StoreError::Read(source.into())))?;
        if let Some(damage) = store.find_damage().map_err(failed)? {
            return Err(rollback(Loss::DamagedTable(damage)));
        }
    }
    // The files prove neither a loss nor its absence. The node keeps its ID, and anti-entropy repairs any gap.
    if is_unproven {
        delete_saved_trees(&store).map_err(failed)?;
    }
    // Replayed writes may be only in the page cache. No reader may see one that a power loss could undo.
    store.sync().map_err(failed)?;
    let recovered = recovered(&store, directory.secret()).map_err(failed)?.map_err(rollback)?;
    let mark = match mark {
        Some(_) if marked > recovered.number => {
            return Err(rollback(Loss::Short { recovered: recovered.number, marked }));
        }
        Some(mark) => mark,
        // Without its mark, a used directory cannot show that it has every acknowledged write.
        None if was_open || recovered.number > CommitNumber(0) => {
            return Err(rollback(Loss::NoMark { recovered: recovered.number }));
        }
        None => Mark::create(&directory.mark(), recovered).map_err(OpenError::Mark)?,
    };
    Ok(Opened { directory, store: Arc::new(store), recovered, mark })
}

fn verify_engine(directory: &DataDirectory, was_open: bool) -> Result<EngineVerdict, OpenError> {
    verify(&directory.engine(), directory.secret(), was_open).map_err(OpenError::Journal)
}

/// Has the node compute its Merkle trees from its records, so that anti-entropy finds a gap in them.
fn delete_saved_trees(store: &FjallStore) -> Result<(), StoreError> {
    let saved = scan_meta(store, TREE_PREFIX)?.into_iter();
    let removals: Vec<_> =
        saved.map(|(key, _)| Change { space: Space::Meta, key, value: None }).collect();
    store.commit(&removals, Durability::Fsync)
}

/// All entries of `Space::Meta` whose name starts with `prefix`, in order.
///
/// # Errors
/// [`StoreError::Read`].
pub fn scan_meta(store: &dyn Store, prefix: &[u8]) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
    let mut entries = Vec::new();
    loop {
        let after = entries.last().map_or_default(|(key, _): &(Bytes, Bytes)| key.clone());
        let page = store.scan(Space::Meta, prefix, &after, META_PAGE_BYTES)?;
        entries.extend(page.entries);
        if page.done {
            return Ok(entries);
        }
    }
}

/// The point of the newest commit; the default one in an empty store.
fn recovered(store: &dyn Store, secret: Secret) -> Result<Result<CommitPoint, Loss>, StoreError> {
    if let Some(bytes) = store.get(Space::Meta, COMMIT_KEY)? {
        let decoded = BatchPoint::decode(&bytes, secret);
        return Ok(decoded.map(|batch| batch.point).map_err(Loss::DamagedNumber));
    }
    for space in [Space::Records, Space::Hints, Space::Meta] {
        if !store.scan(space, b"", b"", 1)?.entries.is_empty() {
            return Ok(Err(Loss::NoNumber));
        }
    }
    Ok(Ok(CommitPoint::default()))
}

#[cfg(test)]
#[path = "open_tests.rs"]
mod tests;
