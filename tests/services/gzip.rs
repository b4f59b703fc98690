//! Compressed requests work on every service, and count at their decompressed size.

use bytes::Bytes;
use coterie::proto::admin_client::AdminClient;
use coterie::proto::{BatchGetRequest, GetRequest, StatusRequest};
use coterie_node::ports::{Pool, Settings};
use tonic::Code;
use tonic::codec::CompressionEncoding::Gzip;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use tonic_types::StatusExt as _;

use crate::common::set;
use crate::fake::{FOREVER, Fake, channel, kv, settings, until_begun};
use crate::limits::reached;

#[tokio::test]
async fn every_service_accepts_gzip() {
    let server = Fake::default().serve().await;
    let mut kv = kv(&server).await.send_compressed(Gzip);
    kv.set(set("k", vec![7; 1000])).await.unwrap();
    let got = kv.get(GetRequest { key: "k".into(), ..GetRequest::default() }).await.unwrap();
    assert_eq!(got.into_inner().value, vec![7; 1000]);
    let channel = channel(&server).await;
    let mut admin = AdminClient::new(channel.clone()).send_compressed(Gzip);
    assert_eq!(admin.status(StatusRequest::default()).await.unwrap().into_inner().name, "node-0");
    let mut health = HealthClient::new(channel).send_compressed(Gzip);
    health.check(HealthCheckRequest::default()).await.unwrap();
}

#[tokio::test]
async fn another_encoding_is_rejected_with_the_supported_ones() {
    let server = Fake::default().serve().await;
    let mut request = tonic::Request::new(set("k", "v"));
    request.metadata_mut().insert("grpc-encoding", "deflate".parse().unwrap());
    let status = kv(&server).await.set(request).await.unwrap_err();
    assert_eq!(status.code(), Code::Unimplemented);
    assert_eq!(status.metadata().get("grpc-accept-encoding").unwrap(), "gzip,identity");
}

#[tokio::test]
async fn limits_apply_after_decompression() {
    let node = Fake::default();
    let server = node.serve().await;
    let mut kv = kv(&server).await.send_compressed(Gzip);
    assert_eq!(kv.set(set("k", vec![0; 1001])).await.unwrap_err().code(), Code::InvalidArgument);

    let before = reached(&node, "request_size");
    let status = kv.set(set("k", vec![0; 16 << 20])).await.unwrap_err();
    assert_eq!(status.code(), Code::OutOfRange, "{status}");
    assert_eq!(status.get_details_error_info().unwrap().reason, "REQUEST_TOO_LARGE");
    assert!(status.message().contains("after decompression; send fewer or smaller"), "{status}");
    assert!(reached(&node, "request_size") > before);

    let keys = vec![Bytes::new(); 100_000];
    let status = kv.batch_get(BatchGetRequest { keys, ..Default::default() }).await.unwrap_err();
    assert!(status.message().contains("fields"), "{status}");

    let mut health = HealthClient::new(channel(&server).await).send_compressed(Gzip);
    let huge = HealthCheckRequest { service: "x".repeat(2 << 20) };
    assert_eq!(health.check(huge).await.unwrap_err().code(), Code::OutOfRange);
    assert_eq!(node.state().begun, 0);
    kv.set(set("k", "the connection still works")).await.unwrap();
}

#[tokio::test]
async fn decompressed_bytes_count_toward_the_request_buffer_until_the_call_ends() {
    let node = Fake::default();
    node.state().delay = FOREVER;
    // Requests may fill three quarters of it, which is 5.25 MiB.
    node.pool.get_or_init(|| Pool::new(7 << 20, 0));
    let server = node.serve_with(Settings { value_bytes_max: 2 << 20, ..settings() }).await;
    let mut kv = kv(&server).await.send_compressed(Gzip);
    let mut first = kv.clone();
    let first = tokio::spawn(async move { first.set(set("k", vec![0; 2 << 20])).await });
    until_begun(&node, 1).await;

    let before = reached(&node, "request_buffer");
    let status = kv.set(set("k", vec![0; 4 << 20])).await.unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    assert!(status.message().contains("bytes of requests"), "{status}");
    assert!(reached(&node, "request_buffer") > before);

    node.release();
    first.await.unwrap().unwrap();
    let status = kv.set(set("k", vec![0; 4 << 20])).await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument, "the buffer is free again: {status}");
}
