//! Short runs of `coterie-bench` on real nodes. They check what is reported, and no speed.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::AtomicU16;
use std::sync::atomic::Ordering::Relaxed;

use serde_json::Value;

const PROGRAM: &str = env!("CARGO_BIN_EXE_coterie-bench");
/// The ports of one test, which are enough for two clusters.
const PORTS: u16 = 100;

/// The first of [`PORTS`] free ports. They lie below those of the workspace's other tests.
fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(10_000);
    let is_free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    let mut blocks = std::iter::repeat_with(|| NEXT.fetch_add(PORTS, Relaxed)).take(20);
    blocks.find(|&first| (first..first + PORTS).all(is_free)).expect("a range of free ports")
}

/// Runs one pair of a command in a new directory, and returns its JSON.
fn report(line: &str) -> Value {
    // `cargo test --workspace` has built it already.
    if !Path::new(PROGRAM).with_file_name("coterie").is_file() {
        let built = Command::new(env!("CARGO")).args(["build", "--package", "coterie"]).status();
        assert!(built.unwrap().success(), "cannot build coterie");
    }
    let (dir, mut command) = (tempfile::tempdir().unwrap(), Command::new(PROGRAM));
    command.args(line.split(' ')).args(["--pairs=1", "--warm-up=0s", "--output=json"]);
    command.arg(format!("--port={}", free_port())).env("COTERIE__TIMEOUTS__REPLICA", "5s");
    let output = command.current_dir(dir.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

fn outcomes(flags: &str) -> Vec<Value> {
    let report = report(&format!("run --data data --sizes 200 {flags}"));
    report["outcomes"].as_array().unwrap().clone()
}

fn workloads<'a>(outcomes: impl IntoIterator<Item = &'a Value>) -> Vec<&'a str> {
    outcomes.into_iter().map(|it| it["workload"].as_str().unwrap()).collect()
}

#[test]
fn the_redis_row_measures_four_workloads_without_errors() {
    let outcomes = outcomes("--rows redis --peers none --duration 1s");
    let set_many = "redis SET, 500 connections";
    let expected = ["import", "redis GET", "redis INCR of one key", "redis SET", set_many];
    assert_eq!(workloads(&outcomes), expected);
    for outcome in &outcomes {
        assert_eq!(outcome["system"], "coterie-redis", "{outcome}");
        assert!(outcome["cpu_us"].is_f64() && outcome["memory_budget_bytes"].is_u64(), "{outcome}");
    }
    let unfit = workloads(outcomes.iter().filter(|it| it["steady"] == false));
    assert_eq!(unfit, ["redis SET", set_many], "runs of a second include no compaction");
}

#[test]
#[ignore = "long soak: runs five benchmarks"]
fn a_scan_finds_its_keys_and_the_batching_row_reports_two_ratios() {
    let outcomes = outcomes("--rows scan,batching --peers none --duration 500ms");
    assert_eq!(workloads(&outcomes[..2]), ["import", "prefix scan"]);
    let compared = workloads(outcomes.iter().filter(|it| it["ratio_of"] == "batched"));
    assert_eq!(compared, ["Rust client get", "Rust client set"]);
}

#[test]
#[ignore = "long soak: runs four benchmarks"]
fn the_batching_row_loads_no_peer() {
    let outcomes = outcomes("--rows batching --duration 500ms");
    assert_eq!(outcomes.len(), 5, "one import, and two cases of two workloads: {outcomes:?}");
}

#[test]
fn a_local_cluster_is_compared_with_echo_servers() {
    let report =
        report("compare --local 1 --workload get --keys 10 --clients 2 --duration 1s echo");
    let served_by = [0, 1].map(|side| report["rows"][side]["served_by"].as_str().unwrap());
    assert_eq!(served_by, ["cluster", "echo"]);
    assert!(report["comparison"]["per_second"]["median"].as_f64().unwrap() > 0.0, "{report}");
}
