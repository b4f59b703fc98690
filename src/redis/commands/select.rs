//! Scans and random samples of a hash, a set or a sorted set.

use bytes::Bytes;
use coterie_protocol::model::register::{Kind, Score};

use super::{KeyEntry, bulk, directed};
use crate::glob::Glob;
use crate::reply::{Error, Outcome, Reply, SYNTAX, integer, is};

/// Bounds a sample with repeats, which the size of the collection does not.
const DRAWS_MAX: usize = 1 << 18;
/// What a pattern may cost beyond a few steps for each byte. Other keys wait meanwhile.
const MATCH_STEPS_MAX: usize = 1 << 24;

/// Returns every match in one call, as Redis does for a small collection.
pub(crate) fn scan(entry: &mut KeyEntry, args: &[Bytes], kind: Kind) -> Outcome {
    if !str::from_utf8(&args[2]).is_ok_and(|cursor| cursor.parse::<u64>().is_ok()) {
        return Err(Error::fixed("invalid cursor"));
    }
    let all = entry.collection(kind)?;
    // Redis ignores the options if the key is absent.
    let (glob, with_values) = scan_options(if all.is_empty() { &[] } else { &args[3..] }, kind)?;
    let (mut found, mut steps) = (Vec::new(), MATCH_STEPS_MAX + 4 * all.size());
    let mut items: Vec<_> = all.iter().collect();
    if kind == Kind::SortedSet {
        items.sort_by_key(|it| Score::decode(it.1));
    }
    for (name, value) in items {
        let matches = glob.matches_within(name, &mut steps);
        if matches.ok_or_else(|| Error::refusal("the pattern takes too long to match"))? {
            found.push(bulk(name));
            if with_values {
                found.push(score(value, kind).map_or_else(|| bulk(value), Reply::Bulk));
            }
        }
    }
    Ok(Reply::Array(vec![Reply::text("0"), Reply::Array(found)]))
}

/// A negative count allows repeats.
pub(crate) fn random(entry: &mut KeyEntry, args: &[Bytes], kind: Kind) -> Outcome {
    if kind == Kind::Set && args.len() > 3 {
        return Err(SYNTAX);
    }
    let (count, repeats) = args.get(2).map_or(Ok((1, false)), |it| directed(it))?;
    let with_values = match &args[2..] {
        [] | [_] => false,
        [_, word] if is(word, if kind == Kind::Hash { "withvalues" } else { "withscores" }) => true,
        _ => return Err(SYNTAX),
    };
    // With values, the reply has twice as many elements, and that number must fit an `i64`.
    if with_values && count as u64 >= 1 << 62 {
        return Err(Error::fixed("value is out of range"));
    }
    let all = entry.collection(kind)?;
    let indexes = if !repeats || all.is_empty() {
        sample(all.len(), count)
    } else if count <= DRAWS_MAX {
        (0..count).map(|_| rand::random_range(0..all.len())).collect()
    } else {
        return Err(Error::refusal(format!(
            "value is out of range: the lowest count is -{DRAWS_MAX}"
        )));
    };
    let mut drawn = Vec::new();
    for (name, value) in indexes.into_iter().filter_map(|at| all.starting_at(at).next()) {
        drawn.push(Reply::Bulk(name));
        if with_values {
            drawn.push(score(&value, kind).map_or(Reply::Bulk(value), Reply::Double));
        }
    }
    Ok(match args.len() {
        2 => drawn.pop().unwrap_or(Reply::Null),
        3 => Reply::Array(drawn),
        _ => Reply::Pairs(drawn),
    })
}

/// Up to `count` distinct indexes below `length`.
pub(super) fn sample(length: usize, count: usize) -> Vec<usize> {
    if count >= length {
        return (0..length).collect();
    }
    rand::seq::index::sample(&mut rand::rng(), length, count).into_vec()
}

/// The pattern, and whether values are wanted.
fn scan_options(words: &[Bytes], kind: Kind) -> Result<(Glob, bool), Error> {
    let (mut pattern, mut with_values, mut words) = (&b"*"[..], kind.has_pairs(), words.iter());
    while let Some(word) = words.next() {
        match (&word.to_ascii_lowercase()[..], kind) {
            (b"match", _) => pattern = &words.next().ok_or(SYNTAX)?[..],
            (b"count", _) if integer(words.next().ok_or(SYNTAX)?)? > 0 => {}
            (b"novalues", Kind::Hash) | (b"noscores", Kind::SortedSet) => with_values = false,
            (b"novalues", _) => {
                return Err(Error::fixed("NOVALUES option can only be used in HSCAN"));
            }
            (b"noscores", _) => {
                return Err(Error::fixed("NOSCORES option can only be used in ZSCAN"));
            }
            _ => return Err(SYNTAX),
        }
    }
    Ok((Glob::new(pattern)?, with_values))
}

/// The text of an item's value, if that is a score.
fn score(value: &[u8], kind: Kind) -> Option<Bytes> {
    Score::decode(value).filter(|_| kind == Kind::SortedSet).map(|it| it.to_string().into())
}
