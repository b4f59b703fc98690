//! Sloppy writes without a context, and the earlier writes that they could not see.

use super::*;

fn plain(key: &Key, value: Option<&'static str>) -> ClientOp {
    let put = Put { value: value.map(Bytes::from), ttl_ms: None, context: None, request: None };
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
