//! How soon the failure of a node is detected, and how long clients wait meanwhile.

use std::time::{Duration, Instant};

use coterie::client::Options;
use coterie::harness::load::latencies;
use coterie::proto::MemberStatus;

use crate::cluster::Cluster;
use crate::common::{PATIENCE, wait_until};
use crate::goals::Goals;
use crate::load::{self, Request};
use crate::process::Signal;
use crate::records::Records;

const VICTIM: usize = 1;
const OTHERS: [usize; 2] = [0, 2];
const RECORDS: Records = Records { count: 1_000, value_bytes: 128 };
/// How long requests are measured after a fault. It outlasts the attempt timeout of a client.
const WINDOW: Duration = Duration::from_secs(4);

pub async fn pause_kill_and_stop(rate: u32, goals: &mut Goals) {
    println!("one of three nodes is paused, killed and stopped at {rate} requests/s");
    let mut cluster = Cluster::start(3).await;
    RECORDS.write(&cluster.client(Options::default())).await;
    let load = load::start(cluster.addresses(), RECORDS, rate);
    tokio::time::sleep(WINDOW).await;

    let paused = Instant::now();
    cluster.signal(VICTIM, Signal::STOP);
    tokio::time::sleep(WINDOW).await;
    cluster.signal(VICTIM, Signal::CONT);
    cluster.wait_ready().await;
    cluster.wait_without_hints().await;

    let killed = Instant::now();
    cluster.kill(VICTIM);
    let took = detected(&cluster, killed, |victim| !victim.reachable).await;
    goals.at_most("time from SIGKILL until unreachable, s", took, 0.2);
    let took = detected(&cluster, killed, |victim| victim.state == "down").await;
    goals.at_most("time from SIGKILL until declared down, s", took, 8.0);
    tokio::time::sleep(WINDOW.saturating_sub(killed.elapsed())).await;
    cluster.start_nodes([VICTIM]).await;

    let stopped = Instant::now();
    cluster.signal(VICTIM, Signal::TERM);
    let took = detected(&cluster, stopped, |victim| !victim.reachable).await;
    goals.at_most("time from SIGTERM until unreachable, s", took, 2.0);
    cluster.take(VICTIM).end_within(PATIENCE).await.expect("the node does not exit");
    goals.at_most("time from SIGTERM until exit, s", stopped.elapsed().as_secs_f64(), 4.0);

    let requests: Vec<Request> = load.stop().await.0;
    let quantile = |from: Instant, part| {
        latencies(&requests, from..from + WINDOW).quantile(part).as_secs_f64()
    };
    goals.at_most("slowest request during the pause, s", quantile(paused, 1.0), 2.5);
    goals.at_most("p99.9 after SIGKILL, s", quantile(killed, 0.999), 0.5);
    let failed = requests.iter().filter(|request| request.result.is_err()).count();
    goals.at_most("failed requests", failed as f64, 0.0);
}

/// The seconds from `since` until both other nodes report the victim in this state.
async fn detected(cluster: &Cluster, since: Instant, state: fn(&MemberStatus) -> bool) -> f64 {
    let matches = |it: &MemberStatus| it.name == cluster.place(VICTIM).name && state(it);
    for node in OTHERS {
        let reports = async || cluster.answer(node).await.members.iter().any(matches);
        wait_until(PATIENCE, "the failure is not detected", reports).await;
    }
    since.elapsed().as_secs_f64()
}
