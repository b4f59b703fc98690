//! Every bad input has its clear error, and hurts nobody.

use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;
use coterie::proto::{self, DeleteRequest, GetRequest, ScanRequest, SetRequest};
use coterie_base::{ClusterId, Key, NodeName, TraceContext};
use coterie_protocol::model::{Context, ContextError, Failure, Reason, Seen};
use rand::{Rng, RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_stream::StreamExt;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Request, Status};
use tonic_types::StatusExt;

use crate::common::{PATIENCE, assert_says, get, set, wait_until};
use crate::fake::{CLUSTER, FOREVER, Fake, kv, settings, until_begun};
use crate::ports::until_spawned;

/// The fields that a status complains of, and what it says of its outcome.
fn complaint(status: &Status) -> (Vec<String>, String) {
    let details = status.get_error_details();
    let fields = details.bad_request().map_or_else(Vec::new, |bad| {
        bad.field_violations.iter().map(|violation| violation.field.clone()).collect()
    });
    let info = details.error_info().expect("every error of ours has an ErrorInfo");
    assert_eq!(info.domain, "coterie.v1");
    (fields, info.metadata["outcome"].clone())
}

#[tokio::test]
async fn every_field_that_is_not_valid_is_named_at_once() {
    let node = Fake::default();
    let (_server, mut kv) = node.serve_kv().await;
    let bad = SetRequest {
        key: Bytes::new(),
        value: vec![0; 1001].into(),
        consistency: 9,
        ttl_ms: u64::MAX,
        request_id: Bytes::from_static(b"short"),
        ..SetRequest::default()
    };
    let status = kv.set(bad).await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);
    let (fields, outcome) = complaint(&status);
    assert_eq!(fields, ["key", "value", "consistency", "ttl_ms", "request_id"]);
    assert_eq!(outcome, "known");
    assert_says(
        status.message(),
        &["1 to 4096 bytes", "limited to 1000 bytes (limits.value_bytes)", "1 (ONE)", "16 bytes"],
    );

    let status = kv.get(get(vec![b'k'; 4097])).await.unwrap_err();
    assert_eq!(complaint(&status).0, ["key"]);
    let negative = GetRequest { consistency: -1, ..get("k") };
    assert_eq!(complaint(&kv.get(negative).await.unwrap_err()).0, ["consistency"]);
    let delete = DeleteRequest { request_id: vec![1; 17].into(), ..DeleteRequest::default() };
    assert_eq!(complaint(&kv.delete(delete).await.unwrap_err()).0, ["key", "request_id"]);
    let scan = ScanRequest { prefix: vec![0; 5000].into(), ..ScanRequest::default() };
    assert_eq!(complaint(&kv.scan(scan).await.unwrap_err()).0, ["prefix"]);
    assert!(node.state().asked.is_empty(), "something bad was let through");
}

#[tokio::test]
async fn what_is_just_within_the_limits_is_taken() {
    let node = Fake::default();
    let (_server, mut kv) = node.serve_kv().await;
    let most = SetRequest {
        consistency: proto::Consistency::All.into(),
        ttl_ms: 1,
        request_id: vec![1; 16].into(),
        ..set(vec![b'k'; 4096], vec![0; 1000])
    };
    let answer = kv.set(most).await.unwrap().into_inner();
    let receipt = answer.receipt.unwrap();
    assert_eq!(receipt.homes, ["node-0", "node-1"]);
    assert_eq!(receipt.dot, "0000000000000001@1.0");
    kv.set(set("k", "")).await.unwrap();
    let found = kv.get(get("k")).await.unwrap().into_inner();
    assert!(found.found && found.value.is_empty(), "an empty value is a value");
}

#[tokio::test]
async fn a_value_far_beyond_the_limit_is_cut_off_and_the_connection_lives_on() {
    let (_server, mut kv) = Fake::default().serve_kv().await;
    let status = kv.set(set("k", vec![0; 8 << 20])).await.unwrap_err();
    assert_eq!(status.code(), Code::OutOfRange, "{status:?}");
    assert_eq!(complaint(&status).1, "known");
    assert!(status.message().starts_with("a request is limited to 5242880 bytes"), "{status:?}");
    kv.set(set("k", "v")).await.unwrap();
}

