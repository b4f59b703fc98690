//! The start and the end of a node, on real directories, ports and threads.

mod capture;
mod cluster;
mod host;
mod journal;
mod register;
mod scan;

use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::time::{Duration, Instant};

use coterie_client::{Client, Options};
use tokio::sync::oneshot;

use super::run_server;
use crate::config::Config;
use crate::peers::free_ports::free_address;

/// The settings of a cluster of one.
///
/// Nothing is logged: the first node sets the log up for the whole process, and no test captures it.
fn settings(data: &Path, more: &str) -> Config {
    let ports = [free_address(), free_address(), free_address()];
    let text = format!(
        "[node]\nname = \"node-0\"\ndata = {data:?}\n\
         [listen]\nclient = \"{}\"\ninternal = \"{}\"\nadmin = \"{}\"\n\
         [log]\nlevel = \"off\"\n\
         [bootstrap]\nexpect = 1\nautomatic = true\n[replication]\nreplicas = 1\npartitions = 64\n\
         [runtime]\nthreads = 1\n[storage]\nmin_free = \"1MiB\"\n{more}",
        ports[0], ports[1], ports[2]
    );
    Config::from_text(&text, "test").unwrap()
}

/// A node that runs on a thread of its own until told to stop.
struct Running {
    thread: std::thread::JoinHandle<anyhow::Result<()>>,
    stop: oneshot::Sender<()>,
    admin: SocketAddr,
}

fn start(settings: &Config) -> Running {
    start_and(settings, || ())
}

/// Calls `when_bound` once the ports are bound, which is when the shutdown future is first polled.
fn start_and(settings: &Config, when_bound: impl FnOnce() + Send + 'static) -> Running {
    let (stop, stopped) = oneshot::channel();
    let admin = settings.listen.admin;
    let settings = settings.clone();
    let thread = std::thread::spawn(move || {
        run_server(&settings, async {
            when_bound();
            let _ = stopped.await;
        })
    });
    Running { thread, stop, admin }
}

impl Running {
    fn get(&self, path: &str) -> Option<String> {
        let mut stream = std::net::TcpStream::connect(self.admin).ok()?;
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).ok()?;
        std::io::read_to_string(stream).ok()
    }

    fn until_ready(&self) {
        let start = Instant::now();
        loop {
            match self.get("/servingz") {
                Some(answer) if answer.contains("200 OK") => return,
                answer => assert!(start.elapsed() < Duration::from_secs(20), "{answer:?}"),
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn end(self) -> anyhow::Result<()> {
        self.thread.join().unwrap()
    }

    fn stop(self) -> anyhow::Result<()> {
        let _ = self.stop.send(());
        self.thread.join().unwrap()
    }
}

#[tokio::test]
async fn a_node_serves_stops_and_finds_what_it_stored_when_it_starts_again() {
    let directory = tempfile::tempdir().unwrap();
    let mut stored = None;
    for durability in ["fsync", "buffered", "fsync"] {
        let more = format!("durability = \"{durability}\"");
        let settings = settings(&directory.path().join("data"), &more);
        let node = start(&settings);
        node.until_ready();
        assert!(node.get("/healthz").unwrap().contains("200 OK"));
        let address = settings.listen.client.to_string();
        let client = Client::connect([address], Options::default()).unwrap();
        assert_eq!(client.get("key").await.unwrap().map(|found| found.value), stored);
        client.set("key", durability).await.unwrap();
        stored = Some(durability.into());
        node.stop().unwrap();
    }
}

#[test]
fn a_port_in_use_is_an_error_before_anything_is_written() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let settings = settings(&data, "");
    let _taken = TcpListener::bind(settings.listen.client).unwrap();
    let error = start(&settings).end().unwrap_err().to_string();
    assert!(error.contains("clients (gRPC)") && error.contains("listen.client"), "{error}");
    assert!(!data.exists(), "something was written");
}

#[test]
fn a_node_refuses_connections_while_it_opens_its_directory() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(&directory.path().join("data"), "");
    // The start waits for as long as a process in another container seems to hold the lock.
    let held =
        coterie_store::DataDirectory::open(&settings.node.data, &settings.node.name).unwrap();
    std::fs::write(settings.node.data.join("LOCK"), "1\n").unwrap();
    let ((bound, is_bound), listen) = (std::sync::mpsc::channel(), &settings.listen);
    let node = start_and(&settings, move || bound.send(()).unwrap());
    is_bound.recv().unwrap();
    for port in [listen.client, listen.internal, listen.admin] {
        let refused = std::net::TcpStream::connect(port).map(drop).map_err(|error| error.kind());
        assert_eq!(refused, Err(std::io::ErrorKind::ConnectionRefused), "{port}");
    }
    drop(held);
    node.until_ready();
    std::net::TcpStream::connect(listen.internal).unwrap();
    node.stop().unwrap();
}

#[test]
fn a_node_that_is_told_to_stop_before_it_has_opened_its_store_opens_none() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    run_server(&settings(&data, ""), std::future::ready(())).unwrap();
    assert!(!data.exists(), "something was written");
}

#[test]
fn a_second_node_on_one_directory_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let first = start(&settings(&directory.path().join("data"), ""));
    first.until_ready();
    let error = start(&settings(&directory.path().join("data"), "")).end().unwrap_err().to_string();
    assert!(error.contains("in use by process"), "{error}");
    first.stop().unwrap();
}

#[test]
fn a_node_that_fails_stops_with_its_reason() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let node = start(&settings(&data, ""));
    node.until_ready();
    std::fs::rename(&data, directory.path().join("moved")).unwrap();
    let error = node.end().unwrap_err();
    assert!(error.is::<super::Failed>(), "{error}");
    assert!(error.to_string().contains("the data directory is no longer intact"), "{error}");
}
