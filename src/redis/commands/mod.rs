//! The commands that are pure functions of one key's state and the time.
//!
//! Each gets its arguments with the command's name first, and in a number that the table allows. A
//! command that fails changes nothing.

mod entry;
pub(super) mod hashes;
pub(super) mod keys;
pub(super) mod lists;
pub(super) mod sets;
pub(super) mod strings;

use bytes::Bytes;

pub(super) use self::entry::{Entry, WRONG_TYPE, check_size};
use super::reply::{Error, Outcome, Reply};

pub(super) fn ping(_: &mut Entry, args: &[Bytes]) -> Outcome {
    match args {
        [_] => Ok(Reply::status("PONG")),
        [_, message] => Ok(Reply::Bulk(message.clone())),
        _ => Err(Error::arity("ping")),
    }
}

pub(super) fn time(entry: &Entry) -> Reply {
    let parts = [entry.now() / 1000, entry.now() % 1000 * 1000];
    Reply::Array(parts.map(|part| Reply::text(part.to_string())).into())
}

/// Adds to a stored integer. `not_an_integer` is the error for any other value.
fn add(old: Option<&Bytes>, delta: i64, not_an_integer: Error) -> Result<i64, Error> {
    let old = old.map_or(Ok(0), |old| super::reply::integer(old)).map_err(|_| not_an_integer)?;
    old.checked_add(delta).ok_or(Error::fixed("ERR increment or decrement would overflow"))
}
