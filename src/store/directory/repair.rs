//! Replaces the missing or damaged files beside the engine, when the operator asks for a recovery.

use std::io;
use std::path::Path;

use coterie_base::{Generation, NodeId, NodeName};
use coterie_protocol::wire::FeatureLevel;

use super::{
    DirectoryError, FORMAT, GENERATION, IDENTITY, check_not_newer, decode_generation,
    encode_generation, encode_identity, failure, known_identity, lock_in_time, parse_format,
    raise_format, read, write,
};
use crate::point::Secret;

/// Locks a directory that was refused as damaged, and calls `prepare`. Then it writes new files in
/// place of the unusable ones.
///
/// The node must not keep its ID afterwards, because the generation may start again from zero. The caller ensures that
/// by quarantining the engine in `prepare`: the next opening then finds lost writes, and takes a new ID.
pub(crate) fn repair_files(
    path: &Path,
    name: &NodeName,
    prepare: impl FnOnce() -> io::Result<()>,
) -> Result<(), DirectoryError> {
    check_not_newer(path)?;
    let _lock = lock_in_time(path)?;
    let identity = match known_identity(path, name) {
        Err(DirectoryError::Missing { .. } | DirectoryError::Damaged { .. }) => None,
        known => known?,
    };
    // Quarantine first: once the files are replaced, a start after a crash would no longer refuse this directory.
    prepare().map_err(|error| failure("quarantine the engine in", path, error))?;
    if read(&path.join(FORMAT))?.and_then(|it| parse_format(&it)).is_none() {
        // The lost format is unknown. The newest one keeps older builds away from data that they may not read.
        raise_format(path, FeatureLevel::NEWEST)?;
    }
    if identity.is_none() {
        let identity = encode_identity(NodeId(rand::random()), name, Secret(rand::random()));
        write(&path.join(IDENTITY), &identity)?;
    }
    if read(&path.join(GENERATION))?.is_none_or(|it| decode_generation(&it).is_err()) {
        write(&path.join(GENERATION), &encode_generation(Generation(0)))?;
    }
    Ok(())
}
