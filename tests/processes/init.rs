//! Only `coterie init` creates a cluster, once.

use coterie_cli::harness::cluster::{Cluster as Launcher, Durability, Plan};
use serde_json::Value;

use crate::cluster::{
    Cluster, Threads, address, directory, has_stable_ring, http_get, until_logged,
};
use crate::common::{PATIENCE, assert_says};
use crate::process::{PROGRAM, Said, Signal, coterie};
use crate::turn;

const COMMAND: &str = "`coterie init`";

async fn init(cluster: &Cluster, node: usize, flags: &[&str]) -> Said {
    coterie(&[&["init", "--addr", &cluster.address(node)], flags].concat()).await
}

fn has_created(said: Said) -> bool {
    serde_json::from_str::<Value>(&said.exits(0).out).unwrap()["created"] == true
}

/// The node logs its wait after 2 s, which is longer than a bootstrap takes.
async fn assert_waits(cluster: &Cluster, node: usize) {
    let (place, address) = (cluster.place(node), cluster.address(node));
    until_logged(place, &[COMMAND]).await;
    let (code, why) = http_get(place.admin, "/readyz").await.unwrap();
    assert_eq!(code, 503);
    assert_says(&why, &[COMMAND]);
    let status = coterie(&["status", "-o", "json", "--addr", &address]).await.exits(4);
    assert_says(&status.out, &[COMMAND]);
    for command in [&["get"][..], &["register", "get"]] {
        let flags = ["k", "--timeout", "1s", "--pinned", "--addr", &address];
        assert_says(&coterie(&[command, &flags].concat()).await.exits(4).err, &[COMMAND]);
    }
}

