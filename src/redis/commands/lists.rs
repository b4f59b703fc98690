//! Commands for lists.

use std::ops::Range;

use bytes::Bytes;
use coterie_protocol::model::register::Kind::List;

use super::{KeyEntry, Keyspace, directed, index_range, unsigned};
use crate::reply::{Error, OK, Outcome, Reply, SYNTAX, integer, is, quoted};

const ZERO_RANK: Error = Error::fixed(
    "RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
     or use negative to start from the end of the list",
);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Left,
    Right,
}

impl End {
    fn parse(word: &[u8]) -> Result<Self, Error> {
        let ends = [("left", Self::Left), ("right", Self::Right)];
        ends.into_iter().find(|(name, _)| is(word, name)).map(|(_, end)| end).ok_or(SYNTAX)
    }

    /// The indexes of the `count` elements at this end of a list.
    fn range(self, count: usize, length: usize) -> Range<usize> {
        if self == Self::Left { 0..count } else { length - count..length }
    }
}

pub(crate) fn length(entry: &mut KeyEntry) -> Outcome {
    Ok(Reply::count(entry.collection(List)?.len()))
}

pub(crate) fn push(entry: &mut KeyEntry, args: &[Bytes], end: End) -> Outcome {
    let (mut new, mut at) = (args[2..].to_vec(), 0);
    match end {
        End::Left => new.reverse(),
        End::Right => at = entry.collection(List)?.len(),
    }
    entry.edit(List, &[(at..at, &new[..])])?;
    length(entry)
}

pub(crate) fn push_if_present(entry: &mut KeyEntry, args: &[Bytes], end: End) -> Outcome {
    if entry.exists() { push(entry, args, end) } else { Ok(Reply::Integer(0)) }
}

pub(crate) fn pop(entry: &mut KeyEntry, args: &[Bytes], end: End) -> Outcome {
    let count = match &args[2..] {
        [] => None,
        [count] => Some(unsigned(count)?),
        _ => return Err(Error::arity(&quoted(&args[0].to_ascii_lowercase()))),
    };
    let list = entry.collection(List)?;
    let length = list.len();
    let range = end.range(count.unwrap_or(1).min(length), length);
    let mut popped = read(entry, range.clone())?;
    if end == End::Right {
        popped.reverse();
    }
    entry.remove_at(List, range.collect())?;
    Ok(match count {
        None => popped.pop().unwrap_or(Reply::Null),
        Some(_) if length == 0 => Reply::NullArray,
        Some(_) => Reply::Array(popped),
    })
}

/// `LMOVE source destination from to`.
pub(crate) fn move_between_ends(keyspace: &mut Keyspace, args: &[Bytes]) -> Outcome {
    move_element(keyspace, args, End::parse(&args[3])?, End::parse(&args[4])?)
}

pub(crate) fn move_element(keyspace: &mut Keyspace, args: &[Bytes], from: End, to: End) -> Outcome {
    let source = keyspace.entry(&args[1])?.collection(List)?;
    if source.is_empty() {
        return Ok(Reply::Null);
    }
    let taken = from.range(1, source.len());
    let moved: Vec<_> = source.starting_at(taken.start).take(1).map(|item| item.0).collect();
    let destination = keyspace.entry(&args[2])?;
    let insertion = (to.range(0, destination.collection(List)?.len()), &moved[..]);
    let removal = (taken, &[][..]);
    if args[1] == args[2] {
        // In one step, the list neither exceeds its limit nor becomes empty and loses its TTL.
        let edits = if to == End::Left { [insertion, removal] } else { [removal, insertion] };
        destination.edit(List, &edits)?;
    } else {
        // Only the insertion can fail.
        destination.edit(List, &[insertion])?;
        keyspace.entry(&args[1])?.edit(List, &[removal])?;
    }
    Ok(Reply::optional(moved.first()))
}

