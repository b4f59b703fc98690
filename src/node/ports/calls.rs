//! How long each call took, and how it ended.
//!
//! ```text
//!   Dispatch::call ──▶ Calls::time  ──▶ Timed { the call } ──▶ answer: its status is in the header
//!                                          └── dropped before: the client has cancelled it
//! ```
//!
//! One histogram for every method and status exists from the start, so that counting a call is
//! three additions. A histogram has 19 series, so those of errors are exported only once they occur.
//! Alerts use the counters by result instead, which are all exported from the start.
//!
//! `Calls` is how the ports share their figures with the metrics page and the node's report. It therefore also holds
//! the meters of the Redis port, and the connection limits of the client ports.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use axum::http;
use bytes::Bytes;
use coterie_base::metrics::{
    CommandMeters, Histogram, Kind, LATENCIES, Limit, Page, RequestResult, ResultCounts, Tally,
};
use coterie_proto::RequestCounts;
use coterie_protocol::model::Outcome;
use coterie_protocol::step::Stats;
use http_body::Frame;
use tonic::body::Body;
use tonic::{Code, Status};

use super::error;
use super::methods::{Category, METHODS, Method, Property};
use super::transport::capacity::ClientPorts;
use crate::security::audit;

/// The name of a status of gRPC.
pub(super) fn status_name(code: Code) -> &'static str {
    STATUSES[code as usize]
}

/// The statuses of gRPC, by their numbers.
const STATUSES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// What calls of other services (health, reflection, none) are counted under.
const OTHER: &str = "_OTHER";

/// The calls of clients that have ended, by method and status.
#[derive(Debug)]
pub struct Calls {
    /// In the order of [`METHODS`].
    meters: Vec<Meter>,
    /// Counts for every method that is not ours, under the name [`OTHER`].
    other: Meter,
    keys_read: ResultCounts,
    keys_written: ResultCounts,
    /// Set if the Redis port is open.
    redis: OnceLock<Arc<CommandMeters>>,
    ports: ClientPorts,
}

#[derive(Debug)]
struct Meter {
    /// By the numbers of [`STATUSES`].
    durations: [Histogram; STATUSES.len()],
    results: ResultCounts,
}

impl Default for Calls {
    /// Every method of our services, none called yet.
    fn default() -> Self {
        let results = ResultCounts::default;
        let meter = || Meter {
            durations: std::array::from_fn(|_| Histogram::new(LATENCIES)),
            results: results(),
        };
        Self {
            meters: METHODS.iter().map(|_| meter()).collect(),
            other: meter(),
            keys_read: results(),
            keys_written: results(),
            redis: OnceLock::new(),
            ports: ClientPorts::default(),
        }
    }
}

impl Calls {
    /// Times a call of a method until it is answered.
    pub(super) fn time<A>(self: &Arc<Self>, method: Method, answer: A) -> Timed<A> {
        Timed { calls: self.clone(), method, began: Instant::now(), answer, ended: false }
    }

    /// Counts a call that was refused before it reached a service.
    pub(super) fn count_refused(&self, method: Method, code: Code) {
        let meter = self.meter(method);
        meter.durations[code as usize].record_time(Duration::ZERO);
        meter.results.add(error::result_of_code(code));
    }

