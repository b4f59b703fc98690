//! What one node costs, by the size of its cluster.
//!
//! Messages are those that the nodes send on their streams. Packets are those of the loopback device,
//! so they include gossip, clients, and every other process in the network namespace.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use coterie::client::Options;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::{interval, sleep};

use crate::cluster::{Cluster, http_get};
use crate::goals::Goals;
use crate::records::Records;
use crate::watch::{is_healthy_within, total};
use crate::{load, overload};

const RECORDS: Records = Records { count: 1_000, value_bytes: 128 };
const SENT: &str = "coterie_stream_messages_total{direction=\"out\"}";
/// A cluster that is not healthy after this is given up.
const HEALTHY_WITHIN: Duration = Duration::from_secs(300);
/// The first comparisons and register takeovers end within this.
const SETTLE: Duration = Duration::from_secs(10);
/// Clients connect within this.
const WARM_UP: Duration = Duration::from_secs(3);
/// The Redis port of a node, counted from its client port.
const REDIS_OFFSET: u16 = 3;
const MIB: f64 = 1_048_576.0;

#[derive(clap::Args)]
#[group(id = "nodes")]
pub struct Args {
    /// The cluster sizes of nodes
    #[arg(
        long,
        value_delimiter = ',',
        num_args = 0..,
        default_value = "3,12,48,100",
        value_parser = clap::value_parser!(u16).range(3..=100)
    )]
    sizes: Vec<u16>,
    /// The length of each measurement of nodes
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// After nodes, also overload a cluster of this size
    #[arg(
        long,
        value_name = "NODES",
        num_args = 0..=1,
        default_missing_value = "24",
        value_parser = clap::value_parser!(u16).range(3..=100)
    )]
    overload: Option<u16>,
}

/// What an average node uses in a second.
#[derive(Clone, Copy)]
struct Cost {
    packets: f64,
    cpu_ms: f64,
}

/// The results of one size.
struct Costs {
    idle: Cost,
    one_get: Cost,
    /// Of all nodes together, less their idle CPU time.
    cpu_ms_per_request: f64,
}

pub async fn measure(program: &Path, args: &Args, rate: u32, goals: &mut Goals) {
    let before = loopback_packets();
    sleep(Duration::from_secs(1)).await;
    if loopback_packets() > before {
        println!("warning: the packets include other processes; use a network namespace");
    }
    let mut costs = BTreeMap::new();
    for &size in &args.sizes {
        println!("{size} nodes");
        let mut cluster = plan(program, size);
        if start(&mut cluster, "first start", goals).await {
            costs.insert(size, run(&cluster, Duration::from_secs(args.seconds), rate).await);
            cluster.kill_at_once(&(0..size.into()).collect::<Vec<_>>());
            start(&mut cluster, "cold restart", goals).await;
        }
    }
    if let (Some(small), Some(large)) = (costs.get(&12), costs.get(&48)) {
        println!("48 nodes ÷ 12");
        goals.at_most("packets per node, idle", large.idle.packets / small.idle.packets, 1.5);
        let ratio = large.one_get.packets / small.one_get.packets;
        goals.at_most("packets per node, with one GET a second", ratio, 1.5);
        let ratio = large.cpu_ms_per_request / small.cpu_ms_per_request;
        goals.at_most("the cluster's CPU time per request, less idle", ratio, 1.5);
    }
    if let Some(size) = args.overload {
        println!("{size} nodes, overloaded");
        let mut cluster = plan(program, size);
        if start(&mut cluster, "first start", goals).await {
            RECORDS.write(&cluster.client(Options::default())).await;
            sleep(SETTLE).await;
            overload::recover(&cluster, RECORDS, goals).await;
        }
    }
}

/// Initial members with one thread, the smallest memory budget and a Redis port.
fn plan(program: &Path, size: u16) -> Cluster {
    let mut cluster = Cluster::plan(None, size);
    for node in 0..cluster.size() {
        let place = cluster.place_mut(node);
        let (ip, port) = (place.client.ip(), place.client.port() + REDIS_OFFSET);
        place.more = format!("[listen]\nredis = \"{ip}:{port}\"\n[memory]\nbudget = \"128MiB\"\n");
        program.clone_into(&mut place.program);
    }
    cluster
}

/// Starts all nodes at once, and returns whether the cluster became healthy.
async fn start(cluster: &mut Cluster, what: &str, goals: &mut Goals) -> bool {
    let (began, earlier) = (Instant::now(), down_reports(cluster));
    (0..cluster.size()).for_each(|node| cluster.spawn(node));
    // Polling the health of all nodes would slow their start down.
    for node in 0..cluster.size() {
        while began.elapsed() < HEALTHY_WITHIN
            && http_get(cluster.place(node).admin, "/readyz").await.is_none_or(|it| it.0 != 200)
        {
            if let Some(exit) = cluster.unexpected_exit() {
                panic!("{exit}");
            }
            sleep(Duration::from_millis(200)).await;
        }
    }
    let is_healthy = is_healthy_within(cluster, 0, HEALTHY_WITHIN.saturating_sub(began.elapsed()));
    let seconds = if is_healthy { began.elapsed().as_secs_f64() } else { f64::INFINITY };
    goals.at_most(&format!("{what}: seconds until healthy"), seconds, 120.0);
    let reports = (down_reports(cluster) - earlier) as f64;
    goals.at_most(&format!("{what}: false reports of a member that is down"), reports, 0.0);
    is_healthy
}

