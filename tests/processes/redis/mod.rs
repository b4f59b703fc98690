//! The Redis port, as its clients see it.

mod client;
mod cluster_listener;
mod cluster_mode;
mod connections;
mod error_codes;
mod faults;
#[cfg(target_os = "linux")]
mod memory;
mod multi_reads;
mod order;
mod pipelines;
mod pubsub;
mod redisson;
mod refusals;
mod security;
mod top;
mod transactions;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

use coterie_cli::harness::cluster::Place;

use self::client::{CLOSED, Redis};
use crate::cluster::{Cluster, http_get, until_logged};
use crate::common::wait_until;
use crate::turn;

const LONG: Duration = Duration::from_secs(60);

fn address(place: &Place) -> SocketAddr {
    SocketAddr::new(place.client.ip(), place.client.port() + 3)
}

fn open_port(place: &mut Place) {
    place.environment.push(("COTERIE__LISTEN__REDIS", address(place).to_string().into()));
}

async fn start(nodes: u16, more: &str) -> Cluster {
    let mut cluster = Cluster::plan(Some(turn::shared().await), nodes);
    cluster.tell_all(more);
    (0..cluster.size()).for_each(|node| open_port(cluster.place_mut(node)));
    cluster.run().await
}

/// A connection to a node, once that serves registers.
async fn connect(cluster: &Cluster, node: usize) -> Redis {
    let mut redis = Redis::connect(address(cluster.place(node))).await;
    wait_until(LONG, "no registers", async || redis.call("EXISTS probe").await == "0").await;
    redis
}

/// The keys of a whole SCAN, whose calls go to the nodes in turn.
async fn scan_all(nodes: &mut [Redis], options: &str) -> Vec<String> {
    let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
    for turn in 0.. {
        let reply = nodes[turn % nodes.len()].call(&format!("SCAN {cursor} {options}")).await;
        let mut words =
            reply.split([' ', '[', ']']).filter(|word| !word.is_empty()).map(str::to_owned);
        cursor = words.next().unwrap();
        found.extend(words);
        if cursor == "0" {
            break;
        }
    }
    found
}

#[tokio::test]
async fn a_pipeline_that_is_wider_than_the_in_flight_limit_is_not_refused() {
    let cluster = start(1, "[limits]\nin_flight = 128\n").await;
    let sets: Vec<String> = (0..700).map(|key| format!("SET {key} v => OK")).collect();
    connect(&cluster, 0).await.play(&sets.join("\n")).await;
}

/// A GET that is alone in its round does not run as a program.
#[tokio::test]
async fn a_single_get_tells_an_empty_value_from_none_and_from_another_type() {
    let cluster = start(1, "").await;
    let mut redis = connect(&cluster, 0).await;
    for step in [
        "GET k => nil",
        "SET k '' => OK",
        "GET k => ",
        "DEL k => 1",
        "GET k => nil",
        "SADD k a => 1",
        "GET k => -WRONGTYPE Operation against a key",
        "MULTI => OK\nGET k => QUEUED",
        "EXEC => [-WRONGTYPE Operation against a key holding the wrong kind of value]",
        "SET k v PX 1 => OK",
    ] {
        redis.play(step).await;
    }
    wait_until(LONG, "it did not expire", async || redis.call("GET k").await == "nil").await;
    redis.play("GET a => nil\nEVAL 'return 7' 0 => 7\nSET b 1 => OK\nINCR c => 1").await;
}