    /// Counts keys of a `BatchGet`, whose call succeeds even if they fail.
    pub(crate) fn count_keys_read<'a>(&self, outcomes: impl Iterator<Item = &'a Outcome>) {
        self.keys_read.add_all(outcomes.map(error::result_of_key));
    }

    /// Counts keys of a `BatchSet`, whose call succeeds even if they fail.
    pub(crate) fn count_keys_written<'a>(&self, outcomes: impl Iterator<Item = &'a Outcome>) {
        self.keys_written.add_all(outcomes.map(error::result_of_key));
    }

    pub(crate) fn add_redis(&self, meters: Arc<CommandMeters>) {
        self.redis.get_or_init(|| meters);
    }

    pub fn ports(&self) -> &ClientPorts {
        &self.ports
    }

    /// The calls that read keys, for the console.
    pub fn reads(&self) -> RequestCounts {
        self.requests(&self.keys_read, Tally::Read)
    }

    /// The calls that write keys, for the console.
    pub fn writes(&self) -> RequestCounts {
        self.requests(&self.keys_written, Tally::Write)
    }

    /// Adds queries, register calls and Redis commands to the core's counters, which cover only single keys.
    pub(crate) fn add_uncounted_traffic(&self, stats: &mut Stats) {
        for (tally, served) in [(Tally::Read, &mut stats.gets), (Tally::Write, &mut stats.puts)] {
            let methods = self.methods(|it| it.tally == tally && it.is(Property::Uncounted));
            for (durations, results) in methods.chain(self.commands(tally)) {
                *served += durations.count();
                stats.failures += results.failures();
            }
        }
        stats.failures += self.commands(Tally::Other).map(|it| it.1.failures()).sum::<u64>();
    }

    fn requests(&self, keys: &ResultCounts, tally: Tally) -> RequestCounts {
        let mut sum =
            RequestCounts { buckets: vec![0; LATENCIES.len() + 1], failed: keys.failures() };
        let methods = self.methods(|it| it.tally == tally);
        for (durations, results) in methods.chain(self.commands(tally)) {
            sum.buckets.iter_mut().zip(durations.buckets()).for_each(|(sum, count)| *sum += count);
            sum.failed += results.failures();
        }
        sum
    }

    fn meter(&self, method: Method) -> &Meter {
        if method.is_ours() { &self.meters[method.number()] } else { &self.other }
    }

    /// The durations of the successful calls, and all results, of some methods.
    fn methods(
        &self,
        is_included: impl Fn(Method) -> bool,
    ) -> impl Iterator<Item = (&Histogram, &ResultCounts)> {
        let meters = Method::all().filter(move |it| is_included(*it)).map(|it| self.meter(it));
        meters.map(|it| (&it.durations[Code::Ok as usize], &it.results))
    }

    fn commands(&self, tally: Tally) -> impl Iterator<Item = (&Histogram, &ResultCounts)> {
        self.redis.get().into_iter().flat_map(move |redis| redis.tallied(tally))
    }

    /// Writes what was counted. Statuses that never occurred are left out, save OK.
    pub fn write(&self, page: &mut Page) {
        let help = "Duration of client calls in seconds, by method and status. For streaming calls, the \
             time to the first response.";
        let family = page.family("rpc_server_call_duration_seconds", Kind::Histogram, help);
        let ours = Method::all().filter(|it| it.is_ours()).map(|it| (it.name, self.meter(it)));
        for (name, meter) in ours.chain([(OTHER, &self.other)]) {
            for (status, durations) in STATUSES.iter().zip(&meter.durations) {
                if *status != STATUSES[Code::Ok as usize] && durations.count() == 0 {
                    continue;
                }
                let labels = [
                    ("rpc_system_name", "grpc"),
                    ("rpc_method", name),
                    ("rpc_response_status_code", status),
                ];
                family.times(&labels, durations);
            }
        }
        self.write_results(page);
        self.redis.get().inspect(|redis| redis.write(page));
        self.ports.write(page);
        Limit::write_all(page);
        audit::write_metrics(page);
    }

    fn write_results(&self, page: &mut Page) {
        for (category, metric, help) in [
            (
                Category::Kv,
                "coterie_requests_total",
                "Calls of the Kv service, by method and result. A batch is one call.",
            ),
            (
                Category::Groups,
                "coterie_group_requests_total",
                "Calls of the Groups and Lookups services, by method and result. A batch is one call.",
            ),
            (
                Category::Registers,
                "coterie_register_requests_total",
                "Calls of the Registers and RegisterGroups services, by method and result.",
            ),
        ] {
            let family = page.family(metric, Kind::Counter, help);
            for method in Method::all().filter(|it| it.category == category) {
                self.meter(method).results.write(method.short_name(), family);
            }
        }
        let help = "Keys that batches tried to read or write, by method and result.";
        let family = page.family("coterie_batch_keys_total", Kind::Counter, help);
        self.keys_read.write("BatchGet", family);
        self.keys_written.write("BatchSet", family);
    }
}

/// A call under way.
pub(super) struct Timed<A> {
    calls: Arc<Calls>,
    method: Method,
    began: Instant,
    answer: A,
    ended: bool,
}

impl<A> Timed<A> {
    fn end(&mut self, code: Code) -> &Meter {
        self.ended = true;
        let meter = self.calls.meter(self.method);
        meter.durations[code as usize].record_time(self.began.elapsed());
        meter
    }
}

impl<A: Future<Output = Result<http::Response<Body>, !>> + Unpin> Future for Timed<A> {
    type Output = Result<http::Response<Body>, !>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Ok(answer) = ready!(Pin::new(&mut self.answer).poll(cx));
        // An answer with a message has its status in the trailers. Only a stream's may not be OK.
        let code = code_of(answer.headers());
        let method = self.method;
        let meter = self.end(code);
        if method.is(Property::Paged) && code == Code::Ok {
            let (calls, result) = (self.calls.clone(), RequestResult::Cancelled);
            let watch = |body| Body::new(Streamed { body, calls, method, result });
            return Poll::Ready(Ok(answer.map(watch)));
        }
        meter.results.add(error::result_of_call(code, answer.headers()));
        Poll::Ready(Ok(answer))
    }
}

impl<A> Drop for Timed<A> {
    fn drop(&mut self) {
        if !self.ended {
            self.end(Code::Cancelled).results.add(RequestResult::Cancelled);
        }
    }
}

/// The responses of a streaming call. Its result is counted when they are dropped.
struct Streamed {
    body: Body,
    calls: Arc<Calls>,
    method: Method,
    /// Cancelled, until the trailers say otherwise.
    result: RequestResult,
}

