//! The commands that depend only on their keys' states, the time and, for samples, chance.
//!
//! Each gets its arguments with the command's name first, and in a number that the table allows. A
//! command that fails changes nothing.

pub(super) mod bits;
mod collection;
mod entry;
mod float;
pub(super) mod hashes;
pub(super) mod keys;
mod keyspace;
pub(super) mod lists;
pub(super) mod select;
pub(super) mod sets;
pub(super) mod sorted_sets;
pub(super) mod strings;
#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;

pub use self::entry::{KeyEntry, WRONG_TYPE, check_size};
pub(super) use self::keyspace::Keyspace;
use super::reply::{Error, Outcome, Reply, integer};

pub(super) fn ping(_: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    match args {
        [_] => Ok(Reply::status("PONG")),
        [_, message] => Ok(Reply::Bulk(message.clone())),
        _ => Err(Error::arity("ping")),
    }
}

pub(super) fn time(entry: &KeyEntry) -> Reply {
    let parts = [entry.now() / 1000, entry.now() % 1000 * 1000];
    Reply::Array(parts.map(|part| Reply::text(part.to_string())).into())
}

/// Adds to a stored integer. `not_an_integer` is the error for any other value.
fn add(old: Option<&Bytes>, delta: i64, not_an_integer: Error) -> Result<i64, Error> {
    let old = old.map_or(Ok(0), |old| integer(old)).map_err(|_| not_an_integer)?;
    old.checked_add(delta).ok_or(Error::fixed("increment or decrement would overflow"))
}

fn bulk(bytes: &[u8]) -> Reply {
    Reply::Bulk(Bytes::copy_from_slice(bytes))
}

fn unsigned(text: &[u8]) -> Result<usize, Error> {
    let number = integer(text).ok().and_then(|number| usize::try_from(number).ok());
    number.ok_or(Error::fixed("value is out of range, must be positive"))
}

/// The magnitude of a count, and whether it is negative.
fn directed(text: &[u8]) -> Result<(usize, bool), Error> {
    let (number, max) = (integer(text)?, i64::MAX);
    if number < -max {
        return Err(format!("value is out of range, value must between -{max} and {max}").into());
    }
    Ok((usize::try_from(number.abs()).unwrap_or(usize::MAX), number < 0))
}

/// The existing indexes from `first` up to and including `last`.
fn index_range(first: i64, last: i64, length: usize) -> Range<usize> {
    let within = |at: i64| usize::try_from(at).unwrap_or(0).min(length);
    let start = within(from_start(first, length));
    start..within(from_start(last, length).saturating_add(1)).max(start)
}

/// A negative index counts from the end.
fn from_start(index: i64, length: usize) -> i64 {
    if index < 0 { index.saturating_add_unsigned(length as u64) } else { index }
}
