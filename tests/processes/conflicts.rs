//! Keys in conflict, as the commands show and copy them.

use coterie::client::{Client, Consistency, ErrorKind, ReadOptions, ScanOptions, WriteOptions};
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::cluster::{Cluster, directory};
use crate::common::{PATIENCE, assert_says, wait_until};
use crate::process::{Said, coterie};

/// Large enough for a replica to leave it out of a keys-only scan, and a node out of a status.
const LARGE: usize = 5_000;

async fn run(cluster: &Cluster, words: &str) -> Said {
    let address = cluster.address(0);
    coterie(&words.split(' ').chain(["--addr", &address]).collect::<Vec<_>>()).await
}

/// Writes siblings from one read, on every replica. `None` is a delete.
async fn update_concurrently(client: &Client, key: &'static str, values: [Option<&str>; 2]) {
    let mut options = WriteOptions { consistency: Some(Consistency::All), ..Default::default() };
    options.context = client.set_with(key, "read", &options).await.unwrap().context;
    for value in values {
        match value {
            Some(value) => client.set_with(key, value.to_owned(), &options).await.unwrap(),
            None => client.delete_with(key, &options).await.unwrap(),
        };
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_show_a_conflict_and_its_ways_out() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_of(0);
    update_concurrently(&client, "cart", [Some("milk"), Some("tea\u{1b}")]).await;
    update_concurrently(&client, "gone", [Some("kept"), None]).await;
    client.set("plain", "v").await.unwrap();

    let said = run(&cluster, "get cart").await.exits(9);
    assert_eq!(said.out, "");
    assert_says(&said.err, &["`milk`", "`tea\\u{1b}`", "--latest", "--all-siblings"]);
    assert_eq!(run(&cluster, "get cart --latest").await.exits(0).out, "tea\u{1b}");
    assert_says(&run(&cluster, "get gone --all-siblings").await.exits(0).err, &["a delete"]);
    assert_says(&run(&cluster, "explain cart").await.exits(0).out, &["in conflict"]);

    let said = run(&cluster, "scan").await.exits(9);
    let rows = ["cart\tmilk\t(conflict)\n", "gone\t\t(conflict: deleted)\n", "plain\tv\n"];
    assert_says(&said.out, &rows);
    assert_says(&said.err, &["2 keys in conflict"]);
    assert_eq!(run(&cluster, "scan gone --latest").await.exits(0).out, "gone\tkept\n");
    assert_eq!(run(&cluster, "scan cart --keys").await.exits(0).out, "cart\n");
    assert_eq!(run(&cluster, "scan gone --keys").await.exits(9).out, "gone\n");
    let line: Value =
        serde_json::from_str(&run(&cluster, "scan gone -o json").await.exits(9).out).unwrap();
    assert_eq!((line.get("value"), &line["conflict"]["deleted"]), (None, &json!(true)));

    let error: Value =
        serde_json::from_str(&run(&cluster, "get cart -o json").await.exits(9).err).unwrap();
    let context = error["conflict"]["context"].as_str().unwrap();
    run(&cluster, &format!("set cart both --causal-context {context}")).await.exits(0);
    assert_eq!(run(&cluster, "get cart").await.exits(0).out, "both");

    for write in ["a 1", "a 2 --causal-context AA==", "b 3"] {
        run(&cluster, &format!("set list --sort {write}")).await.exits(0);
    }
    run(&cluster, "get list --sort a").await.exits(9);
    let said = run(&cluster, "query list").await.exits(9);
    assert_eq!(said.out, "a\t2\t(conflict)\na\t1\t(conflict)\nb\t3\n");
    assert_eq!(run(&cluster, "query list --latest").await.exits(0).out, "a\t2\nb\t3\n");
    assert_eq!(run(&cluster, "delete-range list --all").await.exits(0).out, "deleted 2 items\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_context_that_has_shown_a_delete_replaces_it() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client_of(0);
    let after = |context| WriteOptions { context, ..Default::default() };
    let read = after(client.set("k", "read").await.unwrap().context);
    client.delete_with("k", &read).await.unwrap();
    let of_write = client.set_with("k", "update", &read).await.unwrap().context;
    let latest = ReadOptions { latest: true, ..Default::default() };
    let of_get = client.get_with("k", &latest).await.unwrap().context;
    let mut scan = client.scan(ScanOptions { latest: true, contexts: true, ..Default::default() });
    let of_scan = loop {
        if let Some(entry) = scan.next().await.unwrap().unwrap().entries.pop() {
            break entry.context;
        }
    };
    for context in [of_write, of_get, of_scan] {
        let error = client.set_with("k", "next", &after(context)).await.unwrap_err();
        assert_eq!(error.reason(), "CONTEXT_PARTIAL");
    }
    let of_conflict = client.get("k").await.unwrap_err().conflict().unwrap().context.clone();
    client.set_with("k", "merged", &after(of_conflict)).await.unwrap();
    assert_eq!(client.get("k").await.unwrap().unwrap().value, "merged");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_keep_every_conflict_and_create_none() {
    let (cluster, dir) = (Cluster::start(3).await, directory());
    let (client, dir) = (cluster.client_of(0), dir.path().to_str().unwrap());
    let (a, b) = ("a".repeat(LARGE), "b".repeat(LARGE));
    update_concurrently(&client, "k/differ", [Some(&a), Some(&b)]).await;
    update_concurrently(&client, "k/equal", [Some(&a), Some(&a)]).await;
    update_concurrently(&client, "k/gone", [Some(&a), None]).await;
    let clients = [0, 1, 2].map(|node| cluster.client_of(node));
    wait_until(PATIENCE, "plain writes never overlap", async || {
        let all = WriteOptions { consistency: Some(Consistency::All), ..Default::default() };
        let writes = clients.iter().zip(["0", "1", "2"]);
        join_all(writes.map(|(client, value)| client.set_with("k/plain", value, &all))).await;
        client.get("k/plain").await.unwrap().is_some_and(|it| it.siblings > 0)
    })
    .await;
    let winner = client.get("k/plain").await.unwrap().unwrap().value;

    let assert_intact = async || {
        let mut scan = client.scan(ScanOptions { keys_only: true, ..ScanOptions::default() });
        let mut found = Vec::new();
        while let Some(page) = scan.next().await.unwrap() {
            found.extend(
                page.entries.into_iter().map(|it| (it.key, it.conflict.map(|it| it.deleted))),
            );
        }
        found.sort();
        let conflicts: Vec<_> = found.into_iter().map(|it| it.1).collect();
        assert_eq!(conflicts, [Some(false), None, Some(true), None]);
        let error = client.get("k/differ").await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Conflict);
        assert!(error.conflict().unwrap().siblings.iter().map(|it| &it.value).eq([&b, &a]));
        assert_eq!(client.get("k/plain").await.unwrap().unwrap().value, winner);
    };
    assert_intact().await;
    run(&cluster, &format!("backup {dir}/backup")).await.exits(0);
    run(&cluster, &format!("export {dir}/all.ndjson")).await.exits(0);
    run(&cluster, &format!("import {dir}/all.ndjson --verify")).await.exits(0);
    let table = format!("export {dir}/gone.tsv --prefix k/gone");
    assert_says(&run(&cluster, &table).await.exits(1).err, &["--allow-loss siblings"]);
    run(&cluster, &format!("{table} --allow-loss siblings")).await.exits(0);
    assert_eq!(
        std::fs::read_to_string(format!("{dir}/gone.tsv")).unwrap().trim(),
        format!("key\tvalue (escaped with \\)\nk/gone\t{a}")
    );

    for copy in [
        "restore DIR/backup --overwrite",
        "restore DIR/backup --missing-only",
        "import DIR/all.ndjson",
        "import DIR/all.ndjson --overwrite",
    ] {
        run(&cluster, "delete --prefix k/ --yes").await.exits(0);
        run(&cluster, &copy.replace("DIR", dir)).await.exits(0);
        assert_intact().await;
    }
    run(&cluster, "repair").await.exits(0);
}
