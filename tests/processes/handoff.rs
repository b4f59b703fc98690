//! Hints for a node that is dead through many writes to fewer keys: as many as there are keys,
//! handed over once it is back. And their bound, on real disks.

use anyhow::ensure;
use coterie::client::{Client, Consistency, Options, SetEntry};

use crate::cluster::{Cluster, http_get};
use crate::common::{PATIENCE, assert_says, eventually, wait_until};
use crate::process::coterie;

/// Keys, and how often each is written while a replica of all of them is dead.
const KEYS: usize = 2_000;
const ROUNDS: usize = 10;
/// Entries of a batch.
const BATCH: usize = 500;
/// Writes that certainly do not all fit into the room for hints.
const TOO_MANY: usize = 120;

fn key(number: usize) -> String {
    format!("key/{number}")
}

async fn write(client: &Client, round: usize) {
    for first in (0..KEYS).step_by(BATCH) {
        let numbers = first..(first + BATCH).min(KEYS);
        let entry = |number| SetEntry::set(key(number), format!("value {number} of {round}"));
        for written in client.set_many(numbers.map(entry)).await {
            written.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hints_are_bounded_by_keys_and_handed_over_however_many_writes_were_missed() {
    let mut cluster = Cluster::start(3).await;
    cluster.kill(2);
    let client = cluster.client_of(0);
    for round in 0..ROUNDS {
        write(&client, round).await;
    }
    let held = async |node| cluster.answer(node).await.counters.unwrap().hints_held;
    // Whoever coordinates keeps the hint: a key has one on each of the two at most.
    let bounds = KEYS as u64..=2 * KEYS as u64;
    let is_bounded = async || bounds.contains(&(held(0).await + held(1).await));
    wait_until(PATIENCE, "there are not one or two hints for each key", is_bounded).await;

    cluster.start_nodes([2]).await;
    cluster.wait_without_hints().await;
    // Nobody is left whom it could ask.
    cluster.kill_at_once(&[0, 1]);
    let returned = cluster.client(Options { consistency: Consistency::One, ..Options::default() });
    for number in (0..KEYS).step_by(KEYS / 100) {
        let read = returned.get(key(number)).await.unwrap().expect("it was acknowledged");
        assert_eq!(read.value, format!("value {number} of {}", ROUNDS - 1));
    }
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: waits for many refused writes"]
async fn hints_beyond_their_bound_are_refused_and_the_bound_outlives_a_restart() {
    let mut cluster =
        Cluster::start_with(4, "sloppy = true\n[hints]\nmax_bytes = \"2KiB\"\n").await;
    cluster.kill(2);
    cluster.kill(3);
    let (mut written, mut refused) = (Vec::new(), Vec::new());
    let client = cluster.client_of(0);
    for number in 0..TOO_MANY {
        match client.set(key(number), "v").await {
            Ok(_) => written.push(number),
            Err(error) => refused.push(error.to_string()),
        }
    }
    // Keys with one replica that is gone need no hint to be written; those with two do.
    assert!(!refused.is_empty() && !written.is_empty(), "{} refused", refused.len());
    for why in &refused {
        assert_says(why, &["hints.max_bytes", "outcome unknown"]);
    }
    assert_full(&cluster, 0).await;
    cluster.restart(0).await;
    assert_full(&cluster, 0).await;
    let told = coterie(&["hints", "--addr", &cluster.address(0)]).await;
    assert_says(&told.out, &["hint storage is almost full on", "node-0"]);

    cluster.start_nodes([2, 3]).await;
    cluster.wait_without_hints().await;
    for number in written {
        for node in 0..4 {
            let read = cluster.client_of(node).get(key(number)).await.unwrap();
            assert_eq!(read.expect("it was acknowledged").value, "v", "through node-{node}");
        }
    }
    cluster.assert_running();
}

/// A node's hints are within their bound, and close to it, by all that it says.
async fn assert_full(cluster: &Cluster, node: usize) {
    eventually(PATIENCE, async || {
        let counters = cluster.answer(node).await.counters.unwrap();
        let (bytes, most) = (counters.hint_bytes, counters.hint_bytes_max);
        assert!(most == 2 << 10 && bytes <= most, "{bytes} of {most} bytes of hints");
        assert!(bytes > most / 10 * 9, "{bytes} bytes of hints");
        let (_, page) = http_get(cluster.place(node).admin, "/metrics").await.unwrap();
        assert_says(&page, &["coterie_hints_max_bytes 2048"]);
        ensure!(page.contains(&format!("_held_bytes {bytes}")), "not {bytes} bytes: {page}");
        Ok(())
    })
    .await;
}
