//! The bytes that background jobs read, at two data sizes and in both key spaces.
//!
//! The counts are `rchar` in `/proc/PID/io`, so they include reads from the page cache. Compactions
//! are left out.

use std::io::{BufWriter, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coterie::harness::cluster::Signal;
use serde_json::json;

use crate::cluster::Cluster;
use crate::common::PATIENCE;
use crate::goals::Goals;
use crate::records::{Records, key};
use crate::watch::{total, until, until_healthy};

const JOBS: [&str; 4] = ["clean restart", "kill", "catching up 1,000", "collecting 1,000"];
/// 40 and 400 MiB. The larger size fills each partition as 100 GiB do with the default count.
const SIZES: [u32; 2] = [10_240, 102_400];
const VALUE_BYTES: usize = 4 << 10;
const MIB: f64 = 1_048_576.0;
/// A job that reads less counts as reading this much, because a single block then changes the ratio.
const FLOOR_MIB: f64 = 2.0;
/// The threads that compact tables. `reclaim` first samples up to a few hundred blocks, at any size.
const COMPACTING: [&str; 2] = ["compact", "reclaim"];
const REBUILD_MIB: f64 = 2.0;
const COLLECTED: &str = "coterie_collection_records_total";
const VICTIM: usize = 2;
const SETTINGS: &str = "partitions = 16\n[clock]\nmax_skew = \"1s\"\n\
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
            let mut bench = Bench::start(program, space, count, SETTINGS).await;
            read.push([
                bench.restart(Signal::TERM).await,
                bench.restart(Signal::KILL).await,
                bench.catch_up(count).await,
                bench.collect().await,
            ]);
        }
        for ((job, small), large) in JOBS.iter().zip(read[0]).zip(read[1]) {
            let ratio = large.max(FLOOR_MIB) / small.max(FLOOR_MIB);
            goals.at_most(&format!("{job}: {small:.1} and {large:.1}"), ratio, 2.0);
        }
        // Frequent comparisons would refill the node at their own rate.
        let limit = format!("[anti_entropy]\nrebuild_bytes_per_second = \"{REBUILD_MIB}MiB\"\n");
        let mut bench = Bench::start(program, space, SIZES[0], &limit).await;
        let share = bench.rebuild().await / REBUILD_MIB;
        goals.at_least("throttled rebuild, share of its limit", share, 0.8);
        goals.at_most("throttled rebuild, share of its limit", share, 1.1);
    }
}

impl Bench {
    async fn start(program: &Path, space: &'static str, count: u32, settings: &str) -> Self {
        let mut cluster = Cluster::plan(None, 3);
        // Both sizes must exceed the memtables and caches.
        cluster.tell_all(&format!("{settings}[memory]\nbudget = \"128MiB\"\n"));
        (0..3).for_each(|node| program.clone_into(&mut cluster.place_mut(node).program));
        let bench = Self { cluster: cluster.run().await, program: program.into(), space };
        until_healthy(&bench.cluster, 0);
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
        let (before, collected) = (self.read_by_all(), total(&self.cluster, COLLECTED).await);
        self.write(3_000_000..3_001_000, 1, 128, Some(Duration::from_secs(5)));
        let began = Instant::now();
        while total(&self.cluster, COLLECTED).await < collected + 3_000.0 {
            assert!(began.elapsed() < 20 * PATIENCE, "the records are not collected");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        self.read_by_all() - before
    }

    /// The MiB of values a second at which a wiped node is rebuilt.
    async fn rebuild(&mut self) -> f64 {
        self.cluster.kill(VICTIM);
        std::fs::remove_dir_all(&self.cluster.place(VICTIM).data).unwrap();
        self.cluster.spawn(VICTIM);
        until(&self.cluster, VICTIM, |status| status.ready).await;
        let is_rebuilt = |it: &coterie::proto::StatusResponse| {
            it.repair.as_ref().is_some_and(|repair| repair.rebuilding == 0)
        };
        let took = until(&self.cluster, VICTIM, is_rebuilt).await;
        f64::from(SIZES[0]) * VALUE_BYTES as f64 / MIB / took.as_secs_f64()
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
        until_healthy(&self.cluster, 0);
        loop {
            let before = self.read_by_all();
            tokio::time::sleep(Duration::from_secs(7)).await;
            if self.read_by_all() - before < FLOOR_MIB {
                return;
            }
        }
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
        let process = PathBuf::from(format!("/proc/{id}"));
        let threads = process.join("task").read_dir().expect("this needs Linux");
        let compacted: f64 = threads
            .filter_map(|thread| Some(thread.ok()?.path()))
            .filter(|it| {
                std::fs::read_to_string(it.join("comm"))
                    .is_ok_and(|name| COMPACTING.contains(&name.trim()))
            })
            .map(|thread| bytes_read(&thread))
            .sum();
        (bytes_read(&process) - compacted) / MIB
    }

    fn read_by_all(&self) -> f64 {
        (0..self.cluster.size()).map(|node| self.read_mib(node)).sum()
    }
}

/// `task` is the directory of a process or thread in `/proc`.
fn bytes_read(task: &Path) -> f64 {
    let counts = std::fs::read_to_string(task.join("io")).unwrap();
    counts.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
}
