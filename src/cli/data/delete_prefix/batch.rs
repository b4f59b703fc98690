//! Deletes keys or registers in the state in which a scan saw them. A later write survives, even if an
//! attempt of the delete arrives after it.

use coterie_client::registers::{Condition, Registers};
use coterie_client::{Client, Error, SetEntry};
use futures_util::future::join_all;

use crate::data::key_space::{KeySpace, Seen};

/// Registers have no batches, so this many are deleted at a time.
const REGISTERS_IN_FLIGHT: usize = 64;

/// Adds to `done` as it goes, because it may be interrupted. An error with a known outcome means that
/// nothing else was deleted.
pub(super) async fn delete(
    space: KeySpace,
    client: &Client,
    entries: Vec<Seen>,
    done: &mut u64,
) -> Result<(), Error> {
    match space {
        KeySpace::Keys => {
            let delete = |it: Seen| SetEntry::delete(it.key).yielding(it.context);
            let results = client.set_many(entries.into_iter().map(delete)).await;
            *done += results.iter().flatten().count() as u64;
            worst(results)
        }
        KeySpace::Registers { .. } => {
            let registers = client.registers();
            for wave in entries.chunks(REGISTERS_IN_FLIGHT) {
                let results = join_all(wave.iter().map(|it| delete_register(&registers, it))).await;
                *done += results.iter().flatten().filter(|is_gone| **is_gone).count() as u64;
                worst(results)?;
            }
            Ok(())
        }
    }
}

/// The error to report. One with an unknown outcome comes first, because the caller takes a known outcome to mean that
/// nothing else was deleted.
fn worst<T>(results: Vec<Result<T, Error>>) -> Result<(), Error> {
    let errors = results.into_iter().filter_map(Result::err);
    errors.min_by_key(Error::outcome_is_known).map_or(Ok(()), Err)
}

/// Returns whether the register is gone.
async fn delete_register(registers: &Registers, entry: &Seen) -> Result<bool, Error> {
    let delete = || registers.delete(entry.key.clone()).when(Condition::Version(entry.version));
    let outcome = match delete().await {
        // The condition on the version makes a second delete harmless, and its answer shows what became of the
        // register.
        Err(unknown) if !unknown.outcome_is_known() => delete().await.map_err(|_| unknown)?,
        result => result?,
    };
    Ok(outcome.register.is_none())
}
