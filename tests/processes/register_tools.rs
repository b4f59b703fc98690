//! Registers in `backup`, `restore`, `salvage`, `export`, `import` and `explain`.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use coterie::proto::registers_client::RegistersClient;
use coterie::proto::{
    RegisterDeleteRequest, RegisterEntry, RegisterLoadRequest, RegisterScanRequest,
    RegisterSetRequest, RegisterType,
};
use serde_json::Value;
use tempfile::TempDir;
use tonic::Code;
use tonic::transport::Channel;

use crate::cluster::{Cluster, directory};
use crate::common::{assert_says, wait_until};
use crate::process::{Said, Signal, coterie};

/// The generated configuration ends in the section `[replication]`.
const SMALL: &str = "partitions = 16\n";
const WITHIN: Duration = Duration::from_secs(60);
/// A copy delays an expiry by the latency of one write, which is long on a busy machine.
const EXPIRY_DELAY_MS_MAX: u64 = 5_000;

/// By key, with the number of any database but 0 before it.
type Contents = BTreeMap<Bytes, RegisterEntry>;

async fn stub(cluster: &Cluster) -> RegistersClient<Channel> {
    RegistersClient::connect(format!("http://{}", cluster.address(0))).await.unwrap()
}

async fn set(cluster: &Cluster, key: &[u8], value: &[u8], ttl_ms: u64) {
    let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
    let request = RegisterSetRequest { key, value, ttl_ms, ..Default::default() };
    let is_set = async || stub(cluster).await.set(request.clone()).await.is_ok();
    wait_until(WITHIN, "the register cannot be set", is_set).await;
}

