//! A node whose disk stops answering reads.

use std::path::Path;
use std::time::Duration;

use coterie::client::SetEntry;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use crate::cluster::Cluster;
use crate::common::wait_until;

/// Enough values of this size to move everything that was written before them into tables.
const FILLER_BYTES: usize = 1_000_000;
const FILLERS: usize = 14;

/// Whether a table under `path` holds a filler. The engine may delete files meanwhile.
fn has_large_table(path: &Path) -> bool {
    let Ok(entries) = path.read_dir() else {
        return path.parent().is_some_and(|parent| parent.ends_with("tables"))
            && path.metadata().is_ok_and(|file| file.len() >= FILLER_BYTES as u64);
    };
    entries.flatten().any(|entry| has_large_table(&entry.path()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_reads_hang_forwards_writes_and_reads_from_other_replicas() {
    let settings = "[memory]\nbudget = \"128MiB\"\n";
    let mut cluster = Cluster::start_with(3, settings).await;
    let keys = || (0..8).map(|number| format!("k{number}"));
    let client = cluster.client_of(1);
    for key in keys() {
        client.set(key, "old").await.unwrap();
    }
    let mut filler = vec![0; FILLER_BYTES];
    StdRng::seed_from_u64(1).fill_bytes(&mut filler);
    for number in 0..FILLERS {
        client.set(format!("filler{number}"), filler.clone()).await.unwrap();
    }
    wait_until(Duration::from_secs(60), "no table was written", async || {
        has_large_table(&cluster.place(1).data)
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
    // The hung node cannot merge a write into a record that it must read first.
    for written in batch.into_iter().chain([set]) {
        assert_eq!(written.unwrap().receipt.homes, ["node-0", "node-2"]);
    }
    assert!(hung.get("k0").await.unwrap().is_none());
    for key in keys().skip(1) {
        assert_eq!(hung.get(key).await.unwrap().unwrap().value, "new");
    }
}
