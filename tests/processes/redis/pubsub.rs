//! Publish/subscribe and loaded scripts across a cluster.

use std::net::SocketAddr;

use super::client::Redis;
use super::{CLOSED, LONG, address, connect, open_port, start};
use crate::cluster::Cluster;
use crate::common::wait_until;
use crate::process::Signal;
use crate::turn;

/// Three nodes with both listeners. A request waits for a paused proposer.
async fn start_with_both_ports() -> Cluster {
    let mut cluster = Cluster::plan(Some(turn::shared().await), 3);
    cluster.tell_all("partitions = 256\n[timeouts]\nreplica = \"2s\"\nrequest = \"20s\"\n");
    for node in 0..3 {
        open_port(cluster.place_mut(node));
        cluster.place_mut(node).environment.push(("COTERIE__LISTEN__REDIS_CLUSTER", "auto".into()));
    }
    cluster.run().await
}

async fn connect_in_cluster_mode(cluster: &Cluster, node: usize) -> Redis {
    let standalone = address(cluster.place(node));
    Redis::connect(SocketAddr::new(standalone.ip(), standalone.port() + 1)).await
}

/// For each node, a key that the other nodes redirect to it.
async fn key_of_each_proposer(cluster: &Cluster) -> Vec<String> {
    let mut keys = Vec::new();
    for node in 0..3 {
        let mut other = connect_in_cluster_mode(cluster, (node + 1) % 3).await;
        let target = format!(":{}", address(cluster.place(node)).port() + 1);
        let mut number = 0;
        let is_found = async || {
            number += 1;
            let reply = other.call(&format!("GET k{number}")).await;
            reply.starts_with("-MOVED") && reply.ends_with(&target)
        };
        wait_until(LONG, "no key is redirected", is_found).await;
        keys.push(format!("k{number}"));
    }
    keys
}

/// Starts a transaction, whose message the key's proposer publishes.
async fn send_change(redis: &mut Redis, key: &str, number: usize) {
    redis
        .play(&format!("MULTI => OK\nINCR {key} => QUEUED\nPUBLISH changes {number} => QUEUED"))
        .await;
    redis.send("EXEC\r\n").await;
}

async fn assert_committed(redis: &mut Redis) {
    let reply = redis.reply().await;
    assert!(reply.starts_with('[') && !reply.contains('-'), "{reply}");
}

/// The last message of each pause comes from the paused node itself, as the proposer of its key.
#[tokio::test]
async fn a_paused_node_keeps_its_subscribers_and_the_order_of_a_connection() {
    const BACKLOG: usize = 20;
    let mut cluster = start_with_both_ports().await;
    let keys = key_of_each_proposer(&cluster).await;
    let mut sender = connect(&cluster, 0).await;
    let mut reader = connect(&cluster, 2).await;
    // A first takeover can wait for the paused node, until its streams are closed.
    for key in &keys {
        sender.play(&format!("INCR {key} => 1")).await;
    }
    reader.play("SUBSCRIBE changes => [subscribe changes 1]").await;
    for _ in 0..3 {
        cluster.signal(2, Signal::STOP);
        for number in 0..BACKLOG {
            send_change(&mut sender, &keys[number % 2], number).await;
            assert_committed(&mut sender).await;
        }
        send_change(&mut sender, &keys[2], BACKLOG).await;
        cluster.signal(2, Signal::CONT);
        assert_committed(&mut sender).await;
        for number in 0..=BACKLOG {
            assert_eq!(reader.reply().await, format!("[message changes {number}]"));
        }
    }
}

