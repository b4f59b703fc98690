//! Replaces files atomically and durably: write a temporary file, sync it, rename it, and sync the
//! directory.

pub mod local_path;
pub mod private;

use std::fs::{self, File};
use std::io;
use std::io::ErrorKind::{InvalidInput, Unsupported};
use std::path::{Path, PathBuf};

/// A file that is being written under a temporary name. Dropping it removes the file.
pub struct AtomicFile {
    pub file: File,
    name: Staged,
}

/// A synced file that waits for its final name. Dropping it removes the file.
pub struct Staged {
    temporary: PathBuf,
    is_kept: bool,
}

/// Whether a directory must support syncing. An I/O error fails in either case.
#[derive(Clone, Copy)]
pub enum DirectorySync {
    Required,
    /// Some network file systems cannot sync a directory.
    IfSupported,
}

impl AtomicFile {
    pub fn create(temporary: PathBuf) -> io::Result<Self> {
        let file = private::create_file(&temporary)?;
        Ok(Self { file, name: Staged { temporary, is_kept: false } })
    }

    pub fn sync(self) -> io::Result<Staged> {
        self.file.sync_all().map(|()| self.name)
    }
}

impl Staged {
    /// Leaves the file under its temporary name if it cannot be renamed.
    pub fn keep(&mut self) {
        self.is_kept = true;
    }

    /// Replaces `path`, which must be in the same directory.
    pub fn commit(self, path: &Path, sync: DirectorySync) -> io::Result<()> {
        self.rename(path)?;
        sync_parent(path, sync)
    }

    /// Like [`Self::commit`], but the caller must sync the directory.
    pub fn rename(mut self, path: &Path) -> io::Result<()> {
        fs::rename(&self.temporary, path).map(|()| self.keep())
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        if !self.is_kept {
            let _ = fs::remove_file(&self.temporary);
        }
    }
}

/// Makes the name of `path` durable.
pub fn sync_parent(path: &Path, sync: DirectorySync) -> io::Result<()> {
    let synced = File::open(parent(path)).and_then(|directory| directory.sync_all());
    synced.or_else(|error| match (sync, error.kind()) {
        (DirectorySync::IfSupported, InvalidInput | Unsupported) => Ok(()),
        _ => Err(error),
    })
}

pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
