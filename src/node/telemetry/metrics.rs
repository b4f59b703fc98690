//! Sends what a node counts to a collector, again and again.
//!
//! ```text
//!   every telemetry.metrics_interval:   Page ──▶ points ──▶ one call ──▶ collector
//! ```
//!
//! - One call at a time, and none is repeated: the next one says all that a lost one has said, for
//!   what is sent are totals. So a collector that is down costs nothing that has to be kept.
//! - Whether they arrive is logged when it changes, and not each time.
//! - It runs beside the data path, on the threads of the admin port.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use coterie_base::metrics::Page;
use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use opentelemetry_proto::tonic::collector::metrics::v1::metrics_service_client::MetricsServiceClient;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::collector::Collector;
use super::points;
use super::variables::with_variables;

/// Where and how often a node's metrics are sent.
#[derive(Clone, Debug)]
pub struct Metrics {
    collector: Collector,
    every: Duration,
    /// The resource attributes from the environment.
    attributes: BTreeMap<String, String>,
    /// When everything was 0.
    since: SystemTime,
}

impl Metrics {
    /// Metrics of a process that begins now.
    pub(super) fn new(
        collector: Collector,
        every: Duration,
        attributes: BTreeMap<String, String>,
    ) -> Self {
        Self { collector, every, attributes, since: SystemTime::now() }
    }

    /// Sends what `page` says until `end`, and then once more. To be run by the runtime that is to
    /// do the work.
    pub async fn send(self, page: impl Fn() -> Page + Send, end: CancellationToken) {
        let mut client = MetricsServiceClient::new(self.collector.channel());
        if let Some(encoding) = self.collector.compression {
            client = client.send_compressed(encoding).accept_compressed(encoding);
        }
        let mut ticks = interval_at(Instant::now() + self.every, self.every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let ended = tokio::select! {
                _ = ticks.tick() => false,
                () = end.cancelled() => true,
            };
            let request = {
                let page = page();
                let resource = with_variables(&page.resource, &self.attributes);
                points::request(&page, &resource, self.since, SystemTime::now())
            };
            // The collector logs a failure, and the next export makes up for it.
            let _ = self.collector.export(send(&mut client, self.collector.request(request))).await;
            if ended {
                return;
            }
        }
    }
}

async fn send(
    client: &mut MetricsServiceClient<Channel>,
    request: Request<ExportMetricsServiceRequest>,
) -> Result<(), Status> {
    match client.export(request).await?.into_inner().partial_success {
        Some(part) if part.rejected_data_points > 0 => Err(Status::invalid_argument(format!(
            "the collector rejected {} data points: {}",
            part.rejected_data_points, part.error_message
        ))),
        Some(_) | None => Ok(()),
    }
}
