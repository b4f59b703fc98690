//! Pages of new keys.

use super::sync::name_of;
use super::*;
use crate::protocol::model::insert::InsertPage;

fn keys(count: usize) -> Vec<Key> {
    let partition = name_of(0).partition(64);
    (0..).map(name_of).filter(|key| key.partition(64) == partition).take(count).collect()
}

impl Cluster {
    fn begin_insert(&mut self, node: usize, keys: &[Key]) {
        let (value, context) = (Some(Bytes::from("new")), Some(Seen::default()));
        let put = Put { value, context, ttl_ms: None, request: Some(RequestId([1; 16])) };
        let writes = keys.iter().map(|key| (key.clone(), put.clone())).collect();
        let page = Box::new(InsertPage { partition: keys[0].partition(64), writes });
        let deadline = self.now.mono.after_micros(2 * SECOND);
        self.input(node, WorkerInput::Insert { ticket: Ticket(0), page, deadline });
        self.deliver();
    }

    /// Which keys it has stored.
    fn insert(&mut self, node: usize, keys: &[Key]) -> Vec<bool> {
        self.begin_insert(node, keys);
        match self.inserted.pop() {
            Some(Inserted::Stored(records)) => records.iter().map(Option::is_some).collect(),
            Some(Inserted::Declined) => vec![false; keys.len()],
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_page_takes_six_messages_however_many_keys_it_has() {
    let (mut cluster, keys) = (Cluster::new(3, 3), keys(100));
    cluster.sent.clear();
    assert_eq!(cluster.insert(0, &keys), [true; 100]);
    assert_eq!(cluster.sent.len(), 6);
    assert_eq!([0, 1, 2].map(|node| cluster.held(node, &keys)), [100; 3]);
    assert_eq!(cluster.get(1, &keys[7], Consistency::All), ["new"]);
    cluster.set(2, &keys[7], "newer");
    assert_eq!(cluster.get(1, &keys[7], Consistency::All), ["newer"]);
}

#[test]
fn a_key_that_a_majority_holds_is_left_alone_whichever_replicas_lack_it() {
    for (replicas, lacking) in
        [(3, vec![0]), (3, vec![1]), (3, vec![2]), (5, vec![0, 1]), (5, vec![0, 4])]
    {
        let (mut cluster, keys) = (Cluster::new(replicas.into(), replicas), keys(3));
        for node in (0..replicas.into()).filter(|node| !lacking.contains(node)) {
            cluster.plant(node, &keys[1], "old");
        }
        assert_eq!(cluster.insert(0, &keys), [true, false, true], "{lacking:?} of {replicas}");
        assert_eq!(cluster.get(0, &keys[1], Consistency::All), ["old"]);
    }
}

#[test]
fn without_the_check_of_a_majority_a_stale_replica_would_put_a_key_in_conflict() {
    let (mut cluster, keys) = (Cluster::new(3, 3), keys(1));
    cluster.defect = Some(SeededDefect::InsertWithoutMajority);
    cluster.tune(0, Tuning::default());
    [1, 2].into_iter().for_each(|node| cluster.plant(node, &keys[0], "old"));
    cluster.begin_insert(0, &keys);
    assert_eq!(cluster.get(0, &keys[0], Consistency::All).len(), 2);
}

#[test]
fn an_insert_is_declined_unless_every_replica_can_be_relied_on() {
    let keys = keys(2);
    let partition = keys[0].partition(64);
    let troubles: [&dyn Fn(&mut Cluster); 3] = [
        &|it| it.kill(2),
        &|it| [1, 2].into_iter().for_each(|node| it.set_confirmed(node, false)),
        &|it| {
            [1, 2].into_iter().for_each(|node| it.nodes[node].late_scans = Some(vec![]));
            it.partition_lost(0, partition);
        },
    ];
    for trouble in troubles {
        let mut cluster = Cluster::new(3, 3);
        trouble(&mut cluster);
        assert_eq!(cluster.insert(0, &keys), [false; 2]);
        assert_eq!([0, 1, 2].map(|node| cluster.held(node, &keys)), [0; 3]);
    }
    let mut cluster = Cluster::new(3, 3).at_level(FeatureLevel(7));
    assert_eq!(cluster.insert(0, &keys), [false; 2]);
    let mut cluster = Cluster::new(4, 3);
    assert_eq!(cluster.insert(cluster.stranger(&keys[0]), &keys), [false; 2]);
}

#[test]
fn a_page_is_acknowledged_only_once_it_is_durable_everywhere() {
    for slow in 0..3 {
        let (mut cluster, keys) = (Cluster::new(3, 3), keys(2));
        cluster.nodes[slow].held = true;
        cluster.begin_insert(0, &keys);
        assert_eq!(cluster.inserted, []);
        cluster.release(slow);
        cluster.deliver();
        assert!(matches!(cluster.inserted[..], [Inserted::Stored(_)]));
    }
}

#[test]
fn after_a_refusal_the_ordinary_write_leaves_no_sibling_and_the_replicas_catch_up() {
    for full in 0..3 {
        let (mut cluster, keys) = (Cluster::new(3, 3), keys(2));
        cluster.nodes[full].refuses = true;
        cluster.begin_insert(0, &keys);
        assert_eq!(cluster.inserted, [Inserted::Unknown]);
        cluster.nodes[full].refuses = false;
        cluster.run(full, put(&keys[0], "new", Some(Seen::default()), Some(1)));
        assert_eq!(cluster.get(0, &keys[0], Consistency::All), ["new"]);
        cluster.pass(60 * SECOND);
        assert_eq!([0, 1, 2].map(|node| cluster.held(node, &keys)), [2; 3]);
    }
}

#[test]
fn a_write_that_overtakes_a_page_is_kept_and_the_page_is_not_acknowledged() {
    let (mut cluster, keys) = (Cluster::new(3, 3), keys(1));
    cluster.nodes.iter_mut().for_each(|node| node.held = true);
    let other = cluster.start(1, put(&keys[0], "other", None, None));
    cluster.begin_insert(0, &keys);
    (0..3).for_each(|node| cluster.release(node));
    cluster.assert_written(other);
    assert_eq!(cluster.inserted, [Inserted::Unknown]);
    assert_eq!(cluster.get(0, &keys[0], Consistency::All), ["other"]);
}
