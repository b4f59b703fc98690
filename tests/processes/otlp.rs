//! A collector: a server of OTLP that keeps the spans that it is sent, and the newest metrics.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::ensure;
use opentelemetry_proto::tonic::collector::metrics::v1::metrics_service_server::{
    MetricsService, MetricsServiceServer,
};
use opentelemetry_proto::tonic::collector::metrics::v1::{
    ExportMetricsServiceRequest, ExportMetricsServiceResponse,
};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::number_data_point::Value as Counted;
use opentelemetry_proto::tonic::metrics::v1::{
    AggregationTemporality, HistogramDataPoint, Metric, NumberDataPoint,
};
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use tokio::runtime::{Builder, Runtime};
use tonic::codec::CompressionEncoding;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use crate::common::eventually;

/// Nodes export every five seconds.
const SEEN_WITHIN: Duration = Duration::from_secs(60);
const SPAN_DELAY_MS_MAX: u64 = 3_000;
const METRICS_DELAY_MS_MAX: u64 = 200;

/// A span as it has arrived.
#[derive(Clone, Debug)]
pub struct Told {
    /// `service.instance.id`.
    pub node: String,
    pub service: String,
    pub resource: Vec<(String, String)>,
    /// Of the call that has brought it.
    pub headers: Arc<MetadataMap>,
    pub name: String,
    pub kind: SpanKind,
    pub trace: Vec<u8>,
    pub id: Vec<u8>,
    pub parent: Vec<u8>,
    /// Trace and span of each.
    pub links: Vec<(Vec<u8>, Vec<u8>)>,
    pub attributes: Vec<(String, String)>,
    pub failed: bool,
    /// The message of its status.
    pub why: String,
    pub nanos: u64,
}

/// Metrics as they have arrived.
#[derive(Clone, Debug, Default)]
pub struct Sent {
    /// Attributes of the resource, in their order.
    pub resource: Vec<(String, String)>,
    pub headers: MetadataMap,
    /// By name: kind and unit.
    pub families: BTreeMap<String, (&'static str, String)>,
    /// By name with labels, as Prometheus would write them.
    pub samples: BTreeMap<String, f64>,
}

/// Each span with the time from which a wait sees it.
type Spans = Arc<Mutex<Vec<(Instant, Told)>>>;
/// By `service.instance.id`: how often they came, and the newest.
type Metrics = Arc<Mutex<BTreeMap<String, (usize, Sent)>>>;

/// A collector that runs until it is dropped: its connections end with it, as if its machine had
/// gone.
pub struct Collector {
    pub at: SocketAddr,
    spans: Spans,
    metrics: Metrics,
    /// A server's connections are tasks of their own, which end with this.
    runtime: Option<Runtime>,
}

struct Service(Spans);

struct Counts(Metrics);

impl Collector {
    /// Where no call has its own end: the port can be listened at again.
    pub fn start() -> Self {
        let at = if cfg!(target_os = "linux") { "127.0.0.2:0" } else { "127.0.0.1:0" };
        Self::listen(TcpListener::bind(at).unwrap())
    }

    /// Starts one where another has been.
    pub async fn start_at(at: SocketAddr) -> Self {
        Self::listen(eventually(SEEN_WITHIN, async || Ok(TcpListener::bind(at)?)).await)
    }

    fn listen(listener: TcpListener) -> Self {
        let at = listener.local_addr().unwrap();
        listener.set_nonblocking(true).unwrap();
        let (spans, metrics) = (Spans::default(), Metrics::default());
        let traces = TraceServiceServer::new(Service(spans.clone()));
        let counts = MetricsServiceServer::new(Counts(metrics.clone()));
        let traces = traces.accept_compressed(CompressionEncoding::Gzip);
        let counts = counts.accept_compressed(CompressionEncoding::Gzip);
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        runtime.spawn(async move {
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            let incoming = tonic::transport::server::TcpIncoming::from(listener);
            let mut server = tonic::transport::Server::builder();
            let server = server.add_service(traces).add_service(counts);
            server.serve_with_incoming(incoming).await.unwrap();
        });
        Self { at, spans, metrics, runtime: Some(runtime) }
    }

