//! The client against a server that authenticates as a node does, and answers every call.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use coterie_base::sync::lock;
use coterie_client::security::{Mode, Stream};
use coterie_client::{Client, ClientBuilder, Error, ErrorKind, Options};
use coterie_proto::kv_client::KvClient;
use coterie_proto::{GetRequest, MemberStatus};
use h2::server::SendResponse;
use tokio::net::{TcpListener, TcpStream};
use tonic::Status;
use tonic::codegen::http::header::AUTHORIZATION;
use tonic::codegen::http::{HeaderMap, HeaderValue, Response};

use crate::security;
use crate::security::testing::Fixture;
use crate::security::{AuthError, Caller, Port, Security, Step};

const DAY: Duration = Duration::from_hours(24);

struct Node {
    address: String,
    security: Mutex<Option<Security>>,
    /// For each request: the user, or how it was sent.
    callers: Mutex<Vec<String>>,
}

impl Node {
    async fn start(security: Option<Security>) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let node = Arc::new(Self { address, security: security.into(), callers: Mutex::default() });
        let serving = node.clone();
        tokio::spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                tokio::spawn(serving.clone().serve(tcp));
            }
        });
        node
    }

    fn security(&self) -> Option<Security> {
        lock(&self.security).clone()
    }

    async fn serve(self: Arc<Self>, tcp: TcpStream) -> Option<()> {
        let stream = match self.security() {
            Some(security) => security::accept(tcp, &security, Port::Client).await.ok()?,
            None => Stream::Plain(tcp),
        };
        let caller = stream.is_tls().then(|| Caller::new(stream.peer_chain()));
        let mut connection = h2::server::handshake(stream).await.ok()?;
        loop {
            let (request, respond) = connection.accept().await?.ok()?;
            let token = request.headers().get(AUTHORIZATION).map(HeaderValue::as_bytes);
            let user = match (self.security(), &caller) {
                (Some(security), Some(caller)) => {
                    security.authenticate(caller, token).map(|user| user.name().to_owned())
                }
                _ if token.is_some() => Ok("a token in plaintext".to_owned()),
                (Some(security), None) if security.is_enforced() => Err(AuthError::Missing),
                _ => Ok("plaintext".to_owned()),
            };
            lock(&self.callers).push(user.clone().unwrap_or_else(|error| error.reason().into()));
            tokio::spawn(async move {
                let mut body = request.into_body();
                while body.data().await.is_some_and(|data| data.is_ok()) {}
                answer(respond, user.err())
            });
        }
    }

    fn client(&self, builder: &ClientBuilder) -> Client {
        let connect_timeout = Duration::from_secs(5);
        let options = Options { pinned: true, connect_timeout, ..Options::default() };
        builder.clone().options(options).connect([&self.address]).unwrap()
    }

    /// Writes a key, and returns whom the node took the client for.
    async fn user_of(&self, client: &Client) -> String {
        client.set("key", "value").await.unwrap();
        lock(&self.callers).last().unwrap().clone()
    }

    async fn failure(&self, builder: &ClientBuilder) -> Error {
        let error = self.client(builder).set("key", "value").await.unwrap_err();
        assert!(error.outcome_is_known(), "{error}");
        error
    }
}

/// Sends an empty message, or the refusal.
fn answer(mut respond: SendResponse<Bytes>, refusal: Option<AuthError>) -> Result<(), h2::Error> {
    if let Some(refusal) = refusal {
        let response = Status::unauthenticated(refusal.to_string()).into_http::<()>();
        return respond.send_response(response, true).map(drop);
    }
    let mut body = respond.send_response(Response::new(()), false)?;
    body.send_data(Bytes::from_static(&[0; 5]), false)?;
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    body.send_trailers(trailers)
}

async fn secured() -> (Fixture, Arc<Node>) {
    let fixture = Fixture::new(&["node-0"]);
    fixture.directory.add_client("app", &["write"], DAY).unwrap();
    let node = Node::start(Some(fixture.load("node-0", Mode::Enforced))).await;
    (fixture, node)
}

fn with_token(fixture: &Fixture) -> ClientBuilder {
    let directory = &fixture.directory;
    Client::builder().ca_file(directory.ca_file()).token_file(directory.token_file("admin"))
}

fn with_certificate(fixture: &Fixture) -> ClientBuilder {
    let (certificate, key) = fixture.directory.client_files("app");
    Client::builder().ca_file(fixture.directory.ca_file()).identity_files(certificate, key)
}

#[tokio::test]
async fn a_token_or_a_certificate_names_the_user() {
    let (fixture, node) = secured().await;
    assert_eq!(node.user_of(&node.client(&with_token(&fixture))).await, "admin");
    assert_eq!(node.user_of(&node.client(&with_certificate(&fixture))).await, "app");
    let channel = with_token(&fixture).channel(&format!("https://{}", node.address)).unwrap();
    KvClient::new(channel).get(GetRequest::default()).await.unwrap();
    // Each client reads the clock before its write.
    assert_eq!(*lock(&node.callers), ["admin", "admin", "app", "app", "admin"]);
}