async fn run(cluster: &Cluster, window: Duration, rate: u32) -> Costs {
    let earlier = down_reports(cluster);
    sleep(SETTLE).await;
    println!("  {:<18} messages/s  packets/s  CPU ms/s  RSS MiB", "per node");
    let (idle, _) = observe(cluster, "idle", window).await;

    let client = cluster.place(0).client;
    let redis = TcpStream::connect((client.ip(), client.port() + REDIS_OFFSET)).await.unwrap();
    let gets = tokio::spawn(get_every_second(redis));
    sleep(WARM_UP).await;
    let (one_get, _) = observe(cluster, "one GET/s in all", window).await;
    assert!(!gets.is_finished(), "the Redis client has failed");
    gets.abort();

    RECORDS.write(&cluster.client(Options::default())).await;
    let load = load::start(cluster.addresses(), RECORDS, rate);
    sleep(WARM_UP).await;
    let (loaded, span) = observe(cluster, &format!("{rate} requests/s"), window).await;
    let requests = load.stop().await.0;
    let ended = requests.iter().filter(|it| span.contains(&(it.began + it.took)));
    let (served, failed): (Vec<_>, Vec<_>) = ended.partition(|it| it.result.is_ok());
    let per_second = served.len() as f64 / (span.end - span.start).as_secs_f64();
    let cpu_ms_per_request = (loaded.cpu_ms - idle.cpu_ms) * cluster.size() as f64 / per_second;
    println!(
        "  {per_second:.0} successes/s, {} failures, {cpu_ms_per_request:.3} ms of CPU per request, \
         {} false reports of a member that is down",
        failed.len(),
        down_reports(cluster) - earlier
    );
    Costs { idle, one_get, cpu_ms_per_request }
}

/// Prints a row. Returns its cost, and when that was measured.
async fn observe(
    cluster: &Cluster,
    what: &str,
    window: Duration,
) -> (Cost, std::ops::Range<Instant>) {
    // The scrapes lie outside the span in which CPU time and packets are counted.
    let (scraped, sent) = (Instant::now(), total(cluster, SENT).await);
    let (began, packets, (cpu_ms, _)) = (Instant::now(), loopback_packets(), usage(cluster));
    sleep(window).await;
    let (ended, packets, (cpu_ms_after, rss)) =
        (Instant::now(), loopback_packets() - packets, usage(cluster));
    let sent = total(cluster, SENT).await - sent;
    let nodes = cluster.size() as f64;
    let each = |sum: f64, since: Instant| sum / nodes / (ended - since).as_secs_f64();
    let cost = Cost { packets: each(packets, began), cpu_ms: each(cpu_ms_after - cpu_ms, began) };
    let (messages, rss_mib) = (each(sent, scraped), rss / nodes / MIB);
    println!(
        "  {what:<18} {messages:>10.1} {:>10.1} {:>9.1} {rss_mib:>8.0}",
        cost.packets, cost.cpu_ms
    );
    (cost, began..ended)
}

/// The keys do not exist, so each reply is one line.
async fn get_every_second(redis: TcpStream) {
    let (mut redis, mut seconds) = (BufReader::new(redis), interval(Duration::from_secs(1)));
    for number in 0_u32.. {
        seconds.tick().await;
        redis.write_all(format!("GET k{number}\r\n").as_bytes()).await.unwrap();
        let mut reply = String::new();
        redis.read_line(&mut reply).await.unwrap();
        if !reply.starts_with('$') {
            println!("  a GET failed: {}", reply.trim_end());
        }
    }
}

/// No node is stopped while another runs, so every such report is false.
fn down_reports(cluster: &Cluster) -> usize {
    let is_report = |line: &&str| line.contains("membership_log") && line.contains(" is down");
    cluster.places().map(|(place, _)| place.log_text().lines().filter(is_report).count()).sum()
}

/// The CPU time in milliseconds and the resident bytes of all nodes. Reading them costs the nodes nothing.
pub fn usage(cluster: &Cluster) -> (f64, f64) {
    let tick_ms = 1e3 / rustix::param::clock_ticks_per_second() as f64;
    cluster.places().fold((0.0, 0.0), |(cpu_ms, rss), (_, id)| {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", id.unwrap())).unwrap();
        // The fields are numbered as in proc(5). The second is the name, which can have spaces.
        let fields: Vec<&str> = stat.rsplit_once(") ").unwrap().1.split(' ').collect();
        let field = |number: usize| fields[number - 3].parse::<f64>().unwrap();
        let bytes = field(24) * rustix::param::page_size() as f64;
        (cpu_ms + (field(14) + field(15)) * tick_ms, rss + bytes)
    })
}

fn loopback_packets() -> f64 {
    let devices = std::fs::read_to_string("/proc/net/dev").expect("this needs Linux");
    let counts = devices.lines().find_map(|line| line.trim_start().strip_prefix("lo:")).unwrap();
    counts.split_whitespace().nth(1).unwrap().parse().unwrap()
}
