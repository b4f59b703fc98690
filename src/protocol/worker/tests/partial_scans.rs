//! Scans that settle for the replicas that answer.

use super::*;

/// The keys of a partial scan at QUORUM, and whether it was complete. No time passes.
fn scan_partially(cluster: &mut Cluster, node: usize, key: &Key) -> Option<(Vec<Key>, bool)> {
    cluster.incomplete_pages = 0;
    let query = ScanQuery {
        partition: key.partition(cluster.placement.partitions),
        after: Bytes::new(),
        bytes_max: 1 << 20,
        consistency: Consistency::Quorum,
        partial: true,
        filter: ScanFilter::default(),
    };
    let deadline = cluster.now.mono.after_micros(SECOND);
    cluster.input(node, WorkerInput::ScanPage { ticket: Ticket(0), query, deadline });
    cluster.deliver();
    let page = cluster.pages.pop().expect("it waits for no unreachable replica").ok()?;
    let live = page.entries.into_iter().filter(|(_, record)| !record.is_empty());
    let is_complete = cluster.incomplete_pages == 0;
    Some((live.map(|(key, _)| key).collect(), is_complete))
}

#[test]
fn a_partial_scan_merges_every_replica_that_is_left_without_waiting() {
    let (mut cluster, key) = Cluster::new(6, 5).with_value("value");
    let (replicas, other) = (cluster.replicas(&key), cluster.stranger(&key));
    let found = |is_complete| Some((vec![key.clone()], is_complete));
    cluster.kill_all(replicas[3..].to_vec());
    assert_eq!(scan_partially(&mut cluster, other, &key), found(true));
    cluster.kill(replicas[2]);
    cluster.erase(replicas[0], &key);
    assert_eq!(scan_partially(&mut cluster, replicas[0], &key), found(false));
    cluster.kill_all(replicas[..2].to_vec());
    assert_eq!(scan_partially(&mut cluster, other, &key), None);
}

#[test]
fn a_partial_scan_reads_around_a_corrupt_record_in_the_last_copy() {
    let (mut cluster, key) = Cluster::new(3, 3).with_value("value");
    let partition = |key: &Key| key.partition(cluster.placement.partitions);
    let corrupt = numbered("other").find(|it| partition(it) == partition(&key)).unwrap();
    cluster.set(0, &corrupt, "value");
    cluster.kill_all([1, 2]);
    cluster.damage(0, &corrupt);
    assert_eq!(scan_partially(&mut cluster, 0, &key), Some((vec![key], false)));
}
