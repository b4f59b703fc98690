//! The local cluster launcher, set up for tests: each cluster has its own address and directory,
//! and errors are panics.

use std::cell::Cell;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use coterie::client::{Client, Options};
use coterie::proto::StatusResponse;
use coterie_cli::harness::cluster as launcher;
use coterie_cli::harness::cluster::{Durability, Plan, temporary_dir};
pub use coterie_cli::harness::cluster::{POLL_INTERVAL as LOOK_EVERY, Place};
use tempfile::TempDir;

use crate::common::{PATIENCE, assert_says, eventually, is_free, raise_file_limit};
use crate::process::{PROGRAM, Process, Signal};
use crate::turn::{self, Turn};

/// Ports of a node: clients, then other nodes, then operators; those of the next are ten further.
const PORT: u16 = 7400;
const PORT_STEP: u16 = 10;
/// Ports per cluster where clusters share an IP address. 256 ranges end below the ephemeral ports.
const PORT_RANGE: u16 = 100;
/// `runtime.threads` of a node with several threads, as on a small server.
const SEVERAL_THREADS: usize = 4;
/// A cluster is ready within this, and one that is asked for its end has ended.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// A replica that is merely slow gets no hint, which would show in output and count toward a read.
pub const NO_EARLY_HINTS: &str = "[timeouts]\nreplica = \"5s\"\n";
/// Hints are handed off within this, once all nodes are back.
const HANDOFF_WITHIN: Duration = Duration::from_secs(60);
/// Nodes join once nobody has come or gone for this long: the least that can be configured.
const SETTLE: &str = "[membership]\nsettle = \"2s\"\n";
/// Scans, backups, rebuilds and ring changes take time for each partition.
const FEW_PARTITIONS: &str = "64";
/// Asks for the default in place of [`FEW_PARTITIONS`]. As a comment, it fits into any section.
pub const FULL_SIZE: &str = "# The default number of partitions.\n";
/// Of each log, so many last lines are shown when a test fails.
const LOG_LINES: usize = 40;

/// How many threads serve requests. With one, a node runs a single worker on a current-thread
/// runtime. With several, it runs several workers on a work-stealing runtime.
#[derive(Clone, Copy, Debug)]
pub enum Threads {
    /// One on every node.
    One,
    /// Several on every node.
    Several,
    /// One on nodes with even numbers, several on the others.
    Mixed,
}

/// A cluster with its own directory and address. It has few partitions, unless its test chooses.
pub struct Cluster {
    nodes: launcher::Cluster,
    dir: TempDir,
    _turn: Option<Turn>,
}

/// Node `index` as a single-node cluster. `first` is the client address of node 0.
pub fn new_place(dir: &Path, first: SocketAddr, index: u16) -> Place {
    let mut place = Place::new(Path::new(PROGRAM), dir, first, index);
    isolate(&mut place);
    place
}

/// A single-node cluster that is not running yet, with its turn and directory. It needs no `init`.
pub async fn single_node() -> (Turn, TempDir, Place) {
    let (turn, dir) = (turn::shared().await, directory());
    let mut place = new_place(dir.path(), address(1), 0);
    set_variable(&mut place, "COTERIE__BOOTSTRAP__AUTOMATIC", Some("true"));
    (turn, dir, place)
}

/// Waits until the node's readiness probe succeeds.
pub async fn until_ready(place: &Place, limit: Duration) {
    eventually(limit, async || {
        let answer = http_get(place.admin, "/readyz").await.filter(|answer| answer.0 == 200);
        answer.ok_or_else(|| anyhow!("the node is not ready: {}", place.log_text()))
    })
    .await;
}

/// Waits until the node's log has all of `parts`, and returns it. A background thread writes the log,
/// so a line can appear after the response to the request that caused it.
pub async fn until_logged(place: &Place, parts: &[&str]) -> String {
    eventually(PATIENCE, async || {
        let log = place.log_text();
        match parts.iter().find(|part| !log.contains(*part)) {
            None => Ok(log),
            Some(part) => Err(anyhow!("{} did not log `{part}`:\n{log}", place.name)),
        }
    })
    .await
}

