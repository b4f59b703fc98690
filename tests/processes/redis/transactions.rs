//! Commands, transactions and scripts on several keys of one slot.

use std::cell::Cell;
use std::net::SocketAddr;

use futures_util::future::join_all;

use super::client::Redis;
use super::{LONG, address, cluster_listener, start};
use crate::common::wait_until;

/// Long enough for a process that waits for a CPU.
const PATIENT: &str = "[timeouts]\nreplica = \"2s\"\nrequest = \"20s\"\n";
const NON_ATOMIC: &str = "[redis]\nallow_non_atomic = true\n";
const TRANSFER: &str = "EVAL \"redis.call('decr', KEYS[1]) redis.call('incr', KEYS[2])\" 2";

/// Waits until the connection's node serves transactions.
pub(super) async fn until_transactions(redis: &mut Redis) {
    let serves = async || redis.call("EVAL_RO 'return 1' 2 {probe}a {probe}b").await == "1";
    wait_until(LONG, "no transactions", serves).await;
}

async fn connect_to(address: SocketAddr) -> Redis {
    let mut redis = Redis::connect(address).await;
    until_transactions(&mut redis).await;
    redis
}

/// The keys `{t}0`, `{t}1` and so on, each followed by `suffix`.
fn tagged(count: usize, suffix: &str) -> String {
    (0..count).map(|number| format!("{{t}}{number}{suffix}")).collect::<Vec<_>>().join(" ")
}

/// Writers keep two counters at a sum of 0, and move elements and a value between pairs of keys.
/// Readers check the totals with commands, a transaction and a script.
async fn assert_changes_are_atomic(addresses: &[SocketAddr]) {
    const ROUNDS: usize = 25;
    let mut redis = Redis::connect(addresses[0]).await;
    redis.play("MSET {t}a 0 {t}b 0 {t}x v => OK\nRPUSH {t}l 1 2 3 4 => 4").await;
    let writers = Cell::new(addresses.len());
    let write = async |address: &SocketAddr| {
        let mut redis = Redis::connect(*address).await;
        for round in 1..=ROUNDS {
            redis.play(&format!("MSET {{t}}a {round} {{t}}b -{round} => OK")).await;
            redis.play(&format!("{TRANSFER} {{t}}b {{t}}a => nil")).await;
            redis.play("MULTI => OK\nINCR {t}a => QUEUED\nDECR {t}b => QUEUED").await;
            assert_eq!(sum(&redis.call("EXEC").await), 0);
            for (command, from, to) in [
                ("RENAME", "x", "y"),
                ("RPOPLPUSH", "l", "m"),
                ("RENAMENX", "y", "x"),
                ("RPOPLPUSH", "m", "l"),
            ] {
                let reply = redis.call(&format!("{command} {{t}}{from} {{t}}{to}")).await;
                assert!(!reply.starts_with('-') || reply == "-ERR no such key", "{reply}");
            }
        }
        writers.set(writers.get() - 1);
    };
    let read = async |address: &SocketAddr| {
        let mut redis = Redis::connect(*address).await;
        let lengths = "return redis.call('llen', KEYS[1]) + redis.call('llen', KEYS[2])";
        while writers.get() > 0 {
            assert_eq!(sum(&redis.call("MGET {t}a {t}b").await), 0);
            redis.play("EXISTS {t}x {t}y => 1").await;
            let keys = redis.call("KEYS {t}[xy]").await;
            assert!(keys == "[{t}x]" || keys == "[{t}y]", "{keys}");
            redis.play(&format!("EVAL_RO \"{lengths}\" 2 {{t}}l {{t}}m => 4")).await;
            redis.play("MULTI => OK\nGET {t}b => QUEUED\nGET {t}a => QUEUED").await;
            assert_eq!(sum(&redis.call("EXEC").await), 0);
        }
    };
    tokio::join!(join_all(addresses.iter().map(write)), join_all(addresses.iter().map(read)));
}

