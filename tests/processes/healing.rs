//! A cluster replaces a dead member without an operator, and takes it back when it returns.

use std::path::Path;

use anyhow::ensure;
use coterie::client::{Consistency, Options};
use serde_json::Value;

use crate::cluster::{Cluster, Threads, has_stable_ring, until_logged};
use crate::common::{PATIENCE, assert_says, eventually, wait_until};
use crate::process::{Said, coterie};

/// It continues the section `[membership]`.
const HEAL_SOON: &str = "heal_after = \"5s\"\n[collection]\ninterval = \"2s\"\n\
                         [anti_entropy]\nbytes_per_second = \"48MiB\"\n";
const KEYS: usize = 20;

async fn run(cluster: &Cluster, line: &str) -> Said {
    let address = cluster.address(0);
    coterie(&line.split(' ').chain(["--addr", &address]).collect::<Vec<_>>()).await
}

async fn heal(cluster: &Cluster, flags: &str) -> Value {
    let said = run(cluster, format!("heal -o json {flags}").trim_end()).await;
    serde_json::from_str(&said.out).unwrap_or_default()
}

async fn until_heal_shows(cluster: &Cluster, holds: impl Fn(&Value) -> bool) {
    eventually(PATIENCE, async || {
        let report = heal(cluster, "").await;
        ensure!(holds(&report), "`heal` shows {report}");
        Ok(())
    })
    .await;
}

/// Four nodes that have agreed on their policy.
async fn start() -> Cluster {
    let cluster = Cluster::start_part(4, 4, Threads::Mixed, HEAL_SOON).await;
    until_heal_shows(&cluster, |report| report["after_ms"] == 5000).await;
    cluster
}

fn has_old_engine(directory: &Path) -> bool {
    let mut names = directory.read_dir().unwrap().map(|entry| entry.unwrap().file_name());
    names.any(|name| {
        ["forgotten-", "deleting-"].iter().any(|it| name.to_string_lossy().starts_with(it))
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_member_is_replaced_and_returns_with_its_weight_and_its_unsent_writes() {
    let mut cluster = start().await;
    run(&cluster, "apply --weight node-3=50 --wait --timeout 60s").await.exits(0);
    let all = cluster.client(Options { consistency: Consistency::All, ..Options::default() });
    for key in 0..KEYS {
        eventually(PATIENCE, async || Ok(all.set(format!("old/{key}"), "v").await?)).await;
    }
    let old_id = cluster.answer(3).await.node_id;

    cluster.kill_at_once(&[0, 1, 2]);
    let address = cluster.address(3);
    for key in (0..KEYS).map(|key| format!("new/{key}")) {
        let set = ["set", &key, "v", "--consistency", "one", "--pinned", "--addr", &address];
        let is_written = async || coterie(&set).await.code == Some(0);
        wait_until(PATIENCE, "node-3 accepts no write alone", is_written).await;
    }
    cluster.kill(3);
    cluster.start_nodes(0..3).await;
    let client = cluster.client_of(0);
    for key in 0..KEYS {
        eventually(PATIENCE, async || Ok(client.delete(format!("old/{key}")).await?)).await;
    }
    cluster.until(0, "rid of node-3", |status| has_stable_ring(status, 3)).await;
    run(&cluster, "status --exit-when-healthy --timeout 60s").await.exits(0);

    cluster.spawn(3);
    cluster.until(0, "joined by node-3", |status| has_stable_ring(status, 4)).await;
    assert_ne!(cluster.answer(3).await.node_id, old_id);
    let ring = client.ring(&cluster.address(0)).await.unwrap();
    assert_eq!(ring.members.iter().find(|it| it.name == "node-3").unwrap().weight, 50);
    for key in 0..KEYS {
        let read = async |key: String| {
            eventually(PATIENCE, async || Ok(all.get(key.clone()).await?)).await
        };
        assert!(read(format!("new/{key}")).await.is_some(), "new/{key} is lost");
        assert!(read(format!("old/{key}")).await.is_none(), "old/{key} is back");
    }
    until_logged(cluster.place(3), &["because the cluster has all of its data"]).await;
    assert!(!has_old_engine(&cluster.place(3).data));
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: waits for the delay of healing several times"]
async fn healing_waits_while_it_is_off_or_held_and_goes_on_when_it_is_resumed() {
    let mut cluster = start().await;
    assert_eq!(heal(&cluster, "--off").await["after_ms"], 0);
    cluster.kill(3);
    until_heal_shows(&cluster, |report| report["activity"]["state"] == "off").await;

    let held = heal(&cluster, "--after 5s --hold 1h").await;
    assert!(held["after_ms"] == 5000 && held["hold_ms"].as_u64() > Some(3_000_000), "{held}");
    until_heal_shows(&cluster, |report| report["activity"]["guard"] == "hold").await;
    assert!(has_stable_ring(&cluster.answer(0).await, 4));

    assert_eq!(heal(&cluster, "--resume").await["hold_ms"], 0);
    cluster.until(0, "rid of node-3", |status| has_stable_ring(status, 3)).await;

    cluster.kill_at_once(&[1, 2]);
    until_heal_shows(&cluster, |report| report["has_majority"] == false).await;
    assert_says(&run(&cluster, "heal --off").await.exits(4).err, &["no majority"]);
    cluster.assert_running();
}
