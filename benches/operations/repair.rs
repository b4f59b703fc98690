//! How soon a node is whole again: after a kill, a lost disk, a long absence.

use std::time::Instant;

use coterie::client::{Consistency, Options};

use crate::cluster::Cluster;
use crate::goals::Goals;
use crate::records::Records;
use crate::watch::{CPU_SECONDS, until};

/// The node to which it happens, of three.
const VICTIM: usize = 2;
const OTHERS: [usize; 2] = [0, 1];
const UNTHROTTLED: &str = "[anti_entropy]\nrebuild_bytes_per_second = \"16GiB\"\n";

pub async fn start_and_rebuild(goals: &mut Goals) {
    let small = Records { count: 1_000_000, value_bytes: 128 };
    let mut cluster = filled(small).await;
    cluster.kill(VICTIM);
    cluster.spawn(VICTIM);
    let took = until(&cluster, VICTIM, |status| status.ready).await;
    goals.at_most("time to ready after SIGKILL, s", took.as_secs_f64(), 3.0);
    let rate = rebuild(cluster, small).await;
    goals.at_least("rebuild, records/s per receiver core", rate, 100_000.0);

    let large = Records { count: 300_000, value_bytes: 1 << 10 };
    let rate = rebuild(filled(large).await, large).await * large.value_bytes as f64;
    goals.at_least("rebuild, MB/s per receiver core", rate / 1e6, 50.0);
}

pub async fn hints(goals: &mut Goals) {
    let records = Records { count: 100_000, value_bytes: 128 };
    println!("one of three nodes is down while {} keys are written ten times each", records.count);
    let mut cluster = Cluster::start(3).await;
    cluster.kill(VICTIM);
    let client = cluster.client(Options::default());
    for _ in 0..10 {
        records.write(&client).await;
    }
    let mut most = 0;
    for node in OTHERS {
        most = most.max(cluster.answer(node).await.counters.unwrap().hints_held);
    }
    assert!(most > 0, "no node stores a hint");
    goals.at_most("most hints on one node", most as f64, records.count.into());
    cluster.spawn(VICTIM);
    let took = cluster.wait_without_hints().await;
    goals.at_most("time from restart until all hints are replayed, s", took.as_secs_f64(), 30.0);
    assert_whole(cluster, records).await;
}

async fn filled(records: Records) -> Cluster {
    println!("three nodes with {} records of {} bytes", records.count, records.value_bytes);
    let mut cluster = Cluster::start_with(3, UNTHROTTLED).await;
    records.write(&cluster.client(Options::default())).await;
    cluster.wait_without_hints().await;
    cluster
}

/// Wipes a disk; how many records come back for each second of that node's processor time.
async fn rebuild(mut cluster: Cluster, records: Records) -> f64 {
    cluster.kill(VICTIM);
    std::fs::remove_dir_all(&cluster.place(VICTIM).data).unwrap();
    cluster.spawn(VICTIM);
    until(&cluster, VICTIM, |status| status.ready).await;
    let admitted = Instant::now();
    until(&cluster, VICTIM, |status| status.repair.as_ref().is_some_and(|it| it.rebuilding == 0))
        .await;
    println!("  a wiped node was rebuilt {:.1?} after it rejoined", admitted.elapsed());
    let seconds = cluster.metric(VICTIM, CPU_SECONDS).await.unwrap();
    assert_whole(cluster, records).await;
    f64::from(records.count) / seconds
}

/// The victim holds everything by itself: nobody is left whom it could ask.
async fn assert_whole(mut cluster: Cluster, records: Records) {
    cluster.kill_at_once(&OTHERS);
    let alone = Options { consistency: Consistency::One, ..Options::default() };
    records.assert_there(&cluster.client(alone), []).await;
}
