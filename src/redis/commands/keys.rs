//! Commands for keys of any type: existence, names and expiry.

use bytes::Bytes;
use coterie_protocol::model::register::Kind;

use super::{KeyEntry, Keyspace};
use crate::reply::{Error, OK, Outcome, Reply, integer, is, quoted};

/// How a command states or reports an expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Seconds,
    Millis,
    UnixSeconds,
    UnixMillis,
}

impl Unit {
    /// The expiry in Unix milliseconds, or `None` if it overflows.
    pub(super) fn expiry(self, number: i64, now: i64) -> Option<i64> {
        number.checked_mul(self.millis())?.checked_add(self.origin(now))
    }

    pub(super) fn is_relative(self) -> bool {
        matches!(self, Self::Seconds | Self::Millis)
    }

    fn millis(self) -> i64 {
        if matches!(self, Self::Seconds | Self::UnixSeconds) { 1000 } else { 1 }
    }

    fn origin(self, now: i64) -> i64 {
        if self.is_relative() { now } else { 0 }
    }
}

pub(crate) fn expire(entry: &mut KeyEntry, args: &[Bytes], unit: Unit) -> Outcome {
    let (names, mut flags) = (["nx", "xx", "gt", "lt"], [false; 4]);
    for option in &args[3..] {
        let at = names.iter().position(|name| is(option, name));
        flags[at.ok_or_else(|| format!("Unsupported option {}", quoted(option)))?] = true;
    }
    let [nx, xx, gt, lt] = flags;
    if nx && (xx || gt || lt) {
        let text = "NX and XX, GT or LT options at the same time are not compatible";
        return Err(Error::fixed(text));
    } else if gt && lt {
        return Err(Error::fixed("GT and LT options at the same time are not compatible"));
    }
    let new = unit.expiry(integer(&args[2])?, entry.now()).ok_or_else(|| invalid_expiry(args))?;
    // A key without an expiry lives longer than any other.
    let is_refused = match entry.expiry() {
        Some(old) => nx || gt && new <= old || lt && new >= old,
        None => xx || gt || !entry.exists(),
    };
    if !is_refused {
        entry.set_expiry(Some(new), !unit.is_relative());
    }
    Ok(Reply::count(!is_refused))
}

pub(crate) fn ttl(entry: &KeyEntry, unit: Unit) -> Reply {
    let Some(expiry) = entry.expiry() else {
        return Reply::Integer(if entry.exists() { -1 } else { -2 });
    };
    // The margin can keep a key for a moment after this time.
    let millis = (expiry - unit.origin(entry.now())).max(1);
    Reply::Integer(millis.saturating_add(unit.millis() / 2) / unit.millis())
}

pub(crate) fn persist(entry: &mut KeyEntry) -> Reply {
    let had_expiry = entry.expiry().is_some();
    if had_expiry {
        entry.set_expiry(None, false);
    }
    Reply::count(had_expiry)
}

pub(crate) fn delete(keyspace: &mut Keyspace, args: &[Bytes]) -> Outcome {
    count(keyspace, &args[1..], KeyEntry::delete)
}

/// A key counts as often as it is named.
pub(crate) fn exists(keyspace: &mut Keyspace, args: &[Bytes]) -> Outcome {
    count(keyspace, &args[1..], |entry| entry.exists())
}

pub(crate) fn rename(keyspace: &mut Keyspace, args: &[Bytes]) -> Outcome {
    if !keyspace.entry(&args[1])?.exists() {
        return Err(Error::fixed("no such key"));
    }
    if args[1] != args[2] {
        let moved = keyspace.entry(&args[1])?.take();
        *keyspace.entry(&args[2])? = moved;
    }
    Ok(OK)
}

pub(crate) fn rename_if_absent(keyspace: &mut Keyspace, args: &[Bytes]) -> Outcome {
    if keyspace.entry(&args[1])?.exists() && keyspace.entry(&args[2])?.exists() {
        return Ok(Reply::Integer(0));
    }
    rename(keyspace, args).map(|_| Reply::Integer(1))
}

pub(crate) fn kind(entry: &KeyEntry) -> Reply {
    Reply::status(entry.kind().map_or("none", Kind::name))
}

pub(super) fn invalid_expiry(args: &[Bytes]) -> Error {
    format!("invalid expire time in '{}' command", quoted(&args[0].to_ascii_lowercase())).into()
}

/// The number of names for whose entry `visit` returns true.
fn count(keyspace: &mut Keyspace, names: &[Bytes], visit: fn(&mut KeyEntry) -> bool) -> Outcome {
    let counts = names.iter().map(|name| keyspace.entry(name).map(visit).map(i64::from));
    counts.sum::<Result<_, _>>().map(Reply::Integer)
}
