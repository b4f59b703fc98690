//! Writes a backup.
//!
//! Invariant: a checkpoint or manifest lists only data files that are durable and never change
//! again. After a crash, only the file after the last listed one can be partial.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coterie_base::files::{DirectorySync, private, sync_parent};
use coterie_base::{ColdSort as _, Key, Partition};
use coterie_client::registers::{GroupReport, changed_groups_warning};
use coterie_health::now_ms;
use xxhash_rust::xxh3::Xxh3;

use super::block::BlockEncoder;
use super::entry::BackupEntry;
use super::lineage::{Lineage, Relation};
use super::manifest::{
    self, CHECKPOINT, Checkpoint, DataFile, FORMAT_KEYS, FORMAT_REGISTERS, Incomplete, MANIFEST,
    Manifest, Method, REGISTERS_POSITION, Source, Totals,
};

/// A file holds a quarter as much data as all files before it, within these bounds. A kill then
/// loses little work, and a large backup has few files.
const FILE_BYTES_MIN: u64 = 1 << 20;
const FILE_BYTES_MAX: u64 = 256 << 20;
/// A resumed backup lacks the writes since it began, so only one that began this recently is resumed. That covers
/// a restarted job. The last checkpoint's time would not do, because every failed attempt renews it.
pub(super) const RESUME_WITHIN_MS: u64 = 15 * 60_000;

/// A backup that is being written.
pub struct Writer {
    dir: PathBuf,
    /// Held until the writer is dropped.
    _lock: Lock,
    manifest: Manifest,
    /// Where the source stood at the last checkpoint.
    position: Vec<u8>,
    /// `manifest.totals` at the last checkpoint.
    durable: Totals,
    last: Option<(Partition, Key)>,
    block: BlockEncoder,
    file: Option<OpenFile>,
}

/// Closing a file does not release its lock while a child process that is starting shares the descriptor.
struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

struct OpenFile {
    file: File,
    hasher: Box<Xxh3>,
    bytes: u64,
}