/// Makes a node independent of this machine's CPUs, memory and environment.
fn isolate(place: &mut Place) {
    "processes".clone_into(&mut place.cluster);
    place.more.clear();
    place.threads = 1;
    place.isolated = true;
    fix_budget(place);
}

/// Gives a node a fixed memory budget, unless its configuration has one.
pub fn fix_budget(place: &mut Place) {
    let is_chosen = place.more.contains("[memory]");
    set_variable(place, "COTERIE__MEMORY__BUDGET", (!is_chosen).then_some("512MiB"));
}

/// Gives a node few partitions, unless its configuration has a number or [`FULL_SIZE`].
fn fix_partitions(place: &mut Place) {
    let is_chosen = place.more.contains(FULL_SIZE)
        || place.more.lines().any(|line| line.starts_with("partitions ="));
    set_variable(place, "COTERIE__REPLICATION__PARTITIONS", (!is_chosen).then_some(FEW_PARTITIONS));
}

fn set_variable(place: &mut Place, variable: &'static str, value: Option<&str>) {
    place.environment.retain(|(name, _)| *name != variable);
    place.environment.extend(value.map(|value| (variable, value.into())));
}

/// Starts the node, which must exit with `code` and log all of `parts`. Returns the new log text.
pub async fn refuses(place: &Place, code: i32, parts: &[&str]) -> String {
    let before = place.log_text().len();
    let mut process = place.spawn().unwrap();
    let ended = process.end_within(READY_WITHIN).await;
    let said = place.log_text().split_off(before);
    let status = ended.unwrap_or_else(|| panic!("it did not refuse, and said:\n{said}"));
    assert_eq!(status.code(), Some(code), "{status}:\n{said}");
    assert!(!said.contains("panicked"), "it has panicked:\n{said}");
    assert_says(&said, parts);
    said
}

/// Whether the node knows of this many members, and of no ring change.
pub fn has_stable_ring(status: &StatusResponse, members: u32) -> bool {
    status.change.as_ref().is_some_and(|change| change.live.len() == 1 && change.members == members)
}

/// A directory for a test, which goes with it.
pub fn directory() -> TempDir {
    temporary_dir("processes").unwrap()
}

/// Finds free ports for this many nodes, which no other test uses.
///
/// On Linux, all of 127.0.0.0/8 is loopback, so each cluster gets its own IP address and the default
/// ports. Other systems have only 127.0.0.1, so each cluster gets its own range of ports.
pub fn address(nodes: u16) -> SocketAddr {
    static NEXT: AtomicU16 = AtomicU16::new(1);
    raise_file_limit();
    let process = std::process::id();
    loop {
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let host = if cfg!(target_os = "linux") {
            // 127.64.0.0/10 leaves 12 bits for the process, and 10 for its clusters.
            assert!(number < 1 << 10, "found no free address");
            let offset = (process % (1 << 12)) << 10 | u32::from(number);
            let first = Ipv4Addr::new(127, 64, 0, 0);
            SocketAddr::from((Ipv4Addr::from_bits(first.to_bits() + offset), PORT))
        } else {
            let number = u8::try_from(number).expect("found no free address");
            let [.., low] = process.to_be_bytes();
            assert!(nodes * PORT_STEP <= PORT_RANGE, "{nodes} nodes do not fit into a port range");
            let range = u16::from(number.wrapping_add(low));
            SocketAddr::from((Ipv4Addr::LOCALHOST, PORT + range * PORT_RANGE))
        };
        let places = (0..nodes).map(|node| new_place(Path::new(""), host, node));
        if places.flat_map(|place| [place.client, place.internal, place.admin]).all(is_free) {
            return host;
        }
    }
}

impl Cluster {
    /// A cluster that is ready, beside others.
    pub async fn start(nodes: u16) -> Self {
        Self::start_in(turn::shared().await, nodes).await
    }