#[tokio::test]
async fn contexts_are_taken_only_for_their_key_and_cluster() {
    let (_server, mut kv) = Fake::default().serve_kv().await;
    let of = |cluster: u128, key: &str, partial: bool| {
        let key_hash = Key::new(key.to_owned()).unwrap().hash();
        let seen = Seen::default();
        Context { cluster: ClusterId(cluster), key_hash, partial, seen }.encode()
    };
    let mut damaged = of(CLUSTER.0, "k", false).to_vec();
    damaged[20] ^= 1;
    let cases = [
        (Bytes::from_static(b"forged"), Code::InvalidArgument, "CONTEXT_MALFORMED"),
        (damaged.into(), Code::InvalidArgument, "CONTEXT_MALFORMED"),
        (of(CLUSTER.0, "other", false), Code::InvalidArgument, "CONTEXT_OF_ANOTHER_KEY"),
        (of(8, "k", false), Code::FailedPrecondition, "CONTEXT_OF_ANOTHER_CLUSTER"),
        (of(CLUSTER.0, "k", true), Code::FailedPrecondition, "CONTEXT_PARTIAL"),
    ];
    for (context, code, reason) in cases {
        let with = SetRequest { context: context.clone(), ..set("k", "v") };
        let status = kv.set(with).await.unwrap_err();
        assert_eq!(status.code(), code, "{reason}");
        assert_eq!(status.get_error_details().error_info().unwrap().reason, reason);
        assert_eq!(complaint(&status).1, "known");
        let with = DeleteRequest { key: "k".into(), context, ..DeleteRequest::default() };
        assert_eq!(kv.delete(with).await.unwrap_err().code(), code, "{reason}");
    }
    let with = SetRequest { context: of(CLUSTER.0, "k", false), ..set("k", "v") };
    kv.set(with).await.unwrap();
}

#[tokio::test]
async fn a_context_that_comes_back_supersedes_what_was_read_and_a_partial_one_is_refused() {
    let node = Fake::default();
    let (_server, mut kv) = node.serve_kv().await;
    node.put_sibling("k", "one");
    node.put_sibling("k", "two");
    let some = kv.get(GetRequest { latest: true, ..get("k") }).await.unwrap().into_inner();
    assert_eq!((&some.value[..], some.siblings, some.all.len()), (&b"two"[..], 1, 0));
    let partial = SetRequest { context: some.context, ..set("k", "three") };
    let status = kv.set(partial).await.unwrap_err();
    assert!(status.message().contains("read with all_siblings first"), "{status:?}");

    let all = kv.get(GetRequest { all_siblings: true, ..get("k") }).await.unwrap().into_inner();
    let values: Vec<_> = all.all.iter().map(|sibling| sibling.value.clone()).collect();
    assert_eq!(values, ["two", "one"]);
    kv.set(SetRequest { context: all.context, ..set("k", "three") }).await.unwrap();
    let last = kv.get(get("k")).await.unwrap().into_inner();
    assert_eq!((&last.value[..], last.siblings), (&b"three"[..], 0));
}

#[tokio::test]
async fn failures_say_what_is_known() {
    let name = |name| NodeName::new(name).unwrap();
    let failure = |reason, maybe_applied| Failure {
        reason,
        needed: 2,
        reached: vec![name("node-0")],
        missing: vec![name("node-1"), name("node-2")],
        maybe_applied,
        sloppy_would_work: false,
        zone_shortage: None,
    };
    let before = |reason| Failure { maybe_applied: false, ..failure(reason, false) };
    let cases = [
        (failure(Reason::QuorumNotReached, true), Code::DeadlineExceeded, "unknown", "unsafe"),
        (before(Reason::QuorumNotReached), Code::Unavailable, "known", "safe"),
        (failure(Reason::CoordinatorSilent, true), Code::DeadlineExceeded, "unknown", "unsafe"),
        (before(Reason::Overloaded), Code::ResourceExhausted, "known", "safe"),
        (before(Reason::ShuttingDown), Code::Unavailable, "known", "safe"),
        (before(Reason::StoreRefused), Code::Unavailable, "known", "safe"),
        (failure(Reason::StoreRefused, true), Code::DeadlineExceeded, "unknown", "unsafe"),
        (before(Reason::NotConfirmed), Code::Unavailable, "known", "safe"),
        (before(Reason::RequestIdReused), Code::FailedPrecondition, "known", "safe"),
        (before(Reason::TooManySiblings), Code::FailedPrecondition, "known", "safe"),
        (before(Reason::RecordTooLarge), Code::FailedPrecondition, "known", "safe"),
        (before(Reason::Context(ContextError::Ahead)), Code::FailedPrecondition, "known", "safe"),
    ];
    for (failure, code, outcome, retry) in cases {
        let told = format!("{failure:?}");
        let (_server, mut kv) = Fake::failing(failure).serve_kv().await;
        let status = kv.set(set("k", "v")).await.unwrap_err();
        assert_eq!(status.code(), code, "{told}");
        let details = status.get_error_details();
        let metadata = &details.error_info().unwrap().metadata;
        assert_eq!(metadata["outcome"], outcome, "{told}");
        assert_eq!(metadata["retry"], retry, "{told}");
        assert_eq!(metadata["reached"], "node-0");
        assert_eq!(metadata["missing"], "node-1,node-2");
        assert_eq!(metadata["needed"], "2");
        let useful = matches!(code, Code::Unavailable | Code::ResourceExhausted);
        assert_eq!(details.retry_info().is_some(), useful, "{told}");
        assert_says(status.message(), &["2 needed", "reached node-0", "missing node-1, node-2"]);
        let with_id = SetRequest { request_id: vec![1; 16].into(), ..set("k", "v") };
        let status = kv.set(with_id).await.unwrap_err();
        assert_eq!(status.get_error_details().error_info().unwrap().metadata["retry"], "safe");
    }
}

