//! gRPC channels to an address, and single attempts on them.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tonic::transport::Endpoint;
use tonic::{Code, Request, Response, Status};

use super::connection::{Connection, Dialer};
use super::error::{self, Error};
use super::options::Options;
use crate::proto::admin_client::AdminClient;

/// The largest answer that is taken: a record of the default `limits.record_bytes` and more.
pub const ANSWER_BYTES_MAX: usize = 64 << 20;
/// Windows that a value of the largest default size fits into without a round trip.
const WINDOW_BYTES: u32 = 2 << 20;
/// Requests that may wait for a connection's task.
const BUFFERED_REQUESTS: usize = 4096;

/// The scheme of an address that asks for TLS.
pub(super) const HTTPS: &str = "https://";

/// Whether a call can change anything: the outcome of one that cannot is always known.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    Reads,
    Writes,
}

/// A channel to `address` that connects when it is needed.
pub(super) fn channel(
    dialer: &Dialer,
    address: &str,
    options: &Options,
) -> Result<Connection, Error> {
    Ok(dialer.connection(endpoint(address)?, options.connect_timeout))
}

/// The rest of `address`, if it starts with `scheme` in any case.
pub(super) fn without_scheme<'a>(address: &'a str, scheme: &str) -> Option<&'a str> {
    let (start, rest) = address.split_at_checked(scheme.len())?;
    start.eq_ignore_ascii_case(scheme).then_some(rest)
}

pub(super) fn endpoint(address: &str) -> Result<Endpoint, Error> {
    let bare = without_scheme(address, HTTPS).unwrap_or(address);
    let uri = if bare.contains("://") { bare.to_owned() } else { format!("http://{bare}") };
    let endpoint = Endpoint::from_shared(uri)
        .ok()
        .filter(|endpoint| endpoint.uri().authority().is_some_and(|a| a.port().is_some()))
        .ok_or_else(|| {
            Error::invalid(format!("`{address}` is not a valid address; expected host:port"))
        })?;
    let endpoint = endpoint
        .http2_keep_alive_interval(Duration::from_secs(5))
        .keep_alive_timeout(Duration::from_secs(3))
        .keep_alive_while_idle(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(4 * WINDOW_BYTES)
        .buffer_size(BUFFERED_REQUESTS);
    Ok(endpoint)
}

/// Asks one node, once.
pub(super) async fn ask<M, R, Called>(
    channel: Connection,
    address: &str,
    limit: Duration,
    message: M,
    effect: Effect,
    call: impl FnOnce(AdminClient<Connection>, Request<M>) -> Called,
) -> Result<R, Error>
where
    Called: Future<Output = Result<Response<R>, Status>>,
{
    let until = Instant::now() + limit;
    let mut request = Request::new(message);
    request.set_timeout(limit);
    let client = AdminClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
    let answer = timeout_at(until, call(client, request)).await;
    let answer = match answer {
        Ok(Err(status)) if is_cut_off(&status) => Err(silent(limit)),
        Ok(answer) => answer,
        Err(_) => Err(silent(limit)),
    };
    let writes = effect == Effect::Writes;
    answer.map(Response::into_inner).map_err(|status| Error::from_status(status, address, writes))
}

/// Whether the transport of either end has ended a call whose time was up, in words of its own.
pub(super) fn is_cut_off(status: &Status) -> bool {
    status.code() == Code::Cancelled && status.message() == "Timeout expired"
}

/// The status of an attempt that brought nothing in time. Its source tells it from a status that
/// a node has sent.
pub(super) fn silent(limit: Duration) -> Status {
    let within = if limit < Duration::from_secs(1) {
        format!("{} ms", limit.as_millis())
    } else {
        format!("{:.1} s", limit.as_secs_f64())
    };
    let mut status = Status::new(Code::DeadlineExceeded, format!("no response within {within}"));
    status.set_source(Arc::new(error::Silent));
    status
}
