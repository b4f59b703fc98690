//! Sorted sets.
//!
//! They are stored like hashes, in the order of their members. A rank or a range therefore reads
//! every member, but sorts only those that it returns.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::{Bound, Range, RangeBounds as _};

use bytes::Bytes;
use coterie_protocol::model::register::{Kind, Score};

use super::collection::Collection;
use super::float::NOT_A_FLOAT;
use super::{KeyEntry, bulk, index_range, select, unsigned};
use crate::reply::{Error, Outcome, Reply, SYNTAX, integer, is};

const KIND: Kind = Kind::SortedSet;
const NOT_A_NUMBER: Error = Error::fixed("resulting score is not a number (NaN)");
const EVERYTHING: Range<usize> = 0..usize::MAX;

/// What the two ends of a range are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum By {
    Rank,
    Score,
    Lex,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    Ascending,
    Descending,
}

type Item<'a> = (Score, &'a [u8]);

enum Interval<'a> {
    Ranks(i64, i64),
    Scores(Bound<Score>, Bound<Score>),
    Members(Bound<Member<'a>>, Bound<Member<'a>>),
}

#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Member<'a> {
    BelowAll,
    Named(&'a [u8]),
    AboveAll,
}

pub(crate) fn add(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    const OPTIONS: [&str; 6] = ["nx", "xx", "gt", "lt", "ch", "incr"];
    let given = args[2..].iter().take_while(|word| OPTIONS.iter().any(|name| is(word, name)));
    let (options, words) = args[2..].split_at(given.count());
    let [nx, xx, gt, lt, ch, incr] = OPTIONS.map(|name| options.iter().any(|word| is(word, name)));
    let (pairs @ [_, ..], []) = words.as_chunks::<2>() else { return Err(SYNTAX) };
    forbid(nx && xx, "XX and NX options at the same time are not compatible")?;
    forbid(
        (nx && (gt || lt)) || (gt && lt),
        "GT, LT, and/or NX options at the same time are not compatible",
    )?;
    forbid(incr && pairs.len() > 1, "INCR option supports a single increment-element pair")?;
    let scores = pairs.iter().map(|[text, _]| Score::parse(text).ok_or(NOT_A_FLOAT));
    let scores = scores.collect::<Result<Vec<_>, _>>()?;

    let all = entry.collection(KIND)?;
    let (mut changes, mut counted, mut last) = (BTreeMap::<Bytes, Score>::new(), 0_usize, None);
    for ([_, member], mut new) in pairs.iter().zip(scores) {
        let old = changes.get(member).copied().or_else(|| score_of(all, member));
        if (nx && old.is_some()) || (xx && old.is_none()) {
            continue;
        }
        if incr && let Some(old) = old {
            new = old.checked_add(new).ok_or(NOT_A_NUMBER)?;
        }
        if old.is_some_and(|old| (gt && new <= old) || (lt && new >= old)) {
            continue;
        }
        last = Some(new);
        if old != Some(new) {
            changes.insert(member.clone(), new);
            counted += usize::from(ch || old.is_none());
        }
    }
    let changes: Vec<_> =
        changes.into_iter().flat_map(|(name, new)| [name, new.encode()]).collect();
    entry.insert(KIND, changes.chunks(2))?;
    Ok(if incr { last.map_or(Reply::Null, double) } else { Reply::count(counted) })
}

pub(crate) fn increment(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    add(entry, &[&args[..2], &[Bytes::from("incr")][..], &args[2..]].concat())
}

pub(crate) fn remove(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    entry.remove(KIND, &args[2..]).map(Reply::count)
}

pub(crate) fn length(entry: &mut KeyEntry) -> Outcome {
    Ok(Reply::count(entry.collection(KIND)?.len()))
}

pub(crate) fn score(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    Ok(score_of(entry.collection(KIND)?, &args[2]).map_or(Reply::Null, double))
}

pub(crate) fn scores(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    let all = entry.collection(KIND)?;
    let found = args[2..].iter().map(|member| score_of(all, member).map_or(Reply::Null, double));
    Ok(Reply::Array(found.collect()))
}