fn restart_empty(cluster: &mut Cluster, node: usize) {
    std::fs::remove_dir_all(&cluster.place(node).data).unwrap();
    std::fs::remove_file(&cluster.place(node).log).unwrap();
    cluster.spawn(node);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_init_creates_nothing_later_and_two_at_once_create_one_cluster() {
    let mut cluster = Cluster::plan(Some(turn::shared().await), 3);
    for node in 0..2 {
        cluster.spawn(node);
        cluster.until(node, "running", |_| true).await;
    }
    let failed = init(&cluster, 0, &["--timeout", "1s"]).await.exits(4);
    assert_says(&failed.err, &["no cluster was created", "node-2"]);
    cluster.signal(1, Signal::STOP);
    init(&cluster, 1, &["--timeout", "1s"]).await.exits(4);
    cluster.spawn(2);
    cluster.signal(1, Signal::CONT);
    assert_waits(&cluster, 2).await;

    let json = ["-o", "json"];
    let (first, second) = tokio::join!(init(&cluster, 0, &json), init(&cluster, 2, &json));
    assert!([first, second].map(has_created).contains(&true));
    cluster.wait_ready().await;
    cluster.client_of(1).set("k", "v").await.unwrap();
    assert!(!has_created(init(&cluster, 1, &json).await));
    assert_eq!(cluster.client_of(2).get("k").await.unwrap().unwrap().value, "v");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_initial_member_waits_on_an_empty_disk_and_init_does_not_split_its_cluster() {
    let mut cluster = Cluster::start_part(1, 3, Threads::One, "").await;
    cluster.start_nodes([1, 2]).await;
    // A node that restarts while it is joining waits for the other members.
    for node in [1, 2] {
        cluster.until(node, "in a stable ring", |it| has_stable_ring(it, 3)).await;
    }
    let old = cluster.answer(0).await.node_id;
    cluster.kill_at_once(&[0, 1, 2]);
    cluster.place_mut(0).seeds.clear();
    restart_empty(&mut cluster, 0);
    assert_waits(&cluster, 0).await;

    cluster.kill(0);
    for node in [1, 2] {
        cluster.spawn(node);
        cluster.until(node, "ready", |status| status.ready).await;
    }
    restart_empty(&mut cluster, 0);
    let refused = init(&cluster, 0, &[]).await.exits(1);
    assert_says(&refused.err, &["exists already"]);
    cluster.until(0, "replacing its old disk", |it| it.not_ready_because.contains(&old)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn init_right_after_a_start_hears_of_a_member_that_the_seeds_omit() {
    let mut cluster = Cluster::start_part(2, 3, Threads::One, "").await;
    cluster.start_nodes([2]).await;
    cluster.kill_at_once(&[0, 1]);
    let seeds = [0, 1].map(|node| cluster.place(node).internal);
    for node in 0..2 {
        cluster.place_mut(node).seeds = seeds.to_vec();
        restart_empty(&mut cluster, node);
    }
    assert_says(&init(&cluster, 0, &[]).await.exits(1).err, &["exists already"]);
    let status = cluster.answer(0).await;
    assert_eq!(status.cluster_id, "");
    assert_says(&status.not_ready_because, &["waiting to join", "bootstrap.seeds"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn init_is_refused_if_another_node_in_addr_belongs_to_a_cluster_of_the_name() {
    let existing = Cluster::start(1).await;
    let mut empty = Cluster::plan(None, 1);
    empty.spawn(0);
    empty.until(0, "running", |_| true).await;
    let both = format!("{},{}", empty.address(0), existing.address(0));
    let refused = coterie(&["init", "--addr", &both]).await.exits(1);
    assert_says(&refused.err, &["exists already", &existing.address(0)]);
    assert_waits(&empty, 0).await;

    empty.kill(0);
    "another".clone_into(&mut empty.place_mut(0).cluster);
    restart_empty(&mut empty, 0);
    empty.until(0, "running", |_| true).await;
    assert!(has_created(coterie(&["init", "--addr", &both, "-o", "json"]).await));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn init_needs_the_admin_role_and_waits_for_the_initial_members_behind_any_node() {
    let (_turn, dir) = (turn::shared().await, directory());
    let mut plan = Plan::new(3, dir.path().to_owned(), 7400, Durability::Buffered).unwrap();
    (plan.first, plan.program, plan.secure) = (address(3), PROGRAM.into(), true);
    let security = plan.security_dir().display().to_string();
    let mut cluster = Launcher::new(plan).unwrap();
    (0..3).for_each(|node| cluster.place_mut(node).expect = 2);
    let (address, ca) = (cluster.address(2), format!("{security}/ca.crt"));
    let anonymous = ["init", "--addr", &address, "--ca-file", &ca];
    let token = format!("{security}/clients/admin.token");
    let admin = [&anonymous[..], &["--token-file", &token, "-o", "json"]].concat();

    cluster.spawn(2).unwrap();
    coterie(&anonymous).await.exits(1);
    let start = async { (0..2).for_each(|node| cluster.spawn(node).unwrap()) };
    let (said, ()) = tokio::join!(coterie(&admin), start);
    assert!(has_created(said));
    cluster.wait_ready(PATIENCE).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_marker_keeps_a_repeated_init_from_replacing_a_lost_cluster() {
    let (mut cluster, dir) = (Cluster::plan(Some(turn::shared().await), 3), directory());
    let marker = dir.path().join("initialized");
    let flags = ["--marker", marker.to_str().unwrap(), "-o", "json"];
    cluster.spawn(0);
    cluster.until(0, "running", |_| true).await;
    init(&cluster, 0, &[&flags[..], &["--timeout", "1s"]].concat()).await.exits(4);
    assert!(!marker.exists());
    (1..3).for_each(|node| cluster.spawn(node));
    assert!(has_created(init(&cluster, 0, &flags).await));

    cluster.kill_at_once(&[0, 1, 2]);
    (0..3).for_each(|node| restart_empty(&mut cluster, node));
    assert!(!has_created(init(&cluster, 0, &flags).await));
    assert_waits(&cluster, 0).await;
}
