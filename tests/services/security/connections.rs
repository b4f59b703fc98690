//! Bad credentials, revocation, stalled handshakes and permissive mode.

use std::time::Duration;

use coterie::proto::ScanRequest;
use coterie::proto::kv_client::KvClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::Code;

use super::node::{Ca, Node, WITHIN, by, exchange};
use crate::common::{assert_says, get, set, wait_until};
use crate::connections::RawClient;

#[tokio::test]
async fn an_enforced_node_names_each_cause_and_applies_revocations_to_open_connections() {
    let node = Node::start("enforced").await;
    errors_name_their_cause(&node).await;
    denials_leave_a_connection_open(&node).await;
    stalled_handshakes_starve_nobody(&node).await;

    let mut kv = KvClient::new(node.channel(None).await);
    let certificate = node.ca.issue("reader", 2100);
    let mut certified = KvClient::new(node.channel(Some(&certificate)).await);
    for i in 0..64 {
        kv.set(by(Some("admin"), set(format!("app/{i}"), vec![7; 128 << 10]))).await.unwrap();
    }
    let request = ScanRequest { prefix: "app/".into(), ..ScanRequest::default() };
    let revoked = certified.scan(request.clone()).await.unwrap().into_inner();
    let demoted = kv.scan(by(Some("admin"), request)).await.unwrap().into_inner();

    node.set_users(&[("admin", r#""read:app/1""#)]);
    let is_denied = async || kv.get(by(Some("reader"), get("app/absent"))).await.is_err();
    wait_until(WITHIN, "the token still works", is_denied).await;
    assert_eq!(certified.get(get("app/absent")).await.unwrap_err().code(), Code::Unauthenticated);
    for (mut scan, code) in [(revoked, Code::Unauthenticated), (demoted, Code::PermissionDenied)] {
        let status = loop {
            match scan.message().await {
                Ok(page) => assert!(page.is_some(), "the scan ran to its end"),
                Err(status) => break status,
            }
        };
        assert_eq!(status.code(), code, "{status}");
    }
}

async fn denials_leave_a_connection_open(node: &Node) {
    let mut client = RawClient::connect(node.client).await;
    client.be_refused("/coterie.v1.Kv/Get", &[], b"").await;
    assert!(client.call("/grpc.health.v1.Health/Check", b"", 0).await);
}

async fn errors_name_their_cause(node: &Node) {
    let (expired, foreign) = (node.ca.issue("admin", 2001), Ca::new("other").issue("admin", 2100));
    for (channel, user, cause) in [
        (node.plaintext_channel().await, Some("admin"), "requires TLS"),
        (node.channel(None).await, Some("impostor"), "token"),
        (node.channel(Some(&expired)).await, None, "expired"),
        (node.channel(Some(&foreign)).await, None, "trusted CA"),
    ] {
        let status = KvClient::new(channel).get(by(user, get("key"))).await.unwrap_err();
        assert_eq!(status.code(), Code::Unauthenticated, "{status}");
        assert_says(status.message(), &[cause]);
    }
    for port in [node.client, node.admin] {
        let (_, response) = exchange(TcpStream::connect(port).await.unwrap(), "/", None).await;
        assert_says(&response, &["HTTP/1.1 400", "requires TLS"]);
    }
}

async fn stalled_handshakes_starve_nobody(node: &Node) {
    for (port, count) in [(node.client, 1100), (node.admin, 300)] {
        let mut stalled = Vec::new();
        for _ in 0..count {
            let mut tcp = TcpStream::connect(port).await.unwrap();
            tcp.write_all(&[0x16, 3, 1]).await.unwrap();
            stalled.push(tcp);
        }
        let mut kv = KvClient::new(node.channel(None).await);
        kv.get(by(Some("admin"), get("key"))).await.unwrap();
        assert_eq!(node.https("/healthz", None).await.0, 200);
        let closed = tokio::time::timeout(Duration::from_secs(5), stalled[0].read_u8()).await;
        assert!(closed.expect("the oldest handshake is evicted").is_err());
    }
    let (_, metrics) = node.https("/metrics", Some("monitor")).await;
    assert_says(&metrics, &["{limit=\"client_handshakes\"}"]);
    assert!(!metrics.contains("{limit=\"client_handshakes\"} 0\n"));
}

#[tokio::test]
async fn a_permissive_node_admits_and_counts_anonymous_callers_but_checks_credentials() {
    let node = Node::start("permissive").await;
    for channel in [node.plaintext_channel().await, node.channel(None).await] {
        let mut kv = KvClient::new(channel);
        kv.set(set("key", "value")).await.unwrap();
        let wrong = kv.get(by(Some("impostor"), get("key"))).await.unwrap_err();
        assert_eq!(wrong.code(), Code::Unauthenticated);
        let outside = kv.get(by(Some("reader"), get("key"))).await.unwrap_err();
        assert_eq!(outside.code(), Code::PermissionDenied);
    }
    let (_, metrics) = node.https("/metrics", Some("monitor")).await;
    assert_says(
        &metrics,
        &[
            // The reader's call counts too: it was admitted before its key was checked.
            "coterie_auth_permissive_requests_total{reason=\"plaintext\"} 2\n",
            "coterie_auth_permissive_requests_total{reason=\"no_credentials\"} 1\n",
            "coterie_auth_denials_total{reason=\"unknown_token\"} 2\n",
        ],
    );
    node.logs(&["permissive mode admitted", "Kv/Set", "plaintext"]).await;
}
