//! A file that holds disk space for the time when another program has taken the rest.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate};

use super::free::free_bytes;
use super::quota::{self, Quota};
use crate::store::paths::BALLAST;

pub struct Ballast {
    /// `None` if the file system cannot allocate space in advance.
    file: Option<File>,
    bytes: u64,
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
            Ok(Self { file: Some(file), bytes })
        };
        open().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot create the ballast file");
            Self { file: None, bytes: 0 }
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
            Err(error) => tracing::debug!(%error, "failed to resize the ballast file"),
        }
    }
}

/// Frees the ballast of an engine that is no longer used.
pub fn remove_ballast(engine: &Path) {
    let _ = std::fs::remove_file(engine.join(BALLAST));
}

/// Empties the ballast if the disk, or a quota, has less room than it holds. Opening a data directory writes
/// small files and may flush the journal, and the ballast is sized for that.
pub fn release_for_startup(engine: &Path) {
    let Ok(file) = File::options().write(true).open(engine.join(BALLAST)) else { return };
    let bytes = file.metadata().map_or(0, |found| found.len()).max(quota::STEP);
    let is_short = free_bytes(engine).is_some_and(|free| free < bytes);
    let is_limited =
        !is_short && quota::allocate(engine, bytes).is_err_and(|error| quota::is_full(&error));
    let quota = is_limited.then(|| Quota::discover(engine)).flatten();
    if is_short || is_limited {
        // If this fails, the next write reports the full disk.
        let _ = file.set_len(0);
    }
    if let Some(quota) = quota {
        quota.remember(engine);
    }
}
