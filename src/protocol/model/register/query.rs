//! Queries: linearizable reads of a range of the registers whose names share a prefix with a complete hash tag.
//!
//! The request's key is that prefix, and the rest of a name is its *sort key*. Replicas *list* the names that
//! they store in the range. The proposer merges a quorum's listings, and reads those registers in order.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::{BufMut as _, Bytes};
use coterie_base::Wall;

use super::key::RegisterKey;
use super::range::{SortRange, TurnLimit};
use super::snapshot::{Hold, Kept, SnapshotId};
use super::state::{Ballot, RegisterState};
use crate::codec::{DecodeError, Reader, Write as _};
use crate::model::scan::{Direction, RangeScan, just_after};

/// The size of a page that stock gRPC clients accept, even with one more value.
const PAGE_BYTES: usize = 1 << 20;
const BASIC_RECORDS_MAX: usize = 256;
/// Start the encoding of a page that has an instant, without and with a snapshot. Other pages start with 0 or 1.
const INSTANT: u8 = 2;
const SNAPSHOT: u8 = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    /// The first sort key of the range.
    pub start: Bytes,
    /// The first sort key after the range, if any.
    pub end: Option<Bytes>,
    pub direction: Direction,
    /// The most items of the page. It has at least one, unless it has met only tombstones.
    pub limit: u32,
    pub keys_only: bool,
    pub form: Form,
    pub hold: Option<Hold>,
}

/// How much a page holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// Up to 256 records, without a [`PageInstant`].
    Basic,
    /// Up to 1 MiB.
    Page,
    /// As much as a turn reads.
    LargePage,
    /// A large page for tools. It can cover the whole partition, so its sort keys are complete stored keys.
    /// It has the values of collections too.
    Stored,
    /// For a scan, with a hold and with whole stored keys. The answer is a [`KeptPage`](super::KeptPage).
    Kept,
}

/// The first names of a range in the query's direction, including those of tombstones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    pub keys: Vec<RegisterKey>,
    /// Whether they reach the end of the range.
    pub is_complete: bool,
    /// One for each key, in the proposer's own listing. They are never sent.
    pub copies: Vec<Option<LocalCopy>>,
}

/// What the proposer stores under a name, unless it can expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalCopy {
    pub ballot: Ballot,
    pub exists: bool,
}

/// The registers that a turn has loaded, as a reader sees them.
#[derive(Clone, Copy)]
pub struct Loaded<'a> {
    pub present: &'a BTreeMap<RegisterKey, RegisterState>,
    /// Set if it continues a snapshot.
    pub kept: Option<&'a Kept>,
}

/// What the value of a query's answer holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueryPage {
    pub items: Vec<QueryItem>,
    /// The last sort key that the page covers, unless it reaches the end of the range.
    pub last: Option<Bytes>,
    pub instant: Option<PageInstant>,
}

/// When a page was read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PageInstant {
    /// If two pages have the same one, other than zero, the group was not written between them.
    pub group_version: u64,
    /// What the TTLs count from.
    pub time: Wall,
    /// Whether the page has ended early, because writers were waiting.
    pub is_hurried: bool,
    /// The snapshot that serves the next page, if the query has opened or continued one and has not ended.
    pub snapshot: Option<SnapshotId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryItem {
    pub sort: Bytes,
    pub version: u64,
    /// The number of a [`Kind`](super::Kind).
    pub kind: u8,
    /// Empty if the query wants only keys, and for a collection unless it is [`Form::Stored`].
    pub value: Bytes,
    pub ttl_ms: Option<u64>,
}

/// How far the loaded registers fill a page.
pub struct Coverage {
    /// The listed records that the page covers.
    pub records: usize,
    /// The size of their keys and values.
    pub bytes: usize,
    /// Whether it takes no further record.
    pub(crate) is_finished: bool,
    /// Whether the reader needs another page, because this one reaches neither the end nor the limit.
    pub(crate) goes_on: bool,
}

impl Form {
    /// The forms of a query without a hold. They are encoded by position.
    pub(crate) const ALL: [Self; 4] = [Self::Basic, Self::Page, Self::LargePage, Self::Stored];
    /// The same with a hold.
    pub(crate) const HELD: [Self; 3] = [Self::Page, Self::LargePage, Self::Kept];

    /// A page takes no further register once it has this many bytes.
    pub fn bytes_max(self) -> usize {
        match self {
            Self::Kept => PAGE_BYTES / 4,
            Self::Basic | Self::Page => PAGE_BYTES,
            Self::LargePage | Self::Stored => TurnLimit::BYTES_MAX,
        }
    }
}

impl<'a> Loaded<'a> {
    pub fn get(self, key: &RegisterKey) -> Option<&'a RegisterState> {
        let present = self.present.get(key)?;
        Some(self.kept.map_or(present, |kept| kept.state_of(key, present)))
    }
}