impl Writer {
    /// Starts a backup in `dir`, or resumes a recent unfinished online backup of the same cluster that
    /// is there. An older one is replaced. Refuses a directory with anything else, except an unfinished salvage for a salvage.
    pub fn create(dir: &Path, source: Source) -> anyhow::Result<Self> {
        Self::open(dir, source).with_context(|| format!("cannot back up to {}", dir.display()))
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The manifest so far.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Where a resumed backup continues. Empty for a new one.
    pub fn position(&self) -> &[u8] {
        &self.position
    }

    /// Records a reason why writes or promises may be missing.
    pub fn warn(&mut self, warning: String) {
        self.manifest.warnings.push(warning);
    }

    /// Records what a scan has said about the groups that were added last.
    pub(super) fn note_groups(&mut self, mut report: GroupReport) {
        let Manifest { changed_groups, warnings, .. } = &mut self.manifest;
        if report.is_torn() {
            changed_groups.extend(report.names());
            changed_groups.cold_sort();
            changed_groups.dedup();
        }
        // `finish` adds one warning that names all changed groups, so only the report's other warnings are kept here.
        report.changed.clear();
        for warning in report.warnings() {
            warnings.retain(|it| *it != warning);
            warnings.push(warning);
        }
    }

    /// Records that the source has used this ballot. Zero stands for none.
    pub(super) fn note_ballot(&mut self, ballot: u32) {
        let highest = &mut self.manifest.highest_ballot;
        *highest = (*highest).max((ballot > 0).then_some(ballot));
    }

    /// Adds an entry. Entries must ascend by partition, and then by key.
    pub fn add(&mut self, entry: &BackupEntry) -> anyhow::Result<()> {
        let place = Some((entry.partition(self.manifest.source.partitions), entry.key.clone()));
        ensure!(self.last < place, "the key {:?} is out of order", entry.key);
        ensure!(!entry.values.is_empty(), "the key {:?} has no value", entry.key);
        self.last = place;
        self.manifest.totals.add(entry);
        self.block.add(entry);
        if self.block.is_full() {
            self.write_block().with_context(|| self.unwritable())?;
        }
        Ok(())
    }

    /// Notes that every key up to `position` was added, and writes a checkpoint if one is due.
    pub fn advance(&mut self, position: &[u8]) -> anyhow::Result<()> {
        let due = (self.durable.bytes / 4).clamp(FILE_BYTES_MIN, FILE_BYTES_MAX);
        if self.manifest.totals.bytes - self.durable.bytes < due {
            return Ok(());
        }
        self.checkpoint(position)
    }

    /// Makes every added key durable, so that the backup can resume at `position`.
    pub(super) fn checkpoint(&mut self, position: &[u8]) -> anyhow::Result<()> {
        self.close_file().with_context(|| self.unwritable())?;
        self.position = position.to_vec();
        self.durable = self.manifest.totals;
        self.store_checkpoint().with_context(|| self.unwritable())
    }

    /// Drops the keys that were added since the last checkpoint. The source must go on from [`Self::position`].
    pub(super) fn rewind(&mut self) -> anyhow::Result<()> {
        (self.last, self.block) = (None, BlockEncoder::default());
        self.manifest.totals = self.durable;
        if self.file.take().is_some() {
            let name = DataFile::name_at(self.manifest.files.len());
            fs::remove_file(self.dir.join(name)).with_context(|| self.unwritable())?;
        }
        Ok(())
    }

    /// Completes the backup.
    pub fn finish(mut self, incomplete: Incomplete) -> anyhow::Result<Manifest> {
        self.close_file().with_context(|| self.unwritable())?;
        self.manifest.format = self.manifest.totals.format();
        self.manifest.incomplete = incomplete;
        if !self.manifest.changed_groups.is_empty() {
            self.warn(changed_groups_warning(&self.manifest.changed_groups));
        }
        self.manifest.finished_ms = now_ms();
        manifest::store(&self.dir, MANIFEST, &self.manifest)
            .and_then(|()| fs::remove_file(self.dir.join(CHECKPOINT)))
            .with_context(|| self.unwritable())?;
        Ok(self.manifest)
    }

    fn open(dir: &Path, source: Source) -> anyhow::Result<Self> {
        ensure!(!dir.is_file(), "it is a file; a backup needs a directory");
        create_directory(dir)?;
        let lock = File::open(dir)?;
        ensure!(!is_locked(&lock), "another process is writing a backup there");
        let (manifest, position) = match resumable(dir, &source)? {
            Some(checkpoint) => (checkpoint.manifest, STANDARD.decode(checkpoint.position)?),
            None => (new_manifest(source), Vec::new()),
        };
        let writer = Self {
            dir: dir.to_owned(),
            _lock: Lock(lock),
            durable: manifest.totals,
            manifest,
            position,
            last: None,
            block: BlockEncoder::default(),
            file: None,
        };
        // The checkpoint is replaced first, because that of an abandoned backup still lists the files that go next.
        writer.store_checkpoint()?;
        let unlisted = (writer.manifest.files.len()..usize::MAX).map(DataFile::name_at);
        for path in unlisted.map(|name| dir.join(name)).take_while(|path| path.exists()) {
            fs::remove_file(path)?;
        }
        Ok(writer)
    }

    fn write_block(&mut self) -> io::Result<()> {
        let block = self.block.take()?;
        let open = match &mut self.file {
            Some(open) => open,
            none => {
                let name = DataFile::name_at(self.manifest.files.len());
                let file = private::create_file(&self.dir.join(name))?;
                none.insert(OpenFile { file, hasher: Box::default(), bytes: 0 })
            }
        };
        open.hasher.update(&block);
        open.bytes += block.len() as u64;
        open.file.write_all(&block)
    }

    fn close_file(&mut self) -> io::Result<()> {
        if !self.block.is_empty() {
            self.write_block()?;
        }
        if let Some(OpenFile { file, hasher, bytes }) = self.file.take() {
            file.sync_all()?;
            let name = DataFile::name_at(self.manifest.files.len());
            let checksum = manifest::hex(hasher.digest128());
            self.manifest.files.push(DataFile { name, bytes, checksum });
        }
        Ok(())
    }

    fn store_checkpoint(&self) -> io::Result<()> {
        // An older release must not resume the scan of registers, even if that has found none yet.
        let is_at_registers = self.position.starts_with(REGISTERS_POSITION);
        let least = if is_at_registers { FORMAT_REGISTERS } else { FORMAT_KEYS };
        let format = self.manifest.totals.format().max(least);
        let manifest = Manifest { format, ..self.manifest.clone() };
        let position = STANDARD.encode(&self.position);
        manifest::store(&self.dir, CHECKPOINT, &Checkpoint { manifest, position })
    }

    fn unwritable(&self) -> String {
        format!("cannot write to {}", self.dir.display())
    }
}

/// Whether another writer has locked a directory. If not, `dir` holds the lock from now on, unless
/// the file system has no locks.
pub(super) fn is_locked(dir: &File) -> bool {
    matches!(dir.try_lock(), Err(TryLockError::WouldBlock))
}

/// Creates a directory and its parents durably.
fn create_directory(dir: &Path) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let new = dir.ancestors().take_while(|ancestor| !ancestor.exists()).count();
    private::create_dir_all(&dir)?;
    dir.ancestors().take(new).try_for_each(|made| sync_parent(made, DirectorySync::IfSupported))
}

