//! MGET, EXISTS and TOUCH over several slots show one instant, or fail.

use std::cell::Cell;

use futures_util::future::join_all;

use super::client::Redis;
use super::{LONG, connect, start};
use crate::cluster::{Cluster, http_get};
use crate::common::wait_until;

/// The readers go on until the writer has made so many turns.
const TURNS: u64 = 25;

/// On a busy machine, a process can wait longer than the default timeouts for a CPU.
async fn start_patient(nodes: u16) -> Cluster {
    start(nodes, "[timeouts]\nreplica = \"2s\"\nrequest = \"20s\"\n").await
}

/// `first`, so many absent keys, and `last`.
fn spread(first: &str, between: usize, last: &str) -> String {
    let between: Vec<_> = (0..between).map(|at| format!("absent{at}")).collect();
    format!("{first} {} {last}", between.join(" "))
}

/// Runs `write` with rising numbers, while two other nodes answer `command`. `check` gets each reply.
async fn race(
    cluster: &Cluster,
    write: impl AsyncFn(&mut Redis, u64),
    command: &str,
    check: impl Fn(&str),
) {
    let (turn, readers) = (&Cell::new(0), &Cell::new(2));
    let keep_writing = async {
        let mut redis = connect(cluster, 0).await;
        while readers.get() > 0 {
            write(&mut redis, turn.get() + 1).await;
            turn.set(turn.get() + 1);
        }
    };
    let keep_reading = async |node| {
        let (mut redis, mut reads) = (connect(cluster, node).await, 0);
        while turn.get() < TURNS || reads < 3 {
            let reply = redis.call(command).await;
            assert!(!reply.starts_with('-'), "{reply}");
            check(&reply);
            reads += 1;
        }
        readers.set(readers.get() - 1);
    };
    tokio::join!(keep_writing, keep_reading(1), keep_reading(2));
}

/// The first value is set before the last one, to the same number.
fn check_pair(reply: &str) {
    let values: Vec<&str> = reply.trim_matches(['[', ']']).split(' ').collect();
    let number = |value: &str| value.trim_end_matches('.').parse::<u64>().unwrap_or(0);
    let (first, last) = (number(values[0]), number(values[values.len() - 1]));
    assert!(first == last || first == last + 1, "{first} and {last} never existed together");
}

#[tokio::test]
async fn an_mget_beside_writers_shows_one_instant() {
    let cluster = start_patient(3).await;
    // The keys are held, are too many to hold at first, or have values that get no ordinary place.
    for (name, between, padding) in [("a", 18, 0), ("b", 1100, 0), ("c", 18, 40_000)] {
        let keys = [format!("{name}-first"), format!("{name}-last")];
        let write = async |redis: &mut Redis, turn: u64| {
            for key in &keys {
                assert_eq!(redis.set(key, &format!("{turn}{}", ".".repeat(padding))).await, "OK");
            }
        };
        let command = format!("MGET {}", spread(&keys[0], between, &keys[1]));
        race(&cluster, write, &command, check_pair).await;
    }

    let write = async |redis: &mut Redis, turn: u64| {
        redis.play(&format!("MSET {{t}}first {turn} {{t}}last {turn} => OK")).await;
    };
    race(&cluster, write, &format!("MGET {}", spread("{t}first", 18, "{t}last")), check_pair).await;
}

#[tokio::test]
async fn exists_counts_the_keys_of_one_instant() {
    let cluster = start_patient(3).await;
    connect(&cluster, 0).await.play("SET first 1 => OK").await;
    let write = async |redis: &mut Redis, _: u64| {
        for step in ["SET last 1 => OK", "DEL first => 1", "SET first 1 => OK", "DEL last => 1"] {
            redis.play(step).await;
        }
    };
    let command = format!("EXISTS {}", spread("first", 300, "last"));
    race(&cluster, write, &command, |count| assert_ne!(count, "0")).await;
}

#[tokio::test]
async fn reads_of_several_slots_keep_their_positions_in_a_pipeline() {
    for settings in ["", "[redis]\nordered_pipelines = false\nconcurrent_pipelines = true\n"] {
        let cluster = start(1, settings).await;
        let steps = "SET a 1 => OK
            MGET a b a => [1 nil 1]
            MGET b a => [nil 1]
            EXISTS a b a => 2
            SADD b x => 1
            MGET a b => [1 nil]
            PING => PONG
            TOUCH a b c a => 3
            SET a 2 => OK
            DEL b => 1
            MGET b a c => [nil 2 nil]
            MULTI => OK
            MGET a b => -CROSSSLOT
            DISCARD => OK";
        connect(&cluster, 0).await.play(steps).await;
    }
}

/// Keys in two slots with constant transactions can be neither held nor read in one request.
#[tokio::test]
async fn an_mget_that_finds_no_instant_fails_and_names_the_ways_out() {
    let cluster = start(1, "").await;
    let has_failed = &Cell::new(false);
    let write = async |tag: &str| {
        let mut redis = connect(&cluster, 0).await;
        while !has_failed.get() {
            redis.call(&format!("MSET {{{tag}}}a 1 {{{tag}}}b 1")).await;
        }
    };
    let read = async {
        let mut redis = connect(&cluster, 0).await;
        let is_refused = async || {
            let reply = redis.call("MGET {s}a {t}a").await;
            ["-UNAVAILABLE", "try again", "hash tag", "redis.allow_non_atomic"]
                .iter()
                .all(|part| reply.contains(part))
        };
        wait_until(LONG, "every MGET succeeds", is_refused).await;
        has_failed.set(true);
    };
    tokio::join!(join_all(["s", "s", "s", "t", "t", "t"].map(write)), read);
    let (_, metrics) = http_get(cluster.place(0).admin, "/metrics").await.unwrap();
    assert!(metrics.contains("coterie_redis_refusals_total{reason=\"non_atomic\"} 1\n"));
}
