//! Automatic batching in the client. On these tests' single thread, the first of several joined calls
//! goes alone, and the others queue behind it.

use std::collections::BTreeSet;
use std::time::Duration;

use coterie::client::{Client, Consistency, Error, ErrorKind, Options, WriteOptions, Written};
use coterie_node::ports::Settings;
use coterie_protocol::model::{Failure, Reason};
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use opentelemetry::Context;
use opentelemetry::trace::{FutureExt as _, SpanContext, TraceContextExt as _, TraceFlags};

use crate::common::PATIENCE;
use crate::fake::{FOREVER, Fake, Server, not_reached, settings, until_begun};

fn batching(servers: &[&Server], attempts: u32) -> Client {
    let options = Options { attempts, pinned: true, timeout: PATIENCE, ..Options::default() };
    let addresses = servers.iter().map(|server| &server.address);
    Client::builder().options(options).auto_batch(true).connect(addresses).unwrap()
}

async fn start() -> (Fake, Server, Client) {
    let fake = Fake::default();
    let server = fake.serve().await;
    let client = batching(&[&server], 1);
    (fake, server, client)
}

fn keys(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|i| format!("k{i}"))
}

/// Sets each key to its own name, all at once.
async fn set_all(client: &Client, count: usize) -> Vec<Result<Written, Error>> {
    join_all(keys(count).map(|key| client.set(key.clone(), key))).await
}

fn within(millis: u64) -> WriteOptions {
    WriteOptions { timeout: Some(Duration::from_millis(millis)), ..WriteOptions::default() }
}

#[tokio::test]
async fn concurrent_calls_share_batches_and_keep_their_own_results() {
    let (fake, server, client) = start().await;
    client.set("alone", "v").await.unwrap();
    client.get("alone").await.unwrap().unwrap();
    let plain = Client::connect([&server.address], Options::default()).unwrap();
    assert!(set_all(&plain, 10).await.iter().all(Result::is_ok));
    assert_eq!(fake.state().batches, [0; 0], "neither lone calls nor a default client batch");

    let written = set_all(&client, 10).await;
    let got = join_all(keys(10).map(|key| client.get(key))).await;
    for ((key, written), got) in keys(10).zip(written).zip(got) {
        let got = got.unwrap().unwrap();
        assert_eq!((got.value, got.context), (key.into(), written.unwrap().context));
    }
    assert!(join_all(keys(10).map(|key| client.delete(key))).await.iter().all(Result::is_ok));
    assert_eq!(fake.state().batches, [9, 9, 9]);
    assert_eq!(fake.request_ids().into_iter().collect::<BTreeSet<_>>().len(), 31);
    assert_eq!(client.get("k5").await.unwrap(), None);
}

#[tokio::test]
async fn an_error_in_a_batch_is_that_of_a_plain_call_and_spares_the_neighbours() {
    let (fake, server, client) = start().await;
    let plain = Options { attempts: 1, ..Options::default() };
    let plain = Client::connect([&server.address], plain).unwrap();
    let mut seen = Vec::new();
    for client in [plain, client] {
        let failures = [
            ("unknown", not_reached(true)),
            ("known", not_reached(false)),
            ("reused", Failure::before(Reason::RequestIdReused)),
            ("at once", Failure::before(Reason::NotMember)),
        ];
        fake.state().fail_once = failures.map(|(key, failure)| (key.into(), failure)).into();
        let small = ["first", "unknown", "known", "reused", "at once", "", "good"].map(|k| (k, 1));
        let calls = small.into_iter().chain([("large", 2000), ("huge", 8 << 20), ("last", 1)]);
        let results = join_all(calls.map(|(key, bytes)| client.set(key, vec![0; bytes]))).await;
        let describe = |e: Error| {
            let verdict = (e.outcome_is_known(), e.retry_is_safe(), e.retry_after(), e.attempts());
            let nodes = (e.reached(), e.missing(), e.needed());
            format!("{e} {:?}", (e.kind(), e.code(), e.reason(), e.violations(), verdict, nodes))
        };
        let errors: Vec<_> = results.into_iter().map(|it| it.err().map(describe)).collect();
        assert_eq!(errors.iter().flatten().count(), 7, "{errors:?}");
        seen.push(errors);
    }
    assert_eq!(seen[0], seen[1]);
    assert_eq!(fake.state().batches, [6]);
}

#[tokio::test]
async fn calls_that_cannot_share_a_batch_still_succeed_with_their_own_options() {
    let (fake, _server, client) = start().await;
    let all = WriteOptions { consistency: Some(Consistency::All), ..WriteOptions::default() };
    let (usual, short) = (WriteOptions::default(), within(1000));
    let span = SpanContext::new(7.into(), 8.into(), TraceFlags::SAMPLED, true, <_>::default());
    let traced = Context::new().with_remote_span_context(span);
    let calls = [("first", &usual), ("a", &usual), ("a", &usual), ("b", &usual), ("all", &all)];
    let calls = calls.into_iter().chain([("short", &short)]);
    let (results, reply, traced) = tokio::join!(
        join_all(calls.map(|(key, options)| client.set_with(key, "v", options))),
        client.set_with_reply("reply", "v", &usual),
        client.set("traced", "v").with_context(traced),
    );
    assert!(results.iter().all(Result::is_ok) && reply.is_ok() && traced.is_ok(), "{results:?}");
    let state = fake.state();
    assert_eq!((&state.batches[..], state.asked.len()), (&[3][..], 8));
    for (op, timeout, _) in &state.asked {
        assert_eq!(op.consistency == Consistency::All, op.key.bytes() == "all");
        assert_eq!(*timeout < Duration::from_secs(1), op.key.bytes() == "short");
    }
}

