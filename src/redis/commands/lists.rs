//! Commands for lists.

use std::ops::Range;

use bytes::Bytes;

use super::Entry;
use crate::protocol::register::element_bytes;
use crate::redis::reply::{Error, OK, Outcome, Reply, integer, quoted};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::redis) enum End {
    Left,
    Right,
}

pub(in crate::redis) fn length(entry: &mut Entry) -> Outcome {
    Ok(Reply::count(entry.list()?.len()))
}

pub(in crate::redis) fn push(entry: &mut Entry, args: &[Bytes], end: End) -> Outcome {
    let new = args[2..].iter().cloned();
    entry.change_list((size(&args[2..]), 0), |list| match end {
        End::Left => new.for_each(|element| list.push_front(element)),
        End::Right => list.extend(new),
    })?;
    length(entry)
}

pub(in crate::redis) fn pop(entry: &mut Entry, args: &[Bytes], end: End) -> Outcome {
    let count = match &args[2..] {
        [] => None,
        [count] => {
            let count = integer(count).ok().and_then(|count| usize::try_from(count).ok());
            Some(count.ok_or(Error::fixed("ERR value is out of range, must be positive"))?)
        }
        _ => return Err(Error::arity(&quoted(&args[0].to_ascii_lowercase()))),
    };
    let list = entry.list()?;
    let (length, taken) = (list.len(), count.unwrap_or(1).min(list.len()));
    let (mut popped, kept) = match end {
        End::Left => (Reply::bulks(list.iter().take(taken)), taken..length),
        End::Right => (Reply::bulks(list.iter().rev().take(taken)), 0..length - taken),
    };
    if taken > 0 {
        keep(entry, kept)?;
    }
    Ok(match count {
        None => popped.pop().unwrap_or(Reply::Null),
        Some(_) if length == 0 => Reply::NullArray,
        Some(_) => Reply::Array(popped),
    })
}

pub(in crate::redis) fn index(entry: &mut Entry, args: &[Bytes]) -> Outcome {
    let list = entry.list()?;
    if list.is_empty() {
        return Ok(Reply::Null);
    }
    let at = usize::try_from(from_start(integer(&args[2])?, list.len())).ok();
    Ok(Reply::optional(at.and_then(|at| list.get(at))))
}

pub(in crate::redis) fn range(entry: &mut Entry, args: &[Bytes]) -> Outcome {
    let range = parse_range(entry, args)?;
    Ok(Reply::Array(Reply::bulks(entry.list()?.range(range))))
}

pub(in crate::redis) fn trim(entry: &mut Entry, args: &[Bytes]) -> Outcome {
    let range = parse_range(entry, args)?;
    keep(entry, range).map(|()| OK)
}

fn keep(entry: &mut Entry, range: Range<usize>) -> Result<(), Error> {
    let list = entry.list()?;
    let removed = size(list.range(..range.start).chain(list.range(range.end..)));
    entry.change_list((0, removed), |list| {
        list.truncate(range.end);
        list.drain(..range.start);
    })
}

/// The elements from the index `args[2]` up to and including `args[3]`.
fn parse_range(entry: &mut Entry, args: &[Bytes]) -> Result<Range<usize>, Error> {
    let (first, last) = (integer(&args[2])?, integer(&args[3])?);
    let length = entry.list()?.len();
    let within = |at: i64| usize::try_from(at).unwrap_or(0).min(length);
    let start = within(from_start(first, length));
    Ok(start..within(from_start(last, length).saturating_add(1)).max(start))
}

/// A negative index counts from the end.
fn from_start(index: i64, length: usize) -> i64 {
    if index < 0 { index.saturating_add_unsigned(length as u64) } else { index }
}

fn size<'a>(elements: impl IntoIterator<Item = &'a Bytes>) -> usize {
    elements.into_iter().map(|element| element_bytes(element)).sum()
}
