//! Measures free disk space.

use std::path::Path;

/// Free bytes on the file system of a directory, if it reports them.
pub fn free_bytes(directory: &Path) -> Option<u64> {
    #[cfg(test)]
    if let Some(free) = crate::testing::free_bytes(directory) {
        return Some(free);
    }
    let found = rustix::fs::statvfs(directory).ok().filter(|found| found.f_blocks > 0)?;
    Some(found.f_bavail.saturating_mul(found.f_frsize))
}
