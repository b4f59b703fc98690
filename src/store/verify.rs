//! Decides whether a closed engine can be trusted. Opening it would silently drop whatever is inconsistent.

use std::io;
use std::path::Path;

use super::continuity::{self, Findings, Unreadable};
use super::journal::{self, JournalError};
use super::loss::Loss;
use super::paths::NAMES_ID;
use super::point::Secret;
use super::tables::{TableError, Tables, USUAL_IDS, is_system_error};
use super::{manifest, values};

/// The engine's own files. It takes a directory without the first for a new one.
const VERSION: &str = "version";
const VERSION_BYTES: &[u8] = b"FJL\x03";
const LOCK: &str = "lock";

/// What the files of an engine show.
pub(super) enum EngineVerdict {
    Sound,
    /// Nothing shows a loss, but older records may be missing: see [`Findings::is_unproven`].
    Unproven,
    Lost(Loss),
}

/// Judges an engine. Unless it has lost writes, this prepares it for opening: it deletes journals
/// that are left over, and cuts off a torn write. `was_open` says that the engine was complete once.
pub(super) fn verify(
    engine: &Path,
    secret: Secret,
    was_open: bool,
) -> Result<EngineVerdict, JournalError> {
    let named = match Tables::new(engine).keyspace_ids() {
        Ok(named) => named,
        Err(error) => return damage(error).map(EngineVerdict::Lost),
    };
    let required = [NAMES_ID].into_iter().chain(named.into_iter().flatten());
    // Before the first complete opening, a missing keyspace only means that its creation was interrupted.
    let required: Vec<u64> = required.filter(|_| was_open).collect();
    if let Some(loss) = manifest::check(engine, &required)? {
        return Ok(EngineVerdict::Lost(loss));
    }
    // The table lists were verified first, because the remaining checks read the tables that they name.
    let findings = match examine(engine, secret, was_open) {
        Ok(Ok(findings)) => findings,
        Ok(Err(loss)) => return Ok(EngineVerdict::Lost(loss)),
        Err(Unreadable::Journal(error)) => return Err(error),
        Err(Unreadable::Table(error)) => return damage(error).map(EngineVerdict::Lost),
    };
    // Files change only after every check has passed, so that a damaged engine is quarantined as it was found.
    findings.left_over.iter().try_for_each(journal::Journal::delete_left_over)?;
    findings.scan.cut_torn_tails(engine)?;
    if was_open {
        restore_lock(engine)?;
    }
    Ok(if findings.is_unproven { EngineVerdict::Unproven } else { EngineVerdict::Sound })
}

fn examine(
    engine: &Path,
    secret: Secret,
    was_open: bool,
) -> Result<Result<Findings, Loss>, Unreadable> {
    let journals = journal::journals(engine)?;
    let tables = Tables::new(engine);
    let ids = tables.keyspace_ids()?;
    if was_open {
        let damaged = |path, how| Ok(Err(Loss::DamagedManifest { path, how }));
        if manifest::content(&engine.join(VERSION))?.is_none_or(|it| it != VERSION_BYTES) {
            return damaged(engine.join(VERSION), "is missing or damaged");
        }
        if journals.is_empty() {
            return damaged(engine.into(), "has no journal");
        }
        if ids.is_none() {
            return damaged(tables.directory(NAMES_ID), "does not name every keyspace");
        }
    }
    continuity::check(&journals, &tables, ids.unwrap_or(USUAL_IDS), secret)
}

/// Looks for the table or blob file that has kept an engine from opening.
pub(super) fn find_unreadable_table(engine: &Path) -> Result<Option<Loss>, JournalError> {
    let tables = Tables::new(engine);
    let open_all = || {
        for keyspace in tables.keyspace_ids()?.into_iter().flatten() {
            for table in tables.listed(keyspace) {
                tables.open(keyspace, table)?;
            }
        }
        if let Some(values) = tables.values_id()? {
            values::find_damaged_blob_file(&tables, values)?;
        }
        Ok(None)
    };
    open_all().or_else(|error| damage(error).map(Some))
}

fn damage(error: TableError) -> Result<Loss, JournalError> {
    // An I/O error does not prove corruption, so it fails the start instead of quarantining the engine.
    if is_system_error(&error) {
        let TableError { path, source } = error;
        return Err(JournalError {
            doing: "read",
            what: "table",
            path,
            source: io::Error::other(source),
        });
    }
    Ok(Loss::DamagedTable(error.to_string()))
}

/// The engine does not open without its lock file, which is empty.
fn restore_lock(engine: &Path) -> Result<(), JournalError> {
    let path = engine.join(LOCK);
    let created = std::fs::File::options().append(true).create(true).open(&path);
    created.map(drop).map_err(|source| JournalError { doing: "create", what: "file", path, source })
}
