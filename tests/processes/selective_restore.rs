//! `restore` with `--prefix`, `--missing-only` and `--dry-run`.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use coterie::client::{Client, Consistency, ReadOptions, ScanOptions, SetEntry, WriteOptions};
use coterie::proto::fencing_client::FencingClient;
use coterie::proto::{BallotsRequest, Sibling};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use crate::backup::{contents as keys_of, write_siblings};
use crate::cluster::{Cluster, directory};
use crate::common::{PATIENCE, assert_says, wait_until};
use crate::process::{Said, coterie};
use crate::register_tools::contents as registers_of;

/// The generated configuration ends in the section `[replication]`.
const SMALL: &str = "partitions = 16\n";
const HOUR: Duration = Duration::from_secs(3_600);

/// A connection whose request has not reached the node yet.
pub struct Held {
    request: Vec<u8>,
    client: TcpStream,
    node: TcpStream,
}

impl Held {
    /// Lets the request, and all that follows it, reach the node.
    pub async fn release(mut self) {
        self.node.write_all(&self.request).await.unwrap();
        tokio::spawn(async move {
            tokio::io::copy_bidirectional(&mut self.client, &mut self.node).await
        });
    }
}

/// Runs a command. `flags` are separated by single spaces.
pub async fn run(address: &str, command: &str, dir: &Path, flags: &str) -> Said {
    let words = [command, dir.to_str().unwrap(), "--addr", address, "--pinned"];
    coterie(&words.into_iter().chain(flags.split_terminator(' ')).collect::<Vec<_>>()).await
}

/// Starts a restore through a proxy, which holds the first request that contains `marker`.
pub async fn restore_until(
    cluster: &Cluster,
    dir: &Path,
    flags: &str,
    marker: &'static [u8],
) -> (Held, tokio::task::JoinHandle<Said>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (proxy, address) = (listener.local_addr().unwrap().to_string(), cluster.address(0));
    let ((sender, mut held), is_armed) = (mpsc::channel(1), Arc::new(AtomicBool::new(true)));
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut node = TcpStream::connect(&address).await.unwrap();
            let (sender, is_armed) = (sender.clone(), is_armed.clone());
            tokio::spawn(async move {
                loop {
                    let (mut request, mut reply) = (Vec::with_capacity(1 << 16), Vec::new());
                    tokio::select! {
                        read = client.read_buf(&mut request) => read,
                        read = node.read_buf(&mut reply) => read,
                    }
                    .ok()
                    .filter(|bytes| *bytes > 0)?;
                    if request.windows(marker.len()).any(|it| it == marker)
                        && is_armed.swap(false, Ordering::Relaxed)
                    {
                        return sender.send(Held { request, client, node }).await.ok();
                    }
                    node.write_all(&request).await.ok()?;
                    client.write_all(&reply).await.ok()?;
                }
            });
        }
    });
    let (dir, flags) = (dir.to_owned(), flags.to_owned());
    let restore = tokio::spawn(async move { run(&proxy, "restore", &dir, &flags).await });
    (tokio::time::timeout(PATIENCE, held.recv()).await.unwrap().unwrap(), restore)
}

async fn siblings(client: &Client, key: &'static str) -> Vec<Sibling> {
    let options = ReadOptions { strict: Some(true), all_siblings: true, ..ReadOptions::default() };
    client.get_with(key, &options).await.unwrap().all
}

async fn values(client: &Client, key: &'static str) -> Vec<Bytes> {
    siblings(client, key).await.into_iter().map(|it| it.value).collect()
}

/// The data of a single node with its timestamps and versions, its highest ballot, and its count of writes.
async fn state(cluster: &Cluster) -> (String, u32, u64) {
    let (keys, registers) = (keys_of(&cluster.client_of(0)).await, registers_of(cluster).await);
    let fencing = FencingClient::connect(format!("http://{}", cluster.address(0))).await;
    let ballot = fencing.unwrap().highest_ballot(BallotsRequest::default()).await.unwrap();
    let puts = cluster.answer(0).await.counters.unwrap().puts;
    (format!("{keys:?} {registers:?}"), ballot.into_inner().ballot, puts)
}

