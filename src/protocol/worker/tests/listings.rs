//! The name index, and listings.

use super::*;
use crate::model::{Direction, NameQuery, RangeScan};
use crate::stored::partition_key;
use crate::worker::anti_entropy::{Indexed, Summary, TREE_PREFIX};

/// The names under `user/`, and the partitions that the listing does not cover.
fn list(cluster: &mut Cluster, r: Consistency, direction: Direction) -> (Vec<Key>, Vec<Partition>) {
    let keys = Bytes::from("user/")..Bytes::from("user0");
    let scan = RangeScan { keys, direction, count_max: 100, bytes_max: 1 << 20 };
    let query = Box::new(NameQuery { registers: false, scan, consistency: r });
    let deadline = cluster.now.mono.after_micros(SECOND);
    cluster.input(0, WorkerInput::List { ticket: Ticket(0), query, deadline });
    cluster.deliver();
    let Listing { page, covered } = cluster.listings.pop().expect("the listing has ended");
    let all = (0..cluster.placement.partitions).map(Partition);
    let names = page.names.into_iter().map(|name| name.key).collect();
    (names, all.filter(|&it| !covered.contains(it)).collect())
}

fn forward(cluster: &mut Cluster, r: Consistency) -> (Vec<Key>, Vec<Partition>) {
    list(cluster, r, Direction::Forward)
}

fn is_entry((space, key): &(Space, Bytes)) -> bool {
    *space == Space::Meta && key.starts_with(b"name/")
}

fn entries(cluster: &Cluster, node: usize) -> usize {
    cluster.nodes[node].disk.keys().filter(|it| is_entry(it)).count()
}

/// A node with one key from before the name index. It has started, and has no view yet.
fn without_index() -> Cluster {
    let mut cluster = Cluster::new(1, 1);
    cluster.set(0, &key("user/1"), "value");
    cluster.pass(600 * SECOND);
    cluster.kill(0);
    let disk = &mut cluster.nodes[0].disk;
    disk.retain(|place, _| !is_entry(place));
    let partition = key("user/1").partition(64);
    let saved =
        disk.get_mut(&(Space::Meta, partition_key(TREE_PREFIX, partition))).expect("a saved tree");
    let (summary, position) = Summary::decode(saved.clone()).unwrap();
    *saved = Summary { indexed: Indexed::Due, ..summary }.save(partition, position).value.unwrap();
    cluster.boot(0);
    cluster
}

#[test]
fn a_listing_is_sorted_has_no_deleted_key_and_takes_one_message_for_each_peer() {
    let mut cluster = Cluster::new(5, 3);
    cluster.pass(SECOND);
    for name in ["user/3", "user", "user/10", "user/2", "user/1", "user0"] {
        cluster.set(0, &key(name), "value");
    }
    let delete = Action::Put(Put::default());
    cluster.run(0, ClientOp { action: delete, ..put(&key("user/2"), "", None, None) });
    cluster.sent.clear();
    let mut expected = ["user/1", "user/10", "user/3"].map(key).to_vec();
    assert_eq!(forward(&mut cluster, Consistency::Quorum), (expected.clone(), vec![]));
    assert_eq!(
        cluster.sent.iter().filter(|it| matches!(it.2, PeerMessage::List { .. })).count(),
        4
    );
    expected.reverse();
    assert_eq!(list(&mut cluster, Consistency::All, Direction::Backward), (expected, vec![]));
}

#[test]
fn an_overwrite_changes_no_entry_unless_the_write_before_may_be_refused() {
    let mut cluster = Cluster::new(1, 1);
    cluster.pass(SECOND);
    cluster.set(0, &key("user/1"), "old");
    cluster.nodes[0].held = true;
    let mut changed_entries = |name| {
        cluster.start(0, put(&key(name), "new", None, None));
        let (_, changes) = cluster.nodes[0].queue.back().unwrap();
        changes.iter().filter(|it| is_entry(&(it.space, it.key.clone()))).count()
    };
    assert_eq!(["user/1", "user/2", "user/2"].map(&mut changed_entries), [0, 1, 1]);
}

#[test]
fn a_partition_is_covered_only_by_r_complete_replicas() {
    let mut cluster = Cluster::new(3, 3);
    cluster.pass(SECOND);
    let (key, partition) = (key("user/1"), key("user/1").partition(64));
    cluster.set(0, &key, "value");
    cluster.kill(2);
    assert_eq!(forward(&mut cluster, Consistency::Quorum), (vec![key.clone()], vec![]));
    assert_eq!(forward(&mut cluster, Consistency::All).1.len(), 64);
    cluster.set_confirmed(1, false);
    assert_eq!(forward(&mut cluster, Consistency::Quorum).1.len(), 64);
    cluster.set_confirmed(1, true);
    cluster.partition_lost(1, partition);
    assert_eq!(forward(&mut cluster, Consistency::Quorum).1, [partition]);
}

#[test]
fn older_data_is_covered_only_once_its_entries_are_durable() {
    let mut cluster = without_index();
    cluster.nodes[0].held = true;
    cluster.introduce(0);
    cluster.pass(SECOND);
    let (key, partition) = (key("user/1"), key("user/1").partition(64));
    assert_eq!(forward(&mut cluster, Consistency::One), (vec![], vec![partition]));
    cluster.release(0);
    assert_eq!(forward(&mut cluster, Consistency::One), (vec![key], vec![]));
}

#[test]
fn the_index_of_older_data_waits_for_room_on_the_disk() {
    let mut cluster = without_index();
    cluster.input(0, WorkerInput::DiskLow(true));
    cluster.introduce(0);
    cluster.pass(60 * SECOND);
    assert_eq!((entries(&cluster, 0), forward(&mut cluster, Consistency::One).1.len()), (0, 1));
    cluster.input(0, WorkerInput::DiskLow(false));
    cluster.pass(SECOND);
    assert_eq!(forward(&mut cluster, Consistency::One), (vec![key("user/1")], vec![]));
}

#[test]
fn refused_entries_are_written_again() {
    let mut cluster = without_index();
    cluster.nodes[0].refuses = true;
    cluster.introduce(0);
    cluster.pass(SECOND);
    assert_eq!(forward(&mut cluster, Consistency::One).1.len(), 1);
    cluster.nodes[0].refuses = false;
    cluster.pass(30 * SECOND);
    assert_eq!(forward(&mut cluster, Consistency::One), (vec![key("user/1")], vec![]));
}
