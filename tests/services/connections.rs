//! A gRPC connection outlives empty frames and any number of refused calls.

use std::time::Duration;

use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpStream, ToSocketAddrs};
use tonic::codegen::http::Request;
use tonic::{Code, Status};

use crate::common::get;
use crate::fake::Fake;

const GET: &str = "/coterie.v1.Kv/Get";
const WITHIN: Duration = Duration::from_secs(60);

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
/// On SETTINGS and PING, the same flag is an acknowledgement.
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// An HTTP/2 client that chooses its frames. It ignores resets, as if they were still on their way.
pub struct RawClient {
    socket: BufReader<TcpStream>,
    unsent: Vec<u8>,
    next_stream: u32,
}

impl RawClient {
    pub async fn connect(address: impl ToSocketAddrs) -> Self {
        let socket = TcpStream::connect(address).await.unwrap();
        socket.set_nodelay(true).unwrap();
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        let mut client = Self { socket: BufReader::new(socket), unsent: preface, next_stream: 1 };
        client.frame(SETTINGS, 0, 0, b"");
        client
    }

    /// Sends calls that are refused after `start`. Far more small frames follow than h2 would tolerate
    /// on streams that it has reset.
    pub async fn be_refused(&mut self, path: &str, more: &[(&str, &str)], start: &[u8]) {
        for _ in 0..10 {
            let streams: Vec<u32> = (0..100).map(|_| self.open(path, more)).collect();
            streams.iter().for_each(|stream| self.frame(DATA, 0, *stream, start));
            assert_eq!(self.messages_of(streams.len()).await, 0, "{path} {more:?}");
            for stream in streams {
                (0..20).for_each(|_| self.frame(DATA, 0, stream, &[0]));
                self.frame(DATA, 0, stream, b"");
                self.frame(DATA, END_STREAM, stream, b"");
            }
        }
    }

    /// Sends one call with so many empty frames before and after its message. Returns whether it succeeds.
    pub async fn call(&mut self, path: &str, message: &[u8], empty_frames: usize) -> bool {
        let stream = self.open(path, &[]);
        let prefixed = [&[0, 0, 0, 0, message.len().try_into().unwrap()], message].concat();
        (0..empty_frames).for_each(|_| self.frame(DATA, 0, stream, b""));
        self.frame(DATA, 0, stream, &prefixed);
        (0..empty_frames).for_each(|_| self.frame(DATA, 0, stream, b""));
        self.frame(DATA, END_STREAM, stream, b"");
        self.messages_of(1).await == 1
    }

    fn open(&mut self, path: &str, more: &[(&str, &str)]) -> u32 {
        let fixed = [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", path),
            ("content-type", "application/grpc"),
        ];
        let mut block = Vec::new();
        for (name, value) in fixed.iter().chain(more) {
            block.push(0);
            for text in [name, value] {
                block.push(text.len().try_into().unwrap());
                block.extend(text.as_bytes());
            }
        }
        let stream = self.next_stream;
        self.next_stream += 2;
        self.frame(HEADERS, END_HEADERS, stream, &block);
        stream
    }

    fn frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        self.unsent.extend([0, 0, payload.len().try_into().unwrap(), kind, flags]);
        self.unsent.extend(stream.to_be_bytes());
        self.unsent.extend(payload);
    }

    /// Waits until so many calls have ended, and returns the number of their response messages.
    async fn messages_of(&mut self, mut calls: usize) -> usize {
        let mut messages = 0;
        while calls > 0 {
            let next = tokio::time::timeout(WITHIN, self.next_frame()).await;
            let (kind, flags, payload) = next.unwrap().expect("the connection was closed");
            match (kind, flags & END_STREAM) {
                (GOAWAY, _) => panic!("GOAWAY: {}", String::from_utf8_lossy(&payload[8..])),
                (SETTINGS, 0) => self.frame(SETTINGS, END_STREAM, 0, b""),
                (PING, 0) => self.frame(PING, END_STREAM, 0, &payload),
                (HEADERS, END_STREAM) => calls -= 1,
                (DATA, _) => messages += 1,
                _ => {}
            }
        }
        messages
    }

    async fn next_frame(&mut self) -> std::io::Result<(u8, u8, Vec<u8>)> {
        self.socket.write_all(&std::mem::take(&mut self.unsent)).await?;
        let mut head = [0; 9];
        self.socket.read_exact(&mut head).await?;
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        self.socket.read_exact(&mut payload).await?;
        Ok((head[3], head[4], payload))
    }
}

#[tokio::test]
async fn empty_data_frames_do_not_close_a_connection() {
    let server = Fake::default().serve().await;
    let mut client = RawClient::connect(&server.address).await;
    for empty_frames in [1; 150].into_iter().chain([2; 150]).chain([1000]) {
        assert!(client.call(GET, &get("k").encode_to_vec(), empty_frames).await);
    }
}

#[tokio::test]
async fn refused_calls_do_not_close_a_connection() {
    let node = Fake::default();
    let server = node.serve().await;
    let mut client = RawClient::connect(&server.address).await;
    client.be_refused("/coterie.v1.Kv/Unknown", &[], &[0]).await;
    client.be_refused("/unknown", &[], b"").await;
    client.be_refused(GET, &[("grpc-encoding", "unknown")], b"").await;
    client.be_refused(GET, &[("grpc-timeout", "1m")], b"").await;
    client.be_refused(GET, &[("coterie-expected-node", "2")], b"").await;
    let too_large = [0, 0x7f, 0, 0, 0];
    client.be_refused(GET, &[], &too_large).await;
    node.state().unbootstrapped = true;
    client.be_refused(GET, &[("coterie-expected-cluster", "1")], b"").await;
    node.state().unbootstrapped = false;
    assert!(client.call(GET, &get("k").encode_to_vec(), 0).await);
}

#[tokio::test]
async fn an_expired_deadline_is_reported_as_such() {
    let server = Fake::default().serve().await;
    let tcp = TcpStream::connect(&server.address).await.unwrap();
    let (mut sender, connection) = h2::client::handshake(tcp).await.unwrap();
    tokio::spawn(connection);
    let request = Request::post(format!("http://{}{GET}", server.address));
    let request = request.header("content-type", "application/grpc").header("grpc-timeout", "10m");
    let (response, _unsent) = sender.send_request(request.body(()).unwrap(), false).unwrap();
    let status = Status::from_header_map(response.await.unwrap().headers()).unwrap();
    assert_eq!(status.code(), Code::DeadlineExceeded);
    // Released clients take a status without details for a timeout with an unknown outcome.
    assert!(status.details().is_empty());
}
