//! Sloppy writes without a context, and the earlier writes that they could not see.

use super::*;

fn plain(key: &Key, value: Option<&'static str>) -> ClientOp {
    let put = Put { value: value.map(Bytes::from), ..Put::default() };
    sloppy(ClientOp { action: Action::Put(put), ..ClientOp::get(key.clone(), Consistency::Quorum) })
}

/// What is read after an update, and then a write that has reached no replica.
fn after_unseen_update(mut cluster: Cluster, value: Option<&'static str>) -> Vec<String> {
    let key = key("k");
    let (replicas, via) = (cluster.replicas(&key), cluster.stranger(&key));
    cluster.run(replicas[0], put(&key, "old", Some(Seen::default()), None));
    cluster.kill_all(replicas.clone());
    cluster.pass(SECOND);
    let ticket = cluster.start(via, plain(&key, value));
    assert_eq!(cluster.assert_written(ticket).homes, []);
    cluster.restart_all(replicas);
    cluster.pass(5 * SECOND);
    cluster.get(via, &key, Consistency::All)
}

#[test]
fn an_update_that_a_sloppy_write_could_not_see_does_not_undo_it() {
    assert_eq!(after_unseen_update(Cluster::new(5, 3), None), [""; 0]);
    assert_eq!(after_unseen_update(Cluster::new(5, 3), Some("new")), ["new"]);
}

/// What is read after a delete that has missed an update, because that waited in hints.
fn after_hinted_update(is_sloppy: bool) -> Vec<String> {
    let (mut cluster, key, replicas, via) = Cluster::new(5, 3).with_roles();
    let others: Vec<usize> = (0..5).filter(|node| !replicas.contains(node)).collect();
    cluster.kill_all(replicas.clone());
    let update = cluster.start(via, sloppy(put(&key, "old", Some(Seen::default()), None)));
    cluster.assert_written(update);
    cluster.kill_all(others.clone());
    cluster.restart_all(replicas.clone());
    cluster.pass(SECOND);
    let delete = cluster.start(replicas[0], ClientOp { sloppy: is_sloppy, ..plain(&key, None) });
    cluster.assert_written(delete);
    cluster.restart_all(others);
    cluster.pass(5 * SECOND);
    assert_eq!(cluster.stored(replicas[0], &key).unwrap().siblings().len(), 2);
    cluster.get(via, &key, Consistency::All)
}

#[test]
fn a_delete_on_a_majority_hides_an_update_that_waits_in_hints() {
    assert_eq!(after_hinted_update(true), [""; 0]);
    assert_eq!(after_hinted_update(false), [""; 0]);
}

#[test]
fn the_setting_does_not_weaken_a_strict_request() {
    let (mut cluster, key, replicas, _) = Cluster::new(5, 3).sloppy().with_roles();
    cluster.kill_all([replicas[1], replicas[2]]);
    cluster.set(replicas[0], &key, "v");
    let failure = failed(cluster.run(replicas[0], strict(put(&key, "w", None, None))));
    assert!(!failure.sloppy_would_work);
}

#[test]
fn a_sloppy_read_returns_what_the_only_live_replica_has() {
    for is_detected in [true, false] {
        let (mut cluster, key, replicas, via) = Cluster::new(5, 3).with_roles();
        cluster.set(via, &key, "stored before");
        for &node in &replicas[1..] {
            if is_detected { cluster.kill(node) } else { cluster.nodes[node].down = true }
        }
        let get = ClientOp::get(key.clone(), Consistency::Quorum);
        for via in [via, replicas[0]] {
            let ticket = cluster.start(via, sloppy(get.clone()));
            cluster.pass(800_000);
            let Outcome::Read(read) = &cluster.replies[&ticket] else { panic!("it has failed") };
            assert_eq!(read.visible[0].value, "stored before");
            assert!(failed(cluster.run(via, get.clone())).sloppy_would_work);
        }
    }
}

#[test]
fn a_sloppy_read_never_reports_a_key_as_absent_without_a_replica() {
    let (mut cluster, key, replicas, via) = Cluster::new(5, 3).with_roles();
    cluster.set(via, &key, "stored before");
    cluster.kill_all(replicas);
    let failure = failed(cluster.run(via, sloppy(ClientOp::get(key, Consistency::Quorum))));
    assert_eq!(failure.reason, Reason::QuorumNotReached);
}

#[test]
fn a_sloppy_read_fails_where_a_sloppy_write_would() {
    let mut cluster = Cluster::new(3, 3);
    cluster.set(0, &key("k"), "stored before");
    cluster.kill_all([1, 2]);
    failed(cluster.run(0, plain(&key("k"), Some("v"))));
    failed(cluster.run(0, sloppy(ClientOp::get(key("k"), Consistency::Quorum))));
}
