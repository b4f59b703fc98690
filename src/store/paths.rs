//! Where the engine keeps its keyspaces.

use std::path::{Path, PathBuf};

/// The directory of an engine that holds one directory for each keyspace.
pub(super) const KEYSPACES_DIRECTORY: &str = "keyspaces";
/// The engine's own keyspace, which maps `n ‖ ID` to the name of each other one.
pub(super) const NAMES_ID: u64 = 0;

pub(super) fn keyspace_directory(engine: &Path, id: u64) -> PathBuf {
    engine.join(KEYSPACES_DIRECTORY).join(id.to_string())
}

/// In the engine's directory. The file's contents mean nothing, and it may be missing.
pub const BALLAST: &str = "ballast";

/// The engine syncs the contents of a keyspace's directory, but not the directory's own entry. Without this, a power
/// loss could remove the whole keyspace.
pub(super) fn sync_keyspace_names(engine: &Path) -> std::io::Result<()> {
    std::fs::File::open(engine.join(KEYSPACES_DIRECTORY))?.sync_all()?;
    std::fs::File::open(engine)?.sync_all()
}
