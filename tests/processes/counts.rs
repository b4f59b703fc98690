//! The messages and hops that requests cost. Unlike times, these counts repeat.

use std::fmt::Write as _;

use coterie::client::Options;
use futures_util::StreamExt as _;
use futures_util::future::join_all;

use crate::cluster::{Cluster, NO_EARLY_HINTS};
use crate::process::coterie;

/// The sum of a series over all nodes.
async fn total(cluster: &Cluster, series: &str) -> f64 {
    let each = (0..cluster.size()).map(|node| cluster.metric(node, series));
    join_all(each).await.into_iter().map(Result::unwrap).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: counts the messages of an import"]
async fn an_import_goes_to_the_replicas_although_its_batches_are_small() {
    const RECORDS: u32 = 12_000;
    let mut cluster = Cluster::start(5).await;
    let (file, mut text) = (cluster.dir().join("records.tsv"), String::new());
    (0..RECORDS).for_each(|number| writeln!(text, "key-{number}\tvalue").unwrap());
    std::fs::write(&file, text).unwrap();
    let file = file.to_str().unwrap();
    coterie(&["import", file, "--in-flight", "256", "--addr", &cluster.address(0)]).await.exits(0);
    // Without routing it is 0.4. The first batches are sent before the ring is known.
    let share = total(&cluster, "coterie_writes_passed_total").await / f64::from(RECORDS);
    assert!(share < 0.15, "{share} of the records were forwarded");
    cluster.assert_running();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "soak: counts the messages of a load"]
async fn a_set_takes_six_messages_and_a_get_two() {
    const KEYS: u32 = 2_000;
    const MESSAGES: &str = "coterie_stream_messages_total{direction=\"in\"}";
    let mut cluster = Cluster::start_with(3, &format!("{NO_EARLY_HINTS}hedge = \"1s\"\n")).await;
    let client = cluster.client(Options::default());
    for (is_set, limit) in [(true, 6.3), (false, 2.2)] {
        // Background work only adds messages, so the lowest count is the truest.
        let mut least = f64::INFINITY;
        for _ in 0..10 {
            let before = total(&cluster, MESSAGES).await;
            // Concurrent requests end sooner, and so leave less time for background messages.
            let request = async |number| {
                let key = format!("key-{number}");
                if is_set {
                    client.set(key, "value").await.unwrap();
                } else {
                    client.get(key).await.unwrap();
                }
            };
            futures_util::stream::iter(0..KEYS).for_each_concurrent(50, request).await;
            least = least.min((total(&cluster, MESSAGES).await - before) / f64::from(KEYS));
            if least <= limit {
                break;
            }
        }
        assert!((1.0..=limit).contains(&least), "{least} messages, of at most {limit}");
    }
    cluster.assert_running();
}