#[tokio::test]
async fn a_slow_key_delays_no_later_call_and_a_short_deadline_ends_only_its_own() {
    let (fake, _server, client) = start().await;
    fake.state().slow_keys = ["stuck", "short", "patient"].map(|key| (key.into(), FOREVER)).into();
    let other = client.clone();
    let stuck = tokio::spawn(async move { other.set("stuck", "v").await });
    until_begun(&fake, 1).await;
    let short = async {
        let error = client.set_with("short", "v", &within(1000)).await.unwrap_err();
        assert_eq!((error.kind(), error.outcome_is_known()), (ErrorKind::Timeout, false));
        assert!(set_all(&client, 10).await.iter().all(Result::is_ok));
        assert!(!stuck.is_finished());
        fake.release();
    };
    let ((), patient) = tokio::join!(short, client.set("patient", "v"));
    patient.unwrap();
}

#[tokio::test]
async fn a_queued_call_that_is_cancelled_or_expires_is_not_sent() {
    let (fake, _server, client) = start().await;
    client.set("first", "reads the clock").await.unwrap();
    let options = within(100);
    let mut first = Box::pin(client.set("first", "v"));
    let mut expired = Box::pin(client.set_with("expired", "v", &options));
    assert!((&mut first).now_or_never().is_none() && (&mut expired).now_or_never().is_none());
    assert!(client.set("cancelled", "v").now_or_never().is_none());
    // Blocks the only thread, so that the deadline passes in the queue.
    std::thread::sleep(Duration::from_millis(110));
    let (first, others) = tokio::join!(first, set_all(&client, 2));
    assert!(first.is_ok() && others.iter().all(Result::is_ok));
    assert_eq!(expired.await.unwrap_err().kind(), ErrorKind::Timeout);
    client.set("last", "v").await.unwrap();
    assert_eq!(fake.state().records.keys().collect::<Vec<_>>(), ["first", "k0", "k1", "last"]);
}

#[tokio::test]
async fn a_call_that_is_no_longer_polled_does_not_keep_the_clock_from_others() {
    let (_fake, _server, client) = start().await;
    let mut stalled = Box::pin(client.set("stalled", "v"));
    assert!((&mut stalled).now_or_never().is_none());
    client.set("other", "v").await.unwrap();
}

#[tokio::test]
async fn each_call_of_a_failed_batch_retries_elsewhere_with_its_request_id() {
    let (bad, good) = (Fake::failing(not_reached(true)), Fake::default());
    let (one, two) = (bad.serve().await, good.serve().await);
    let client = batching(&[&one, &two], 2);
    client.get("connects").await.unwrap();
    assert!(set_all(&client, 20).await.iter().all(Result::is_ok));
    let applied = good.request_ids();
    assert!(applied.len() == 20 && !bad.state().batches.is_empty());
    assert!(bad.request_ids().iter().all(|id| applied.contains(id)));
}

#[tokio::test]
async fn a_batch_without_an_answer_leaves_each_outcome_unknown() {
    let (fake, _server, client) = start().await;
    fake.state().delay = Duration::from_secs(60);
    let options = within(500);
    for result in join_all(keys(5).map(|key| client.set_with(key, "v", &options))).await {
        let error = result.unwrap_err();
        assert_eq!((error.kind(), error.outcome_is_known()), (ErrorKind::Timeout, false));
    }
    assert!(!fake.state().batches.is_empty());
}

#[tokio::test]
async fn reads_that_overflow_a_response_are_sent_again_without_costing_an_attempt() {
    let (fake, _server, client) = start().await;
    keys(6).for_each(|key| fake.put(&key, &"v".repeat(1 << 20)));
    for got in join_all(keys(6).map(|key| client.get(key))).await {
        assert_eq!(got.unwrap().unwrap().value.len(), 1 << 20);
    }
    assert_eq!(fake.state().batches, [5]);
}

#[tokio::test]
async fn calls_go_alone_if_a_node_has_no_room_for_their_batch() {
    let fake = Fake::default();
    let server = fake.serve_with(Settings { in_flight_max: 4, ..settings() }).await;
    fake.state().slow_keys.insert("stuck".into(), Duration::from_secs(60));
    let client = batching(&[&server], 1);
    let other = client.clone();
    tokio::spawn(async move { other.set("stuck", "v").await });
    until_begun(&fake, 1).await;
    let results = set_all(&client, 6).await;
    assert!(results.iter().flatten().count() >= 3, "{results:?}");
    assert!(results.iter().filter_map(|it| it.as_ref().err()).all(|e| e.reason() == "OVERLOADED"));
}
