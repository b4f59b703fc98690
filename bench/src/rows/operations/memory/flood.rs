//! Clients that repeat one request at a given pace. They use HTTP/2 and RESP directly, because a client library
//! always reads its responses.

use std::cell::Cell;
use std::future::{pending, poll_fn};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use futures_util::future::try_join_all;
use h2::client::SendRequest;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::sleep;
use tonic::codegen::http;

use super::kinds::{Kind, Protocol};

/// What a client sends or reads in one step.
const STEP_BYTES: usize = 64 << 10;
const SLOW_BYTES_PER_SECOND: f64 = 200e3;
/// A request above this size is an upload, and the pace applies to it.
const UPLOAD_BYTES: usize = 100_000;
/// The mean pause after a refusal, and before a closed connection is opened again. It doubles with each refusal.
const BACKOFF: Duration = Duration::from_millis(200);
/// The reply to the PING that ends every request on the Redis port.
const LAST_REPLY: &[u8] = b"+PONG\r\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    Prompt,
    Slow,
    /// Holds back the end of an upload, and reads nothing.
    Stalled,
}

pub(super) struct Flood<'a> {
    pub grpc: &'a str,
    pub redis: &'a str,
    pub kind: &'a Kind,
    pub pace: Pace,
    pub served: &'a Cell<usize>,
}

impl Pace {
    /// Waits for as long as it takes to move so many bytes.
    async fn pass(self, bytes: usize) {
        match self {
            Self::Prompt => {}
            Self::Slow => {
                sleep(Duration::from_secs_f64(bytes as f64 / SLOW_BYTES_PER_SECOND)).await;
            }
            Self::Stalled => pending().await,
        }
    }

    /// Waits before the next bytes of a request, after which so many are `left`.
    async fn send(self, request: &[u8], bytes: usize, left: usize) {
        if request.len() > UPLOAD_BYTES && (self != Self::Stalled || left == 0) {
            self.pass(bytes).await;
        }
    }
}

impl Flood<'_> {
    /// Ends only if it cannot connect.
    pub(super) async fn client(&self, number: usize) -> anyhow::Result<()> {
        let request = &self.kind.requests[number % self.kind.requests.len()];
        loop {
            let is_redis = matches!(self.kind.protocol, Protocol::Redis);
            let address = if is_redis { self.redis } else { self.grpc };
            let socket = TcpStream::connect(address).await.context("cannot connect")?;
            // The node may close a connection to make room.
            let _ = match self.kind.protocol {
                Protocol::Redis => self.over_redis(socket, request).await,
                Protocol::Grpc { path, streams } => {
                    self.over_grpc(socket, path, streams, request).await
                }
            };
            sleep(BACKOFF).await;
        }
    }

    fn count(&self, is_served: bool) -> bool {
        self.served.set(self.served.get() + usize::from(is_served));
        is_served
    }

    async fn over_redis(&self, mut socket: TcpStream, request: &[u8]) -> anyhow::Result<()> {
        let (mut from, mut to) = socket.split();
        let (mut buffer, mut backoff) = (vec![0; STEP_BYTES], BACKOFF);
        loop {
            let send = async {
                let mut left = request.len();
                for step in request.chunks(STEP_BYTES) {
                    left -= step.len();
                    self.pace.send(request, step.len(), left).await;
                    to.write_all(step).await?;
                }
                anyhow::Ok(())
            };
            let receive = async {
                let (mut is_served, mut tail) = (None, Vec::new());
                while !tail.ends_with(LAST_REPLY) {
                    let count = from.read(&mut buffer).await?;
                    anyhow::ensure!(count > 0, "closed");
                    // A long pipeline shares the node with all others, and may not end in time.
                    is_served.get_or_insert_with(|| self.count(buffer[0] != b'-'));
                    tail.drain(..tail.len().saturating_sub(LAST_REPLY.len()));
                    tail.extend(&buffer[count.saturating_sub(LAST_REPLY.len())..count]);
                    self.pace.pass(count).await;
                }
                Ok(is_served == Some(true))
            };
            let ((), is_served) = tokio::try_join!(send, receive)?;
            back_off(is_served, &mut backoff).await;
        }
    }

    async fn over_grpc(
        &self,
        socket: TcpStream,
        path: &str,
        streams: usize,
        request: &Bytes,
    ) -> anyhow::Result<()> {
        socket.set_nodelay(true)?;
        let (sender, connection) = h2::client::handshake(socket).await?;
        let repeat = async |_| -> anyhow::Result<()> {
            let mut backoff = BACKOFF;
            loop {
                let sender = sender.clone().ready().await?;
                let is_served = self.count(self.call(sender, path, request).await.unwrap_or(false));
                back_off(is_served, &mut backoff).await;
            }
        };
        tokio::select! {
            closed = connection => Ok(closed?),
            failed = try_join_all((0..streams).map(repeat)) => failed.map(drop),
        }
    }

    /// Returns whether the node has sent a message.
    async fn call(
        &self,
        mut sender: SendRequest<Bytes>,
        path: &str,
        request: &Bytes,
    ) -> anyhow::Result<bool> {
        let is_compressed = request.first() == Some(&1);
        let mut head = http::Request::post(format!("http://{}/coterie.v1.{path}", self.grpc))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        if is_compressed {
            head = head.header("grpc-encoding", "gzip");
        }
        let (response, mut upload) = sender.send_request(head.body(())?, false)?;
        let send = async {
            let mut left = request.clone();
            while !left.is_empty() {
                upload.reserve_capacity(left.len().min(STEP_BYTES));
                let room = poll_fn(|cx| upload.poll_capacity(cx)).await.context("reset")??;
                let step = left.split_to(room.min(left.len()));
                self.pace.send(request, step.len(), left.len()).await;
                upload.send_data(step, left.is_empty())?;
            }
            pending::<anyhow::Result<bool>>().await
        };
        let receive = async {
            let (mut body, mut has_message) = (response.await?.into_body(), false);
            while let Some(data) = body.data().await.transpose()? {
                self.pace.pass(data.len()).await;
                body.flow_control().release_capacity(data.len())?;
                has_message = true;
            }
            Ok(has_message)
        };
        tokio::select! {
            result = send => result,
            result = receive => result,
        }
    }
}

async fn back_off(is_served: bool, backoff: &mut Duration) {
    if is_served {
        *backoff = BACKOFF;
    } else {
        sleep(backoff.mul_f64(rand::random_range(0.5..1.5))).await;
        *backoff *= 2;
    }
}
