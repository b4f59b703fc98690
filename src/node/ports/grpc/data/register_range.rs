//! The range of sort keys that a query of a register group reads, and its page tokens.

use bytes::{Buf as _, BufMut as _, Bytes};
use coterie_base::{ClusterId, KEY_BYTES_MAX, Partition, Wall};
use coterie_proto as proto;
use coterie_protocol::codec::Write as _;
use coterie_protocol::model::register::{
    Form, Hold, PageInstant, Query, QueryPage, RegisterKey, SnapshotId, SortRange,
};
use coterie_protocol::model::{Direction, just_after};
use tonic::Status;

use super::ranges::refuse_token;
use crate::ports::request::Fields;
use crate::ports::scan::token::{PageToken, prefix_hash};

/// A bound may be longer than any sort key, as when a client appends to the last one.
const BOUND_BYTES_MAX: usize = KEY_BYTES_MAX;
/// The group decides the partition, so a token's partition is only a placeholder.
const TOKEN_PARTITION: Partition = Partition(0);
/// The first byte of a token that has a [`Since`] before the position. No position starts with it.
const SINCE: u8 = 0x80;

pub(super) struct Selection {
    /// The register whose name all items of the group start with.
    group: RegisterKey,
    sort_prefix: Bytes,
    /// The query of the first page.
    first: Query,
}

/// The evidence that all pages so far show one instant. The default is *torn*: they may show different instants.
#[derive(Clone, Copy, Default)]
pub(super) struct Since {
    /// The group's version at that instant, or 0 if the pages are torn.
    group_version: u64,
    /// When the first of their items expires.
    expiry: Wall,
}

impl Since {
    /// Adds the page of `query`. `earlier` is `None` for the first. Also returns whether all show one instant.
    pub(super) fn add(earlier: Option<Self>, query: &Query, page: &QueryPage) -> (Self, bool) {
        // A page from the earlier pages' snapshot shows their instant. Any other page does so only if the group's
        // version is unchanged and no earlier item has expired.
        let held = earlier.filter(|_| query.snapshot().is_some());
        let is_same = |it: &_| held.is_some() || earlier.is_none_or(|earlier| earlier.holds_at(it));
        let Some(instant) = page.instant.filter(is_same) else { return (Self::default(), false) };
        let ttl_ms = page.items.iter().filter_map(|item| item.ttl_ms).min().unwrap_or(u64::MAX);
        let own = Wall(instant.time.0.saturating_add(ttl_ms));
        let expiry = earlier.map_or(own, |it| it.expiry.min(own));
        let group_version = held.map_or(instant.group_version, |it| it.group_version);
        (Self { group_version, expiry }, true)
    }

    pub(super) fn is_torn(self) -> bool {
        self.group_version == 0
    }

    fn holds_at(self, instant: &PageInstant) -> bool {
        !self.is_torn() && self.group_version == instant.group_version && instant.time < self.expiry
    }

    /// Takes it off the front of a token, where it has 17 bytes. `None` for the empty token of a first page. A token
    /// without it counts as torn.
    pub(super) fn take(token: &mut Bytes) -> Option<Self> {
        if *token.first()? != SINCE || token.len() <= 17 {
            return Some(Self::default());
        }
        token.advance(1);
        Some(Self { group_version: token.get_u64_le(), expiry: Wall(token.get_u64_le()) })
    }

    /// Puts it in front of a token. The default leaves the token as it is.
    pub(super) fn put(self, token: Bytes) -> Bytes {
        if self.is_torn() {
            return token;
        }
        let mut out = vec![SINCE];
        out.put_u64_le(self.group_version);
        out.put_u64_le(self.expiry.0);
        out.extend_from_slice(&token);
        out.into()
    }
}

/// The sort keys that meet every condition.
pub(super) fn parse_range(fields: &mut Fields, range: &proto::SortRange) -> SortRange {
    let proto::SortRange { prefix, gte, gt, lte, lt } = range.clone();
    let bounds = [&gte, &gt, &lte, &lt].into_iter().flatten().chain([&prefix]);
    if let Some(bytes) = bounds.map(Bytes::len).max().filter(|it| *it > BOUND_BYTES_MAX) {
        let why = format!("a bound is limited to {BOUND_BYTES_MAX} bytes, but one has {bytes}");
        fields.refuse::<()>("range", why);
    }
    let starts = [gte, gt.as_deref().map(just_after)];
    let ends = [lt, lte.as_deref().map(just_after), after_all_with(&prefix)];
    SortRange {
        start: starts.into_iter().flatten().fold(prefix, Bytes::max),
        end: ends.into_iter().flatten().min(),
    }
}