/// Whether an unfinished backup may be resumed. A start in the future shows a wrong clock, and proves nothing.
pub(super) fn is_recent(manifest: &Manifest) -> bool {
    now_ms().abs_diff(manifest.began_ms) < RESUME_WITHIN_MS
}

/// The checkpoint to resume from, or `None` if a new backup may begin in `dir`.
fn resumable(dir: &Path, source: &Source) -> anyhow::Result<Option<Checkpoint>> {
    const START_AGAIN: &str = "the unfinished backup there cannot be resumed; use a new directory";
    ensure!(!dir.join(MANIFEST).exists(), "it already holds a backup; use a new directory");
    let Some(checkpoint) = manifest::load::<Checkpoint>(dir, CHECKPOINT).context(START_AGAIN)?
    else {
        for entry in fs::read_dir(dir)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            // The root of a volume has such entries.
            let is_harmless = name.starts_with('.') || name == "lost+found";
            ensure!(is_harmless, "it is not empty (it contains {name}); use a new directory");
        }
        return Ok(None);
    };
    let earlier = &checkpoint.manifest.source;
    let is_same_cluster = Lineage::of(source).relation(earlier) == Relation::Same;
    // An unfinished salvage has no position to resume from, so a new salvage replaces it.
    match (earlier.method, source.method) {
        (Method::Salvage, Method::Salvage) => return Ok(None),
        (Method::Online, Method::Online) if is_same_cluster => {}
        (Method::Online, Method::Online) => {
            bail!("it holds an unfinished backup of another cluster; use a new directory")
        }
        (Method::Online, Method::Salvage) | (Method::Salvage, Method::Online) => {
            bail!("it holds an unfinished backup from another command; use a new directory")
        }
    }
    if !is_recent(&checkpoint.manifest) {
        return Ok(None);
    }
    for file in &checkpoint.manifest.files {
        file.open_checked(dir).context(START_AGAIN)?;
    }
    Ok((!checkpoint.position.is_empty()).then_some(checkpoint))
}

fn new_manifest(source: Source) -> Manifest {
    Manifest {
        format: FORMAT_KEYS,
        id: manifest::hex(rand::random()),
        source,
        began_ms: now_ms(),
        finished_ms: 0,
        totals: Totals::default(),
        highest_ballot: None,
        incomplete: Incomplete::default(),
        changed_groups: Vec::new(),
        warnings: Vec::new(),
        files: Vec::new(),
    }
}
