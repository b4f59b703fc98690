//! Commands for hashes.

use bytes::Bytes;

use super::entry::Map;
use super::{Entry, add};
use crate::protocol::register::{Kind, element_bytes};
use crate::redis::reply::{Error, Outcome, Reply, integer, quoted};

pub(in crate::redis) fn fields(entry: &mut Entry) -> Result<&Map, Error> {
    entry.map(Kind::Hash)
}

pub(in crate::redis) fn get_many(entry: &mut Entry, args: &[Bytes]) -> Outcome {
    let fields = fields(entry)?;
    Ok(Reply::Array(args[2..].iter().map(|name| Reply::optional(fields.get(name))).collect()))
}

pub(in crate::redis) fn get_all(entry: &mut Entry) -> Outcome {
    Ok(Reply::Map(Reply::bulks(fields(entry)?.iter().flat_map(<[_; 2]>::from))))
}

pub(in crate::redis) fn set(entry: &mut Entry, args: &[Bytes]) -> Outcome {
    let (pairs, []) = args[2..].as_chunks::<2>() else {
        return Err(Error::arity(&quoted(&args[0].to_ascii_lowercase())));
    };
    insert(entry, pairs.iter().cloned().map(<(Bytes, Bytes)>::from).collect()).map(Reply::count)
}

pub(in crate::redis) fn set_if_absent(entry: &mut Entry, args: &[Bytes]) -> Outcome {
    if fields(entry)?.contains_key(&args[2]) { Ok(Reply::Integer(0)) } else { set(entry, args) }
}

pub(in crate::redis) fn increment(entry: &mut Entry, args: &[Bytes]) -> Outcome {
    let (name, delta) = (&args[2], integer(&args[3])?);
    let sum =
        add(fields(entry)?.get(name), delta, Error::fixed("ERR hash value is not an integer"))?;
    insert(entry, [(name.clone(), sum.to_string().into())].into())?;
    Ok(Reply::Integer(sum))
}

pub(in crate::redis) fn delete(entry: &mut Entry, args: &[Bytes]) -> Outcome {
    let old = present(fields(entry)?, &args[2..]);
    if !old.is_empty() {
        entry.change_map(Kind::Hash, (0, size(&old)), |fields| {
            old.keys().for_each(|name| _ = fields.remove(name));
        })?;
    }
    Ok(Reply::count(old.len()))
}

/// Returns how many of the fields are new.
fn insert(entry: &mut Entry, new: Map) -> Result<usize, Error> {
    let old = present(fields(entry)?, new.keys());
    let added = new.len() - old.len();
    entry.change_map(Kind::Hash, (size(&new), size(&old)), |fields| fields.extend(new))?;
    Ok(added)
}

fn present<'a>(fields: &Map, names: impl IntoIterator<Item = &'a Bytes>) -> Map {
    let found = names.into_iter().filter_map(|name| fields.get_key_value(name));
    found.map(|(name, value)| (name.clone(), value.clone())).collect()
}

fn size(fields: &Map) -> usize {
    fields.iter().map(|(name, value)| element_bytes(name) + element_bytes(value)).sum()
}
