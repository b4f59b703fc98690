//! The way of a call to its service: access and identity checks, its deadline, and its metrics.

use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{Request, Response};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::codegen::Service as _;
use tonic::service::Routes;
use tonic::{Code, Status};

use super::data::groups::GroupService;
use super::data::kv::{self, KvService};
use super::data::lookups::LookupService;
use super::data::register_groups::RegisterGroupService;
use super::data::registers::RegisterService;
use super::operator::admin::AdminService;
use super::operator::cluster::ClusterService;
use super::operator::diagnostics::DiagnosticsService;
use super::operator::fencing::FencingService;
use super::operator::healing::HealingService;
use super::operator::health::HealthService;
use super::operator::register_admin::RegisterAdminService;
use super::operator::upgrade::UpgradeService;
use crate::base::metrics::Limit;
use crate::health::top::origin::Origin;
use crate::ports::admission::arriving::{Arriving, Room};
use crate::ports::admission::caller::SMALL_BYTES;
use crate::ports::admission::gate::{Gate, Place};
use crate::ports::admission::guard;
use crate::ports::admission::identity;
use crate::ports::admission::usage::Usage;
use crate::ports::calls::Calls;
use crate::ports::grpc::gzip::{self, Decompressed};
use crate::ports::grpc::request_body::RequestBody;
use crate::ports::grpc::unary;
use crate::ports::node::NodeApi;
use crate::ports::settings::Settings;
use crate::ports::transport::stalls::Stalls;
use crate::ports::{error, request};
use crate::proto;
use crate::proto::admin_server::AdminServer;
use crate::proto::cluster_server::ClusterServer;
use crate::proto::diagnostics_server::DiagnosticsServer;
use crate::proto::fencing_server::FencingServer;
use crate::proto::groups_server::{Groups as _, GroupsServer};
use crate::proto::healing_server::HealingServer;
use crate::proto::identity::FINGERPRINT;
use crate::proto::kv_server::{Kv as _, KvServer};
use crate::proto::lookups_server::LookupsServer;
use crate::proto::register_admin_server::RegisterAdminServer;
use crate::proto::register_groups_server::{RegisterGroups as _, RegisterGroupsServer};
use crate::proto::registers_server::{Registers as _, RegistersServer};
use crate::proto::upgrade_server::UpgradeServer;
use crate::security::Security;

/// The largest order of an operator: one that names as many nodes as a cluster can have.
const ADMIN_BYTES_MAX: usize = 1 << 20;
/// A reflection request names one symbol or file.
const REFLECTION_BYTES_MAX: usize = 16 << 10;
/// A health request names one service.
const HEALTH_BYTES_MAX: usize = 1 << 10;

/// The services of the client port.
pub(crate) struct Dispatch<B: NodeApi> {
    keys: Arc<KvService<B>>,
    groups: Arc<GroupService<B>>,
    registers: Arc<RegisterService<B>>,
    register_groups: Arc<RegisterGroupService<B>>,
    /// All services, for the calls that do not take the [`unary`] path.
    routes: Routes,
    security: Option<Security>,
    calls: Arc<Calls>,
    room: Arc<Room>,
    /// The bytes of large transactions.
    transactions: Gate,
    /// Whether a call may get a span, which names its connection.
    is_tracing: bool,
    pub(super) stalls: Stalls,
}

type Pending = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

impl<B: NodeApi> Dispatch<B> {
    pub(crate) fn new(backend: B, settings: Settings) -> Self {
        let bytes_max = settings.request_bytes_max();
        let room = Arc::new(Room::new(kv::bytes_max(&settings), settings.request_timeout));
        let admin = AdminServer::new(AdminService(backend.clone()));
        let health = HealthService::server(backend.clone(), settings.connections_max);
        let keys = Arc::new(KvService::new(backend.clone(), settings));
        let groups = Arc::new(GroupService(keys.clone()));
        let registers = Arc::new(RegisterService::new(keys.clone()));
        let register_groups = Arc::new(RegisterGroupService(keys.clone()));
        let routes = Routes::new(admin.max_decoding_message_size(ADMIN_BYTES_MAX))
            .add_service(KvServer::from_arc(keys.clone()).max_decoding_message_size(bytes_max))
            .add_service(
                GroupsServer::from_arc(groups.clone()).max_decoding_message_size(bytes_max),
            )
            .add_service(
                RegistersServer::from_arc(registers.clone()).max_decoding_message_size(bytes_max),
            )
            .add_service(
                RegisterGroupsServer::from_arc(register_groups.clone())
                    .max_decoding_message_size(bytes_max),
            )
            .add_service(
                LookupsServer::new(LookupService(keys.clone()))
                    .max_decoding_message_size(bytes_max),
            )
            .add_service(UpgradeServer::new(UpgradeService(backend.clone())))
            .add_service(ClusterServer::new(ClusterService(backend.clone())))
            .add_service(RegisterAdminServer::new(RegisterAdminService(backend.clone())))
            .add_service(FencingServer::new(FencingService(backend.clone())))
            .add_service(DiagnosticsServer::new(DiagnosticsService(backend.clone())))
            .add_service(HealingServer::new(HealingService(backend.clone())))
            .add_service(health);
        Self {
            keys,
            groups,
            registers,
            register_groups,
            routes: with_reflection(routes).prepare(),
            security: backend.security(),
            calls: backend.calls(),
            room,
            transactions: Gate::new(
                Limit::RequestBuffer,
                "bytes of transactions",
                backend.transaction_pool(),
            ),
            is_tracing: backend.traces().are_on(),
            stalls: Stalls::default(),
        }
    }

