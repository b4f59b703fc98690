//! The health service of gRPC: a node serves if it is ready.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::backend::Backend;
use super::usage::Usage;
use crate::metrics::Limit;

/// The services that can be asked about; the empty name is the node as a whole.
const SERVICES: [&str; 5] =
    ["", "coterie.v1.Kv", "coterie.v1.Admin", "coterie.v1.Cluster", "coterie.v1.Upgrade"];
/// How often readiness is checked, once for all watches.
const WATCH_EVERY: Duration = Duration::from_millis(500);

pub(super) struct HealthService<B> {
    backend: B,
    status: Arc<watch::Sender<ServingStatus>>,
    /// Every connection may have one watch. Further ones, such as those that a proxy multiplexes,
    /// share this pool.
    extra_watches: Arc<Semaphore>,
    extra_watches_max: usize,
}

impl<B: Backend> HealthService<B> {
    /// Must be called within a tokio runtime.
    pub(super) fn server(backend: B, extra_watches_max: usize) -> HealthServer<Self> {
        let status = Arc::new(watch::Sender::new(ServingStatus::Unknown));
        tokio::spawn(keep_current(backend.clone(), Arc::downgrade(&status)));
        let extra_watches = Arc::new(Semaphore::new(extra_watches_max));
        HealthServer::new(Self { backend, status, extra_watches, extra_watches_max })
    }
}

/// Runs until the service is dropped.
async fn keep_current<B: Backend>(backend: B, status: Weak<watch::Sender<ServingStatus>>) {
    loop {
        tokio::time::sleep(WATCH_EVERY).await;
        let Some(status) = status.upgrade() else { return };
        if status.receiver_count() > 0 {
            refresh(&backend, &status);
        }
    }
}

fn refresh<B: Backend>(backend: &B, status: &watch::Sender<ServingStatus>) {
    let current = health(backend);
    status.send_if_modified(|known| std::mem::replace(known, current) != current);
}

fn health<B: Backend>(backend: &B) -> ServingStatus {
    match backend.not_ready() {
        None => ServingStatus::Serving,
        Some(_) => ServingStatus::NotServing,
    }
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl<B: Backend> Health for HealthService<B> {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        if !SERVICES.contains(&request.get_ref().service.as_str()) {
            let told = format!("known services are {}", SERVICES[1..].join(", "));
            return Err(Status::not_found(told));
        }
        Ok(Response::new(response(health(&self.backend))))
    }

    type WatchStream = ReceiverStream<Result<HealthCheckResponse, Status>>;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let own = request.extensions().get::<Arc<Usage>>().and_then(|usage| usage.take_watch());
        let Some(place) = own.or_else(|| self.extra_watches.clone().try_acquire_owned().ok())
        else {
            Limit::HealthWatches.reached(self.extra_watches_max);
            return Err(super::error::too_much("extra health watches", self.extra_watches_max));
        };
        let known = SERVICES.contains(&request.get_ref().service.as_str());
        let (sender, receiver) = mpsc::channel(1);
        refresh(&self.backend, &self.status);
        let mut current = self.status.subscribe();
        tokio::spawn(async move {
            let _place = place;
            let mut told = None;
            loop {
                let status = if known {
                    *current.borrow_and_update()
                } else {
                    ServingStatus::ServiceUnknown
                };
                if told != Some(status) {
                    told = Some(status);
                    if sender.send(Ok(response(status))).await.is_err() {
                        return;
                    }
                }
                tokio::select! {
                    Ok(()) = current.changed() => {}
                    () = sender.closed() => return,
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}
