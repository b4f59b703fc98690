//! A node whose process is frozen for a while: its connections stand, and nobody answers.

use std::time::{Duration, Instant};

use coterie::client::{ReadOptions, WriteOptions};
use coterie::proto::SetRequest;
use coterie::proto::kv_client::KvClient;
use futures_util::future::join_all;

use crate::cluster::{Cluster, Threads};
use crate::load::Load;
use crate::process::Signal;

/// The shortest pause. It outlasts the attempt timeout of a client.
const FROZEN: Duration = Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_a_node_is_frozen_the_others_go_on_and_it_catches_up_afterwards() {
    pause_one_under_load(Threads::One).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long soak: a variation, with several threads"]
async fn a_paused_node_fails_no_request_and_catches_up_with_several_threads() {
    pause_one_under_load(Threads::Several).await;
}

async fn pause_one_under_load(threads: Threads) {
    let mut cluster = Cluster::start_on(threads, 3).await;
    let load = Load::warm(&cluster, "pause", 150).await;
    cluster.signal(1, Signal::STOP);
    let frozen = Instant::now();
    tokio::join!(tokio::time::sleep(FROZEN), load.progress(100));
    cluster.signal(1, Signal::CONT);
    cluster.wait_ready().await;
    load.progress(150).await;
    let history = load.stop_without_failure(frozen).await;
    history.assert_converged(&mut cluster).await;
}

/// It finds the requests of meanwhile in its sockets, and that they were given up behind them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_wakes_up_does_not_write_what_its_clients_have_given_up() {
    let mut cluster = Cluster::start(3).await;
    let (frozen, other) = (cluster.client_of(1), cluster.client_of(0));
    frozen.set("key", "before").await.unwrap();
    cluster.signal(1, Signal::STOP);
    let timeout = Some(Duration::from_millis(300));
    let options = WriteOptions { timeout, ..WriteOptions::default() };
    for _ in 0..3 {
        frozen.set_with("key", "given up", &options).await.unwrap_err();
    }
    other.set("key", "after").await.unwrap();
    cluster.signal(1, Signal::CONT);
    cluster.wait_ready().await;
    cluster.wait_without_hints().await;
    let all = ReadOptions { all_siblings: true, ..ReadOptions::default() };
    let read = other.get_with("key", &all).await.unwrap();
    let values: Vec<_> = read.all.iter().map(|sibling| sibling.value.clone()).collect();
    assert_eq!(values, ["after"]);
}

/// It reads these large requests well before their cancellations.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_wakes_up_does_not_undo_newer_writes_with_old_attempts() {
    let mut cluster = Cluster::start(3).await;
    let (frozen, other) = (cluster.client_of(1), cluster.client_of(0));
    let keys: Vec<String> = (0..16).map(|number| format!("key/{number}")).collect();
    frozen.set("connected", "yes").await.unwrap();
    cluster.signal(1, Signal::STOP);
    let options = WriteOptions { timeout: Some(FROZEN), ..WriteOptions::default() };
    let attempts = keys.iter().map(|it| frozen.set_with(it.clone(), vec![0_u8; 20_000], &options));
    assert!(join_all(attempts).await.iter().all(Result::is_err));
    for key in &keys {
        other.set(key.clone(), "after").await.unwrap();
    }
    cluster.signal(1, Signal::CONT);
    frozen.set("connected", "again").await.unwrap();
    cluster.wait_ready().await;
    cluster.wait_without_hints().await;
    let all = ReadOptions { all_siblings: true, ..ReadOptions::default() };
    for key in keys {
        let read = other.get_with(key.clone(), &all).await.unwrap();
        assert!(read.all.len() == 1 && read.all[0].value == "after", "{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_replicas_that_stall_together_delay_writes_and_fail_none() {
    let mut cluster = Cluster::start_with(3, "[timeouts]\nrequest = \"60s\"\n").await;
    let client = KvClient::connect(format!("http://{}", cluster.address(0))).await.unwrap();
    [1, 2].into_iter().for_each(|node| cluster.signal(node, Signal::STOP));
    let mut writes = tokio::task::JoinSet::new();
    // The later ones begin when both replicas already count as silent.
    for number in 0..30 {
        let (key, value) = (format!("key-{number}").into(), "value".into());
        let (mut client, set) = (client.clone(), SetRequest { key, value, ..Default::default() });
        writes.spawn(async move { client.set(set).await });
        tokio::time::sleep(Duration::from_millis(60)).await;
    }
    [1, 2].into_iter().for_each(|node| cluster.signal(node, Signal::CONT));
    let failures: Vec<_> = writes.join_all().await.into_iter().filter_map(Result::err).collect();
    assert!(failures.is_empty(), "{failures:?}");
}
