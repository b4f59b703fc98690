//! Restarts, repairs and GC read what has changed, and not the other records.

use std::assert_matches;

use proptest::prelude::*;

use super::sync::{ROUND, name_of, record};
use super::*;
use crate::codec::Checked as _;
use crate::stored::lost::LossMarker;
use crate::stored::{LOG_PREFIX, partition_key};

/// The size of the records that stay as they are. Reading one of them exceeds every bound below.
const LARGE_BYTES: usize = 20_000;
const LARGE_RECORDS: usize = 200;
const SKEW_MS: u64 = 1_000;

impl Cluster {
    /// Nodes with large records from before the due index, which have indexed and saved everything.
    fn with_old_data(count: u8, defect: Option<SeededDefect>) -> Self {
        let nodes = usize::from(count);
        let mut cluster =
            Self::of(nodes, Placement::bootstrap(members(0..nodes), count, 64), defect);
        let value = "x".repeat(LARGE_BYTES);
        for node in 0..nodes {
            (0..LARGE_RECORDS).for_each(|number| cluster.plant(node, &name_of(number), &value));
        }
        (0..nodes).for_each(|node| cluster.crash(node));
        cluster.pass(2 * ROUND);
        cluster.take_bytes_read();
        cluster
    }

    /// Restarts a node, which loses its queued commits.
    fn crash(&mut self, node: usize) {
        self.kill(node);
        (self.nodes[node].down, self.nodes[node].held) = (false, false);
        self.nodes[node].boots += 1;
        let tuning = Tuning {
            recent_bytes_max: 0,
            sync_interval: ROUND,
            skew_ms_max: SKEW_MS,
            collect_interval: SECOND,
            collect_rest: 1_000,
            // The scrub's reads are not the subject here.
            scrub_interval: u64::MAX / 4,
            ..Tuning::default()
        };
        self.tune(node, tuning);
        self.meet(node);
    }

    /// The bytes of records that all nodes have read since the last call.
    fn take_bytes_read(&mut self) -> usize {
        self.nodes.iter_mut().map(|node| std::mem::take(&mut node.record_bytes_read)).sum()
    }

    fn meta_keys(&self, node: usize, prefix: &[u8]) -> Vec<(Space, Bytes)> {
        let keys = self.nodes[node].disk.keys();
        keys.filter(|key| key.0 == Space::Meta && key.1.starts_with(prefix)).cloned().collect()
    }

    /// Leaves a stopped node's disk as a release without the change log and the due index did.
    fn downgrade_disk(&mut self, node: usize) {
        let newer = [LOG_PREFIX, b"due/", TREE_PREFIX].map(|it| self.meta_keys(node, it)).concat();
        self.nodes[node].disk.retain(|key, _| !newer.contains(key));
        for partition in (0..64).map(Partition) {
            // Format 1, never scrubbed.
            let mut saved = bytes::BytesMut::from(&[1, 0, 0, 0, 0, 0, 0, 0, 0][..]);
            self.tree_of_disk(node, partition).encode(&mut saved);
            saved.put_crc();
            let key = (Space::Meta, partition_key(TREE_PREFIX, partition));
            self.nodes[node].disk.insert(key, saved.into());
        }
    }

    fn write_expiring(&mut self, key: &Key, value: Option<&'static str>, ttl_ms: Option<u64>) {
        let put = Put { value: value.map(Bytes::from), ttl_ms, ..Put::default() };
        let op =
            ClientOp { action: Action::Put(put), ..ClientOp::get(key.clone(), Consistency::All) };
        assert_matches!(self.run(0, op), Outcome::Written(_));
    }

    /// A write reaches only this node, and leaves no hint.
    fn write_alone(&mut self, node: usize, key: &Key, value: &str) {
        self.sends_write(0, node, write_request(0, key, &record(value)));
    }
}

fn small(number: usize) -> Key {
    name_of(LARGE_RECORDS + number)
}

