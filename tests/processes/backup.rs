//! `backup` and `restore` between real clusters, each through one address.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use bytes::Bytes;
use coterie::client::{Client, ReadOptions, ScanOptions, SetEntry, WriteOptions};
use coterie::proto::Sibling;
use coterie_cli::harness::cluster::{Cluster as Launcher, Durability, Plan};

use crate::cluster::{Cluster, FULL_SIZE, address, directory};
use crate::common::{assert_says, wait_until};
use crate::process::{self, PROGRAM, Said, coterie};
use crate::turn;

const HOUR: Duration = Duration::from_secs(3_600);
const WITHIN: Duration = Duration::from_secs(60);

type Contents = BTreeMap<Bytes, Vec<Sibling>>;

pub async fn contents(client: &Client) -> Contents {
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
            assert_eq!(found.expires_ms, expected.expires_ms, "{key:?}");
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
pub async fn write_siblings(client: &Client, key: String, count: usize) {
    let context = client.get_with(key.clone(), &ReadOptions::default()).await.unwrap().context;
    for number in 0..count {
        let ttl = (number % 2 == 1).then_some(HOUR);
        let options = WriteOptions { context: context.clone(), ttl, ..WriteOptions::default() };
        client.set_with(key.clone(), format!("value {number}"), &options).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: backs up and restores 24 MB several times"]
async fn killed_backups_and_restores_are_repeated_without_loss_or_extra_siblings() {
    // With few partitions, the backup would end before the kill.
    let mut source = Cluster::start_with(3, FULL_SIZE).await;
    let (client, dir) = (source.client_of(0), directory());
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
    // With few partitions, the backup ends long before the value expires.
    let source = Cluster::start_with(1, "partitions = 16\n").await;
    let (client, dir) = (source.client_of(0), directory());
    client.set("small", "value").await.unwrap();
    write_siblings(&client, "cart".to_owned(), 3).await;
    let expected = contents(&client).await;
    client.set("large", vec![7; 2_000]).await.unwrap();
    let brief = WriteOptions { ttl: Some(Duration::from_secs(5)), ..WriteOptions::default() };
    client.set_with("brief", "value", &brief).await.unwrap();
    assert_says(&run(&source, "backup", dir.path(), &[]).await.exits(0).out, &["4 keys"]);
    let has_expired = async || client.get("brief").await.unwrap().is_none();
    wait_until(WITHIN, "the value does not expire", has_expired).await;
    drop(source);

    let target = Cluster::start_with(1, "[limits]\nvalue_bytes = \"1KiB\"\nsiblings = 2\n").await;
    let client = target.client_of(0);
    let said = run(&target, "restore", dir.path(), &[]).await.exits(1);
    assert_says(&said.err, &["`large`", "2,000 bytes", "--skip-oversized"]);
    assert!(contents(&client).await.is_empty());
    let said = run(&target, "restore", dir.path(), &["--skip-oversized"]).await.exits(6);
    assert_says(&said.err, &["1 oversized key", "large: "]);
    assert_says(&said.out, &["restored 2 keys with 4 values", "1 expired value"]);
    assert_restored(&client, &expected).await;

    // Merges can exceed the limit on siblings, so it binds only applications.
    let file = dir.path().join("all.ndjson");
    run(&target, "export", &file, &[]).await.exits(0);
    run(&target, "import", &file, &["--prefix", "copy/"]).await.exits(0);
    assert_eq!(client.get("copy/cart").await.unwrap_err().conflict().unwrap().siblings.len(), 3);
    let fourth = WriteOptions { context: vec![0].into(), ..WriteOptions::default() };
    let refusal = client.set_with("cart", "more", &fourth).await.unwrap_err();
    assert_eq!(refusal.reason(), "TOO_MANY_SIBLINGS");
}

/// The backups of a series, oldest first.
pub fn series(root: &Path) -> Vec<PathBuf> {
    let mut dirs: Vec<_> = root.read_dir().unwrap().map(|entry| entry.unwrap().path()).collect();
    dirs.sort();
    dirs
}

/// Removes the fields that older releases did not write from a backup's manifest.
fn make_old(dir: &Path) {
    edit_manifest(dir, |manifest| {
        for field in ["cluster_fingerprint", "all_node_ids"] {
            manifest["source"].as_object_mut().unwrap().remove(field).unwrap();
        }
    });
}

/// Changes a backup's manifest, and keeps its checksum right.
pub fn edit_manifest(dir: &Path, change: impl FnOnce(&mut serde_json::Value)) {
    let path = dir.join("manifest.json");
    let mut manifest: serde_json::Value =
        serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    manifest.as_object_mut().unwrap().remove("checksum");
    change(&mut manifest);
    let body = &manifest.to_string()[1..];
    let checksum = xxhash_rust::xxh3::xxh3_128(body.as_bytes());
    std::fs::write(path, format!("{{\n  \"checksum\": \"{checksum:032x}\",\n{body}")).unwrap();
}

async fn replace_disk(cluster: &mut Cluster, node: usize) {
    cluster.kill(node);
    std::fs::remove_dir_all(&cluster.place(node).data).unwrap();
    cluster.start_nodes([node]).await;
    cluster.until_rebuilt(node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long soak: takes over 25 s"]
async fn a_cluster_is_the_same_to_its_backups_after_every_disk_was_replaced() {
    const SMALL: &str = "partitions = 16\n";
    let (mut cluster, dir) = (Cluster::start_with(3, SMALL).await, directory());
    let root = dir.path();
    cluster.client_of(0).set("deleted", "value").await.unwrap();
    // These backups have neither the initial members nor any of the last ones.
    replace_disk(&mut cluster, 0).await;
    for _ in 0..2 {
        run(&cluster, "backup", root, &["--keep", "5"]).await.exits(0);
    }
    let backups = series(root);
    make_old(&backups[0]);
    for node in 0..3 {
        replace_disk(&mut cluster, node).await;
    }
    run(&cluster, "backup", root, &["--keep", "5"]).await.exits(0);
    let said = coterie(&["backup", "--verify", root.to_str().unwrap()]).await.exits(0);
    assert!(!said.err.contains("more than one cluster"), "{}", said.err);
    cluster.client_of(0).delete("deleted").await.unwrap();
    for backup in &backups {
        let said = run(&cluster, "restore", backup, &[]).await.exits(1);
        assert_says(&said.err, &["was taken from this cluster"]);
    }
    let copy = directory();
    process::copy_directory(&backups[0], copy.path());
    // An empty backup would displace none.
    cluster.client_of(0).set("newer", "value").await.unwrap();
    run(&cluster, "backup", root, &["--keep", "1"]).await.exits(0);
    assert_eq!(series(root).len(), 1);

    // The same configuration gives the same cluster ID.
    let cluster_id = cluster.answer(0).await.cluster_id;
    drop(cluster);
    let twin = Cluster::start_with(3, SMALL).await;
    assert_eq!(twin.answer(0).await.cluster_id, cluster_id);
    assert_says(&run(&twin, "restore", copy.path(), &[]).await.exits(0).out, &["1 key"]);
    let said = run(&twin, "backup", root, &["--keep", "1"]).await.exits(0);
    assert_says(&said.err, &["kept 1 backup that may be from another cluster"]);
}

/// Asserts whether `path` is closed to the group and to others.
#[track_caller]
fn assert_private(path: &Path, expected: bool) {
    let mode = path.metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(mode.is_multiple_of(0o100), expected, "{} has mode {mode:o}", path.display());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_owner_reads_data_backups_and_exports() {
    for secure in [true, false] {
        let (_turn, dir) = (turn::shared().await, directory());
        let dir = dir.path();
        let mut plan = Plan::new(2, dir.to_owned(), 7400, Durability::Buffered).unwrap();
        (plan.first, plan.program, plan.secure) = (address(2), PROGRAM.into(), secure);
        let mut cluster = Launcher::new(plan).unwrap();
        (0..2).for_each(|node| cluster.place_mut(node).more.insert_str(0, "partitions = 16\n"));
        let [new, mounted] = [0, 1].map(|node| cluster.place(node).data.clone());
        for mount_point in [&mounted, &dir.join("volume")] {
            std::fs::create_dir_all(mount_point).unwrap();
            std::fs::set_permissions(mount_point, std::fs::Permissions::from_mode(0o775)).unwrap();
        }
        (0..2).for_each(|node| cluster.spawn(node).unwrap());
        cluster.wait_ready(WITHIN).await.unwrap();
        let mut target = format!("--addr {}", cluster.address(0));
        if secure {
            target += " --ca-file security/ca.crt --token-file security/clients/admin.token";
        }
        let shell = async |arguments: String| {
            let mut command = Command::new("sh");
            command.args(["-c", &format!("umask 0; \"$0\" {arguments}"), PROGRAM]);
            process::run(command, |command| command.current_dir(dir)).await.exits(0);
        };
        for command in ["set a b", "backup volume", "backup series --keep 1", "export all.tsv"] {
            shell(format!("{command} {target}")).await;
        }
        drop(cluster);
        shell(format!("salvage '{}' --to rescue --accept-loss", new.display())).await;

        let mut created = vec![dir.join("all.tsv"), dir.join("series"), dir.join("rescue")];
        for name in ["volume", "series", "rescue"] {
            created.extend(series(&dir.join(name)));
        }
        for data in [new, mounted] {
            created.extend(process::files_of(&data, &[]).into_iter().map(|(path, _)| path));
            created.push(data);
        }
        for path in created {
            assert_private(&path, true);
        }
        assert_private(&dir.join("volume"), false);
    }
}
