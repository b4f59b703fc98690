//! Helpers that several scenario files share.

use bytes::Bytes;
use coterie_base::Key;
use coterie_protocol::model::{Action, Consistency, Op, Put, Record, Sibling};
use coterie_protocol::step::Tuning;

use crate::Scenario;

pub(super) fn key(name: &str) -> Key {
    Key::new(name.to_owned()).unwrap()
}

pub(super) fn set(name: &str, value: &str, consistency: Consistency) -> Op {
    Op::set(key(name), value.to_owned().into(), consistency)
}

pub(super) fn values(record: Option<&Record>) -> Vec<Bytes> {
    let siblings = record.map_or_default(Record::siblings);
    siblings.iter().filter_map(Sibling::value).cloned().collect()
}

pub(super) fn write(name: &str, put: Put, consistency: Consistency) -> Op {
    Op { key: key(name), consistency, strict: false, sloppy: false, action: Action::Put(put) }
}

/// A cluster, and a key whose replicas are the first three nodes.
pub(super) fn cluster_with_key(nodes: usize) -> (Scenario, String) {
    let s = Scenario::new(nodes);
    let key = s.key_of(&[0, 1, 2]);
    (s, key)
}

/// The same with sloppy quorums.
pub(super) fn sloppy_cluster_with_key(nodes: usize) -> (Scenario, String) {
    let s = Scenario::sloppy(nodes, Tuning::default());
    let key = s.key_of(&[0, 1, 2]);
    (s, key)
}
