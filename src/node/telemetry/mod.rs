//! Logs for people or programs, and spans and metrics for a collector.
//!
//! Spans are queued, and dropped when the queue is full: a collector that is slow or down costs
//! spans, never time. Nothing but our own code begins one, so the exporter never traces itself.

mod collector;
pub mod log_queue;
mod metrics;
mod points;
mod span_export;
mod traces;
mod variables;

use std::sync::Arc;
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider;
use opentelemetry_otlp::ExporterBuildError;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracerProvider,
};
use tracing::subscriber::NoSubscriber;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, filter, fmt};

use self::collector::Collector;
use self::log_queue::FlushOnDrop;
pub use self::metrics::Metrics;
use self::span_export::SpanExport;
use self::traces::TracedNode;
pub use self::traces::{Caller, OpenSpan, Origin, Traces};
use self::variables::{Signal, Variables, with_variables};
use crate::config::{Config, Log, LogFormat};
use crate::security::audit;

/// How long the exit waits for spans that were not exported yet.
const FLUSH_WITHIN: Duration = Duration::from_secs(2);

/// Why logging or tracing could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// The filter is not one.
    #[error("log.level is not a valid log filter")]
    Filter(#[from] filter::ParseError),
    /// The exporter could not be built.
    #[error("cannot use telemetry.otlp_endpoint")]
    Exporter(#[from] opentelemetry_otlp::ExporterBuildError),
    /// It is no URI.
    #[error("cannot use telemetry.otlp_endpoint")]
    Endpoint(#[from] tonic::transport::Error),
    /// Something else in this process has set up logging.
    #[error("logging is already initialised")]
    Twice(#[from] tracing_subscriber::util::TryInitError),
}

/// Logging and tracing that have been set up. To be flushed at the end.
#[must_use = "spans that were not exported yet are lost unless they are flushed"]
#[derive(Debug)]
pub struct Guard {
    provider: Option<SdkTracerProvider>,
    node: Option<Arc<TracedNode>>,
    metrics: Option<Metrics>,
    _log: FlushOnDrop,
}

/// What a node's spans and metrics are about: attributes by their names in OpenTelemetry.
pub(crate) fn resource(node_id: &str, node: &str, cluster: &str) -> Vec<(&'static str, String)> {
    vec![
        ("service.name", "coterie".to_owned()),
        ("service.instance.id", node_id.to_owned()),
        ("service.version", env!("CARGO_PKG_VERSION").to_owned()),
        ("coterie.node.name", node.to_owned()),
        ("coterie.cluster.name", cluster.to_owned()),
    ]
}

/// Sets up logging to standard error and, if there is an endpoint, the export of spans and of
/// metrics, for the whole process. Spans are exported on the current runtime.
///
/// # Errors
/// See [`TelemetryError`].
pub(crate) fn init(settings: &Config, node_id: &str) -> Result<Guard, TelemetryError> {
    let Config { log, telemetry, cluster, advertise, .. } = settings;
    let mut variables = Variables::of_process();
    let node = TracedNode {
        cluster: cluster.name.clone(),
        host: advertise.client.host().to_string(),
        port: advertise.client.port(),
        request_timeout: settings.timeouts.request,
        replica_timeout: settings.timeouts.replica,
        ignores_callers: variables.sampler_ignores_callers(telemetry.sample_ratio),
    };
    let resource = resource(node_id, settings.node.name.as_str(), &cluster.name);
    let attributes = variables.resource();
    let delay = variables.span_delay();
    let mut collector = |signal| {
        Collector::configured(signal, telemetry.otlp_endpoint.as_deref(), &mut variables)
            .map_err(|why| ExporterBuildError::InvalidConfiguration(why.to_string()))
    };
    let provider = collector(Signal::Traces)?
        .map(|to| provider(to, with_variables(&resource, &attributes), delay));
    let metrics = match telemetry.metrics_interval {
        Some(every) => collector(Signal::Metrics)?.map(|to| Metrics::new(to, every, attributes)),
        None => None,
    };
    let mut filter = EnvFilter::try_new(&log.level)?;
    // A quieter log level must not silence the audit log by accident.
    if !log.level.contains(audit::TARGET) {
        filter = filter.add_directive(format!("{}=info", audit::TARGET).parse()?);
    }
    let lines = lines(log.format).with_filter(filter);
    tracing_subscriber::registry().with(lines).try_init()?;
    for warning in variables.warnings {
        tracing::warn!("{warning}");
    }
    Ok(Guard { provider, node: Some(Arc::new(node)), metrics, _log: FlushOnDrop })
}

/// Logs what `work` does as the node's log would, before that is set up or after its end.
pub fn apart<T>(log: &Log, work: impl FnOnce() -> T) -> T {
    let _flush = FlushOnDrop;
    let subscriber = tracing_subscriber::registry().with(lines(log.format));
    tracing::subscriber::with_default(subscriber, work)
}

/// Like [`apart`], but only at the configured level, and only if no other subscriber is in place.
pub(crate) fn before_start<T>(log: &Log, work: impl FnOnce() -> T) -> T {
    let is_unset = tracing::dispatcher::get_default(tracing::Dispatch::is::<NoSubscriber>);
    // An invalid level is reported when the log starts.
    let Some(filter) = EnvFilter::try_new(&log.level).ok().filter(|_| is_unset) else {
        return work();
    };
    let _flush = FlushOnDrop;
    let subscriber = tracing_subscriber::registry().with(lines(log.format).with_filter(filter));
    tracing::subscriber::with_default(subscriber, work)
}

impl Guard {
    /// Where spans go.
    #[must_use]
    pub fn traces(&self) -> Traces {
        let tracer = self.provider.as_ref().map(|provider| provider.tracer("coterie"));
        tracer.map_or_default(Traces::new).of_node(self.node.clone())
    }

    /// Where metrics go, if they go anywhere.
    #[must_use]
    pub fn metrics(&self) -> Option<Metrics> {
        self.metrics.clone()
    }

    /// Exports what spans have been queued, for at most two seconds.
    pub async fn flush(self) {
        let Some(provider) = self.provider else { return };
        // The SDK's timeout must not come first, because it looks like a failed export.
        let limit = FLUSH_WITHIN + Duration::from_millis(100);
        let flush = tokio::task::spawn_blocking(move || provider.shutdown_with_timeout(limit));
        match tokio::time::timeout(FLUSH_WITHIN, flush).await {
            // The collector has logged a failed export.
            Ok(Ok(_)) => {}
            Ok(Err(_)) | Err(_) => tracing::warn!("timed out exporting the remaining spans"),
        }
    }
}

fn lines<S>(format: LogFormat) -> Box<dyn Layer<S> + Send + Sync>
where
    S: tracing::Subscriber + for<'a> LookupSpan<'a>,
{
    let base = fmt::layer().with_writer(|| log_queue::Writer);
    match format {
        LogFormat::Text => {
            let terminal = std::io::IsTerminal::is_terminal(&std::io::stderr());
            base.with_ansi(terminal).boxed()
        }
        LogFormat::Json => base.json().flatten_event(true).boxed(),
    }
}

/// A provider whose spans go to `collector`. All are taken: whoever begins one has decided that it
/// is wanted, before it was built.
fn provider(
    collector: Collector,
    resource: Vec<(String, String)>,
    delay: Duration,
) -> SdkTracerProvider {
    let config = BatchConfigBuilder::default().with_scheduled_delay(delay).build();
    let batches = BatchSpanProcessor::builder(SpanExport::new(collector)).with_batch_config(config);
    let attributes = resource.into_iter().map(|(name, value)| KeyValue::new(name, value));
    SdkTracerProvider::builder()
        .with_span_processor(batches.build())
        .with_sampler(Sampler::AlwaysOn)
        .with_resource(Resource::builder().with_attributes(attributes).build())
        .build()
}

#[cfg(test)]
mod tests {
    use opentelemetry::trace::SpanKind;

    use super::*;

    #[tokio::test]
    async fn a_collector_that_is_down_delays_nothing() {
        // This collector never answers and exports have no timeout, so whatever waits for one hangs.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", silent.local_addr().unwrap());
        let mut variables = Variables::new([
            ("OTEL_EXPORTER_OTLP_ENDPOINT", url),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "0".to_owned()),
        ]);
        let collector = Collector::configured(Signal::Traces, None, &mut variables);
        let provider = provider(collector.unwrap().unwrap(), Vec::new(), variables.span_delay());
        let traces = Traces::new(provider.tracer("test"));
        let spans = tokio::task::spawn_blocking(move || {
            (0..10_000)
                .filter_map(|_| traces.begin("span", SpanKind::Internal, Origin::Root))
                .count()
        });
        let hung = Duration::from_secs(120);
        let begun = tokio::time::timeout(hung, spans).await.expect("a span waits for its export");
        assert_eq!(begun.unwrap(), 10_000);
        let guard =
            Guard { provider: Some(provider), node: None, metrics: None, _log: FlushOnDrop };
        tokio::time::timeout(hung, guard.flush()).await.expect("the flush waits for an export");
    }
}
