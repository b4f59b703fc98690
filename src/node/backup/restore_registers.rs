//! Writes the registers of a backup to a cluster.
//!
//! Each write requires the version that the register last had. An attempt whose outcome is unknown
//! therefore cannot take effect after a later one has succeeded, and undo an application's update.
//! A restore of missing registers only ever requires version 0, or the version of its own write.

use bytes::Bytes;
use coterie_client::Error;
use coterie_client::registers::Load;
use coterie_protocol::model::register::Kind;

use super::entry::BackupEntry;
use super::restore_target::{Restore, Restored, is_oversized};

/// Concurrent writes of one batch. The API has no batch call for registers.
pub(super) const WRITES_IN_FLIGHT: usize = 32;
/// After this many failed conditions, an application is busy with the register. The next write has
/// no condition, so that the restore ends.
const CONFLICTS_MAX: u32 = 3;
/// No register reaches this version, so a write that requires it only returns the register's state.
const NO_SUCH_VERSION: u64 = u64::MAX;

/// What became of a register.
enum Outcome {
    Written,
    Expired,
    Exists,
    Oversized(String),
}

/// Writes a batch of registers. A dry run adds their labels to `planned` instead.
pub(super) async fn write_all(
    restore: &Restore,
    entries: &[BackupEntry],
    planned: &mut Vec<String>,
) -> Result<Restored, Error> {
    let mut restored = Restored::default();
    for chunk in entries.chunks(WRITES_IN_FLIGHT) {
        let writes: Vec<_> = chunk.iter().map(|entry| restore_one(restore, entry)).collect();
        for (entry, result) in chunk.iter().zip(futures_util::future::join_all(writes).await) {
            match result? {
                Outcome::Written => {
                    restored.registers += 1;
                    planned.extend(restore.dry_run.then(|| entry.label()));
                }
                Outcome::Expired => restored.expired_registers += 1,
                Outcome::Exists => restored.existing_registers += 1,
                Outcome::Oversized(why) => restored.add_oversized(entry, why),
            }
        }
    }
    Ok(restored)
}

async fn restore_one(restore: &Restore, entry: &BackupEntry) -> Result<Outcome, Error> {
    let result = match restore.size_refusal(entry) {
        Some(why) => Ok(Outcome::Oversized(why)),
        None if restore.dry_run => predict(restore, entry).await,
        None => write(restore, entry).await,
    };
    match result {
        Err(error) if is_oversized(&error) => Ok(Outcome::Oversized(error.message().to_owned())),
        result => result,
    }
}

async fn write(restore: &Restore, entry: &BackupEntry) -> Result<Outcome, Error> {
    let registers = restore.client.registers();
    // Version 0 stands for an absent register. A failed condition returns the version for the next attempt.
    let (mut version, mut conflicts) = (0, 0);
    loop {
        if !entry.values[0].is_live(restore.now_ms()) {
            return Ok(Outcome::Expired);
        }
        let load =
            Load { version: (conflicts < CONFLICTS_MAX).then_some(version), ..load_of(entry) };
        let response = registers.load(&load).await?;
        version = response.state.map_or(0, |state| state.version);
        if !response.succeeded && restore.mode.keeps_values() {
            return Ok(Outcome::Exists);
        } else if !response.succeeded {
            conflicts += 1;
        } else {
            return Ok(Outcome::Written);
        }
    }
}

/// The write of an entry, without a condition.
pub(super) fn load_of(entry: &BackupEntry) -> Load {
    let value = &entry.values[0];
    Load {
        database: entry.database(),
        name: Bytes::copy_from_slice(entry.name()),
        kind: entry.kind as u8,
        value: value.bytes.clone(),
        expires_ms: value.expires_ms,
        version: None,
    }
}

/// What [`write()`] would do. A Get cannot tell, because it reads only the strings of database 0.
async fn predict(restore: &Restore, entry: &BackupEntry) -> Result<Outcome, Error> {
    if !entry.values[0].is_live(restore.now_ms()) {
        return Ok(Outcome::Expired);
    }
    if !restore.mode.keeps_values() {
        return Ok(Outcome::Written);
    }
    let probe = Load {
        database: entry.database(),
        name: Bytes::copy_from_slice(entry.name()),
        kind: Kind::String as u8,
        value: Bytes::new(),
        expires_ms: None,
        version: Some(NO_SUCH_VERSION),
    };
    let response = restore.client.registers().load(&probe).await?;
    let exists = response.state.is_some_and(|state| state.version != 0);
    Ok(if exists { Outcome::Exists } else { Outcome::Written })
}