pub(crate) fn index(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    if entry.collection(List)?.is_empty() {
        return Ok(Reply::Null);
    }
    let range = parse_range(entry, &args[2], &args[2])?;
    Ok(read(entry, range)?.pop().unwrap_or(Reply::Null))
}

pub(crate) fn range(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    let range = parse_range(entry, &args[2], &args[3])?;
    read(entry, range).map(Reply::Array)
}

pub(crate) fn trim(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    let (kept, length) = (parse_range(entry, &args[2], &args[3])?, entry.collection(List)?.len());
    entry.edit(List, &[(0..kept.start, &[][..]), (kept.end..length, &[][..])]).map(|()| OK)
}

pub(crate) fn set(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    if entry.collection(List)?.is_empty() {
        return Err(Error::fixed("no such key"));
    }
    let range = parse_range(entry, &args[2], &args[2])?;
    if range.is_empty() {
        return Err(Error::fixed("index out of range"));
    }
    entry.edit(List, &[(range, &args[3..])]).map(|()| OK)
}

pub(crate) fn insert(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    let side = ["before", "after"].iter().position(|it| is(&args[2], it)).ok_or(SYNTAX)?;
    let pivot = entry.collection(List)?.iter().position(|item| args[3] == item.0);
    let Some(pivot) = pivot else { return Ok(Reply::Integer(-i64::from(entry.exists()))) };
    entry.edit(List, &[(pivot + side..pivot + side, &args[4..])])?;
    length(entry)
}

pub(crate) fn remove(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    let (count, is_backward) = directed(&args[2])?;
    let mut found = search(entry, &args[3], is_backward, usize::MAX)?;
    found.truncate(or_unlimited(count));
    entry.remove_at(List, found).map(Reply::count)
}

pub(crate) fn position(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    let (mut rank, mut is_backward, mut count, mut depth) = (1, false, None, usize::MAX);
    let limit = |name: &str, text: &Bytes| {
        unsigned(text).map(or_unlimited).map_err(|_| format!("{name} can't be negative"))
    };
    for option in args[3..].chunks(2) {
        match option {
            [name, value] if is(name, "rank") && is(value, "0") => return Err(ZERO_RANK),
            [name, value] if is(name, "rank") => (rank, is_backward) = directed(value)?,
            [name, value] if is(name, "count") => count = Some(limit("COUNT", value)?),
            [name, value] if is(name, "maxlen") => depth = limit("MAXLEN", value)?,
            _ => return Err(SYNTAX),
        }
    }
    let found = search(entry, &args[2], is_backward, depth)?;
    let mut found = found.into_iter().skip(rank - 1).map(Reply::count);
    Ok(match count {
        Some(count) => Reply::Array(found.take(count).collect()),
        None => found.next().unwrap_or(Reply::Null),
    })
}

/// The indexes of `wanted` among the `depth` elements at one end, nearest first.
fn search(
    entry: &mut KeyEntry,
    wanted: &[u8],
    is_backward: bool,
    depth: usize,
) -> Result<Vec<usize>, Error> {
    let list = entry.collection(List)?;
    let skipped = if is_backward { list.len().saturating_sub(depth) } else { 0 };
    let items = list.iter().enumerate().skip(skipped).take(depth);
    let mut found: Vec<_> = items.filter(|(_, item)| item.0 == wanted).map(|it| it.0).collect();
    if is_backward {
        found.reverse();
    }
    Ok(found)
}

fn or_unlimited(count: usize) -> usize {
    if count == 0 { usize::MAX } else { count }
}

fn read(entry: &mut KeyEntry, range: Range<usize>) -> Result<Vec<Reply>, Error> {
    let items = entry.collection(List)?.starting_at(range.start).take(range.len());
    Ok(items.map(|item| Reply::Bulk(item.0)).collect())
}

fn parse_range(entry: &mut KeyEntry, first: &[u8], last: &[u8]) -> Result<Range<usize>, Error> {
    Ok(index_range(integer(first)?, integer(last)?, entry.collection(List)?.len()))
}
