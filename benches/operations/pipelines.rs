//! The throughput of Redis pipelines, compared with unordered pipelines, with another build and with Valkey.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::Command;

use crate::cluster::{Cluster, Place, address, folder};
use crate::common::{PATIENCE, wait_until};
use crate::goals::Goals;

/// The commands that each connection repeats. `#` stands for the position in the pipeline.
struct Workload {
    name: &'static str,
    commands: &'static [&'static str],
    depth: usize,
    connections: usize,
    /// The server to compare with, and the least ratio.
    goal: Option<(&'static str, f64)>,
}

const COTERIE: &str = "Coterie";
const UNORDERED: &str = "concurrent_pipelines";
const BASELINE: &str = "baseline";
const WORKLOADS: [Workload; 7] = [
    Workload::bulk("SET", &["SET s# value"]),
    Workload::bulk("GET", &["GET s#"]),
    Workload { goal: None, ..Workload::bulk("INCR", &["INCR n#"]) },
    Workload {
        goal: None,
        ..Workload::bulk("one script", &["EVAL \"return redis.call('incr', KEYS[1])\" 1 n#"])
    },
    Workload {
        depth: 64,
        goal: Some((UNORDERED, 0.7)),
        ..Workload::bulk("GET, SET and INCR", &["GET s#", "SET s# value", "INCR n#"])
    },
    Workload { depth: 16, goal: None, ..Workload::bulk("SET", &["SET s# value"]) },
    Workload {
        depth: 2,
        connections: 64,
        ..Workload::bulk("shared INCR and GET", &["INCR shared", "GET s#"])
    },
];
/// The servers take turns, so that noise affects all. The median turn counts.
const TURNS: usize = 7;
const TURN: Duration = Duration::from_millis(300);

type Connection = BufReader<TcpStream>;

impl Workload {
    const fn bulk(name: &'static str, commands: &'static [&'static str]) -> Self {
        Self { name, commands, depth: 1000, connections: 1, goal: Some((BASELINE, 0.8)) }
    }
}

pub async fn compare(program: &Path, baseline: Option<&Path>, goals: &mut Goals) {
    println!("Redis pipelines to one of three nodes, in commands per second");
    let mut clusters = vec![
        (COTERIE, start(program, "").await),
        (UNORDERED, start(program, "[redis]\nconcurrent_pipelines = true\n").await),
    ];
    if let Some(program) = baseline {
        clusters.push((BASELINE, start(program, "").await));
    }
    let mut servers: Vec<_> =
        clusters.iter().map(|it| (it.0, redis_address(it.1.place(0)))).collect();
    // One server without replicas, which syncs before it replies.
    let (dir, at) = (folder(), address(1));
    let valkey = Command::new("valkey-server")
        .args(["--bind", &at.ip().to_string(), "--port", &at.port().to_string(), "--save", ""])
        .args(["--appendonly", "yes", "--appendfsync", "always", "--protected-mode", "no"])
        .current_dir(dir.path())
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn();
    servers.extend(valkey.is_ok().then_some(("Valkey", at)));
    for workload in &WORKLOADS {
        let rates = measure(workload, &servers).await;
        let each: Vec<_> = servers
            .iter()
            .zip(&rates)
            .map(|((name, _), rate)| format!("{name} {rate:.0}"))
            .collect();
        let Workload { name, depth, connections, goal, .. } = workload;
        println!("  {name}, {depth} deep, connections: {connections}: {}", each.join(", "));
        if let Some((other, least)) = *goal
            && let Some(at) = servers.iter().position(|it| it.0 == other)
        {
            goals.at_least(&format!("{name} ÷ {other}"), rates[0] / rates[at], least);
        }
    }
}

/// The median rate of each server.
async fn measure(workload: &Workload, servers: &[(&str, SocketAddr)]) -> Vec<f64> {
    let Workload { commands, depth, connections, .. } = *workload;
    let line = |at: usize| commands[at % commands.len()].replace('#', &at.to_string());
    let pipeline: String = (0..depth).map(|at| line(at) + "\r\n").collect();
    let mut all = Vec::new();
    for (_, address) in servers {
        all.push((join_all((0..connections).map(|_| connect(*address))).await, Vec::new()));
    }
    for _ in 0..TURNS {
        for (connections, rates) in &mut all {
            let each = join_all(connections.iter_mut().map(|it| rate(it, &pipeline, depth))).await;
            rates.push(each.iter().sum::<f64>());
        }
    }
    let median = |(_, mut rates): (_, Vec<f64>)| {
        rates.sort_by(f64::total_cmp);
        rates[TURNS / 2]
    };
    all.into_iter().map(median).collect()
}

fn redis_address(place: &Place) -> SocketAddr {
    SocketAddr::new(place.client.ip(), place.client.port() + 3)
}

async fn start(program: &Path, settings: &str) -> Cluster {
    let mut cluster = Cluster::plan(None, 3);
    cluster.tell_all(settings);
    for node in 0..cluster.size() {
        let place = cluster.place_mut(node);
        let listen = redis_address(place).to_string();
        place.environment.push(("COTERIE__LISTEN__REDIS", listen.into()));
        program.clone_into(&mut place.program);
    }
    cluster.run().await
}

async fn connect(address: SocketAddr) -> Connection {
    let listens = async || TcpStream::connect(address).await.is_ok();
    wait_until(PATIENCE, "the Redis port is closed", listens).await;
    let stream = TcpStream::connect(address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let mut connection = BufReader::new(stream);
    let serves = async || call(&mut connection, "GET probe\r\n", 1).await.is_ok();
    wait_until(PATIENCE, "the Redis port does not serve", serves).await;
    connection
}

/// Commands per second during one turn.
async fn rate(connection: &mut Connection, pipeline: &str, depth: usize) -> f64 {
    let (began, mut commands) = (Instant::now(), 0);
    while began.elapsed() < TURN {
        call(connection, pipeline, depth).await.unwrap();
        commands += depth;
    }
    commands as f64 / began.elapsed().as_secs_f64()
}

/// Sends a pipeline, and reads its replies up to the first error.
async fn call(connection: &mut Connection, pipeline: &str, depth: usize) -> Result<(), String> {
    connection.write_all(pipeline.as_bytes()).await.unwrap();
    let mut line = String::new();
    for _ in 0..depth {
        line.clear();
        if connection.read_line(&mut line).await.unwrap() == 0 || line.starts_with('-') {
            return Err(line);
        }
        if line.starts_with('$') && !line.starts_with("$-1") {
            connection.read_line(&mut line).await.unwrap();
        }
    }
    Ok(())
}