#[tokio::test]
async fn sharded_channels_are_a_namespace_of_their_own_on_every_node_and_both_ports() {
    let mut cluster = start_with_both_ports().await;
    let mut sender = connect(&cluster, 0).await;
    let mut reader = connect(&cluster, 1).await;
    reader
        .play(
            "SUNSUBSCRIBE => [sunsubscribe nil 0]
             PSUBSCRIBE n* => [psubscribe n* 1]
             SSUBSCRIBE news => [ssubscribe news 1]
             SSUBSCRIBE sport => [ssubscribe sport 2]
             SUBSCRIBE news => [subscribe news 2]",
        )
        .await;
    let is_counted = async || sender.call("PUBSUB SHARDNUMSUB sport no").await == "[sport 1 no 0]";
    wait_until(LONG, "not counted", is_counted).await;
    sender
        .play(
            "PUBSUB SHARDCHANNELS => [news sport]
             PUBSUB SHARDCHANNELS s* => [sport]
             PUBSUB CHANNELS => [news]
             PUBSUB NUMSUB sport => [sport 0]
             PUBLISH sport 0 => 0
             SPUBLISH note 0 => 0
             SPUBLISH news 1 => 1
             PUBLISH news 2 => 2
             MULTI => OK
             INCR k => QUEUED
             SPUBLISH news 3 => QUEUED
             EXEC => [1 1]
             EVAL \"redis.call('spublish', 'news', 4)\" 1 k => nil",
        )
        .await;
    for expected in [
        "[smessage news 1]",
        "[message news 2]",
        "[pmessage n* news 2]",
        "[smessage news 3]",
        "[smessage news 4]",
    ] {
        assert_eq!(reader.reply().await, expected);
    }
    reader
        .play(
            "UNSUBSCRIBE => [unsubscribe news 1]
             PUNSUBSCRIBE => [punsubscribe n* 0]
             SUNSUBSCRIBE news => [sunsubscribe news 1]
             GET k => -ERR Can't execute 'get'",
        )
        .await;

    // The master of a channel's slot serves it, and counts only its own subscribers.
    let channel = &key_of_each_proposer(&cluster).await[2];
    let mut master = connect_in_cluster_mode(&cluster, 2).await;
    let mut listener = connect_in_cluster_mode(&cluster, 2).await;
    for (redis, count) in [(&mut listener, 1), (&mut reader, 2)] {
        redis.play(&format!("SSUBSCRIBE {channel} => [ssubscribe {channel} {count}]")).await;
    }
    master.play(&format!("PUBSUB SHARDCHANNELS => [{channel}]\nSPUBLISH {channel} 5 => 1")).await;
    for redis in [&mut listener, &mut reader] {
        assert_eq!(redis.reply().await, format!("[smessage {channel} 5]"));
    }

    cluster.kill_at_once(&[0, 2]);
    assert_eq!(reader.reply().await, CLOSED);
}

#[tokio::test]
async fn messages_and_scripts_reach_other_nodes_and_a_cut_off_node_disconnects_subscribers() {
    let mut cluster = start(3, "").await;
    let (mut sender, mut reader) = (connect(&cluster, 0).await, connect(&cluster, 1).await);
    reader.play("PSUBSCRIBE n* => [psubscribe n* 1]\nSUBSCRIBE news => [subscribe news 2]").await;
    wait_until(LONG, "not counted", async || sender.call("PUBSUB NUMSUB news").await == "[news 1]")
        .await;
    let script = sender.call("SCRIPT LOAD 'return 7'").await;
    sender
        .play(
            "PUBSUB CHANNELS n* => [news]
             PUBSUB NUMPAT => 1
             PUBLISH other 0 => 0
             PUBLISH news 1 => 2
             PUBLISH note 2 => 1
             PUBLISH +switch-master 3 => -REFUSED
             PSUBSCRIBE __keyevent@0__:* => -REFUSED",
        )
        .await;
    for expected in ["[message news 1]", "[pmessage n* news 1]", "[pmessage n* note 2]"] {
        assert_eq!(reader.reply().await, expected);
    }
    reader.play("PUNSUBSCRIBE => [punsubscribe n* 1]").await;
    let mut other = connect(&cluster, 1).await;
    other.play(&format!("EVALSHA {script} 0 => 7")).await;

    cluster.kill_at_once(&[0, 2]);
    // It may not know yet that it is cut off.
    let unheard = other.call("PUBLISH other 4").await;
    assert!(unheard.starts_with('-'), "{unheard}");
    assert_eq!(reader.reply().await, CLOSED);
    other.play("PUBLISH news 4 => -READONLY\nSUBSCRIBE news => -READONLY").await;
}
