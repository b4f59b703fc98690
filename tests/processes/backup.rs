//! `backup` and `restore` between real clusters, each through one address.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use coterie::client::{Client, ReadOptions, ScanOptions, SetEntry, WriteOptions};
use coterie::proto::Sibling;

use crate::cluster::{Cluster, folder};
use crate::common::{assert_says, wait_until};
use crate::process::{PROGRAM, Said, coterie};

const HOUR: Duration = Duration::from_secs(3_600);
const WITHIN: Duration = Duration::from_secs(60);
/// A restore delays an expiry by the latency of one write, which is long on a busy machine.
const EXPIRY_DELAY_MS_MAX: u64 = 5_000;

type Contents = BTreeMap<Bytes, Vec<Sibling>>;

async fn contents(client: &Client) -> Contents {
    let mut scan = client.scan(ScanOptions { all_siblings: true, ..ScanOptions::default() });
    let mut contents = Contents::new();
    while let Some(page) = scan.next().await.unwrap() {
        contents.extend(page.entries.into_iter().map(|entry| (entry.key, entry.all)));
    }
    contents
}

async fn assert_restored(client: &Client, expected: &Contents) {
    let found = contents(client).await;
    assert!(found.keys().eq(expected.keys()), "{} keys, not {}", found.len(), expected.len());
    for ((key, found), expected) in found.iter().zip(expected.values()) {
        assert_eq!(found.len(), expected.len(), "{key:?}");
        for (found, expected) in found.iter().zip(expected) {
            assert!(found.value == expected.value, "{key:?}");
            assert!(found.expires_ms.abs_diff(expected.expires_ms) < EXPIRY_DELAY_MS_MAX);
        }
    }
}

async fn run(cluster: &Cluster, command: &str, dir: &Path, flags: &[&str]) -> Said {
    let address = cluster.address(0);
    let words = [command, dir.to_str().unwrap(), "--addr", &address, "--pinned"];
    coterie(&[&words[..], flags].concat()).await
}

/// Starts a command, and kills it once `is_under_way`.
async fn kill_midway(
    cluster: &Cluster,
    command: &str,
    dir: &Path,
    is_under_way: impl AsyncFnMut() -> bool,
) {
    let mut process = tokio::process::Command::new(PROGRAM);
    process.arg(command).arg(dir).args(["--addr", &cluster.address(0)]);
    let mut process = process.stdout(Stdio::null()).kill_on_drop(true).spawn().unwrap();
    wait_until(WITHIN, "the command made no progress", is_under_way).await;
    process.kill().await.unwrap();
}

/// Writes concurrent values, of which every second one expires.
async fn write_siblings(client: &Client, key: String, count: usize) {
    let context = client.get_with(key.clone(), &ReadOptions::default()).await.unwrap().context;
    for number in 0..count {
        let ttl = (number % 2 == 1).then_some(HOUR);
        let options = WriteOptions { context: context.clone(), ttl, ..WriteOptions::default() };
        client.set_with(key.clone(), format!("value {number}"), &options).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_backups_and_restores_are_repeated_without_loss_or_extra_siblings() {
    let mut source = Cluster::start(3).await;
    let (client, dir) = (source.client_of(0), folder());
    source.kill(2);
    for first in (0..6_000_u32).step_by(500) {
        let entry = |n: u32| SetEntry::set(n.to_le_bytes().to_vec(), n.to_le_bytes().repeat(1_000));
        for written in client.set_many((first..first + 500).map(entry)).await {
            written.unwrap();
        }
    }
    for number in 0..20 {
        write_siblings(&client, format!("cart/{number}"), 2 + number % 4).await;
    }
    client.set("large", vec![7; 1 << 20]).await.unwrap();
    let expected = contents(&client).await;

    let second_file = dir.path().join("data-000002.bin");
    kill_midway(&source, "backup", dir.path(), async || second_file.exists()).await;
    // On a fast machine, the backup can finish before the kill.
    if !dir.path().join("manifest.json").exists() {
        assert_says(&run(&source, "restore", dir.path(), &[]).await.exits(1).err, &["unfinished"]);
        let said = run(&source, "backup", dir.path(), &[]).await.exits(0);
        assert_says(&said.err, &["resuming", "node-2 did not respond"]);
    }
    drop(source);

    // The generated configuration ends in the section `[replication]`.
    let target = Cluster::start_with(2, "partitions = 100\n").await;
    let client = target.client_of(0);
    let has_begun = async || target.answer(0).await.counters.unwrap().puts > 500;
    kill_midway(&target, "restore", dir.path(), has_begun).await;
    run(&target, "restore", dir.path(), &[]).await.exits(0);
    assert_restored(&client, &expected).await;

    client.set("cart/1", "changed").await.unwrap();
    client.delete("cart/2").await.unwrap();
    client.delete("large").await.unwrap();
    assert_says(&run(&target, "restore", dir.path(), &[]).await.exits(1).err, &["`cart/1`"]);
    assert_eq!(client.get("large").await.unwrap(), None);
    run(&target, "restore", dir.path(), &["--overwrite"]).await.exits(0);
    assert_restored(&client, &expected).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_skips_expired_values_and_stops_at_smaller_limits() {
    let source = Cluster::start(1).await;
    let (client, dir) = (source.client_of(0), folder());
    client.set("small", "value").await.unwrap();
    let expected = contents(&client).await;
    client.set("large", vec![7; 2_000]).await.unwrap();
    write_siblings(&client, "cart".to_owned(), 3).await;
    let brief = WriteOptions { ttl: Some(Duration::from_secs(5)), ..WriteOptions::default() };
    client.set_with("brief", "value", &brief).await.unwrap();
    assert_says(&run(&source, "backup", dir.path(), &[]).await.exits(0).out, &["4 keys"]);
    let has_expired = async || client.get("brief").await.unwrap().is_none();
    wait_until(WITHIN, "the value does not expire", has_expired).await;
    drop(source);

    let target = Cluster::start_with(1, "[limits]\nvalue_bytes = \"1KiB\"\nsiblings = 2\n").await;
    let client = target.client_of(0);
    let said = run(&target, "restore", dir.path(), &[]).await.exits(1);
    assert_says(&said.err, &["`large`", "2,000 bytes", "3 values", "--skip-oversized"]);
    assert!(contents(&client).await.is_empty());
    let said = run(&target, "restore", dir.path(), &["--skip-oversized"]).await.exits(0);
    assert_says(&said.err, &["2 oversized keys", "large: ", "cart: "]);
    assert_says(&said.out, &["restored 1 key", "1 expired value"]);
    assert_restored(&client, &expected).await;
}
