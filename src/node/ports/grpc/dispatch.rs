//! Takes a gRPC call to its service, in these steps:
//!
//! 1. Check the caller's role, and that the call is meant for this node and cluster.
//! 2. Charge the call to the request pool. From here on, the client's timeout applies.
//! 3. Wait for the connection's backlog to be read, so that a cancelled call does not run.
//! 4. Receive the request. Only an admitted caller can therefore make the node buffer one.
//! 5. Call the service, directly or through tonic. Just after a stall, a Set or Delete waits first.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{HeaderValue, Request, Response};
use coterie_base::metrics::Limit;
use coterie_health::top::origin::Origin;
use coterie_proto as proto;
use coterie_proto::admin_server::AdminServer;
use coterie_proto::cluster_server::ClusterServer;
use coterie_proto::diagnostics_server::DiagnosticsServer;
use coterie_proto::fencing_server::FencingServer;
use coterie_proto::groups_server::{Groups as _, GroupsServer};
use coterie_proto::healing_server::HealingServer;
use coterie_proto::identity::FINGERPRINT;
use coterie_proto::kv_server::{Kv as _, KvServer};
use coterie_proto::lookups_server::LookupsServer;
use coterie_proto::register_admin_server::RegisterAdminServer;
use coterie_proto::register_groups_server::{RegisterGroups as _, RegisterGroupsServer};
use coterie_proto::registers_server::{Registers as _, RegistersServer};
use coterie_proto::upgrade_server::UpgradeServer;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::codegen::Service as _;
use tonic::service::Routes;
use tonic::{Code, Status};

use super::data::groups::GroupService;
use super::data::kv::KvService;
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
use crate::ports::admission::memory::{Need, Pool, tab};
use crate::ports::admission::usage::Usage;
use crate::ports::admission::{guard, identity};
use crate::ports::calls::Calls;
use crate::ports::grpc::arriving::{self, Limits, Received};
use crate::ports::grpc::gzip::{self, Decompressed};
use crate::ports::grpc::request_body::RequestBody;
use crate::ports::grpc::unary;
use crate::ports::grpc::unsent::{self, CALL_BYTES};
use crate::ports::methods::{Category, Handler, Method, Property};
use crate::ports::node::NodeApi;
use crate::ports::settings::Settings;
use crate::ports::transport::stalls::Stalls;
use crate::ports::{error, request};
use crate::security::Security;

/// Enough for the largest admin command, which names as many nodes as a cluster can have.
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
    pool: Arc<Pool>,
    /// Whether a call may get a span, which names its connection.
    is_tracing: bool,
    pub(super) stalls: Stalls,
}

type Pending = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

