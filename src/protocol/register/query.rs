//! Queries: linearizable reads of a range of the registers whose names share a prefix with a whole hash tag.
//!
//! The request's key is that prefix, and the rest of a name is its *sort key*. Replicas *list* the names that
//! they store in the range. The proposer merges a quorum's listings, and reads those registers in order.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut as _, Bytes};

use super::key::RegisterKey;
use super::state::State;
use crate::protocol::codec::{DecodeError, Reader, Write as _};
use crate::protocol::scan::{Direction, RangeScan};
use crate::types::Wall;

/// A page takes no further register once their values have this many bytes.
const PAGE_BYTES: u32 = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    /// The first sort key of the range.
    pub(crate) start: Bytes,
    /// The first sort key after the range, if any.
    pub(crate) end: Option<Bytes>,
    pub(crate) direction: Direction,
    /// The most items of the page. It has at least one, unless it has met only tombstones.
    pub(crate) limit: u32,
    pub(crate) keys_only: bool,
}

/// The first names of a range in the query's direction, including those of tombstones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listing {
    pub(crate) keys: Vec<RegisterKey>,
    /// Whether they reach the end of the range. Otherwise there is at least one.
    pub(crate) is_complete: bool,
}

/// What the value of a query's answer holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct QueryPage {
    pub(crate) items: Vec<QueryItem>,
    /// The last sort key that the page covers, unless it reaches the end of the range.
    pub(crate) last: Option<Bytes>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueryItem {
    pub(crate) sort: Bytes,
    pub(crate) version: u64,
    /// The number of a [`Kind`](super::Kind).
    pub(crate) kind: u8,
    /// Empty for a collection, and if the query wants only keys.
    pub(crate) value: Bytes,
    pub(crate) ttl_ms: Option<u64>,
}

impl Query {
    /// The records that one page covers at most, including tombstones.
    pub(crate) const RECORDS_MAX: u32 = 256;

    /// What each replica lists.
    pub(crate) fn scan(&self, prefix: &RegisterKey) -> RangeScan {
        let prefix = &prefix.stored().bytes()[..];
        let stored = |sort: &Bytes| Bytes::from([prefix, sort].concat());
        let end = self.end.as_ref().map_or_else(|| after_all_with(prefix), stored);
        RangeScan {
            keys: stored(&self.start)..end,
            direction: self.direction,
            count_max: Self::RECORDS_MAX,
            bytes_max: PAGE_BYTES,
        }
    }

    /// The page at the time `now`.
    ///
    /// # Errors
    /// The listed keys from the first one that it needs and that `states` lacks.
    pub(crate) fn page<'a>(
        &self,
        prefix: &RegisterKey,
        listing: &'a Listing,
        states: &BTreeMap<RegisterKey, State>,
        now: Wall,
    ) -> Result<QueryPage, &'a [RegisterKey]> {
        let mut page = QueryPage::default();
        let mut bytes = 0;
        for (index, key) in listing.keys.iter().enumerate() {
            let state = states.get(key).ok_or(&listing.keys[index..])?;
            let sort = key.stored().bytes().slice(prefix.stored().bytes().len()..);
            page.last = Some(sort.clone());
            if let Some(value) = &state.value {
                let shown = state.plain().ok().flatten().filter(|_| !self.keys_only);
                page.items.push(QueryItem {
                    sort,
                    version: state.version(),
                    kind: value.kind,
                    value: shown.cloned().unwrap_or_default(),
                    ttl_ms: state.ttl_ms(now),
                });
                bytes += value.bytes.len();
            }
            let is_full =
                page.items.len() >= self.limit.max(1) as usize || bytes >= PAGE_BYTES as usize;
            if is_full && index + 1 < listing.keys.len() {
                return Ok(page);
            }
        }
        page.last.take_if(|_| listing.is_complete);
        Ok(page)
    }
}

impl Listing {
    /// The names up to where every listing reaches. A name beyond that could follow one that is missing.
    pub(crate) fn merge(listings: &[&Self], scan: &RangeScan) -> Self {
        let direction = scan.direction;
        let ends = listings.iter().filter(|it| !it.is_complete).filter_map(|it| it.keys.last());
        let end = ends.min_by(|a, b| direction.order(a, b));
        let all: BTreeSet<&RegisterKey> = listings.iter().flat_map(|it| &it.keys).collect();
        let in_range = all.into_iter().filter(|key| scan.keys.contains(key.stored().bytes()));
        let mut keys: Vec<RegisterKey> = in_range.cloned().collect();
        keys.sort_by(|a, b| direction.order(a, b));
        keys.retain(|key| end.is_none_or(|end| direction.order(key, end).is_le()));
        let is_complete = end.is_none() && keys.len() <= Query::RECORDS_MAX as usize;
        keys.truncate(Query::RECORDS_MAX as usize);
        Self { keys, is_complete }
    }

