//! Commands for hashes.

use bytes::Bytes;
use coterie_protocol::model::register::Kind;

use super::float::{Float, NOT_A_FLOAT};
use super::{KeyEntry, add, bulk};
use crate::reply::{Error, Outcome, Reply, integer, quoted};

pub(crate) fn length(entry: &mut KeyEntry) -> Outcome {
    Ok(Reply::count(entry.collection(Kind::Hash)?.len()))
}

pub(crate) fn get(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    Ok(field(entry, args)?.map_or(Reply::Null, Reply::Bulk))
}

pub(crate) fn contains(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    Ok(Reply::count(field(entry, args)?.is_some()))
}

pub(crate) fn value_length(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    Ok(Reply::count(field(entry, args)?.unwrap_or_default().len()))
}

pub(crate) fn get_many(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    let hash = entry.collection(Kind::Hash)?;
    let values = args[2..].iter().map(|name| hash.get(name).map_or(Reply::Null, Reply::Bulk));
    Ok(Reply::Array(values.collect()))
}

pub(crate) fn get_all(entry: &mut KeyEntry) -> Outcome {
    let elements = entry.collection(Kind::Hash)?.starting_at(0).flat_map(<[_; 2]>::from);
    Ok(Reply::Map(elements.map(Reply::Bulk).collect()))
}

pub(crate) fn names(entry: &mut KeyEntry) -> Outcome {
    Ok(Reply::Array(entry.collection(Kind::Hash)?.iter().map(|item| bulk(item.0)).collect()))
}

pub(crate) fn values(entry: &mut KeyEntry) -> Outcome {
    Ok(Reply::Array(entry.collection(Kind::Hash)?.iter().map(|item| bulk(item.1)).collect()))
}

pub(crate) fn set(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    if !args.len().is_multiple_of(2) {
        return Err(Error::arity(&quoted(&args[0].to_ascii_lowercase())));
    }
    entry.insert(Kind::Hash, args[2..].chunks(2)).map(Reply::count)
}

pub(crate) fn set_if_absent(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    if field(entry, args)?.is_some() { Ok(Reply::Integer(0)) } else { set(entry, args) }
}

pub(crate) fn increment(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    let (delta, old) = (integer(&args[3])?, field(entry, args)?);
    let sum = add(old.as_ref(), delta, Error::fixed("hash value is not an integer"))?;
    entry.insert(Kind::Hash, [args[2].clone(), sum.to_string().into()].chunks(2))?;
    Ok(Reply::Integer(sum))
}

pub(crate) fn increment_float(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    let delta = Float::parse(&args[3]).ok_or(NOT_A_FLOAT)?;
    if matches!(delta, Float::Infinite) {
        return Err(Error::fixed("value is NaN or Infinity"));
    }
    let old = Float::stored(field(entry, args)?.as_ref());
    let sum = old.ok_or(Error::fixed("hash value is not a float"))?.sum(delta)?;
    entry.insert(Kind::Hash, [args[2].clone(), sum.clone()].chunks(2))?;
    Ok(Reply::Bulk(sum))
}

pub(crate) fn delete(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    entry.remove(Kind::Hash, &args[2..]).map(Reply::count)
}

/// The value of the field `args[2]`.
fn field(entry: &mut KeyEntry, args: &[Bytes]) -> Result<Option<Bytes>, Error> {
    Ok(entry.collection(Kind::Hash)?.get(&args[2]))
}
