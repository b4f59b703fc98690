//! Reads and verifies a backup.

use std::fs::File;
use std::io::{BufReader, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use coterie_base::{Key, Partition};
use tokio::sync::mpsc;

use super::block::read_block;
use super::entry::BackupEntry;
use super::manifest::{self, CHECKPOINT, DataFile, MANIFEST, Manifest, Totals};

/// A batch ends at this many keys or bytes. Larger ones write no faster.
pub(super) const BATCH_KEYS: usize = 128;
pub(super) const BATCH_BYTES: usize = 512 << 10;

/// A finished backup whose manifest is intact.
#[derive(Clone, Debug)]
pub struct Backup {
    dir: PathBuf,
    manifest: Arc<Manifest>,
}

/// The entries of a backup, in order. No entry is returned before its file's checksum has matched.
pub(super) struct Entries {
    backup: Backup,
    /// Files that have been opened.
    opened: usize,
    file: Option<BufReader<File>>,
    block: std::vec::IntoIter<BackupEntry>,
    last: Option<(Partition, Key)>,
    totals: Totals,
}

impl Backup {
    /// Reads the manifest. The data files are checked as they are read.
    pub fn open(dir: &Path) -> anyhow::Result<Self> {
        let manifest = read_manifest(dir).with_context(|| unusable(dir))?;
        Ok(Self { dir: dir.to_owned(), manifest: Arc::new(manifest) })
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Every entry. The backup is intact if this ends without an error.
    pub fn entries(&self) -> impl Iterator<Item = anyhow::Result<BackupEntry>> + use<> {
        self.reader().into_iter()
    }

    pub(super) fn reader(&self) -> Entries {
        Entries {
            backup: self.clone(),
            opened: 0,
            file: None,
            block: Vec::new().into_iter(),
            last: None,
            totals: Totals::default(),
        }
    }

    /// Reads the wanted entries in batches on a blocking thread, which ends with the receiver.
    pub(super) fn batches(
        &self,
        is_wanted: impl Fn(&BackupEntry) -> bool + Send + 'static,
    ) -> mpsc::Receiver<anyhow::Result<Vec<BackupEntry>>> {
        batches(self.entries(), is_wanted)
    }
}

/// The same for any entries.
pub(super) fn batches(
    entries: impl Iterator<Item = anyhow::Result<BackupEntry>> + Send + 'static,
    is_wanted: impl Fn(&BackupEntry) -> bool + Send + 'static,
) -> mpsc::Receiver<anyhow::Result<Vec<BackupEntry>>> {
    let (sender, receiver) = mpsc::channel(2);
    tokio::task::spawn_blocking(move || {
        let entries = entries.take_while(|_| !sender.is_closed());
        let mut entries = entries.filter(|entry| entry.as_ref().map_or(true, &is_wanted));
        while let Some(batch) = next_batch(&mut entries).transpose()
            && sender.blocking_send(batch).is_ok()
        {}
    });
    receiver
}

impl Entries {
    /// It ends after an error.
    pub(super) fn into_iter(self) -> impl Iterator<Item = anyhow::Result<BackupEntry>> {
        let mut entries = Some(self);
        std::iter::from_fn(move || {
            entries.as_mut()?.read_next().inspect_err(|_| entries = None).transpose()
        })
    }

    pub(super) fn read_next(&mut self) -> anyhow::Result<Option<BackupEntry>> {
        self.read().with_context(|| unusable(&self.backup.dir))
    }

    /// Another reader at the same position.
    pub(super) fn fork(&self) -> anyhow::Result<Self> {
        let reopen = |open: &BufReader<File>| {
            let position = open.get_ref().stream_position()? - open.buffer().len() as u64;
            let name = &self.backup.manifest.files[self.opened - 1].name;
            let mut file = File::open(self.backup.dir.join(name))?;
            file.seek(SeekFrom::Start(position))?;
            std::io::Result::Ok(BufReader::new(file))
        };
        Ok(Self {
            backup: self.backup.clone(),
            file: self
                .file
                .as_ref()
                .map(reopen)
                .transpose()
                .with_context(|| unusable(&self.backup.dir))?,
            block: self.block.clone(),
            last: self.last.clone(),
            ..*self
        })
    }

    fn read(&mut self) -> anyhow::Result<Option<BackupEntry>> {
        let Backup { dir, manifest } = &self.backup;
        loop {
            if let Some(entry) = self.block.next() {
                let place = (entry.partition(manifest.source.partitions), entry.key.clone());
                let previous = self.last.replace(place);
                ensure!(previous < self.last, "the key {:?} is out of order", entry.key);
                self.totals.add(&entry);
                return Ok(Some(entry));
            }
            if let Some(file) = &mut self.file {
                let unreadable = || format!("cannot read {}", manifest.files[self.opened - 1].name);
                match read_block(file).with_context(unreadable)? {
                    Some(block) => self.block = block.into_iter(),
                    None => self.file = None,
                }
            } else if let Some(next) = manifest.files.get(self.opened) {
                self.file = Some(BufReader::with_capacity(64 << 10, next.open_checked(dir)?));
                self.opened += 1;
            } else {
                ensure!(self.totals == manifest.totals, "the data does not match {MANIFEST}");
                return Ok(None);
            }
        }
    }
}

fn read_manifest(dir: &Path) -> anyhow::Result<Manifest> {
    ensure!(
        std::fs::metadata(dir)?.is_dir(),
        "it is not a directory; to load a file from `coterie export`, use `coterie import`"
    );
    let Some(manifest) = manifest::load::<Manifest>(dir, MANIFEST)? else {
        if dir.join(CHECKPOINT).exists() {
            bail!("it is unfinished; run the command that began it again");
        }
        bail!("{MANIFEST} is missing, so this is not a backup or not all of one");
    };
    let mut files = manifest.files.iter().enumerate();
    let has_standard_names = files.all(|(index, file)| file.name == DataFile::name_at(index));
    let is_valid = manifest.finished_ms > 0 && manifest.format >= manifest.totals.format();
    ensure!(has_standard_names && is_valid, "{MANIFEST} is invalid");
    Ok(manifest)
}

fn next_batch(
    entries: &mut impl Iterator<Item = anyhow::Result<BackupEntry>>,
) -> anyhow::Result<Option<Vec<BackupEntry>>> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while batch.len() < BATCH_KEYS
        && bytes < BATCH_BYTES
        && let Some(entry) = entries.next().transpose()?
    {
        bytes += entry.bytes();
        batch.push(entry);
    }
    Ok((!batch.is_empty()).then_some(batch))
}

fn unusable(dir: &Path) -> String {
    format!("cannot use the backup in {}", dir.display())
}
