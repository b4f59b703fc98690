//! A file that holds disk space for the time when another program has taken the rest.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate};

use super::free::free_bytes;
use super::quota::{self, Quota};
use crate::paths::BALLAST;

pub struct Ballast {
    /// `None` if the file system cannot allocate space in advance.
    file: Option<File>,
    bytes: u64,
    engine: PathBuf,
}

impl Ballast {
    pub fn open(engine: &Path) -> Self {
        let open = || -> io::Result<Self> {
            let file = File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .open(engine.join(BALLAST))?;
            // A copy of the directory may have made the file sparse.
            let found = file.metadata()?;
            let bytes = found.len().min(std::os::unix::fs::MetadataExt::blocks(&found) * 512);
            Ok(Self { file: Some(file), bytes, engine: engine.into() })
        };
        open().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot create the ballast file");
            Self { file: None, bytes: 0, engine: engine.into() }
        })
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Keeps its size if the file system refuses.
    pub fn resize(&mut self, bytes: u64) {
        let Some(file) = &self.file else { return };
        let resized = if bytes > self.bytes {
            fallocate(file, FallocateFlags::empty(), 0, bytes).map_err(io::Error::from)
        } else {
            file.set_len(bytes)
        };
        match resized {
            Ok(()) => self.bytes = bytes,
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                tracing::warn!(%error, "this file system does not support the ballast file");
                self.file = None;
            }
            // A used-up btrfs quota refuses truncation, but allows deletion. The ballast starts again empty.
            Err(error) if bytes < self.bytes && quota::is_full(&error) => {
                self.file = None;
                remove_ballast(&self.engine);
                *self = Self::open(&self.engine);
            }
            Err(error) => tracing::debug!(%error, "failed to resize the ballast file"),
        }
    }
}

/// Frees the whole ballast. Under a btrfs quota that is used up, a file can be deleted but not truncated.
pub fn remove_ballast(engine: &Path) {
    let _ = std::fs::remove_file(engine.join(BALLAST));
}

/// Deletes the ballast if the disk, or a quota, has less room than it holds. Opening a data directory writes
/// small files and may flush the journal, and the ballast is sized for that.
pub fn release_for_startup(engine: &Path) {
    let bytes =
        std::fs::metadata(engine.join(BALLAST)).map_or(0, |found| found.len()).max(quota::STEP);
    let is_short = free_bytes(engine).is_some_and(|free| free < bytes);
    let is_limited =
        !is_short && quota::allocate(engine, bytes).is_err_and(|error| quota::is_full(&error));
    // The engine's present size counts as the quota, so it is measured while the ballast is still part of it. The quota
    // is recorded afterwards, when there is room for that file.
    let quota = is_limited.then(|| Quota::discover(engine)).flatten();
    if is_short || is_limited {
        remove_ballast(engine);
    }
    if let Some(quota) = quota {
        quota.remember(engine);
    }
}