#[test]
fn a_restart_replays_the_log_and_reads_no_record() {
    let mut cluster = Cluster::with_old_data(1, None);
    for checkpoints in [0, 1, 0] {
        (0..100).for_each(|number| drop(cluster.set(0, &small(number), "value")));
        cluster.pass(checkpoints * ROUND);
        cluster.set(0, &small(0), "again");
        cluster.take_bytes_read();
        cluster.crash(0);
        cluster.assert_trees_are_true(0);
        assert_eq!(cluster.take_bytes_read(), 0);
    }
    cluster.pass(ROUND);
    assert_eq!(cluster.meta_keys(0, LOG_PREFIX), []);
}

#[test]
fn a_partition_that_is_never_idle_does_not_keep_the_log_from_being_trimmed() {
    let mut cluster = Cluster::with_old_data(1, None);
    cluster.nodes[0].held = true;
    for _ in 0..400 {
        cluster.start(0, put(&small(0), "value", None, None));
        while cluster.nodes[0].queue.len() > 1 {
            cluster.flush_one(0);
        }
        cluster.pass(10_000);
    }
    assert!(cluster.meta_keys(0, LOG_PREFIX).len() < 100);
    cluster.crash(0);
    cluster.assert_trees_are_true(0);
}

#[test]
fn a_corrupt_log_entry_or_saved_tree_is_not_trusted() {
    for prefix in [LOG_PREFIX, b"tree/"] {
        let mut cluster = Cluster::with_old_data(1, None);
        cluster.set(0, &small(0), "value");
        for key in cluster.meta_keys(0, prefix) {
            let mut bytes = cluster.nodes[0].disk[&key].to_vec();
            bytes[20] ^= 1;
            cluster.nodes[0].disk.insert(key, bytes.into());
        }
        cluster.crash(0);
        assert_eq!(cluster.stats(0).trees_unknown, 64);
        cluster.pass(ROUND);
        cluster.crash(0);
        cluster.assert_trees_are_true(0);
    }
}

