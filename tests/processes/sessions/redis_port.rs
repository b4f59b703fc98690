//! The Redis ports that `local` and `serve --dev` open.

use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::ensure;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::session::{Session, free_port};
use crate::cluster::directory;
use crate::common::{PATIENCE, eventually, is_free, wait_until};
use crate::process::{PROGRAM, Signal};
use crate::turn;

const VARIABLE: &str = "COTERIE__LISTEN__REDIS";

/// A command that runs until it is dropped, with all of its output in a file.
struct Background {
    child: std::process::Child,
    output: tempfile::NamedTempFile,
}

impl Background {
    /// Runs `coterie LINE` in `dir`, with `redis` as `listen.redis` in the environment.
    fn start(dir: &Path, line: &str, redis: Option<&str>) -> Self {
        let output = tempfile::NamedTempFile::new().unwrap();
        let file = || output.as_file().try_clone().unwrap();
        let mut command = Command::new(PROGRAM);
        command.args(line.split(' ')).current_dir(dir).env_clear();
        command.envs(redis.map(|value| (VARIABLE, value)));
        let child = command.stdin(Stdio::null()).stdout(file()).stderr(file()).spawn().unwrap();
        Self { child, output }
    }

    /// Waits until `port` accepts connections, and returns the output so far.
    async fn listens(&mut self, port: u16) -> String {
        self.until(async |_: &Self| is_open(port).await).await
    }

    /// Waits until `local` is ready, and returns its output.
    async fn ready(&mut self) -> String {
        self.until(async |it: &Self| it.text().contains("ready after")).await
    }

    async fn until(&mut self, holds: impl AsyncFn(&Self) -> bool) -> String {
        eventually(PATIENCE, async || {
            assert!(self.child.try_wait().unwrap().is_none(), "{}", self.text());
            ensure!(holds(self).await, "{}", self.text());
            Ok(self.text())
        })
        .await
    }

    fn text(&self) -> String {
        std::fs::read_to_string(self.output.path()).unwrap()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            let pid = rustix::process::Pid::from_child(&self.child);
            let _ = rustix::process::kill_process(pid, Signal::TERM);
            let _ = self.child.wait();
        }
    }
}

async fn is_open(port: u16) -> bool {
    TcpStream::connect(("127.0.0.1", port)).await.is_ok()
}

async fn assert_pong(port: u16) {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    stream.write_all(b"PING\r\n").await.unwrap();
    let mut reply = [0; 7];
    tokio::time::timeout(PATIENCE, stream.read_exact(&mut reply)).await.unwrap().unwrap();
    assert_eq!(&reply, b"+PONG\r\n");
}

/// The flags for a node's three other ports.
fn ports(client: u16, admin: u16) -> String {
    format!(
        "--set listen.client=127.0.0.1:{client} --set listen.internal=127.0.0.1:{} \
         --set listen.admin=127.0.0.1:{admin}",
        client + 1
    )
}

#[tokio::test]
async fn local_skips_a_taken_port_and_a_node_started_from_its_file_gets_one() {
    let (_turn, directory, port) = (turn::shared().await, directory(), free_port());
    let taken = TcpListener::bind(("127.0.0.1", port + 3)).unwrap();
    let mut local = Background::start(directory.path(), &format!("local --port {port}"), None);
    let said = local.ready().await;
    assert!(said.contains(&format!("which are in use: {} (node-0).\n", port + 3)), "{said}");
    assert!(said.contains(&format!("redis-cli -h 127.0.0.1 -p {}\n", port + 13)), "{said}");
    assert_pong(port + 13).await;
    assert_pong(port + 23).await;

    // A fourth node reuses a file, and overrides only the settings of earlier releases.
    let line = format!(
        "serve --config coterie-data/node-1.toml --set node.name=node-3 --set node.data={} {}",
        directory.path().join("node-3").display(),
        ports(port + 30, port + 32)
    );
    let mut added = Background::start(directory.path(), &line, None);
    added.listens(port + 33).await;
    assert_pong(port + 33).await;

    let address = taken.local_addr().unwrap();
    drop((added, local, taken));
    wait_until(PATIENCE, "a child still holds the port", async || is_free(address)).await;
    let line = "serve --config coterie-data/node-0.toml";
    let mut restarted = Background::start(directory.path(), line, None);
    restarted.listens(port + 3).await;
    assert_pong(port + 3).await;
}

#[tokio::test]
async fn the_environment_closes_or_moves_the_ports_of_local() {
    let (_turn, directory, port) = (turn::shared().await, directory(), free_port());
    let line = format!("local --nodes 2 --port {port}");
    let mut closed = Background::start(directory.path(), &line, Some(""));
    assert!(!closed.ready().await.to_lowercase().contains("redis"), "{}", closed.text());
    assert!(!is_open(port + 3).await);
    drop(closed);

    let address = format!("127.0.0.1:{}", port + 5);
    let mut moved = Background::start(directory.path(), &line, Some(&address));
    moved.ready().await;
    assert_pong(port + 15).await;
    assert!(!is_open(port + 3).await);

    let session = Session::new(directory.path(), String::new());
    for (value, code, text) in [(&*address, 1, "not available"), ("6379", 2, "must be empty")] {
        let line = format!("{VARIABLE}={value} coterie local --data other --port {}", port + 20);
        let said = session.unrecorded(&line).await.exits(code);
        assert!(said.err.contains(text), "{}", said.err);
    }
}

#[tokio::test]
async fn a_dev_node_opens_its_port_unless_it_is_taken_or_set() {
    let (_turn, directory, port) = (turn::shared().await, directory(), free_port());
    let start = |admin: u16, more: &str, redis: Option<&str>| {
        let line = format!("serve --dev {}{more}", ports(port, admin));
        Background::start(directory.path(), &line, redis)
    };
    let mut node = start(port + 2, "", None);
    let said = node.listens(port + 3).await;
    assert!(said.contains(&format!("redis-cli -h 127.0.0.1 -p {}\n", port + 3)), "{said}");
    assert_pong(port + 3).await;
    drop(node);

    for (more, redis) in [(" --set listen.redis=", None), ("", Some(""))] {
        let mut node = start(port + 2, more, redis);
        assert!(!node.listens(port).await.contains("Redis"), "{}", node.text());
        assert!(!is_open(port + 3).await);
    }

    let in_use = format!("Running without a Redis port: 127.0.0.1:{} is in use.", port + 3);
    let said = start(port + 3, "", None).listens(port).await;
    assert!(said.contains(&in_use), "{said}");

    let _taken = TcpListener::bind(("127.0.0.1", port + 3)).unwrap();
    let said = start(port + 2, " --set log.format=json", None).listens(port).await;
    assert!(said.starts_with('{') && said.contains(&in_use), "{said}");
    assert!(!said.contains("redis-cli"), "{said}");

    let (flags, address) = (ports(port, port + 2), format!("127.0.0.1:{}", port + 3));
    let line = format!("coterie serve --dev --check {flags} --set listen.redis={address}");
    let said = Session::new(directory.path(), String::new()).unrecorded(&line).await.exits(2);
    assert!(said.err.contains("listen.redis"), "{}", said.err);
}