impl http_body::Body for Streamed {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let Some(Ok(frame)) = &frame
            && let Some(trailers) = frame.trailers_ref()
        {
            self.result = error::result_of_call(code_of(trailers), trailers);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

impl Drop for Streamed {
    fn drop(&mut self) {
        self.calls.meter(self.method).results.add(self.result);
    }
}

fn code_of(headers: &http::HeaderMap) -> Code {
    headers.get(Status::GRPC_STATUS).map_or(Code::Ok, |status| Code::from_bytes(status.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    type BoxedCall = Pin<Box<dyn Future<Output = Result<http::Response<Body>, !>>>>;

    fn counted(calls: &Calls, name: &str, code: Code) -> u64 {
        let number = || METHODS.iter().position(|it| it.name == name).expect("a known method");
        let meter = if name == OTHER { &calls.other } else { &calls.meters[number()] };
        meter.durations[code as usize].count()
    }

    #[tokio::test]
    async fn calls_are_counted_by_method_and_status() {
        let calls = Arc::new(Calls::default());
        let ok = Box::pin(async { Ok(http::Response::new(Body::empty())) });
        let time = |path: &str, answer: BoxedCall| calls.time(Method::at(path), answer);
        time("/coterie.v1.Kv/Get", ok).await.unwrap();
        let failed = Box::pin(async { Ok(Status::unavailable("x").into_http()) });
        time("/coterie.v1.Kv/Set", failed).await.unwrap();
        drop(time("/coterie.v1.Admin/Status", Box::pin(std::future::pending())));
        let unknown = Box::pin(async { Ok(Status::unimplemented("x").into_http()) });
        time("/no/such", unknown).await.unwrap();

        assert_eq!(counted(&calls, "coterie.v1.Kv/Get", Code::Ok), 1);
        assert_eq!(counted(&calls, "coterie.v1.Kv/Set", Code::Ok), 0);
        assert_eq!(counted(&calls, "coterie.v1.Kv/Set", Code::Unavailable), 1);
        assert_eq!(counted(&calls, "coterie.v1.Admin/Status", Code::Cancelled), 1);
        assert_eq!(counted(&calls, OTHER, Code::Unimplemented), 1);
    }

    /// The series of `coterie_requests_total` that are not zero.
    fn results(calls: &Calls) -> Vec<String> {
        let mut page = Page::default();
        calls.write(&mut page);
        let text = coterie_base::metrics::text(&page);
        let series = text.lines().filter_map(|line| line.strip_prefix("coterie_requests_total"));
        series.filter(|line| !line.ends_with(" 0")).map(str::to_owned).collect()
    }

    #[tokio::test]
    async fn a_result_says_whether_the_client_or_the_cluster_is_at_fault() {
        let second = Duration::from_secs(1);
        for (status, result) in [
            (error::too_much("requests", 1), "overloaded"),
            (error::not_serving("it is stopping"), "unavailable"),
            (error::command_unknown("no answer"), "unavailable"),
            (error::defect("a test"), "internal"),
            (error::too_large(1), "client_error"),
            (error::not_whole(second), "client_error"),
            (error::not_read(second), "client_error"),
            (error::expired(), "cancelled"),
            (error::out_of_time("scan"), "client_error"),
            (Status::internal("the message is truncated"), "client_error"),
            (Status::unimplemented("unknown compression"), "client_error"),
        ] {
            let calls = Arc::new(Calls::default());
            let answer: BoxedCall = Box::pin(async { Ok(status.into_http()) });
            calls.time(Method::at("/coterie.v1.Kv/Scan"), answer).await.unwrap();
            assert_eq!(results(&calls), [format!("{{method=\"Scan\",result=\"{result}\"}} 1")]);
        }
    }

    #[tokio::test]
    async fn denied_and_abandoned_calls_are_not_failures() {
        let calls = Arc::new(Calls::default());
        let time = |path: &str, answer: BoxedCall| calls.time(Method::at(path), answer);
        calls.count_refused(Method::at("/coterie.v1.Kv/Get"), Code::Unauthenticated);
        drop(time("/coterie.v1.Kv/Get", Box::pin(std::future::pending())));
        let begun = Box::pin(async { Ok(http::Response::new(Body::empty())) });
        drop(time("/coterie.v1.Kv/Scan", begun).await);
        let expected = [
            r#"{method="Get",result="client_error"} 1"#,
            r#"{method="Get",result="cancelled"} 1"#,
            r#"{method="Scan",result="cancelled"} 1"#,
        ];
        assert_eq!(results(&calls), expected);
    }

    #[test]
    fn the_console_counts_failed_calls_and_batch_keys_but_no_client_errors() {
        let calls = Calls::default();
        calls.count_refused(Method::at("/coterie.v1.Kv/Set"), Code::Unavailable);
        calls.count_refused(Method::at("/coterie.v1.Kv/Get"), Code::PermissionDenied);
        calls.keys_written.add(RequestResult::Overloaded);
        calls.keys_written.add(RequestResult::Ok);
        assert_eq!((calls.reads().failed, calls.writes().failed), (0, 2));
    }

    #[test]
    fn statuses_have_the_numbers_of_their_codes() {
        for (number, name) in (0..).zip(STATUSES) {
            let told = format!("{:?}", Code::from_i32(number)).to_uppercase();
            assert_eq!(told, name.replace('_', ""));
        }
    }
}
