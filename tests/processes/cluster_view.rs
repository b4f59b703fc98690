//! The cluster view that one node collects: through a single address, with strangers at members'
//! addresses, while nodes join and depart, and with a wrong clock.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use coterie::client::{Client, Options};
use serde_json::Value;

use crate::cluster::{Cluster, Threads, http_get};
use crate::common::{eventually, unwrapped, wait_until};
use crate::process::{Said, coterie};
#[cfg(target_os = "linux")]
use crate::turn;

/// Bounds every wait.
const WITHIN: Duration = Duration::from_secs(90);

/// Runs a command that knows only the address of node-0.
async fn run(cluster: &Cluster, line: &str) -> Said {
    let address = cluster.address(0);
    coterie(&line.split(' ').chain(["--addr", &address]).collect::<Vec<_>>()).await
}

async fn succeeds(cluster: &Cluster, line: &str) -> String {
    run(cluster, line).await.exits(0).out
}

/// Repeats `status` until `holds` accepts its JSON.
async fn status_until(cluster: &Cluster, holds: impl Fn(&Value) -> bool) -> Value {
    eventually(WITHIN, async || {
        let said = run(cluster, "status -o json").await;
        let status = serde_json::from_str(&said.out).unwrap_or_default();
        if holds(&status) { Ok(status) } else { Err(anyhow!("{said:?}")) }
    })
    .await
}

/// Like [`status_until`], for the view that another node serves on its admin port.
async fn served_until(cluster: &Cluster, node: usize, holds: impl Fn(&Value) -> bool) {
    eventually(WITHIN, async || {
        let served: Value =
            serde_json::from_str(&page(cluster, node, "/cluster/status").await).unwrap();
        ensure!(holds(&served), "{served}");
        Ok(())
    })
    .await;
}

fn is_healthy(status: &Value, nodes: usize) -> bool {
    status["fine"] == true && status["members"].as_array().is_some_and(|all| all.len() == nodes)
}

