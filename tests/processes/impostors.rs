//! Disks that are not what they should be, beside a cluster that must not be disturbed: copied, or
//! brought from another cluster.

use std::time::{Duration, Instant};

use crate::cluster::{Cluster, Place, address, new_place};
use crate::common::assert_says;
use crate::load::Load;
use crate::process::{Process, copy_directory};
use crate::turn;

/// Whoever does not belong has stopped by itself within this.
const STOPS_WITHIN: Duration = Duration::from_secs(30);

/// It has stopped by itself, with a sentence that says why.
pub async fn stops(process: &mut Process, place: &Place, parts: &[&str]) {
    let ended = process.end_within(STOPS_WITHIN).await;
    let said = place.log_text();
    let status = ended.unwrap_or_else(|| panic!("{} goes on, and said:\n{said}", place.name));
    assert_eq!(status.code(), Some(1), "{said}");
    assert!(!said.contains("panicked"), "{said}");
    let last = said.lines().rev().take(8).collect::<Vec<_>>().join("\n");
    assert_says(&last, parts);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: waits for gossip under load"]
async fn a_copied_directory_beside_its_original_stops_and_the_original_goes_on() {
    let mut cluster = Cluster::start(3).await;
    let load = Load::warm(&cluster, "copied", 100).await;
    let original = cluster.place(1).clone();
    let mut copy = new_place(cluster.dir(), address(2), 1);
    copy.config = cluster.dir().join("copy.toml");
    copy.log = cluster.dir().join("copy.log");
    copy.expect = 3;
    // An old copy: since then, the original has been started again twice.
    for (name, restarts) in [("copy-0", 0), ("copy-2", 2)] {
        copy.data = cluster.dir().join(name);
        cluster.kill(1);
        copy_directory(&original.data, &copy.data);
        cluster.start_nodes([1]).await;
        for _ in 0..restarts {
            cluster.restart(1).await;
        }
        let began = Instant::now();
        for seeds in [vec![0, 2], vec![0, 1, 2]] {
            copy.seeds = seeds.iter().map(|seed| cluster.place(*seed).internal).collect();
            std::fs::write(&copy.log, "").unwrap();
            let mut process = copy.spawn().unwrap();
            let ended = process.end_within(STOPS_WITHIN).await;
            let said = copy.log_text();
            assert!(ended.is_some(), "the copy goes on beside the original:\n{said}");
            let why = ["a data directory was copied", "two nodes have the same name"];
            assert!(why.iter().any(|why| said.contains(why)), "no clear sentence:\n{said}");
            cluster.assert_running();
        }
        load.progress(50).await;
        cluster.wait_ready().await;
        println!("{name}: the original went on for {:.1?}", began.elapsed());
    }
    let history = load.stop().await;
    history.assert_nothing_lost(&cluster).await;
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long soak: waits for gossip under load"]
async fn a_node_brought_from_another_cluster_of_one_name_stops_and_no_other_node_does() {
    let turn = turn::shared().await;
    let mut elsewhere = Cluster::plan(None, 3).run().await;
    (0..3).for_each(|node| elsewhere.kill(node));

    let mut cluster = Cluster::start_in(turn, 3).await;
    let load = Load::warm(&cluster, "brought", 100).await;
    let began = Instant::now();
    cluster.kill(1);
    let mut place = cluster.place(1).clone();
    place.data.clone_from(&elsewhere.place(1).data);
    std::fs::write(&place.log, "").unwrap();
    stops(&mut place.spawn().unwrap(), &place, &["node-1", "node ID"]).await;
    cluster.assert_running();
    load.progress(100).await;
    cluster.start_nodes([1]).await;
    let history = load.stop_without_failure(began).await;
    history.assert_nothing_lost(&cluster).await;
    cluster.assert_running();
}
