//! The bytes that background jobs read, at two data sizes and in both key spaces.
//!
//! The counts are `rchar` in `/proc/PID/io`, so they include compactions and reads from the page cache.

use std::io::{BufWriter, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coterie::harness::cluster::Signal;
use serde_json::json;

use crate::cluster::{Cluster, http_get};
use crate::common::PATIENCE;
use crate::goals::Goals;
use crate::records::{Records, key};
use crate::watch::until;

const JOBS: [&str; 4] = ["clean restart", "kill", "catching up 1,000", "collecting 1,000"];
/// 40 and 400 MiB. The larger size fills each partition as 100 GiB do with the default count.
const SIZES: [u32; 2] = [10_240, 102_400];
const VALUE_BYTES: usize = 4 << 10;
const MIB: f64 = 1_048_576.0;
/// A job that reads less counts as reading this much, because a single block then changes the ratio.
const FLOOR_MIB: f64 = 2.0;
const REBUILD_MIB: f64 = 2.0;
const VICTIM: usize = 2;
const SETTINGS: &str = "[replication]\npartitions = 16\n[clock]\nmax_skew = \"1s\"\n\
    [collection]\ninterval = \"1s\"\n[anti_entropy]\ninterval = \"5s\"\n";

struct Bench {
    cluster: Cluster,
    program: PathBuf,
    /// The field of an imported line that selects the key space.
    space: &'static str,
}

pub async fn measure(program: &Path, goals: &mut Goals) {
    for space in ["key", "register"] {
        println!("MiB read with 40 and 400 MiB of {space}s on each of three nodes, and the ratio");
        let mut read = Vec::new();
        for count in SIZES {
            let mut bench = Bench::start(program, space, count).await;
            read.push([
                bench.restart(Signal::TERM).await,
                bench.restart(Signal::KILL).await,
                bench.catch_up(count).await,
                bench.collect().await,
            ]);
            if count == SIZES[0] {
                let share = bench.rebuild().await / REBUILD_MIB;
                goals.at_least("throttled rebuild, share of its limit", share, 0.8);
                goals.at_most("throttled rebuild, share of its limit", share, 1.1);
            }
        }
        for ((job, small), large) in JOBS.iter().zip(read[0]).zip(read[1]) {
            let ratio = large.max(FLOOR_MIB) / small.max(FLOOR_MIB);
            goals.at_most(&format!("{job}: {small:.1} and {large:.1}"), ratio, 2.0);
        }
    }
}

impl Bench {
    async fn start(program: &Path, space: &'static str, count: u32) -> Self {
        let mut cluster = Cluster::plan(None, 3);
        cluster.tell_all(SETTINGS);
        for node in 0..cluster.size() {
            let place = cluster.place_mut(node);
            place.environment.push(("COTERIE__MEMORY__BUDGET", "128MiB".into()));
            program.clone_into(&mut place.program);
        }
        let bench = Self { cluster: cluster.run().await, program: program.into(), space };
        bench.until_healthy();
        bench.write(0..count, 1, VALUE_BYTES, None);
        bench.settle().await;
        bench
    }

    /// What the node reads once its engine is open, until the cluster is in sync. A kill meets writes.
    async fn restart(&mut self, signal: Signal) -> f64 {
        let mut import = self.import(1_000_000..1_000_500, 1, 8, None);
        if signal == Signal::KILL {
            assert!(import.wait().unwrap().success());
            import = self.import(2_000_000..2_001_000, 1, 8, None);
            tokio::time::sleep(Duration::from_millis(50)).await;
        } else {
            import.wait().unwrap();
        }
        self.stop(signal).await;
        assert!(import.wait().unwrap().success());
        let opening = self.start_victim().await;
        self.settle().await;
        self.read_mib(VICTIM) - opening
    }

    /// What all nodes read while one catches up on overwrites that are spread over the data.
    async fn catch_up(&mut self, count: u32) -> f64 {
        self.stop(Signal::TERM).await;
        self.write(0..1_000, count / 1_000, 8, None);
        let before = self.read_mib(0) + self.read_mib(1) + self.start_victim().await;
        self.settle().await;
        self.read_by_all() - before
    }

    /// What all nodes read until they have collected expired records.
    async fn collect(&mut self) -> f64 {
        let (before, collected) = (self.read_by_all(), self.collected().await);
        self.write(3_000_000..3_001_000, 1, 128, Some(Duration::from_secs(5)));
        let began = Instant::now();
        while self.collected().await < collected + 3_000.0 {
            assert!(began.elapsed() < 20 * PATIENCE, "the records are not collected");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        self.read_by_all() - before
    }

    /// The MiB a second that a wiped node receives.
    async fn rebuild(&mut self) -> f64 {
        self.cluster.kill(VICTIM);
        let place = self.cluster.place_mut(VICTIM);
        std::fs::remove_dir_all(&place.data).unwrap();
        let limit = format!("{REBUILD_MIB}MiB").into();
        place.environment.push(("COTERIE__ANTI_ENTROPY__REBUILD_BYTES_PER_SECOND", limit));
        self.cluster.spawn(VICTIM);
        until(&self.cluster, VICTIM, |status| status.ready).await;
        let is_rebuilt = |it: &coterie::proto::StatusResponse| {
            it.repair.as_ref().is_some_and(|repair| repair.rebuilding == 0)
        };
        let took = until(&self.cluster, VICTIM, is_rebuilt).await;
        self.metric(VICTIM, "coterie_sync_bytes_total").await / MIB / took.as_secs_f64()
    }

    async fn stop(&mut self, signal: Signal) {
        let mut process = self.cluster.take(VICTIM);
        process.signal(signal).unwrap();
        process.end_within(PATIENCE).await.expect("the node does not stop");
    }

    /// Returns what the node has read when its ports open.
    async fn start_victim(&mut self) -> f64 {
        self.cluster.spawn(VICTIM);
        while tokio::net::TcpStream::connect(self.cluster.place(VICTIM).admin).await.is_err() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        self.read_mib(VICTIM)
    }

    /// Waits until the cluster is healthy, and no node has read much for a whole comparison interval.
    async fn settle(&self) {
        self.until_healthy();
        loop {
            let before = self.read_by_all();
            tokio::time::sleep(Duration::from_secs(7)).await;
            if self.read_by_all() - before < FLOOR_MIB {
                return;
            }
        }
    }

    fn until_healthy(&self) {
        let mut status = self.command(&["status", "--exit-when-healthy", "--timeout", "10m"]);
        assert!(status.status().unwrap().success(), "the cluster is not healthy");
    }

    fn write(&self, numbers: Range<u32>, step: u32, value_bytes: usize, ttl: Option<Duration>) {
        assert!(self.import(numbers, step, value_bytes, ttl).wait().unwrap().success());
    }

    fn import(
        &self,
        numbers: Range<u32>,
        step: u32,
        value_bytes: usize,
        ttl: Option<Duration>,
    ) -> Child {
        let mut command = self.command(&["import", "-", "--in-flight", "256", "--timeout", "60s"]);
        let mut child = command.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let mut input = BufWriter::new(child.stdin.take().unwrap());
        let expiry = ttl.map(|ttl| (SystemTime::now() + ttl).duration_since(UNIX_EPOCH).unwrap());
        for number in numbers.map(|number| number * step) {
            let value = STANDARD.encode(Records { count: 0, value_bytes }.value(number));
            let mut line = json!({ self.space: key(number), "value_b64": value });
            expiry.iter().for_each(|at| line["expires_ms"] = json!(at.as_secs() * 1_000));
            writeln!(input, "{line}").unwrap();
        }
        child
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(arguments).args(["--addr", &self.cluster.address(0)]).stdout(Stdio::null());
        command
    }

    fn read_mib(&self, node: usize) -> f64 {
        let id = self.cluster.places().nth(node).and_then(|(_, id)| id).expect("it does not run");
        let counts = std::fs::read_to_string(format!("/proc/{id}/io")).expect("this needs Linux");
        let bytes = counts.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap();
        bytes.parse::<f64>().unwrap() / MIB
    }

    fn read_by_all(&self) -> f64 {
        (0..self.cluster.size()).map(|node| self.read_mib(node)).sum()
    }

    async fn collected(&self) -> f64 {
        let mut sum = 0.0;
        for node in 0..self.cluster.size() {
            sum += self.metric(node, "coterie_collection_records_total").await;
        }
        sum
    }

    async fn metric(&self, node: usize, name: &str) -> f64 {
        let (_, page) = http_get(self.cluster.place(node).admin, "/metrics").await.unwrap();
        let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.unwrap_or_else(|| panic!("there is no {name}")).parse().unwrap()
    }
}
