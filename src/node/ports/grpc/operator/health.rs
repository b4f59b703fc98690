//! The gRPC health service. The name `serving` answers like `/servingz`, and the others like `/readyz`.

use std::sync::{Arc, Weak};
use std::time::Duration;

use coterie_base::metrics::Limit;
use futures_util::FutureExt as _;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::ports::admission::usage::Usage;
use crate::ports::node::Readiness;

/// The services that can be asked about; the empty name is the node as a whole.
const SERVICES: [&str; 9] = [
    "",
    "coterie.v1.Kv",
    "coterie.v1.Groups",
    "coterie.v1.Lookups",
    "coterie.v1.Registers",
    "coterie.v1.RegisterGroups",
    "coterie.v1.Admin",
    "coterie.v1.Cluster",
    "coterie.v1.Upgrade",
];
/// The name for load balancers.
const SERVING: &str = "serving";
/// How often readiness is checked, once for all watches.
const WATCH_EVERY: Duration = Duration::from_millis(500);

/// The result of both checks.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Checks {
    is_ready: bool,
    is_serving: bool,
}

impl Checks {
    fn of(backend: &impl Readiness) -> Self {
        Self {
            is_ready: backend.not_ready().is_none(),
            is_serving: backend.not_serving().is_none(),
        }
    }

    fn status(self, service: &str) -> ServingStatus {
        let passes = match service {
            SERVING => self.is_serving,
            _ if SERVICES.contains(&service) => self.is_ready,
            _ => return ServingStatus::ServiceUnknown,
        };
        if passes { ServingStatus::Serving } else { ServingStatus::NotServing }
    }
}

pub(crate) struct HealthService<B> {
    backend: B,
    status: Arc<watch::Sender<Checks>>,
    /// Every connection may have one watch. Further ones, such as those that a proxy multiplexes,
    /// share this pool.
    extra_watches: Arc<Semaphore>,
    extra_watches_max: usize,
}

impl<B: Readiness> HealthService<B> {
    /// Must be called within a tokio runtime.
    pub(crate) fn server(backend: B, extra_watches_max: usize) -> HealthServer<Self> {
        let status = Arc::new(watch::Sender::new(Checks::default()));
        tokio::spawn(keep_current(backend.clone(), Arc::downgrade(&status)).boxed());
        let extra_watches = Arc::new(Semaphore::new(extra_watches_max));
        HealthServer::new(Self { backend, status, extra_watches, extra_watches_max })
    }
}

/// Runs until the service is dropped.
async fn keep_current<B: Readiness>(backend: B, status: Weak<watch::Sender<Checks>>) {
    loop {
        tokio::time::sleep(WATCH_EVERY).await;
        let Some(status) = status.upgrade() else { return };
        if status.receiver_count() > 0 {
            refresh(&backend, &status);
        }
    }
}

fn refresh<B: Readiness>(backend: &B, status: &watch::Sender<Checks>) {
    let current = Checks::of(backend);
    status.send_if_modified(|known| std::mem::replace(known, current) != current);
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl<B: Readiness> Health for HealthService<B> {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let status = Checks::of(&self.backend).status(&request.get_ref().service);
        if status == ServingStatus::ServiceUnknown {
            let told = format!("known services are {}, {SERVING}", SERVICES[1..].join(", "));
            return Err(Status::not_found(told));
        }
        Ok(Response::new(response(status)))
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
            return Err(crate::ports::error::too_much(
                "extra health watches",
                self.extra_watches_max,
            ));
        };
        let service = request.into_inner().service;
        let (sender, receiver) = mpsc::channel(1);
        refresh(&self.backend, &self.status);
        let mut current = self.status.subscribe();
        let task = async move {
            let _place = place;
            let mut told = None;
            loop {
                let status = current.borrow_and_update().status(&service);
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
        };
        tokio::spawn(task.boxed());
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}