async fn page(cluster: &Cluster, node: usize, path: &str) -> String {
    let (code, body) = http_get(cluster.place(node).admin, path).await.unwrap();
    assert_eq!(code, 200, "{body}");
    body
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_command_works_through_one_address() {
    // Accepts connections and never answers, like an address behind a firewall.
    let unreachable = TcpListener::bind("127.0.0.1:0").unwrap();
    let advertise = format!("[advertise]\nclient = \"{}\"\n", unreachable.local_addr().unwrap());
    let mut cluster = Cluster::start_part(3, 4, Threads::One, &advertise).await;
    succeeds(&cluster, "set k v --consistency all --strict").await;
    status_until(&cluster, |status| is_healthy(status, 3)).await;
    assert!(succeeds(&cluster, "explain k").await.starts_with("all 3 replicas agree"));
    assert_eq!(run(&cluster, "explain absent").await.code, Some(3));
    succeeds(&cluster, "hints").await;
    succeeds(&cluster, "can-restart node-1").await;
    assert!(succeeds(&cluster, "repair").await.contains("repaired: 0 records"));

    served_until(&cluster, 1, |served| {
        served["summary"] == "OK: all 3 nodes are healthy"
            && served["members"][2]["build"]["feature_level"] == served["feature_level"]
    })
    .await;

    cluster.spawn(3);
    status_until(&cluster, |status| is_healthy(status, 4)).await;
    succeeds(&cluster, "decommission node-3 --wait").await;
    assert!(cluster.take(3).end_within(WITHIN).await.is_some_and(|status| status.success()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_counts_before_any_write_is_refused() {
    let mut cluster = Cluster::start_with(3, "partitions = 64\n").await;
    cluster.kill(2);
    cluster.place_mut(2).more.push_str("[storage]\nmin_free = \"1000TiB\"\n");
    cluster.start_nodes([2]).await;
    let full = serde_json::json!(["has a full disk (storage.min_free)"]);
    status_until(&cluster, |status| {
        status["members"][0]["troubles"] == full
            && status["advice"][0]["problem"] == "disk_space"
            && status["under_replicated_partitions"] == 64
    })
    .await;
    assert!(run(&cluster, "can-restart node-1").await.exits(4).out.contains("has a full disk"));

    cluster.kill(1);
    status_until(&cluster, |status| status["verdict"] == "unavailable").await;
    let said = run(&cluster, "status").await.exits(4).out;
    assert!(said.starts_with("UNAVAILABLE: 0 under-replicated and 64 unavailable"), "{said}");
    assert_ne!(run(&cluster, "set k v --strict").await.code, Some(0));
    served_until(&cluster, 2, |served| served["unavailable_partitions"] == 64).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_at_the_address_of_a_dead_node_does_not_answer_for_it() {
    let mut cluster = Cluster::start(3).await;
    status_until(&cluster, |status| is_healthy(status, 3)).await;
    succeeds(&cluster, "can-restart node-0").await;
    cluster.kill(2);
    // It has the same cluster name, node name and client address, as if from the same manifests.
    let mut twin = Cluster::plan(None, 3);
    twin.place_mut(2).client = cluster.place(2).client;
    twin.start_nodes(0..3).await;
    assert_node_2_is_missed(&cluster, "responded at its address").await;
    drop(twin);

    let address = cluster.place(2).client;
    cluster.kill(1);
    cluster.place_mut(1).client = address;
    cluster.start_nodes([1]).await;
    assert_node_2_is_missed(&cluster, "a different node, node-1").await;
}

async fn assert_node_2_is_missed(cluster: &Cluster, reason: &str) {
    for line in ["can-restart node-0", "hints", "explain k"] {
        let said = run(cluster, line).await;
        assert!(said.code == Some(4) && said.out.contains(reason), "{line}: {said:?}");
    }
    let status = status_until(cluster, |_| true).await;
    assert_eq!(status["can_lose_another"], false, "{status}");
    let first = &status["members"][0];
    assert!(first["name"] == "node-2" && first["grade"] == "down", "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long soak: takes over 25 s"]
async fn nodes_join_without_a_warning_and_depart_from_every_view() {
    let mut cluster = Cluster::start_part(3, 5, Threads::One, "").await;
    status_until(&cluster, |status| is_healthy(status, 3)).await;
    let never_degraded = |nodes| {
        move |status: &Value| {
            assert!(!status["summary"].as_str().unwrap().contains("DEGRADED"), "{status:#}");
            is_healthy(status, nodes)
        }
    };
    (3..5).for_each(|node| cluster.spawn(node));
    status_until(&cluster, never_degraded(5)).await;
    let client = Client::connect([cluster.address(0)], Options::default()).unwrap();
    client_learns(&client, 5).await;

    succeeds(&cluster, "decommission node-4").await;
    status_until(&cluster, never_degraded(4)).await;
    assert!(cluster.take(4).end_within(WITHIN).await.is_some());
    cluster.kill(3);
    // The members refuse until they have not heard the node for a while.
    let is_removed = async || run(&cluster, "remove node-3 --force --wait").await.code == Some(0);
    wait_until(WITHIN, "node-3 was not removed", is_removed).await;
    status_until(&cluster, |status| is_healthy(status, 3)).await;
    assert_departed(&cluster).await;
    client_learns(&client, 3).await;

    cluster.kill_at_once(&[0, 1, 2]);
    cluster.start_nodes(0..3).await;
    status_until(&cluster, |status| is_healthy(status, 3)).await;
    assert_departed(&cluster).await;
}

async fn client_learns(client: &Client, nodes: usize) {
    eventually(WITHIN, async || {
        // The client refreshes its list after a call, whatever the result.
        let _ = client.get("k").await;
        ensure!(client.addresses().len() == nodes, "{:?}", client.addresses());
        Ok(())
    })
    .await;
}

/// Checks for longer than the nodes take to exchange their member lists, which could revive a record.
async fn assert_departed(cluster: &Cluster) {
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(4) {
        let mut views = Vec::new();
        for line in ["members", "status", "hints -o json"] {
            views.push(succeeds(cluster, line).await);
        }
        for node in 0..3 {
            views.push(page(cluster, node, "/metrics").await);
            let gossip = page(cluster, node, "/debug/gossip").await;
            let gossip: Value = serde_json::from_str(&gossip).unwrap();
            views.extend(["members", "differences", "trackers"].map(|it| gossip[it].to_string()));
        }
        for line in views.iter().flat_map(|view| view.lines()) {
            assert!(!line.contains("node-3") && !line.contains("node-4"), "{line}");
        }
    }
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_names_the_node_whose_clock_is_wrong() {
    const TWO_HOURS_AHEAD: &str = "
        #include <sys/syscall.h>
        #include <time.h>
        #include <unistd.h>
        int clock_gettime(clockid_t clock, struct timespec *time) {
            int failed = syscall(SYS_clock_gettime, clock, time);
            if (!failed && clock == CLOCK_REALTIME) time->tv_sec += 7200;
            return failed;
        }";
    let mut cluster = Cluster::plan(Some(turn::shared().await), 3);
    let (source, library) = (cluster.dir().join("clock.c"), cluster.dir().join("clock.so"));
    std::fs::write(&source, TWO_HOURS_AHEAD).unwrap();
    let mut compile = std::process::Command::new("cc");
    compile.args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&source);
    assert!(compile.status().unwrap().success());
    cluster.place_mut(0).environment = vec![("LD_PRELOAD", library)];
    (0..3).for_each(|node| cluster.spawn(node));
    coterie(&["init", "--addr", &cluster.address(1)]).await.exits(0);

    // The node with the wrong clock is the one that is asked.
    let is_named = |status: &Value| status["summary"] == "DEGRADED: warnings on node-0";
    let answered = |status: &Value| status["members"][2]["says"]["ready"] == true;
    status_until(&cluster, |status| {
        let has_skew = |row: usize, ms: i64| {
            let skew = status["members"][row]["clock_skew_ms"].as_i64();
            skew.is_some_and(|skew| (skew - ms).abs() < 3000)
        };
        is_named(status) && answered(status) && has_skew(0, 7_200_000) && has_skew(1, 0)
    })
    .await;
    eventually(WITHIN, async || {
        let said = coterie(&["status", "--addr", &cluster.address(1)]).await;
        ensure!(
            said.code == Some(4) && unwrapped(&said.out).contains("ahead of the cluster's"),
            "{said:?}"
        );
        Ok(())
    })
    .await;
}
