//! Holds the number of allocations that each kind of request makes, on all nodes together.
//!
//! This program is also the nodes: with the argument `serve`, it runs one with a counting allocator.
//! It therefore has no test harness. `cargo bench --bench counts` shows where allocations come from.

#[path = "../benches/counts/workload.rs"]
mod workload;

use std::alloc::System;
use std::io::{Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

use self::workload::{KEYS, Operation, Workload};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// About a tenth above the usual count, which varies with the sizes of commit groups and frames.
fn limit(operation: Operation) -> f64 {
    match operation {
        Operation::Get | Operation::RegisterGet => 24.0,
        Operation::Set => 49.0,
        Operation::RegisterSet | Operation::RedisSet => 56.0,
        Operation::RedisGet => 21.0,
        Operation::Transaction => 230.0,
    }
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["serve", "--config", config, ..] => serve(Path::new(config).parent().unwrap()),
        // Anything else selects or lists other tests.
        [] | ["--nocapture" | "--include-ignored" | "allocations"] => check(),
        _ => ExitCode::SUCCESS,
    }
}

fn socket(directory: &Path, process: u32) -> PathBuf {
    directory.join(process.to_string())
}

/// Runs a node that tells its count to whoever connects to its socket.
fn serve(directory: &Path) -> ExitCode {
    let listener = UnixListener::bind(socket(directory, std::process::id())).unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let stats = ALLOCATOR.stats();
            write!(stream.unwrap(), "{}", stats.allocations + stats.reallocations).unwrap();
        }
    });
    coterie_cli::main("")
}

#[tokio::main(flavor = "current_thread")]
async fn check() -> ExitCode {
    let directory = coterie_cli::harness::cluster::temporary_dir("allocations").unwrap();
    let program = std::env::current_exe().unwrap();
    let mut workload = Workload::start(&program, directory.path()).await.unwrap();
    let processes = workload.processes();
    let count = |process: &u32| {
        let mut text = String::new();
        let mut stream = UnixStream::connect(socket(directory.path(), *process)).unwrap();
        stream.read_to_string(&mut text).unwrap();
        text.parse::<f64>().unwrap()
    };
    let mut code = ExitCode::SUCCESS;
    for operation in Operation::ALL {
        // Background work only adds to a count, so the lowest of a few passes is the truest.
        let (mut each, limit) = (f64::INFINITY, limit(operation));
        for _ in 0..3 {
            let before: f64 = processes.iter().map(count).sum();
            workload.pass(operation).await.unwrap();
            each = each.min((processes.iter().map(count).sum::<f64>() - before) / KEYS as f64);
            if each <= limit {
                break;
            }
        }
        let verdict = if each <= limit { "ok" } else { "FAILED" };
        println!("{operation:?}: {each:.1} allocations, at most {limit} ... {verdict}");
        if each > limit {
            code = ExitCode::FAILURE;
        }
    }
    code
}