pub(crate) fn rank(entry: &mut KeyEntry, args: &[Bytes], order: Order) -> Outcome {
    let with_score = match &args[3..] {
        [] => false,
        [word] if is(word, "withscore") => true,
        [_] => return Err(SYNTAX),
        _ => {
            return Err(Error::arity(if order == Order::Ascending { "zrank" } else { "zrevrank" }));
        }
    };
    let all = entry.collection(KIND)?;
    let Some(score) = score_of(all, &args[2]) else {
        return Ok(if with_score { Reply::NullArray } else { Reply::Null });
    };
    let ahead = items(all).filter(|it| order.compare(*it, (score, &args[2][..])).is_lt());
    let rank = Reply::count(ahead.count());
    Ok(if with_score { Reply::Array(vec![rank, double(score)]) } else { rank })
}

pub(crate) fn count(entry: &mut KeyEntry, args: &[Bytes], by: By) -> Outcome {
    let interval = Interval::parse(by, &args[2], &args[3])?;
    Ok(Reply::count(items(entry.collection(KIND)?).filter(|it| interval.admits(*it)).count()))
}

/// The older forms of ZRANGE have a `form` in their name, and refuse the options that would set it.
pub(crate) fn range(entry: &mut KeyEntry, args: &[Bytes], form: Option<(By, Order)>) -> Outcome {
    let (mut by, mut order) = form.unzip();
    let (mut with_scores, mut offset, mut limit) = (false, 0_i64, -1_i64);
    let mut words = args[4..].iter();
    while let Some(word) = words.next() {
        match &word.to_ascii_lowercase()[..] {
            b"withscores" => with_scores = true,
            b"limit" => {
                let (first, second) = words.next().zip(words.next()).ok_or(SYNTAX)?;
                (offset, limit) = (integer(first)?, integer(second)?);
            }
            b"rev" if order.is_none() => order = Some(Order::Descending),
            b"byscore" if by.is_none() => by = Some(By::Score),
            b"bylex" if by.is_none() => by = Some(By::Lex),
            _ => return Err(SYNTAX),
        }
    }
    let (by, order) = (by.unwrap_or(By::Rank), order.unwrap_or(Order::Ascending));
    forbid(
        by == By::Rank && limit != -1,
        "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
    )?;
    forbid(
        by == By::Lex && with_scores,
        "syntax error, WITHSCORES not supported in combination with BYLEX",
    )?;
    let (min, max) = if by != By::Rank && order == Order::Descending { (3, 2) } else { (2, 3) };
    let interval = Interval::parse(by, &args[min], &args[max])?;
    // A negative offset skips everything, and a negative limit is none.
    let [offset, limit] = [offset, limit].map(|it| usize::try_from(it).unwrap_or(usize::MAX));
    let found = interval.find(entry.collection(KIND)?, order, offset..offset.saturating_add(limit));
    Ok(if with_scores {
        Reply::Pairs(scored(&found))
    } else {
        Reply::Array(found.iter().map(|it| bulk(it.1)).collect())
    })
}

pub(crate) fn trim(entry: &mut KeyEntry, args: &[Bytes], by: By) -> Outcome {
    let interval = Interval::parse(by, &args[2], &args[3])?;
    let names = members(&interval.find(entry.collection(KIND)?, Order::Ascending, EVERYTHING));
    entry.remove(KIND, &names).map(Reply::count)
}

pub(crate) fn pop(entry: &mut KeyEntry, args: &[Bytes], order: Order) -> Outcome {
    let count = match &args[2..] {
        [] => 1,
        [count] => unsigned(count)?,
        _ => return Err(SYNTAX),
    };
    let found = order.slice(items(entry.collection(KIND)?).collect(), 0..count);
    let (names, popped) = (members(&found), scored(&found));
    entry.remove(KIND, &names)?;
    Ok(if args.len() == 2 { Reply::Array(popped) } else { Reply::Pairs(popped) })
}

pub(crate) fn random(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    select::random(entry, args, KIND)
}

