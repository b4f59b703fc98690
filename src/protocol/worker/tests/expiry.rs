//! Writes that name a time of expiry, keep the present one, or yield.

use super::*;
use crate::model::ReadOutcome;

const LATER: Wall = Wall(4_000_000_000_000);

fn write(cluster: &mut Cluster, via: usize, value: &'static str, options: Put) {
    let action = Action::Put(Put { value: Some(value.into()), ..options });
    let ticket = cluster.start(via, ClientOp { action, ..put(&key("k"), "", None, None) });
    cluster.assert_written(ticket);
}

fn read(cluster: &mut Cluster, via: usize) -> ReadOutcome {
    match cluster.run(via, ClientOp::get(key("k"), Consistency::All)) {
        Outcome::Read(read) => read,
        other => panic!("{other:?}"),
    }
}

fn expiries(cluster: &mut Cluster, via: usize) -> Vec<Option<Wall>> {
    read(cluster, via).visible.iter().map(|it| it.expiry).collect()
}

fn at(expiry: Wall) -> Put {
    Put { expiry: Some(expiry), ..Put::default() }
}

#[test]
fn a_write_names_or_keeps_an_expiry_through_any_node_and_at_any_level() {
    for level in [FeatureLevel::OLDEST, FeatureLevel::NEWEST] {
        let (mut cluster, _, replicas, gateway) = Cluster::new(5, 3).at_level(level).with_roles();
        for via in [replicas[0], gateway] {
            write(&mut cluster, via, "named", at(LATER));
            let keep = Put { keep_ttl: Some(true), ttl_ms: Some(5), ..Put::default() };
            write(&mut cluster, via, "kept", keep.clone());
            assert_eq!(expiries(&mut cluster, via), [Some(LATER)]);
            write(&mut cluster, via, "permanent", Put::default());
            write(&mut cluster, via, "kept", keep);
            assert_eq!(expiries(&mut cluster, via), [None]);
        }
        let is_new = |sent: &(usize, NodeId, PeerMessage)| matches!(&sent.2, PeerMessage::Forward(it) if it.put.needs_level_9());
        assert_eq!(cluster.sent.iter().any(is_new), level >= FeatureLevel(9));
    }
}

#[test]
fn a_stale_coordinator_keeps_the_expiry_that_a_majority_has() {
    let (mut cluster, key, replicas, _) = Cluster::new(5, 3).with_roles();
    write(&mut cluster, replicas[0], "named", at(LATER));
    cluster.erase(replicas[1], &key);
    cluster.reboot(replicas[1]);
    write(&mut cluster, replicas[1], "kept", Put { keep_ttl: Some(true), ..Put::default() });
    assert_eq!(expiries(&mut cluster, replicas[0]), [Some(LATER)]);
}

#[test]
fn ending_a_conflict_keeps_the_last_expiry_unless_the_write_says_otherwise() {
    let sooner = Wall(LATER.0 - 1000);
    for (ending, expected) in [
        (Put::default(), Some(LATER)),
        (Put { keep_ttl: Some(false), ..Put::default() }, None),
        (at(sooner), Some(sooner)),
    ] {
        let (mut cluster, _, _, via) = Cluster::new(5, 3).with_roles();
        for (value, expiry) in [("a", LATER), ("b", sooner)] {
            write(&mut cluster, via, value, Put { context: Some(Seen::default()), ..at(expiry) });
        }
        let context = Some(read(&mut cluster, via).seen);
        write(&mut cluster, via, "ab", Put { context, ..ending });
        assert_eq!(expiries(&mut cluster, via), [expected]);
        let context = Some(read(&mut cluster, via).seen);
        write(&mut cluster, via, "abc", Put { context, ..Put::default() });
        assert_eq!(expiries(&mut cluster, via), [None], "without a conflict, nothing is kept");
    }
}

#[test]
fn a_write_yields_only_once_the_cluster_cannot_be_rolled_back() {
    for level in [FeatureLevel::OLDEST, FeatureLevel::NEWEST] {
        let (mut cluster, key, _, via) = Cluster::new(5, 3).at_level(level).with_roles();
        let context = Some(read(&mut cluster, via).seen);
        cluster.set(via, &key, "plain");
        write(&mut cluster, via, "imported", Put { context, yields: true, ..Put::default() });
        let is_old = level < FeatureLevel(9);
        let read = read(&mut cluster, via);
        assert_eq!((read.conflict.is_some(), &read.visible[0].value[..]), (is_old, &b"plain"[..]));
        let count = |of: fn(Stats) -> u64| (0..5).map(|it| of(cluster.stats(it))).sum::<u64>();
        assert_eq!(count(|it| it.conflict_reads), u64::from(is_old));
        assert_eq!(count(|it| it.sibling_writes), 1);
    }
}