#[tokio::test]
async fn any_node_serves_any_key_and_refuses_what_cannot_be_atomic() {
    let cluster = start(3, "").await;
    let (mut first, mut second) = (connect(&cluster, 0).await, connect(&cluster, 1).await);
    first
        .play(
            "SET a 1 EX 100 => OK
             HSET h f v => 1
             MGET a h nothing a => [1 nil nil 1]
             MSET a 2 b 2 => -CROSSSLOT MSET over several keys cannot be atomic
             MULTI => OK
             INCR a => QUEUED
             INCR b => -CROSSSLOT a transaction over several keys
             EXEC => -EXECABORT Transaction discarded because of: a transaction over several keys
             MULTI => OK
             INCR a => QUEUED
             PING => QUEUED
             EVAL 'return 7' 0 => QUEUED
             EXPIRE a 100 NX => QUEUED
             EXEC => [2 PONG 7 0]
             MULTI => OK
             INCR a => QUEUED
             GET => -ERR wrong number of arguments for 'get' command
             EXEC => -EXECABORT Transaction discarded because of previous errors
             WATCH a b => -CROSSSLOT WATCH over several keys
             MULTI => OK
             INCR a => QUEUED
             EXEC => -EXECABORT Transaction discarded because of: an earlier WATCH
             MULTI => OK
             EXEC => []
             WATCH a b => -CROSSSLOT WATCH over several keys
             MULTI => OK
             EXISTS unrelated => QUEUED
             EXEC => [0]
             WATCH a => OK
             WATCH b => -CROSSSLOT WATCH over several keys
             WATCH a => OK
             MULTI => OK
             EXEC => -EXECABORT Transaction discarded because of: an earlier WATCH
             MULTI => OK
             EXEC now => -EXECABORT Transaction discarded because of: wrong number
             EVAL 'return 1' 2 a b => -CROSSSLOT EVAL over several keys
             XADD s * f v => -REFUSED unknown command 'XADD'
             RENAME h g => -CROSSSLOT RENAME over several keys cannot be atomic
             RENAME h h => OK
             RENAME h {h}g => OK
             RENAME h {h}g => -ERR no such key
             SELECT 1 => OK
             SET a other => OK
             SELECT 16 => -ERR DB index is out of range
             SELECT 0 => OK
             WATCH absent => OK",
        )
        .await;
    second
        .play(
            "HGETALL {h}g => [f v]
             EXISTS a b {h}g h a => 3
             SET absent 1 => OK
             DEL absent {h}g nothing => 2
             EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0 => -NOSCRIPT
             EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 2 => -ERR Number of keys
             SCRIPT LOAD 'return 1' => e0e1f9fabfc9d4800c877a703b823ac0578ff8db
             EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0 => 1",
        )
        .await;
    first.play("MULTI => OK\nSET absent 2 => QUEUED\nEXEC => nil").await;
    assert!(first.call("MSET a 1 b 2").await.contains("redis.allow_non_atomic"));
    assert!(first.call("HELLO 3").await.contains("proto 3"));

    let register = cluster.client_of(2).registers().get("a").await.unwrap().unwrap();
    assert_eq!(register.value, "2");
    let (_, metrics) = http_get(cluster.place(0).admin, "/metrics").await.unwrap();
    assert!(metrics.contains("coterie_redis_commands_total{method=\"hset\",result=\"ok\"} 1\n"));
    assert!(
        metrics
            .contains("coterie_redis_commands_total{method=\"mset\",result=\"client_error\"} 2\n")
    );
}

#[tokio::test]
async fn a_failed_watch_guards_the_next_transaction_that_writes() {
    let cluster = start(1, "").await;
    let mut redis = connect(&cluster, 0).await;
    redis
        .play(
            "WATCH a b => -CROSSSLOT WATCH over several keys
             MULTI => OK
             INCR derived => QUEUED
             EXEC => -EXECABORT Transaction discarded because of: an earlier WATCH
             WATCH a b => -CROSSSLOT WATCH over several keys
             WATCH a => OK
             MULTI => OK
             INCR a => QUEUED
             EXEC => -EXECABORT Transaction discarded because of: an earlier WATCH",
        )
        .await;
}

#[tokio::test]
async fn every_key_is_listed_once_if_all_partitions_have_several_pages() {
    let cluster = start(1, "partitions = 12\n").await;
    let (mut redis, value) = (connect(&cluster, 0).await, "v".repeat(400));
    let names: Vec<u32> = (0..12_000).collect();
    for chunk in names.chunks(500) {
        let sets: Vec<_> = chunk.iter().map(|name| format!("SET {name} {value} => OK")).collect();
        redis.play(&sets.join("\n")).await;
    }
    let found = scan_all(std::slice::from_mut(&mut redis), "").await;
    let mut found: Vec<u32> = found.iter().map(|name| name.parse().unwrap()).collect();
    found.sort_unstable();
    assert!(found == names, "{} keys", found.len());
    redis.play("DBSIZE => 12000").await;
}

