//! What can stand between a client and a node: a slow link, or a proxy with nginx's default limits.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use h2::RecvStream;
use h2::client::SendRequest;
use h2::server::SendResponse;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep_until};
use tonic::codegen::http::{Request, Response};

/// nginx's `client_max_body_size` and `grpc_buffer_size`.
pub const BODY_BYTES_MAX: usize = 1 << 20;
const HEADER_BYTES_MAX: usize = 4 << 10;
/// A stream in so many IDs is not processed, as happens when nginx ends a connection.
const REFUSED_EVERY: u32 = 100;

/// A link to a node. All connections share its bandwidth.
pub struct Link {
    pub address: String,
    down: Arc<Direction>,
}

struct Direction {
    per_byte: Duration,
    busy_until: Mutex<Instant>,
    bytes: AtomicUsize,
}

impl Link {
    /// `per_byte` is the time that a byte takes on its way to the node.
    pub async fn to(node: String, per_byte: Duration) -> Self {
        let [up, down] = [per_byte, Duration::ZERO].map(|per_byte| {
            Arc::new(Direction { per_byte, busy_until: Instant::now().into(), bytes: 0.into() })
        });
        let (listener, address) = listen().await;
        let link = Self { address, down: down.clone() };
        tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                let far = TcpStream::connect(&node).await.unwrap();
                near.set_nodelay(true).and(far.set_nodelay(true)).unwrap();
                let (near, far) = (near.into_split(), far.into_split());
                tokio::spawn(up.clone().copy(near.0, far.1));
                tokio::spawn(down.clone().copy(far.0, near.1));
            }
        });
        link
    }

    /// The bytes that have come from the node since the last call.
    pub fn take_downloaded(&self) -> usize {
        self.down.bytes.swap(0, Relaxed)
    }
}

impl Direction {
    async fn copy(self: Arc<Self>, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) -> Option<()> {
        let mut buffer = vec![0; 32 << 10];
        loop {
            let length = from.read(&mut buffer).await.ok().filter(|it| *it > 0)?;
            self.bytes.fetch_add(length, Relaxed);
            let due = {
                let mut until = self.busy_until.lock().unwrap();
                *until = Instant::now().max(*until) + self.per_byte * u32::try_from(length).ok()?;
                *until
            };
            sleep_until(due).await;
            to.write_all(&buffer[..length]).await.ok()?;
        }
    }
}

/// Starts an HTTP/2 proxy, and returns its address. Like nginx, it answers with an HTML page and
/// the status 413 if a request is too large, or 502 if a response's headers are.
pub async fn proxy(node: String, body_bytes_max: usize) -> String {
    let (listener, address) = listen().await;
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let far = TcpStream::connect(&node).await.unwrap();
            near.set_nodelay(true).and(far.set_nodelay(true)).unwrap();
            tokio::spawn(async move {
                let (upstream, connection) = h2::client::handshake(far).await.ok()?;
                tokio::spawn(connection);
                let mut near = h2::server::handshake(near).await.ok()?;
                while let Some(Ok((request, mut respond))) = near.accept().await {
                    if respond.stream_id().as_u32() % REFUSED_EVERY == REFUSED_EVERY - 1 {
                        respond.send_reset(h2::Reason::REFUSED_STREAM);
                        continue;
                    }
                    tokio::spawn(forward(request, respond, upstream.clone(), body_bytes_max));
                }
                Some(())
            });
        }
    });
    address
}

async fn forward(
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
    upstream: SendRequest<Bytes>,
    body_bytes_max: usize,
) -> Result<(), h2::Error> {
    let ((head, mut from), mut body) = (request.into_parts(), BytesMut::new());
    while let Some(data) = next_data(&mut from).await? {
        body.extend(data);
        if body.len() > body_bytes_max {
            return refuse(respond, 413);
        }
    }
    let request = Request::from_parts(head, ());
    let (response, mut to) = upstream.ready().await?.send_request(request, false)?;
    to.send_data(body.freeze(), true)?;
    let (head, mut from) = response.await?.into_parts();
    let sizes = head.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
    if sizes.sum::<usize>() > HEADER_BYTES_MAX {
        return refuse(respond, 502);
    }
    let mut to = respond.send_response(Response::from_parts(head, ()), from.is_end_stream())?;
    while let Some(data) = next_data(&mut from).await? {
        to.send_data(data, false)?;
    }
    from.trailers().await?.map_or(Ok(()), |it| to.send_trailers(it))
}

async fn next_data(stream: &mut RecvStream) -> Result<Option<Bytes>, h2::Error> {
    let Some(data) = stream.data().await.transpose()? else { return Ok(None) };
    stream.flow_control().release_capacity(data.len())?;
    Ok(Some(data))
}

fn refuse(mut respond: SendResponse<Bytes>, status: u16) -> Result<(), h2::Error> {
    let head = Response::builder().status(status).header("content-type", "text/html");
    respond.send_response(head.body(()).unwrap(), false)?.send_data("<html></html>".into(), true)
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}
