//! Work that a transfer must not cause: requests would wait for it.

use super::ring::{joining, moved};
use super::sync::ROUND;
use super::*;

/// The old homes have records that node 3 gains, and a round of comparisons passes, in which the others have acknowledged the
/// version at this place. By a seeded defect nothing is transferred: what node 3 holds, comparisons have brought.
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
fn comparisons_leave_a_new_home_to_transfers_and_are_made_up_for_once_it_is_read() {
    let (mut cluster, keys, [old, new]) = compared_in_a_change(1);
    assert_eq!([1, 2, 3].map(|node| cluster.held(node, &keys)), [20, 20, 0]);
    cluster.live(&[&old, &new], 1, 1);
    cluster.pass(ROUND / 10);
    assert_eq!(cluster.held(3, &keys), 20);
}

/// As while a dead member holds the change up: the new home has the third live copy.
#[test]
fn comparisons_fill_a_new_home_while_no_transfer_can_begin() {
    let (cluster, keys, _) = compared_in_a_change(0);
    assert_eq!(cluster.held(3, &keys), 20);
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
fn a_node_that_was_killed_does_not_go_again_through_what_all_homes_have() {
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
