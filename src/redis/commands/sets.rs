//! Commands for sets.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::Entry;
use super::entry::Map;
use crate::protocol::register::{Kind, element_bytes};
use crate::redis::reply::{Error, Outcome, Reply};

pub(in crate::redis) fn members(entry: &mut Entry) -> Result<&Map, Error> {
    entry.map(Kind::Set)
}

pub(in crate::redis) fn add(entry: &mut Entry, args: &[Bytes]) -> Outcome {
    let (new, size) = select(members(entry)?, &args[2..], false);
    if !new.is_empty() {
        entry.change_map(Kind::Set, (size, 0), |members| {
            members.extend(new.iter().map(|&member| (member.clone(), Bytes::new())));
        })?;
    }
    Ok(Reply::count(new.len()))
}

pub(in crate::redis) fn remove(entry: &mut Entry, args: &[Bytes]) -> Outcome {
    let (old, size) = select(members(entry)?, &args[2..], true);
    if !old.is_empty() {
        entry.change_map(Kind::Set, (0, size), |members| {
            old.iter().for_each(|&member| _ = members.remove(member));
        })?;
    }
    Ok(Reply::count(old.len()))
}

/// The distinct names that are members, or those that are not, and their stored size.
fn select<'a>(members: &Map, names: &'a [Bytes], is_member: bool) -> (BTreeSet<&'a Bytes>, usize) {
    let selected: BTreeSet<&Bytes> =
        names.iter().filter(|name| members.contains_key(*name) == is_member).collect();
    let size = selected.iter().map(|name| element_bytes(name)).sum();
    (selected, size)
}
