//! The Redis port during restarts, with a full disk, and without a majority.

use std::time::Duration;

use anyhow::ensure;
use futures_util::future::join_all;

use super::{CLOSED, LONG, address, connect, open_port, start};
use crate::cluster::{Cluster, http_get, until_logged};
use crate::common::{assert_says, eventually, wait_until};
use crate::process::Signal;
use crate::{slow_link, turn};

#[tokio::test]
async fn a_node_that_shuts_down_answers_every_command_that_it_has_run() {
    let mut cluster = start(3, "").await;
    let mut redis = connect(&cluster, 0).await;
    // Each change of key takes a commit, so most of these are waiting when the signal arrives.
    redis.send("INCR a\r\nINCR b\r\n".repeat(50)).await;
    assert_eq!(redis.reply().await, "1");
    cluster.signal(0, Signal::TERM);
    for expected in 1..100 {
        assert_eq!(redis.reply().await, (expected / 2 + 1).to_string());
    }
    assert_eq!(redis.reply().await, CLOSED);
    connect(&cluster, 1).await.play("MGET a b => [50 50]").await;
}

/// The writes leave node 0 before it hears of the shutdown, and reach node 2 when that is idle.
#[tokio::test]
async fn a_node_that_shuts_down_answers_the_writes_that_are_on_their_way_to_it() {
    let mut cluster = Cluster::plan(Some(turn::shared().await), 3);
    cluster.tell_all("[timeouts]\nreplica = \"1s\"\nrequest = \"20s\"\n");
    open_port(cluster.place_mut(0));
    slow_link::delay_streams(&mut cluster, Duration::from_millis(100)).await;
    let mut cluster = cluster.run().await;
    let mut clients = join_all((0..24).map(|_| connect(&cluster, 0))).await;
    let mut increment_to = async |expected: u32| {
        let increments = clients.iter_mut().enumerate().map(async |(key, redis)| {
            assert_eq!(redis.call(&format!("INCR k{key}")).await, expected.to_string());
        });
        join_all(increments).await;
    };
    increment_to(1).await;
    assert!(cluster.metric(2, "coterie_register_takeovers_total").await.unwrap() > 0.0);
    cluster.signal(2, Signal::TERM);
    increment_to(2).await;
    assert!(cluster.take(2).end_within(LONG).await.unwrap().success());
}

#[tokio::test]
async fn sentinel_clients_are_sent_away_from_a_node_without_a_majority() {
    let mut cluster = start(3, "[timeouts]\nrequest = \"2s\"\n").await;
    let mut redis = connect(&cluster, 0).await;
    let [own, second, third] = [0, 1, 2].map(|node| address(cluster.place(node)));
    let master = format!("[{} {}]", own.ip(), own.port());
    assert_eq!(redis.call("SENTINEL get-master-addr-by-name any").await, master);
    assert!(redis.call("SENTINEL MASTERS").await.starts_with("[[name mymaster ip"));
    wait_until(LONG, "the other nodes are not listed", async || {
        let sentinels = redis.call("SENTINEL SENTINELS mymaster").await;
        [second, third].iter().all(|other| sentinels.contains(&format!("port {}", other.port())))
    })
    .await;
    connect(&cluster, 1)
        .await
        .play("SUBSCRIBE +switch-master => [subscribe +switch-master 1]\nPING => [pong ]")
        .await;

    redis.play("INCR n => 1").await;
    cluster.kill_at_once(&[1, 2]);
    wait_until(LONG, "the node still names itself", async || {
        redis.call("SENTINEL get-master-addr-by-name any").await == "nil"
    })
    .await;
    assert!(redis.call("SENTINEL MASTER any").await.contains("s_down"));
    redis.play("INCR n => -READONLY a majority\nGET m => -READONLY a majority\nPING => PONG").await;
    wait_until(LONG, "the node is still a master", async || {
        redis.call("ROLE").await == "[slave ? 0 connect -1]"
    })
    .await;
    assert_says(&redis.call("INFO").await, &["loading:0", "role:slave", "master_link_status:down"]);
    assert_says(&redis.call("HELLO").await, &["role replica"]);

    cluster.start_nodes([1, 2]).await;
    wait_until(LONG, "the node does not name itself again", async || {
        redis.call("SENTINEL get-master-addr-by-name any").await == master
    })
    .await;
    redis.play("INCR n => 2\nROLE => [master 0 []]").await;
    assert_says(&redis.call("INFO replication").await, &["role:master"]);
}

