//! Commands and the Rust client over a slow link, and behind a proxy.

use std::fmt::Write as _;
use std::time::Duration;

use coterie::client::{
    BatchOptions, Client, ErrorKind, Options, Query, ReadOptions, ScanOptions, SetEntry,
    WriteOptions,
};

use crate::cluster::Cluster;
use crate::common::PATIENCE;
use crate::process::{Said, coterie};
use crate::relays::{BODY_BYTES_MAX, Link, proxy};

const VALUE_BYTES: usize = 64_000;

fn pinned(address: &str) -> Client {
    let options = Options { pinned: true, timeout: PATIENCE, ..Options::default() };
    Client::connect([address], options).unwrap()
}

async fn run(address: &str, words: &[&str]) -> Said {
    coterie(&[words, &["--addr", address, "--pinned"]].concat()).await
}

fn path(cluster: &Cluster, name: &str) -> String {
    cluster.dir().join(name).to_str().unwrap().to_owned()
}

/// Writes a file with this many large records, and returns its path.
fn documents(cluster: &Cluster, count: usize) -> String {
    let (path, value, mut text) = (path(cluster, "in.tsv"), "v".repeat(VALUE_BYTES), String::new());
    (0..count).for_each(|number| writeln!(text, "doc/{number}\t{value}").unwrap());
    std::fs::write(&path, text).unwrap();
    path
}