#[tokio::test]
async fn scans_and_flushes_keep_their_place_and_a_cursor_works_on_any_node() {
    let cluster = start(3, "[redis]\nallow_non_atomic = true\n").await;
    let mut nodes = [connect(&cluster, 0).await, connect(&cluster, 2).await];
    // One partition has more keys than one SCAN returns.
    let names: BTreeSet<String> = (0..10_100)
        .map(|n| format!("k{{tag}}{n}"))
        .chain((0..50).map(|n| format!("k{n}")))
        .collect();
    let mut mset = format!("*{}\r\n$4\r\nMSET", 2 * names.len() + 1);
    names.iter().for_each(|name| write!(mset, "\r\n${}\r\n{name}\r\n$1\r\nv", name.len()).unwrap());
    assert_eq!(nodes[0].call(&mset).await, "OK");
    let mut found = scan_all(&mut nodes, "MATCH k* COUNT 20").await;
    found.sort();
    assert!(found.iter().eq(&names), "{} of {} keys", found.len(), names.len());
    assert_eq!(scan_all(&mut nodes, "MATCH k{tag}* COUNT 20").await.len(), 10_100);
    // An older node, which reads every partition, can return a cursor beyond the tag's.
    assert_eq!(nodes[0].call(&format!("SCAN {} MATCH k{{tag}}*", 4095_u64 << 32)).await, "[0 []]");
    nodes[1].call(&format!("HSET big f {}", "v".repeat(2000))).await;
    nodes[1]
        .play(
            "KEYS b* => [big]
             SELECT 2 => OK
             SET one 1 => OK
             DBSIZE => 1
             MULTI => OK
             INCR one => QUEUED
             INCR two => QUEUED
             EXEC => [2 1]
             MULTI => OK
             RENAME two three => QUEUED
             KEYS t* => QUEUED
             EXEC => [OK [three]]
             WATCH one => OK
             MULTI => OK
             INCR two => -CROSSSLOT after WATCH
             EXEC => -EXECABORT Transaction discarded because of: after WATCH
             FLUSHDB => OK
             INCR one => 1
             KEYS * => [one]
             SELECT 0 => OK
             DBSIZE => 10151",
        )
        .await;
}

#[tokio::test]
async fn flushes_and_listings_leave_out_register_groups_unless_a_pattern_names_one() {
    let cluster = start(1, "").await;
    let mut redis = connect(&cluster, 0).await;
    let stock = cluster.client_of(0).registers().group("stock");
    stock.set("left", "7").await.unwrap();
    redis
        .play(
            "SET page cached => OK
             KEYS * => [page]
             KEYS stock* => []
             DBSIZE => 1
             KEYS stock{stock}* => [stock{stock}left]",
        )
        .await;
    assert_eq!(scan_all(std::slice::from_mut(&mut redis), "").await, ["page"]);
    assert!(redis.call("INFO keyspace").await.contains("db0:keys=1,"));
    redis
        .play(
            "FLUSHDB => OK
             EXISTS page => 0
             SELECT 1 => OK
             SET stock{stock}left 1 => OK
             DBSIZE => 1
             FLUSHALL => OK
             EXISTS stock{stock}left => 0
             SELECT 0 => OK
             GET stock{stock}left => 7",
        )
        .await;
    assert_eq!(stock.get("left").await.unwrap().unwrap().value, "7");
}

#[tokio::test]
async fn bad_requests_and_clients_that_do_not_read_harm_nobody() {
    let cluster = start(1, "").await;
    let (mut redis, mut deaf) = (connect(&cluster, 0).await, connect(&cluster, 0).await);
    let value = "v".repeat(1 << 20);
    assert_eq!(redis.set("big", &value).await, "OK");
    deaf.send("GET big\r\n".repeat(2000)).await;
    assert!(redis.set("big", &value.repeat(2)).await.contains("limits.value_bytes"));
    assert!(redis.set("big", &value.repeat(20)).await.starts_with("-REFUSED a request is limited"));
    assert!(redis.set(&"k".repeat(4096), "v").await.starts_with("-REFUSED a key is limited"));

    let script = redis.call(&format!("SCRIPT LOAD --{}", "x".repeat(60_000))).await;
    let expands = format!("EVALSHA {script} 1 big => QUEUED\n").repeat(1000);
    redis.play(&format!("MULTI => OK\n{expands}EXEC => -EXECABORT Transaction discarded because of: a transaction is")).await;

    let mut browser = connect(&cluster, 0).await;
    assert!(
        browser
            .call("POST / HTTP/1.1\r\nHost: x\r\n\r\nDEL big")
            .await
            .starts_with("-ERR Protocol error")
    );
    assert_eq!(browser.reply().await, CLOSED);
    redis
        .play(
            "STRLEN big => 1048576\nEVAL 'while true do end' 1 big => -REFUSED the script was stopped",
        )
        .await;

    // A client may write a long pipeline before it reads.
    redis.send("INCR n\r\n".repeat(20_000)).await;
    for expected in 1..=20_000 {
        assert_eq!(redis.reply().await, expected.to_string());
    }
    let is_closed = async || redis.call("INFO clients").await.contains("connected_clients:1\r\n");
    wait_until(LONG, "the client that does not read is still connected", is_closed).await;
    until_logged(cluster.place(0), &["does not read its replies"]).await;
}
