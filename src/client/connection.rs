//! A gRPC channel that carries credentials.
//!
//! A channel reconnects by itself, so a request cannot know which connection it will use. TLS and
//! plaintext therefore have separate channels, and the token is added only on the way into the first.

use std::fmt;
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use coterie_base::sync::lock;
use coterie_proto::MemberStatus;
use futures_util::future::{BoxFuture, Either, MapOk};
use futures_util::{FutureExt as _, TryFutureExt as _};
use http_body_util::{BodyExt as _, Full};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::header::AUTHORIZATION;
use tonic::codegen::http::{Request, Response};
use tonic::transport::channel::ResponseFuture;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use super::connector::{Check, Connector};
use super::error::Error;
use super::proxy;
use super::tls::{TLS_NOT_OFFERED, Tls, TlsError};

/// How often a node without TLS is offered it again, at the cost of one failed handshake.
const RETRY_TLS_EVERY: Duration = Duration::from_secs(1);

type Answer = Result<Response<Body>, tonic::transport::Error>;

/// A channel to one address, for the generated gRPC clients in [`coterie_proto`].
///
/// [`ClientBuilder::channel`](super::ClientBuilder::channel) creates it. It connects when it is
/// needed, and is cheap to clone.
#[derive(Clone)]
pub struct Connection(Kind);

/// Creates connections that share one set of credentials. The default uses plaintext.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct Dialer(Option<Arc<Tls>>);

#[derive(Clone)]
#[doc(hidden)]
pub enum Kind {
    Plain(Channel),
    Secured(Arc<Secured>),
}

#[doc(hidden)]
pub struct Secured {
    tls: Arc<Tls>,
    endpoint: Endpoint,
    connector: Connector,
    /// The channel, and the configuration that was current when it was created.
    open: Mutex<Option<(Arc<ClientConfig>, Channel)>>,
    fallback: Option<Fallback>,
}

/// Plaintext, for a node that does not offer TLS yet.
struct Fallback {
    channel: Channel,
    /// When TLS is tried again. `None` while TLS is in use.
    until: Mutex<Option<Instant>>,
}

impl Dialer {
    pub(super) fn with_tls(tls: Tls) -> Self {
        Self(Some(Arc::new(tls)))
    }

    #[doc(hidden)]
    pub fn uses_tls(&self) -> bool {
        self.0.is_some()
    }

    /// The scheme of `endpoint` must be `http`. For `https`, tonic adds TLS of its own if the
    /// program enables that feature.
    #[doc(hidden)]
    pub fn connection(&self, endpoint: Endpoint, timeout: Duration) -> Connection {
        self.checked_connection(endpoint, timeout, None)
    }

    pub(super) fn checked_connection(
        &self,
        endpoint: Endpoint,
        timeout: Duration,
        check: Option<Check>,
    ) -> Connection {
        let plain =
            || endpoint.connect_with_connector_lazy(Connector::new(None, timeout, check.clone()));
        let Some(tls) = self.0.clone() else { return Connection(Kind::Plain(plain())) };
        let fallback =
            tls.allows_plaintext.then(|| Fallback { channel: plain(), until: Mutex::default() });
        // A proxy that terminates TLS expects the verified name as the authority.
        let authority = match (&tls.server_name, endpoint.uri().authority()) {
            (Some(ServerName::DnsName(name)), _) => name.as_ref().to_owned(),
            (_, address) => address.map_or_default(ToString::to_string),
        };
        let endpoint = match format!("https://{authority}").parse() {
            Ok(origin) => endpoint.origin(origin),
            Err(_) => endpoint,
        };
        let (connector, open) =
            (Connector::new(Some(tls.clone()), timeout, check), Mutex::default());
        Connection(Kind::Secured(Arc::new(Secured { tls, endpoint, connector, open, fallback })))
    }

    /// Takes note of which node's certificate to expect at which address.
    #[doc(hidden)]
    pub fn learn(&self, members: &[MemberStatus]) {
        if let Some(tls) = &self.0 {
            tls.learn(members);
        }
    }

    /// The version of the credentials that the next request carries.
    pub(super) fn version(&self) -> u64 {
        self.0.as_ref().map_or(0, |tls| tls.credentials.current().version)
    }