/// Replicas do not decode a longer bound, and the rest of one cannot affect a comparison.
pub(super) fn truncate(group: &RegisterKey, start: &mut Bytes, end: &mut Option<Bytes>) {
    let bytes_max = RegisterKey::NAME_BYTES_MAX - group.name().len() + 1;
    end.iter_mut().chain([start]).for_each(|bound| bound.truncate(bytes_max));
}

impl Selection {
    pub(super) fn parse(message: &proto::RegisterQueryRequest, form: Form) -> Result<Self, Status> {
        let mut fields = Fields::default();
        let group = fields.register_item(&message.group, b"");
        let range = message.range.clone().unwrap_or_default();
        let SortRange { start, end } = parse_range(&mut fields, &range);
        let (Some(group), false) = (group, fields.any_refused()) else {
            return Err(fields.into_status());
        };
        let first = Query {
            start,
            end,
            direction: if message.reverse { Direction::Backward } else { Direction::Forward },
            limit: if message.limit == 0 { u32::MAX } else { message.limit },
            keys_only: message.keys_only,
            form,
            hold: None,
        };
        Ok(Self { group, sort_prefix: range.prefix, first })
    }

    pub(super) fn sort_prefix(&self) -> &Bytes {
        &self.sort_prefix
    }

    pub(super) fn group(&self) -> &RegisterKey {
        &self.group
    }

    /// What the names of all registers in the range start with.
    pub(super) fn common_prefix(&self) -> Vec<u8> {
        [&self.group.name()[..], &self.sort_prefix].concat()
    }

    /// The query of the page that follows `token`, or of the first one. `None` if its range is empty.
    /// A token can only narrow the range. The query holds a snapshot, which is the token's if that has one.
    pub(super) fn query_after(
        &self,
        token: Bytes,
        cluster: ClusterId,
    ) -> Result<Option<Query>, Status> {
        let (mut query, mut id) = (self.first.clone(), None);
        if !token.is_empty() {
            let token =
                PageToken::decode(token, cluster, self.fingerprint(), 1).map_err(refuse_token)?;
            query.continue_after(&token.after);
            id = token.snapshot;
        }
        truncate(&self.group, &mut query.start, &mut query.end);
        query.hold = Some(Hold::new(id, query.keys(&self.group)));
        Ok(query.end.as_ref().is_none_or(|end| query.start < *end).then_some(query))
    }

    /// The token that continues after the sort key `last`.
    pub(super) fn token(
        &self,
        last: Bytes,
        snapshot: Option<SnapshotId>,
        cluster: ClusterId,
    ) -> Bytes {
        let prefix = self.fingerprint();
        PageToken { cluster, prefix, partition: TOKEN_PARTITION, after: last, snapshot }.encode()
    }

    /// Ties a page token to the group, the range and the direction.
    fn fingerprint(&self) -> u64 {
        let mut out = Vec::new();
        out.bytes(&self.group.name());
        out.bool(self.first.direction == Direction::Backward);
        out.bytes(&self.first.start);
        if let Some(end) = &self.first.end {
            out.bytes(end);
        }
        prefix_hash(&out)
    }
}

/// The first sort key after all that start with `prefix`, if there is one.
pub(super) fn after_all_with(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat().into())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The longest group leaves one byte for sort keys, so most bounds are truncated.
    const LONG_GROUP: [u8; 2046] = [b'g'; 2046];

    fn sort(bytes_max: usize) -> impl Strategy<Value = Bytes> {
        let byte = prop::sample::select(vec![0, 1, 0xfe, 0xff]);
        prop::collection::vec(byte, 0..=bytes_max).prop_map(Bytes::from)
    }

    proptest! {
        #[test]
        fn a_query_covers_the_sort_keys_that_meet_every_condition_and_follow_the_token(
            prefix in sort(2),
            [gte, gt, lte, lt, last] in prop::array::uniform5(prop::option::weighted(0.3, sort(3))),
            reverse: bool,
            key in sort(1),
        ) {
            let expected = key.starts_with(&prefix)
                && gte.as_ref().is_none_or(|it| key >= *it)
                && gt.as_ref().is_none_or(|it| key > *it)
                && lte.as_ref().is_none_or(|it| key <= *it)
                && lt.as_ref().is_none_or(|it| key < *it)
                && last.as_ref().is_none_or(|it| if reverse { key < *it } else { key > *it });
            let message = proto::RegisterQueryRequest {
                group: LONG_GROUP.to_vec().into(),
                range: Some(proto::SortRange { prefix, gte, gt, lte, lt }),
                reverse,
                ..Default::default()
            };
            let selection = Selection::parse(&message, Form::Page).unwrap();
            let token = last.map_or_default(|it| selection.token(it, None, ClusterId(1)));
            let query = selection.query_after(token, ClusterId(1)).unwrap();
            let is_covered =
                query.is_some_and(|it| it.start <= key && it.end.is_none_or(|end| key < end));
            prop_assert_eq!(is_covered, expected);
        }
    }
}