#[tokio::test]
async fn before_the_bootstrap_requests_are_asked_to_wait() {
    let node = Fake::default();
    node.state().unbootstrapped = true;
    let (_server, mut kv) = node.serve_kv().await;
    for status in [
        kv.get(get("k")).await.unwrap_err(),
        kv.set(set("k", "v")).await.unwrap_err(),
        kv.scan(ScanRequest::default()).await.unwrap_err(),
    ] {
        assert_eq!(status.code(), Code::Unavailable);
        assert!(status.get_error_details().retry_info().is_some());
        assert!(status.message().contains("not bootstrapped yet"), "{}", status.message());
    }
}

#[tokio::test]
async fn too_many_requests_are_turned_away_and_the_rest_is_served() {
    let node = Fake::default();
    node.state().delay = FOREVER;
    let server =
        node.serve_with(coterie_node::ports::Settings { in_flight_max: 3, ..settings() }).await;
    let kv = kv(&server).await;
    let calls: Vec<_> = (0..10)
        .map(|_| {
            let mut kv = kv.clone();
            tokio::spawn(async move { kv.get(get("k")).await.map(|_| ()) })
        })
        .collect();
    let ended = || calls.iter().filter(|call| call.is_finished()).count();
    wait_until(PATIENCE, "calls are missing", async || ended() + node.state().begun == 10).await;
    node.release();
    let mut turned_away = 0;
    for call in calls {
        if let Err(status) = call.await.unwrap() {
            assert_eq!(status.code(), Code::ResourceExhausted);
            assert_eq!(complaint(&status).1, "known");
            turned_away += 1;
        }
    }
    assert_eq!(turned_away, 7);
    kv.clone().get(get("k")).await.unwrap();
}

/// It would be held in memory for ever.
#[tokio::test]
async fn a_request_that_does_not_end_is_given_up_and_says_so() {
    let within = Duration::from_millis(200);
    let patience = coterie_node::ports::Settings { request_timeout: within, ..settings() };
    let server = Fake::default().serve_with(patience).await;
    let address = format!("http://{}", server.address);
    let channel = tonic::transport::Endpoint::from_shared(address).unwrap().connect().await;
    let mut client = tonic::client::Grpc::new(channel.unwrap());
    client.ready().await.unwrap();
    let unending = tokio_stream::once(set("k", "v")).chain(tokio_stream::pending());
    let path = PathAndQuery::from_static("/coterie.v1.Kv/Set");
    let codec = tonic_prost::ProstCodec::<SetRequest, proto::SetResponse>::default();
    let answer = client.client_streaming(Request::new(unending), path, codec).await;
    let status = answer.unwrap_err();
    assert_eq!(status.code(), Code::DeadlineExceeded, "{status}");
    assert_eq!(complaint(&status), (vec![], "known".to_owned()));
}

#[tokio::test]
async fn deadlines_and_traces_are_passed_on_and_garbage_is_not() {
    let node = Fake::default();
    let (_server, mut kv) = node.serve_kv().await;
    let traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let trace = TraceContext {
        trace: 0x0af7_6519_16cd_43dd_8448_eb21_1c80_319c,
        span: 0xb7ad_6b71_6920_3331,
        flags: 1,
    };
    for (timeout, header, expected) in [
        ("1S", traceparent, (Duration::from_millis(900), Some(trace))),
        ("3H", "00-zz", (Duration::from_secs(5), None)),
        ("soon", "", (Duration::from_secs(5), None)),
    ] {
        let mut request = Request::new(get("k"));
        request.metadata_mut().insert("grpc-timeout", timeout.parse().unwrap());
        request.metadata_mut().insert("traceparent", header.parse().unwrap());
        kv.get(request).await.unwrap();
        let asked = node.state().asked.pop().unwrap();
        assert_eq!((asked.1, asked.2), expected);
    }
}

