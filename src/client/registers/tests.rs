//! The retry rules, against a scripted node. `tests/processes/registers.rs` uses real ones.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use coterie_proto as proto;
use coterie_proto::register_groups_server::{RegisterGroups, RegisterGroupsServer};
use coterie_proto::registers_server::RegistersServer;
use coterie_proto::{RegisterWriteResponse, registers_server};
use tokio::net::TcpListener;
use tokio::time::Instant;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::codegen::BoxStream;
use tonic::{Code, Request, Response, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::*;
use crate::{Client, ErrorKind, Options};

const LONG: Duration = Duration::from_secs(60);

/// How the node answers one request.
enum Step {
    /// The register has this version, and the write succeeds.
    Succeed(u64),
    /// The register has this version, and the condition does not hold.
    Conflict(u64),
    /// The condition does not hold, because the register has the value of the last Set.
    ConflictWithOwn(u64),
    Refuse,
    Unknown,
    Overloaded,
    Fail(Code, &'static str),
    Hang,
}

#[derive(Default)]
struct Script {
    steps: Mutex<VecDeque<Step>>,
    last_value: Mutex<Bytes>,
}

type Answer<T> = Result<Response<T>, Status>;

impl Script {
    /// Refuses every request after the last step.
    async fn play(&self) -> Answer<RegisterWriteResponse> {
        let step = self.steps.lock().unwrap().pop_front().unwrap_or(Step::Refuse);
        let (succeeded, version, value) = match step {
            Step::Succeed(version) => (true, version, Bytes::new()),
            Step::Conflict(version) => (false, version, Bytes::new()),
            Step::ConflictWithOwn(version) => {
                (false, version, self.last_value.lock().unwrap().clone())
            }
            Step::Refuse => return Err(failure(Code::Unavailable, "QUORUM_NOT_REACHED", "known")),
            Step::Unknown => {
                return Err(failure(Code::DeadlineExceeded, "OUTCOME_UNKNOWN", "unknown"));
            }
            Step::Overloaded => {
                return Err(failure(Code::ResourceExhausted, "OVERLOADED", "known"));
            }
            Step::Fail(code, reason) => return Err(failure(code, reason, "known")),
            Step::Hang => std::future::pending().await,
        };
        let state = Some(RegisterState { version, value, ttl_ms: 0 });
        Ok(Response::new(RegisterWriteResponse { succeeded, state, deleted: false, clock: None }))
    }

    fn left(&self) -> usize {
        self.steps.lock().unwrap().len()
    }
}

fn failure(code: Code, reason: &str, outcome: &str) -> Status {
    let metadata = [("outcome".to_owned(), outcome.to_owned())];
    let details = ErrorDetails::with_error_info(reason, proto::ERROR_DOMAIN, metadata);
    Status::with_error_details(code, "scripted", details)
}

#[tonic::async_trait]
impl registers_server::Registers for Script {
    async fn get(&self, _: Request<RegisterGetRequest>) -> Answer<RegisterState> {
        Ok(self.play().await?.map(|it| it.state.unwrap()))
    }

    async fn watch(&self, _: Request<RegisterWatchRequest>) -> Answer<RegisterState> {
        Ok(self.play().await?.map(|it| it.state.unwrap()))
    }

    async fn set(&self, it: Request<proto::RegisterSetRequest>) -> Answer<RegisterWriteResponse> {
        *self.last_value.lock().unwrap() = it.into_inner().value;
        self.play().await
    }

    async fn delete(
        &self,
        _: Request<proto::RegisterDeleteRequest>,
    ) -> Answer<RegisterWriteResponse> {
        self.play().await
    }

    async fn increment(
        &self,
        _: Request<proto::RegisterIncrementRequest>,
    ) -> Answer<RegisterWriteResponse> {
        self.play().await
    }

    async fn expire(
        &self,
        _: Request<proto::RegisterExpireRequest>,
    ) -> Answer<RegisterWriteResponse> {
        self.play().await
    }

    async fn load(&self, _: Request<proto::RegisterLoadRequest>) -> Answer<RegisterWriteResponse> {
        self.play().await
    }

    async fn limits(
        &self,
        _: Request<proto::RegisterLimitsRequest>,
    ) -> Answer<proto::RegisterLimits> {
        Ok(Response::new(proto::RegisterLimits::default()))
    }

    type ScanStream = BoxStream<proto::RegisterScanResponse>;

    /// Each stream has one of three pages, and then breaks.
    async fn scan(&self, it: Request<proto::RegisterScanRequest>) -> Answer<Self::ScanStream> {
        let key = Bytes::from([&it.get_ref().page_token[..], b"k"].concat());
        let page = proto::RegisterScanResponse {
            page_token: if key.len() < 3 { key.clone() } else { Bytes::new() },
            entries: vec![proto::RegisterEntry { key, ..Default::default() }],
            ..Default::default()
        };
        Ok(Response::new(Box::pin(tokio_stream::iter([Ok(page)]))))
    }
}

#[tonic::async_trait]
impl RegisterGroups for Script {
    async fn transact(
        &self,
        _: Request<proto::TransactRequest>,
    ) -> Answer<proto::TransactResponse> {
        let answer = self.play().await?;
        Ok(answer.map(|it| proto::TransactResponse {
            succeeded: it.succeeded,
            results: vec![],
            clock: None,
        }))
    }

    async fn commit(&self, _: Request<proto::CommitRequest>) -> Answer<proto::TransactResponse> {
        Err(Status::unimplemented(""))
    }

    async fn load_many(
        &self,
        _: Request<proto::RegisterGroupLoadRequest>,
    ) -> Answer<proto::RegisterGroupLoadResponse> {
        Err(Status::unimplemented(""))
    }

    async fn dump(
        &self,
        _: Request<proto::RegisterDumpRequest>,
    ) -> Answer<proto::RegisterDumpResponse> {
        Err(Status::unimplemented(""))
    }

    async fn query(
        &self,
        _: Request<proto::RegisterQueryRequest>,
    ) -> Answer<proto::RegisterQueryResponse> {
        Err(Status::unimplemented(""))
    }

    /// Three responses, which count 1, 2 and 3 items.
    async fn count(
        &self,
        it: Request<proto::RegisterCountRequest>,
    ) -> Answer<proto::CountResponse> {
        let token = Bytes::from([&it.get_ref().page_token[..], b"k"].concat());
        let count = token.len() as u64;
        let page_token = if count < 3 { token } else { Bytes::new() };
        Ok(Response::new(proto::CountResponse { count, page_token, is_same_instant: true }))
    }
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

fn connect(address: String) -> Registers {
    let options = Options { pinned: true, timeout: LONG, ..Options::default() };
    Client::connect([address], options).unwrap().registers()
}

async fn scripted(steps: impl IntoIterator<Item = Step>) -> (Registers, Arc<Script>) {
    let steps = Mutex::new(steps.into_iter().collect());
    let (script, (listener, address)) =
        (Arc::new(Script { steps, ..Script::default() }), listen().await);
    let server = tonic::transport::Server::builder()
        .add_service(RegistersServer::from_arc(script.clone()))
        .add_service(RegisterGroupsServer::from_arc(script.clone()))
        .serve_with_incoming(TcpListenerStream::new(listener));
    tokio::spawn(server);
    (connect(address), script)
}

#[tokio::test]
async fn a_write_is_resent_after_a_refusal_but_not_after_an_unknown_outcome() {
    for last in [Step::Unknown, Step::Hang] {
        let (registers, script) = scripted([Step::Refuse, last, Step::Succeed(1)]).await;
        let registers = registers.with_timeout(Duration::from_secs(1));
        let error = registers.increment("k", 1).await.unwrap_err();
        assert!(!error.outcome_is_known() && !error.retry_is_safe(), "{error}");
        assert_eq!(script.left(), 1);
    }
}

#[tokio::test]
async fn a_write_is_not_sent_on_a_connection_that_nobody_has_answered_on() {
    let (_never_accepts, address) = listen().await;
    let registers = connect(address).with_timeout(Duration::from_millis(200));
    let error = registers.increment("k", 1).await.unwrap_err();
    assert_eq!((error.kind(), error.outcome_is_known()), (ErrorKind::Timeout, true));
}

#[tokio::test]
async fn an_update_settles_an_unknown_outcome_only_with_proof() {
    let cases = [
        // The version was unchanged, so the first attempt had no effect.
        (7, Step::Succeed(8), Some(8), 0),
        (7, Step::Conflict(8), None, 0),
        (7, Step::Refuse, None, 0),
        // The register may have been created and deleted again.
        (0, Step::Succeed(8), None, 1),
    ];
    for (read, resent, version, left) in cases {
        let (registers, script) = scripted([Step::Succeed(read), Step::Unknown, resent]).await;
        let registers = registers.with_timeout(Duration::from_secs(2));
        let mut calls = 0;
        let updated = registers.update("k", |_| {
            calls += 1;
            Change::set("v")
        });
        let updated = updated.await.map(|it| it.unwrap().version);
        assert_eq!(updated.map_err(|error| error.outcome_is_known()), version.ok_or(false));
        assert_eq!((calls, script.left()), (1, left));
    }
}

#[tokio::test]
async fn a_transaction_settles_an_unknown_outcome_only_with_proof() {
    for (version, resent, expected, left) in [
        (7, Step::Succeed(8), Ok(true), 0),
        (7, Step::Conflict(8), Err(false), 0),
        (0, Step::Succeed(8), Err(false), 1),
    ] {
        let (registers, script) = scripted([Step::Refuse, Step::Unknown, resent]).await;
        let step = super::Step::delete("a").when(Condition::Version(version));
        let result = registers.group("g").transact([step]).await;
        assert_eq!(result.map(|it| it.succeeded).map_err(|it| it.outcome_is_known()), expected);
        assert_eq!(script.left(), left);
    }
}

#[tokio::test]
async fn a_count_adds_up_its_responses() {
    let (registers, _) = scripted([]).await;
    assert_eq!(registers.group("g").count(super::Query::all()).await.unwrap(), 6);
}

#[tokio::test]
async fn an_update_that_always_loses_gives_up_with_a_known_outcome() {
    let (registers, _) = scripted((1..1000).map(Step::Conflict)).await;
    let registers = registers.with_timeout(Duration::from_secs(1));
    let error = registers.update("k", |_| Change::set("v")).await.unwrap_err();
    assert_eq!((error.reason(), error.outcome_is_known()), ("CONTENDED", true));
}

#[tokio::test]
async fn a_lock_that_an_unknown_attempt_took_is_renewed_and_keeps_its_token() {
    let acquire = [Step::Unknown, Step::ConflictWithOwn(5), Step::Succeed(6)];
    let release = [Step::Unknown, Step::Conflict(0)];
    let (registers, script) = scripted(acquire.into_iter().chain(release)).await;
    let lock = registers.lock("k", LONG, Duration::ZERO).await.unwrap().unwrap();
    assert_eq!((lock.token(), lock.is_held(), script.left()), (5, true, 2));
    assert!(lock.release().await.unwrap());
}

#[tokio::test]
async fn a_lock_that_cannot_be_renewed_is_lost_before_its_ttl_can_end_on_a_faster_clock() {
    let (registers, _) = scripted([Step::Succeed(5), Step::Hang, Step::Hang, Step::Hang]).await;
    let (ttl, began) = (Duration::from_secs(1), Instant::now());
    let lock = registers.lock("k", ttl, Duration::ZERO).await.unwrap().unwrap();
    let acquired = Instant::now();
    assert!(lock.is_held());
    // This clock may be 10% slow while the cluster's is 10% fast.
    tokio::time::timeout_at(acquired + ttl * 9 / 11, lock.lost()).await.unwrap();
    assert!(!lock.is_held() && began.elapsed() > ttl * 3 / 4);
}

#[tokio::test]
async fn prompt_refusals_are_retried_with_pauses_until_the_timeout() {
    let (registers, _) = scripted((0..6).map(|_| Step::Refuse).chain([Step::Succeed(1)])).await;
    assert!(registers.increment("k", 1).await.unwrap().succeeded);
    let (registers, script) = scripted((0..100).map(|_| Step::Refuse)).await;
    registers.with_timeout(Duration::from_secs(1)).get("k").await.unwrap_err();
    assert!(script.left() >= 90);
}

/// Fails all attempts of one call.
fn full_disk() -> impl Iterator<Item = Step> {
    (0..4).map(|_| Step::Fail(Code::ResourceExhausted, "STORE_REFUSED"))
}

#[tokio::test]
async fn a_lock_waiter_outlasts_an_outage_before_each_of_its_calls() {
    let calls = [Step::Conflict(3), Step::Succeed(0), Step::ConflictWithOwn(5), Step::Succeed(6)];
    let (registers, script) =
        scripted(calls.into_iter().flat_map(|it| full_disk().chain([it]))).await;
    let lock = registers.lock("k", LONG, Duration::MAX).await.unwrap().unwrap();
    assert_eq!((lock.token(), script.left()), (5, 0));
}

#[tokio::test]
async fn a_wait_ends_at_a_denial_at_its_limit_and_at_a_wrong_address() {
    let denial = Step::Fail(Code::PermissionDenied, "DENIED");
    let (registers, _) =
        scripted([Step::Unknown].into_iter().chain(full_disk()).chain([denial])).await;
    let error = registers.lock("k", LONG, Duration::MAX).await.unwrap_err();
    assert_eq!((error.reason(), error.outcome_is_known()), ("DENIED", false));

    let (short, began) = (Duration::from_millis(200), Instant::now());
    let registers = scripted((0..100).flat_map(|_| full_disk())).await.0;
    registers.watch("k", 0, 5 * short).await.unwrap_err();
    assert!(began.elapsed() >= 5 * short);

    let (_never_accepts, address) = listen().await;
    connect(address).with_timeout(short).watch("k", 0, Duration::MAX).await.unwrap_err();
}

fn load() -> Load {
    let (name, value, kind) = ("k".into(), "v".into(), 0);
    Load { database: 0, name, kind, value, expires_ms: None, version: None }
}

#[tokio::test]
async fn a_load_outlasts_unknown_outcomes_refusals_and_an_overload() {
    let outage = (0..5).map(|_| Step::Refuse);
    let steps = [Step::Overloaded, Step::Unknown].into_iter().chain(outage);
    let (registers, script) = scripted(steps.chain([Step::Succeed(1)])).await;
    let registers = registers.client.throttled(LONG).registers();
    assert!(registers.load(&load()).await.unwrap().succeeded);
    assert_eq!(script.left(), 0);
}

#[tokio::test]
async fn a_load_whose_connection_broke_is_not_resent_before_its_deadline() {
    let (registers, _) = scripted([]).await;
    let sent = Mutex::new(Vec::new());
    let call = Call::new(&registers, "load", Kind::Load);
    let send = |_, _| {
        sent.lock().unwrap().push(Instant::now());
        let mut broken = Status::unavailable("the connection broke");
        broken.set_source(Arc::new(std::io::Error::from(std::io::ErrorKind::ConnectionReset)));
        std::future::ready(Err::<Response<RegisterWriteResponse>, _>(broken))
    };
    assert!(tokio::time::timeout(Duration::from_secs(1), call.run(send)).await.is_err());
    assert_eq!(sent.lock().unwrap().len(), 1);
}

#[tokio::test]
async fn a_scan_resumes_after_its_last_page() {
    let (mut scan, mut keys) = (scripted([]).await.0.scan(""), Vec::new());
    while let Some(page) = scan.next().await.unwrap() {
        keys.extend(page.into_iter().map(|entry| entry.key));
    }
    assert_eq!(keys, ["k", "kk", "kkk"]);
}
