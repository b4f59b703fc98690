//! Refusals that no client mistakes for a result.

use super::{LONG, connect, start};
use crate::cluster::{http_get, until_logged};
use crate::common::{unwrapped, wait_until};
use crate::process::coterie;

#[tokio::test]
async fn refusals_are_counted_and_a_refused_exec_does_not_look_like_a_conflict() {
    let cluster = start(1, "").await;
    let mut redis = connect(&cluster, 0).await;
    redis.play("XLEN s => -REFUSED unknown command\nCONFIG GET x => -ERR unknown command").await;
    redis.play("EVAL \"redis.pcall('xlen', 's')\" 1 s => -REFUSED unknown command").await;
    let (_, metrics) = http_get(cluster.place(0).admin, "/metrics").await.unwrap();
    assert!(metrics.contains("coterie_redis_unsupported_commands_total{command=\"xlen\"} 2\n"));
    // Libraries probe with commands such as CONFIG, so only JSON lists those.
    let status = ["status", "--addr", &cluster.address(0), "-o", "json"];
    let is_listed = async || coterie(&status).await.out.contains("does not support CONFIG");
    wait_until(LONG, "JSON lacks the probe", is_listed).await;
    let text = coterie(&status[..3]).await.out;
    assert!(text.contains("does not support XLEN") && !text.contains("CONFIG"), "{text}");

    // Like phpredis, this client waits for each reply.
    for step in ["MULTI => OK", "SET k v => QUEUED", "SETRANGE k 2000000 v => QUEUED"] {
        redis.play(step).await;
    }
    assert_eq!(redis.call("EXEC").await.matches("-REFUSED").count(), 2);
    redis.play("EXISTS k => 0").await;
}

#[tokio::test]
async fn the_operator_sees_each_refusal_once_in_the_log_the_metrics_and_status() {
    let cluster = start(3, "[limits]\nvalue_bytes = 1000\n").await;
    let (mut redis, half) = (connect(&cluster, 1).await, "x".repeat(600));
    let steps = format!(
        r#"CLIENT SETNAME filter => OK
        CLIENT SETINFO LIB-NAME "lib\x1b[2J" => OK
        MULTI => OK
        SET secret1 v => QUEUED
        SET secret2 v => -CROSSSLOT
        EXEC => -EXECABORT
        RPUSH secret {half} => 1
        RPUSH secret {half} => -REFUSED
        MULTI => OK
        RPUSH secret {half} => QUEUED
        EXEC => -REFUSED
        EVAL "redis.pcall('get', 'secret2')" 1 secret => -REFUSED
        EVAL "redis.pcall('xlen', 's')" 1 secret => -REFUSED
        EVAL "return cmsgpack" 0 => -REFUSED
        EVAL "while true do end" 1 secret => -REFUSED
        EVAL "return redis.error_reply('REFUSED by the script')" 0 => -REFUSED
        SELECT 16 => -ERR DB index is out of range
        secret:1 => -ERR unknown command
        INCR secret => -WRONGTYPE"#
    );
    redis.play(&steps).await;
    connect(&cluster, 2).await.play(&format!("RPUSH secret {half} => -REFUSED")).await;
    for (reason, count) in [
        ("non_atomic", 1),
        ("value_size", 2),
        ("several_keys", 1),
        ("unsupported", 2),
        ("script_time", 1),
        ("unknown_command", 1),
        ("other", 1),
    ] {
        let series = format!("coterie_redis_refusals_total{{reason=\"{reason}\"}} {count}\n");
        let (_, metrics) = http_get(cluster.place(1).admin, "/metrics").await.unwrap();
        assert!(metrics.contains(&series), "{series}");
    }
    let parts = ["redis.allow_non_atomic", "limits.value_bytes", "filter", "lib?[2J", "DB index"];
    let log = until_logged(cluster.place(1), &[&parts[..], &["unknown_command"]].concat()).await;
    let status = ["status", "--exit-when-healthy", "--addr", &cluster.address(0)];
    let text = unwrapped(&coterie(&status).await.exits(0).out);
    assert!(parts.iter().all(|it| text.contains(it)) && text.contains("2 RPUSH"), "{text}");
    assert!(text.contains("Only 8 kinds") && !text.contains("unknown_command"), "{text}");
    let json = coterie(&[&status[..], &["-o", "json"]].concat()).await.exits(0).out;
    let document: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(document["redis_refusals"].as_array().unwrap().len(), 8, "{json}");
    assert!(![log, text, json].concat().contains("secret"));
}
