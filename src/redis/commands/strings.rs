//! Commands for strings.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use coterie_base::metrics::Reason;

use super::float::{Float, NOT_A_FLOAT};
use super::keys::{Unit, invalid_expiry};
use super::{KeyEntry, Keyspace, add, bulk, from_start, index_range};
use crate::reply::{Error, NOT_AN_INTEGER, OK, Outcome, Reply, SYNTAX, integer, is};

/// Beyond this, Redis fails too.
const REDIS_STRING_BYTES_MAX: usize = 512 << 20;
const UNITS: [(&str, Unit); 4] = [
    ("ex", Unit::Seconds),
    ("px", Unit::Millis),
    ("exat", Unit::UnixSeconds),
    ("pxat", Unit::UnixMillis),
];
/// Conditions that SET has in newer servers. To phpredis, `ERR` would look like one that did not hold.
const COMPARISONS: [&str; 4] = ["ifeq", "ifne", "ifdeq", "ifdne"];

/// The options of SET and GETEX.
#[derive(Default)]
pub struct Options<'a> {
    /// NX or XX.
    must_exist: Option<bool>,
    returns_old: bool,
    ttl: Option<Ttl<'a>>,
}

#[derive(Clone, Copy)]
enum Ttl<'a> {
    Keep,
    Remove,
    Set(Unit, &'a Bytes),
}

impl<'a> Options<'a> {
    /// The options of `SET key value ...`.
    pub fn of_set(args: &'a [Bytes]) -> Result<Self, Error> {
        Some(Self::parse(&args[3..])?)
            .filter(|it| !matches!(it.ttl, Some(Ttl::Remove)))
            .ok_or(SYNTAX)
    }

    /// Whether the effect or the reply of a SET depends on the old state.
    pub fn reads(&self) -> bool {
        self.must_exist.is_some() || self.returns_old || matches!(self.ttl, Some(Ttl::Keep))
    }

    /// An option may be repeated, but must not contradict another.
    fn parse(words: &'a [Bytes]) -> Result<Self, Error> {
        let (mut options, mut words) = (Self::default(), words.iter());
        while let Some(word) = words.next() {
            let is_compatible = if is(word, "get") {
                options.returns_old = true;
                true
            } else if is(word, "nx") || is(word, "xx") {
                options.must_exist.replace(is(word, "xx")).is_none_or(|old| old == is(word, "xx"))
            } else if let Some(name) = COMPARISONS.iter().find(|name| is(word, name)) {
                let why = format!("Coterie lacks the option '{name}'; use WATCH or a script");
                return Err(Error::refusal(why).because(Reason::Unsupported));
            } else {
                let ttl = match UNITS.iter().find(|(name, _)| is(word, name)) {
                    Some((_, unit)) => Ttl::Set(*unit, words.next().ok_or(SYNTAX)?),
                    None if is(word, "keepttl") => Ttl::Keep,
                    None if is(word, "persist") => Ttl::Remove,
                    None => return Err(SYNTAX),
                };
                match (options.ttl.replace(ttl), ttl) {
                    (Some(Ttl::Set(old, _)), Ttl::Set(new, _)) => old == new,
                    (None, _) | (Some(Ttl::Keep), Ttl::Keep) | (Some(Ttl::Remove), Ttl::Remove) => {
                        true
                    }
                    (Some(_), _) => false,
                }
            };
            if !is_compatible {
                return Err(SYNTAX);
            }
        }
        Ok(options)
    }

    /// The new expiry in Unix milliseconds, if the options state one.
    fn expiry(&self, args: &[Bytes], now: i64) -> Result<Option<i64>, Error> {
        let Some(Ttl::Set(unit, number)) = self.ttl else { return Ok(None) };
        let number = integer(number)?;
        let expiry = unit.expiry(number, now).filter(|_| number > 0);
        expiry.map(Some).ok_or_else(|| invalid_expiry(args))
    }

    fn is_absolute(&self) -> bool {
        matches!(self.ttl, Some(Ttl::Set(unit, _)) if !unit.is_relative())
    }
}

/// The value and TTL of a command that succeeds whatever the key holds, if this is one. The core can
/// store them without reading the key first.
pub fn as_blind_write(args: &[Bytes], size_max: usize) -> Option<(Bytes, Option<u64>)> {
    /// No time that a clock shows is later. A TTL that fits from then on cannot overflow.
    const LATEST: i64 = i64::MAX / 2;
    let (value, options) = match args {
        [name, _, value, ..] if is(name, "set") => (value, Options::of_set(args).ok()?),
        [name, _, ttl, value] if is(name, "setex") => (value, with_ttl(Unit::Seconds, ttl)),
        _ => return None,
    };
    let is_absolute = matches!(options.ttl, Some(Ttl::Set(unit, _)) if !unit.is_relative());
    let ttl_ms = options.expiry(args, LATEST).ok()?.map(|expiry| expiry.abs_diff(LATEST));
    (!options.reads() && !is_absolute && value.len() <= size_max).then(|| (value.clone(), ttl_ms))
}

pub(crate) fn get(entry: &KeyEntry) -> Outcome {
    entry.string().map(Reply::optional)
}

/// For MGET, a key of another type is absent.
pub(crate) fn get_many(keyspace: &mut Keyspace, args: &[Bytes]) -> Outcome {
    let values = args[1..].iter().map(|name| Ok(get(keyspace.entry(name)?).unwrap_or(Reply::Null)));
    values.collect::<Result<_, _>>().map(Reply::Array)
}

pub(crate) fn set(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    store(entry, args, &args[2], &Options::of_set(args)?)
}