    /// Every acknowledged span, without a simulated delay: use it to check that a span is absent,
    /// or after its node has exited.
    pub fn spans(&self) -> Vec<Told> {
        self.spans.lock().unwrap().iter().map(|(_, span)| span.clone()).collect()
    }

    /// How often a node's metrics came, and the newest; none before the first.
    pub fn metrics(&self, node: &str) -> Option<(usize, Sent)> {
        self.metrics.lock().unwrap().get(node).cloned()
    }

    /// Waits until none of the assertions fails. Spans only accumulate, so an assertion that some span
    /// is absent cannot pass by waiting.
    pub async fn expect(&self, assertions: impl Fn(&[Told])) {
        let checked = Cell::new(0);
        let holds = |spans: &[Told]| {
            checked.replace(spans.len()) < spans.len()
                && catch_unwind(AssertUnwindSafe(|| assertions(spans))).is_ok()
        };
        self.when("match for the last assertion above", holds).await;
    }

    /// Every span, once they are what is waited for.
    pub async fn when(&self, what: &str, holds: impl Fn(&[Told]) -> bool) -> Vec<Told> {
        eventually(SEEN_WITHIN, async || {
            let all = self.spans.lock().unwrap();
            let due = all.iter().filter(|(due, _)| *due <= Instant::now());
            let spans: Vec<Told> = due.map(|(_, span)| span.clone()).collect();
            drop(all);
            ensure!(holds(&spans), "no {what} among {spans:?}");
            Ok(spans)
        })
        .await
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Zero unless `.ci/flakes` runs the tests. Spans then appear late, and in any order.
fn random_delay(ms_max: u64) -> Duration {
    let is_delayed = std::env::var_os("FLAKES_PASS").is_some();
    Duration::from_millis(if is_delayed { rand::random_range(0..ms_max) } else { 0 })
}

#[tonic::async_trait]
impl TraceService for Service {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let headers = Arc::new(request.metadata().clone());
        for of_resource in request.into_inner().resource_spans {
            let resource = texts(&of_resource.resource.unwrap().attributes);
            let spans = of_resource.scope_spans.into_iter().flat_map(|scope| scope.spans);
            let told = spans.map(|span| Told::of(span, &resource, &headers));
            let delayed = told.map(|span| (Instant::now() + random_delay(SPAN_DELAY_MS_MAX), span));
            self.0.lock().unwrap().extend(delayed);
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

#[tonic::async_trait]
impl MetricsService for Counts {
    async fn export(
        &self,
        request: Request<ExportMetricsServiceRequest>,
    ) -> Result<Response<ExportMetricsServiceResponse>, Status> {
        tokio::time::sleep(random_delay(METRICS_DELAY_MS_MAX)).await;
        let headers = request.metadata().clone();
        for of_resource in request.into_inner().resource_metrics {
            let mut sent = Sent {
                resource: texts(&of_resource.resource.unwrap().attributes),
                headers: headers.clone(),
                ..Sent::default()
            };
            let metrics = of_resource.scope_metrics.into_iter().flat_map(|scope| scope.metrics);
            metrics.for_each(|metric| sent.add(metric));
            let named = sent.resource.iter().find(|(name, _)| name == "service.instance.id");
            let node = named.unwrap().1.clone();
            let mut all = self.0.lock().unwrap();
            let (times, newest) = all.entry(node).or_default();
            (*times, *newest) = (*times + 1, sent);
        }
        Ok(Response::new(ExportMetricsServiceResponse::default()))
    }
}

impl Sent {
    fn add(&mut self, metric: Metric) {
        let (name, total) = (metric.name, i32::from(AggregationTemporality::Cumulative));
        let kind = match metric.data.unwrap() {
            Data::Sum(sum) => {
                assert!(sum.is_monotonic && sum.aggregation_temporality == total, "{name}");
                sum.data_points.into_iter().for_each(|point| self.number(&name, point));
                "counter"
            }
            Data::Gauge(gauge) => {
                gauge.data_points.into_iter().for_each(|point| self.number(&name, point));
                "gauge"
            }
            Data::Histogram(of) => {
                assert_eq!(of.aggregation_temporality, total, "{name}");
                of.data_points.into_iter().for_each(|point| self.histogram(&name, point));
                "histogram"
            }
            other => panic!("{name} is a {other:?}"),
        };
        assert!(metric.description.ends_with('.'), "{name}: {}", metric.description);
        let twice = self.families.insert(name, (kind, metric.unit));
        assert!(twice.is_none(), "{twice:?} comes twice");
    }

    fn number(&mut self, name: &str, point: NumberDataPoint) {
        assert!(point.start_time_unix_nano <= point.time_unix_nano, "{point:?}");
        let value = match point.value.unwrap() {
            Counted::AsInt(count) => count as f64,
            Counted::AsDouble(measure) => measure,
        };
        self.sample(name, &texts(&point.attributes), value);
    }

    /// With buckets that hold all up to their bounds, as Prometheus has them.
    fn histogram(&mut self, name: &str, point: HistogramDataPoint) {
        let labels = texts(&point.attributes);
        let bounds = point.explicit_bounds.iter().map(ToString::to_string);
        let mut up_to = 0;
        assert_eq!(point.bucket_counts.len(), point.explicit_bounds.len() + 1, "{name}");
        for (bound, count) in bounds.chain(["+Inf".to_owned()]).zip(&point.bucket_counts) {
            up_to += count;
            let bucket = [&labels[..], &[("le".to_owned(), bound)]].concat();
            self.sample(&format!("{name}_bucket"), &bucket, up_to as f64);
        }
        self.sample(&format!("{name}_count"), &labels, point.count as f64);
        self.sample(&format!("{name}_sum"), &labels, point.sum.unwrap());
    }

    fn sample(&mut self, name: &str, labels: &[(String, String)], value: f64) {
        let labels: Vec<String> =
            labels.iter().map(|(name, value)| format!("{name}=\"{value}\"")).collect();
        let series = match labels.join(",") {
            none if none.is_empty() => name.to_owned(),
            some => format!("{name}{{{some}}}"),
        };
        let twice = self.samples.insert(series, value);
        assert!(twice.is_none(), "a series of {name} comes twice");
    }
}

impl Told {
    fn of(span: Span, resource: &[(String, String)], headers: &Arc<MetadataMap>) -> Self {
        let named = |name| value_of(resource, name).unwrap_or_default().to_owned();
        Self {
            node: named("service.instance.id"),
            service: named("service.name"),
            resource: resource.to_vec(),
            headers: headers.clone(),
            why: span.status.as_ref().map_or_default(|status| status.message.clone()),
            kind: span.kind(),
            nanos: span.end_time_unix_nano - span.start_time_unix_nano,
            failed: span.status.is_some_and(|status| status.code() == StatusCode::Error),
            attributes: texts(&span.attributes),
            links: span.links.into_iter().map(|link| (link.trace_id, link.span_id)).collect(),
            name: span.name,
            trace: span.trace_id,
            id: span.span_id,
            parent: span.parent_span_id,
        }
    }

    pub fn attribute(&self, name: &str) -> Option<&str> {
        value_of(&self.attributes, name)
    }
}

pub fn value_of<'a>(attributes: &'a [(String, String)], name: &str) -> Option<&'a str> {
    let found = attributes.iter().find(|attribute| attribute.0 == name);
    found.map(|attribute| attribute.1.as_str())
}

fn texts(attributes: &[KeyValue]) -> Vec<(String, String)> {
    let text = |attribute: &KeyValue| {
        let value = match attribute.value.as_ref().and_then(|value| value.value.as_ref()) {
            Some(Value::StringValue(text)) => text.clone(),
            Some(Value::IntValue(number)) => number.to_string(),
            other => format!("{other:?}"),
        };
        (attribute.key.clone(), value)
    };
    attributes.iter().map(text).collect()
}
