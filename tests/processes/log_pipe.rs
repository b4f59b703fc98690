//! A node keeps working, and can be stopped, when nobody reads its log.

use std::io::{PipeReader, PipeWriter, Read as _, Write as _};
use std::net::TcpListener;
use std::time::Duration;

use coterie::client::{Client, Options};
use rustix::fs::{OFlags, fcntl_setfl};

use crate::cluster::{Place, http_get, single_node, until_ready};
use crate::common::wait_until;
use crate::process::{Process, Signal};

const WITHIN: Duration = Duration::from_secs(60);

/// A pipe that blocks the next write.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = std::io::pipe().unwrap();
    fcntl_setfl(&writer, OFlags::NONBLOCK).unwrap();
    while writer.write(b"\n").is_ok() {}
    fcntl_setfl(&writer, OFlags::empty()).unwrap();
    (reader, writer)
}

fn serve(place: &Place, pipe: PipeWriter) -> Process {
    place.write().unwrap();
    place.spawn_with(|command| command.stdout(pipe.try_clone().unwrap()).stderr(pipe)).unwrap()
}

async fn dropped_lines(place: &Place) -> Option<u64> {
    let (_, text) = http_get(place.admin, "/metrics").await?;
    let value = text.lines().find_map(|line| line.strip_prefix("coterie_log_lines_dropped_total "));
    Some(value.unwrap().parse().unwrap())
}

async fn terminate(mut process: Process) {
    process.signal(Signal::TERM).unwrap();
    let status = process.end_within(WITHIN).await.expect("SIGTERM did not stop the node");
    assert!(status.success(), "{status}");
}

#[tokio::test]
async fn a_node_with_a_full_log_pipe_serves_counts_dropped_lines_and_stops() {
    let (_turn, _dir, mut place) = single_node().await;
    "[log]\nlevel = \"trace\"\n".clone_into(&mut place.more);
    let (_reader, writer) = full_pipe();
    let process = serve(&place, writer);
    until_ready(&place, WITHIN).await;
    let client = Client::connect([place.client.to_string()], Options::default()).unwrap();
    wait_until(WITHIN, "no line was dropped", async || {
        for _ in 0..50 {
            client.get("k").await.unwrap();
        }
        dropped_lines(&place).await > Some(0)
    })
    .await;
    client.set("k", "v").await.unwrap();
    terminate(process).await;
}

#[tokio::test]
async fn a_node_survives_a_closed_log_pipe_and_sighup() {
    let (_turn, _dir, place) = single_node().await;
    let (_, mut writer) = std::io::pipe().unwrap();
    // A child that another test is spawning holds the reader until `exec`.
    while writer.write(b"\n").is_ok() {}
    let mut process = serve(&place, writer);
    until_ready(&place, WITHIN).await;
    process.signal(Signal::HUP).unwrap();
    assert_eq!(process.end_within(Duration::from_millis(500)).await, None);
    wait_until(WITHIN, "no line was dropped", async || dropped_lines(&place).await > Some(0)).await;
    terminate(process).await;
}

#[tokio::test]
async fn queued_lines_reach_a_reader_that_resumes() {
    let (_turn, _dir, place) = single_node().await;
    let (mut reader, writer) = full_pipe();
    let process = serve(&place, writer);
    until_ready(&place, WITHIN).await;
    let reading = std::thread::spawn(move || {
        let mut log = String::new();
        reader.read_to_string(&mut log).map(|_| log)
    });
    terminate(process).await;
    let log = reading.join().unwrap().unwrap();
    assert!(log.contains("listening") && log.contains("stopped"), "{}", log.trim());
}

#[tokio::test]
async fn a_startup_error_ends_the_process_although_the_log_pipe_is_full() {
    let (_turn, _dir, place) = single_node().await;
    let _taken = TcpListener::bind(place.client).unwrap();
    let (_reader, writer) = full_pipe();
    let status = serve(&place, writer).end_within(WITHIN).await;
    assert_eq!(status.expect("the process hangs").code(), Some(1));
}

/// Only debug builds read the variable that provokes the panic.
#[cfg(debug_assertions)]
#[tokio::test]
async fn a_panic_is_logged_and_does_not_block_on_a_full_pipe() {
    let (_turn, _dir, mut place) = single_node().await;
    place.environment.push(("COTERIE_SEEDED_DEFECT", "unknown".into()));
    assert_eq!(place.spawn().unwrap().end_within(WITHIN).await.unwrap().code(), Some(101));
    assert!(place.log_text().contains("panicked at"), "{}", place.log_text());

    let (_reader, writer) = full_pipe();
    let mut process = place.spawn_with(|command| command.stderr(writer)).unwrap();
    assert_eq!(process.end_within(WITHIN).await.expect("the process hangs").code(), Some(101));
}
