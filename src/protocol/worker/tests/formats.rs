//! Record formats: which one is written, and what happens to one that this build does not know.

use coterie_base::{Actor, Dot, Stamp, Wall};

use super::*;
use crate::model::{Content, Record, Sibling};

/// The position of the format byte in a stored record, after the checksum.
const FORMAT_AT: usize = 4;

/// An intact record of `key` in a format of the future.
fn newer_record(key: &Key) -> Bytes {
    let canonical = b"\x09from a later release";
    let length = u16::try_from(key.bytes().len()).unwrap().to_le_bytes();
    let summed =
        [&key.partition(64).0.to_le_bytes(), &length, &key.bytes()[..], canonical].concat();
    [&crc32fast::hash(&summed).to_le_bytes()[..], canonical].concat().into()
}

#[test]
fn a_write_turns_a_record_of_format_1_into_format_2() {
    let (mut cluster, key) = (Cluster::new(3, 3), Key::new("k").unwrap());
    let old = record_at(Dot::new(Actor(1), Stamp(1)), "old");
    (0..3).for_each(|node| cluster.store(node, &key, &old));
    assert_eq!(cluster.nodes[2].disk[&place(&key)][FORMAT_AT], 1);
    cluster.set(0, &key, "v");
    assert_eq!(cluster.nodes[2].disk[&place(&key)][FORMAT_AT], 2);
}

#[test]
fn a_record_whose_expired_value_is_freed_gets_format_3() {
    let (mut cluster, key) = (Cluster::new(3, 3), Key::new("k").unwrap());
    let (dot, content) = (Dot::new(Actor(1), Stamp(1)), Content::Value(vec![0; 99].into()));
    let expired = Sibling { dot, content, expiry: Some(Wall(1)), request: None };
    let record = Record::default().write(Record::default().seen(), expired);
    cluster.nodes[0]
        .disk
        .insert(place(&key), record.seal(key.partition(64), &key).stored().clone());
    cluster.restart(0);
    cluster.input(0, WorkerInput::DiskFull(true));
    cluster.pass(5 * SECOND);
    assert_eq!(cluster.nodes[0].disk[&place(&key)][FORMAT_AT], 3);
}

#[test]
fn a_record_in_a_newer_format_is_neither_dropped_nor_counted_as_damage() {
    let (mut cluster, key) = Cluster::new(3, 3).with_value("v");
    cluster.nodes[0].disk.insert(place(&key), newer_record(&key));
    let hint = (Space::Hints, RecordId::hint(&name(1), key.partition(64), &key).store_key());
    cluster.nodes[0].disk.insert(hint.clone(), newer_record(&key));
    cluster.restart(0);
    for via in [0, 1] {
        assert_eq!(cluster.get(via, &key, Consistency::Quorum), ["v"]);
        cluster.scan(via, key.partition(64), Consistency::All);
    }
    cluster.set(1, &key, "w");
    cluster.pass(5 * SECOND);
    assert_eq!(cluster.nodes[0].disk[&place(&key)], newer_record(&key));
    assert_eq!(cluster.nodes[0].disk[&hint], newer_record(&key));
    assert_eq!(cluster.stats(0).records_lost, 0);
    assert!(cluster.stats(0).store_reads_failed > 0);
}
