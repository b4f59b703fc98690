//! Quarantined engines: `forgotten-N` in a data directory. One may hold the last copy of some data, so
//! a node deletes it only as [`removed`](super::removed) describes.

use std::io;
use std::path::{Path, PathBuf};

use coterie_base::ColdSort as _;

use super::directory::{ENGINE, IDENTITY, MARK, QUARANTINED, sync_directory_of};
use super::fjall::{corrupt, suspect};
use super::journal::entries;
use super::space;

/// In a quarantined engine: it has met a corrupt block, which a scan need not find.
const CORRUPT: &str = "CORRUPT";

/// The quarantined engines of a data directory, newest first.
pub fn quarantined_engines(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut engines = entries(directory)?;
    engines.retain(|path| is_quarantined_engine(path));
    engines.cold_sort_by_key(|path| (std::cmp::Reverse(number(path)), path.clone()));
    Ok(engines)
}

pub(super) fn is_quarantined_engine(path: &Path) -> bool {
    suffix(path).is_some() && path.is_dir()
}

/// Whether a quarantined engine had met a corrupt block.
pub(super) fn has_met_corruption(engine: &Path) -> bool {
    engine.join(CORRUPT).exists()
}

/// Quarantines the engine of a locked data directory, durably, and returns where it is now. Its
/// number is at least `generation`.
pub(super) fn quarantine(directory: &Path, generation: u64) -> io::Result<PathBuf> {
    let engine = directory.join(ENGINE);
    let newest = quarantined_engines(directory)?.first().and_then(|path| number(path));
    let number = generation.max(newest.map_or(1, |newest| newest.saturating_add(1)));
    let target = directory.join(format!("{QUARANTINED}{number}"));
    std::fs::rename(&engine, &target)?;
    sync_directory_of(&target)?;
    // The remaining steps are optional, and must not keep a node with a full disk from starting.
    space::remove_ballast(&target);
    let _ = std::fs::remove_file(suspect(&engine));
    let _ = std::fs::rename(corrupt(&engine), target.join(CORRUPT));
    // With these copies, a recovery can verify the engine even after it is moved elsewhere.
    for name in [IDENTITY, MARK] {
        let _ = copy_into(&target, directory, name);
    }
    Ok(target)
}

/// Durably copies a small file of the data directory into an engine, unless the engine has that copy.
pub(super) fn copy_into(engine: &Path, directory: &Path, name: &str) -> io::Result<()> {
    let (from, to) = (directory.join(name), engine.join(name));
    if Some(std::fs::read(&from)?) != std::fs::read(&to).ok() {
        std::fs::copy(from, &to)?;
    }
    std::fs::File::open(to)?.sync_all()
}

pub(super) fn suffix(path: &Path) -> Option<&str> {
    path.file_name()?.to_str()?.strip_prefix(QUARANTINED)
}

fn number(path: &Path) -> Option<u64> {
    suffix(path)?.parse().ok()
}
