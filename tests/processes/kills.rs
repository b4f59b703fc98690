//! Nodes that are killed under load, and come back with what their disks hold.

use std::time::{Duration, Instant};

use crate::cluster::{Cluster, Threads};
use crate::load::{Load, patient};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_killed_under_load_fails_no_request_and_what_it_missed_is_handed_to_it() {
    kill_one_under_load(Threads::One).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: a variation, with several threads"]
async fn a_killed_node_fails_no_request_and_gets_its_hints_with_several_threads() {
    kill_one_under_load(Threads::Several).await;
}

async fn kill_one_under_load(threads: Threads) {
    let mut cluster = Cluster::start_on(threads, 3).await;
    let load = Load::warm(&cluster, "one", 200).await;
    let killed = Instant::now();
    cluster.kill(1);
    load.progress(300).await;
    let held = cluster.answer(0).await.counters.unwrap().hints_held
        + cluster.answer(2).await.counters.unwrap().hints_held;
    assert!(held > 0, "nobody holds a hint for the node that is down");
    cluster.spawn(1);
    let ready = cluster.wait_ready().await;
    load.progress(200).await;
    let history = load.stop_without_failure(killed).await;
    let handed_off = cluster.wait_without_hints().await;
    println!("back after {ready:.1?}; {held} hints, none left {handed_off:.1?} after the load");
    history.assert_nothing_lost(&cluster).await;
    history.assert_each_holds_all(&cluster).await;
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: a variation, with a survivor"]
async fn two_of_three_killed_at_once_take_no_acknowledged_write_with_them() {
    let mut cluster = Cluster::start_on(Threads::Mixed, 3).await;
    let load = Load::start(&cluster.client(patient()), "two");
    load.progress(200).await;
    cluster.kill_at_once(&[0, 2]);
    // Without a quorum nothing is acknowledged; the last one stays up and says so.
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.assert_running();
    cluster.start_nodes([0, 2]).await;
    load.progress(200).await;
    let history = load.stop().await;
    history.assert_converged(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_killed_at_once_take_no_acknowledged_write_with_them() {
    let mut cluster = Cluster::start_on(Threads::Mixed, 3).await;
    let load = Load::start(&cluster.client(patient()), "all");
    // The number of workers changes across restarts, as when a node moves to another machine.
    for threads in [Threads::Several, Threads::One] {
        load.progress(150).await;
        cluster.kill_at_once(&[0, 1, 2]);
        cluster.set_threads(threads);
        cluster.start_nodes(0..3).await;
    }
    load.progress(150).await;
    let history = load.stop().await;
    history.assert_converged(&mut cluster).await;
}
