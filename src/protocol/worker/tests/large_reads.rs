//! Gets of a large value through a node that is not a replica.

use super::*;
use crate::wire::ReadAnswer;

const LARGE: usize = 50_000;

fn with_value(bytes: usize) -> (Cluster, Key, Vec<usize>, usize) {
    let (mut cluster, key, replicas, stranger) = Cluster::new(4, 3).with_roles();
    cluster.set(replicas[0], &key, "v".repeat(bytes).leak());
    cluster.sent.clear();
    (cluster, key, replicas, stranger)
}

/// The requests that were sent, and the answers that have a whole record.
fn traffic(cluster: &mut Cluster) -> (usize, usize) {
    let sent = std::mem::take(&mut cluster.sent);
    let count = |is: fn(&PeerMessage) -> bool| sent.iter().filter(|it| is(&it.2)).count();
    (
        count(|it| matches!(it, PeerMessage::Read(read) if !read.as_digest)),
        count(|it| matches!(it, PeerMessage::ReadReply { answer: ReadAnswer::Record(_), .. })),
    )
}

#[test]
fn one_replica_sends_a_large_value_and_a_small_one_takes_no_second_request() {
    for (bytes, consistency, expected) in [
        (LARGE, Consistency::One, (1, 1)),
        (LARGE, Consistency::Quorum, (3, 1)),
        (LARGE, Consistency::All, (5, 1)),
        (30_000, Consistency::Quorum, (2, 2)),
    ] {
        let (mut cluster, key, _, stranger) = with_value(bytes);
        assert_eq!(cluster.get(stranger, &key, consistency)[0].len(), bytes);
        assert_eq!(traffic(&mut cluster), expected, "{bytes} at {consistency:?}");
    }
}

#[test]
fn a_value_that_was_held_back_is_read_if_the_first_replica_lacks_it() {
    for stale in 0..3 {
        let (mut cluster, key, replicas, stranger) = with_value(LARGE);
        let old = cluster.stored(replicas[stale], &key).unwrap();
        cluster.set(replicas[0], &key, "w".repeat(LARGE).leak());
        cluster.store(replicas[stale], &key, &old);
        assert_eq!(cluster.get(stranger, &key, Consistency::Quorum), ["w".repeat(LARGE)]);
        cluster.erase(replicas[stale], &key);
        assert_eq!(cluster.get(stranger, &key, Consistency::All), ["w".repeat(LARGE)]);
        assert_eq!(cluster.held(replicas[stale], std::slice::from_ref(&key)), 1, "it is repaired");
    }
}

#[test]
fn a_silent_replica_does_not_keep_the_others_from_sending_the_value() {
    for silent in 0..3 {
        let (mut cluster, key, replicas, stranger) = with_value(LARGE);
        cluster.nodes[replicas[silent]].down = true;
        assert_eq!(cluster.get(stranger, &key, Consistency::Quorum)[0].len(), LARGE);
        assert_eq!(traffic(&mut cluster).1, 1);
    }
}
