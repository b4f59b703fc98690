//! The log names each change of membership once, and each limit that is reached.

use std::time::Duration;

use tokio::net::TcpStream;

use crate::cluster::{Cluster, Threads, until_logged};
use crate::common::wait_until;
use crate::metrics::Scrape;
use crate::process::{Signal, coterie};

const WITHIN: Duration = Duration::from_secs(90);

#[tokio::test]
async fn an_outage_a_join_and_a_departure_are_each_logged_once() {
    let mut cluster = Cluster::start_part(3, 4, Threads::One, "").await;
    cluster.kill(2);
    until_logged(cluster.place(0), &["node-2 is down"]).await;
    cluster.spawn(2);
    until_logged(cluster.place(0), &["node-2 is back up"]).await;
    cluster.spawn(3);
    until_logged(cluster.place(0), &["node-3 joined"]).await;
    // The command is refused until the join is complete.
    let words = ["decommission", "node-3", "--addr", &cluster.address(0)];
    let is_accepted = async || coterie(&words).await.code == Some(0);
    wait_until(WITHIN, "node-3 cannot be decommissioned", is_accepted).await;
    until_logged(cluster.place(0), &["node-3 left"]).await;
    cluster.signal(0, Signal::TERM);
    cluster.process(0).end_within(WITHIN).await.unwrap();

    let log = cluster.place(0).log_text();
    for change in ["node-2 is down", "node-2 is back up", "node-3 joined", "node-3 left"] {
        assert_eq!(log.matches(change).count(), 1, "{change}");
    }
    assert!(!log.contains("node-1 is down"));
}

#[tokio::test]
async fn limits_start_at_zero_and_a_flood_is_counted_but_logged_once() {
    let cluster = Cluster::start(1).await;
    let scrape = Scrape::of(&cluster, 0).await;
    let limits = scrape.samples.iter().filter(|(name, _)| name.starts_with("coterie_limit_"));
    let counts: Vec<f64> = limits.map(|(_, count)| *count).collect();
    assert!(counts.len() > 10 && counts.iter().all(|count| *count < 1.0), "{counts:?}");

    let mut held = Vec::new();
    for _ in 0..200 {
        held.push(TcpStream::connect(cluster.place(0).internal).await.unwrap());
    }
    until_logged(cluster.place(0), &["peer_handshakes"]).await;
    let series = "coterie_limit_reached_total{limit=\"peer_handshakes\"}";
    let counted = async || Scrape::of(&cluster, 0).await.value(series) >= 72.0;
    wait_until(WITHIN, "the refused connections were not counted", counted).await;
    assert_eq!(cluster.place(0).log_text().matches("peer_handshakes").count(), 1);
}
