//! A node under a low limit on open files.

use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use coterie::client::{Client, Options};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::cluster::{Place, http_get, refuses, single_node, until_logged, until_ready};
use crate::common::assert_says;
use crate::process::PROGRAM;

/// Makes the node start with these soft and hard limits.
pub fn limit_files(place: &mut Place, soft: usize, hard: usize) {
    place.program = place.config.with_extension("sh");
    let script =
        format!("#!/bin/sh\nulimit -Sn {soft}\nulimit -Hn {hard}\nexec '{PROGRAM}' \"$@\"\n");
    // Another process writes it. A descriptor of ours could leak into a child and make the file busy.
    let mut write = std::process::Command::new("sh");
    write.args(["-c", "printf %s \"$0\" > \"$1\"", &script]).arg(&place.program);
    assert!(write.status().unwrap().success());
    std::fs::set_permissions(&place.program, std::fs::Permissions::from_mode(0o755)).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_limit_that_is_too_low_is_refused_before_anything_is_written() {
    let (_turn, _dir, mut place) = single_node().await;
    limit_files(&mut place, 64, 100);
    refuses(&place, 1, &["the open files limit is 100", "at least 128", "ulimit -Hn"]).await;
    assert!(!place.data.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_on_every_port_leave_the_store_its_files() {
    let (_turn, _dir, mut place) = single_node().await;
    limit_files(&mut place, 64, 128);
    place.more = "[memory]\nbudget = \"128MiB\"\n".to_owned();
    crate::cluster::fix_budget(&mut place);
    let mut process = place.spawn().unwrap();
    until_ready(&place, Duration::from_secs(60)).await;
    let options = Options { timeout: Duration::from_secs(15), pinned: true, ..Options::default() };
    let client = Client::connect([place.client.to_string()], options).unwrap();
    client.set("first", "value").await.unwrap();

    let mut idle = Vec::new();
    for (port, count) in [(place.client, 80), (place.admin, 40), (place.internal, 40)] {
        for _ in 0..count {
            let mut stream = TcpStream::connect(port).await.unwrap();
            if port == place.client {
                // The node may have closed it already.
                let _ = stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
            }
            idle.push(stream);
        }
    }
    // Enough for two flushes, which create files.
    for key in 0..16 {
        client.set(format!("key-{key}"), vec![key; 1 << 20]).await.unwrap();
    }
    let (_, metrics) = http_get(place.admin, "/metrics").await.unwrap();
    assert_says(&metrics, &["coterie_limit_reached_total{limit=\"open_files\"} 0\n"]);
    until_logged(&place, &["too many client connections"]).await;
    assert_eq!(process.ended(), None, "{}", place.log_text());
}
