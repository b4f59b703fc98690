//! The range of sort keys that a query of a register group reads, and its page tokens.

use bytes::Bytes;
use tonic::Status;

use super::ranges::refuse_token;
use crate::api::request::Fields;
use crate::api::scan::token::{PageToken, prefix_hash};
use crate::proto;
use crate::protocol::codec::Write as _;
use crate::protocol::register::{Query, RegisterKey};
use crate::protocol::scan::Direction;
use crate::types::{ClusterId, KEY_BYTES_MAX, Partition};

/// A bound may be longer than any sort key, as when a client appends to the last one.
const BOUND_BYTES_MAX: usize = KEY_BYTES_MAX;
/// The group decides the partition, so tokens name the only one of a ring of one.
const TOKEN_PARTITION: Partition = Partition(0);

pub(super) struct Selection {
    /// The register whose name all items of the group start with.
    group: RegisterKey,
    sort_prefix: Bytes,
    /// The query of the first page.
    first: Query,
}

impl Selection {
    pub(super) fn parse(message: &proto::RegisterQueryRequest) -> Result<Self, Status> {
        let mut fields = Fields::default();
        let group = fields.register_item(&message.group, b"");
        let proto::SortRange { prefix, gte, gt, lte, lt } =
            message.range.clone().unwrap_or_default();
        let bounds = [&gte, &gt, &lte, &lt].into_iter().flatten().chain([&prefix]);
        if let Some(bytes) = bounds.map(Bytes::len).max().filter(|it| *it > BOUND_BYTES_MAX) {
            let why = format!("a bound is limited to {BOUND_BYTES_MAX} bytes, but one has {bytes}");
            fields.refuse::<()>("range", why);
        }
        let (Some(group), false) = (group, fields.any_refused()) else {
            return Err(fields.into_status());
        };
        let starts = [gte, gt.as_deref().map(just_after)];
        let ends = [lt, lte.as_deref().map(just_after), after_all_with(&prefix)];
        let first = Query {
            start: starts.into_iter().flatten().fold(prefix.clone(), Bytes::max),
            end: ends.into_iter().flatten().min(),
            direction: if message.reverse { Direction::Backward } else { Direction::Forward },
            limit: if message.limit == 0 { u32::MAX } else { message.limit },
            keys_only: message.keys_only,
        };
        Ok(Self { group, sort_prefix: prefix, first })
    }

    pub(super) fn group(&self) -> &RegisterKey {
        &self.group
    }

    /// What the names of all registers in the range start with.
    pub(super) fn common_prefix(&self) -> Vec<u8> {
        [&self.group.name()[..], &self.sort_prefix].concat()
    }

    /// The query of the page that follows `token`, or of the first one. `None` if its range is empty.
    /// A token can only narrow the range.
    pub(super) fn query_after(
        &self,
        token: Bytes,
        cluster: ClusterId,
    ) -> Result<Option<Query>, Status> {
        let mut query = self.first.clone();
        if !token.is_empty() {
            let token = PageToken::decode(token, cluster, self.fingerprint(), 1);
            let last = token.map_err(refuse_token)?.after;
            match query.direction {
                Direction::Forward => query.start = query.start.max(just_after(&last)),
                Direction::Backward => query.end = query.end.into_iter().chain([last]).min(),
            }
        }
        // Replicas do not decode a longer bound, and the rest of one cannot affect a comparison.
        let bytes_max = RegisterKey::NAME_BYTES_MAX - self.group.name().len() + 1;
        query.start.truncate(bytes_max);
        if let Some(end) = &mut query.end {
            end.truncate(bytes_max);
        }
        Ok(query.end.as_ref().is_none_or(|end| query.start < *end).then_some(query))
    }

    /// The token that continues after the sort key `last`.
    pub(super) fn token(&self, last: Bytes, cluster: ClusterId) -> Bytes {
        let prefix = self.fingerprint();
        PageToken { cluster, prefix, partition: TOKEN_PARTITION, after: last }.encode()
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

fn just_after(sort: &[u8]) -> Bytes {
    [sort, &[0]].concat().into()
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
            let selection = Selection::parse(&message).unwrap();
            let token = last.map(|it| selection.token(it, ClusterId(1))).unwrap_or_default();
            let query = selection.query_after(token, ClusterId(1)).unwrap();
            let is_covered =
                query.is_some_and(|it| it.start <= key && it.end.is_none_or(|end| key < end));
            prop_assert_eq!(is_covered, expected);
        }
    }
}
