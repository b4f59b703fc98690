//! The standard `OTEL_` variables, on a real node.

use std::time::{Duration, Instant};

use anyhow::anyhow;
use opentelemetry::trace::{FutureExt, TraceFlags};

use super::{Caller, SET};
use crate::cluster::{Cluster, LOOK_EVERY, until_logged};
use crate::common::eventually;
use crate::otlp::{Collector, Sent, Told, value_of};
use crate::process::Signal;
use crate::turn;

const SEEN_WITHIN: Duration = Duration::from_secs(30);
const SECRET: &str = "s3cret-token";

/// A single node with these settings and variables, which exports promptly.
async fn node(settings: &str, variables: &[(&'static str, &str)]) -> Cluster {
    let prompt = [("OTEL_BSP_SCHEDULE_DELAY", "100"), ("OTEL_METRIC_EXPORT_INTERVAL", "1000")];
    let mut cluster = Cluster::plan(Some(turn::shared().await), 1);
    cluster.tell_all(settings);
    let variables = prompt.iter().chain(variables).map(|&(name, value)| (name, value.into()));
    cluster.place_mut(0).environment = variables.collect();
    cluster.run().await
}

fn url(collector: &Collector) -> String {
    format!("http://{}", collector.at)
}

async fn metrics(cluster: &Cluster, collector: &Collector) -> Sent {
    let id = cluster.answer(0).await.node_id;
    let newest = async || collector.metrics(&id).ok_or_else(|| anyhow!("no metrics arrived"));
    eventually(SEEN_WITHIN, newest).await.1
}

async fn traced_write(cluster: &Cluster, collector: &Collector) -> Told {
    cluster.client_of(0).set("key", "value").await.unwrap();
    let is_write = |span: &Told| span.name == SET;
    let spans = collector.when("write", |spans| spans.iter().any(is_write)).await;
    spans.into_iter().find(is_write).unwrap()
}

/// Stops the node, which flushes its spans. Returns its log.
async fn stop(cluster: &mut Cluster) -> String {
    cluster.signal(0, Signal::TERM);
    assert!(cluster.process(0).end_within(SEEN_WITHIN).await.unwrap().success());
    cluster.place(0).log_text()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn variables_alone_configure_traces_and_metrics() {
    let (general, of_metrics) = (Collector::start(), Collector::start());
    let variables = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &url(&general)[..]),
        ("OTEL_EXPORTER_OTLP_METRICS_ENDPOINT", &url(&of_metrics)),
        ("OTEL_EXPORTER_OTLP_HEADERS", "tenant=every%20signal"),
        ("OTEL_EXPORTER_OTLP_TRACES_HEADERS", "tenant=traces"),
        ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip"),
        ("OTEL_SERVICE_NAME", "orders"),
        ("OTEL_RESOURCE_ATTRIBUTES", "team=a%2Cb,service.name=lost,coterie.node.name=lost"),
        ("OTEL_TRACES_SAMPLER", "parentbased_always_on"),
    ];
    let cluster = node("", &variables).await;
    let span = traced_write(&cluster, &general).await;
    let sent = metrics(&cluster, &of_metrics).await;
    assert!(general.metrics(&span.node).is_none() && of_metrics.spans().is_empty());
    for (resource, headers, tenant) in [
        (&span.resource, &*span.headers, "traces"),
        (&sent.resource, &sent.headers, "every signal"),
    ] {
        assert_eq!(headers.get("tenant").unwrap(), tenant);
        assert_eq!(headers.get("grpc-encoding").unwrap(), "gzip");
        let names = ["service.name", "team", "coterie.node.name", "coterie.cluster.name"];
        let values = names.map(|name| value_of(resource, name).unwrap());
        assert_eq!(values, ["orders", "a,b", "node-0", "processes"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_win_and_invalid_variables_only_warn() {
    let (chosen, other) = (Collector::start(), Collector::start());
    let invalid = [
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"),
        ("OTEL_EXPORTER_OTLP_COMPRESSION", "zstd"),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "10s"),
        ("OTEL_EXPORTER_OTLP_HEADERS", SECRET),
        ("OTEL_TRACES_EXPORTER", "zipkin"),
        ("OTEL_SDK_DISABLED", "yes"),
    ];
    let overridden = [
        ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", &url(&other)[..]),
        ("OTEL_TRACES_SAMPLER", "always_off"),
    ];
    let settings = format!("[telemetry]\notlp_endpoint = \"{}\"\nsample_ratio = 1\n", url(&chosen));
    let mut cluster = node(&settings, &[&invalid[..], &overridden].concat()).await;
    traced_write(&cluster, &chosen).await;
    metrics(&cluster, &chosen).await;
    let log = stop(&mut cluster).await;
    for (name, _) in invalid {
        assert_eq!(log.matches(name).count(), 1, "{name}: {log}");
    }
    assert!(log.contains("only grpc is supported") && !log.contains(SECRET), "{log}");
    assert!(other.spans().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn variables_switch_signals_off() {
    for (switch, exported) in [
        (("OTEL_SDK_DISABLED", "true"), (false, false)),
        (("OTEL_TRACES_EXPORTER", "none"), (false, true)),
        (("OTEL_METRICS_EXPORTER", "none"), (true, false)),
    ] {
        let collector = Collector::start();
        let endpoint = ("OTEL_EXPORTER_OTLP_ENDPOINT", &url(&collector)[..]);
        let mut cluster = node("[telemetry]\nsample_ratio = 1\n", &[endpoint, switch]).await;
        cluster.client_of(0).set("key", "value").await.unwrap();
        let id = cluster.answer(0).await.node_id;
        if exported.1 {
            metrics(&cluster, &collector).await;
        }
        stop(&mut cluster).await;
        let arrived = (!collector.spans().is_empty(), collector.metrics(&id).is_some());
        assert_eq!(arrived, exported, "{switch:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sampler_that_is_not_parent_based_decides_by_the_trace_id() {
    let collector = Collector::start();
    let variables = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &url(&collector)[..]),
        ("OTEL_TRACES_SAMPLER", "traceidratio"),
        ("OTEL_TRACES_SAMPLER_ARG", "0.5"),
    ];
    let mut cluster = node("[telemetry]\nslow_request = \"10min\"\n", &variables).await;
    let low = Caller { trace: (1 << 63) - 1, flags: TraceFlags::default() };
    let high = Caller::sampled(1 << 63);
    for caller in [&low, &high] {
        cluster.client_of(0).set("key", "value").with_context(caller.context()).await.unwrap();
    }
    stop(&mut cluster).await;
    let spans = collector.spans();
    assert!(low.of(&spans).iter().any(|span| span.name == SET), "{spans:#?}");
    assert!(high.of(&spans).is_empty(), "{spans:#?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_span_export_is_logged_once_and_so_is_its_recovery() {
    let (lost, back) = ("cannot send traces", "traces are reaching the collector again");
    let collector = Collector::start();
    let variables = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &url(&collector)[..]),
        ("OTEL_EXPORTER_OTLP_HEADERS", &format!("authorization={SECRET}")),
        ("OTEL_TRACES_SAMPLER", "always_on"),
    ];
    let mut cluster = node("", &variables).await;
    traced_write(&cluster, &collector).await;
    let at = collector.at;
    drop(collector);
    // Long enough for several exports to fail, with their retries.
    let (client, began) = (cluster.client_of(0), Instant::now());
    while began.elapsed() < Duration::from_secs(3) {
        client.set("key", "value").await.unwrap();
        tokio::time::sleep(LOOK_EVERY).await;
    }
    until_logged(cluster.place(0), &[lost]).await;
    let collector = Collector::start_at(at).await;
    traced_write(&cluster, &collector).await;
    let log = stop(&mut cluster).await;
    assert_eq!([lost, back, SECRET].map(|text| log.matches(text).count()), [1, 1, 0], "{log}");
}