#[test]
fn a_log_entry_that_builds_on_a_refused_commit_is_not_replayed() {
    let is_tree_true = |defect| {
        let mut cluster = Cluster::with_old_data(1, defect);
        cluster.nodes[0].held = true;
        for value in ["refused", "stored"] {
            cluster.write_alone(0, &small(0), value);
        }
        for refuses in [true, false] {
            cluster.nodes[0].refuses = refuses;
            cluster.flush_one(0);
        }
        cluster.crash(0);
        cluster.pass(SECOND);
        let partition = small(0).partition(64);
        cluster.workers[0].tree(partition) == Some(&cluster.tree_of_disk(0, partition))
    };
    assert_eq!([None, Some(SeededDefect::ReplayAfterRefusal)].map(is_tree_true), [true, false]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Checkpoints are torn, refused and overtaken at every commit.
    #[test]
    fn a_recovered_tree_matches_the_store_wherever_the_node_crashes(
        steps in prop::collection::vec((0..12u8, 0..3usize), 0..120),
    ) {
        let mut cluster = Cluster::new(1, 1);
        cluster.crash(0);
        cluster.pass(ROUND / 5);
        for (at, (step, number)) in steps.into_iter().chain([(11, 0)]).enumerate() {
            cluster.nodes[0].held = true;
            match step {
                0..4 => cluster.write_alone(0, &small(number), &at.to_string()),
                4..9 if !cluster.nodes[0].queue.is_empty() => {
                    cluster.nodes[0].refuses = step == 4;
                    cluster.flush_one(0);
                    cluster.nodes[0].refuses = false;
                }
                11 if number == 0 => {
                    cluster.crash(0);
                    cluster.pass(10_000);
                    cluster.assert_trees_are_true(0);
                }
                _ => cluster.pass(ROUND / 20),
            }
        }
        prop_assert_eq!(cluster.stats(0).trees_rebuilt, 0);
    }
}

#[test]
fn replicas_find_their_recent_differences_without_reading_other_records() {
    let mut cluster = Cluster::with_old_data(2, None);
    let keys: Vec<Key> = (0..2_000).map(small).collect();
    for (at, key) in keys.iter().enumerate() {
        cluster.write_alone(at % 2, key, "value");
    }
    // The log restores the list of changes.
    cluster.crash(1);
    cluster.pass(2 * ROUND);
    assert_eq!([0, 1].map(|node| cluster.held(node, &keys)), [keys.len(); 2]);
    // After a restart both replicas lead comparisons, which overlap now and then.
    let exchanged = cluster.records_exchanged();
    assert!((2_000..2_200).contains(&exchanged), "{exchanged} records were exchanged");
    let walks = |it: &&(usize, NodeId, PeerMessage)| {
        matches!(it.2, PeerMessage::Sync { ask: SyncAsk::Page(_), .. })
    };
    assert_eq!(cluster.sent.iter().filter(walks).count(), 0);
}

#[test]
fn writes_in_flight_cause_no_walk() {
    let mut cluster = Cluster::with_old_data(2, None);
    let (hot, before) = (small(0), cluster.stats(0).syncs - cluster.stats(0).syncs_equal);
    let version = |number: u64| record_at(Dot::new(Actor(9), Stamp(number)), "value");
    // One replica is always ten writes behind, and another write arrives after every message.
    for number in 11..4_000 {
        cluster.sends_write(0, 0, write_request(0, &hot, &version(number)));
        cluster.sends_write(0, 1, write_request(0, &hot, &version(number - 10)));
        cluster.now.mono = cluster.now.mono.after_millis(5);
        cluster.input(0, WorkerInput::Tick);
        for (from, to, partition, message) in std::mem::take(&mut cluster.messages) {
            cluster.says(index(to), id(from), cluster.placement.tag, partition, message);
        }
    }
    let stats = cluster.stats(0);
    assert!(stats.syncs - stats.syncs_equal >= before + 3, "{stats:?}");
    let walks = |it: &&(usize, NodeId, PeerMessage)| {
        matches!(it.2, PeerMessage::Sync { ask: SyncAsk::Page(_), .. })
    };
    assert_eq!(cluster.sent.iter().filter(walks).count(), 0);
}

#[test]
fn a_difference_that_no_list_explains_is_found_by_a_walk() {
    let mut cluster = Cluster::with_old_data(2, None);
    let mut keys = numbered("key-").filter(|key| key.partition(64) == name_of(0).partition(64));
    let [listed, unlisted] = [(); 2].map(|()| keys.next().unwrap());
    cluster.plant(1, &unlisted, "from nowhere");
    cluster.scrub(1, unlisted.partition(64));
    cluster.write_alone(0, &listed, "value");
    cluster.pass(2 * ROUND);
    assert_eq!([0, 1].map(|node| cluster.held(node, &[listed.clone(), unlisted.clone()])), [2; 2]);
}

#[test]
fn every_node_drives_gc_and_none_reads_a_live_record() {
    let mut cluster = Cluster::with_old_data(3, None);
    let keys: Vec<Key> = (0..30).map(small).collect();
    for (at, key) in keys.iter().enumerate() {
        cluster.write_expiring(key, Some("a value that is worth freeing"), Some(500));
        if at % 2 == 0 {
            cluster.write_expiring(key, None, None);
        }
    }
    cluster.pass(2 * ROUND);
    for node in 0..3 {
        assert_eq!((cluster.held(node, &keys), cluster.meta_keys(node, b"due/")), (0, vec![]));
        assert!(cluster.stats(node).rounds_over > 0, "node {node}");
    }
    assert!(cluster.take_bytes_read() < 3 * LARGE_BYTES);
}

#[test]
fn a_changing_ttl_keeps_one_entry_and_the_record_is_collected_in_the_end() {
    let mut cluster = Cluster::with_old_data(3, None);
    for ttl_ms in [3_000, 3_600_000, 7_200_000, 9_000, 3_000].repeat(4) {
        cluster.write_expiring(&small(0), Some("session"), Some(ttl_ms));
        cluster.pass(SECOND);
        assert_eq!([0, 1, 2].map(|node| cluster.meta_keys(node, b"due/").len()), [1; 3]);
    }
    cluster.pass(2 * ROUND);
    for node in 0..3 {
        assert_eq!(
            (cluster.stored(node, &small(0)), cluster.meta_keys(node, b"due/")),
            (None, vec![])
        );
    }
}

#[test]
fn the_scrub_restores_lost_entries_of_the_index() {
    let mut cluster = Cluster::with_old_data(1, None);
    cluster.write_expiring(&small(0), Some("value"), Some(500));
    let lost = cluster.meta_keys(0, b"due/");
    cluster.nodes[0].disk.retain(|key, _| !lost.contains(key));
    cluster.pass(ROUND);
    assert!(cluster.stored(0, &small(0)).is_some());
    cluster.scrub(0, small(0).partition(64));
    cluster.pass(ROUND);
    assert_eq!(cluster.stored(0, &small(0)), None);
}

#[test]
fn the_scrub_leads_to_the_deletion_of_stale_entries() {
    let mut cluster = Cluster::with_old_data(1, None);
    let id = RecordId::own(name_of(0).partition(64), &name_of(0));
    apply(&mut cluster.nodes[0].disk, due_index::file(&id, &[Wall(0), Wall(9)]).collect());
    cluster.scrub(0, id.partition);
    cluster.pass(10 * ROUND);
    assert_eq!(cluster.meta_keys(0, b"due/"), []);
    assert!(cluster.stored(0, &id.key).is_some());
}

#[test]
fn a_full_disk_indexes_old_records_only_once_they_are_due_and_does_not_read_them_meanwhile() {
    let mut cluster = Cluster::new(1, 1);
    cluster.write_expiring(&small(0), Some("value"), Some(60_000));
    cluster.downgrade_disk(0);
    cluster.nodes[0].late_scans = Some(vec![]);
    cluster.crash(0);
    cluster.input(0, WorkerInput::DiskFull(true));
    cluster.answer_scans(0);
    cluster.pass(ROUND);
    cluster.take_bytes_read();
    cluster.pass(10 * ROUND);
    assert_eq!((cluster.take_bytes_read(), cluster.meta_keys(0, b"due/")), (0, vec![]));
    cluster.pass(10 * ROUND);
    assert_eq!(cluster.stored(0, &small(0)), None);
}

#[test]
fn a_rebuild_that_ends_before_the_trees_are_loaded_does_not_revive_the_tree_from_before_the_loss() {
    let mut cluster = Cluster::with_old_data(1, None);
    let partition = name_of(0).partition(64);
    cluster.nodes[0].disk.remove(&place(&name_of(0)));
    apply(&mut cluster.nodes[0].disk, vec![LossMarker::Lost.set(partition)]);
    // The only replica has nobody to wait for, so its rebuild ends as it starts to serve.
    cluster.crash(0);
    cluster.pass(ROUND);
    cluster.assert_trees_are_true(0);
}

#[test]
fn records_from_before_the_index_are_collected() {
    let mut cluster = Cluster::new(3, 3);
    let keys: Vec<Key> = (0..30).map(small).collect();
    keys.iter().for_each(|key| cluster.write_expiring(key, Some("value"), Some(2_000)));
    cluster.pass(SECOND);
    (0..3).for_each(|node| cluster.downgrade_disk(node));
    (0..3).for_each(|node| cluster.crash(node));
    cluster.pass(2 * ROUND);
    assert_eq!([0, 1, 2].map(|node| cluster.held(node, &keys)), [0; 3]);
}

#[test]
fn a_throttled_rebuild_delivers_its_rate_among_empty_partitions() {
    let (mut cluster, rate) = (Cluster::new(2, 2), 16_000);
    let keys: Vec<Key> =
        numbered("key-").filter(|it| it.partition(64).0 % 4 == 0).take(160).collect();
    keys.iter().for_each(|key| cluster.plant(1, key, &"x".repeat(950)));
    cluster.reboot(1);
    cluster.tune(0, Tuning { rebuild_bytes_per_second: rate, ..Tuning::default() });
    (0..64).for_each(|partition| cluster.partition_lost(0, Partition(partition)));
    let began = cluster.now.mono;
    while cluster.stats(0).partitions_rebuilding > 0 {
        cluster.pass(50_000);
    }
    let delivered = cluster.stats(0).sync_bytes * SECOND / cluster.now.mono.micros_since(began);
    assert_eq!(cluster.held(0, &keys), keys.len());
    assert!((rate * 9 / 10..=rate).contains(&delivered), "{delivered} bytes a second");
}
