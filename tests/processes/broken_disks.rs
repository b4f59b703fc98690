//! A node notices that its disk hangs, or that its data directory is gone.

use std::fs::{create_dir, read_dir, remove_dir_all, remove_file, rename};
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;

use crate::cluster::{Cluster, http_get};
use crate::common::{eventually, unwrapped, wait_until};
use crate::impostors::stops;
use crate::process::coterie;

/// What happens to the data directory.
type Fault = fn(&Path);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_data_directory_is_lost_exits_and_creates_nothing() {
    let replace = |data: &Path| {
        rename(data, data.with_extension("moved")).unwrap();
        create_dir(data).unwrap();
    };
    let faults: [(Fault, &str); 3] = [
        (|data| remove_dir_all(data).unwrap(), "was deleted or moved"),
        (replace, " was "),
        (|data| remove_file(data.join("engine/0.jnl")).unwrap(), "0.jnl was deleted or moved"),
    ];
    for (fault, cause) in faults {
        let mut cluster = Cluster::start(1).await;
        let place = cluster.place(0).clone();
        cluster.client_of(0).set("key", "value").await.unwrap();
        let is_noted = async || place.data.join("CLUSTER").exists();
        wait_until(Duration::from_secs(30), "the start has not finished", is_noted).await;
        fault(&place.data);
        let count = || {
            [&place.data, &place.data.join("engine")]
                .map(|it| read_dir(it).ok().map(Iterator::count))
        };
        let before = count();
        stops(&mut cluster.take(0), &place, &["the data directory is no longer intact", cause])
            .await;
        assert_eq!(count(), before);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_reads_hang_fails_its_probes_and_status_says_why() {
    let mut cluster = Cluster::start_with(1, "[memory]\nbudget = \"128MiB\"\n").await;
    let (client, admin) = (cluster.client_of(0), cluster.place(0).admin);
    for key in 0..8 {
        client.set(format!("key-{key}"), vec![key; 1 << 20]).await.unwrap();
    }
    let is_flushed = async || {
        let metrics = http_get(admin, "/metrics").await;
        metrics.is_some_and(|(_, page)| !page.contains("coterie_store_table_bytes 0\n"))
    };
    wait_until(Duration::from_secs(30), "no table was written", is_flushed).await;
    cluster.kill(0);
    cluster.place_mut(0).environment.push(("COTERIE_READ_DELAY", "10m".into()));
    cluster.start_nodes([0]).await;

    let read = tokio::spawn(async move { client.get("key-0").await });
    let cause = "a disk read has made no progress for";
    eventually(Duration::from_secs(30), async || {
        let (code, why) = http_get(admin, "/healthz").await.unwrap_or_default();
        ensure!(code == 503 && why.contains(cause), "/healthz: {code} {why}");
        let status = coterie(&["status", "--addr", &cluster.address(0)]).await.out;
        ensure!(status.contains("UNAVAILABLE") && unwrapped(&status).contains(cause), "{status}");
        Ok(())
    })
    .await;
    read.abort();
}
