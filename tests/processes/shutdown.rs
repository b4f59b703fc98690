//! A node that is asked to stop: it says goodbye, ends what is under way, and keeps everything.

use std::time::Instant;

use anyhow::ensure;
use coterie::client::{Client, Options};

use crate::cluster::{Cluster, http_get};
use crate::common::{PATIENCE, eventually, wait_until};
use crate::load::Load;
use crate::process::Signal;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_asked_to_stop_under_load_ends_and_clients_do_not_notice() {
    let mut cluster = Cluster::start(3).await;
    let load = Load::warm(&cluster, "stop", 150).await;
    let asked = Instant::now();
    for node in [1, 0] {
        let mut process = cluster.take(node);
        let began = Instant::now();
        process.signal(Signal::TERM).unwrap();
        let ended = process.end_within(PATIENCE).await;
        let said = cluster.place(node).log_text();
        println!("node-{node} ended {:.1?} after it was asked to", began.elapsed());
        let status = ended.unwrap_or_else(|| panic!("it does not end, and said:\n{said}"));
        assert_eq!(status.code(), Some(0), "{said}");
        assert!(said.contains("stopped"), "{said}");
        load.progress(100).await;
        cluster.start_nodes([node]).await;
        cluster.wait_without_hints().await;
    }
    load.progress(100).await;
    let history = load.stop_without_failure(asked).await;
    history.assert_converged(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_stops_is_unready_at_once_and_ends_what_is_under_way() {
    let mut cluster = Cluster::start_with(3, "[timeouts]\nrequest = \"60s\"\n").await;
    let admin = cluster.place(0).admin;
    assert_eq!(http_get(admin, "/readyz").await.unwrap().0, 200);
    assert_eq!(http_get(admin, "/healthz").await.unwrap().0, 200);
    // A write that cannot end: nobody else answers, for now.
    cluster.signal(1, Signal::STOP);
    cluster.signal(2, Signal::STOP);
    let options = Options { timeout: PATIENCE, ..Options::default() };
    let client = Client::connect([cluster.address(0)], options).unwrap();
    let write = tokio::spawn(async move { client.set("under way", "value").await });
    let has_begun = async || cluster.answer(0).await.counters.unwrap().in_flight > 0;
    wait_until(PATIENCE, "the write has not begun", has_begun).await;
    let mut process = cluster.take(0);
    process.signal(Signal::TERM).unwrap();
    let body = eventually(PATIENCE, async || {
        let (code, body) = http_get(admin, "/readyz").await.expect("the admin port still answers");
        assert!(code == 503 || !write.is_finished(), "still ready: {body}");
        ensure!(code == 503, "still ready: {body}");
        Ok(body)
    })
    .await;
    assert!(body.contains("the node is shutting down"), "it says why: {body}");
    assert_eq!(http_get(admin, "/servingz").await.unwrap(), (503, body));
    assert_eq!(http_get(admin, "/healthz").await.unwrap().0, 200, "it is not stuck");

    // The others wake up in time, and what was under way is acknowledged by the stopping node.
    cluster.signal(1, Signal::CONT);
    cluster.signal(2, Signal::CONT);
    let written = write.await.unwrap();
    let ended = process.end_within(PATIENCE).await;
    assert_eq!(ended.and_then(|status| status.code()), Some(0));
    assert!(written.is_ok(), "what was under way has failed: {}", written.unwrap_err());
    let got = cluster.client_of(2).get("under way").await.unwrap().unwrap();
    assert_eq!(got.value, "value");
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_child_stops_when_the_process_that_started_it_is_gone() {
    let mut cluster = Cluster::start(1).await;
    cluster.client_of(0).set("key", "value").await.unwrap();
    let mut process = cluster.take(0);
    process.close_stdin();
    let ended = process.end_within(PATIENCE).await;
    assert_eq!(ended.and_then(|status| status.code()), Some(0), "{}", cluster.place(0).log_text());
    cluster.start_nodes([0]).await;
    assert_eq!(cluster.client_of(0).get("key").await.unwrap().unwrap().value, "value");
}
