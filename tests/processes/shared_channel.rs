//! Calls that time out do not affect other calls on the same channel.

use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;
use coterie::proto::{GetRequest, SetRequest};
use h2::client::SendRequest;
use prost::Message;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::codegen::http::Request;

use crate::cluster::{Cluster, Threads};
use crate::process::Signal;

/// Together, more cancelled calls than any of the server's HTTP/2 bounds.
const ROUNDS: usize = 25;
const CALLS_PER_ROUND: usize = 1000;

/// Connects with the Rust client's settings, because this test is about the server's limits.
/// h2 counts each response to a cancelled call against a reset limit, and against a budget of half
/// the connection window. With the default window, about 140 such responses close the connection.
async fn connect(address: String) -> SendRequest<Bytes> {
    let socket = TcpStream::connect(address).await.unwrap();
    let mut builder = h2::client::Builder::new();
    builder.max_local_error_reset_streams(None).initial_connection_window_size((1 << 31) - 1);
    let (channel, connection) = builder.handshake(socket).await.unwrap();
    tokio::spawn(connection);
    channel
}

/// Makes a unary call, and returns whether its status is OK.
async fn call(
    channel: SendRequest<Bytes>,
    method: &str,
    message: Vec<u8>,
) -> Result<bool, h2::Error> {
    let request = Request::post(format!("http://node/coterie.v1.Kv/{method}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    let (response, mut body) =
        channel.ready().await?.send_request(request.body(()).unwrap(), false)?;
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    body.send_data([&[0], &length[..], &message].concat().into(), true)?;
    let mut response = response.await?.into_body();
    while response.data().await.transpose()?.is_some() {}
    Ok(response.trailers().await?.is_some_and(|trailers| trailers["grpc-status"] == "0"))
}

#[tokio::test]
#[ignore = "long soak: cancels 50,000 calls"]
async fn writes_survive_thousands_of_timeouts_during_a_stall() {
    for threads in [Threads::One, Threads::Several] {
        let mut cluster = Cluster::start_on(threads, 1).await;
        let channel = connect(cluster.address(0)).await;
        let set = SetRequest { key: "k".into(), value: "v".into(), ..SetRequest::default() };
        assert!(call(channel.clone(), "Set", set.encode_to_vec()).await.unwrap());

        cluster.signal(0, Signal::STOP);
        let mut writes = JoinSet::new();
        for _ in 0..ROUNDS {
            let mut reads = JoinSet::new();
            for _ in 0..CALLS_PER_ROUND {
                let get = GetRequest { key: "k".into(), ..GetRequest::default() };
                reads.spawn(call(channel.clone(), "Get", get.encode_to_vec()));
            }
            tokio::time::sleep(Duration::from_millis(150)).await;
            reads.shutdown().await;
        }
        // These queue behind the cancelled calls.
        for _ in 0..10 {
            writes.spawn(call(channel.clone(), "Set", set.encode_to_vec()));
        }
        tokio::time::sleep(Duration::from_millis(150)).await;
        cluster.signal(0, Signal::CONT);
        for write in writes.join_all().await {
            assert_matches!(write, Ok(true), "{threads:?}: {write:?}");
        }
    }
}
