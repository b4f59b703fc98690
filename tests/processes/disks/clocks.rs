//! Every kind of read gives the right answer through a node whose wall clock is two hours off, and
//! `status` names the nodes that refuse TTLs.

use std::time::Duration;

use anyhow::ensure;
use coterie::client::{Consistency, WriteOptions};
use coterie::proto::stored_sibling::Kind;

use super::power::disks_of;
use crate::cluster::{Cluster, until_logged};
use crate::common::{PATIENCE, eventually, unwrapped, wait_until};
use crate::metrics::Scrape;
use crate::process::coterie;
use crate::turn;

const SKEW_MS: i64 = 7_200_000;
const NOTICED_WITHIN: Duration = Duration::from_secs(30);
const WRONG: usize = 2;

async fn skew_seconds(cluster: &Cluster, node: usize) -> f64 {
    Scrape::of(cluster, node).await.value("coterie_clock_skew_seconds")
}

/// A Get, a batch, an export and an inspection all show `live`, and soon stop showing `expired`.
async fn assert_reads_are_right(cluster: &Cluster) {
    let (client, address) = (cluster.client_of(WRONG), cluster.address(WRONG));
    let kind = async |key: &'static str| {
        client.inspect(&address, key).await.unwrap().own.unwrap().siblings[0].kind()
    };
    eventually(NOTICED_WITHIN, async || {
        assert!(client.get("live").await.unwrap().is_some());
        ensure!(client.get("expired").await.unwrap().is_none(), "an expired key is returned");
        let batch = client.get_many(["live", "expired"]).await;
        let found: Vec<_> = batch.into_iter().map(|got| got.unwrap().is_some()).collect();
        let export = coterie(&["export", "--addr", &address, "--pinned"]).await.exits(0);
        assert!(found[0] && export.out.contains("\"live\""), "{export:?}");
        assert_eq!(kind("live").await, Kind::Value);
        ensure!(!found[1] && export.out.lines().count() == 1, "{found:?}, {export:?}");
        ensure!(kind("expired").await == Kind::Expired);
        ensure!((7_100.0..7_300.0).contains(&skew_seconds(cluster, WRONG).await));
        Ok(())
    })
    .await;
    assert!(skew_seconds(cluster, 0).await < 60.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_clock_hides_no_key_after_a_jump_or_a_restart() {
    let mut cluster = Cluster::plan(Some(turn::shared().await), 3);
    let disks = disks_of(&mut cluster);
    cluster.tell_all("[collection]\ninterval = \"0s\"\n");
    cluster.start_nodes(0..3).await;
    for (key, ttl) in [("live", Duration::from_secs(3_600)), ("expired", Duration::from_millis(1))]
    {
        let consistency = Some(Consistency::All);
        let options = WriteOptions { ttl: Some(ttl), consistency, ..WriteOptions::default() };
        cluster.client_of(0).set_with(key, "v", &options).await.unwrap();
    }
    cluster.wait_without_hints().await;

    disks[WRONG].wall_clock(SKEW_MS);
    assert_reads_are_right(&cluster).await;
    disks[WRONG].wall_clock(-SKEW_MS);
    assert_reads_are_right(&cluster).await;
    let log = until_logged(cluster.place(WRONG), &["clock differs from a majority"]).await;
    assert_eq!(log.matches("clock differs from a majority").count(), 1, "{log}");

    cluster.kill(WRONG);
    disks[WRONG].wall_clock(SKEW_MS);
    cluster.start_nodes([WRONG]).await;
    assert_reads_are_right(&cluster).await;
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_report_that_they_refuse_ttls_until_their_clocks_are_close() {
    let mut cluster = Cluster::plan(Some(turn::shared().await), 2);
    let disks = disks_of(&mut cluster);
    disks[1].wall_clock(SKEW_MS);
    cluster.start_nodes(0..2).await;
    let address = cluster.address(0);
    let set = async || coterie(&["set", "k", "v", "--ttl", "1h", "--addr", &address]).await;
    let status = async || coterie(&["status", "--addr", &address]).await;
    let is_reported = async || {
        let said = status().await;
        said.code == Some(4)
            && unwrapped(&said.out).contains("no majority of clocks agrees")
            && set().await.code != Some(0)
    };
    wait_until(PATIENCE, "the refusal is not reported", is_reported).await;

    disks[1].wall_clock(300);
    let is_served = async || status().await.code == Some(0) && set().await.code == Some(0);
    wait_until(PATIENCE, "the cluster does not serve TTLs", is_served).await;
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lone_survivor_with_a_fast_clock_exports_its_live_values() {
    let mut cluster = Cluster::plan(Some(turn::shared().await), 3);
    let disks = disks_of(&mut cluster);
    cluster.start_nodes(0..3).await;
    let address = cluster.address(0);
    let set = ["set", "live", "v", "--ttl", "1h", "--consistency", "all", "--addr", &address];
    coterie(&set).await.exits(0);
    cluster.kill_at_once(&[0, 1, 2]);
    disks[0].wall_clock(SKEW_MS);
    cluster.spawn(0);
    eventually(PATIENCE, async || {
        let export = coterie(&["export", "--allow-partial", "--addr", &address]).await;
        ensure!(export.out.contains("\"live\""), "{export:?}");
        Ok(())
    })
    .await;
}
