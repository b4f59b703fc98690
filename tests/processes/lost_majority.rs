//! Three of five nodes are lost for good. What the other two hold is saved, and the rest is reported.

use std::collections::BTreeSet;
use std::time::Duration;

use coterie::client::{Consistency, WriteOptions};
use coterie_base::Key;
use serde_json::Value;

use crate::cluster::{Cluster, FULL_SIZE};
use crate::process::{coterie, files_of};

fn numbers(report: &Value, field: &str) -> BTreeSet<u64> {
    report[field].as_array().unwrap().iter().map(|it| it.as_u64().unwrap()).collect()
}

fn exported_keys(ndjson: &str) -> BTreeSet<String> {
    let lines = ndjson.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    lines.map(|line| line["key"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long soak: takes over 25 s"]
async fn export_and_salvage_save_every_surviving_key_and_agree_on_the_gaps() {
    let mut cluster = Cluster::start_with(5, FULL_SIZE).await;
    let (client, address) = (cluster.client_of(0), cluster.address(0));
    let all = WriteOptions { consistency: Some(Consistency::All), ..WriteOptions::default() };
    let keys: Vec<String> = (0..100).map(|number| format!("key-{number}")).collect();
    for key in &keys {
        client.set_with(key.clone(), "value", &all).await.unwrap();
    }
    cluster.wait_without_hints().await;
    let expiring = WriteOptions { ttl: Some(Duration::from_millis(1)), ..all };
    for number in 0..20 {
        client.set_with(format!("expired-{number}"), "value", &expiring).await.unwrap();
    }
    cluster.kill_at_once(&[2, 3, 4]);

    let export = ["export", "--allow-partial", "-o", "json", "--addr", &address];
    let exported = coterie(&export).await.exits(4);
    let report: Value = serde_json::from_str(exported.err.lines().last().unwrap()).unwrap();
    let missing = numbers(&report, "missing_partitions");
    let incomplete = numbers(&report, "incomplete_partitions");
    assert!(
        !missing.is_empty() && !incomplete.is_empty() && incomplete.len() < 4096 - missing.len()
    );
    let partition = |key: &String| u64::from(Key::new(key.clone()).unwrap().partition(4096).0);
    let surviving: BTreeSet<_> =
        keys.into_iter().filter(|it| !missing.contains(&partition(it))).collect();
    assert_eq!(exported_keys(&exported.out), surviving);

    cluster.kill_at_once(&[0, 1]);
    let directories = [0, 1].map(|node| cluster.place(node).data.clone());
    let before = directories.each_ref().map(|directory| files_of(directory, &[]));
    let backup = cluster.dir().join("rescue");
    let [first, second, to] =
        [&directories[0], &directories[1], &backup].map(|it| it.to_str().unwrap());
    let salvage = ["salvage", first, second, "--to", to, "-o", "json", "--accept-loss"];
    let report: Value = serde_json::from_str(&coterie(&salvage).await.exits(0).out).unwrap();
    assert_eq!(numbers(&report, "missing_partitions"), missing);
    assert_eq!(numbers(&report, "minority_partitions"), incomplete);
    assert_eq!(report["keys"], surviving.len());
    let is_unchanged = before == directories.each_ref().map(|directory| files_of(directory, &[]));
    assert!(is_unchanged, "salvage changed a data directory");
    coterie(&["backup", "--verify", to]).await.exits(8);
    coterie(&["backup", "--verify", to, "--accept-loss"]).await.exits(0);
}
