//! The admin port, spoken to as a person with netcat would.

use std::time::Duration;

use coterie::proto::StatusResponse;
use coterie_base::NodeName;
use coterie_health::from_core;
use coterie_node::ports::http;
use coterie_node::ports::http::Hosts;
use coterie_protocol::step::{RepairReport, Stats};
use rand::{Rng, RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::fake::{Fake, Server};

async fn serve(node: &Fake) -> Server {
    let node = node.clone();
    Server::start("127.0.0.1:0".parse().unwrap(), |listener, stopped| async move {
        http::serve(Hosts::default(), listener, node, async { stopped.await.unwrap_or(()) })
            .await
            .unwrap();
    })
    .await
}

async fn say(admin: &Server, bytes: &[u8]) -> String {
    let mut stream = TcpStream::connect(&admin.address).await.unwrap();
    // The server may hang up while it is still being written to.
    let _ = stream.write_all(bytes).await;
    let mut answer = Vec::new();
    let read = stream.read_to_end(&mut answer);
    let _ = tokio::time::timeout(Duration::from_secs(5), read).await.expect("it hangs up");
    String::from_utf8_lossy(&answer).into_owned()
}

async fn get(admin: &Server, path: &str, header: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{header}\r\n");
    say(admin, request.as_bytes()).await
}

#[tokio::test]
async fn health_and_readiness_say_what_is_wrong() {
    let node = Fake::default();
    let admin = serve(&node).await;
    assert!(get(&admin, "/healthz", "").await.starts_with("HTTP/1.1 200"));
    assert!(get(&admin, "/readyz", "").await.starts_with("HTTP/1.1 200"));
    node.state().stuck = Some("the committer".to_owned());
    node.state().not_ready = Some("waiting for founders".to_owned());
    let health = get(&admin, "/healthz", "").await;
    assert!(health.starts_with("HTTP/1.1 503") && health.contains("the committer"), "{health}");
    assert!(get(&admin, "/servingz", "").await.starts_with("HTTP/1.1 503"));
    let ready = get(&admin, "/readyz", "").await;
    assert!(ready.starts_with("HTTP/1.1 503") && ready.contains("for founders"), "{ready}");
}

#[tokio::test]
async fn gossip_is_json_or_a_table_as_asked_for() {
    let admin = serve(&Fake::default()).await;
    let json = get(&admin, "/debug/gossip", "Accept: */*\r\n").await;
    assert!(json.contains("application/json") && json.contains("  \"node\": \"node-0\""), "{json}");
    let body = json.split_once("\r\n\r\n").unwrap().1;
    assert_eq!(serde_json::from_str::<serde_json::Value>(body).unwrap()["node"], "node-0");
    for text in [
        get(&admin, "/debug/gossip?format=text", "").await,
        get(&admin, "/debug/gossip", "Accept: text/plain\r\n").await,
    ] {
        assert!(text.contains("text/plain"), "{text}");
        assert!(text.contains("differences: none\n"), "{text}");
        assert!(text.contains("  name    state\n  node-1  alive\n"), "{text}");
    }
    let bad = get(&admin, "/debug/gossip?format=xml", "").await;
    assert!(bad.starts_with("HTTP/1.1 400") && bad.contains("json or text"), "{bad}");
}

#[tokio::test]
async fn ring_and_hints_are_json_or_tables_as_asked_for() {
    let node = Fake::default();
    let admin = serve(&node).await;
    let json = async |path: &str| {
        let answer = get(&admin, path, "").await;
        let body = answer.split_once("\r\n\r\n").unwrap().1;
        serde_json::from_str::<serde_json::Value>(body).unwrap()
    };
    let ring = json("/debug/ring").await;
    assert_eq!((&ring["replicas"], &ring["partitions"]), (&3.into(), &16.into()));
    assert_eq!(ring["homes"].as_array().unwrap().len(), 16);
    assert_eq!(ring["change"]["waits"], serde_json::json!([]), "{ring}");
    assert_eq!(ring["rebuild"]["left"], 0, "{ring}");
    let table = get(&admin, "/debug/ring?format=text", "").await;
    assert!(table.contains("node-2  12"), "{table}");
    let hints = json("/debug/hints").await;
    assert_eq!((&hints["complete"], &hints["targets"][0]["hints"]), (&false.into(), &3.into()));
    let table = get(&admin, "/debug/hints", "Accept: text/plain\r\n").await;
    assert!(table.contains("node-1") && table.contains("complete  no"), "{table}");

    let waits_for = [(NodeName::new("node-1").unwrap(), 7)].into();
    let repair = RepairReport { partitions: 12, waits_for, ..RepairReport::default() };
    let stats = Stats { partitions_rebuilding: 7, ..Stats::default() };
    let status = StatusResponse {
        repair: Some(from_core::repair(&repair)),
        counters: Some(from_core::counters(&stats)),
        ..StatusResponse::default()
    };
    node.state().status = Some(status);
    let rebuild = &json("/debug/ring").await["rebuild"];
    assert_eq!((&rebuild["left"], &rebuild["partitions"]), (&7.into(), &12.into()));
    assert_eq!(rebuild["waits_for"]["node-1"], 7);

    node.state().unreadable = true;
    node.state().unbootstrapped = true;
    for path in ["/debug/ring", "/debug/hints"] {
        let answer = get(&admin, path, "").await;
        assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
    }
}

#[tokio::test]
async fn what_does_not_exist_is_told_what_does() {
    let admin = serve(&Fake::default()).await;
    let index = get(&admin, "/", "").await;
    for path in ["/debug/gossip", "/debug/ring", "/debug/hints"] {
        assert!(index.contains(path), "{index}");
    }
    let missing = get(&admin, "/metricz", "").await;
    assert!(missing.starts_with("HTTP/1.1 404"), "{missing}");
    assert!(missing.contains("/metricz was not found") && missing.contains("/readyz"));
    let post = say(&admin, b"POST /healthz HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await;
    assert!(post.starts_with("HTTP/1.1 405"), "{post}");
}

#[tokio::test]
async fn garbage_and_oversize_requests_do_not_hurt_the_port() {
    let admin = serve(&Fake::default()).await;
    let mut random = rand::rngs::ChaCha8Rng::seed_from_u64(3);
    for _ in 0..50 {
        let mut bytes = vec![0; random.random_range(1..4096)];
        random.fill_bytes(&mut bytes);
        bytes.extend(b"\r\n\r\n");
        say(&admin, &bytes).await;
    }
    let long = format!("GET /{} HTTP/1.1\r\n\r\n", "x".repeat(1 << 20));
    let answer = say(&admin, long.as_bytes()).await;
    assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 4"), "{answer}");
    let headers = format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(10_000));
    let answer = say(&admin, headers.as_bytes()).await;
    assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 4"), "{answer}");
    assert!(get(&admin, "/healthz", "").await.starts_with("HTTP/1.1 200"));
}

#[tokio::test]
async fn stopping_does_not_wait_for_idle_connections() {
    let admin = serve(&Fake::default()).await;
    let _idle = TcpStream::connect(&admin.address).await.unwrap();
    drop(admin.stop);
    // The port would close the idle connection by itself after 30 s.
    tokio::time::timeout(Duration::from_secs(25), admin.ended).await.unwrap().unwrap();
}

#[tokio::test]
async fn the_front_page_links_to_the_console_and_stays_text_for_programs() {
    let admin = serve(&Fake::default()).await;
    let text = get(&admin, "/", "Accept: */*\r\n").await;
    assert!(text.contains("text/plain") && text.contains("\n/ui  "), "{text}");
    let html = get(&admin, "/", "Accept: text/html,*/*;q=0.8\r\n").await;
    assert!(html.contains("text/html") && html.contains(r#"<a href="ui">/ui</a>"#), "{html}");
    assert!(get(&admin, "/ui/", "").await.contains("location: ../ui\r\n"));
}

#[tokio::test]
async fn every_file_of_the_console_is_served_under_a_strict_policy() {
    let admin = serve(&Fake::default()).await;
    let assets = concat!(env!("CARGO_MANIFEST_DIR"), "/src/node/ports/http/console/assets");
    for file in std::fs::read_dir(assets).unwrap().map(Result::unwrap) {
        let path = match file.file_name().to_str().unwrap() {
            "types.d.ts" => continue,
            "index.html" => "/ui".to_owned(),
            name => format!("/ui/{name}"),
        };
        let answer = get(&admin, &path, "").await;
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        assert_eq!(body, std::fs::read_to_string(file.path()).unwrap(), "{path}");
        assert!(head.contains("content-security-policy: default-src 'none';"), "{head}");
        assert!(!head.contains("unsafe") && head.contains("nosniff"), "{head}");
    }
    assert!(!get(&admin, "/metrics", "").await.contains("content-security-policy"));
}

#[tokio::test]
async fn the_console_refuses_what_is_not_a_key() {
    let admin = serve(&Fake::default()).await;
    let too_long = format!("?key_b64={}", "AAAA".repeat(1366));
    for (query, why) in
        [("", "base64"), ("?key_b64=%3Cb%3E", "base64"), ("?key_b64=", "is 0"), (&too_long, "4096")]
    {
        let answer = get(&admin, &format!("/ui/api/key{query}"), "").await;
        assert!(answer.starts_with("HTTP/1.1 400") && answer.contains(why), "{answer}");
    }
}
