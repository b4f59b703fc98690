//! What a collector is told of requests: the whole life of those that are traced, over all nodes
//! that took part, and nothing that a key could be read from.

mod variables;

use std::collections::BTreeSet;
use std::time::Duration;

use coterie::client::{Consistency, ReadOptions, WriteOptions};
use opentelemetry::Context;
use opentelemetry::trace::{
    FutureExt, SpanContext, SpanId, TraceContextExt, TraceFlags, TraceId, TraceState,
};
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;

use crate::cluster::{Cluster, NO_EARLY_HINTS};
use crate::common::{PATIENCE, wait_until};
use crate::otlp::{Collector, Told, value_of};
use crate::process::Signal;
use crate::turn;

const KEY: &str = "a-key-that-nobody-is-to-see";
const SET: &str = "coterie.v1.Kv/Set";
const GET: &str = "coterie.v1.Kv/Get";

/// A trace that a caller has begun.
struct Caller {
    trace: u128,
    flags: TraceFlags,
}

impl Caller {
    const SPAN: u64 = 0x00c0_7e41_e000_0001;

    fn sampled(trace: u128) -> Self {
        Self { trace, flags: TraceFlags::SAMPLED }
    }

    fn context(&self) -> Context {
        let (trace, span) = (TraceId::from(self.trace), SpanId::from(Self::SPAN));
        let state = TraceState::default();
        let span = SpanContext::new(trace, span, self.flags, true, state);
        Context::new().with_remote_span_context(span)
    }

    fn of<'a>(&self, spans: &'a [Told]) -> Vec<&'a Told> {
        let trace = self.trace.to_be_bytes();
        spans.iter().filter(|span| span.trace == trace).collect()
    }
}

/// Three nodes that tell a collector what callers want traced. A machine that is slow for a
/// moment leaves no hints.
async fn traced_cluster(collector: &Collector, slow_request: &str) -> Cluster {
    let more = format!(
        "[telemetry]\notlp_endpoint = \"http://{}\"\nsample_ratio = 0\n\
         slow_request = \"{slow_request}\"\n{NO_EARLY_HINTS}",
        collector.at
    );
    Cluster::start_with(3, &more).await
}

/// Nodes that export spans promptly. `more` follows the `[telemetry]` section.
async fn prompt_cluster(collector: &Collector, nodes: u16, more: &str) -> Cluster {
    let mut cluster = Cluster::plan(Some(turn::shared().await), nodes);
    let endpoint = format!("otlp_endpoint = \"http://{}\"", collector.at);
    cluster.tell_all(&format!("[telemetry]\n{endpoint}\nsample_ratio = 0\n{more}"));
    for node in 0..nodes.into() {
        cluster.place_mut(node).environment = vec![("OTEL_BSP_SCHEDULE_DELAY", "100".into())];
    }
    cluster.run().await
}

/// A busy machine can make peers look distant. A smaller value would then be offered, with other spans.
fn never_offered() -> String {
    "v".repeat(65 << 10)
}

fn node_name(span: &Told) -> &str {
    value_of(&span.resource, "coterie.node.name").unwrap()
}

fn children<'a>(spans: &[&'a Told], parent: &Told, name: &str) -> Vec<&'a Told> {
    let is_it = |span: &&&Told| span.parent == parent.id && span.name == name;
    spans.iter().filter(is_it).copied().collect()
}

/// A replay, what it has led to at its target, and the commit there.
fn replayed(spans: &[Told]) -> Option<[&Told; 3]> {
    let child =
        |of: &Told, name: &str| spans.iter().find(|span| span.parent == of.id && span.name == name);
    spans.iter().filter(|span| span.name == "hint replay").find_map(|replay| {
        let done = child(replay, "peer write")?;
        Some([replay, done, child(done, "commit")?])
    })
}