    /// A cluster that is ready, in the place of `turn`.
    pub async fn start_in(turn: Turn, nodes: u16) -> Self {
        Self::plan(Some(turn), nodes).run().await
    }

    /// A cluster that is ready, beside others; each node's configuration has these lines, too.
    pub async fn start_with(nodes: u16, more: &str) -> Self {
        let mut cluster = Self::plan(Some(turn::shared().await), nodes);
        cluster.tell_all(more);
        cluster.run().await
    }

    /// A cluster that is ready, beside others, with the given thread layout.
    pub async fn start_on(threads: Threads, nodes: u16) -> Self {
        let mut cluster = Self::plan(Some(turn::shared().await), nodes);
        cluster.set_threads(threads);
        cluster.run().await
    }

    /// A ready cluster of the first `initial` nodes. The others can join later.
    pub async fn start_part(initial: u16, nodes: u16, threads: Threads, more: &str) -> Self {
        let mut cluster = Self::plan(Some(turn::shared().await), nodes);
        cluster.tell_all(&format!("{SETTLE}{more}"));
        cluster.set_threads(threads);
        (0..cluster.size()).for_each(|node| cluster.place_mut(node).expect = initial.into());
        cluster.start_nodes(0..initial.into()).await;
        cluster
    }

    /// A cluster of which nothing runs yet.
    pub fn plan(turn: Option<Turn>, count: u16) -> Self {
        let dir = directory();
        let mut plan = Plan::new(count, dir.path().to_owned(), PORT, Durability::Fsync).unwrap();
        (plan.first, plan.program) = (address(count), PROGRAM.into());
        let mut nodes = launcher::Cluster::new(plan).unwrap();
        (0..nodes.size()).for_each(|node| isolate(nodes.place_mut(node)));
        Self { nodes, dir, _turn: turn }
    }

    /// Starts all nodes, and waits until they are ready.
    pub async fn run(mut self) -> Self {
        self.start_nodes(0..self.size()).await;
        self
    }

    /// Starts stopped nodes, and waits until the cluster is ready.
    pub async fn start_nodes(&mut self, nodes: impl IntoIterator<Item = usize>) {
        nodes.into_iter().for_each(|node| self.spawn(node));
        self.wait_ready().await;
    }

