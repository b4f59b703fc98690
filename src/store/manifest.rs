//! Verifies and parses the engine's table lists (*manifests*) before the engine opens them.
//!
//! Each keyspace has a file `current` with the version and the checksum of its table list. The engine verifies neither,
//! so one flipped bit can make it use an older or a corrupt list. It also deletes a keyspace without that file as
//! unfinished. Tables then vanish silently, and the commit number, which is in another keyspace, does not reveal it.
//!
//! ```text
//!  keyspaces/N/current    version (8) ‖ xxh3-128 of vVERSION (16) ‖ 0      (little-endian)
//!  keyspaces/N/vVERSION   the tables and the blob files
//! ```
//!
//! The mark is created after the engine's first opening. If it exists, every keyspace except that of the
//! [values](super::values) was once complete on disk. Keyspace IDs are not fixed: the engine starts at 1, or after
//! those it finds.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use coterie_base::ColdSort as _;
use coterie_protocol::codec::Reader;
use xxhash_rust::xxh3::xxh3_128;

use super::journal::{JournalError, entries};
use super::loss::Loss;
use super::paths::{KEYSPACES_DIRECTORY, keyspace_directory};
use super::values::blob_file;

const CURRENT: &str = "current";
/// The version, the checksum and the checksum's type.
const CURRENT_BYTES: usize = 8 + 16 + 1;

/// Verifies the table lists of an engine, which may not exist yet. The keyspaces `required` must have one.
///
/// # Errors
/// If a file cannot be read.
pub(super) fn check(engine: &Path, required: &[u64]) -> Result<Option<Loss>, JournalError> {
    let damaged = |path: &Path, how| Loss::DamagedManifest { path: path.into(), how };
    let keyspaces = engine.join(KEYSPACES_DIRECTORY);
    let mut directories = entries(&keyspaces).map_err(|source| unreadable(&keyspaces, source))?;
    directories.cold_sort();
    let required: Vec<PathBuf> =
        required.iter().map(|id| keyspace_directory(engine, *id)).collect();
    if !required.iter().all(|directory| directories.contains(directory)) {
        return Ok(Some(damaged(&keyspaces, "is missing or incomplete")));
    }
    for directory in directories {
        let path = directory.join(CURRENT);
        let Some(current) = content(&path)? else {
            if required.contains(&directory) {
                return Ok(Some(damaged(&path, "is missing")));
            }
            continue;
        };
        let Some((version, checksum)) = decode(&current) else {
            return Ok(Some(damaged(&path, "is damaged")));
        };
        let path = directory.join(format!("v{version}"));
        let Some(tables) = content(&path)? else {
            return Ok(Some(damaged(&path, "is missing")));
        };
        if xxh3_128(&tables) != checksum {
            return Ok(Some(damaged(&path, "is damaged or out of date")));
        }
    }
    Ok(None)
}

/// The IDs of a keyspace's tables, or `None` if its list is missing or damaged.
///
/// The list has a byte for the number of levels. A level has a byte for its number of runs, and a run
/// four bytes for its number of tables.
pub(super) fn tables(keyspace: &Path) -> Option<Vec<u64>> {
    let mut list = section(keyspace, b"tables")?;
    let mut ids = Vec::new();
    for _level in 0..list.u8().ok()? {
        for _run in 0..list.u8().ok()? {
            for _table in 0..list.u32().ok()? {
                ids.push(list.u64().ok()?);
                let _checksum_and_offset = (list.u8().ok()?, list.u128().ok()?, list.u64().ok()?);
            }
        }
    }
    Some(ids)
}

/// The IDs of a keyspace's blob files, or `None` if its list is missing or damaged.
pub(super) fn blob_files(keyspace: &Path) -> Option<Vec<u64>> {
    let mut list = section(keyspace, b"blob_files")?;
    let count = list.u32().ok()?;
    let next = |_| {
        let id = list.u64().ok()?;
        let _checksum = (list.u8().ok()?, list.u128().ok()?);
        Some(id)
    };
    (0..count).map(next).collect()
}

/// A keyspace's verified list, from the start of one of its sections.
fn section(keyspace: &Path, name: &[u8]) -> Option<Reader> {
    let (version, checksum) = decode(&std::fs::read(keyspace.join(CURRENT)).ok()?)?;
    let file = std::fs::read(keyspace.join(format!("v{version}"))).ok();
    let file = Bytes::from(file.filter(|file| xxh3_128(file) == checksum)?);
    let sections = sfa::Reader::from_reader(&mut io::Cursor::new(&file)).ok()?;
    let start = usize::try_from(sections.toc().section(name)?.pos()).ok()?;
    Some(Reader::new(file.slice_ref(file.get(start..)?)))
}

/// The files that make up a keyspace, relative to its directory. The engine never changes one in place.
pub(super) fn files(keyspace: &Path) -> Option<Vec<PathBuf>> {
    let list = [CURRENT.to_owned(), format!("v{}", version(keyspace)?)];
    let tables = tables(keyspace)?.into_iter().map(|table| format!("tables/{table}"));
    let blob_files = blob_files(keyspace)?.into_iter().map(|id| blob_file::path(Path::new(""), id));
    Some(list.into_iter().chain(tables).map(PathBuf::from).chain(blob_files).collect())
}

/// The version of a keyspace's list of tables. It rises with each flush and each merge.
pub(super) fn version(keyspace: &Path) -> Option<u64> {
    decode(&std::fs::read(keyspace.join(CURRENT)).ok()?).map(|(version, _)| version)
}

/// The version that a file `current` names, and its checksum.
fn decode(current: &[u8]) -> Option<(u64, u128)> {
    let current: &[u8; CURRENT_BYTES] = current.try_into().ok()?;
    let (version, checksum) = current[..CURRENT_BYTES - 1].split_at(8);
    let version = u64::from_le_bytes(version.try_into().ok()?);
    let checksum = u128::from_le_bytes(checksum.try_into().ok()?);
    (current[CURRENT_BYTES - 1] == 0).then_some((version, checksum))
}

/// A file's bytes; none if there is no such file.
pub(super) fn content(path: &Path) -> Result<Option<Vec<u8>>, JournalError> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(unreadable(path, source)),
    }
}

fn unreadable(path: &Path, source: io::Error) -> JournalError {
    JournalError { doing: "read", what: "manifest", path: path.into(), source }
}