fn only(spans: Vec<&Told>) -> &Told {
    assert_eq!(spans.len(), 1, "{spans:#?}");
    spans[0]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_is_one_tree_of_spans_over_all_nodes() {
    let collector = Collector::start();
    let cluster = traced_cluster(&collector, "10min").await;
    let client = cluster.client_of(0);
    client.set("untraced", "value").await.unwrap();
    let caller = Caller::sampled(7 << 64 | 1);
    client.set(KEY, never_offered()).with_context(caller.context()).await.unwrap();

    let mut ids = BTreeSet::new();
    for node in 0..3 {
        ids.insert(cluster.answer(node).await.node_id);
    }
    // The request; two writes, asked and done; a commit on each of three nodes. Before them come
    // one read, asked and done, or two if the first was slow.
    collector
        .expect(|spans| {
            let all = caller.of(spans);
            let reads = all.iter().filter(|span| span.name == "peer read").count();
            assert!([2, 4].contains(&reads), "{all:#?}");
            assert_eq!(
                (all.len(), spans.len()),
                (8 + reads, 8 + reads),
                "more than was asked for: {spans:#?}"
            );

            let request = only(all.iter().filter(|span| span.name == SET).copied().collect());
            assert_eq!(request.parent, Caller::SPAN.to_be_bytes());
            assert_eq!((request.kind, request.failed), (SpanKind::Server, false));
            assert_eq!(request.attribute("rpc.method"), Some(SET));
            let address = cluster.place(0).client;
            for (name, value) in [
                ("db.system.name", "coterie"),
                ("db.operation.name", "Set"),
                ("db.namespace", "processes"),
                ("server.address", &address.ip().to_string()),
                ("server.port", &address.port().to_string()),
                ("coterie.consistency", "QUORUM"),
                ("coterie.acks.received", "2"),
            ] {
                assert_eq!(request.attribute(name), Some(value), "{name}");
            }
            assert_eq!(node_name(request), "node-0");
            assert!(
                !children(&all, request, "peer read").is_empty(),
                "it read no majority: {all:#?}"
            );
            let own = only(children(&all, request, "commit"));
            assert_eq!(own.node, request.node);
            let asked = children(&all, request, "peer write");
            assert_eq!(asked.len(), 2);
            let mut nodes = BTreeSet::from([request.node.clone()]);
            for asked in asked {
                assert_eq!((asked.kind, &asked.node), (SpanKind::Client, &request.node));
                let done = only(children(&all, asked, "peer write"));
                assert_eq!(done.kind, SpanKind::Server);
                assert_eq!(asked.attribute("coterie.peer.id"), Some(done.node.as_str()));
                assert_eq!(asked.attribute("coterie.peer.name"), Some(node_name(done)));
                assert_eq!(done.attribute("coterie.peer.name"), Some("node-0"));
                let commit = only(children(&all, done, "commit"));
                assert_eq!(commit.node, done.node);
                assert!(commit.nanos <= done.nanos, "the answer came before its commit: {all:#?}");
                nodes.insert(done.node.clone());
            }

            assert_eq!(nodes, ids);
            for span in spans {
                assert_eq!(span.service, "coterie");
                assert_eq!(value_of(&span.resource, "coterie.cluster.name"), Some("processes"));
                assert!(!format!("{span:?}").contains(KEY), "{span:?}");
            }
        })
        .await;
}

/// A read, those whom it asks, and what they do for it.
fn read(spans: &[&Told]) -> Option<(Told, Vec<(Told, Told)>)> {
    let request = spans.iter().find(|span| span.name == GET)?;
    let asked = children(spans, request, "peer read");
    let done = |asked: &&Told| {
        let done = children(spans, asked, "peer read").first().copied()?.clone();
        Some(((*asked).clone(), done))
    };
    let pairs: Option<Vec<_>> = asked.iter().map(done).collect();
    pairs.filter(|pairs| !pairs.is_empty()).map(|pairs| ((*request).clone(), pairs))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_is_one_tree_of_spans_over_those_who_were_asked() {
    let collector = Collector::start();
    let cluster = traced_cluster(&collector, "10min").await;
    let client = cluster.client_of(0);
    // Nothing is left to be repaired by the read.
    let all = WriteOptions { consistency: Some(Consistency::All), ..WriteOptions::default() };
    client.set_with(KEY, "value", &all).await.unwrap();
    let caller = Caller::sampled(7 << 64 | 4);
    client.get(KEY).with_context(caller.context()).await.unwrap().unwrap();

    let spans = collector.when("whole read", |spans| read(&caller.of(spans)).is_some()).await;
    let (request, pairs) = read(&caller.of(&spans)).unwrap();
    assert_eq!(request.parent, Caller::SPAN.to_be_bytes());
    assert_eq!((request.kind, request.failed), (SpanKind::Server, false));
    assert_eq!(request.attribute("rpc.response.status_code"), Some("OK"));
    // This node and one more are a quorum; a third is asked if that one is slow.
    assert!(pairs.len() <= 2, "{pairs:#?}");
    for (asked, done) in &pairs {
        assert_eq!((asked.kind, done.kind), (SpanKind::Client, SpanKind::Server));
        assert_eq!(asked.node, request.node);
        assert_eq!(asked.attribute("coterie.peer.id"), Some(done.node.as_str()));
        assert_ne!(done.node, request.node);
    }
    for span in caller.of(&spans) {
        assert!([GET, "peer read"].contains(&span.name.as_str()), "a read wrote: {span:?}");
        assert!(!format!("{span:?}").contains(KEY), "{span:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_and_slow_requests_are_told_though_nobody_chose_them() {
    let collector = Collector::start();
    // Nothing brings a value of this size to two disks any faster.
    let mut cluster = traced_cluster(&collector, "1ms").await;
    let client = cluster.client_of(0);
    let slow = |spans: &[Told]| {
        spans.iter().any(|span| span.name == SET && !span.failed && span.nanos > 1_000_000)
    };
    client.set("slow", vec![0; 1 << 20]).await.unwrap();
    collector.when("slow write", slow).await;

    cluster.kill(2);
    let unsampled = Caller { trace: 7 << 64 | 2, flags: TraceFlags::default() };
    let all = WriteOptions { consistency: Some(Consistency::All), ..WriteOptions::default() };
    let write = client.set_with(KEY, "value", &all).with_context(unsampled.context());
    write.await.unwrap_err();
    let failed = |spans: &[Told]| unsampled.of(spans).iter().any(|span| span.failed);
    let spans = collector.when("failed write", failed).await;
    for span in unsampled.of(&spans) {
        assert_eq!((span.name.as_str(), span.failed), (SET, true), "{span:?}");
        assert_eq!(span.attribute("error.type"), Some("QUORUM_NOT_REACHED"));
        assert_eq!(span.attribute("coterie.consistency"), Some("ALL"));
        assert_eq!(span.attribute("coterie.acks.required"), Some("3"));
        assert_eq!(span.parent, Caller::SPAN.to_be_bytes());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replayed_hint_is_linked_to_its_write() {
    let collector = Collector::start();
    let mut cluster = traced_cluster(&collector, "10min").await;
    let client = cluster.client_of(0);
    cluster.kill(2);
    let caller = Caller::sampled(7 << 64 | 3);
    client.set(KEY, never_offered()).with_context(caller.context()).await.unwrap();
    // A replica that is back before the hint is stored would get the write directly.
    let has_hint = async || cluster.answer(0).await.counters.unwrap().hints_held > 0;
    wait_until(PATIENCE, "no hint is stored", has_hint).await;
    cluster.spawn(2);
    cluster.wait_without_hints().await;

    let target = cluster.answer(2).await.node_id;
    // It may have to be tried again.
    collector
        .expect(|spans| {
            let [replay, done, commit] = replayed(spans).unwrap();
            let of_write = caller.of(spans);
            let request = only(of_write.iter().filter(|span| span.name == SET).copied().collect());
            assert_eq!(replay.links, [(request.trace.clone(), request.id.clone())]);
            assert!(replay.parent.is_empty() && replay.trace != request.trace, "{replay:?}");
            assert_eq!(replay.node, request.node);
            let stored = only(children(&of_write, request, "store hint for node-2"));
            for span in [stored, replay, done] {
                assert_eq!(span.attribute("coterie.hint.target"), Some("node-2"), "{span:?}");
            }
            assert_eq!(
                (done.node.as_str(), commit.node.as_str()),
                (target.as_str(), target.as_str())
            );
        })
        .await;
}

/// The write that the coordinator sent to node-2.
fn write_to_node_2<'a>(spans: &[&'a Told]) -> Option<&'a Told> {
    let is_it = |span: &&Told| {
        span.name == "peer write" && span.attribute("coterie.peer.name") == Some("node-2")
    };
    spans.iter().copied().find(is_it)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_replicas_span_ends_at_the_requests_timeout() {
    let collector = Collector::start();
    let mut cluster = prompt_cluster(&collector, 3, "[timeouts]\nrequest = \"1500ms\"\n").await;
    let client = cluster.client_of(0);
    client.set("connect", "value").await.unwrap();
    cluster.signal(2, Signal::STOP);
    let caller = Caller::sampled(7 << 64 | 5);
    client.set(KEY, never_offered()).with_context(caller.context()).await.unwrap();

    collector
        .expect(|spans| {
            let all = caller.of(spans);
            let write = write_to_node_2(&all).unwrap();
            assert_eq!((write.failed, write.attribute("error.type")), (true, Some("timeout")));
            assert_eq!(write.why, "node-2 did not respond before the timeout");
            assert_eq!(write.attribute("peer.service"), Some("node-2"));
            // A timer, and not the request, has caused this hint.
            let request = only(all.iter().filter(|span| span.name == SET).copied().collect());
            only(children(&all, request, "store hint for node-2"));
            let took = Duration::from_nanos(write.nanos);
            assert!((took + Duration::from_nanos(request.nanos)).as_millis() >= 1400, "{took:?}");
            assert!(took < Duration::from_secs(5), "it lasted for the default timeout: {took:?}");
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_replicas_span_ends_when_its_stream_breaks() {
    let collector = Collector::start();
    let mut cluster = prompt_cluster(&collector, 3, "[timeouts]\nrequest = \"600s\"\n").await;
    let client = cluster.client_of(0);
    client.set("connect", "value").await.unwrap();
    // Frozen first, so that the write is certainly unanswered when the node dies.
    cluster.signal(2, Signal::STOP);
    let caller = Caller::sampled(7 << 64 | 6);
    client.set(KEY, never_offered()).with_context(caller.context()).await.unwrap();
    cluster.kill(2);

    let ended = |spans: &[Told]| write_to_node_2(&caller.of(spans)).is_some();
    let spans = collector.when("unanswered write", ended).await;
    let write = write_to_node_2(&caller.of(&spans)).unwrap();
    assert_eq!((write.failed, write.attribute("error.type")), (true, Some("unreachable")));
    assert!(write.why.starts_with("node-2 became unreachable"), "{write:?}");
    assert!(Duration::from_nanos(write.nanos) < PATIENCE, "{write:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fallback_names_the_target_of_its_hint() {
    let collector = Collector::start();
    let mut cluster = prompt_cluster(&collector, 4, NO_EARLY_HINTS).await;
    let client = cluster.client_of(0);
    cluster.kill(2);
    let caller = Caller::sampled(7 << 64 | 7);
    // For some of these keys, node-2 is a replica and another node is the fallback.
    for key in 0..20 {
        client.set(format!("key-{key}"), "value").with_context(caller.context()).await.unwrap();
    }
    let handoff = |spans: &[Told]| {
        let all = caller.of(spans);
        all.iter().find_map(|asked| {
            let done = *children(&all, asked, "peer keep hint").first()?;
            let stored = *children(&all, done, "store hint for node-2").first()?;
            (asked.name == "peer keep hint").then(|| [*asked, done, stored].map(Told::clone))
        })
    };
    let spans = collector.when("hinted handoff", |spans| handoff(spans).is_some()).await;
    for span in handoff(&spans).unwrap() {
        assert_eq!(span.attribute("coterie.hint.target"), Some("node-2"), "{span:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_repair_is_named_with_its_target_on_both_nodes() {
    let collector = Collector::start();
    // Without hints, and with anti-entropy at one value a second, node-2 stays stale.
    let more = "[hints]\nmax_bytes = 1\n[anti_entropy]\nbytes_per_second = \"64KiB\"\n";
    let mut cluster = prompt_cluster(&collector, 3, more).await;
    cluster.kill(2);
    let client = cluster.client_of(0);
    for key in 0..80 {
        client.set(format!("key-{key}"), vec![0; 64 << 10]).await.unwrap();
    }
    cluster.start_nodes([2]).await;
    let all = ReadOptions { consistency: Some(Consistency::All), ..ReadOptions::default() };
    let (clients, caller) = ([client, cluster.client_of(2)], Caller::sampled(7 << 64 | 8));
    for key in 0..80 {
        let read = clients[key % 2].get_with(format!("key-{key}"), &all);
        read.with_context(caller.context()).await.unwrap();
    }

    let expected = [
        ("node-0", SpanKind::Client),
        ("node-2", SpanKind::Server),
        // The coordinator's own copy.
        ("node-2", SpanKind::Internal),
    ];
    let has = |spans: &[Told], (node, kind)| {
        caller.of(spans).iter().any(|span| {
            (span.name.as_str(), node_name(span), span.kind)
                == ("read repair of node-2", node, kind)
                && span.attribute("coterie.repair.target") == Some("node-2")
        })
    };
    let spans = collector.when("repairs", |spans| expected.iter().all(|it| has(spans, *it))).await;
    assert!(caller.of(&spans).iter().all(|span| span.name != "peer write"));
}
