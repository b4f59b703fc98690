//! Data directories that earlier builds wrote open without loss. See `tests/fixtures/README.md`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use bytes::Bytes;
use coterie::client::{Client, KeyOrder, ScanOptions, WriteOptions};
use coterie::proto::StoredSibling;
use coterie::proto::stored_sibling::Kind;
use coterie_base::NodeName;
use coterie_store as store;
use coterie_store::StoreOptions;
use serde_json::Value;

use crate::cluster::{Cluster, FULL_SIZE, Place, Threads};
use crate::common::{PATIENCE, eventually};
use crate::process::{coterie, run};
use crate::turn;

/// The fixtures hold the same keys three times: flushed to a table, only in the journal, and written
/// while node-2 was down.
const PREFIXES: [&str; 3] = ["table", "journal", "hinted"];

/// One directory of `tests/fixtures`.
pub struct Fixture {
    directory: PathBuf,
    /// It has one key of each kind under each of these.
    prefixes: &'static [&'static str],
}

impl Fixture {
    fn named(name: &str) -> Self {
        Self::with_prefixes(name, &PREFIXES)
    }

    pub fn with_prefixes(name: &str, prefixes: &'static [&'static str]) -> Self {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name);
        Self { directory, prefixes }
    }

    fn export(&self) -> PathBuf {
        self.directory.join("export.ndjson")
    }

    /// Each key, and what `get --all-siblings -o json` printed for it when the fixture was written.
    pub fn reads(&self) -> Vec<(String, Value)> {
        let reads = self.lines("reads.ndjson");
        assert_eq!(reads.len(), 9 * self.prefixes.len());
        reads
    }

    fn lines(&self, file: &str) -> Vec<(String, Value)> {
        let text = std::fs::read_to_string(self.directory.join(file)).unwrap();
        let lines = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let pair = |line: Value| (line["key"].as_str().unwrap().to_owned(), line["read"].clone());
        lines.map(pair).collect()
    }

    /// A stopped cluster of three nodes on a copy of the data directories.
    async fn unpack(&self, format: u32) -> Cluster {
        self.unpack_nodes(3, format, FULL_SIZE).await
    }

    /// Like [`Self::unpack`], for any number of nodes, and with `replication` settings.
    pub async fn unpack_nodes(&self, nodes: u16, format: u32, replication: &str) -> Cluster {
        let mut cluster = Cluster::plan(Some(turn::shared().await), nodes);
        let mut tar = Command::new("tar");
        tar.arg("-xzf").arg(self.directory.join("data.tar.gz")).arg("-C").arg(cluster.dir());
        run(tar, |tar| tar).await.exits(0);
        cluster.set_threads(Threads::Mixed);
        // The test looks for tombstones, so tombstone GC must not remove them.
        cluster.tell_all(&format!("{replication}[collection]\ninterval = \"0s\"\n"));
        for node in 0..cluster.size() {
            let place = cluster.place_mut(node);
            "fixture".clone_into(&mut place.cluster);
            let found = std::fs::read_to_string(place.data.join("FORMAT")).unwrap();
            assert_eq!(found, format!("coterie data folder, format {format}\n"));
        }
        cluster
    }

    /// Every read and the export give what they gave when the fixture was written.
    pub async fn assert_served_by(&self, cluster: &Cluster, node: usize) {
        let address = cluster.address(node);
        for (key, expected) in self.reads() {
            let get = ["get", &key, "--all-siblings", "-o", "json", "--addr", &address, "--pinned"];
            let said = coterie(&get).await;
            let read = serde_json::from_str(&said.out);
            let read: Value = read.unwrap_or_else(|_| panic!("{key}: {said:?}"));
            assert!(includes(&read, &expected), "{key}: expected {expected}, got {read}");
        }
        // The recorded export leaves out the large values that only slow a transfer down.
        let export = export(cluster, node).await;
        let lines = export.split_inclusive('\n');
        let export: String = lines.filter(|it| !it.starts_with(r#"{"key":"filler/"#)).collect();
        assert_eq!(export, self.complete_export());
        let client = cluster.client_of(node);
        let unsorted = ScanOptions { keys_only: true, ..ScanOptions::default() };
        let sorted = ScanOptions { key_order: Some(KeyOrder::default()), ..unsorted.clone() };
        let mut expected = scanned_keys(&client, unsorted).await;
        expected.sort();
        assert_eq!(scanned_keys(&client, sorted).await, expected);
    }

    /// Every register has its recorded value and version, and the counters count on.
    pub async fn assert_registers_work(&self, cluster: &Cluster, node: usize) {
        let export = std::fs::read_to_string(self.export()).unwrap();
        for part in [r#""type":"hash""#, r#""type":"set""#, r#""database":15,"type":"list""#] {
            assert_eq!(export.matches(part).count(), self.prefixes.len(), "{part}");
        }
        let (address, registers) = (cluster.address(node), self.lines("registers.ndjson"));
        assert_eq!(registers.len(), 6 * self.prefixes.len());
        for (key, expected) in registers {
            let said = coterie(&["register", "get", &key, "-o", "json", "--addr", &address]).await;
            let read = serde_json::from_str(&said.out);
            let read = read.unwrap_or_else(|_| panic!("{key}: {said:?}"));
            assert!(includes(&read, &expected), "{key}: expected {expected}, got {read}");
            if key.ends_with("/counter") {
                let sum = cluster.client_of(0).registers().increment(key, 1).await.unwrap();
                assert_eq!(sum.integer(), Some(3));
            }
        }
    }

    /// The fixture's export, with the expiry and the siblings if its build left those out.
    fn complete_export(&self) -> String {
        let mut text = std::fs::read_to_string(self.export()).unwrap();
        for (key, read) in self.reads().iter().filter(|(key, _)| key.ends_with("/expiring")) {
            let start = format!(r#"{{"key":"{key}","value":"for 90 years""#);
            let with_expiry = format!(r#"{start},"expires_ms":{}}}"#, read["expires_ms"]);
            text = text.replace(&format!("{start}}}"), &with_expiry);
        }
        for (key, read) in
            self.reads().iter().filter(|(_, read)| read["siblings"].as_u64() > Some(0))
        {
            let start = format!(r#"{{"key":"{key}","value":{}"#, read["value"]);
            let all = read["all"].as_array().unwrap().iter();
            let all: Value = all.map(|it| serde_json::json!({"value": it["value"]})).collect();
            let with_siblings = format!(r#"{start},"siblings":{},"all":{all}}}"#, read["siblings"]);
            text = text.replace(&format!("{start}}}"), &with_siblings);
        }
        let beside_tombstone = r#"/beside-tombstone","value":"kept""#;
        let delete = r#""siblings":0,"all":[{"value":"kept"}],"concurrent_delete":true"#;
        text.replace(&format!("{beside_tombstone}}}"), &format!("{beside_tombstone},{delete}}}"))
    }

    /// Starts the nodes, checks their data, and returns the running cluster.
    async fn open(&self, format: u32) -> Cluster {
        let mut cluster = self.unpack(format).await;
        let identity = |cluster: &Cluster, node| {
            std::fs::read(cluster.place(node).data.join("IDENTITY")).unwrap()
        };
        let identities = [0, 1, 2].map(|node| identity(&cluster, node));
        let reads = self.reads();

        cluster.start_nodes([0, 1]).await;
        let client = cluster.client_of(0);
        for (key, _) in reads.iter().filter(|(key, _)| key.starts_with("hinted/")) {
            let held = client.inspect(&cluster.address(0), key.clone()).await.unwrap();
            let hints: Vec<_> = held.hints.iter().map(|h| (&*h.target, &h.copy)).collect();
            assert_eq!(hints, [("node-2", &held.own)], "the hint for {key}");
        }
        // Without stored witnesses, nodes that start together wait 5 s for a member that is down.
        for node in [0, 1] {
            let client = cluster.client_of(node);
            eventually(PATIENCE, async || Ok(client.get("table/value").await?)).await;
        }
        self.assert_served_by(&cluster, 1).await;

        cluster.start_nodes([2]).await;
        cluster.wait_without_hints().await;
        for (key, _) in &reads {
            assert_replicated(&cluster, key).await;
        }
        self.assert_served_by(&cluster, 2).await;

        // A node that finds damage gets a new ID or marks records as lost, and is then rebuilt.
        for (node, before) in identities.iter().enumerate() {
            assert_eq!(&identity(&cluster, node), before, "node-{node} got a new ID");
            let counters = cluster.answer(node).await.counters.unwrap();
            assert_eq!((counters.records_lost, counters.partitions_lost), (0, 0), "node-{node}");
        }
        cluster.assert_running();
        cluster
    }

    /// A context from the fixture replaces exactly the siblings that it was read with.
    pub async fn assert_contexts_work(&self, cluster: &Cluster) {
        let client = cluster.client_of(0);
        for (key, read) in self.reads().into_iter().filter(|(key, _)| key.ends_with("/siblings")) {
            let (context, address) = (read["context"].as_str().unwrap(), cluster.address(0));
            let set = ["set", &key, "merged", "--causal-context", context, "--addr", &address];
            coterie(&set).await.exits(0);
            let got = client.get(key).await.unwrap().unwrap();
            assert_eq!((&got.value[..], got.siblings), (&b"merged"[..], 0));
        }
    }
}

async fn export(cluster: &Cluster, node: usize) -> String {
    coterie(&["export", "--addr", &cluster.address(node), "--pinned"]).await.exits(0).out
}

async fn scanned_keys(client: &Client, options: ScanOptions) -> Vec<Bytes> {
    let (mut scan, mut keys) = (client.scan(options), Vec::new());
    while let Some(page) = scan.next().await.unwrap() {
        keys.extend(page.entries.into_iter().map(|entry| entry.key));
    }
    keys
}

/// Whether `actual` has everything in `expected`. Later builds may add JSON fields.
fn includes(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Object(actual), Value::Object(expected)) => expected
            .iter()
            .all(|(name, expected)| actual.get(name).is_some_and(|it| includes(it, expected))),
        (Value::Array(actual), Value::Array(expected)) => {
            actual.len() == expected.len()
                && actual.iter().zip(expected).all(|(actual, expected)| includes(actual, expected))
        }
        _ => actual == expected,
    }
}

/// Each node stores the same record, with the kinds of siblings that the key's name implies.
async fn assert_replicated(cluster: &Cluster, key: &str) {
    let expected: &[Kind] = match key.split_once('/').unwrap().1 {
        "expired" => &[Kind::Expired],
        "deleted" => &[Kind::Tombstone],
        "siblings" => &[Kind::Value, Kind::Value],
        "beside-tombstone" => &[Kind::Value, Kind::Tombstone],
        _ => &[Kind::Value],
    };
    let (client, mut hashes) = (cluster.client_of(0), Vec::new());
    for node in 0..cluster.size() {
        let held = client.inspect(&cluster.address(node), key.to_owned()).await.unwrap();
        let own = held.own.unwrap();
        let kinds: Vec<Kind> = own.siblings.iter().map(StoredSibling::kind).collect();
        assert_eq!(kinds, expected, "{key} on node-{node}");
        hashes.push(own.hash);
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{key}: {hashes:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directories_of_22ef933_open_without_loss_and_accept_writes() {
    let fixture = Fixture::named("22ef933");
    let mut cluster = fixture.open(4).await;
    fixture.assert_contexts_work(&cluster).await;
    let client = cluster.client_of(1);
    for prefix in PREFIXES {
        let key = format!("{prefix}/beside-tombstone");
        assert!(client.get(key.clone()).await.unwrap_err().conflict().unwrap().deleted);
        client.delete(key.clone()).await.unwrap();
        assert_eq!(client.get(key).await.unwrap(), None);
    }
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_of_22ef933_can_be_imported() {
    let fixture = Fixture::named("22ef933");
    let cluster = Cluster::start(1).await;
    let file = fixture.export();
    coterie(&["import", file.to_str().unwrap(), "--addr", &cluster.address(0)]).await.exits(0);
    assert_eq!(export(&cluster, 0).await, std::fs::read_to_string(file).unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directories_of_format_5_open_without_loss_and_remember_replaced_requests() {
    let fixture = Fixture::named("format-5");
    let mut cluster = fixture.open(5).await;
    fixture.assert_contexts_work(&cluster).await;
    let client = cluster.client_of(1);
    // The fixture wrote "first" with this request ID, and then "second".
    let request_id = Some(0x0001_0203_0405_0607_0809_0a0b_0c0d_0e0f_u128.to_be_bytes());
    let retry = WriteOptions { request_id, ..WriteOptions::default() };
    for prefix in PREFIXES {
        let key = format!("{prefix}/overwritten");
        client.set_with(key.clone(), "first", &retry).await.unwrap();
        assert_eq!(client.get(key).await.unwrap().unwrap().value, "second");
    }
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directories_of_format_6_open_without_loss() {
    let fixture = Fixture::named("format-6");
    let mut cluster = fixture.open(6).await;
    fixture.assert_contexts_work(&cluster).await;
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directories_of_format_7_open_without_loss_and_keep_their_registers() {
    open_with_registers(7).await.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directories_of_format_8_open_without_loss_and_recognise_retries_of_freed_values() {
    let mut cluster = open_with_registers(8).await;
    let (client, address) = (cluster.client_of(0), cluster.address(0));
    let request_id = Some(0x0001_0203_0405_0607_0809_0a0b_0c0d_0e0f_u128.to_be_bytes());
    let retry = WriteOptions { request_id, ..WriteOptions::default() };
    for key in PREFIXES.map(|prefix| format!("{prefix}/freed")) {
        client.set_with(key.clone(), "a value that is worth freeing", &retry).await.unwrap();
        let own = client.inspect(&address, key.clone()).await.unwrap().own.unwrap();
        let siblings: Vec<_> = own.siblings.iter().map(|it| (it.kind(), it.value_bytes)).collect();
        assert_eq!(siblings, [(Kind::Expired, 0)], "{key}");
        coterie(&["register", "get", &key, "--addr", &address]).await.exits(3);
    }
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sorted_sets_of_format_8_open_without_loss() {
    let cluster = Fixture::named("format-8-types").open(8).await;
    assert_eq!(export(&cluster, 0).await.matches(r#""type":"zset""#).count(), PREFIXES.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directories_of_format_9_open_without_loss() {
    open_with_registers(9).await.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directories_of_format_10_open_without_loss() {
    open_with_registers(10).await.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directories_of_format_11_open_without_loss() {
    open_with_registers(11).await.assert_running();
}

/// A sorted scan also works without the index, so only the disk of a stopped node shows it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_data_directory_of_format_11_gets_its_name_index() {
    let mut cluster = Fixture::named("format-11").open(11).await;
    let options = ScanOptions { keys_only: true, ..ScanOptions::default() };
    let mut missing = scanned_keys(&cluster.client_of(0), options).await;
    assert!(missing.len() > PREFIXES.len());
    let deadline = Instant::now() + PATIENCE;
    loop {
        cluster.kill_at_once(&[0]);
        let index = name_index(cluster.place(0));
        missing.retain(|key| !index.iter().any(|entry| entry.ends_with(key)));
        if missing.is_empty() {
            break;
        }
        assert!(Instant::now() < deadline, "the index lacks {missing:?}");
        cluster.start_nodes([0]).await;
    }
}

/// The keys of the entries on a stopped node's disk.
fn name_index(place: &Place) -> Vec<Bytes> {
    let options = StoreOptions { cache_bytes: 1 << 20, min_free: 0 };
    let opened = store::open(&place.data, &NodeName::new(&place.name).unwrap(), &options).unwrap();
    let entries = store::scan_meta(&*opened.store, b"name/").unwrap();
    entries.into_iter().map(|(key, _)| key).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directories_of_format_12_open_without_loss_and_keep_their_cutoffs() {
    let mut cluster = open_with_registers(12).await;
    let client = cluster.client_of(0);
    let own = client.inspect(&cluster.address(0), "cutoff").await.unwrap().own.unwrap();
    let kinds: Vec<Kind> = own.siblings.iter().map(StoredSibling::kind).collect();
    assert_eq!(kinds, [Kind::Value, Kind::Tombstone]);
    assert!(client.get("cutoff").await.unwrap().is_none());
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directories_of_format_13_open_without_loss_and_keep_their_separated_values() {
    let mut cluster = open_with_registers(13).await;
    let blob_files = cluster.place(0).data.join("engine/keyspaces/4/blobs");
    assert!(std::fs::read_dir(blob_files).unwrap().next().is_some());
    let export = export(&cluster, 0).await;
    assert_eq!(export.lines().filter(|line| line.len() > 16 << 10).count(), 3 * PREFIXES.len());
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directories_of_format_14_open_without_loss_and_keep_the_writes_that_yield() {
    let mut cluster = open_with_registers(14).await;
    let client = cluster.client_of(0);
    let own = client.inspect(&cluster.address(0), "yielded").await.unwrap().own.unwrap();
    let kinds: Vec<Kind> = own.siblings.iter().map(StoredSibling::kind).collect();
    assert_eq!(kinds, [Kind::Value, Kind::Tombstone]);
    assert_eq!(client.get("yielded").await.unwrap().unwrap().value, "kept");
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directories_with_a_change_log_open_without_loss() {
    open_fixture_with_registers(&Fixture::named("format-9-log"), 9).await.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_that_were_killed_before_they_were_applied_open_complete() {
    let mut cluster = Fixture::named("format-10-journal").unpack(10).await;
    cluster.start_nodes([0, 1, 2]).await;
    cluster.wait_ready().await;
    // A scan at ONE leaves the journals alone.
    let mut stored = Vec::new();
    for node in 0..cluster.size() {
        stored.push(group_counts(&cluster, node, "one").await);
    }
    let replayed = group_counts(&cluster, 0, "quorum").await;
    assert_eq!((replayed.len(), &replayed["idle"][..]), (17, &[3; 3][..]));
    let mut from_journals = 0;
    for (group, counts) in &replayed {
        assert_eq!(counts[..], [counts[0]; 3], "{group}");
        let applied = stored.iter().filter_map(|it| it.get(group)).flatten().max();
        assert!(applied <= Some(&counts[0]), "{group}");
        from_journals += usize::from(applied < Some(&counts[0]));
    }
    assert!(from_journals > 0, "no journal of the fixture has unapplied entries");
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_was_closed_for_a_restore_opens_closed_and_complete() {
    let mut cluster = Fixture::named("format-12-closed").unpack(12).await;
    cluster.start_nodes([0, 1, 2]).await;
    cluster.wait_ready().await;
    let address = cluster.address(0);
    let register = async |words: &[&str]| {
        coterie(&[&["register"], words, &["--addr", &address, "--timeout", "60s"]].concat()).await
    };
    assert_eq!(register(&["query", "open"]).await.exits(0).out, "a\tsaved\n");
    assert!(register(&["query", "closed"]).await.exits(1).err.contains("has not finished"));
    register(&["reopen", "closed", "--allow-torn"]).await.exits(0);
    assert_eq!(register(&["query", "closed", "--count"]).await.exits(0).out, "6\n");
}

/// The numbers in the items of each register group, as a node exports them.
async fn group_counts(cluster: &Cluster, node: usize, level: &str) -> BTreeMap<String, Vec<u64>> {
    let export = [
        "export",
        "--consistency",
        level,
        "--allow-torn",
        "--addr",
        &cluster.address(node),
        "--pinned",
    ];
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for line in coterie(&export).await.exits(0).out.lines() {
        let line: Value = serde_json::from_str(line).unwrap();
        let [group, value] = ["register_group", "value"].map(|it| line[it].as_str().unwrap());
        groups.entry(group.to_owned()).or_default().push(value.parse().unwrap());
    }
    groups
}

/// Opens the fixture of a format that has registers, and checks those too.
async fn open_with_registers(format: u32) -> Cluster {
    open_fixture_with_registers(&Fixture::named(&format!("format-{format}")), format).await
}

async fn open_fixture_with_registers(fixture: &Fixture, format: u32) -> Cluster {
    let cluster = fixture.open(format).await;
    fixture.assert_registers_work(&cluster, 2).await;
    cluster
}
