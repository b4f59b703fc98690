//! Logs for programs: every line is a document, and an error is told once, with its cause.

use std::net::TcpListener;
use std::time::Duration;

use serde_json::Value;

use crate::cluster::{refuses, single_node, until_ready};
use crate::process::Signal;

const JSON_LOG: &str = "[log]\nformat = \"json\"\n";
/// A node of one is ready, or has ended, within this.
const WITHIN: Duration = Duration::from_secs(30);

/// Every line that a node has said.
fn lines(said: &str) -> Vec<Value> {
    let parse = |line| {
        serde_json::from_str::<Value>(line).unwrap_or_else(|error| panic!("{error}: {line}"))
    };
    let lines: Vec<Value> = said.lines().map(parse).collect();
    for line in &lines {
        for field in ["timestamp", "level", "target", "message"] {
            assert!(line[field].as_str().is_some_and(|text| !text.is_empty()), "{field}: {line}");
        }
    }
    lines
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn from_start_to_stop_every_line_is_a_document() {
    let (_turn, _dir, mut place) = single_node().await;
    JSON_LOG.clone_into(&mut place.more);
    let mut process = place.spawn().unwrap();
    until_ready(&place, WITHIN).await;
    process.signal(Signal::TERM).unwrap();
    assert!(process.end_within(WITHIN).await.is_some_and(|status| status.success()));
    let lines = lines(&place.log_text());
    let find = |message: &str| {
        let found = lines.iter().find(|line| line["message"] == message);
        found.unwrap_or_else(|| panic!("no `{message}` in {lines:#?}"))
    };
    let listening = find("listening");
    assert_eq!(listening["level"], "INFO");
    assert_eq!(listening["name"], "node-0");
    assert_eq!(listening["client"], place.client.to_string());
    assert_eq!(find("asked to stop")["why"], "terminated");
    find("stopped");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_error_is_told_once_with_its_cause() {
    let (_turn, _dir, mut place) = single_node().await;
    JSON_LOG.clone_into(&mut place.more);
    let _held = TcpListener::bind(place.client).unwrap();
    let said = refuses(&place, 1, &[]).await;
    let lines = lines(&said);
    let [line] = &lines[..] else { panic!("not one line: {said}") };
    assert_eq!(line["level"], "ERROR");
    let message = line["message"].as_str().unwrap();
    assert!(message.contains("listen.client") && message.contains("another process"), "{line}");
    assert!(line["cause"].as_str().unwrap().contains("in use"), "{line}");
}
