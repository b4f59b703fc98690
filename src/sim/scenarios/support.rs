//! Helpers that several scenario files share.

use bytes::Bytes;

use crate::protocol::op::Op;
use crate::protocol::quorum::Consistency;
use crate::protocol::record::{Record, Sibling};
use crate::types::Key;

pub(super) fn key(name: &str) -> Key {
    Key::new(name.to_owned()).unwrap()
}

pub(super) fn set(name: &str, value: &str, consistency: Consistency) -> Op {
    Op::set(key(name), value.to_owned().into(), consistency)
}

pub(super) fn values(record: Option<&Record>) -> Vec<Bytes> {
    let siblings = record.map(Record::siblings).unwrap_or_default();
    siblings.iter().filter_map(Sibling::value).cloned().collect()
}
