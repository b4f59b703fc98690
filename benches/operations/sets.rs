//! The rate of Sets with and without a TTL, compared with another build.

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie::client::{Client, Options, WriteOptions};
use futures_util::future::join_all;

use crate::cluster::Cluster;
use crate::goals::Goals;
use crate::records::{Records, key};
use crate::watch::{CPU_SECONDS, total};

const RECORDS: Records = Records { count: 100_000, value_bytes: 128 };
const IN_FLIGHT: usize = 50;
/// The builds take turns in this order, twice, so that noise and growing tables affect both.
const ORDER: [usize; 8] = [0, 1, 1, 0, 1, 0, 0, 1];
const TURN: Duration = Duration::from_secs(4);

pub async fn compare(builds: [&Path; 2], goals: &mut Goals) {
    println!("overwrites of {} keys on three nodes, {IN_FLIGHT} at a time", RECORDS.count);
    let mut clusters = Vec::new();
    for program in builds {
        let mut cluster = Cluster::plan(None, 3);
        (0..3).for_each(|node| program.clone_into(&mut cluster.place_mut(node).program));
        let cluster = cluster.run().await;
        RECORDS.write(&cluster.client(Options::default())).await;
        clusters.push(cluster);
    }
    for (ttl, goal) in [(None, 0.95), (Some(Duration::from_secs(3_600)), 0.85)] {
        let (mut sets, before) = (
            [0.0; 2],
            [total(&clusters[0], CPU_SECONDS).await, total(&clusters[1], CPU_SECONDS).await],
        );
        for build in ORDER.repeat(2) {
            sets[build] += turn(&clusters[build].client(Options::default()), ttl).await;
        }
        let name = if ttl.is_some() { "with a TTL" } else { "without a TTL" };
        let mut micros = [0.0; 2];
        for build in 0..2 {
            micros[build] =
                (total(&clusters[build], CPU_SECONDS).await - before[build]) * 1e6 / sets[build];
        }
        let [own, other] = sets.map(|sets| sets / TURN.as_secs_f64() / ORDER.len() as f64);
        goals.at_least(&format!("{name}: {own:.0}/s, baseline {other:.0}/s"), own / other, goal);
        println!("    CPU time per Set: {:.0} µs, baseline {:.0} µs", micros[0], micros[1]);
    }
}

/// Returns the number of Sets.
async fn turn(client: &Client, ttl: Option<Duration>) -> f64 {
    let (began, options) = (Instant::now(), &WriteOptions { ttl, ..WriteOptions::default() });
    let value: &Bytes = &RECORDS.value(0);
    let writer = async |_| {
        let mut sets = 0.0;
        while began.elapsed() < TURN {
            let key = key(rand::random_range(0..RECORDS.count));
            client.set_with(key, value.clone(), options).await.expect("a Set has failed");
            sets += 1.0;
        }
        sets
    };
    join_all((0..IN_FLIGHT).map(writer)).await.iter().sum()
}