#[tokio::test]
async fn collections_survive_a_restart_and_a_full_disk_serves_reads_and_deletes() {
    let mut cluster = start(3, "").await;
    let written =
        "RPUSH list a b => 2\nSELECT 3 => OK\nSADD set m => 1\nEXPIRE set 1000 => 1\nSET s v => OK";
    connect(&cluster, 0).await.play(written).await;
    cluster.kill_at_once(&[0, 1, 2]);
    cluster.tell_all("[storage]\nmin_free = \"1000TiB\"\n");
    (0..3).for_each(|node| cluster.spawn(node));
    let serving = async || tokio::net::TcpStream::connect(address(cluster.place(1))).await.is_ok();
    wait_until(LONG, "the port is closed", serving).await;
    let mut redis = connect(&cluster, 1).await;
    let is_full = async || redis.call("SET new v").await.contains("full disk");
    wait_until(LONG, "the disks are not full", is_full).await;
    redis
        .play(
            "RPUSH list c => -OOM too many of the key's replicas have a full disk
             LRANGE list 0 -1 => [a b]
             DBSIZE => 1
             DEL list => 1
             SELECT 3 => OK
             SMEMBERS set => [m]
             FLUSHALL => OK
             DBSIZE => 0",
        )
        .await;
}

#[tokio::test]
#[ignore = "long soak: waits for a rebuild and two shutdowns"]
async fn a_pod_outlives_sigterm_during_a_rebuild_and_the_last_one_drops_its_clients() {
    let mut cluster = Cluster::plan(Some(turn::shared().await), 3);
    cluster.tell_all(
        "[anti_entropy]\nbytes_per_second = \"64KiB\"\nrebuild_bytes_per_second = \"64KiB\"\n",
    );
    for node in 0..3 {
        open_port(cluster.place_mut(node));
        cluster.place_mut(node).environment.push(("COTERIE_KUBERNETES", "true".into()));
    }
    let mut cluster = cluster.run().await;
    let mut redis = connect(&cluster, 1).await;
    // At that rate, the rebuild outlasts the test.
    for key in 0..64 {
        assert_eq!(redis.set(&key.to_string(), &"x".repeat(256 << 10)).await, "OK");
    }
    cluster.kill(0);
    std::fs::remove_dir_all(&cluster.place(0).data).unwrap();
    cluster.start_nodes([0]).await;
    let admin = cluster.place(0).admin;
    eventually(LONG, async || {
        let (code, why) = http_get(admin, "/servingz?strict").await.unwrap();
        assert_eq!(code, 503, "{why}");
        let serving = http_get(admin, "/servingz").await.unwrap();
        ensure!(why.contains("being rebuilt") && serving.0 == 200, "{why} {serving:?}");
        Ok(())
    })
    .await;

    cluster.signal(2, Signal::TERM);
    until_logged(cluster.place(2), &["until node-0 is rebuilt"]).await;
    redis.play("INCR n => 1").await;
    assert_eq!(http_get(cluster.place(2).admin, "/servingz?strict").await.unwrap().0, 200);
    cluster.signal(0, Signal::TERM);
    for node in [0, 2] {
        assert!(cluster.take(node).end_within(LONG).await.unwrap().success());
    }
    assert_eq!(redis.reply().await, CLOSED);
}