    /// Kills a node and starts it again.
    pub async fn restart(&mut self, node: usize) {
        self.kill(node);
        self.start_nodes([node]).await;
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Lines of configuration for every node.
    pub fn tell_all(&mut self, more: &str) {
        (0..self.size()).for_each(|node| more.clone_into(&mut self.place_mut(node).more));
    }

    /// Sets the thread layout. It takes effect when a node starts.
    pub fn set_threads(&mut self, threads: Threads) {
        for node in 0..self.size() {
            self.place_mut(node).threads = match threads {
                Threads::One => 1,
                Threads::Mixed if node % 2 == 0 => 1,
                Threads::Several | Threads::Mixed => SEVERAL_THREADS,
            };
        }
    }

    /// A client that knows all nodes.
    pub fn client(&self, options: Options) -> Client {
        Client::connect(self.addresses(), options).unwrap()
    }

    /// A client that knows one node.
    pub fn client_of(&self, node: usize) -> Client {
        let timeout = Duration::from_secs(15);
        let options = Options { timeout, pinned: true, ..Options::default() };
        Client::connect([self.address(node)], options).unwrap()
    }

    pub fn spawn(&mut self, node: usize) {
        fix_budget(self.nodes.place_mut(node));
        fix_partitions(self.nodes.place_mut(node));
        self.nodes.spawn(node).unwrap();
    }

    pub fn signal(&mut self, node: usize, signal: Signal) {
        self.process(node).signal(signal).unwrap();
    }

    /// Kills several in one moment.
    pub fn kill_at_once(&mut self, nodes: &[usize]) {
        let mut taken: Vec<Process> = nodes.iter().map(|node| self.take(*node)).collect();
        taken.iter_mut().for_each(|process| process.signal(Signal::KILL).unwrap());
    }

    /// The status of a node that is expected to answer, if not at once.
    pub async fn answer(&self, node: usize) -> StatusResponse {
        for _ in 0..10 {
            if let Some(status) = self.status(node).await {
                return status;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        panic!("{} does not answer", self.place(node).name)
    }

    /// The value of one series, which is a metric's name with its labels.
    pub async fn metric(&self, node: usize, series: &str) -> anyhow::Result<f64> {
        let (_, page) = http_get(self.place(node).admin, "/metrics").await.context("no metrics")?;
        let value = page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        Ok(value.with_context(|| format!("there is no {series}"))?.parse()?)
    }

    /// Waits until a node's status satisfies `holds`. No node may exit meanwhile.
    pub async fn until(
        &mut self,
        node: usize,
        what: &str,
        holds: impl Fn(&StatusResponse) -> bool,
    ) {
        eventually(PATIENCE, async || {
            let status = self.status(node).await;
            if status.as_ref().is_some_and(&holds) {
                return Ok(());
            }
            self.assert_running();
            Err(anyhow!("node-{node} is not {what}: {status:#?}"))
        })
        .await;
    }

    /// Waits until a node is ready and has no partition left to rebuild. Thousands of partitions take
    /// long on a busy machine, so the wait starts over whenever fewer are left than ever before.
    pub async fn until_rebuilt(&mut self, node: usize) {
        let (fewest, is_rebuilt) = (Cell::new(None), Cell::new(false));
        while !is_rebuilt.get() {
            self.until(node, "rebuilt, and makes no progress", |status| {
                let left = status.counters.as_ref().map(|counters| counters.partitions_lost);
                is_rebuilt.set(status.ready && left == Some(0) && status.rebuilding.is_empty());
                let is_fewer = |left| left > 0 && fewest.get().is_none_or(|it| left < it);
                let has_advanced = left.is_some_and(is_fewer);
                if has_advanced {
                    fewest.set(left);
                }
                is_rebuilt.get() || has_advanced
            })
            .await;
        }
    }

    /// Waits until every running node serves, and sees every running node.
    pub async fn wait_ready(&mut self) -> Duration {
        let took = self.nodes.wait_ready(READY_WITHIN).await.unwrap();
        self.assert_no_panic();
        took
    }

    /// Waits until no node holds a hint.
    pub async fn wait_without_hints(&mut self) -> Duration {
        let took = self.nodes.wait_without_hints(HANDOFF_WITHIN).await.unwrap();
        self.assert_no_panic();
        took
    }

    /// No process has ended that was not told to, and none has panicked.
    pub fn assert_running(&mut self) {
        if let Some(exit) = self.unexpected_exit() {
            panic!("{exit}");
        }
        self.assert_no_panic();
    }

    fn assert_no_panic(&self) {
        for (place, _) in self.places() {
            assert!(!place.log_text().contains("panicked"), "{} has panicked", place.name);
        }
    }
}

impl Deref for Cluster {
    type Target = launcher::Cluster;

    fn deref(&self) -> &Self::Target {
        &self.nodes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.nodes
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (place, _) in self.places() {
                eprintln!("---- {} said last:\n{}", place.name, place.log_tail(LOG_LINES));
            }
        }
    }
}

/// Asks for a page of the admin port: its status code and body. None if there is no answer.
pub async fn http_get(at: SocketAddr, path: &str) -> Option<(u16, String)> {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let exchange = async {
        let mut stream = tokio::net::TcpStream::connect(at).await?;
        let request = format!("GET {path} HTTP/1.1\r\nHost: {at}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        std::io::Result::Ok(answer)
    };
    let answer = tokio::time::timeout(PATIENCE, exchange).await.ok()?.ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    let code = head.split(' ').nth(1)?.parse().ok()?;
    Some((code, body.to_owned()))
}
