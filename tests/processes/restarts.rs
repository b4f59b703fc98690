//! A restarted node recovers its Merkle trees from the change log, without reading its records.

use anyhow::ensure;
use coterie::client::{Consistency, Options, SetEntry};

use crate::cluster::Cluster;
use crate::common::{PATIENCE, eventually};
use crate::process::{Signal, coterie};
use crate::turn;

/// Reading the data at this rate would take four times as long as the test waits.
const SLOW_RESCANS: &str = "[anti_entropy]\nbytes_per_second = \"64KiB\"\n";
const VALUE_BYTES: usize = 64 << 10;
const VALUES: usize = 256;
const LANES_OF_BOTH_SPACES: f64 = 128.0;

/// Overwrites some keys, and adds others to both key spaces, on both nodes.
async fn write(cluster: &Cluster, round: usize) {
    let client = cluster.client(Options { consistency: Consistency::All, ..Options::default() });
    let entries = (0..200).map(|at| SetEntry::set(format!("k{}", at + 100 * round), "value"));
    assert!(client.set_many(entries).await.iter().all(Result::is_ok));
    for at in 0..20 {
        client.registers().increment(format!("r{}", at + 10 * round), 1).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trees_survive_kills_and_changes_of_the_number_of_workers() {
    // The interval also sets how soon a checkpoint follows a write.
    let settings = |interval| format!("partitions = 64\n{SLOW_RESCANS}interval = \"{interval}\"\n");
    let mut cluster = Cluster::plan(Some(turn::shared().await), 2);
    cluster.tell_all(&settings("1s"));
    let mut cluster = cluster.run().await;
    let address = cluster.address(0);
    let healthy = ["status", "--exit-when-healthy", "--timeout", "60s", "--addr", &address];
    coterie(&healthy).await.exits(0);
    write(&cluster, 0).await;
    let client = cluster.client(Options { consistency: Consistency::All, ..Options::default() });
    for at in 0..VALUES {
        client.set(format!("large{at}"), vec![7; VALUE_BYTES]).await.unwrap();
    }

    let rounds = [
        (Signal::KILL, 1, "24h"),
        (Signal::KILL, 4, "24h"),
        (Signal::TERM, 4, "1s"),
        (Signal::KILL, 2, "24h"),
        (Signal::KILL, 1, "1s"),
    ];
    for (round, (signal, threads, interval)) in (1..).zip(rounds) {
        write(&cluster, round).await;
        let mut process = cluster.take(1);
        process.signal(signal).unwrap();
        process.end_within(PATIENCE).await.expect("the node does not stop");
        let place = cluster.place_mut(1);
        place.threads = threads;
        place.more = settings(interval);
        cluster.start_nodes([1]).await;
        coterie(&healthy).await.exits(0);
        // Node 0 has never restarted, so a whole pass of equal comparisons proves the trees right.
        let count = async |result: &str| {
            cluster.metric(0, &format!("coterie_syncs_total{{result=\"{result}\"}}")).await
        };
        let mut before = None;
        eventually(PATIENCE, async || {
            ensure!(cluster.metric(1, "coterie_trees_unknown").await? == 0.0, "trees are unknown");
            let now = (count("equal").await?, count("mended").await?);
            let (equal, _) =
                *before.insert(before.filter(|it: &(f64, f64)| now.1 <= it.1).unwrap_or(now));
            ensure!(now.0 >= equal + 2.0 * LANES_OF_BOTH_SPACES, "round {round}: the trees differ");
            Ok(())
        })
        .await;
    }
}
