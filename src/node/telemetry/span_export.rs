//! Sends batches of spans to a collector.
//!
//! The SDK's batch processor calls this on a thread of its own. The call itself runs on a tokio
//! runtime, which has the timers and the connection.

use std::sync::Arc;
use std::time::Duration;

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_client::TraceServiceClient;
use opentelemetry_proto::transform::common::tonic::ResourceAttributesWithSchema;
use opentelemetry_proto::transform::trace::tonic::group_spans_by_resource_and_scope;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::{OTelSdkError, OTelSdkResult};
use opentelemetry_sdk::trace::{SpanData, SpanExporter};
use tokio::runtime::Handle;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::collector::Collector;

/// The pauses before the retries of a batch. They bridge a reconnect, but not an outage.
const RETRY_PAUSES_MS: [u64; 3] = [100, 200, 400];
/// The statuses that OTLP defines as retryable.
const RETRYABLE: [Code; 6] = [
    Code::Cancelled,
    Code::DeadlineExceeded,
    Code::Aborted,
    Code::OutOfRange,
    Code::Unavailable,
    Code::DataLoss,
];

#[derive(Debug)]
pub(super) struct SpanExport {
    collector: Arc<Collector>,
    client: TraceServiceClient<Channel>,
    resource: ResourceAttributesWithSchema,
    runtime: Handle,
}

impl SpanExport {
    /// Exports on the current runtime.
    pub(super) fn new(collector: Collector) -> Self {
        let mut client = TraceServiceClient::new(collector.channel());
        if let Some(encoding) = collector.compression {
            client = client.send_compressed(encoding).accept_compressed(encoding);
        }
        let resource = ResourceAttributesWithSchema::default();
        Self { collector: Arc::new(collector), client, resource, runtime: Handle::current() }
    }
}

impl SpanExporter for SpanExport {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let resource_spans = group_spans_by_resource_and_scope(batch, &self.resource);
        let request = ExportTraceServiceRequest { resource_spans };
        let (collector, client) = (self.collector.clone(), self.client.clone());
        let export = async move { collector.export(send(&collector, client, request)).await };
        let exported = self.runtime.spawn(export).await;
        exported
            .unwrap_or_else(|error| Err(error.to_string()))
            .map_err(OTelSdkError::InternalFailure)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.resource = resource.into();
    }
}

async fn send(
    collector: &Collector,
    mut client: TraceServiceClient<Channel>,
    request: ExportTraceServiceRequest,
) -> Result<(), Status> {
    let mut pauses = RETRY_PAUSES_MS.into_iter();
    let response = loop {
        match (client.export(collector.request(request.clone())).await, pauses.next()) {
            (Err(status), Some(pause)) if RETRYABLE.contains(&status.code()) => {
                tokio::time::sleep(Duration::from_millis(pause)).await;
            }
            (response, _) => break response?.into_inner(),
        }
    };
    match response.partial_success {
        Some(part) if part.rejected_spans > 0 => Err(Status::invalid_argument(format!(
            "the collector rejected {} spans: {}",
            part.rejected_spans, part.error_message
        ))),
        Some(_) | None => Ok(()),
    }
}
