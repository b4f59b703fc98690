//! A replica that lacks a write for which no hint waits is not reported as in sync, and gets it promptly.
//! Periodic anti-entropy is too rare to help.

use coterie_protocol::model::{Consistency, Op};
use coterie_protocol::step::Tuning;
use coterie_protocol::wire::PeerMessage;

use super::support::key;
use crate::model::clock::SECOND;
use crate::verdict::{Claims, claims};
use crate::{Scenario, Tap};

/// How soon the cluster must be healthy, in milliseconds. A returning node needs about 2 s to be ready.
const HEALS_MS: u64 = 6_000;

fn cluster(nodes: usize, hint_bytes_max: u64) -> Scenario {
    let tuning = Tuning { hint_bytes_max, sync_interval: 1 << 40, ..Tuning::default() };
    Scenario::governed_with(nodes, tuning)
}

/// Writes keys whose replicas are the first three nodes.
fn write(s: &mut Scenario, via: usize) -> Vec<String> {
    let is_first = |name: &String| s.replicas(name).iter().all(|&node| node < 3);
    let keys: Vec<_> = (0..).map(|number| format!("k{number}")).filter(is_first).take(12).collect();
    for key in &keys {
        s.put(via, key, "v").unwrap();
    }
    keys
}

fn lacks(s: &Scenario, node: usize, keys: &[String]) -> bool {
    keys.iter().any(|key| s.stored(node, key).is_none())
}

/// No node calls the cluster healthy, or relies on node 2 for a restart, while that lacks a key.
fn assert_honest(s: &Scenario, keys: &[String]) {
    for Claims { summary, is_healthy, can_restart, .. } in claims(&s.world, 0) {
        assert!(!lacks(s, 2, keys) || !(is_healthy || can_restart), "{summary}, {can_restart}");
    }
}

fn assert_heals_honestly(s: &mut Scenario, keys: &[String]) {
    assert!(lacks(s, 2, keys), "nothing was missed");
    for _ in 0..HEALS_MS / 20 {
        s.run(20);
        assert_honest(s, keys);
        if claims(&s.world, 0).iter().all(|it| it.is_healthy && it.can_restart) {
            return;
        }
    }
    panic!("it is not healthy: {:?}", claims(&s.world, 0));
}

/// Lets the nodes connect and deliver their hints, but not compare.
fn block_comparisons(s: &mut Scenario) {
    s.intercept(
        |_, _, it| if matches!(it, PeerMessage::Sync { .. }) { Tap::Park } else { Tap::Pass },
    );
}

#[test]
fn a_replica_whose_hints_overflowed_or_are_disabled_is_named_until_it_is_compared() {
    for (nodes, hint_bytes_max) in [(3, 200), (3, 0), (5, 100), (5, 0)] {
        let mut s = cluster(nodes, hint_bytes_max);
        s.kill(2);
        s.run(1_000);
        let keys = write(&mut s, 0);
        block_comparisons(&mut s);
        s.start(2);
        s.run(4_000);
        for claims in claims(&s.world, 0) {
            assert!(claims.warnings[2].iter().any(|it| it.contains("no hints were kept")));
        }
        assert_honest(&s, &keys);
        s.release();
        assert_heals_honestly(&mut s, &keys);
    }
}

#[test]
fn a_missed_write_is_not_forgotten_when_the_nodes_that_knew_of_it_are_killed() {
    for (nodes, killed) in [(3, 1), (3, 2), (5, 2)] {
        let mut s = cluster(nodes, 0);
        s.kill(2);
        s.run(1_000);
        let keys = write(&mut s, 0);
        (0..killed).for_each(|node| s.kill(node));
        (0..killed).chain([2]).for_each(|node| s.start(node));
        assert_heals_honestly(&mut s, &keys);
    }
}

#[test]
fn a_replica_that_refused_writes_without_hints_gets_them_once_it_has_room() {
    let mut s = cluster(3, 0);
    s.fill_disk(2, true);
    let keys = write(&mut s, 0);
    s.run(3_000);
    s.fill_disk(2, false);
    assert_heals_honestly(&mut s, &keys);
}

#[test]
fn hints_that_full_disks_refused_are_made_up_for() {
    let mut s = cluster(4, 1 << 20);
    s.fill_disk(3, true);
    s.kill(2);
    s.run(1_000);
    let keys = write(&mut s, 0);
    s.fill_disk(3, false);
    s.start(2);
    assert_heals_honestly(&mut s, &keys);
}

#[test]
fn hints_that_are_lost_with_their_disk_are_made_up_for() {
    let mut s = cluster(4, 1 << 20);
    // Node 2 stays connected, and hears of no write.
    s.intercept(
        |_, to, it| {
            if to == 2 && matches!(it, PeerMessage::Write(_)) { Tap::Drop } else { Tap::Pass }
        },
    );
    let keys = write(&mut s, 0);
    s.run(3_000);
    assert_eq!(s.hint_holders(2, &keys[0]), [3]);
    assert!(lacks(&s, 2, &keys));
    s.wipe(3);
    s.release();
    s.start(3);
    assert!(s.wait(60_000, |s| !lacks(s, 2, &keys)));
}

#[test]
fn a_coordinator_that_is_no_replica_has_the_replicas_compare() {
    let mut s = cluster(4, 0);
    // No replica takes the write over, and node 2 does not get it.
    s.intercept(|from, to, it| match it {
        PeerMessage::Write(_) if to == 2 => Tap::Drop,
        PeerMessage::OpenSession(_) | PeerMessage::OpenSessions(_) if from == 3 => Tap::Drop,
        _ => Tap::Pass,
    });
    let name = s.key_of(&[0, 1, 2]);
    let op = Op::set(key(&name), "v".into(), Consistency::Quorum);
    s.world.submit(0, op, vec![3], 10 * SECOND);
    assert!(s.wait(10_000, |s| s.stored(0, &name).is_some()), "it was not written");
    assert!(s.wait(15_000, |s| s.stored(2, &name).is_some()), "node 2 was not repaired");
}

#[test]
fn steady_writes_leave_the_cluster_healthy_and_a_restart_with_hints_ends_soon() {
    let mut s = cluster(4, 1 << 20);
    let is_healthy = |s: &Scenario| claims(&s.world, 0).iter().all(|it| it.is_healthy);
    for number in 0..200 {
        s.put(number % 4, &format!("steady{}", number % 50), "v").unwrap();
        assert!(is_healthy(&s), "{:?}", claims(&s.world, 0));
        s.run(10);
    }
    s.kill(2);
    s.run(1_000);
    let keys = write(&mut s, 0);
    s.start(2);
    assert_heals_honestly(&mut s, &keys);
}
