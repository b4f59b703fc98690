//! What operators ask: how the cluster is, who is in it, who owns what, who holds what.

use std::time::{Duration, Instant};

use super::session::{Session, free_port};
use crate::cluster::{Cluster, FULL_SIZE, NO_EARLY_HINTS, directory};
use crate::process::Signal;

/// A third replica may have a write a little later than the OK.
const SETTLED: &str = "coterie explain greeting";
/// So may the hint for a replica that is down.
const HINTED: &str = "coterie explain greeting | grep -q 'holds a hint'";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_whole_cluster_is_fine() {
    let mut cluster = Cluster::start_with(3, FULL_SIZE).await;
    let mut session = Session::of(&cluster);
    session.until("coterie status").await;
    for line in [
        "coterie status",
        "coterie status -o json",
        "coterie status --exit-when-healthy --timeout 5s | head -1",
        "coterie status --timeout 5s",
        "coterie members",
        "coterie members -o json",
        "coterie members --output yaml",
    ] {
        session.run(line).await;
    }
    session.is("nodes");
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_owns_what_and_who_holds_what() {
    let mut cluster = Cluster::start_with(3, &format!("{FULL_SIZE}{NO_EARLY_HINTS}")).await;
    let mut session = Session::of(&cluster);
    session.run("coterie set greeting hello").await;
    session.until(SETTLED).await;
    for line in [
        "coterie ring",
        "coterie ring -o json",
        "coterie ring --partitions | tail -2",
        "coterie locate greeting",
        "coterie locate greeting -o json",
        "coterie locate ''",
        "coterie explain greeting",
        "coterie explain greeting -o json",
        "coterie explain never-written",
        "coterie explain",
        "coterie hints",
        "coterie hints -o json",
        "coterie repair",
        "coterie repair -o json",
        "coterie repair --in-flight 0",
        "coterie serve --config node-2.toml --check",
    ] {
        session.run(line).await;
    }
    session.is("ring");
    // What is busy or slow depends on the machine.
    let mut session = Session::of(&cluster);
    for line in [
        "head -c2048 /dev/zero | coterie set large - >/dev/null",
        "coterie top | grep -A2 ^Largest",
        "coterie top -o json | grep -A12 '\"largest\"' | grep -E 'bytes|key'",
        "coterie top --scan",
        "coterie top --scan --prefix large -o json",
        "coterie top --limit 31",
    ] {
        session.run(line).await;
    }
    session.is("top");
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_change_would_come_to() {
    let mut cluster = Cluster::start(3).await;
    let mut session = Session::of(&cluster);
    session.until("coterie status").await;
    for line in [
        "coterie plan --join node-3",
        "coterie plan --join node-3 -o json",
        "coterie plan --join node-3 --partition-bytes 1000000 --rate 2000000 | sed -n 1,2p",
        "coterie plan --join node-3 --leave node-2 --at-least 4",
        "coterie plan",
        "coterie plan --leave node-2",
        "coterie plan --zone node-1=est",
        "coterie plan --zone node-1=est -o json",
        "coterie plan --weight node-1",
        "coterie can-restart node-1",
        "coterie can-restart node-1 -o json",
        "coterie can-restart node-9",
    ] {
        session.run(line).await;
    }
    cluster.kill(2);
    session.note("node-2 is killed");
    session.until("coterie members | grep -q 'node-2 *down'").await;
    for line in [
        "coterie can-restart node-1",
        "coterie can-restart node-1 -o json",
        "coterie can-restart node-2",
        "coterie plan --join node-3 --leave node-2",
    ] {
        session.run(line).await;
    }
    session.is("plan");
    cluster.spawn(2);
    cluster.wait_ready().await;
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_away_is_told_by_every_command() {
    let mut cluster = Cluster::start_with(3, &format!("{FULL_SIZE}{NO_EARLY_HINTS}")).await;
    let mut session = Session::of(&cluster);
    // One coordinator: a hint's size tells how many there were.
    session.only(&cluster, 0);
    session.run("coterie set greeting hello").await;
    session.until(SETTLED).await;
    session.until("test -e node-2/CLUSTER").await;
    cluster.kill(2);
    session.note("node-2 is killed");
    // Gossip takes longer to call it down than others take to find it unreachable.
    session.until("coterie members | grep -q 'node-2 *down'").await;
    session.run("coterie set greeting 'hello again'").await;
    session.until(HINTED).await;
    for line in [
        "coterie status",
        "coterie status --exit-when-healthy --timeout 1s",
        "coterie explain greeting",
        "coterie explain greeting -o json",
        "coterie locate greeting",
        "coterie hints",
        "coterie hints -o json",
        "coterie repair --timeout 1s",
        "coterie serve --config node-2.toml --check",
        "coterie serve --config node-2.toml --check -o json",
        "coterie serve --config node-2.toml --check --set cluster.name=other",
        "coterie serve --config node-2.toml --check --set cluster.name=other -o json",
        "coterie serve --config node-2.toml --check --set node.data=$PWD/node-2.toml/data",
    ] {
        session.run(line).await;
    }
    cluster.spawn(2);
    cluster.wait_ready().await;
    cluster.wait_without_hints().await;
    session.note("node-2 is back, and has been handed its hint");
    session.run("coterie explain greeting").await;
    session.run("coterie hints").await;
    session.is("away");
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: waits for several timeouts"]
async fn a_node_that_hangs_costs_a_moment_and_is_named() {
    let mut cluster = Cluster::start_with(3, FULL_SIZE).await;
    let mut session = Session::of(&cluster);
    // A replica that is frozen before it has acknowledged the write gets a hint, although it has the value.
    session.run("coterie set greeting hello --consistency all").await;
    session.until("coterie hints").await;
    cluster.signal(0, Signal::STOP);
    session.note("node-0, which is asked first, is frozen");
    // Until then the others may still wait for it.
    session.until("coterie members | grep -q 'node-0 *down'").await;
    let began = Instant::now();
    for line in [
        "coterie hints",
        "coterie hints -o json",
        "coterie explain greeting",
        "coterie locate greeting",
    ] {
        session.run(line).await;
    }
    let took = began.elapsed();
    assert!(took < Duration::from_secs(40), "four looks at it took {took:?}");
    cluster.signal(0, Signal::CONT);
    session.filtered_is("frozen", &[(r"(located|reported) by node-\d", "$1 by [node]")]);
}

/// What the transport says of a peer that hangs up depends on who was quicker.
const HUNG_UP: &[(&str, &str)] = &[(r"because: .*; node: ", "because: [hung up]; node: ")];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_port_is_told_for_what_it_probably_is() {
    let mut cluster = Cluster::start(1).await;
    let mut session = Session::of(&cluster);
    let place = cluster.place(0).clone();
    for port in [place.internal, place.admin] {
        for line in [
            "coterie get key",
            "coterie scan --timeout 2s",
            "coterie status",
            "coterie explain key",
        ] {
            session.run(&format!("{line} --addr {port}")).await;
        }
    }
    session.filtered_is("ports", HUNG_UP);
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_beside_a_running_one_changes_nothing() {
    let mut cluster = Cluster::start(1).await;
    let mut session = Session::of(&cluster);
    for line in [
        "cp node-0.toml before.toml",
        "coterie local --nodes 1 --data . --port 17400",
        "cmp node-0.toml before.toml",
    ] {
        session.run(line).await;
    }
    session.is("beside");
    cluster.assert_running();
}

/// What was measured.
const FIGURES: &[(&str, &str)] = &[
    (r"(?m)^((?:\|[^|\n]*){4}\|).*$", "$1 [figures]"),
    (r#""(per_second|per_second_peak|p\d+_us)": [\d.e-]+"#, r#""$1": [n]"#),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_is_measured() {
    let mut cluster = Cluster::start(1).await;
    let mut session = Session::of(&cluster);
    let measured = "coterie bench --workload get --keys 10 --clients 1 --duration 100ms";
    for line in [measured, &format!("{measured} -o json")] {
        session.run(line).await;
    }
    session.filtered_is("bench", FIGURES);
    cluster.assert_running();
}

#[tokio::test]
async fn a_local_cluster_is_measured_and_verified() {
    let (_turn, directory) = (crate::turn::shared().await, directory());
    let line = format!(
        "coterie bench --local 1 --secure --workload set --verify --keys 10 --clients 2 \
         --warm-up 0s --duration 1s --port {} -o json",
        free_port()
    );
    let said = Session::new(directory.path(), String::new()).unrecorded(&line).await.exits(0);
    let report: serde_json::Value = serde_json::from_str(&said.out).unwrap();
    assert_eq!(report["rows"][0]["served_by"], "secured cluster", "{report}");
    assert!(report["rows"][0]["cpu_us"].is_f64(), "{report}");
    assert_eq!(report["verified"]["keys"], 10, "{report}");
}

/// Ports that were free.
const PORTS: &[(&str, &str)] = &[
    (r"127\.0\.0\.1:\d+", "[host]:[port]"),
    (r"--port \d+", "--port [port]"),
    (r" -p \d+", " -p [port]"),
    (r#""process": \d+"#, r#""process": [pid]"#),
];

#[tokio::test]
async fn a_cluster_of_ones_own_runs_until_it_is_stopped() {
    let directory = directory();
    let mut session = Session::new(directory.path(), String::new());
    let port = free_port();
    for more in ["", " -o json"] {
        let line = format!(
            "coterie local --nodes 1 --port {port}{more} > said 2>&1 & \
             until grep -qs Ctrl-C said; do sleep 0.1; done; kill -TERM $!; wait $! && cat said"
        );
        session.run(&line).await;
        session.unrecorded("rm said").await;
    }
    session.filtered_is("local", PORTS);
}
