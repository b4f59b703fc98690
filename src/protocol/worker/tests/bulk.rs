//! Bulk work between distant nodes.

use super::*;
use crate::model::BOUNDED;

/// The most concurrent sessions in a rebuild whose disk answers once in `disk_hops` network delays.
fn widest_rebuild(hop_ms: u64, disk_hops: u64) -> usize {
    let mut cluster = Cluster::of(3, Placement::bootstrap(members(0..3), 3, 512), None);
    cluster.pass(5 * SECOND);
    (0..512).for_each(|it| cluster.partition_lost(0, Partition(it)));
    cluster.nodes[0].late_scans = Some(vec![]);
    let mut widest = 0;
    for hop in 1..100_u64 {
        cluster.now.mono = cluster.now.mono.after_millis(hop_ms);
        for (from, to, partition, message) in std::mem::take(&mut cluster.messages) {
            cluster.says(index(to), id(from), cluster.placement.tag, partition, message);
        }
        cluster.input(0, WorkerInput::Tick);
        if hop.is_multiple_of(disk_hops) {
            let pages = cluster.nodes[0].late_scans.replace(vec![]).unwrap();
            pages.into_iter().for_each(|page| cluster.input(0, page));
        }
        widest = widest.max(cluster.workers[0].anti_entropy.queues()[0].1);
    }
    widest
}

#[test]
fn a_rebuild_widens_with_distance_unless_the_disk_is_slow() {
    let cases = [(1, 1), (1, 20), (30, 20), (30, 1)];
    assert_eq!(
        cases.map(|(hop_ms, disk_hops)| widest_rebuild(hop_ms, disk_hops)),
        [16, 16, 16, 64]
    );
}

#[test]
fn no_replica_serves_a_bounded_page_with_a_larger_record() {
    let (mut cluster, key) = (Cluster::new(3, 3), Key::new("huge").unwrap());
    (0..3).for_each(|node| cluster.plant(node, &key, &"x".repeat(5_000)));
    let found = [1_000, BOUNDED + 1_000, BOUNDED + 6_000].map(|bytes_max| {
        let (partition, after, filter) = (key.partition(64), Bytes::new(), ScanFilter::default());
        let (consistency, deadline) = (Consistency::One, cluster.now.mono.after_micros(SECOND));
        let query = ScanQuery { partition, after, bytes_max, consistency, partial: false, filter };
        cluster.input(0, WorkerInput::ScanPage { ticket: Ticket(0), query, deadline });
        cluster.deliver();
        cluster.pages.pop().unwrap().ok().map(|page| page.entries.len())
    });
    assert_eq!(found, [Some(1), None, Some(1)]);
}
