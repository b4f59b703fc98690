//! Commands for sets.

use bytes::Bytes;
use coterie_protocol::model::register::Kind;

use super::select::sample;
use super::{KeyEntry, Keyspace, bulk, unsigned};
use crate::reply::{Outcome, Reply, SYNTAX};

pub(crate) fn length(entry: &mut KeyEntry) -> Outcome {
    Ok(Reply::count(entry.collection(Kind::Set)?.len()))
}

pub(crate) fn get_all(entry: &mut KeyEntry) -> Outcome {
    Ok(Reply::Set(entry.collection(Kind::Set)?.iter().map(|item| bulk(item.0)).collect()))
}

pub(crate) fn contains(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    Ok(Reply::count(entry.collection(Kind::Set)?.find(&args[2]).len()))
}

pub(crate) fn contains_many(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    let set = entry.collection(Kind::Set)?;
    Ok(Reply::Array(args[2..].iter().map(|name| Reply::count(set.find(name).len())).collect()))
}

pub(crate) fn add(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    entry.insert(Kind::Set, args[2..].chunks(1)).map(Reply::count)
}

pub(crate) fn remove(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    entry.remove(Kind::Set, &args[2..]).map(Reply::count)
}

/// `SMOVE source destination member`.
pub(crate) fn move_member(keyspace: &mut Keyspace, args: &[Bytes]) -> Outcome {
    let source = keyspace.entry(&args[1])?.collection(Kind::Set)?;
    if source.is_empty() {
        return Ok(Reply::Integer(0));
    }
    let is_member = !source.find(&args[3]).is_empty();
    let destination = keyspace.entry(&args[2])?;
    destination.check_kind(Kind::Set)?;
    if is_member && args[1] != args[2] {
        // Only the insertion can fail.
        destination.insert(Kind::Set, [&args[3..]])?;
        keyspace.entry(&args[1])?.remove(Kind::Set, &args[3..])?;
    }
    Ok(Reply::count(is_member))
}

pub(crate) fn pop(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    let count = match &args[2..] {
        [] => 1,
        [count] => unsigned(count)?,
        _ => return Err(SYNTAX),
    };
    let set = entry.collection(Kind::Set)?;
    let indexes = sample(set.len(), count);
    let popped: Vec<_> =
        indexes.iter().filter_map(|&at| Some(set.starting_at(at).next()?.0)).collect();
    entry.remove_at(Kind::Set, indexes)?;
    Ok(if args.len() == 2 {
        Reply::optional(popped.first())
    } else {
        Reply::Set(Reply::bulks(&popped))
    })
}
