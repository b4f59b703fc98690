//! What `backup` and `restore` refuse to lose, tear or revive without a flag.

use std::path::Path;

use bytes::Bytes;
use coterie::client::registers::{Query, Registers};
use coterie::proto::registers_client::RegistersClient;
use coterie::proto::{RegisterScanPage, RegisterScanRequest};
use prost::Message as _;
use serde_json::{Value, json};

use crate::backup::{contents, edit_manifest, series};
use crate::cluster::{Cluster, directory};
use crate::common::{PATIENCE, assert_says, wait_until};
use crate::process::{Said, coterie};
use crate::register_tools::contents as registers_of;
use crate::selective_restore::{restore_until, run};

/// As release 0.1.5 writes it.
const TORN_TAGS: &str = "Redis keys with hash tags may show half of a transaction, because \
                         transactions ran in a partition that could not be read at one instant";

async fn start() -> (Cluster, Registers) {
    let cluster = Cluster::start_with(1, "partitions = 16\n").await;
    let registers = cluster.client_of(0).registers();
    let group = registers.group("ready");
    wait_until(PATIENCE, "no ranges", async || group.delete_range(Query::all()).await.is_ok())
        .await;
    (cluster, registers)
}

async fn offline(dir: &Path, flags: &str) -> Said {
    let words = ["backup", dir.to_str().unwrap()];
    coterie(&words.into_iter().chain(flags.split(' ')).collect::<Vec<_>>()).await
}

/// Restores after a dry run. Both must exit with `code`.
async fn restore(cluster: &Cluster, dir: &Path, flags: &str, code: i32) -> Said {
    let address = cluster.address(0);
    run(&address, "restore", dir, &format!("--dry-run -o json {flags}")).await.exits(code);
    run(&address, "restore", dir, flags).await.exits(code)
}