fn sum(reply: &str) -> i64 {
    let number = |text: &str| text.parse::<i64>().unwrap_or_else(|_| panic!("{reply}"));
    reply.trim_matches(['[', ']']).split(' ').map(number).sum()
}

#[tokio::test]
async fn readers_on_any_node_never_see_half_of_a_change() {
    let cluster = start(3, PATIENT).await;
    let addresses = [0, 1, 2].map(|node| address(cluster.place(node)));
    join_all(addresses.map(connect_to)).await;
    assert_changes_are_atomic(&addresses).await;
}

#[tokio::test]
#[ignore = "long soak: a variation, on the cluster port"]
async fn readers_on_the_cluster_port_never_see_half_of_a_change() {
    let (cluster, mut masters) = cluster_listener::start(3).await;
    let owner = cluster_listener::owner(&mut masters, "EXISTS {t}a").await;
    let serves = async || masters[owner].call("MSETNX {t}probe 1").await == "1";
    wait_until(LONG, "no transactions", serves).await;
    assert_changes_are_atomic(&[cluster_listener::address(&cluster, owner); 2]).await;
    masters[owner].play("SMOVE {t}a other m => -CROSSSLOT\nRENAME {t}a other => -CROSSSLOT").await;
    masters[(owner + 1) % 3].play("RENAME {t}a {t}b => -MOVED").await;
}

#[tokio::test]
async fn commands_on_one_slot_keep_their_place_in_a_pipeline() {
    let cluster = start(1, "[limits]\nvalue_bytes = 1000\n").await;
    let mut redis = connect_to(address(cluster.place(0))).await;
    let steps = "SELECT 3 => OK
        SET {t}a 1 EX 1000 => OK
        MSETNX {t}a 2 {t}b 2 => 0
        RENAME {t}a {t}b => OK
        INCR {t}b => 2
        MGET {t}a {t}b {t}b => [nil 2 2]
        EXPIRE {t}b 5 NX => 0
        MULTI => OK
        SADD {t}s m => QUEUED
        SMOVE {t}s {t}b m => QUEUED
        SMOVE {t}s {t}a m => QUEUED
        RENAME {t}a {t}s => QUEUED
        PING => QUEUED
        EVAL 'return 7' 0 => QUEUED
        TOUCH {t}a {t}b {t}s => QUEUED
        EXEC => [1 -WRONGTYPE Operation against a key holding the wrong kind of value 1 OK PONG 7 2]
        MULTI => OK
        DEL {t}b {t}s => QUEUED
        SETRANGE {t}a 5000 v => QUEUED
        EXEC => -REFUSED the value would have
        EVAL \"redis.call('del', KEYS[1]) redis.call('get', '{t}c')\" 2 {t}b {t}s => -REFUSED a script can access only
        SELECT 0 => OK
        EXISTS {t}b {t}s => 0
        SELECT 3 => OK
        UNLINK {t}a {t}b {t}s {t}s => 2
        WAIT 0 0 => 0";
    redis.play(steps).await;
}

#[tokio::test]
async fn a_change_to_any_watched_key_aborts_the_transaction() {
    let cluster = start(3, PATIENT).await;
    let mut redis = connect_to(address(cluster.place(0))).await;
    let mut other = connect_to(address(cluster.place(1))).await;
    for (change, result) in [
        ("SET {t}unwatched 1 => OK", "[1]"),
        ("MGET {t}a {t}b {t}c => [nil nil nil]", "[2]"),
        ("SET {t}a 1 => OK", "nil"),
        ("SET {t}b 1 => OK\nDEL {t}b => 1", "nil"),
        ("MSET {t}c 1 {t}unwatched 2 => OK", "nil"),
        ("MSETNX {t}a 2 {t}b 2 => 0", "[3]"),
        ("RENAME {t}c {t}unwatched => OK", "nil"),
    ] {
        redis.play("WATCH {t}a {t}b => OK\nWATCH {t}c {t}a => OK").await;
        other.play(change).await;
        redis.play("MULTI => OK\nINCR {t}count => QUEUED").await;
        assert_eq!(redis.call("EXEC").await, result, "after {change}");
    }
    // Watching a key again keeps its first version.
    redis.play("WATCH {t}a {t}b => OK").await;
    other.play("SET {t}b 1 => OK").await;
    redis.play("WATCH {t}b => OK\nMULTI => OK\nEXEC => nil").await;
    redis
        .play(
            "WATCH {t}a {t}b => OK\nMULTI => OK\nINCR elsewhere => -CROSSSLOT\nEXEC => -EXECABORT",
        )
        .await;
}