impl Query {
    /// The stored keys of its range. `key` is that of the request.
    pub fn keys(&self, key: &RegisterKey) -> Range<Bytes> {
        SortRange { start: self.start.clone(), end: self.end.clone() }.stored(self.prefix(key))
    }

    /// The range and the limits of the first listing round.
    pub fn scan(&self, key: &RegisterKey) -> RangeScan {
        // Even a small limit lists many names, because some may be tombstones, which do not count toward it.
        let count = (self.limit as usize).min(self.items_max()).max(BASIC_RECORDS_MAX);
        RangeScan {
            keys: self.keys(key),
            direction: self.direction,
            count_max: u32::try_from(count).unwrap_or(u32::MAX),
            bytes_max: u32::try_from(self.form.bytes_max()).unwrap_or(u32::MAX),
        }
    }

    /// The snapshot that it continues.
    pub fn snapshot(&self) -> Option<SnapshotId> {
        self.hold.as_ref()?.id
    }

    /// Its hold, if it asks only for kept states.
    pub(crate) fn hold_of_scan(&self) -> Option<&Hold> {
        self.hold.as_ref().filter(|_| self.form == Form::Kept)
    }

    /// A page ends after this many items, or after as many tombstones that had to be loaded.
    pub fn items_max(&self) -> usize {
        let most = if self.form == Form::Basic { BASIC_RECORDS_MAX } else { TurnLimit::ITEMS_MAX };
        self.hold.as_ref().map_or(most, |hold| (hold.page_items as usize).clamp(1, most))
    }

    pub(crate) fn coverage(&self, listing: &Listing, loaded: Loaded<'_>) -> Coverage {
        let (mut records, mut bytes, mut items) = (0, 0, 0);
        let items_max = self.items_max().min(self.limit.max(1) as usize);
        let mut is_full = false;
        for key in &listing.keys {
            let Some(state) = loaded.get(key).filter(|_| !is_full) else { break };
            records += 1;
            // A snapshot may show a smaller, earlier state, but the turn has loaded the present one all the same.
            bytes += key.stored().bytes().len() + state.size().max(loaded.present[key].size());
            items += usize::from(state.value.is_some());
            is_full = items >= items_max
                || bytes >= self.form.bytes_max()
                || records - items >= self.items_max();
        }
        let is_last = listing.is_complete && records == listing.keys.len();
        let goes_on = !is_last && items < self.limit as usize;
        Coverage { records, bytes, is_finished: is_full || is_last, goes_on }
    }

    /// The page of the covered records at the time `now`. `key` is that of the request.
    pub fn page(
        &self,
        key: &RegisterKey,
        listing: &Listing,
        coverage: &Coverage,
        loaded: Loaded<'_>,
        now: Wall,
    ) -> QueryPage {
        let covered = &listing.keys[..coverage.records];
        let prefix = self.prefix(key).len();
        let sort = |key: &RegisterKey| key.stored().bytes().slice(prefix..);
        let item = |key: &RegisterKey| {
            let state = loaded.get(key)?;
            let value = state.value.as_ref()?;
            let is_shown = !self.keys_only && (self.form == Form::Stored || state.plain().is_ok());
            Some(QueryItem {
                sort: sort(key),
                version: state.version(),
                kind: value.kind,
                value: if is_shown { value.bytes.clone() } else { Bytes::new() },
                ttl_ms: state.ttl_ms(now),
            })
        };
        let is_last = listing.is_complete && covered.len() == listing.keys.len();
        let last = covered.last().filter(|_| !is_last).map(sort);
        QueryPage { items: covered.iter().filter_map(item).collect(), last, instant: None }
    }

    /// Makes it the query of the page that follows the sort key `last`. It can only narrow the range.
    pub fn continue_after(&mut self, last: &Bytes) {
        match self.direction {
            Direction::Forward => {
                self.start = self.start.clone().max([last, &[0][..]].concat().into());
            }
            Direction::Backward => self.end = self.end.iter().chain([last]).min().cloned(),
        }
    }

    fn prefix<'a>(&self, key: &'a RegisterKey) -> &'a [u8] {
        if matches!(self.form, Form::Stored | Form::Kept) { &[] } else { key.stored().bytes() }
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
        Self { keys, is_complete: end.is_none(), copies: Vec::new() }
    }

    /// The part of the range that it covers.
    pub fn reach(&self, scan: &RangeScan) -> Range<Bytes> {
        let Range { start, end } = scan.keys.clone();
        let last = self.keys.last().map(|it| it.stored().bytes());
        match (last, scan.direction) {
            _ if self.is_complete => start.clone()..end.max(start),
            (None, _) => start.clone()..start,
            (Some(last), Direction::Forward) => start..just_after(last),
            (Some(last), Direction::Backward) => last.clone()..end,
        }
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
        let reach = self.reach(scan);
        let new = keys.filter(|&key| reach.contains(key.stored().bytes()) && !is_listed(key));
        let new = Self { keys: new.cloned().collect(), is_complete: true, copies: Vec::new() };
        if !new.keys.is_empty() {
            *self = Self::merge(&[self, &new], scan);
        }
    }
}

