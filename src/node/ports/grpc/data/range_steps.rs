//! Parses the steps of a `Commit` that cover a range, and encodes range versions.

use bytes::{BufMut as _, Bytes, BytesMut};
use coterie_proto as proto;
use coterie_protocol::codec;
use coterie_protocol::codec::{Checked as _, DecodeError, Reader, Write as _};
use coterie_protocol::model::register::{
    Query, QueryPage, RangeAction, RangeStep, RegisterKey, SortRange, digest,
};
use coterie_protocol::model::{Direction, just_after};

use super::register_range::{Selection, parse_range, truncate};
use crate::ports::request::Fields;
use crate::ports::scan::token::prefix_hash;

pub(super) struct OnRange {
    /// What the names of all its items start with. Roles are checked against it.
    pub(super) name_prefix: Vec<u8>,
    pub(super) step: RangeStep,
}

impl OnRange {
    pub(super) fn parse(
        fields: &mut Fields,
        group: &RegisterKey,
        range: &proto::SortRange,
        action: RangeAction,
    ) -> Self {
        let SortRange { mut start, mut end } = parse_range(fields, range);
        truncate(group, &mut start, &mut end);
        let name_prefix = [&group.name()[..], &range.prefix].concat();
        Self { name_prefix, step: RangeStep { range: SortRange { start, end }, action } }
    }

    pub(super) fn unchanged(
        fields: &mut Fields,
        group: &RegisterKey,
        version: Bytes,
    ) -> Option<Self> {
        let why = match decode(version) {
            Ok((owner, digest, range)) if owner == prefix_hash(&group.name()) => {
                return Some(Self::parse(fields, group, &range, RangeAction::Require(digest)));
            }
            Ok(_) => "the range version is from a query of another group",
            Err(_) => "the range version is damaged; pass it on unchanged",
        };
        fields.refuse("require_unchanged", why.to_owned())
    }
}

/// Identifies the part of the range that a page covers, and its items.
pub(super) fn range_version(selection: &Selection, query: &Query, page: &QueryPage) -> Bytes {
    let (start, end) = match (&page.last, query.direction) {
        (None, _) => (query.start.clone(), query.end.clone()),
        (Some(last), Direction::Forward) => (query.start.clone(), Some(just_after(last))),
        (Some(last), Direction::Backward) => (last.clone(), query.end.clone()),
    };
    let mut out = BytesMut::new();
    out.put_u64_le(prefix_hash(&selection.group().name()));
    out.put_u128_le(digest(page.items.iter().map(|item| (&item.sort[..], item.version))));
    out.bytes(selection.sort_prefix());
    out.bytes(&start);
    out.bool(end.is_some());
    end.iter().for_each(|end| out.bytes(end));
    out.put_crc();
    out.freeze()
}

/// The hash of its group, its digest and its range.
fn decode(version: Bytes) -> Result<(u64, u128, proto::SortRange), DecodeError> {
    let mut r = Reader::new(codec::checked(version)?);
    let (group, digest) = (r.u64()?, r.u128()?);
    let (prefix, gte) = (r.bytes()?, Some(r.bytes()?));
    let lt = if r.bool()? { Some(r.bytes()?) } else { None };
    r.end()?;
    Ok((group, digest, proto::SortRange { prefix, gte, lt, ..proto::SortRange::default() }))
}