    /// Answers a call that has arrived on the connection with this `usage`. It starts once `hold`
    /// is cancelled.
    pub(crate) async fn call(
        &self,
        request: Request<RequestBody>,
        usage: Arc<Usage>,
        hold: Option<CancellationToken>,
    ) -> Response<Body> {
        let (mut head, body) = request.into_parts();
        let path = head.uri.path();
        let (method, is_for_keys) = (self.calls.method(path), is_for_keys(path));
        let audit = match guard::admit(self.security.as_ref(), &mut head, &usage) {
            Ok(audit) => audit,
            Err(status) => {
                self.calls.count_refused(head.uri.path(), status.code());
                return status.into_http();
            }
        };
        let fingerprint = match identity::check(&self.keys.backend, &head, is_for_keys) {
            Ok(fingerprint) => fingerprint,
            Err(status) => return audit.end(status.into_http()),
        };
        if self.is_tracing || !is_for_keys {
            head.extensions.insert(usage.clone());
        }
        let (caller, origin) = (usage.caller.clone(), Origin::new(usage.address()));
        let (_stream, limit) = (usage.wait(), request::client_timeout(&head.headers));
        let answer = pin!(async {
            let routed = pin!(async {
                if let Some(hold) = hold {
                    hold.cancelled().await;
                }
                let is_write = is_write(head.uri.path());
                let call = pin!(self.route(head, body));
                if is_write { self.stalls.guard(call).await } else { call.await }
            });
            let routed = pin!(caller.serve(origin.scope(routed)));
            let response = match limit {
                Some(limit) => within(limit, routed).await,
                None => routed.await,
            };
            Ok::<_, Infallible>(self.explain(response, is_for_keys))
        });
        let Ok(mut response) = self.calls.time(method, answer).await;
        if let Some(fingerprint) = fingerprint {
            response.headers_mut().insert(FINGERPRINT, fingerprint);
        }
        audit.end(response)
    }

    async fn route(&self, head: Parts, body: RequestBody) -> Response<Body> {
        let mut body = Arriving::new(body, self.room_for(head.uri.path()));
        if is_for_keys(head.uri.path()) && !head.headers.contains_key(&gzip::ENCODING) {
            let message = match unary::whole_message(&mut body).await {
                Ok(message) => message,
                Err(status) => return status.into_http(),
            };
            macro_rules! unary_methods {
                ($($path:literal => $service:ident.$method:ident,)+) => {
                    match head.uri.path() {
                        $($path => if let Some(message) = unary::decode(message) {
                            if let Err(status) = unary::skip_rest(&mut body).await {
                                return status.into_http();
                            }
                            drop(body);
                            let answer = self.$service.$method(unary::request(head, message));
                            return unary::response(answer.await);
                        })+
                        _ => {}
                    }
                };
            }
            // A watch is left out, because it would keep the connection's read buffer for long.
            unary_methods! {
                "/coterie.v1.Kv/Get" => keys.get,
                "/coterie.v1.Kv/Set" => keys.set,
                "/coterie.v1.Kv/Delete" => keys.delete,
                "/coterie.v1.Kv/BatchGet" => keys.batch_get,
                "/coterie.v1.Kv/BatchSet" => keys.batch_set,
                "/coterie.v1.Groups/Query" => groups.query,
                "/coterie.v1.Groups/Get" => groups.get,
                "/coterie.v1.Groups/Set" => groups.set,
                "/coterie.v1.Registers/Get" => registers.get,
                "/coterie.v1.Registers/Set" => registers.set,
                "/coterie.v1.Registers/Increment" => registers.increment,
                "/coterie.v1.RegisterGroups/Transact" => register_groups.transact,
                "/coterie.v1.RegisterGroups/Commit" => register_groups.commit,
                "/coterie.v1.RegisterGroups/Query" => register_groups.query,
            }
        }
        let _place = match self.admit_transaction(&head, &mut body).await {
            Ok(place) => place,
            Err(status) => return status.into_http(),
        };
        self.route_through_tonic(head, body).await
    }