#[tokio::test]
async fn arbitrary_bytes_do_not_hurt_the_port() {
    let server = Fake::default().serve().await;
    let mut random = random_from(1);
    for round in 0..60 {
        let mut bytes = vec![0; random.random_range(0..4096)];
        random.fill_bytes(&mut bytes);
        if round % 2 == 0 {
            // As far as a peer of HTTP/2 would come, then garbage.
            let start = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
            bytes.splice(..0, start.iter().copied());
        }
        let mut stream = TcpStream::connect(&server.address).await.unwrap();
        // The server may hang up while it is still being written to.
        let _ = stream.write_all(&bytes).await;
        let _ = stream.shutdown().await;
        let mut answer = Vec::new();
        let read = stream.read_to_end(&mut answer);
        let _ = tokio::time::timeout(Duration::from_secs(5), read).await.expect("it hangs up");
    }
    kv(&server).await.set(set("k", "v")).await.unwrap();
}

#[tokio::test]
async fn arbitrary_messages_do_not_hurt_the_services() {
    let server = Fake::default().serve().await;
    let mut random = random_from(2);
    let mut garbage = || {
        let mut bytes = vec![0; random.random_range(0..200)];
        random.fill_bytes(&mut bytes);
        Bytes::from(bytes)
    };
    let mut kv = kv(&server).await;
    for _ in 0..200 {
        let request = SetRequest {
            context: garbage(),
            request_id: garbage(),
            consistency: i32::from(garbage().first().copied().unwrap_or(0)),
            ..set(garbage(), garbage())
        };
        let answered = kv.set(request).await;
        assert!(answered.is_err(), "garbage was taken for a context");
        let request = ScanRequest { page_token: garbage(), ..ScanRequest::default() };
        if let Err(status) = kv.scan(request).await {
            assert_eq!(status.code(), Code::InvalidArgument);
        }
    }
    kv.set(set("k", "v")).await.unwrap();
}

#[tokio::test]
async fn connections_beyond_the_limit_are_closed_at_once_and_room_comes_back() {
    let limit = coterie_node::ports::Settings { connections_max: 2, ..settings() };
    let server = Fake::default().serve_with(limit).await;
    let held = [
        TcpStream::connect(&server.address).await.unwrap(),
        TcpStream::connect(&server.address).await.unwrap(),
    ];
    // Accepted, since the kernel does that, and closed. A served connection would get the settings.
    let mut third = TcpStream::connect(&server.address).await.unwrap();
    let read = tokio::time::timeout(PATIENCE, third.read(&mut [0; 8])).await;
    assert_matches!(read, Ok(Ok(0) | Err(_)), "{read:?}");
    drop(held);
    let has_room = async || kv(&server).await.set(set("k", "v")).await.is_ok();
    wait_until(PATIENCE, "there is no room again", has_room).await;
}

#[tokio::test]
async fn stopping_lets_calls_end_but_not_for_ever() {
    let server = Fake::default().serve().await;
    for (grace, is_answered) in [(FOREVER, true), (settings().grace, false)] {
        let node = Fake::default();
        node.state().delay = FOREVER;
        let server = node.serve_with(coterie_node::ports::Settings { grace, ..settings() }).await;
        let mut kv = kv(&server).await;
        let call = tokio::spawn(async move { kv.get(get("k")).await });
        until_begun(&node, 1).await;
        let idle = TcpStream::connect(&server.address).await.unwrap();
        drop(server.stop);
        if is_answered {
            tokio::time::sleep(Duration::from_millis(50)).await;
            assert!(!server.ended.is_finished(), "it did not wait for the call");
            node.release();
            drop(idle);
        }
        tokio::time::timeout(PATIENCE, server.ended).await.unwrap().unwrap();
        until_spawned().await;
        assert!(TcpStream::connect(&server.address).await.is_err(), "it still listens");
        if is_answered {
            call.await.unwrap().unwrap();
        } else {
            call.abort();
        }
    }
    assert!(!server.ended.is_finished());
}

fn random_from(seed: u64) -> impl Rng {
    rand::rngs::ChaCha8Rng::seed_from_u64(seed)
}