impl QueryPage {
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.items.iter().map(|it| it.value.len() + 32).sum());
        if let Some(PageInstant { group_version, time, is_hurried, snapshot }) = self.instant {
            out.put_u8(if snapshot.is_some() { SNAPSHOT } else { INSTANT });
            out.put_u64_le(group_version);
            out.put_u64_le(time.0);
            out.bool(is_hurried);
            snapshot.iter().for_each(|id| id.encode(&mut out));
        }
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

    pub fn decode(value: Bytes) -> Result<Self, DecodeError> {
        let has_snapshot = value.first() == Some(&SNAPSHOT);
        let has_instant = has_snapshot || value.first() == Some(&INSTANT);
        let mut r = Reader::new(value.slice(usize::from(has_instant)..));
        let mut instant = None;
        if has_instant {
            let (group_version, time, is_hurried) = (r.u64()?, Wall(r.u64()?), r.bool()?);
            let snapshot = has_snapshot.then(|| SnapshotId::decode(&mut r)).transpose()?;
            instant = Some(PageInstant { group_version, time, is_hurried, snapshot });
        }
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
        Ok(Self { items, last, instant })
    }
}

#[cfg(test)]
mod tests {
    use coterie_base::{RoundNumber, Stamp};

    use super::*;
    use crate::model::register::Value;

    fn key(sort: char) -> RegisterKey {
        RegisterKey::new(format!("{{g}}{sort}").as_bytes()).unwrap()
    }

    /// One key for each letter. A final `+` marks it as incomplete.
    fn listing(sorts: &str) -> Listing {
        let keys = sorts.trim_end_matches('+').chars().map(key).collect();
        Listing { keys, is_complete: !sorts.ends_with('+'), copies: Vec::new() }
    }

    /// The range from `a` to `y`.
    fn scan(direction: Direction) -> RangeScan {
        let query = Query {
            start: "a".into(),
            end: Some("z".into()),
            direction,
            limit: 9,
            keys_only: false,
            form: Form::Basic,
            hold: None,
        };
        query.scan(&RegisterKey::new(b"{g}").unwrap())
    }

    #[test]
    fn pages_are_encoded_as_in_bd75b339() {
        let item = QueryItem {
            sort: "a".into(),
            version: 1,
            kind: 2,
            value: "v".into(),
            ttl_ms: Some(300),
        };
        let instant =
            Some(PageInstant { group_version: 4, time: Wall(5), is_hurried: true, snapshot: None });
        crate::wire::assert_same_bytes(
            include_str!("../../../../tests/fixtures/bd75b339/wire/query-pages.hex"),
            &[
                QueryPage::default(),
                QueryPage { items: vec![item], last: Some("b".into()), instant },
            ],
            QueryPage::encode,
            |bytes| QueryPage::decode(bytes).unwrap(),
        );
    }

    #[test]
    fn a_page_with_a_snapshot_is_encoded_as_in_b6b42fbb() {
        let snapshot = Some(SnapshotId { stamp: Stamp(300), round: RoundNumber(6), time: Wall(7) });
        let instant =
            Some(PageInstant { group_version: 4, time: Wall(5), is_hurried: false, snapshot });
        crate::wire::assert_same_bytes(
            include_str!("../../../../tests/fixtures/b6b42fbb/wire/query-pages.hex"),
            &[QueryPage { items: vec![], last: Some("b".into()), instant }],
            QueryPage::encode,
            |bytes| QueryPage::decode(bytes).unwrap(),
        );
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
    fn a_page_skips_tombstones_and_reports_where_the_next_one_starts() {
        let value = Value { kind: Value::PLAIN, bytes: "v".into(), expiry: None, margin_ms: 0 };
        let live = RegisterState { stamp: Stamp(1), changed: Stamp(1), value: Some(value) };
        let states = [('a', live.clone()), ('b', RegisterState::default()), ('c', live)];
        let states = states.into_iter().map(|(sort, state)| (key(sort), state)).collect();
        let prefix = RegisterKey::new(b"{g}").unwrap();
        let page = |limit, listed: &str| {
            let direction = Direction::Forward;
            let query = Query {
                start: "".into(),
                end: None,
                direction,
                limit,
                keys_only: false,
                form: Form::Basic,
                hold: None,
            };
            let listing = listing(listed);
            let loaded = Loaded { present: &states, kept: None };
            let coverage = query.coverage(&listing, loaded);
            let missing = listing.keys.len() - coverage.records;
            if missing > 0 && !coverage.is_finished {
                return Err(missing);
            }
            let page = query.page(&prefix, &listing, &coverage, loaded, Wall(0));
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
