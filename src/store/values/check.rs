//! Checks the files of the values' keyspace before the engine opens them.
//!
//! The engine deletes a keyspace that it cannot name or that has no table list, and opens one without
//! its blob files. A crash while the keyspace is created leaves the same traces, and all replicas create
//! it for the same write. They are therefore a loss only with proof that the keyspace was in use.

use std::fs::File;
use std::io;
use std::path::PathBuf;

use coterie_base::ColdSort as _;
use lsm_tree::{Slice, Table};

use super::blob_file::{self, FromOffset};
use crate::loss::Loss;
use crate::manifest;
use crate::paths::{KEYSPACES_DIRECTORY, NAMES_ID};
use crate::tables::{TableError, Tables};

/// A table lists each blob file that it points into with its ID and three counts.
const LINK_BYTES: usize = 32;

/// Proof that separated values are missing. `is_noted` says that a flush note names their keyspace.
pub fn find_loss(tables: &Tables, is_noted: bool) -> Result<Option<Loss>, TableError> {
    let damaged = |path, how| Ok(Some(Loss::DamagedManifest { path, how }));
    let unreadable = |path: PathBuf, error: io::Error| TableError { path, source: error.into() };
    let named = tables.values_id()?;
    let in_use =
        tables.with_blob_files().map_err(|it| unreadable(KEYSPACES_DIRECTORY.into(), it))?;
    if in_use.iter().any(|id| Some(*id) != named) || (is_noted && named.is_none()) {
        return damaged(tables.directory(NAMES_ID), "does not name every keyspace");
    }
    let Some(id) = named else { return Ok(None) };
    let directory = tables.directory(id);
    let Some(mut listed) = manifest::blob_files(&directory) else {
        let is_unfinished = !is_noted && in_use.is_empty();
        return if is_unfinished {
            Ok(None)
        } else {
            damaged(directory, "is missing or incomplete")
        };
    };
    listed.cold_sort();
    for path in listed.iter().map(|file| blob_file::path(&directory, *file)) {
        if !path.try_exists().map_err(|error| unreadable(path.clone(), error))? {
            return damaged(path, "is missing");
        }
    }
    for table in tables.listed(id) {
        let table = tables.open(id, table)?;
        let path = table.path.to_path_buf();
        if !has_sound_links(&table, &listed).map_err(|error| unreadable(path.clone(), error))? {
            return damaged(path, "has a damaged list of blob files");
        }
    }
    Ok(None)
}

/// Looks for a listed blob file that the engine cannot open.
pub fn find_damaged_blob_file(tables: &Tables, keyspace: u64) -> Result<(), TableError> {
    let directory = tables.directory(keyspace);
    manifest::blob_files(&directory).into_iter().flatten().try_for_each(|file| {
        let path = blob_file::path(&directory, file);
        blob_file::verify_metadata(&path).map_err(|source| TableError { path, source })
    })
}

/// Whether a table links only to the sorted blob files `listed`. The links have no checksum, and each
/// merge panics at a wrong one.
fn has_sound_links(table: &Table, listed: &[u64]) -> io::Result<bool> {
    let Some(region) = table.regions.linked_blob_files else { return Ok(true) };
    let file = File::open(&*table.path)?;
    let bytes =
        Slice::from_reader(&mut FromOffset(&file, *region.offset()), region.size() as usize)?;
    let Some((count, links)) = bytes.split_first_chunk() else { return Ok(false) };
    let is_listed = |id: &[u8; 8]| listed.binary_search(&u64::from_le_bytes(*id)).is_ok();
    Ok(links.len() == u32::from_le_bytes(*count) as usize * LINK_BYTES
        && links.chunks(LINK_BYTES).all(|link| link.first_chunk().is_some_and(is_listed)))
}