    /// Adds those of the keys that lie in the part of the range that it covers.
    pub(crate) fn include<'a>(
        &mut self,
        keys: impl Iterator<Item = &'a RegisterKey>,
        scan: &RangeScan,
    ) {
        let is_listed = |key: &RegisterKey| {
            self.keys.binary_search_by(|it| scan.direction.order(it, key)).is_ok()
        };
        let new = keys.filter(|&key| scan.keys.contains(key.stored().bytes()) && !is_listed(key));
        let new = Self { keys: new.cloned().collect(), is_complete: true };
        if !new.keys.is_empty() {
            *self = Self::merge(&[self, &new], scan);
        }
    }
}

impl QueryPage {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.bool(self.last.is_some());
        self.last.iter().for_each(|last| out.bytes(last));
        for item in &self.items {
            out.bytes(&item.sort);
            out.put_u64_le(item.version);
            out.put_u8(item.kind);
            out.bytes(&item.value);
            out.varint(item.ttl_ms.unwrap_or(0));
        }
        out.into()
    }

    pub(crate) fn decode(value: Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader::new(value);
        let last = if r.bool()? { Some(r.bytes()?) } else { None };
        let mut items = Vec::new();
        while !r.is_at_end() {
            items.push(QueryItem {
                sort: r.bytes()?,
                version: r.u64()?,
                kind: r.u8()?,
                value: r.bytes()?,
                ttl_ms: Some(r.varint()?).filter(|ttl_ms| *ttl_ms != 0),
            });
        }
        Ok(Self { items, last })
    }
}

/// The first key after all that start with the stored key of a register.
fn after_all_with(prefix: &[u8]) -> Bytes {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX);
    let last = last.expect("the first byte is the number of a database");
    [&prefix[..last], &[prefix[last] + 1]].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::register::Value;
    use crate::types::Stamp;

    fn key(sort: char) -> RegisterKey {
        RegisterKey::new(format!("{{g}}{sort}").as_bytes()).unwrap()
    }

    /// One key for each letter. A final `+` marks it as incomplete.
    fn listing(sorts: &str) -> Listing {
        let keys = sorts.trim_end_matches('+').chars().map(key).collect();
        Listing { keys, is_complete: !sorts.ends_with('+') }
    }

    /// The range from `a` to `y`.
    fn scan(direction: Direction) -> RangeScan {
        let query = Query {
            start: "a".into(),
            end: Some("z".into()),
            direction,
            limit: 9,
            keys_only: false,
        };
        query.scan(&RegisterKey::new(b"{g}").unwrap())
    }

    #[test]
    fn a_listing_includes_other_keys_only_as_far_as_it_reaches() {
        for (direction, own, others, expected) in [
            (Direction::Forward, "bd", "abez", "abde"),
            (Direction::Forward, "bd+", "ce", "bcd+"),
            (Direction::Backward, "db+", "acde", "edcb+"),
        ] {
            let mut found = listing(own);
            found.include(listing(others).keys.iter(), &scan(direction));
            assert_eq!(found, listing(expected), "{own} and {others}");
        }
    }

    #[test]
    fn a_merged_listing_ends_where_the_shortest_one_does() {
        for (direction, first, second, merged) in [
            (Direction::Forward, "ac", "bd", "abcd"),
            (Direction::Forward, "ac+", "bde+", "abc+"),
            (Direction::Backward, "ec+", "da", "edc+"),
        ] {
            let found = Listing::merge(&[&listing(first), &listing(second)], &scan(direction));
            assert_eq!(found, listing(merged), "{first} and {second}");
        }
    }

    #[test]
    fn a_page_skips_tombstones_and_says_where_to_go_on() {
        let value = Value { kind: Value::PLAIN, bytes: "v".into(), expiry: None, margin_ms: 0 };
        let live = State { stamp: Stamp(1), changed: Stamp(1), value: Some(value) };
        let states = [('a', live.clone()), ('b', State::default()), ('c', live)];
        let states = states.into_iter().map(|(sort, state)| (key(sort), state)).collect();
        let prefix = RegisterKey::new(b"{g}").unwrap();
        let page = |limit, listed: &str| {
            let direction = Direction::Forward;
            let query = Query { start: "".into(), end: None, direction, limit, keys_only: false };
            let listing = listing(listed);
            let page = query.page(&prefix, &listing, &states, Wall(0)).map_err(<[_]>::len)?;
            let page = QueryPage::decode(page.encode()).unwrap();
            Ok::<_, usize>((page.items.len(), page.last))
        };
        assert_eq!(page(9, "abc"), Ok((2, None)));
        assert_eq!(page(2, "abc"), Ok((2, None)));
        assert_eq!(page(2, "abcd"), Ok((2, Some("c".into()))));
        assert_eq!(page(9, "b+"), Ok((0, Some("b".into()))));
        assert_eq!(page(9, "abcde"), Err(2));
    }
}