/// The registers of database 0 as `NAME=VALUE`, with the first three bytes of each value.
async fn values(cluster: &Cluster, prefix: &str) -> Vec<String> {
    let all = registers_of(cluster).await.into_values();
    let shown = all.filter_map(|it| {
        let name = it.key.strip_prefix(prefix.as_bytes())?.escape_ascii();
        Some(format!("{name}={}", it.value[..3].escape_ascii()))
    });
    shown.collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_that_is_not_whole_needs_a_flag_and_displaces_no_whole_one() {
    let ((cluster, registers), dir) = (start().await, directory());
    let (address, root) = (cluster.address(0), dir.path());
    for name in ["{app}a", "{app}b", "busy{busy}a", "calm{calm}a"] {
        registers.set(name, "old").await.unwrap();
    }
    for _ in 0..2 {
        run(&address, "backup", root, "--keep 2").await.exits(0);
    }
    let [whole, newest] = series(root).try_into().unwrap();
    let name = newest.file_name().unwrap().to_str().unwrap();
    let incomplete = json!({"minority": [3], "missing": []});
    for (field, flaw, prefix, flag, label) in [
        ("incomplete", incomplete, "calm", "--accept-loss", "incomplete"),
        ("warnings", json!([TORN_TAGS]), "{app}", "--allow-torn", "torn"),
        ("changed_groups", json!(["busy"]), "busy", "--allow-torn", "torn"),
    ] {
        edit_manifest(&newest, |manifest| {
            manifest["incomplete"]["minority"] = json!([]);
            manifest["warnings"] = json!([]);
            manifest[field] = flaw;
        });
        let summary = offline(root, "--verify -o json").await.exits(8).out;
        assert_eq!(serde_json::from_str::<Value>(&summary).unwrap()["whole"], false);
        offline(root, &format!("--verify {flag}")).await.exits(0);
        assert!(offline(root, "--list").await.exits(0).out.trim_end().ends_with(label));
        offline(root, &format!("--delete-before {name}")).await.exits(8);

        let before = registers_of(&cluster).await;
        let part = format!("--overwrite --prefix {prefix}");
        for flags in ["--overwrite", &part] {
            let said = restore(&cluster, root, flags, 8).await;
            assert_says(&said.err, &["nothing was written", flag]);
        }
        assert_eq!(registers_of(&cluster).await, before);
        restore(&cluster, root, &format!("{part} {flag}"), 0).await;
        let code = if label == "torn" { 0 } else { 8 };
        restore(&cluster, root, "--overwrite --group calm", code).await;
    }
    run(&address, "backup", root, "--keep 2 --allow-torn").await.exits(0);
    assert_eq!(series(root)[..2], [whole, newest]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_an_emptied_cluster_neither_displaces_nor_hides_the_data() {
    let ((cluster, _), dir) = (start().await, directory());
    let (client, address, root) = (cluster.client_of(0), cluster.address(0), dir.path());
    client.set("precious", "saved").await.unwrap();
    run(&address, "backup", root, "--keep 1").await.exits(0);
    let [full] = series(root).try_into().unwrap();
    client.delete("precious").await.unwrap();
    for _ in 0..2 {
        run(&address, "backup", root, "--keep 1").await.exits(0);
    }
    assert_eq!((series(root).len(), &series(root)[0]), (2, &full));
    let said = restore(&cluster, root, "--missing-only", 1).await;
    assert_says(&said.err, &["has 0 keys", "has 1 key", "Name the one"]);
    let newest = series(root)[1].file_name().unwrap().display().to_string();
    let said = coterie(&["backup", root.to_str().unwrap(), "--delete-before", &newest]).await;
    assert_says(&said.exits(1).err, &["--accept-loss"]);
    assert_eq!(series(root)[0], full);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_items_are_merged_with_newer_ones_or_the_restore_fails() {
    let ((cluster, registers), dir) = (start().await, directory());
    let dir = dir.path();
    // The last two exceed a transaction.
    let units = [("inbox{inbox}", 1), ("{tag}", 1), ("big{big}", 300_000), ("{bigtag}", 300_000)];
    for (prefix, repeats) in units {
        for sort in ["a", "b", "c", "d", "e", "f"] {
            registers.set(format!("{prefix}{sort}"), "old".repeat(repeats)).await.unwrap();
        }
    }
    run(&cluster.address(0), "backup", dir, "").await.exits(0);
    for (prefix, _) in units {
        let flags = format!("--missing-only --prefix {prefix}");
        for sort in ["b", "z"] {
            registers.set(format!("{prefix}{sort}"), "new").await.unwrap();
        }
        // Nothing is missing yet.
        restore(&cluster, dir, &flags, 0).await;
        for sort in ["a", "c", "d", "f"] {
            registers.delete(format!("{prefix}{sort}")).await.unwrap();
        }
        assert_says(&restore(&cluster, dir, &flags, 6).await.err, &["--merge-groups"]);
        assert_eq!(values(&cluster, prefix).await, ["b=new", "e=old", "z=new"]);
        let said = restore(&cluster, dir, &format!("{flags} --merge-groups"), 0).await;
        assert_says(&said.out, &["and 4 registers", "kept 2 existing registers"]);
        let merged = ["a=old", "b=new", "c=old", "d=old", "e=old", "f=old", "z=new"];
        assert_eq!(values(&cluster, prefix).await, merged);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_restore_leaves_a_large_unit_closed_until_it_is_repeated() {
    let ((mut cluster, registers), dir) = (start().await, directory());
    let (saved, later) = (dir.path().join("saved"), dir.path().join("later"));
    let units = [("big{big}", "big --allow-torn"), ("{big}", "big --tag --allow-torn")];
    for (prefix, _) in units {
        registers.set(format!("{prefix}a"), "first item").await.unwrap();
        for sort in ["b", "c", "d", "e", "f"] {
            registers.set(format!("{prefix}{sort}"), "old".repeat(300_000)).await.unwrap();
        }
    }
    let address = cluster.address(0);
    run(&address, "backup", &saved, "").await.exits(0);
    for ((prefix, reopen), (other, _)) in units.into_iter().zip([units[1], units[0]]) {
        let (flags, item) = (format!("--overwrite --prefix {prefix}"), format!("{prefix}f"));
        let interrupt = async |cluster: &Cluster| {
            let (_held, running) = restore_until(cluster, &saved, &flags, b"first item").await;
            running.abort();
            running.await.unwrap_err();
        };
        registers.set(item.clone(), "new").await.unwrap();
        interrupt(&cluster).await;
        cluster.restart(0).await;
        let is_up = async || registers.get(format!("{other}a")).await.is_ok();
        wait_until(PATIENCE, "the other unit cannot be read", is_up).await;
        assert_eq!(registers.get(item.clone()).await.unwrap_err().reason(), "GROUP_RESTORING");
        assert_eq!(registers.set(item.clone(), "x").await.unwrap_err().reason(), "GROUP_RESTORING");
        assert_eq!(registers.scan(prefix).next().await.unwrap_err().reason(), "GROUP_RESTORING");
        run(&address, "backup", &later, "").await.exits(8);
        std::fs::remove_dir_all(&later).unwrap();
        // None of these would complete it.
        let others = ["a --overwrite", " --missing-only", " --missing-only --merge-groups"];
        // One key of a hash tag is no unit.
        for other in &others[usize::from(prefix == "{big}")..] {
            let said = run(&address, "restore", &saved, &format!("--prefix {prefix}{other}")).await;
            assert_says(&said.exits(6).err, &["an unfinished restore has closed"]);
            assert_eq!(registers.get(item.clone()).await.unwrap_err().reason(), "GROUP_RESTORING");
        }

        restore(&cluster, &saved, &flags, 0).await;
        assert!(registers.get(item.clone()).await.unwrap().unwrap().value.starts_with(b"old"));

        interrupt(&cluster).await;
        let words = ["register", "reopen", "--addr", &address].into_iter().chain(reopen.split(' '));
        assert_says(&coterie(&words.collect::<Vec<_>>()).await.exits(0).out, &["reopened"]);
        registers.get(item).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_resumes_until_it_has_finished_and_is_then_refused() {
    let ((source, registers), dir) = (start().await, directory());
    let dir = dir.path();
    for key in ["cart/1", "session/1", "session/2"] {
        source.client_of(0).set(key, "saved").await.unwrap();
    }
    registers.set("session/3", "last").await.unwrap();
    run(&source.address(0), "backup", dir, "").await.exits(0);
    drop(source);

    let (target, registers) = start().await;
    let client = target.client_of(0);
    let (held, running) = restore_until(&target, dir, "--prefix session/", b"last").await;
    running.abort();
    running.await.unwrap_err();
    drop(held);
    assert!(client.get("session/1").await.unwrap().is_some());
    restore(&target, dir, "--prefix session/", 0).await;
    restore(&target, dir, "--prefix cart/ --missing-only", 0).await;
    assert!(contents(&client).await.keys().eq(["cart/1", "session/1", "session/2"]));

    client.delete("session/1").await.unwrap();
    for flags in ["--prefix session/", ""] {
        assert_says(&restore(&target, dir, flags, 1).await.err, &["already been restored"]);
    }
    client.delete("session/2").await.unwrap();
    registers.delete("session/3").await.unwrap();
    for flags in ["--prefix session/", "--prefix session/2", "--only registers"] {
        restore(&target, dir, flags, 1).await;
    }
    assert!(contents(&client).await.keys().eq(["cart/1"]));
    restore(&target, dir, "--prefix session/ --missing-only", 0).await;
    assert_eq!(contents(&client).await.len(), 3);
}

/// A scan may stop after any page, and resume with its token.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resumed_scan_reports_a_hash_tag_as_torn_only_if_it_has_changed() {
    let (cluster, registers) = start().await;
    for number in 0..12 {
        registers.set(format!("{{app}}{number:02}"), vec![7; 900_000]).await.unwrap();
    }
    let mut stub =
        RegistersClient::connect(format!("http://{}", cluster.address(0))).await.unwrap();
    stub = stub.max_decoding_message_size(16 << 20);
    for changes in [false, true] {
        let (mut page_token, mut split, mut entries) = (Bytes::new(), 0, 0);
        loop {
            let message = RegisterScanRequest { page_token, ..Default::default() };
            let mut request = tonic::Request::new(message);
            request.metadata_mut().insert("coterie-group-reports", "true".parse().unwrap());
            let mut stream = stub.scan(request).await.unwrap().into_inner();
            let page = stream.message().await.unwrap().unwrap();
            // The end of the stream ends its snapshot, so the next call finds a gap.
            while stream.message().await.unwrap().is_some() {}
            let report = RegisterScanPage::decode(page.page_token).unwrap();
            (split, entries) = (split + report.split_partitions, entries + page.entries.len());
            page_token = report.page_token;
            if page_token.is_empty() {
                break;
            } else if changes && entries == 1 {
                registers.set("{app}11", vec![8; 900_000]).await.unwrap();
                let request =
                    RegisterScanRequest { page_token: page_token.clone(), ..<_>::default() };
                let mut stock = stub.scan(request).await.unwrap().into_inner();
                let status = loop {
                    match stock.message().await {
                        Ok(page) => {
                            assert!(page.unwrap().entries.iter().all(|it| it.value[0] == 7));
                        }
                        Err(status) => break status,
                    }
                };
                assert_says(status.message(), &["start the read again"]);
            }
        }
        assert_eq!((entries, split), (12, changes.into()));
    }
}
