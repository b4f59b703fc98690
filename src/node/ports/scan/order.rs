//! Decides in which order a scan returns its keys, and which range it covers.

use std::ops::Range;

use bytes::Bytes;
use coterie_base::{KEY_BYTES_MAX, item, register_item};
use coterie_proto as proto;
use coterie_protocol::model::{Direction, intersection, just_after, with_prefix};

use super::pager::{Selection, group_prefix};
use super::token::prefix_hash;
use crate::ports::request::Fields;

/// What a scan is reading. A page token belongs to one stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScanStage {
    Partitions,
    Keys,
    /// Like `Keys`, but it has passed over a register with a hash tag, so `Tags` follows.
    KeysBeforeTags,
    /// Like `Partitions`, for only the registers with a hash tag. In key order, those of one tag are not adjacent,
    /// and could not be shown as of one instant.
    Tags,
}

/// How a scan in key order reads.
#[derive(Clone, Debug)]
pub(super) struct KeyOrder {
    /// Stored keys.
    pub(super) keys: Range<Bytes>,
    pub(super) direction: Direction,
    /// Whether it shows only the first item of each group.
    pub(super) groups: bool,
    /// Whether the client has asked for it. Otherwise, registers with a hash tag are left for [`ScanStage::Tags`].
    pub(super) is_explicit: bool,
}

impl KeyOrder {
    /// The order of a request, if it were read by key.
    pub(super) fn of(
        message: &proto::ScanRequest,
        selection: &Selection,
        fields: &mut Fields,
    ) -> Option<Self> {
        let is_explicit = message.key_order.is_some() || message.limit > 0;
        if is_explicit && message.unsorted {
            return fields.refuse("unsorted", "it excludes key_order and limit".to_owned());
        } else if is_explicit && selection.partial {
            return fields
                .refuse("key_order", "a partial scan has no key order or limit".to_owned());
        } else if is_explicit && selection.registers && selection.prefix.is_empty() {
            return fields.refuse("all_databases", "it excludes key_order and limit".to_owned());
        }
        let proto::KeyOrder { gte, gt, lte, lt, reverse, groups } =
            message.key_order.clone().unwrap_or_default();
        let mut keys = with_prefix(&selection.prefix);
        for (bound, is_lower, is_inclusive) in
            [(gte, true, true), (gt, true, false), (lte, false, true), (lt, false, false)]
        {
            let Some(name) = bound else { continue };
            let named = match keys_named(&name, groups, selection) {
                Ok(named) => named,
                Err(why) => return fields.refuse("key_order", why),
            };
            let edge = if is_lower == is_inclusive { named.start } else { named.end };
            let half = if is_lower { edge..keys.end.clone() } else { keys.start.clone()..edge };
            keys = intersection(&keys, &half);
        }
        let direction = if reverse { Direction::Backward } else { Direction::Forward };
        Some(Self { keys, direction, groups, is_explicit })
    }

    /// The stage in which a scan starts.
    pub(super) fn first_stage(&self, selection: &Selection, is_unsorted: bool) -> ScanStage {
        // A register's prefix starts with its database, and one partition is in key order anyway.
        let has_prefix = selection.prefix.len() > usize::from(selection.registers);
        let is_default = has_prefix && !selection.partial && selection.only_partition().is_none();
        if self.is_explicit || is_default && !is_unsorted {
            ScanStage::Keys
        } else {
            ScanStage::Partitions
        }
    }

    /// The stages from which a scan can resume.
    pub(super) fn stages(&self) -> &'static [ScanStage] {
        if self.is_explicit {
            &[ScanStage::Keys]
        } else {
            &[ScanStage::Partitions, ScanStage::Keys, ScanStage::KeysBeforeTags, ScanStage::Tags]
        }
    }

    /// Ties a page token to its stage and to all that selects keys.
    pub(super) fn fingerprint(&self, stage: ScanStage, selection: &Selection) -> u64 {
        if stage == ScanStage::Partitions {
            return prefix_hash(&selection.prefix);
        }
        let flags =
            [self.direction == Direction::Backward, self.groups, selection.registers].map(u8::from);
        let bounds = [&self.keys.start, &self.keys.end].map(|it| prefix_hash(it).to_le_bytes());
        prefix_hash(&[bounds.as_flattened(), &flags, &[stage as u8]].concat())
    }
}

/// The stored keys of the group of which this is an item.
pub(super) fn group_of(stored: &Bytes, registers: bool) -> Option<Range<Bytes>> {
    let prefix = if registers {
        group_prefix(stored)?
    } else {
        item::group_prefix(&item::decode(stored)?.group).into()
    };
    Some(with_prefix(&prefix))
}

/// The stored keys that a bound names: one key, or the items of a group.
fn keys_named(name: &[u8], is_group: bool, selection: &Selection) -> Result<Range<Bytes>, String> {
    let space = &selection.prefix[..usize::from(selection.registers)];
    let stored = match (is_group && !name.is_empty(), selection.registers) {
        (true, true) => register_item::encode(name, b"").map_err(|it| it.to_string())?,
        (true, false) => item::group_prefix(name).into(),
        (false, _) => Bytes::copy_from_slice(name),
    };
    let stored = Bytes::from([space, &stored].concat());
    if stored.len() > KEY_BYTES_MAX {
        let (most, bytes) = (KEY_BYTES_MAX - space.len(), stored.len() - space.len());
        return Err(format!("a bound is limited to {most} bytes, but one has {bytes}"));
    }
    Ok(if is_group && !name.is_empty() {
        with_prefix(&stored)
    } else {
        stored.clone()..just_after(&stored)
    })
}