    /// Admits a large transaction by its announced size, so that one that is refused takes no memory.
    async fn admit_transaction(
        &self,
        head: &Parts,
        body: &mut Arriving<RequestBody>,
    ) -> Result<Option<Place<&Gate>>, Status> {
        if !head.uri.path().starts_with("/coterie.v1.RegisterGroups/") {
            return Ok(None);
        }
        let bytes = unary::announced_bytes(body).await?;
        // A larger one is refused for its size, which is no reason to retry it.
        let is_large = (SMALL_BYTES..=self.request_bytes_max()).contains(&bytes);
        is_large.then(|| Gate::enter(&self.transactions, bytes)).transpose()
    }

    fn route_through_tonic(&self, mut head: Parts, body: Arriving<RequestBody>) -> Pending {
        let is_gzip = gzip::take_header(&mut head.headers);
        let path = head.uri.path();
        // The decompressed request stays in memory until the call ends.
        let mut reservation = None;
        let body = if path.starts_with("/grpc.reflection.") {
            // Its client may take any time between two questions.
            let body = guard::renewing(Body::new(body.into_inner()), &head);
            if is_gzip {
                Body::new(Decompressed::new(body, REFLECTION_BYTES_MAX, None))
            } else {
                body
            }
        } else if is_gzip {
            let body = body.shared();
            reservation = Some(body.reservation());
            let limit = if is_for_keys(path) { self.request_bytes_max() } else { ADMIN_BYTES_MAX };
            Body::new(Decompressed::new(Body::new(body), limit, reservation.clone()))
        } else {
            Body::new(body)
        };
        let answer = self.routes.clone().call(Request::from_parts(head, body));
        Box::pin(async move {
            let (Ok(response), _held) = (answer.await, reservation);
            response
        })
    }

    /// Adds what tonic's own errors leave out.
    fn explain(&self, mut response: Response<Body>, is_for_keys: bool) -> Response<Body> {
        let status = response.headers().get(Status::GRPC_STATUS);
        match status.map(|code| Code::from_bytes(code.as_bytes())) {
            // Only an oversized request has this code.
            Some(Code::OutOfRange) => {
                let bytes_max = is_for_keys.then(|| self.request_bytes_max());
                Limit::RequestSize.reached(bytes_max);
                if let Some(bytes_max) = bytes_max
                    && !response.headers().contains_key("grpc-status-details-bin")
                {
                    return error::too_large(bytes_max).into_http();
                }
            }
            Some(Code::Unimplemented) => gzip::advertise(response.headers_mut()),
            _ => {}
        }
        response
    }

    fn request_bytes_max(&self) -> usize {
        self.keys.settings.request_bytes_max()
    }

    /// Probes need no credentials, so they must not use up the room of authenticated calls.
    fn room_for(&self, path: &str) -> Arc<Room> {
        if self.security.is_some() && path.starts_with("/grpc.health.") {
            Arc::new(Room::new(HEALTH_BYTES_MAX, self.keys.settings.request_timeout))
        } else {
            self.room.clone()
        }
    }
}

/// Whether a call takes little CPU time, so that it may delay the other calls of its connection.
pub(crate) fn is_small(request: &Request<RequestBody>) -> bool {
    let path = request.uri().path();
    is_for_keys(path)
        && ["/Get", "/Set", "/Delete", "/Increment"].iter().any(|it| path.ends_with(it))
        && !request.headers().contains_key(&gzip::ENCODING)
}

/// Whether a call is for the `Kv`, `Groups`, `Lookups`, `Registers` or `RegisterGroups` service.
fn is_for_keys(path: &str) -> bool {
    [
        "/coterie.v1.Kv/",
        "/coterie.v1.Groups/",
        "/coterie.v1.Lookups/",
        "/coterie.v1.Registers/",
        "/coterie.v1.RegisterGroups/",
    ]
    .iter()
    .any(|it| path.starts_with(it))
}

/// Whether a call sets or deletes keys, items or a register.
fn is_write(path: &str) -> bool {
    path.ends_with("Set") || path.ends_with("/Delete") || path.ends_with("/DeleteRange")
}

/// Abandons a call at its client's deadline.
async fn within(limit: Duration, call: impl Future<Output = Response<Body>>) -> Response<Body> {
    tokio::time::timeout(limit, call).await.unwrap_or_else(|_| error::expired().into_http())
}

/// Both versions of the reflection service: tools still ask for the older one first.
fn with_reflection(routes: Routes) -> Routes {
    let builder = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(proto::DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            // The `google.rpc` types, which tools need to decode error details.
            .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
    };
    match (builder().build_v1(), builder().build_v1alpha()) {
        (Ok(v1), Ok(v1alpha)) => routes.add_service(v1).add_service(v1alpha),
        (Err(error), _) | (_, Err(error)) => {
            // The descriptors are compiled in: only a defect of the build leads here.
            tracing::error!(%error, "reflection is not available");
            routes
        }
    }
}
