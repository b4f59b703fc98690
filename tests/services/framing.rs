//! A request means the same, however its client cuts it into HTTP/2 frames.

use bytes::Bytes;
use coterie::proto::GetResponse;
use prost::Message as _;
use tokio::net::TcpStream;
use tonic::codegen::http::Request;
use tonic::{Code, Status};

use crate::common::{get, set};
use crate::fake::{Fake, Server};

fn framed(flag: u8, message: &[u8]) -> Vec<u8> {
    [&[flag][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat()
}

/// Sends a Get as these data frames, and returns the value or the status code.
async fn call(server: &Server, frames: &[&[u8]]) -> Result<Bytes, Code> {
    let tcp = TcpStream::connect(&server.address).await.unwrap();
    let (mut client, connection) = h2::client::handshake(tcp).await.unwrap();
    tokio::spawn(connection);
    let request = Request::post(format!("http://{}/coterie.v1.Kv/Get", server.address));
    let request = request.header("content-type", "application/grpc").body(()).unwrap();
    let (response, mut stream) = client.send_request(request, false).unwrap();
    for (at, frame) in frames.iter().enumerate() {
        stream.send_data(Bytes::copy_from_slice(frame), at + 1 == frames.len()).unwrap();
    }
    let (head, mut body) = response.await.unwrap().into_parts();
    assert_eq!(head.headers["content-type"], "application/grpc");
    if let Some(status) = Status::from_header_map(&head.headers) {
        return Err(status.code());
    }
    let message = body.data().await.unwrap().unwrap();
    assert_eq!(message, framed(0, &message[5..]));
    assert_eq!(body.trailers().await.unwrap().unwrap()["grpc-status"], "0");
    Ok(GetResponse::decode(message.slice(5..)).unwrap().value)
}

#[tokio::test]
async fn a_request_is_answered_wherever_it_is_cut() {
    let node = Fake::default();
    let (server, mut kv) = node.serve_kv().await;
    kv.set(set("key", "value")).await.unwrap();
    let request = framed(0, &get("key").encode_to_vec());
    assert_eq!(call(&server, &[&request]).await, Ok("value".into()));
    for at in 0..=request.len() {
        let (first, second) = request.split_at(at);
        assert_eq!(call(&server, &[first, second]).await, Ok("value".into()), "cut at {at}");
    }
}

#[tokio::test]
async fn a_malformed_request_is_refused_and_not_started() {
    let node = Fake::default();
    let server = node.serve().await;
    let message = get("key").encode_to_vec();
    let (whole, compressed) = (framed(0, &message), framed(1, &message));
    for request in [&[][..], &whole[..whole.len() - 1], &compressed, &framed(0, &[0xff; 12])] {
        assert_eq!(call(&server, &[request]).await, Err(Code::Internal), "{request:?}");
    }
    assert_eq!(node.state().begun, 0);
}
