//! Which work loads the value of a large record.

use super::sync::{ROUND, name_of};
use super::*;
use crate::wire::SyncAnswer;

const LARGE: usize = 50_000;

fn large(letter: &str) -> &'static str {
    letter.repeat(LARGE).leak()
}

impl Cluster {
    /// How many large values each node has loaded since the last call.
    fn values_loaded(&mut self) -> Vec<usize> {
        self.nodes.iter_mut().map(|it| std::mem::take(&mut it.record_bytes_read) / LARGE).collect()
    }

    /// Restarts every node with these settings.
    fn tuned(mut self, tuning: &Tuning) -> Self {
        (0..self.nodes.len()).for_each(|node| self.tune(node, tuning.clone()));
        self
    }
}

#[test]
fn an_overwrite_and_a_delete_load_no_value_and_a_get_loads_one() {
    let (mut cluster, key) = Cluster::new(3, 3).with_value(large("a"));
    cluster.set(1, &key, large("b"));
    assert_eq!(cluster.values_loaded(), [0, 0, 0]);
    assert_eq!(cluster.get(0, &key, Consistency::Quorum), [large("b")]);
    assert_eq!(cluster.values_loaded(), [1, 0, 0]);
    assert_eq!(cluster.get(0, &key, Consistency::All), [large("b")]);
    assert_eq!(cluster.values_loaded(), [1, 1, 1], "a read at ALL verifies every copy");
    let delete = Put::default();
    cluster.run(2, ClientOp { action: Action::Put(delete), ..put(&key, "", None, None) });
    assert_eq!(cluster.values_loaded(), [0, 0, 0]);
    assert!((0..3).all(|node| !cluster.stored(node, &key).unwrap().has_value()));
}

#[test]
fn a_concurrent_write_keeps_the_large_value_intact() {
    let (mut cluster, key) = Cluster::new(3, 3).with_value(large("a"));
    cluster.nodes[0].down = true;
    cluster.store(1, &key, &Record::default());
    cluster.run(1, put(&key, "b", Some(Seen::default()), None));
    let stored = cluster.stored(2, &key).unwrap();
    let values: BTreeSet<_> =
        stored.siblings().iter().filter_map(Sibling::value).cloned().collect();
    assert_eq!(values, [Bytes::from(large("a")), Bytes::from("b")].into());
}

#[test]
fn a_retry_is_recognised_by_an_outline_also_after_a_later_write() {
    let (mut cluster, key) = (Cluster::new(3, 3), key("k"));
    cluster.run(0, put(&key, large("a"), None, Some(1)));
    let first = cluster.stored(0, &key);
    cluster.run(1, put(&key, large("a"), None, Some(1)));
    assert_eq!(cluster.stored(0, &key), first);
    cluster.run(1, put(&key, large("b"), None, Some(2)));
    cluster.run(2, put(&key, large("a"), None, Some(1)));
    assert_eq!(cluster.get(0, &key, Consistency::All), [large("b")]);
}

#[test]
fn a_replica_with_another_record_sends_its_value() {
    let (mut cluster, key) = Cluster::new(3, 3).with_value(large("a"));
    let old = cluster.stored(0, &key).unwrap();
    cluster.set(0, &key, large("b"));
    cluster.store(0, &key, &old);
    assert_eq!(cluster.get(0, &key, Consistency::Quorum), [large("b")]);
}

#[test]
fn repair_loads_only_the_values_that_it_sends() {
    for lacking in 0..2 {
        let mut cluster = Cluster::new(2, 2);
        let partition = name_of(0).partition(64);
        let keys = (0..).map(name_of).filter(|key| key.partition(64) == partition);
        let keys: Vec<Key> = keys.take(40).collect();
        for (key, node) in keys.iter().flat_map(|key| [(key, 0), (key, 1)]) {
            cluster.plant(node, key, large("a"));
        }
        cluster.erase(lacking, &keys[20]);
        let mut cluster = cluster.comparing();
        cluster.pass(2 * ROUND);
        assert_eq!(cluster.stored(lacking, &keys[20]), cluster.stored(1 - lacking, &keys[20]));
        // A leader also reads the page after a push with its values.
        let loaded: usize = cluster.values_loaded().iter().sum();
        assert!((1..=3).contains(&loaded), "{loaded}");
    }
}

#[test]
fn a_stale_replica_gets_each_newer_value_once() {
    for stale in 0..2 {
        let (mut cluster, key) = Cluster::new(2, 2).with_value(large("a"));
        let old = cluster.stored(stale, &key).unwrap();
        cluster.set(0, &key, large("b"));
        cluster.store(stale, &key, &old);
        cluster.nodes.iter_mut().for_each(|it| it.disk.retain(|at, _| at.0 == Space::Records));
        let mut cluster = cluster.comparing();
        cluster.sent.clear();
        cluster.pass(2 * ROUND);
        assert_eq!(cluster.stored(stale, &key), cluster.stored(1 - stale, &key));
        let has_record = |it: &PeerMessage| match it {
            PeerMessage::SyncReply { answer: SyncAnswer::Page(page), .. } => {
                !page.records.is_empty()
            }
            PeerMessage::Sync { ask: SyncAsk::Push(_, records), .. } => !records.is_empty(),
            _ => false,
        };
        let sent = cluster.sent.iter().filter(|it| it.0 != stale && has_record(&it.2));
        assert_eq!(sent.count(), 1);
    }
}

#[test]
fn expired_values_are_collected_or_freed_without_being_loaded() {
    for collect_interval in [0, SECOND] {
        let tuning = Tuning { collect_interval, skew_ms_max: 100, ..Tuning::default() };
        let (mut cluster, key) = (Cluster::new(3, 3).tuned(&tuning), key("k"));
        let value = Some(large("a").into());
        let set = Put { value, ttl_ms: Some(1_000), ..Put::default() };
        cluster.run(0, ClientOp { action: Action::Put(set), ..put(&key, "", None, None) });
        let freed = cluster.stored(0, &key).unwrap().free_expired(Wall(u64::MAX));
        cluster.pass(20 * SECOND);
        for node in 0..3 {
            assert_eq!(cluster.stored(node, &key), (collect_interval == 0).then(|| freed.clone()));
        }
        assert_eq!(cluster.values_loaded(), [0, 0, 0]);
    }
}
