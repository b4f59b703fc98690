//! The power of all nodes fails at once: what was acknowledged is there afterwards.
//!
//! That this could fail is shown beside it: a disk that lies about its syncs, a cluster that is told not to wait for them, and
//! a build that does not by mistake all lose acknowledged writes to the same power cut.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coterie::client::Options;
use rand::rngs::StdRng;
use rand::{Rng as _, RngExt as _, SeedableRng as _};

use super::power::{Cut, Disk, disks_of};
use crate::cluster::{Cluster, Threads};
use crate::common::{PATIENCE, wait_until};
use crate::load::{History, Load, WITH_LARGE_VALUES, patient};
use crate::turn;

/// Power cuts that one cluster lives through.
const CUTS: u64 = 4;
/// Writes acknowledged before each.
const WRITES: usize = 120;
/// Cuts after which a cluster that can lose must have lost: one may come right behind a sync.
const TRIES: usize = 5;

/// A cluster on disks that forget, of nodes that make a mistake if one is named.
async fn on_disks(durability: &str, mistake: Option<&str>) -> (Cluster, Vec<Disk>) {
    let mut cluster = Cluster::plan(Some(turn::shared().await), 3);
    cluster.set_threads(Threads::Mixed);
    let disks = disks_of(&mut cluster);
    for node in 0..cluster.size() {
        let place = cluster.place_mut(node);
        place.more = format!("[storage]\ndurability = \"{durability}\"\n");
        place.environment.extend(mistake.map(|name| ("COTERIE_SEEDED_DEFECT", name.into())));
    }
    (cluster.run().await, disks)
}

/// The power of all nodes fails, and comes back.
fn cut_all(cluster: &mut Cluster, disks: &[Disk], cut: impl Fn(u64) -> Cut) {
    cluster.kill_at_once(&[0, 1, 2]);
    for (node, disk) in (0..).zip(disks) {
        disk.cut(cut(node));
    }
    (0..3).for_each(|node| cluster.spawn(node));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_power_cut_of_all_nodes_takes_no_acknowledged_write() {
    let (mut cluster, disks) = on_disks("fsync", None).await;
    let load = Load::start(&cluster.client(patient()), WITH_LARGE_VALUES);
    for round in 0..CUTS {
        load.progress(WRITES).await;
        // The first takes all that it may; the others as their seeds say.
        cut_all(&mut cluster, &disks, |node| match round {
            0 => Cut::All,
            _ => Cut::BySeed(round * 10 + node),
        });
        cluster.wait_ready().await;
    }
    load.progress(WRITES).await;
    let history = load.stop().await;
    // How many writes share a sync depends on the speed of the machine.
    assert!(disks.iter().all(|disk| disk.syncs() > 10), "the layer was not there");
    history.assert_converged(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: cuts the power while blob files are written and rewritten"]
async fn a_power_cut_takes_no_separated_value() {
    const KEYS: u64 = 64;
    let mut cluster = Cluster::plan(Some(turn::shared().await), 1);
    let disk = disks_of(&mut cluster).remove(0);
    cluster.tell_all("[memory]\nbudget = \"128MiB\"\n");
    let mut cluster = cluster.run().await;
    let data = cluster.place(0).data.clone();
    let identity = std::fs::read(data.join("IDENTITY")).unwrap();
    let (mut rng, mut expected) = (StdRng::seed_from_u64(1), BTreeMap::new());
    let blob_files = || {
        let files = std::fs::read_dir(data.join("engine/keyspaces/4/blobs")).unwrap();
        files.map(|file| file.unwrap().path()).collect::<BTreeSet<_>>()
    };
    // Writes can wait for seconds while the forgetful disk copies a blob file.
    let options = Options { timeout: PATIENCE, ..patient() };
    for round in 0..8 {
        let client = cluster.client(options.clone());
        // The first cut follows the creation of the keyspace.
        for _ in 0..if round == 0 { 1 } else { 2 * KEYS } {
            let mut value =
                vec![0; if round > 0 && rng.random_ratio(1, 8) { 100 } else { 100_000 }];
            rng.fill_bytes(&mut value);
            let key = format!("key/{}", rng.random_range(0..KEYS));
            client.set(key.clone(), value.clone()).await.unwrap();
            expected.insert(key, value);
        }
        // A quiet node reclaims space. These cuts come when it has begun to write or to delete.
        if round % 2 == 1 {
            let before = blob_files();
            let has_begun = |now: BTreeSet<_>| {
                if round % 4 == 1 { now != before } else { !now.is_superset(&before) }
            };
            wait_until(PATIENCE, "no space is reclaimed", async || has_begun(blob_files())).await;
        }
        cluster.kill(0);
        disk.cut(if round < 2 { Cut::All } else { Cut::BySeed(round) });
        cluster.start_nodes([0]).await;
        assert_eq!(std::fs::read(data.join("IDENTITY")).unwrap(), identity, "round {round}");
        let client = cluster.client(options.clone());
        for (key, value) in &expected {
            let read = client.get(key.clone()).await.unwrap();
            assert!(read.is_some_and(|read| read.value == *value), "{key} in round {round}");
        }
    }
}

/// Cuts the power of all nodes until acknowledged writes are gone: how many of how many.
async fn loses(cluster: &mut Cluster, disks: &[Disk], lie: bool) -> (usize, usize) {
    let mut lost = (0, 0);
    for attempt in 0..TRIES {
        disks.iter().for_each(|disk| disk.lie(lie));
        lost = loses_once(cluster, disks, &format!("cut-{attempt}")).await;
        if lost.0 > 0 {
            break;
        }
    }
    lost
}

async fn loses_once(cluster: &mut Cluster, disks: &[Disk], tag: &str) -> (usize, usize) {
    let load = Load::start(&cluster.client(patient()), tag);
    load.progress(WRITES).await;
    cluster.kill_at_once(&[0, 1, 2]);
    let history: History = load.stop().await;
    for disk in disks {
        disk.lie(false);
        disk.cut(Cut::All);
    }
    cluster.start_nodes(0..3).await;
    (history.lost(cluster, 0).await, history.acknowledged().len())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: a control of the power cut"]
async fn the_same_cut_takes_writes_that_were_acknowledged_before_they_were_synced() {
    let (mut cluster, disks) = on_disks("buffered", None).await;
    let (lost, written) = loses(&mut cluster, &disks, false).await;
    println!("buffered: {lost} of {written} acknowledged writes are gone");
    assert!(lost > 0, "a power cut that takes nothing proves nothing");
}

/// Only a debug build can be told to.
#[cfg(debug_assertions)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_same_cut_catches_a_build_that_acknowledges_before_fsync() {
    let (mut cluster, disks) = on_disks("fsync", Some("AckBeforeFsync")).await;
    // As on a disk that turns: else the cut has to come within a millisecond.
    disks.iter().for_each(|disk| disk.slow_syncs(Duration::from_millis(20)));
    let (lost, written) = loses(&mut cluster, &disks, false).await;
    println!("acknowledged before fsync: {lost} of {written} acknowledged writes are gone");
    assert!(lost > 0, "the mistake goes unnoticed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: a control of the power cut"]
async fn the_same_cut_takes_writes_that_a_lying_disk_called_synced() {
    let (mut cluster, disks) = on_disks("fsync", None).await;
    let (lost, written) = loses(&mut cluster, &disks, true).await;
    println!("lying disks: {lost} of {written} acknowledged writes are gone");
    assert!(lost > 0, "a layer that cannot lose proves nothing");
}
