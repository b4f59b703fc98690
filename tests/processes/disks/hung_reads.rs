//! A node whose disk stops answering reads.

use std::time::Duration;

use coterie::client::{Consistency, SetEntry, WriteOptions};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use crate::cluster::{Cluster, http_get};
use crate::common::wait_until;

/// Larger values would go to blob files, and leave a table so small that a start caches all of it.
const FILLER_BYTES: usize = 14_000;
/// Enough to move everything that was written before them into tables.
const FILLERS: usize = 1_000;
/// More than all hints may take, so a table of this size is one of records.
const LARGE_TABLE_BYTES: usize = 1_000_000;

/// Whether the node lists a table with fillers. A restart discards a table that is not listed yet.
async fn has_large_table(cluster: &Cluster, node: usize) -> bool {
    let (_, page) = http_get(cluster.place(node).admin, "/metrics").await.unwrap_or_default();
    let bytes = |line: &str| line.strip_prefix("coterie_store_table_bytes ")?.parse::<usize>().ok();
    page.lines().find_map(bytes).is_some_and(|bytes| bytes >= LARGE_TABLE_BYTES)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_reads_hang_forwards_writes_and_reads_from_other_replicas() {
    let settings = "[memory]\nbudget = \"128MiB\"\n[hints]\nmax_bytes = \"512KiB\"\n";
    let mut cluster = Cluster::start_with(3, settings).await;
    let keys = || (0..8).map(|number| format!("k{number}"));
    let client = cluster.client_of(1);
    // Node 1 must store the keys before the fillers, also if it forwards their writes.
    let all = WriteOptions { consistency: Some(Consistency::All), ..WriteOptions::default() };
    for key in keys() {
        client.set_with(key, "old", &all).await.unwrap();
    }
    let mut filler = vec![0; FILLER_BYTES];
    StdRng::seed_from_u64(1).fill_bytes(&mut filler);
    for number in 0..FILLERS {
        client.set_with(format!("filler{number}"), filler.clone(), &all).await.unwrap();
    }
    wait_until(Duration::from_secs(60), "no table was written", async || {
        has_large_table(&cluster, 1).await
    })
    .await;
    cluster.kill(1);
    cluster.place_mut(1).environment.push(("COTERIE_READ_DELAY", "10m".into()));
    cluster.start_nodes([1]).await;

    let hung = cluster.client_of(1);
    let batch = keys().skip(2).map(|key| SetEntry::set(key, "new")).collect::<Vec<_>>();
    let (deleted, set, batch) =
        tokio::join!(hung.delete("k0"), hung.set("k1", "new"), hung.set_many(batch));
    deleted.unwrap();
    // The hung node cannot merge a write into a record that it must read first. Its scans at startup
    // may have cached some.
    let replicas: Vec<_> =
        batch.into_iter().chain([set]).map(|it| it.unwrap().receipt.homes).collect();
    assert!(
        replicas.iter().any(|replicas| *replicas == ["node-0", "node-2"]),
        "no read hung: {replicas:?}"
    );
    assert!(hung.get("k0").await.unwrap().is_none());
    for key in keys().skip(1) {
        assert_eq!(hung.get(key).await.unwrap().unwrap().value, "new");
    }
}