pub(crate) fn set_with_ttl(entry: &mut KeyEntry, args: &[Bytes], unit: Unit) -> Outcome {
    store(entry, args, &args[3], &with_ttl(unit, &args[2]))
}

pub(crate) fn set_if_absent(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    let options = Options { must_exist: Some(false), ..Options::default() };
    Ok(Reply::count(store(entry, args, &args[2], &options)? == OK))
}

pub(crate) fn set_many(keyspace: &mut Keyspace, args: &[Bytes]) -> Outcome {
    store_all(keyspace, pairs("mset", args)?).map(|()| OK)
}

pub(crate) fn set_many_if_absent(keyspace: &mut Keyspace, args: &[Bytes]) -> Outcome {
    let pairs = pairs("msetnx", args)?;
    for name in pairs.keys() {
        if keyspace.entry(name)?.exists() {
            return Ok(Reply::Integer(0));
        }
    }
    store_all(keyspace, pairs).map(|()| Reply::Integer(1))
}

pub(crate) fn get_and_set(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    store(entry, args, &args[2], &Options { returns_old: true, ..Options::default() })
}

pub(crate) fn get_and_delete(entry: &mut KeyEntry) -> Outcome {
    let old = get(entry)?;
    entry.delete();
    Ok(old)
}

pub(crate) fn get_and_expire(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    let options = Some(Options::parse(&args[2..])?).filter(|it| !it.reads()).ok_or(SYNTAX)?;
    let (expiry, old) = (options.expiry(args, entry.now())?, get(entry)?);
    // PERSIST on a key without an expiry must not count as a change.
    if options.ttl.is_some() && expiry.or(entry.expiry()).is_some() {
        entry.set_expiry(expiry, options.is_absolute());
    }
    Ok(old)
}

pub(crate) fn increment(entry: &mut KeyEntry, delta: i64) -> Outcome {
    let sum = add(entry.string()?, delta, NOT_AN_INTEGER)?;
    entry.set_string(sum.to_string().into())?;
    Ok(Reply::Integer(sum))
}

pub(crate) fn decrement_by(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    let delta = integer(&args[2])?.checked_neg();
    increment(entry, delta.ok_or(Error::fixed("decrement would overflow"))?)
}

pub(crate) fn length(entry: &KeyEntry) -> Outcome {
    Ok(Reply::count(entry.string()?.map_or(0, Bytes::len)))
}

pub(crate) fn increment_float(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    let old = Float::stored(entry.string()?).ok_or(NOT_A_FLOAT)?;
    let sum = old.sum(Float::parse(&args[2]).ok_or(NOT_A_FLOAT)?)?;
    entry.set_string(sum.clone())?;
    Ok(Reply::Bulk(sum))
}

pub(crate) fn append(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    entry.overwrite(entry.size(), &args[2]).map(Reply::count)
}

pub(crate) fn get_range(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    let (first, last, string) = (integer(&args[2])?, integer(&args[3])?, entry.bytes()?);
    let length = if is_reversed(first, last) { 0 } else { string.len() };
    Ok(bulk(&string[string_range(first, last, length)]))
}

pub(crate) fn set_range(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    let offset = usize::try_from(integer(&args[2])?);
    let offset = offset.map_err(|_| Error::fixed("offset is out of range"))?;
    let old_length = length(entry)?;
    if args[3].is_empty() {
        Ok(old_length)
    } else if offset.saturating_add(args[3].len()) > REDIS_STRING_BYTES_MAX {
        Err(Error::fixed("string exceeds maximum allowed size (proto-max-bulk-len)"))
    } else {
        entry.overwrite(offset, &args[3]).map(Reply::count)
    }
}

/// Unlike in a list, a `last` before the start stands for the first index.
pub(super) fn string_range(first: i64, last: i64, length: usize) -> Range<usize> {
    index_range(first, from_start(last, length).max(0), length)
}

/// For GETRANGE and BITCOUNT such a range is empty, even if both ends lie before the start.
pub(super) fn is_reversed(first: i64, last: i64) -> bool {
    last < first && first < 0
}

/// The value for each key of MSET or MSETNX. The last of a name wins.
fn pairs<'a>(command: &str, args: &'a [Bytes]) -> Result<BTreeMap<&'a Bytes, &'a Bytes>, Error> {
    if args.len().is_multiple_of(2) {
        return Err(Error::arity(command));
    }
    Ok(args[1..].chunks(2).map(|pair| (&pair[0], &pair[1])).collect())
}

/// Stores all of the values, or none.
fn store_all(keyspace: &mut Keyspace, pairs: BTreeMap<&Bytes, &Bytes>) -> Result<(), Error> {
    for (name, value) in &pairs {
        keyspace.entry(name)?.check_fits(value.len())?;
    }
    for (name, value) in pairs {
        let entry = keyspace.entry(name)?;
        entry.set_string(value.clone())?;
        entry.set_expiry(None, false);
    }
    Ok(())
}

fn with_ttl(unit: Unit, number: &Bytes) -> Options<'_> {
    Options { ttl: Some(Ttl::Set(unit, number)), ..Options::default() }
}

fn store(entry: &mut KeyEntry, args: &[Bytes], value: &Bytes, options: &Options<'_>) -> Outcome {
    let expiry = options.expiry(args, entry.now())?;
    let old = options.returns_old.then(|| get(entry)).transpose()?;
    if options.must_exist.is_some_and(|must_exist| must_exist != entry.exists()) {
        return Ok(old.unwrap_or(Reply::Null));
    }
    entry.set_string(value.clone())?;
    if !matches!(options.ttl, Some(Ttl::Keep)) {
        entry.set_expiry(expiry, options.is_absolute());
    }
    Ok(old.unwrap_or(OK))
}
