//! Register groups in `backup`, `restore`, `salvage`, `export` and `import`.

use std::time::Duration;

use coterie::client::registers::{Query, Step};

use crate::cluster::{Cluster, directory};
use crate::common::{assert_says, wait_until};
use crate::process::{Said, coterie};

const SMALL: &str = "partitions = 16\n";
const WITHIN: Duration = Duration::from_secs(60);
/// The name of one starts with that of the other.
const GROUPS: [&str; 2] = ["inbox/7", "inbox/70"];
const ITEMS: [&str; 2] = ["msg/1=hello", "unread=1"];

async fn run(cluster: &Cluster, words: &[&str]) -> Said {
    coterie(&[words, &["--addr", &cluster.address(0)]].concat()).await
}

/// Also writes an ordinary group and a plain register with the name of the first register group.
async fn filled() -> Cluster {
    let cluster = Cluster::start_with(1, SMALL).await;
    let client = cluster.client_of(0);
    for name in GROUPS {
        let group = client.registers().group(name);
        let steps = [Step::set("msg/1", "hello"), Step::set("unread", "1")];
        let is_written = async || group.transact(steps.clone()).await.is_ok();
        wait_until(WITHIN, "the transaction fails", is_written).await;
    }
    client.group(GROUPS[0]).set("draft", "ordinary").await.unwrap();
    client.registers().set(GROUPS[0], "plain").await.unwrap();
    cluster
}

/// As `SORT=VALUE`.
async fn items(cluster: &Cluster, group: &'static str) -> Vec<String> {
    let items = cluster.client_of(0).registers().group(group).query(Query::all()).collect().await;
    let items = items.unwrap().into_iter();
    items.map(|it| format!("{}={}", it.sort.escape_ascii(), it.value.escape_ascii())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_selects_one_register_group_and_an_import_reads_it_back() {
    let source = filled().await;
    let exported = run(&source, &["export", "--group", GROUPS[0]]).await.exits(0).out;
    let lines: Vec<_> = exported.lines().collect();
    assert_says(lines[0], &[r#""group":"inbox/7","sort":"draft""#]);
    assert_eq!(
        lines[1..],
        [
            r#"{"register":"inbox/7{inbox/7}msg/1","register_group":"inbox/7","sort":"msg/1","value":"hello"}"#,
            r#"{"register":"inbox/7{inbox/7}unread","register_group":"inbox/7","sort":"unread","value":"1"}"#,
        ]
    );
    let by_prefix = run(&source, &["export", "--prefix", GROUPS[0]]).await.exits(0).out;
    assert_eq!(by_prefix.lines().count(), 6);
    // Only an ordinary group can have this name.
    assert_eq!(run(&source, &["export", "--group", "{a}"]).await.exits(0).out, "");
    run(&source, &["export", "--group="]).await.exits(2);
    run(&source, &["export", "--group", "a", "--prefix", "a"]).await.exits(2);
    drop(source);

    let (target, dir) = (Cluster::start_with(1, SMALL).await, directory());
    let file = dir.path().join("inbox.ndjson");
    let added = r#"{"register_group":"new","sort":"a","value":"b"}"#;
    std::fs::write(&file, exported + added).unwrap();
    let said = run(&target, &["import", file.to_str().unwrap()]).await.exits(0);
    assert!(!said.err.contains("warning"), "{}", said.err);
    assert_eq!(items(&target, GROUPS[0]).await, ITEMS);
    assert_eq!(items(&target, "new").await, ["a=b"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_selects_one_register_group_of_a_backup_or_a_salvage() {
    let mut source = filled().await;
    let dir = directory();
    let [backup, rescue] = ["backup", "rescue"].map(|it| dir.path().join(it).display().to_string());
    run(&source, &["backup", &backup]).await.exits(0);
    source.kill(0);
    let data = source.place(0).data.display().to_string();
    let said = coterie(&["salvage", &data, "--to", &rescue]).await;
    assert_says(&said.out, &["salvaged 1 key and 5 registers"]);
    drop(source);

    let target = Cluster::start_with(1, "partitions = 7\n").await;
    let said =
        run(&target, &["restore", &backup, "--group", GROUPS[0], "--dry-run"]).await.exits(0);
    assert_says(
        &said.out,
        &["item `draft` of group `inbox/7`", "item `unread` of register group `inbox/7`"],
    );
    let only = ["restore", &backup, "--group", GROUPS[0], "--only", "registers"];
    assert_says(&run(&target, &only).await.exits(0).out, &["0 keys", "and 2 registers"]);
    assert_eq!(items(&target, GROUPS[0]).await, ITEMS);
    assert_eq!(items(&target, GROUPS[1]).await, [""; 0]);
    run(&target, &["restore", &backup, "--group", "inbox/"]).await.exits(3);
    run(&target, &["restore", &rescue, "--missing-only"]).await.exits(0);
    assert_eq!(items(&target, GROUPS[1]).await, ITEMS);
}