/// Restores after a dry run, which must change nothing and give the same counts. Returns the keys
/// that the dry run listed, and the counts that are not 0.
async fn rehearse_and_restore(cluster: &Cluster, dir: &Path, flags: &str) -> (Vec<String>, Value) {
    let counts = |said: &Said| {
        let mut document: Value = serde_json::from_str(&said.out).unwrap();
        document.as_object_mut().unwrap().retain(|_, it| it.as_u64().is_some_and(|it| it > 0));
        document
    };
    let (address, before) = (cluster.address(0), state(cluster).await);
    let code = if flags.contains("--skip-oversized") { 6 } else { 0 };
    let dry =
        run(&address, "restore", dir, &format!("--dry-run -o json {flags}")).await.exits(code);
    let after = state(cluster).await;
    assert_eq!(after.0, before.0);
    // A register is looked up with a condition that cannot hold. That counts as a write, and like a
    // read it can elect a proposer.
    let has_registers = ["registers", "existing_registers"].map(|it| counts(&dry)[it].is_u64());
    if !flags.contains("--missing-only") || has_registers == [false; 2] {
        assert_eq!(after, before);
    }
    let real = run(&address, "restore", dir, &format!("-o json {flags}")).await.exits(code);
    assert_eq!(counts(&dry), counts(&real));
    let listed = dry.err.lines().filter_map(|line| line.strip_prefix("would write "));
    let mut listed: Vec<String> = listed.map(str::to_owned).collect();
    listed.sort();
    (listed, counts(&real))
}