    /// Whether a node rejected the credentials of `version`, and the files now hold newer ones.
    pub(super) fn was_outdated(&self, version: u64, error: &Error) -> bool {
        error.code() == Code::Unauthenticated
            && self.0.as_ref().is_some_and(|tls| tls.credentials.reload().version != version)
    }
}

impl Secured {
    async fn send(self: Arc<Self>, request: Request<Body>) -> Answer {
        let Some(fallback) = &self.fallback else { return self.send_with_tls(request).await };
        // The body is buffered, because the request may have to be sent again on the other channel.
        let (head, body) = request.into_parts();
        let body = match body.collect().await {
            Ok(body) => body.to_bytes(),
            Err(error) => return Ok(Status::invalid_argument(error.to_string()).into_http()),
        };
        let copy = || Request::from_parts(head.clone(), Body::new(Full::new(body.clone())));
        if !fallback.is_in_use() {
            let answer = self.send_with_tls(copy()).await;
            if answer.is_ok() {
                fallback.end();
            }
            if !lacks_tls(&answer) {
                return answer;
            }
            fallback.begin();
        }
        // A node that demands credentials has been secured meanwhile, so the request then goes back to TLS.
        let answer = send_on(fallback.channel.clone(), copy()).await;
        if !is_unauthenticated(&answer) {
            return answer;
        }
        fallback.end();
        self.send_with_tls(copy()).await
    }

    fn send_with_tls(&self, mut request: Request<Body>) -> impl Future<Output = Answer> + use<> {
        let mut open = lock(&self.open);
        let current = self.tls.credentials.current();
        // A connection keeps its certificate. Calls on the replaced channel run to their end.
        open.take_if(|(config, _)| !Arc::ptr_eq(config, &current.config));
        let (_, channel) = open.get_or_insert_with(|| {
            let channel = self.endpoint.connect_with_connector_lazy(self.connector.clone());
            (current.config.clone(), channel)
        });
        if let Some(authorization) = &current.authorization {
            request.headers_mut().insert(AUTHORIZATION, authorization.clone());
        }
        send_on(channel.clone(), request)
    }
}

impl Fallback {
    /// Once the time is up, one request tries TLS while the others stay on plaintext.
    fn is_in_use(&self) -> bool {
        let (mut until, now) = (lock(&self.until), Instant::now());
        let Some(until) = until.as_mut() else { return false };
        let is_due = now >= *until;
        if is_due {
            *until = now + RETRY_TLS_EVERY;
        }
        !is_due
    }

    fn begin(&self) {
        *lock(&self.until) = Some(Instant::now() + RETRY_TLS_EVERY);
    }

    fn end(&self) {
        *lock(&self.until) = None;
    }
}

impl Service<Request<Body>> for Connection {
    type Response = Response<Body>;
    type Error = tonic::transport::Error;
    type Future = MapOk<
        Either<ResponseFuture, BoxFuture<'static, Answer>>,
        fn(Response<Body>) -> Response<Body>,
    >;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        match &mut self.0 {
            Kind::Plain(channel) => channel.poll_ready(cx),
            Kind::Secured(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let response = match &mut self.0 {
            Kind::Plain(channel) => Either::Left(channel.call(request)),
            Kind::Secured(secured) => Either::Right(secured.clone().send(request).boxed()),
        };
        response.map_ok(proxy::translate)
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("tls", &matches!(self.0, Kind::Secured(_))).finish()
    }
}

async fn send_on(mut channel: Channel, request: Request<Body>) -> Answer {
    poll_fn(|cx| channel.poll_ready(cx)).await?;
    channel.call(request).await
}

fn lacks_tls(answer: &Answer) -> bool {
    let failure = answer.as_ref().err().and_then(|error| TlsError::among(error));
    failure.is_some_and(|failure| failure.reason == TLS_NOT_OFFERED)
}

/// A node refuses such a request before it starts any work.
fn is_unauthenticated(answer: &Answer) -> bool {
    let status = answer.as_ref().ok().and_then(|it| Status::from_header_map(it.headers()));
    status.is_some_and(|status| status.code() == Code::Unauthenticated)
}