#[tokio::test]
async fn each_mistake_is_named_and_has_a_known_outcome() {
    let (fixture, node) = secured().await;
    let foreign = Fixture::new(&["node-0"]);
    foreign.directory.add_client("app", &["write"], DAY).unwrap();

    let error = node.failure(&with_token(&foreign)).await;
    assert_eq!(
        (error.kind(), error.reason()),
        (ErrorKind::Unreachable, "TLS_UNTRUSTED_CERTIFICATE")
    );
    assert!(error.message().contains("not signed by a trusted CA"), "{error}");
    let error = node.failure(&with_token(&fixture).server_name("other.example")).await;
    assert_eq!(error.reason(), "TLS_WRONG_NAME");
    assert!(error.message().contains("other.example"), "{error}");
    assert!(lock(&node.callers).is_empty(), "a request went to an unverified server");

    let error = node.failure(&with_token(&fixture).token("wrong")).await;
    assert_eq!((error.kind(), error.attempts()), (ErrorKind::Refused, 1));
    let error =
        node.failure(&with_certificate(&foreign).ca_file(fixture.directory.ca_file())).await;
    assert!(error.message().contains("not signed by a trusted CA"), "{error}");

    let plain = Node::start(None).await;
    assert_eq!(plain.failure(&with_token(&fixture)).await.reason(), "TLS_NOT_OFFERED");
    assert!(lock(&plain.callers).is_empty());
}

#[tokio::test]
async fn bad_files_are_named_and_secrets_are_not() {
    let (fixture, node) = secured().await;
    let token = std::fs::read_to_string(fixture.directory.token_file("admin")).unwrap();
    let ((certificate, _), (_, other_key)) =
        (fixture.directory.client_files("app"), fixture.directory.node_files("node-0"));
    let builder = || with_token(&fixture);
    for (builder, told) in [
        (builder().ca_file("absent.crt"), "CA bundle: absent.crt"),
        (builder().ca_file(fixture.directory.token_file("admin")), "found no certificate"),
        (builder().identity_files(certificate, other_key), "does not match"),
        (builder().token(" "), "the token is empty"),
        (builder().token_file(token.trim()), "expected a path"),
        (builder().server_name("host:7400"), "without a port"),
    ] {
        let error = builder.connect([&node.address]).unwrap_err();
        assert!(error.message().contains(told), "{error}");
        assert!(!format!("{builder:?} {error:?}").contains(token.trim()));
    }
    let builder = builder().token(&token);
    let client = node.client(&builder);
    assert_eq!(node.user_of(&client).await, "admin");
    assert!(!format!("{builder:?} {client:?}").contains(token.trim()));
}

#[tokio::test]
async fn one_client_follows_a_node_from_off_to_enforced() {
    let (fixture, node) = (Fixture::new(&["node-0"]), Node::start(None).await);
    let builder = with_token(&fixture).allow_plaintext(true);
    let (busy, idle) = (node.client(&builder), node.client(&builder));
    assert_eq!(node.user_of(&busy).await, "plaintext");

    *lock(&node.security) = Some(fixture.load("node-0", Mode::Permissive));
    tokio::time::sleep(Duration::from_millis(1100)).await;
    assert_eq!(node.user_of(&busy).await, "admin");

    *lock(&node.security) = None;
    assert_eq!(node.user_of(&idle).await, "plaintext");
    *lock(&node.security) = Some(fixture.load("node-0", Mode::Enforced));
    assert_eq!(node.user_of(&idle).await, "admin");
    assert!(!lock(&node.callers).iter().any(|caller| caller == "a token in plaintext"));

    let foreign = Fixture::new(&["node-0"]);
    let error = node.failure(&with_token(&foreign).allow_plaintext(true)).await;
    assert_eq!(error.reason(), "TLS_UNTRUSTED_CERTIFICATE", "that is no cause for plaintext");
}

#[tokio::test]
async fn clients_follow_rotations_and_ignore_a_damaged_file() {
    let (fixture, node) = secured().await;
    let directory = &fixture.directory;
    let by_token = node.client(&with_token(&fixture));
    let by_certificate = node.client(&with_certificate(&fixture));
    for step in [Step::Add, Step::Use, Step::Remove] {
        assert_eq!(node.user_of(&by_token).await, "admin");
        assert_eq!(node.user_of(&by_certificate).await, "app");
        directory.rotate_ca(step).unwrap();
        directory.rotate_token("admin", step).unwrap();
        node.security().unwrap().reload();
    }
    assert_eq!(node.user_of(&by_token).await, "admin");
    assert_eq!(node.user_of(&by_certificate).await, "app");

    std::fs::write(directory.token_file("admin"), "").unwrap();
    std::fs::write(directory.client_files("app").0, "damaged").unwrap();
    tokio::time::sleep(Duration::from_millis(1100)).await;
    assert_eq!(node.user_of(&by_token).await, "admin");
    assert_eq!(node.user_of(&by_certificate).await, "app");
}

#[tokio::test]
async fn only_a_learned_address_is_verified_by_the_name_of_its_node() {
    let (fixture, node) = secured().await;
    let builder = with_token(&fixture).server_name("balancer.example");
    let write = async |given: &str, name: &str| {
        let dialer = builder.dialer(&[given.to_owned()]).unwrap();
        let (name, client_address) = (name.to_owned(), node.address.clone());
        dialer.learn(&[MemberStatus { name, client_address, ..MemberStatus::default() }]);
        let options = Options { pinned: true, ..Options::default() };
        let client = Client::dial(dialer, vec![node.address.clone()], options).unwrap();
        client.set("key", "value").await.map(drop).map_err(|error| error.reason().to_owned())
    };
    assert_eq!(write("balancer.example:7400", "node-0").await, Ok(()));
    assert_eq!(write("balancer.example:7400", "node-1").await, Err("TLS_WRONG_NAME".into()));
    assert_eq!(write(&node.address, "node-0").await, Err("TLS_WRONG_NAME".into()));
}
