//! Drops journals whose contents are all in tables.
//!
//! The engine deletes a sealed journal once every keyspace has been flushed. It seals the active
//! one only during a flush, and only beyond a fixed size. The way to be rid of a smaller one is
//! therefore to pad it, with removals of a key that does not exist.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use fjall::{Keyspace, Slice};

use super::trees::{Halt, Trees};
use crate::store::journal::journals;

/// The size beyond which the engine seals a journal.
const SEALED_BYTES: u64 = 64_000_000;
/// The length of a new journal.
const NEW_BYTES: u64 = 64 << 20;
/// A smaller journal is not worth the padding.
const OVERSIZED_BYTES_MIN: u64 = 4 << 20;
/// The padding's key. No hint has a key of zeros.
const KEY_BYTES: usize = 4 << 10;
/// Padding that is synced at a time, and so the most that a commit waits for.
const BATCH_BYTES: usize = 256 << 10;

/// Whether the active journal takes most of the store's space.
pub fn is_oversized(trees: &Trees) -> Result<bool, Halt> {
    let bytes = allocated(trees)?;
    let tables: u64 = trees.keyspaces.iter().map(Keyspace::disk_space).sum();
    Ok(bytes >= OVERSIZED_BYTES_MIN.max(2 * tables))
}

/// Has the engine start a new journal and delete the active one. Call it after a flush.
pub fn replace_active(trees: &Trees) -> Result<(), Halt> {
    // The flush would have sealed so much content. The file system has no sparse files, and a new
    // journal would be as large.
    if allocated(trees)? >= NEW_BYTES {
        return Ok(());
    }
    let (floor, old) = (trees.claim(SEALED_BYTES)?, active(trees)?);
    let ([_, hints, _], key) = (&trees.keyspaces, Slice::new(&[0; KEY_BYTES]));
    for _ in (0..SEALED_BYTES).step_by(BATCH_BYTES) {
        if trees.free_bytes() < floor {
            return Err(Halt::NoRoom);
        }
        // The padding fills memtables, and one of their flushes seals the journal.
        trees.remove_absent(std::iter::repeat_n((hints, key.clone()), BATCH_BYTES / KEY_BYTES))?;
        trees.wait_for_flush(hints)?;
        // The journal's mutex is not fair.
        std::thread::sleep(Duration::from_millis(1));
        if active(trees)? != old {
            break;
        }
    }
    trees.flush()
}

/// The disk space of the active journal. The file is sparse, so its length says nothing.
fn allocated(trees: &Trees) -> io::Result<u64> {
    Ok(std::fs::metadata(active(trees)?)?.blocks() * 512)
}

fn active(trees: &Trees) -> io::Result<PathBuf> {
    let mut all = journals(trees.directory()).map_err(|error| error.source)?;
    all.pop().ok_or_else(|| io::ErrorKind::NotFound.into())
}
