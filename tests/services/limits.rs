//! Limits are counted, and do not lock out probes or health checks.

use std::time::Duration;

use coterie::proto::ScanRequest;
use coterie_node::ports::http::Hosts;
use coterie_node::ports::node::NodeApi as _;
use coterie_node::ports::{Settings, http};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tonic::Code;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::common::{get, set, wait_until};
use crate::fake::{Fake, channel, kv, not_reached, settings, until_begun};
use crate::ports::free_address;

const WITHIN: Duration = Duration::from_secs(10);

/// The counter of a limit. All tests of this process share it, so only an increase is meaningful.
pub fn reached(node: &Fake, limit: &str) -> u64 {
    let text = coterie_base::metrics::text(&node.metrics());
    let series = format!("coterie_limit_reached_total{{limit=\"{limit}\"}} ");
    let value = text.lines().find_map(|line| line.strip_prefix(&series));
    value.unwrap_or_else(|| panic!("no {series} in:\n{text}")).parse().unwrap()
}

/// The series of `coterie_requests_total` that are not zero.
fn results(node: &Fake) -> Vec<String> {
    let text = coterie_base::metrics::text(&node.metrics());
    let series = text.lines().filter_map(|line| line.strip_prefix("coterie_requests_total"));
    series.filter(|line| !line.ends_with(" 0")).map(str::to_owned).collect()
}

#[tokio::test]
async fn a_request_that_is_refused_before_it_reaches_a_worker_counts_as_overloaded() {
    let node = Fake::default();
    node.state().delay = Duration::from_secs(60);
    let server = node.serve_with(Settings { in_flight_max: 1, ..settings() }).await;
    let mut client = kv(&server).await;
    let mut first = client.clone();
    tokio::spawn(async move { first.get(get("k")).await });
    until_begun(&node, 1).await;
    for _ in 0..3 {
        assert_eq!(client.set(set("k", "v")).await.unwrap_err().code(), Code::ResourceExhausted);
    }
    assert_eq!(results(&node), [r#"{method="Set",result="overloaded"} 3"#]);
}

#[tokio::test]
async fn a_scan_is_counted_by_how_it_ends() {
    let node = Fake::default();
    let (_server, mut client) = node.serve_kv().await;
    for fails in [false, true] {
        if fails {
            node.fail_scans(8, not_reached(false));
        }
        let mut pages = client.scan(ScanRequest::default()).await.unwrap().into_inner();
        while let Ok(Some(_)) = pages.message().await {}
    }
    wait_until(WITHIN, "the scans are not counted", async || results(&node).len() == 2).await;
    let expected =
        [r#"{method="Scan",result="ok"} 1"#, r#"{method="Scan",result="unavailable"} 1"#];
    assert_eq!(results(&node), expected);
}

#[tokio::test]
async fn a_refused_connection_is_counted() {
    let node = Fake::default();
    let server = node.serve_with(Settings { connections_max: 1, ..settings() }).await;
    let mut first = kv(&server).await;
    first.get(get("k")).await.unwrap();
    let before = reached(&node, "client_connections");
    let mut second = TcpStream::connect(&server.address).await.unwrap();
    assert_eq!(timeout(WITHIN, second.read(&mut [0; 8])).await.unwrap().unwrap(), 0);
    assert!(reached(&node, "client_connections") > before);
}

#[tokio::test]
async fn a_full_connection_and_a_refused_request_are_counted() {
    let node = Fake::default();
    node.state().delay = Duration::from_secs(60);
    let server = node.serve_with(Settings { in_flight_max: 1024, ..settings() }).await;
    let before = [reached(&node, "connection_streams"), reached(&node, "requests_in_flight")];
    let shared = kv(&server).await;
    for _ in 0..1024 {
        let mut client = shared.clone();
        tokio::spawn(async move { client.get(get("k")).await });
    }
    until_begun(&node, 1024).await;
    assert!(reached(&node, "connection_streams") > before[0]);
    assert_eq!(kv(&server).await.get(get("k")).await.unwrap_err().code(), Code::ResourceExhausted);
    assert!(reached(&node, "requests_in_flight") > before[1]);
}

#[tokio::test]
async fn every_connection_can_watch_health_even_if_another_took_all_extra_watches() {
    const CONNECTIONS: usize = 260;
    let node = Fake::default();
    let server = node.serve_with(Settings { connections_max: CONNECTIONS, ..settings() }).await;
    let mut watches = Vec::new();
    let mut greedy = HealthClient::new(channel(&server).await);
    for _ in 0..=CONNECTIONS {
        watches.push(greedy.watch(HealthCheckRequest::default()).await.unwrap().into_inner());
    }
    let before = reached(&node, "health_watches");
    let refused = greedy.watch(HealthCheckRequest::default()).await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert!(reached(&node, "health_watches") > before);

    for _ in 1..CONNECTIONS {
        let mut client = HealthClient::new(channel(&server).await);
        watches.push(client.watch(HealthCheckRequest::default()).await.unwrap().into_inner());
    }
    for expected in [ServingStatus::Serving, ServingStatus::NotServing] {
        for watch in &mut watches {
            let update = timeout(WITHIN, watch.message()).await.unwrap();
            assert_eq!(update.unwrap().unwrap().status(), expected);
        }
        node.state().not_ready = Some("stopping".to_owned());
    }
}

async fn probe(connection: &mut TcpStream) {
    connection.write_all(b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"ok\n") {
        let read = timeout(WITHIN, connection.read_buf(&mut answer)).await.unwrap().unwrap();
        assert!(read > 0, "the probe's connection was closed");
    }
    assert!(answer.starts_with(b"HTTP/1.1 200"));
}

#[tokio::test]
async fn idle_and_slow_admin_connections_do_not_starve_probes() {
    let node = Fake::default();
    let listener = TcpListener::bind(free_address()).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(http::serve(Hosts::default(), listener, node.clone(), std::future::pending()));
    let before = reached(&node, "admin_connections");
    let mut in_use = TcpStream::connect(address).await.unwrap();
    let mut held = Vec::new();
    for number in 0..300 {
        let mut connection = TcpStream::connect(address).await.unwrap();
        match number % 3 {
            0 => {}
            1 => connection.write_all(b"GET /healthz HTTP/1.1\r\nHo").await.unwrap(),
            _ => probe(&mut connection).await,
        }
        held.push(connection);
        if number % 20 == 0 {
            probe(&mut in_use).await;
        }
    }
    probe(&mut TcpStream::connect(address).await.unwrap()).await;
    assert!(reached(&node, "admin_connections") >= before + 300 - 256);
    let oldest = timeout(WITHIN, held[0].read(&mut [0; 8])).await.unwrap();
    assert_eq!(oldest.unwrap(), 0, "the oldest idle connection is closed");
}