async fn bad_selections_change_nothing(cluster: &Cluster, dir: &Path) {
    let before = state(cluster).await;
    for (flags, code, says) in [
        ("--overwrite --prefix=", 2, "must not be empty"),
        ("--overwrite --group=", 2, "must not be empty"),
        ("--overwrite --missing-only", 2, "cannot be used with"),
        ("--overwrite --prefix u/ --prefix typo/", 3, "matches --prefix `typo/`"),
        ("--overwrite --group u/", 3, "matches --group `u/`"),
        ("--overwrite --database 3", 3, "nothing in the backup"),
        ("--prefix u/", 1, "--missing-only"),
        ("--prefix u/ --dry-run", 1, "--missing-only"),
    ] {
        assert_says(
            &run(&cluster.address(0), "restore", dir, flags).await.exits(code).err,
            &[says],
        );
    }
    assert_eq!(state(cluster).await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mistaken_delete_is_undone_and_nothing_else_changes() {
    let (cluster, dir) = (Cluster::start_with(1, SMALL).await, directory());
    let (client, address, dir) = (cluster.client_of(0), cluster.address(0), dir.path());
    let (registers, hostile) = (client.registers(), "u/\x1b[2J\né");
    let has_registers = async || registers.set("u/count", "saved").await.is_ok();
    wait_until(PATIENCE, "the cluster has no registers", has_registers).await;
    for name in ["u/edited", "session"] {
        registers.set(name, "saved").await.unwrap();
    }
    let others = (0..1_000).map(|number| SetEntry::set(format!("other/{number}"), "saved"));
    assert!(client.set_many(others).await.iter().all(Result::is_ok));
    for key in ["u/edited", "u/same", hostile] {
        client.set(key, "saved").await.unwrap();
    }
    for group in ["u/7", "u/70"] {
        client.group(group).set("milk", "saved").await.unwrap();
    }
    // An unfiltered restore writes the largest value first.
    client.set("session", vec![7; 2_000]).await.unwrap();
    write_siblings(&client, "u/cart".to_owned(), 3).await;
    let brief = WriteOptions { ttl: Some(Duration::from_secs(3)), ..WriteOptions::default() };
    client.set_with("u/brief", "saved", &brief).await.unwrap();
    run(&address, "backup", dir, "").await.exits(0);
    let cart = siblings(&client, "u/cart").await;

    for key in ["u/cart", "session", hostile] {
        client.delete(key).await.unwrap();
    }
    for group in ["u/7", "u/70"] {
        client.group(group).delete("milk").await.unwrap();
    }
    for name in ["u/count", "session"] {
        registers.delete(name).await.unwrap();
    }
    client.set("u/edited", "edited").await.unwrap();
    registers.set("u/edited", "edited").await.unwrap();
    let has_expired = async || values(&client, "u/brief").await.is_empty();
    wait_until(PATIENCE, "the value does not expire", has_expired).await;

    bad_selections_change_nothing(&cluster, dir).await;

    let (listed, _) = rehearse_and_restore(&cluster, dir, "--missing-only --group u/7").await;
    assert_eq!(listed, ["item `milk` of group `u/7`"]);
    let (kept, edited) = (keys_of(&client).await, registers.get("u/edited").await.unwrap());
    let gets = async || cluster.answer(0).await.counters.unwrap().gets;
    let gets_before = gets().await;
    let (listed, counts) = rehearse_and_restore(&cluster, dir, "--missing-only --prefix u/").await;
    assert!(gets().await - gets_before < 100, "keys outside the prefix were read");
    let item = "item `milk` of group `u/70`";
    assert_eq!(listed, [item, r"u/\u{1b}[2J\né", "u/cart", "u/count (a register)"]);
    for (name, count) in [("keys", 3), ("values", 5), ("existing_keys", 3), ("registers", 1)] {
        assert_eq!(counts[name], count, "{counts}");
    }
    let found = keys_of(&client).await;
    assert!(kept.iter().all(|(key, siblings)| found[key] == *siblings));
    assert_eq!(found.len(), kept.len() + 3);
    for (found, saved) in found[&b"u/cart"[..]].iter().zip(&cart) {
        assert_eq!(found.value, saved.value);
        assert!(found.expires_ms.abs_diff(saved.expires_ms) < 10_000);
    }
    assert_eq!(registers.get("u/edited").await.unwrap(), edited);
    assert_eq!(registers.get("u/count").await.unwrap().unwrap().value, "saved");
    assert_eq!(registers.get("session").await.unwrap(), None);

    // A second run writes only what was deleted again.
    client.delete("u/cart").await.unwrap();
    let said = run(&address, "restore", dir, "--missing-only --prefix u/").await.exits(0);
    assert_says(&said.out, &["restored 1 key with 3 values in", "5 existing keys"]);
    assert_says(&said.err, &["deleted on purpose"]);
    assert_eq!(values(&client, "u/cart").await, ["value 2", "value 1", "value 0"]);

    let (listed, _) =
        rehearse_and_restore(&cluster, dir, "--overwrite --prefix u/e --only keys").await;
    assert_eq!(listed, ["u/edited"]);
    assert_eq!(values(&client, "u/edited").await, ["saved"]);
    assert_eq!(registers.get("u/edited").await.unwrap(), edited);
    assert!(values(&client, "session").await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parts_of_released_backups_are_restored_into_another_cluster() {
    let cluster =
        Cluster::start_with(1, "partitions = 16\n[limits]\nvalue_bytes = \"1KiB\"\n").await;
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    let registers = cluster.client_of(0).registers();
    let has_registers = async || registers.get("any").await.is_ok();
    wait_until(PATIENCE, "the cluster has no registers", has_registers).await;
    for (backup, flags, expected) in [
        ("backup-1", "--prefix c --prefix e", json!({"keys": 2, "values": 3})),
        (
            "backup-1",
            "--missing-only --skip-oversized",
            json!({"keys": 1, "values": 1, "existing_keys": 2, "oversized_keys": 1}),
        ),
        ("backup-2", "--missing-only --prefix shared --only registers", json!({"registers": 1})),
        ("backup-2-types", "--missing-only --database 15", json!({"registers": 2})),
        ("backup-2-types", "--missing-only", json!({"registers": 2, "existing_registers": 2})),
        ("backup-2-types", "--missing-only --prefix hash", json!({"existing_registers": 2})),
    ] {
        let (_, counts) = rehearse_and_restore(&cluster, &fixtures.join(backup), flags).await;
        assert_eq!(counts, expected, "{backup} {flags}");
    }
    assert_eq!(keys_of(&cluster.client_of(0)).await.len(), 3);
    let (address, backup) = (cluster.address(0), fixtures.join("backup-2"));
    let said = run(&address, "restore", &backup, "--missing-only --dry-run --prefix shared").await;
    assert_says(&said.exits(0).err, &["taken from another cluster"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: several races and faults"]
async fn missing_keys_are_restored_without_losing_a_write_through_races_and_faults() {
    let (mut cluster, dir) = (Cluster::start_with(3, SMALL).await, directory());
    let (client, address, dir) = (cluster.client_of(0), cluster.address(0), dir.path());
    let hour = WriteOptions { ttl: Some(HOUR), ..WriteOptions::default() };
    for key in ["raced", "retried", "hinted"] {
        client.set_with(key, "saved", &hour).await.unwrap();
    }
    write_siblings(&client, "cart".to_owned(), 2).await;
    run(&address, "backup", dir, "").await.exits(0);
    for key in ["raced", "retried", "hinted", "cart"] {
        client.delete(key).await.unwrap();
    }
    let restore = async |flags: &str| {
        run(&address, "restore", dir, &format!("--missing-only --prefix {flags}")).await
    };

    // An application writes between the read and the write.
    let (held, running) =
        restore_until(&cluster, dir, "--missing-only --prefix raced", b"saved").await;
    client.set("raced", "plain").await.unwrap();
    held.release().await;
    running.await.unwrap().exits(0);
    assert_eq!(client.get("raced").await.unwrap().unwrap().value, "plain");

    // An application that sends contexts gets a conflict.
    let context = client.delete("raced").await.unwrap().context;
    let (held, running) =
        restore_until(&cluster, dir, "--missing-only --prefix raced", b"saved").await;
    let update = WriteOptions { context, ..WriteOptions::default() };
    client.set_with("raced", "newer", &update).await.unwrap();
    held.release().await;
    let said = running.await.unwrap().exits(6);
    assert_says(&said.err, &["raced: the restored value is newer", "--all-siblings"]);
    assert_eq!(values(&client, "raced").await, ["saved", "newer"]);
    assert_says(&restore("raced -o json").await.exits(6).out, &["\"hidden_write\"", "\"key\""]);
    client.set("raced", "newer").await.unwrap();
    restore("raced").await.exits(0);

    // The write takes effect, but its reply is lost.
    let (mut held, running) =
        restore_until(&cluster, dir, "--missing-only --prefix retried", b"saved").await;
    held.node.write_all(&held.request).await.unwrap();
    let is_written = async || !values(&client, "retried").await.is_empty();
    wait_until(PATIENCE, "the write does not arrive", is_written).await;
    drop(held);
    assert_says(&running.await.unwrap().exits(0).out, &["restored 1 key"]);
    assert_eq!(values(&client, "retried").await, ["saved"]);

    // The command is killed between two siblings.
    let (held, running) =
        restore_until(&cluster, dir, "--missing-only --prefix cart", b"value 1").await;
    running.abort();
    running.await.unwrap_err();
    assert_says(&restore("cart").await.exits(6).err, &["cart: it has an older sibling"]);
    drop(held);
    client.delete("cart").await.unwrap();

    // Only one node has this write, and it cannot decide alone that a key is missing.
    cluster.kill_at_once(&[1, 2]);
    let one = WriteOptions { consistency: Some(Consistency::One), ..WriteOptions::default() };
    client.set_with("hinted", "newer", &one).await.unwrap();
    for flags in ["cart --timeout 1s", "cart --timeout 1s --dry-run"] {
        assert_says(&restore(flags).await.exits(4).err, &["did not respond", "unfinished"]);
    }
    let mut scan =
        client.scan(ScanOptions { consistency: Some(Consistency::One), ..ScanOptions::default() });
    while let Some(page) = scan.next().await.unwrap() {
        assert!(page.entries.iter().all(|entry| entry.key != "cart"));
    }

    // The other two can, and the write wins once it arrives.
    cluster.kill(0);
    cluster.start_nodes([1, 2]).await;
    let flags = "--missing-only --prefix hinted --prefix cart";
    let said = run(&cluster.address(1), "restore", dir, flags).await.exits(0);
    assert_says(&said.out, &["restored 2 keys with 3 values"]);
    assert_says(&said.err, &["node-0 did not respond"]);
    cluster.start_nodes([0]).await;
    restore("hinted").await.exits(0);
    let has_won = async || values(&client, "hinted").await == ["newer"];
    wait_until(PATIENCE, "the restored value hides a plain write", has_won).await;
    assert_eq!(values(&client, "cart").await, ["value 1", "value 0"]);
}
