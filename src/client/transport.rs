//! gRPC channels to an address, and single attempts on them.

use std::sync::Arc;
use std::time::Duration;

use coterie_proto::admin_client::AdminClient;
use tokio::time::{Instant, timeout_at};
use tonic::transport::Endpoint;
use tonic::{Code, Request, Response, Status};

use super::connection::{Connection, Dialer};
use super::error::{self, Error};
use super::options::Options;

/// The largest answer that is taken: a record of the default `limits.record_bytes` and more.
pub const ANSWER_BYTES_MAX: usize = 64 << 20;
/// Windows that a value of the largest default size fits into without a round trip.
const WINDOW_BYTES: u32 = 2 << 20;
/// The most that HTTP/2 allows, so only the window of each call bounds memory. h2 charges every late
/// response to a cancelled call up to 255 bytes of a budget of half this window. Only large frames
/// refill that budget, and h2 closes the connection when it is spent.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;
/// A node makes a system call for each frame of a response, and HTTP/2's default is 16 KiB. Larger frames than
/// this would hold up the small responses behind them.
pub(crate) const FRAME_BYTES_MAX: u32 = 256 << 10;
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
    Ok(dialer.connection(endpoint(address, options)?, options.connect_timeout))
}

/// The rest of `address`, if it starts with `scheme` in any case.
pub(super) fn without_scheme<'a>(address: &'a str, scheme: &str) -> Option<&'a str> {
    let (start, rest) = address.split_at_checked(scheme.len())?;
    start.eq_ignore_ascii_case(scheme).then_some(rest)
}

pub(super) fn endpoint(address: &str, options: &Options) -> Result<Endpoint, Error> {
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
        // A ping queues behind the client's own uploads, which may take as long as a call.
        .keep_alive_timeout(options.timeout.clamp(Duration::from_secs(3), Duration::from_hours(1)))
        .keep_alive_while_idle(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        // Late responses also count as errors, of which h2 allows 1,024 in a connection's life.
        .http2_max_local_error_reset_streams(None)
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
    // tonic's timer uses the first code.
    matches!(status.code(), Code::Cancelled | Code::DeadlineExceeded)
        && status.message() == "Timeout expired"
}

/// Whether HTTP/2 guarantees that the server has not processed the request (RFC 9113, section 8.7),
/// or the request never left hyper's queue. Both happen when a node or a proxy closes a connection gracefully.
#[doc(hidden)]
pub fn was_refused_by_transport(status: &Status) -> bool {
    anyhow::Chain::new(status).any(|cause| {
        let is_unprocessed = |error: &h2::Error| match error.reason() {
            Some(h2::Reason::NO_ERROR) => error.is_remote() && error.is_go_away(),
            Some(h2::Reason::REFUSED_STREAM) => error.is_remote() && error.is_reset(),
            _ => false,
        };
        cause.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_canceled)
            || cause.downcast_ref::<h2::Error>().is_some_and(is_unprocessed)
    })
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

#[cfg(test)]
mod tests {
    use coterie_proto::StatusRequest;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::task::JoinSet;

    use super::*;

    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const GOAWAY: u8 = 7;
    const WINDOW_UPDATE: u8 = 8;

    fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        let length = u8::try_from(payload.len()).unwrap();
        [&[0, 0, length, kind, flags][..], &stream.to_be_bytes(), payload].concat()
    }

    /// The stream of the next frame of this kind.
    async fn next(socket: &mut BufReader<TcpStream>, wanted: u8) -> u32 {
        loop {
            let [_, high, low, kind] = socket.read_u32().await.unwrap().to_be_bytes();
            let (_flags, stream) = (socket.read_u8().await, socket.read_u32().await.unwrap());
            let mut payload = vec![0; u16::from_be_bytes([high, low]).into()];
            socket.read_exact(&mut payload).await.unwrap();
            match kind {
                GOAWAY => panic!("the client hung up: {}", payload[8..].escape_ascii()),
                PING => socket.write_all(&frame(PING, 1, 0, &payload)).await.unwrap(),
                _ if kind == wanted => return stream,
                _ => {}
            }
        }
    }

    /// The server writes raw frames, because a library would not answer a call after its reset.
    #[tokio::test]
    async fn late_responses_to_cancelled_calls_do_not_close_the_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let client = AdminClient::new(
            endpoint(&address, &Options::default()).unwrap().connect().await.unwrap(),
        );
        let mut socket = BufReader::new(listener.accept().await.unwrap().0);
        socket.get_ref().set_nodelay(true).unwrap();
        socket.read_exact(&mut [0; 24]).await.unwrap();
        let greeting = [frame(SETTINGS, 0, 0, &[]), frame(WINDOW_UPDATE, 0, 0, &[1, 0, 0, 0])];
        socket.write_all(&greeting.concat()).await.unwrap();
        for _ in 0..20_000 {
            let (mut client, mut call) = (client.clone(), JoinSet::new());
            call.spawn(async move { client.status(StatusRequest::default()).await });
            let stream = next(&mut socket, HEADERS).await;
            drop(call);
            while next(&mut socket, RST_STREAM).await != stream {}
            // Status 200, an empty message, and the trailers.
            let response = [(HEADERS, 4, &[0x88][..]), (DATA, 0, &[0; 5]), (HEADERS, 5, &[])];
            let response =
                response.map(|(kind, flags, payload)| frame(kind, flags, stream, payload));
            socket.write_all(&response.concat()).await.unwrap();
        }
    }
}
