//! Refusals have the codes that Redis gives them, because libraries branch on those.

use tokio::net::TcpStream;

use super::client::Redis;
use super::{LONG, address, cluster_listener, connect, open_port, start};
use crate::cluster::Cluster;
use crate::common::wait_until;
use crate::turn;

#[tokio::test]
async fn full_disks_give_oom_for_every_kind_of_write() {
    let mut cluster = start(1, "").await;
    connect(&cluster, 0).await.play("SET old v => OK").await;
    cluster.kill(0);
    cluster.tell_all("[storage]\nmin_free = \"1000TiB\"\n");
    cluster.spawn(0);
    let mut redis = connect_at_once(&cluster, 0).await;
    let is_full = async || redis.call("SET new v").await.starts_with("-OOM ");
    wait_until(LONG, "the disk is not full", is_full).await;
    let steps = "INCR n => -OOM
        MSET {a}1 v {a}2 v => -OOM
        EVAL \"redis.call('set', KEYS[1], 1)\" 1 k => -OOM
        MULTI => OK
        SET k v => QUEUED
        EXEC => -OOM
        EXISTS n {a}1 k => 0
        GET old => v
        DEL old => 1";
    redis.play(steps).await;
}

#[tokio::test]
async fn a_transaction_that_does_not_fit_into_memory_gives_oom() {
    let cluster = start(1, "[memory]\nbudget = \"128MiB\"\n").await;
    let (mut redis, value) = (connect(&cluster, 0).await, "v".repeat(1 << 20));
    // A transaction that is alone may exceed the pool.
    let mut other = connect(&cluster, 0).await;
    other.play("MULTI => OK").await;
    for _ in 0..6 {
        assert_eq!(other.set("other", &value).await, "QUEUED");
    }
    redis.play("MULTI => OK").await;
    let mut reply = "QUEUED".to_owned();
    while reply == "QUEUED" {
        reply = redis.set("k", &value).await;
    }
    assert!(reply.starts_with("-OOM this node holds too many large requests"), "{reply}");
    redis.play("EXEC => -EXECABORT\nEXISTS k => 0").await;
}

#[tokio::test]
async fn a_node_without_a_placement_gives_loading() {
    let mut cluster = Cluster::plan(Some(turn::shared().await), 3);
    open_port(cluster.place_mut(0));
    cluster.spawn(0);
    let steps = "GET k => -LOADING
        SET k v => -LOADING
        ZADD k 1 m => -LOADING
        EVAL 'return 1' 0 => -LOADING
        PUBLISH news m => -LOADING
        SUBSCRIBE news => -LOADING
        PUBSUB CHANNELS => -LOADING
        CLUSTER SLOTS => -LOADING";
    let mut redis = connect_at_once(&cluster, 0).await;
    redis.play(steps).await;
    let info = redis.call("INFO persistence replication").await;
    assert!(info.contains("loading:1") && info.contains("role:master"), "{info}");
}

/// After CLUSTERDOWN or NOREPLICAS, go-redis resends a whole pipeline, with its writes to other keys.
#[tokio::test]
async fn only_a_node_that_refuses_every_key_gives_clusterdown() {
    let (mut cluster, mut masters) = cluster_listener::start(5).await;
    let mut redis = connect(&cluster, 0).await;
    cluster.kill_at_once(&[3, 4]);
    let mut key = 0;
    wait_until(LONG, "no key is unavailable", async || {
        key += 1;
        redis.call(&format!("GET {key}")).await.starts_with("-UNAVAILABLE a majority")
    })
    .await;
    wait_until(LONG, "no master finds the key unavailable", async || {
        let mut is_down = false;
        for master in &mut masters[..3] {
            is_down |= master.call(&format!("GET {key}")).await.starts_with("-UNAVAILABLE a maj");
        }
        is_down
    })
    .await;

    cluster.kill_at_once(&[1, 2]);
    let is_down = async || masters[0].call("SPUBLISH news m").await.starts_with("-CLUSTERDOWN");
    wait_until(LONG, "a node that is cut off gives another code", is_down).await;
}

#[tokio::test]
async fn scripts_that_cannot_be_interrupted_give_busy() {
    let cluster = start(1, "").await;
    let mut redis = connect(&cluster, 0).await;
    let script = format!("local a, x = ('1'):rep(4e6) {}", "x = a + a ".repeat(5000));
    let eval = format!("*3\r\n$4\r\nEVAL\r\n${}\r\n{script}\r\n$1\r\n0", script.len());
    let is_busy = async || redis.call(&eval).await.starts_with("-BUSY cannot run a script");
    wait_until(LONG, "no script gives BUSY", is_busy).await;
}

/// Connects as soon as the port is open.
async fn connect_at_once(cluster: &Cluster, node: usize) -> Redis {
    let address = address(cluster.place(node));
    wait_until(LONG, "the port is closed", async || TcpStream::connect(address).await.is_ok())
        .await;
    Redis::connect(address).await
}
