//! Work that a transfer must not cause: requests would wait for it.

use super::ring::{joining, moved};
use super::sync::ROUND;
use super::*;

/// The old replicas have records that node 3 gains, and a round of anti-entropy passes, in which the others have acknowledged the
/// version at this place. By a seeded defect nothing is transferred: what node 3 holds, anti-entropy has brought.
fn compared_in_a_change(acked: usize) -> (Cluster, Vec<Key>, [Arc<Placement>; 2]) {
    let (mut cluster, old, new) = joining(Some(SeededDefect::SyncEarly));
    let keys = moved(&new, 20);
    keys.iter().for_each(|key| cluster.plant(0, key, "v"));
    cluster.live(&[&old, &new], 0, acked);
    let mut cluster = cluster.comparing();
    cluster.pass(ROUND + ROUND / 2);
    (cluster, keys, [old, new])
}

#[test]
fn anti_entropy_skips_a_new_replica_during_its_transfer_and_resumes_once_it_serves_reads() {
    let (mut cluster, keys, [old, new]) = compared_in_a_change(1);
    assert_eq!([1, 2, 3].map(|node| cluster.held(node, &keys)), [20, 20, 0]);
    cluster.live(&[&old, &new], 1, 1);
    cluster.pass(ROUND / 10);
    assert_eq!(cluster.held(3, &keys), 20);
}

/// As while a dead member holds the change up: the new replica has the third live copy.
#[test]
fn comparisons_fill_a_new_replica_while_no_transfer_can_begin() {
    let (cluster, keys, _) = compared_in_a_change(0);
    assert_eq!(cluster.held(3, &keys), 20);
}

#[test]
fn the_pass_after_an_early_copy_reads_nothing_that_is_equal() {
    let (mut cluster, old, new) = joining(None);
    let keys = moved(&new, 300);
    keys.iter().for_each(|key| drop(cluster.set(0, key, "v")));
    cluster.live(&[&old, &new], 0, 0);
    cluster.pass(10 * SECOND);
    assert_eq!((cluster.held(3, &keys), cluster.progress[0].synced), (300, old.tag));
    cluster.sent.clear();
    cluster.live(&[&old, &new], 0, 1);
    cluster.pass(SECOND);
    assert_eq!((cluster.progress[0].synced, cluster.pages_asked()), (new.tag, 0));
}

#[test]
fn an_early_copy_sends_the_hints_for_a_dead_member_once_and_keeps_them() {
    let (mut cluster, old, new) = joining(None);
    let keys = moved(&new, 1);
    cluster.kill(2);
    cluster.set(0, &keys[0], "v");
    (0..2).for_each(|node| cluster.erase(node, &keys[0]));
    cluster.live(&[&old, &new], 0, 0);
    cluster.pass(60 * SECOND);
    assert_eq!((cluster.held(3, &keys), cluster.hints(0)), (1, 1));
    cluster.sent.clear();
    // Nor does the transfer repeat them, if the member has died after its acknowledgement.
    cluster.live(&[&old, &new], 0, 1);
    cluster.pass(60 * SECOND);
    let writes = cluster.sent.iter().filter(|it| matches!(it.2, PeerMessage::Write(_)));
    assert_eq!(writes.count(), 2);
    cluster.restart(2);
    cluster.pass(5 * SECOND);
    assert_eq!((cluster.hints(0), cluster.progress[0].synced), (0, new.tag));
}

#[test]
fn an_early_copy_backs_off_from_a_replica_that_lacks_the_version() {
    let (mut cluster, old, new) = joining(None);
    let keys = moved(&new, 1);
    cluster.set(0, &keys[0], "v");
    cluster.live = (vec![old, new], 0, 0);
    (0..3).for_each(|node| cluster.show(node));
    cluster.pass(60 * SECOND);
    cluster.sent.clear();
    cluster.pass(60 * SECOND);
    let begins = |message: &PeerMessage| {
        matches!(
            message,
            PeerMessage::Sync { ask: SyncAsk::Leaves, .. } | PeerMessage::Search { .. }
        )
    };
    let asked = cluster.sent.iter().filter(|it| begins(&it.2)).count();
    // Three nodes try each partition at most once in ten seconds.
    assert!((1..=3 * 64 * 7).contains(&asked), "{asked} attempts in a minute");
    cluster.show(3);
    cluster.pass(12 * SECOND);
    assert_eq!(cluster.held(3, &keys), 1);
}

#[test]
fn a_transfer_keeps_its_rate_while_clients_write() {
    let (mut cluster, old, new) = joining(None);
    let keys = moved(&new, 300);
    keys.iter().for_each(|key| (0..3).for_each(|node| cluster.plant(node, key, "v")));
    cluster.live(&[&old, &new], 0, 0);
    cluster.restart_all(0..3);
    cluster.pass(SECOND);
    cluster.live(&[&old, &new], 0, 1);
    for _ in 0..30 {
        cluster.set(0, &keys[0], "w");
        cluster.pass(10_000);
    }
    assert_eq!(cluster.held(3, &keys), 300);
}

#[test]
fn a_transfer_after_a_restart_skips_partitions_that_all_replicas_have() {
    let (mut cluster, old, new) = joining(None);
    cluster.live(&[&old, &new], 0, 0);
    moved(&new, 300).iter().for_each(|key| drop(cluster.set(0, key, "v")));
    cluster.reboot(0);
    cluster.sent.clear();
    cluster.live(&[&old, &new], 0, 1);
    cluster.pass(10 * SECOND);
    assert_eq!(cluster.progress[0].synced, new.tag);
    assert_eq!(cluster.pages_asked(), 0);
}