impl<B: NodeApi> Dispatch<B> {
    pub(crate) fn new(backend: B, settings: Settings) -> Self {
        let bytes_max = settings.request_bytes_max();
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
            pool: backend.pool().clone(),
            is_tracing: backend.traces().are_on(),
            stalls: Stalls::default(),
        }
    }

    /// Answers a call that has arrived on the connection with this `usage`. It starts once `hold`
    /// is cancelled.
    pub(crate) async fn call(
        &self,
        method: Method,
        request: Request<RequestBody>,
        usage: Arc<Usage>,
        hold: Option<CancellationToken>,
    ) -> Response<Body> {
        let (mut head, body) = request.into_parts();
        let is_for_keys = method.is_for_keys();
        let audit = match guard::admit(self.security.as_ref(), method, &mut head, &usage) {
            Ok(audit) => audit,
            Err(status) => {
                self.calls.count_refused(method, status.code());
                return status.into_http();
            }
        };
        let fingerprint = match identity::check(&self.keys.backend, &head, is_for_keys) {
            Ok(fingerprint) => fingerprint,
            Err(status) => return audit.end(status.into_http()),
        };
        // Only spans and health watches need the connection, so an untraced call for keys saves the allocation.
        if self.is_tracing || !is_for_keys {
            head.extensions.insert(usage.clone());
        }
        let (account, origin) = (usage.account.clone(), Origin::new(usage.address()));
        let (_stream, limit) = (usage.wait(), request::client_timeout(&head.headers));
        let answer = pin!(async {
            let routed = pin!(async {
                if let Err(status) = self.charge_call(method, &head) {
                    return status.into_http();
                }
                if let Some(hold) = hold {
                    hold.cancelled().await;
                }
                if method.category == Category::Reflection {
                    return self.reflect(head, body).await;
                }
                if !method.is_known() || gzip::is_unsupported(&head.headers) {
                    // tonic produces the error. It gets an empty body, so that it does not wait for the request.
                    return self.call_service(head, Body::empty(), false).await;
                }
                let request = match arriving::receive(body, self.limits(method)).await {
                    Ok(request) => request,
                    Err(status) => return status.into_http(),
                };
                let is_held = method.is(Property::HeldAfterStall);
                let call = pin!(self.route(method, head, request));
                if is_held { self.stalls.guard(call).await } else { call.await }
            });
            let routed = pin!(tab::of_call(account, origin.scope(routed)));
            let response = match limit {
                Some(limit) => within(limit, routed).await,
                None => routed.await,
            };
            Ok::<_, !>(self.explain(response, is_for_keys))
        });
        let Ok(mut response) = self.calls.time(method, answer).await;
        if let Some(fingerprint) = fingerprint {
            response.headers_mut().insert(FINGERPRINT, fingerprint);
        }
        audit.end(response)
    }

    /// Charges the call's own overhead. Watches, and probes without credentials, must leave room for other calls.
    fn charge_call(&self, method: Method, head: &Parts) -> Result<(), Status> {
        let is_lasting = method.is(Property::Lasting) || self.is_open_probe(method);
        let need = if is_lasting { Need::Lasting } else { Need::Urgent };
        let bytes = CALL_BYTES + head.headers.values().map(HeaderValue::len).sum::<usize>();
        if tab::try_resize(bytes, need) { Ok(()) } else { Err(error::no_memory(&self.pool)) }
    }

    async fn route(&self, method: Method, head: Parts, request: Received) -> Response<Body> {
        if method.handler != Handler::Tonic && !head.headers.contains_key(&gzip::ENCODING) {
            // A request that is not exactly one decodable message falls through to tonic, which reports any error.
            let message = request.only_message();
            macro_rules! unary_methods {
                ($($handler:ident => $service:ident.$function:ident,)+) => {
                    match method.handler {
                        $(Handler::$handler => if let Some(message) = unary::decode(message) {
                            drop(request);
                            let answer = self.$service.$function(unary::request(head, message));
                            return unary::response(answer.await);
                        })+
                        Handler::Tonic => {}
                    }
                };
            }
            unary_methods! {
                KvGet => keys.get,
                KvSet => keys.set,
                KvDelete => keys.delete,
                KvBatchGet => keys.batch_get,
                KvBatchSet => keys.batch_set,
                GroupsQuery => groups.query,
                GroupsGet => groups.get,
                GroupsSet => groups.set,
                RegistersGet => registers.get,
                RegistersSet => registers.set,
                RegistersIncrement => registers.increment,
                RegisterGroupsTransact => register_groups.transact,
                RegisterGroupsCommit => register_groups.commit,
                RegisterGroupsQuery => register_groups.query,
            }
        }
        self.route_through_tonic(method, head, request).await
    }

    fn route_through_tonic(&self, method: Method, mut head: Parts, request: Received) -> Pending {
        let mut body = Body::new(request);
        if gzip::take_header(&mut head.headers) {
            let bytes_max = self.limits(method).bytes_max;
            body = Body::new(Decompressed::new(body, bytes_max, Some(self.pool.clone())));
        }
        self.call_service(head, body, method.is(Property::Paged))
    }

    /// A reflection stream can stay open for any time, so its requests are passed on as they arrive.
    fn reflect(&self, mut head: Parts, body: RequestBody) -> Pending {
        let mut body = guard::renewing(Body::new(body), &head);
        if gzip::take_header(&mut head.headers) {
            body = Body::new(Decompressed::new(body, REFLECTION_BYTES_MAX, None));
        }
        self.call_service(head, body, true)
    }

    /// Calls a service through tonic. `goes_on` says that the response is a stream, whose messages are each charged.
    fn call_service(&self, head: Parts, body: Body, goes_on: bool) -> Pending {
        let answer = self.routes.clone().call(Request::from_parts(head, body));
        Box::pin(async move {
            let Ok(response) = answer.await;
            unsent::response(response, goes_on)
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

    fn limits(&self, method: Method) -> Limits<'_> {
        let bytes_max = if method.is_for_keys() {
            self.request_bytes_max()
        } else if self.is_open_probe(method) {
            HEALTH_BYTES_MAX
        } else {
            ADMIN_BYTES_MAX
        };
        Limits { pool: &self.pool, bytes_max, within: self.keys.settings.request_timeout }
    }

    /// Whether a call needs no credentials, although others do.
    fn is_open_probe(&self, method: Method) -> bool {
        self.security.is_some() && method.category == Category::Health
    }
}

/// Whether a call takes little CPU time, so that it may delay the other calls of its connection.
pub(crate) fn is_small(method: Method, request: &Request<RequestBody>) -> bool {
    method.is(Property::Small) && !request.headers().contains_key(&gzip::ENCODING)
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
        (Ok(v1), Ok(v1alpha)) => routes
            .add_service(v1.max_decoding_message_size(REFLECTION_BYTES_MAX))
            .add_service(v1alpha.max_decoding_message_size(REFLECTION_BYTES_MAX)),
        (Err(error), _) | (_, Err(error)) => {
            // The descriptors are compiled in, so only a broken build gets here.
            tracing::error!(%error, "reflection is not available");
            routes
        }
    }
}
