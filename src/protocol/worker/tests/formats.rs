//! Record formats: which one is written, and what happens to one that this build does not know.

use super::*;
use crate::protocol::feature::FeatureLevel;
use crate::protocol::message::PassAnswer;
use crate::protocol::record::{Content, Record, Sibling};
use crate::types::{Actor, Dot, Stamp, Wall};

/// The position of the format byte in a stored record, after the checksum.
const FORMAT_AT: usize = 4;

fn set_level(cluster: &mut Cluster, node: usize, level: FeatureLevel) {
    let view = View::clone(cluster.workers[node].cx.env.view().unwrap());
    cluster.input(node, WorkerInput::View(Arc::new(view.at_feature_level(level))));
}

/// An intact record of `key` in a format of the future.
fn newer_record(key: &Key) -> Bytes {
    let canonical = b"\x09from a later release";
    let length = u16::try_from(key.bytes().len()).unwrap().to_le_bytes();
    let summed =
        [&key.partition(64).0.to_le_bytes(), &length, &key.bytes()[..], canonical].concat();
    [&crc32fast::hash(&summed).to_le_bytes()[..], canonical].concat().into()
}

#[test]
fn format_2_is_written_only_once_some_node_has_seen_the_level_rise() {
    let (mut cluster, key) = (Cluster::new(3, 3), Key::new("k").unwrap());
    (0..3).for_each(|node| set_level(&mut cluster, node, FeatureLevel::BASE));
    let format_after_set = |cluster: &mut Cluster, via| {
        cluster.set(via, &key, "v");
        cluster.nodes[2].disk[&place(&key)][FORMAT_AT]
    };
    assert_eq!(format_after_set(&mut cluster, 0), 1);
    set_level(&mut cluster, 1, FeatureLevel(1));
    assert_eq!(format_after_set(&mut cluster, 1), 2);
    assert_eq!(format_after_set(&mut cluster, 0), 2, "the history must not be dropped");
}

#[test]
fn format_3_is_written_only_from_level_4() {
    let (mut cluster, key) = (Cluster::new(3, 3), Key::new("k").unwrap());
    let (dot, content) = (Dot::new(Actor(1), Stamp(1)), Content::Value(vec![0; 99].into()));
    let expired = Sibling { dot, content, expiry: Some(Wall(1)), request: None };
    let record = Record::default().write(Record::default().seen(), expired);
    cluster.nodes[0]
        .disk
        .insert(place(&key), record.seal(key.partition(64), &key).stored().clone());
    cluster.restart(0);
    cluster.input(0, WorkerInput::DiskFull(true));
    for (level, format) in [(FeatureLevel(3), 1), (FeatureLevel(4), 3)] {
        set_level(&mut cluster, 0, level);
        cluster.pass(5 * SECOND);
        assert_eq!(cluster.nodes[0].disk[&place(&key)][FORMAT_AT], format);
    }
}

#[test]
fn at_the_base_level_a_forwarded_sloppy_write_is_reported_without_a_new_message() {
    let (mut cluster, key, replicas, via) = Cluster::new(5, 3).with_roles();
    (0..5).for_each(|node| set_level(&mut cluster, node, FeatureLevel::BASE));
    replicas[1..].iter().for_each(|&node| cluster.kill(node));
    cluster.set(via, &key, "v");
    assert!(cluster.unchecked.contains(&via));
    let is_new = |message: &PeerMessage| {
        matches!(message, PeerMessage::PassReply(_, PassAnswer::Unchecked(_)))
    };
    assert!(!cluster.sent.iter().any(|(_, _, message)| is_new(message)));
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
