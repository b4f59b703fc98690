//! One pool bounds what the clients of all ports make a node hold.

use axum::http::Request;
use bytes::Bytes;
use coterie::client::Options;
use coterie::client::registers::Step;
use futures_util::future::join_all;
use h2::SendStream;
use h2::client::{ResponseFuture, SendRequest};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{LONG, Redis, address, connect, start};
use crate::cluster::Cluster;
use crate::common::wait_until;
use crate::process::Signal;

const SETTINGS: &str = "[memory]\nbudget = \"128MiB\"\n[timeouts]\nrequest = \"50s\"\n";
/// Three times the pool, which leaves room for freed memory. Each load here would take several times more.
const GROWTH_MIB_MAX: u64 = 96;

/// The highest resident memory of the first node so far.
fn peak_mib(cluster: &Cluster) -> u64 {
    let process = cluster.places().find_map(|it| it.1).unwrap();
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() >> 10
}

fn assert_bounded(cluster: &Cluster, before: u64) {
    let after = peak_mib(cluster);
    assert!(after <= before + GROWTH_MIB_MAX, "the peak rose from {before} to {after} MiB");
}

async fn until_metric(cluster: &Cluster, name: &str, holds: impl Fn(f64) -> bool) {
    let series = format!("coterie_request_pool_{name}");
    wait_until(LONG, &series, async || cluster.metric(0, &series).await.is_ok_and(&holds)).await;
}

async fn channel(cluster: &Cluster) -> SendRequest<Bytes> {
    let socket = TcpStream::connect(cluster.address(0)).await.unwrap();
    let (channel, connection) = h2::client::handshake(socket).await.unwrap();
    tokio::spawn(connection);
    channel
}