fn load(
    database: u32,
    key: &'static str,
    kind: RegisterType,
    value: &'static [u8],
) -> RegisterLoadRequest {
    let (key, value) = (key.into(), value.into());
    RegisterLoadRequest { key, value, database, r#type: kind.into(), ..Default::default() }
}

pub async fn contents(cluster: &Cluster) -> Contents {
    let request =
        RegisterScanRequest { all_databases: true, stored_values: true, ..Default::default() };
    let scan = stub(cluster).await.scan(request).await;
    let (mut pages, mut contents) = (scan.unwrap().into_inner(), Contents::new());
    while let Some(page) = pages.message().await.unwrap() {
        for entry in page.entries {
            let database =
                if entry.database == 0 { String::new() } else { entry.database.to_string() };
            contents.insert([database.as_bytes(), &entry.key].concat().into(), entry);
        }
    }
    contents
}

/// Writes one ordinary key and nine registers, besides a deleted and an expired one.
async fn fill(cluster: &Cluster) -> Contents {
    cluster.client_of(0).set("shared", "ordinary").await.unwrap();
    set(cluster, b"expired", b"gone", 1).await;
    set(cluster, b"deleted", b"gone", 0).await;
    let delete = RegisterDeleteRequest { key: "deleted".into(), ..Default::default() };
    stub(cluster).await.delete(delete).await.unwrap();
    set(cluster, b"shared", b"register", 0).await;
    set(cluster, b"", b"", 0).await;
    set(cluster, b"\xff\n", b"\x00\xfe", 0).await;
    set(cluster, b"lock", &[b'x'; 2_000], 3_600_000).await;
    for request in [
        load(0, "hash", RegisterType::Hash, b"\x01a\x01\xff"),
        load(3, "shared", RegisterType::Set, b"\x01a\x01b"),
        RegisterLoadRequest {
            ttl_ms: 1 << 62,
            ..load(15, "list", RegisterType::List, b"\x01b\x00")
        },
        load(15, "shared", RegisterType::String, b"last"),
        RegisterLoadRequest {
            r#type: 4,
            ..load(0, "zset", RegisterType::Hash, b"\x01a\x08@1234567")
        },
    ] {
        stub(cluster).await.load(request).await.unwrap();
    }
    let contents = contents(cluster).await;
    assert_eq!(contents.len(), 9);
    contents
}

async fn assert_copied(cluster: &Cluster, expected: &Contents) {
    let found = contents(cluster).await;
    assert!(found.keys().eq(expected.keys()), "{found:?}");
    for (found, expected) in found.values().zip(expected.values()) {
        assert_eq!((&found.value, found.r#type), (&expected.value, expected.r#type));
        assert!(found.expires_ms.abs_diff(expected.expires_ms) < EXPIRY_DELAY_MS_MAX, "{found:?}");
    }
    assert_eq!(cluster.client_of(0).get("shared").await.unwrap().unwrap().value, "ordinary");
}

async fn run(cluster: &Cluster, words: &[&str]) -> Said {
    coterie(&[words, &["--addr", &cluster.address(0)]].concat()).await
}

fn path(dir: &TempDir, name: &str) -> String {
    dir.path().join(name).to_str().unwrap().to_owned()
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_and_a_salvage_restore_the_registers() {
    let (mut source, dir) = (Cluster::start_with(3, SMALL).await, directory());
    let [backup, rescue] = ["backup", "rescue"].map(|name| path(&dir, name));
    let expected = fill(&source).await;
    source.kill(2);
    let summary = json(&run(&source, &["backup", &backup, "-o", "json"]).await.exits(0).out);
    let counts =
        ["format", "keys", "registers", "expiring_registers"].map(|it| summary[it].clone());
    assert_eq!(counts, [2, 1, 9, 2]);
    source.kill_at_once(&[0, 1]);
    let [first, second] = [0, 1].map(|node| source.place(node).data.display().to_string());
    let said = coterie(&["salvage", &first, &second, "--to", &rescue]).await.exits(0);
    assert_says(&said.out, &["complete: 16 partitions", "salvaged 1 key and 9 registers"]);
    drop(source);

    let target = Cluster::start_with(1, "partitions = 7\n").await;
    assert_says(&run(&target, &["restore", &rescue]).await.exits(0).out, &["and 9 registers"]);
    assert_copied(&target, &expected).await;
    // Another backup with the same data would revive deleted keys too.
    assert_says(
        &run(&target, &["restore", &backup]).await.exits(1).err,
        &["already been restored"],
    );
    set(&target, b"shared", b"changed", 0).await;
    let changed = contents(&target).await;
    assert_says(
        &run(&target, &["restore", &backup]).await.exits(1).err,
        &["the register `shared`"],
    );
    assert_eq!(contents(&target).await, changed);
    run(&target, &["restore", &backup, "--overwrite"]).await.exits(0);
    assert_copied(&target, &expected).await;
    assert!(contents(&target).await[&b"shared"[..]].version > changed[&b"shared"[..]].version);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_whose_value_limit_is_too_low_gets_nothing_unless_oversized_registers_are_skipped()
 {
    let (source, dir) = (Cluster::start_with(1, SMALL).await, directory());
    let backup = path(&dir, "backup");
    fill(&source).await;
    run(&source, &["backup", &backup]).await.exits(0);
    drop(source);

    let small = Cluster::start_with(1, &format!("{SMALL}[limits]\nvalue_bytes = \"1KiB\"\n")).await;
    assert_says(&run(&small, &["restore", &backup]).await.exits(1).err, &["--skip-oversized"]);
    assert!(contents(&small).await.is_empty());
    let said = run(&small, &["restore", &backup, "--skip-oversized"]).await.exits(6);
    assert_says(&said.err, &["lock (a register): "]);
    assert_eq!(contents(&small).await.len(), 8);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_has_the_registers_or_counts_them_and_an_import_reads_them_back() {
    let (mut source, dir) = (Cluster::start_with(2, SMALL).await, directory());
    let (file, expected) = (path(&dir, "all.ndjson"), fill(&source).await);
    assert_says(&run(&source, &["export", &file]).await.exits(0).err, &["including 9 registers"]);
    for format in ["tsv", "csv"] {
        let said = run(&source, &["export", "--format", format]).await.exits(1);
        assert_says(&said.err, &["--allow-loss registers"]);
        let said =
            run(&source, &["export", "--format", format, "--allow-loss=registers"]).await.exits(0);
        assert_says(&said.err, &["9 registers left out"]);
        assert!(said.out.ends_with("ordinary\n"), "{}", said.out);
    }
    source.kill(1);
    let shared = "{\"key\":\"shared\",\"value\":\"ordinary\"}\n\
                {\"register\":\"shared\",\"value\":\"register\"}\n\
                {\"register\":\"shared\",\"database\":3,\"type\":\"set\",\"value\":[\"a\",\"b\"]}\n\
                {\"register\":\"shared\",\"database\":15,\"value\":\"last\"}\n";
    for (flag, code) in [("--consistency=one", 0), ("--allow-partial", 4)] {
        assert_eq!(run(&source, &["export", "--prefix", "sh", flag]).await.exits(code).out, shared);
    }
    drop(source);

    let target = Cluster::start_with(1, SMALL).await;
    let summary = json(&run(&target, &["import", &file, "-o", "json"]).await.exits(0).out);
    assert_eq!(["written", "registers"].map(|it| summary[it].clone()), [10, 9]);
    assert_copied(&target, &expected).await;
    assert_eq!(target.client_of(0).get("lock").await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scan_marks_collections_and_a_load_is_checked() {
    let cluster = Cluster::start_with(1, SMALL).await;
    fill(&cluster).await;
    let scan = async |words: &[&str]| {
        run(&cluster, &[&["register", "scan"][..], words].concat()).await.exits(0).out
    };
    assert_eq!(scan(&["shared"]).await, "shared\tregister\n");
    assert_eq!(scan(&["hash"]).await, "hash\t\thash\n");
    let line = json(&scan(&["hash", "-o", "json"]).await);
    assert!(line["type"] == "hash" && line.get("value").is_none(), "{line}");
    let page = cluster.client_of(0).registers().scan("hash").next().await.unwrap().unwrap();
    assert_eq!((page[0].type_name, page[0].value.len()), ("hash", 0));

    let mut stub = stub(&cluster).await;
    let valid = load(0, "k", RegisterType::List, b"\x00");
    for request in [
        load(16, "k", RegisterType::String, b""),
        load(0, "k", RegisterType::Set, b"\x01b\x01a"),
        load(0, "k", RegisterType::List, b""),
        RegisterLoadRequest { r#type: 259, ..valid.clone() },
        RegisterLoadRequest { value: vec![0; (1 << 20) + 1].into(), ..valid },
    ] {
        assert_eq!(stub.load(request).await.unwrap_err().code(), Code::InvalidArgument);
    }
    let request =
        RegisterScanRequest { all_databases: true, prefix: "s".into(), ..Default::default() };
    assert_eq!(stub.scan(request).await.unwrap_err().code(), Code::InvalidArgument);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn explain_shows_what_each_replica_stores_for_a_register() {
    let mut cluster = Cluster::start_with(3, SMALL).await;
    let version = fill(&cluster).await[&b"lock"[..]].version.to_string();
    let explain = async |cluster: &Cluster, key: &str| {
        run(cluster, &["explain", "--register", key, "-o", "json"]).await
    };
    for key in ["lock", "deleted", ""] {
        let agrees = async || explain(&cluster, key).await.code == Some(0);
        wait_until(WITHIN, "the replicas do not agree", agrees).await;
    }
    let found = json(&explain(&cluster, "lock").await.exits(0).out);
    assert_eq!(found["replicas"].as_array().unwrap().len(), 3);
    for replica in found["replicas"].as_array().unwrap() {
        let stored = &replica["stored"];
        assert!(stored["version"] == version && stored["value_bytes"] == 2_000, "{replica}");
        assert!(
            stored["expires_ms"].is_u64() && replica["promise"].as_u64() > Some(0),
            "{replica}"
        );
    }
    assert_says(&explain(&cluster, "deleted").await.exits(0).out, &["a tombstone"]);
    let set = ["explain", "--register", "shared", "--database", "3"];
    wait_until(WITHIN, "the replicas do not agree", async || {
        run(&cluster, &set).await.code == Some(0)
    })
    .await;
    assert_says(&run(&cluster, &set).await.out, &[", a set"]);
    run(&cluster, &["explain", "shared", "--database", "3"]).await.exits(2);
    explain(&cluster, "absent").await.exits(3);
    explain(&cluster, &"k".repeat(4096)).await.exits(2);

    cluster.signal(2, Signal::STOP);
    let said = run(&cluster, &["explain", "--register", "lock"]).await.exits(4);
    assert_says(&said.out, &["node-2 did not respond", "UNKNOWN", &version]);
}