#[tokio::test]
async fn beyond_one_slot_or_the_limits_only_commands_that_may_be_split_run() {
    let cluster = start(1, "").await;
    let mut redis = connect_to(address(cluster.place(0))).await;
    for command in [
        "MSET a 1 b 1",
        "MSETNX a 1 b 1",
        "RENAME a b",
        "RENAMENX a b",
        "RPOPLPUSH a b",
        "SMOVE a b m",
        "LMOVE a b LEFT LEFT",
        "EVAL 'return 1' 2 a b",
    ] {
        let reply = redis.call(command).await;
        assert!(
            reply.starts_with("-CROSSSLOT") && reply.contains("hash tag"),
            "{command}: {reply}"
        );
    }
    redis.play(&format!("MSET {} => OK", tagged(256, " v"))).await;
    for command in [
        format!("MSET {}", tagged(257, " w")),
        format!("MSETNX {}", tagged(257, " w")),
        format!("EVAL 'return 1' 257 {}", tagged(257, "")),
    ] {
        let reply = redis.call(&command).await;
        assert!(reply.starts_with("-REFUSED") && reply.contains("256"), "{reply}");
    }
    redis.play(&format!("GET {{t}}0 => v\nDEL {} => 256", tagged(257, ""))).await;

    let value = "v".repeat(1 << 20);
    let keys = tagged(5, "");
    for key in keys.split(' ') {
        assert_eq!(redis.set(key, &value).await, "OK");
    }
    assert!(redis.call(&format!("MGET {keys}")).await == format!("[{}]", [&*value; 5].join(" ")));
    let repeated = redis.call(&format!("MGET {}", "{t}0 {t}1 ".repeat(5))).await;
    assert!(repeated == format!("[{}]", [&*value; 10].join(" ")), "{repeated:.200}");
    let reply = redis.call(&format!("EVAL \"redis.call('del', KEYS[1])\" 5 {keys}")).await;
    assert!(reply.starts_with("-REFUSED") && reply.contains("nothing was changed"), "{reply}");
    redis.play(&format!("MSET {} => -REFUSED", tagged(5, " w"))).await;
    redis.play(&format!("EXISTS {keys} => 5\nDEL {keys} => 5\nDBSIZE => 0")).await;
}

#[tokio::test]
async fn with_allow_non_atomic_a_transaction_above_the_limits_runs_key_by_key() {
    let cluster = start(1, NON_ATOMIC).await;
    let mut redis = connect_to(address(cluster.place(0))).await;
    redis.play(&format!("MSET {} => OK\nDBSIZE => 300", tagged(300, " v"))).await;
    redis.play("MULTI => OK").await;
    for key in tagged(5, "").split(' ') {
        redis.play(&format!("SETRANGE {key} 999999 v => QUEUED")).await;
    }
    redis.play(&format!("EXEC => [{}]", ["1000000"; 5].join(" "))).await;
    redis.play(&format!("MSET {} => OK\nMGET {{t}}0 {{t}}4 => [w w]", tagged(5, " w"))).await;
    redis.play("MSETNX a 1 b 1 => -CROSSSLOT\nEXISTS a b => 0").await;
}
