//! Imports and restores create new keys a page at a time, and leave the others to ordinary writes.

use std::time::{Duration, Instant};

use coterie::proto::kv_client::KvClient;
use coterie::proto::{InsertEntry, InsertRequest};

use crate::cluster::Cluster;
use crate::common::assert_says;
use crate::metrics::Scrape;
use crate::process::{Said, coterie};

async fn run(cluster: &Cluster, words: &[&str]) -> Said {
    coterie(&[words, &["--addr", &cluster.address(0)]].concat()).await
}

/// The calls of `Insert` that the first two nodes have served.
async fn inserts(cluster: &Cluster) -> f64 {
    let mut calls = 0.0;
    for node in 0..2 {
        let samples = Scrape::of(cluster, node).await.samples.into_iter();
        let is_insert =
            |it: &str| it.starts_with("coterie_requests_total") && it.contains("Insert");
        calls += samples.filter(|it| is_insert(&it.0)).map(|it| it.1).sum::<f64>();
    }
    calls
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_insert_creates_a_key_and_touches_none_that_has_a_record() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client_of(0);
    client.set("taken", "old").await.unwrap();
    let mut kv = KvClient::connect(format!("http://{}", cluster.address(0))).await.unwrap();
    // A busy node may decline a page.
    let began = Instant::now();
    for attempt in 0.. {
        let new = format!("new-{attempt}");
        let entry = |key: &str| InsertEntry {
            key: key.to_owned().into(),
            value: "new".into(),
            ..InsertEntry::default()
        };
        let request = InsertRequest { entries: ["taken", "", &new].map(entry).into(), plain: true };
        let stored = kv.insert(request).await.unwrap().into_inner().stored;
        assert_eq!(stored[..2], [false, false]);
        if stored[2] {
            assert_eq!(client.get(new).await.unwrap().unwrap().value, "new");
            break;
        }
        assert!(began.elapsed() < Duration::from_secs(60), "no key was inserted");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(client.get("taken").await.unwrap().unwrap().value, "old");
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_and_a_restore_keep_existing_values_also_without_a_replica() {
    let mut cluster = Cluster::start(3).await;
    let path = |name: &str| cluster.dir().join(name).to_str().unwrap().to_owned();
    let (file, backup) = (path("rows.tsv"), path("backup"));
    let rows: Vec<String> = (0..3_000).map(|number| format!("k{number}\tv{number}\n")).collect();
    std::fs::write(&file, rows.concat()).unwrap();
    for (prefix, is_degraded) in [("a/", false), ("b/", true)] {
        if is_degraded {
            cluster.kill(2);
        }
        let (client, kept) = (cluster.client_of(0), format!("{prefix}k7"));
        client.set(kept.clone(), "live").await.unwrap();
        let before = inserts(&cluster).await;
        let said = run(&cluster, &["import", &file, "--prefix", prefix]).await.exits(1);
        assert_says(&said.err, &[&kept]);
        assert!(inserts(&cluster).await > before);
        let scanned = run(&cluster, &["scan", "--prefix", prefix]).await.exits(0).out;
        assert_eq!(scanned.lines().count(), rows.len());
        assert_eq!(client.get(kept).await.unwrap().unwrap().value, "live");
        if !is_degraded {
            run(&cluster, &["backup", &backup]).await.exits(0);
        }
    }

    // The caller already has a turn.
    let mut empty = Cluster::plan(None, 2).run().await;
    empty.client_of(0).set("a/k8", "live").await.unwrap();
    run(&empty, &["restore", &backup, "--missing-only"]).await.exits(0);
    assert!(inserts(&empty).await > 0.0);
    let scanned = run(&empty, &["scan", "--prefix", "a/"]).await.exits(0).out;
    assert_eq!(scanned.lines().count(), rows.len());
    assert_says(&scanned, &["a/k7\tlive", "a/k8\tlive", "a/k9\tv9"]);
    empty.assert_running();
}