/// Imports, backs up and restores through `address`, and checks the result at the node itself.
async fn import_and_restore(cluster: &Cluster, address: &str, count: usize, flags: &[&str]) {
    let (node, file, backup) = (cluster.address(0), documents(cluster, count), path(cluster, "b"));
    run(address, &[&["import", &file], flags].concat()).await.exits(0);
    run(&node, &["import", &file, "--verify"]).await.exits(0);
    run(address, &["backup", &backup]).await.exits(0);
    run(&node, &["delete", "--prefix", "doc/", "--yes"]).await.exits(0);
    run(address, &[&["restore", &backup, "--overwrite"], flags].concat()).await.exits(0);
    run(&node, &["import", &file, "--verify"]).await.exits(0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_and_a_restore_slow_down_for_a_link_that_needs_twice_their_timeout() {
    let cluster = Cluster::start(1).await;
    let link = Link::to(cluster.address(0), Duration::from_micros(2)).await;
    import_and_restore(&cluster, &link.address, 64, &["--timeout", "4s"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_register_group_that_a_link_cannot_carry_in_one_call_is_imported_and_restored() {
    let cluster = Cluster::start(1).await;
    let link = Link::to(cluster.address(0), Duration::from_micros(10)).await;
    let (node, file, backup) =
        (cluster.address(0), path(&cluster, "in.ndjson"), path(&cluster, "b"));
    let (value, mut text) = ("v".repeat(3_000), String::new());
    for sort in 0..200 {
        writeln!(text, r#"{{"register_group":"g","sort":"{sort}","value":"{value}"}}"#).unwrap();
    }
    std::fs::write(&file, text).unwrap();
    run(&link.address, &["import", &file, "--timeout", "4s"]).await.exits(0);
    run(&node, &["import", &file, "--verify"]).await.exits(0);
    run(&node, &["backup", &backup]).await.exits(0);
    let empty = Cluster::start(1).await;
    let link = Link::to(empty.address(0), Duration::from_micros(10)).await;
    run(&link.address, &["restore", &backup, "--timeout", "4s"]).await.exits(0);
    run(&empty.address(0), &["import", &file, "--verify"]).await.exits(0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repair_downloads_no_values() {
    let cluster = Cluster::start(1).await;
    let link = Link::to(cluster.address(0), Duration::ZERO).await;
    run(&cluster.address(0), &["import", &documents(&cluster, 50)]).await.exits(0);
    let said = run(&link.address, &["repair"]).await.exits(0);
    assert!(said.out.contains("checked 50 keys"), "{}", said.out);
    let bytes = link.take_downloaded();
    assert!(bytes < 10 * VALUE_BYTES, "{bytes} bytes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_and_a_restore_split_what_a_proxy_refuses() {
    let cluster = Cluster::start(1).await;
    let address = proxy(cluster.address(0), 100_000).await;
    import_and_restore(&cluster, &address, 40, &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_value_that_a_proxy_cannot_take_fails_and_its_outcome_is_known() {
    let cluster = Cluster::start(1).await;
    let client = pinned(&proxy(cluster.address(0), BODY_BYTES_MAX).await);
    let sizes = [400_000, 400_000, 400_000, BODY_BYTES_MAX, 1];
    let entries = (0..).zip(sizes).map(|(at, size)| SetEntry::set(format!("{at}"), vec![0; size]));
    let results = client.set_many(entries).await;
    let written: Vec<bool> = results.iter().map(Result::is_ok).collect();
    assert_eq!(written, [true, true, true, false, true], "{results:?}");

    let register = client.registers().set("r", vec![0; BODY_BYTES_MAX]).await.unwrap_err();
    for error in [results[3].as_ref().unwrap_err(), &register] {
        assert_eq!((error.kind(), error.reason()), (ErrorKind::Invalid, "REQUEST_TOO_LARGE"));
        assert!(error.outcome_is_known(), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_stays_closed_if_a_proxy_refuses_one_of_its_items() {
    let cluster = Cluster::start(1).await;
    let (direct, backup) = (cluster.address(0), path(&cluster, "b"));
    let group = cluster.client_of(0).registers().group("g");
    for (sort, bytes) in [("a", 1), ("b", BODY_BYTES_MAX)] {
        group.set(sort, vec![1; bytes]).await.unwrap();
    }
    run(&direct, &["backup", &backup]).await.exits(0);
    for sort in ["a", "b"] {
        group.set(sort, "changed").await.unwrap();
    }
    let restore = ["restore", &backup, "--overwrite"];
    let said = run(&proxy(direct.clone(), BODY_BYTES_MAX).await, &restore).await.exits(1);
    assert_eq!(group.get("a").await.unwrap_err().reason(), "GROUP_RESTORING", "{}", said.err);
    run(&direct, &restore).await.exits(0);
    assert_eq!(group.get("b").await.unwrap().unwrap().value.len(), BODY_BYTES_MAX);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conflict_of_any_size_passes_a_proxy() {
    let cluster = Cluster::start(1).await;
    let client = pinned(&proxy(cluster.address(0), BODY_BYTES_MAX).await);
    let sibling = WriteOptions { context: vec![0].into(), ..WriteOptions::default() };
    for size in (700..2100).step_by(50) {
        for byte in [1, 2] {
            client.set_with(format!("{size}"), vec![byte; size], &sibling).await.unwrap();
        }
        let error = client.get(format!("{size}")).await.unwrap_err();
        assert_eq!(error.conflict().map(|it| it.siblings.len()), Some(2), "{size}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_of_all_siblings_downloads_each_value_once() {
    let cluster = Cluster::start(1).await;
    let link = Link::to(cluster.address(0), Duration::ZERO).await;
    let (client, value) = (pinned(&link.address), vec![7; 500_000]);
    let check = |call: &str, read: &[u8]| {
        let bytes = link.take_downloaded();
        assert!(read == value && bytes < value.len() * 3 / 2, "{call} downloaded {bytes} bytes");
    };
    client.set("k", value.clone()).await.unwrap();
    run(&link.address, &["backup", &path(&cluster, "b")]).await.exits(0);
    check("a backup", &value);
    run(&link.address, &["export", &path(&cluster, "out.ndjson")]).await.exits(0);
    check("an export", &value);

    let group = client.group("g");
    group.set("k", value.clone()).await.unwrap();
    let one = ReadOptions { all_siblings: true, ..ReadOptions::default() };
    let many = BatchOptions { all_siblings: true, ..BatchOptions::default() };
    check("Get", &client.get_with("k", &one).await.unwrap().value.unwrap());
    check("Groups.Get", &group.get_with("k", &one).await.unwrap().value.unwrap());
    let read = client.get_many_with(["k"], &many).await.remove(0);
    check("BatchGet", &read.unwrap().value.unwrap());
    let read = group.get_many(["k"], &many).await.remove(0);
    check("Groups.BatchGet", &read.unwrap().value.unwrap());
    check("Query", &group.query(Query::all().all_siblings()).collect().await.unwrap()[0].value);
    let options = ScanOptions { prefix: "k".into(), all_siblings: true, ..ScanOptions::default() };
    let (mut scan, mut entries) = (client.scan(options), Vec::new());
    while let Some(page) = scan.next().await.unwrap() {
        entries.extend(page.entries);
    }
    check("Scan", &entries[0].value);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_benchmark_resends_what_a_proxy_has_not_processed() {
    let cluster = Cluster::start(1).await;
    let address = proxy(cluster.address(0), BODY_BYTES_MAX).await;
    let brief = ["--keys", "1000", "--clients", "2", "--duration", "100ms", "--warm-up", "1ms"];
    run(&address, &[&["bench", "--workload", "get", "--verify"], &brief[..]].concat())
        .await
        .exits(0);
}