pub(crate) fn scan(entry: &mut KeyEntry, args: &[Bytes]) -> Outcome {
    select::scan(entry, args, KIND)
}

impl Order {
    fn compare(self, a: Item<'_>, b: Item<'_>) -> Ordering {
        if self == Self::Ascending { a.cmp(&b) } else { b.cmp(&a) }
    }

    /// The items that sorting would put at these ranks.
    fn slice(self, mut items: Vec<Item<'_>>, ranks: Range<usize>) -> Vec<Item<'_>> {
        if ranks.end < items.len() {
            items.select_nth_unstable_by(ranks.end, |a, b| self.compare(*a, *b));
            items.truncate(ranks.end);
        }
        if ranks.start >= items.len() {
            return Vec::new();
        }
        items.select_nth_unstable_by(ranks.start, |a, b| self.compare(*a, *b));
        items.drain(..ranks.start);
        items.sort_unstable_by(|a, b| self.compare(*a, *b));
        items
    }
}

impl<'a> Interval<'a> {
    fn parse(by: By, min: &'a [u8], max: &'a [u8]) -> Result<Self, Error> {
        Ok(match by {
            By::Rank => Self::Ranks(integer(min)?, integer(max)?),
            By::Score => Self::Scores(score_bound(min)?, score_bound(max)?),
            By::Lex => Self::Members(member_bound(min)?, member_bound(max)?),
        })
    }

    fn admits(&self, (score, member): Item<'_>) -> bool {
        match *self {
            Self::Ranks(..) => true,
            Self::Scores(min, max) => (min, max).contains(&score),
            Self::Members(min, max) => (min, max).contains(&Member::Named(member)),
        }
    }

    /// `limit` picks among the matches. It does not apply to an interval of ranks.
    fn find<'b>(&self, all: &'b Collection, order: Order, limit: Range<usize>) -> Vec<Item<'b>> {
        let ranks = match *self {
            Self::Ranks(first, last) => index_range(first, last, all.len()),
            Self::Scores(..) | Self::Members(..) => limit,
        };
        order.slice(items(all).filter(|it| self.admits(*it)).collect(), ranks)
    }
}

fn score_bound(text: &[u8]) -> Result<Bound<Score>, Error> {
    let number = |it: &[u8]| if it.is_empty() { Some(Score::ZERO) } else { Score::nearest(it) };
    // Valkey reads a bound as a C string.
    let bound = match text.split(|byte| *byte == 0).next().unwrap_or(text) {
        [b'(', rest @ ..] => number(rest).map(Bound::Excluded),
        whole => number(whole).map(Bound::Included),
    };
    bound.ok_or(Error::fixed("min or max is not a float"))
}

fn member_bound(text: &[u8]) -> Result<Bound<Member<'_>>, Error> {
    match text {
        b"-" => Ok(Bound::Excluded(Member::BelowAll)),
        b"+" => Ok(Bound::Excluded(Member::AboveAll)),
        [b'(', name @ ..] => Ok(Bound::Excluded(Member::Named(name))),
        [b'[', name @ ..] => Ok(Bound::Included(Member::Named(name))),
        _ => Err(Error::fixed("min or max not valid string range item")),
    }
}

fn forbid(is_violated: bool, error: &'static str) -> Result<(), Error> {
    if is_violated { Err(Error::fixed(error)) } else { Ok(()) }
}

fn items(all: &Collection) -> impl Iterator<Item = Item<'_>> {
    all.iter().filter_map(|(member, stored)| Some((Score::decode(stored)?, member)))
}

fn score_of(all: &Collection, member: &[u8]) -> Option<Score> {
    Score::decode(&all.get(member)?)
}

fn members(items: &[Item<'_>]) -> Vec<Bytes> {
    items.iter().map(|it| Bytes::copy_from_slice(it.1)).collect()
}

fn scored(items: &[Item<'_>]) -> Vec<Reply> {
    items.iter().flat_map(|&(score, member)| [bulk(member), double(score)]).collect()
}

fn double(score: Score) -> Reply {
    Reply::Double(score.to_string().into())
}