/// Begins a call whose message has `length` bytes, and sends the first of them.
async fn begin_call(
    channel: &SendRequest<Bytes>,
    method: &str,
    length: usize,
    first: &[u8],
) -> (ResponseFuture, SendStream<Bytes>) {
    let request = Request::post(format!("http://node/coterie.v1.{method}"));
    let request = request.header("content-type", "application/grpc").body(()).unwrap();
    let mut call = channel.clone().ready().await.unwrap().send_request(request, false).unwrap();
    let data = [&[0][..], &u32::try_from(length).unwrap().to_be_bytes(), first].concat();
    call.1.send_data(data.into(), length == first.len()).unwrap();
    call
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_mgets_take_turns_and_all_get_their_values() {
    let cluster = start(1, SETTINGS).await;
    let (mut redis, value) = (connect(&cluster, 0).await, "v".repeat(50_000));
    let names: Vec<String> = (0..100).map(|it| format!("fragment:{it}")).collect();
    for name in &names {
        assert_eq!(redis.set(name, &value).await, "OK");
    }
    let (before, mget) = (peak_mib(&cluster), format!("MGET {}", names.join(" ")));
    let fetch = async |_| connect(&cluster, 0).await.call(&mget).await.len();
    assert_eq!(join_all((0..50).map(fetch)).await, [100 * 50_001 + 1; 50]);
    assert_bounded(&cluster, before);

    let reply = redis.call(&format!("{mget} {}", names.join(" "))).await;
    assert_eq!(reply.len(), 200 * 50_001 + 1);
    until_metric(&cluster, "used_bytes", |it| it < 1e5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_larger_than_the_pool_runs_or_is_refused() {
    let cluster = start(1, SETTINGS).await;
    let mut redis = connect(&cluster, 0).await;
    for (count, reply) in [(60_000, ":0"), (200_000, "-OOM")] {
        let keys: Vec<_> = (0..count).map(|it| format!("$7\r\n{it:07}\r\n")).collect();
        let request = format!("*{}\r\n$6\r\nEXISTS\r\n{}", count + 1, keys.concat());
        let mut stream = TcpStream::connect(address(cluster.place(0))).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut line = String::new();
        timeout(LONG, BufReader::new(stream).read_line(&mut line)).await.unwrap().unwrap();
        assert!(line.starts_with(reply), "{count} keys: {line}");
    }
    redis.play("SET small v => OK").await;
    until_metric(&cluster, "used_bytes", |it| it < 1e5).await;
}

/// The other replicas are paused, so every read that has begun keeps its local copy of the value.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_reads_do_not_make_room_for_more_while_they_still_run() {
    let mut cluster = start(3, SETTINGS).await;
    let client = cluster.client(Options { timeout: LONG, ..Options::default() });
    let keys: Vec<_> = (0..32).map(|it| format!("\x0a\x06page{it:02}")).collect();
    for key in &keys {
        client.set(key[2..].to_owned(), vec![7; 1_000_000]).await.unwrap();
    }
    let (before, channel) = (peak_mib(&cluster), channel(&cluster).await);
    (1..3).for_each(|node| cluster.signal(node, Signal::STOP));
    for key in keys.iter().cycle().take(300) {
        let cancelled = begin_call(&channel, "Kv/Get", key.len(), key.as_bytes()).await;
        // The node takes the calls of a connection in order, and refuses this one at once.
        begin_call(&channel, "Kv/Get", 0, b"").await.0.await.unwrap();
        drop(cancelled);
    }
    assert_bounded(&cluster, before);
    (1..3).for_each(|node| cluster.signal(node, Signal::CONT));
    until_metric(&cluster, "used_bytes", |it| it < 1e5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_grpc_readers_are_closed_when_others_need_their_memory() {
    let cluster = start(1, SETTINGS).await;
    let client = cluster.client(Options { timeout: LONG, ..Options::default() });
    client.set("page", vec![7; 1_000_000]).await.unwrap();
    client.set("small", vec![7; 10_000]).await.unwrap();
    let (before, mut stalled) = (peak_mib(&cluster), Vec::new());
    for _ in 0..60 {
        let channel = channel(&cluster).await;
        for _ in 0..4 {
            stalled.push(begin_call(&channel, "Kv/Get", 6, b"\x0a\x04page").await);
        }
    }
    until_metric(&cluster, "waiting", |it| it > 0.0).await;
    assert!(client.get("small").await.unwrap().is_some());
    wait_until(LONG, "a prompt reader is shut out", async || client.get("page").await.is_ok())
        .await;
    until_metric(&cluster, "disconnects_total", |it| it > 0.0).await;
    assert_bounded(&cluster, before);
    drop(stalled);
    until_metric(&cluster, "used_bytes", |it| it < 1e5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_redis_clients_of_every_kind_share_the_pool() {
    let cluster = start(1, SETTINGS).await;
    let (mut redis, value) = (connect(&cluster, 0).await, "v".repeat(1 << 20));
    assert_eq!(redis.set("big", &value).await, "OK");
    let transaction = format!("MULTI\r\n{}EXEC\r\n", "GET big\r\n".repeat(6));
    let script = "EVAL \"return string.rep('v', 2e6)\" 0\r\n";
    let (before, mut stalled) = (peak_mib(&cluster), Vec::new());
    for commands in ["GET big\r\n".repeat(20), transaction.repeat(3), script.repeat(10)] {
        for _ in 0..12 {
            let mut client = Redis::connect(address(cluster.place(0))).await;
            client.send(&commands).await;
            stalled.push(client);
        }
    }
    until_metric(&cluster, "disconnects_total", |it| it > 0.0).await;
    redis.play("SET small v => OK\nGET small => v").await;
    wait_until(LONG, "a prompt reader is shut out", async || redis.call("GET big").await == value)
        .await;
    assert_bounded(&cluster, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unfinished_upload_holds_only_what_it_has_sent() {
    let cluster = start(1, SETTINGS).await;
    let group = cluster.client_of(0).registers().group("group");
    let write = async || group.transact([Step::set("item", vec![7; 500_000])]).await.is_ok();
    wait_until(LONG, "no transactions", write).await;
    let (channel, part) = (channel(&cluster).await, "v".repeat(100_000));
    let mut uploads = Vec::new();
    for _ in 0..10 {
        let call = begin_call(&channel, "RegisterGroups/Transact", 4 << 20, part.as_bytes()).await;
        let mut redis = connect(&cluster, 0).await;
        redis.send(format!("*2\r\n$4\r\nECHO\r\n${}\r\n{part}", 4 << 20)).await;
        uploads.push((call, redis));
    }
    until_metric(&cluster, "used_bytes", |it| (1.9e6..2.3e6).contains(&it)).await;
    wait_until(LONG, "a whole transaction is refused", write).await;
    until_metric(&cluster, "refusals_total", |it| it < 1.0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_is_refused_without_holding_all_its_items() {
    let mut cluster = start(1, SETTINGS).await;
    let client = cluster.client(Options { timeout: LONG, ..Options::default() });
    let group = client.registers().group("album");
    let names: Vec<String> = (0..160).map(|it| format!("photo/{it}")).collect();
    for name in &names {
        let write = async || group.set(name.clone(), vec![7; 1_000_000]).await.is_ok();
        wait_until(LONG, "a write fails", write).await;
    }
    // A node that has started knows the size of no record.
    cluster.restart(0).await;
    wait_until(LONG, "no registers", async || group.get("absent").await.is_ok()).await;
    let before = peak_mib(&cluster);
    let is_too_large = async || {
        let result = group.transact(names.iter().cloned().map(Step::get)).await;
        result.is_err_and(|it| format!("{it:?}").contains("TRANSACTION_TOO_LARGE"))
    };
    wait_until(LONG, "the transaction is not refused for its size", is_too_large).await;
    assert_bounded(&cluster, before);
}
