//! Half an hour with 5 GiB on each of three nodes: overwrites and TTLs, a rolling restart and a kill.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use coterie::client::{Client, Options, SetEntry};
use coterie::harness::cluster::Signal;
use futures_util::future::join_all;
use tokio::time::{MissedTickBehavior, interval};

use crate::cluster::Cluster;
use crate::common::PATIENCE;
use crate::goals::Goals;
use crate::records::{Records, key};
use crate::watch::until_healthy;

const RECORDS: Records = Records { count: 82_000, value_bytes: 64 << 10 };
const MINUTES: u64 = 30;
/// Each step overwrites records, and writes small ones with a TTL to both key spaces. The overwrites
/// add up to one and a half times the data.
const STEP: Duration = Duration::from_millis(100);
const OVERWRITES: usize = 7;
const EXPIRING: u64 = 10;
const TTL: Duration = Duration::from_secs(60);
const BATCH: usize = 32;
const MIB: f64 = 1_048_576.0;

/// The numbers of the values that each record may have: the acknowledged one, and later unknown ones.
type Ledger = Vec<Vec<u32>>;

pub async fn run(program: &Path, goals: &mut Goals) {
    let mut cluster = Cluster::plan(None, 3);
    (0..3).for_each(|node| program.clone_into(&mut cluster.place_mut(node).program));
    let mut cluster = cluster.run().await;
    let (client, numbers) =
        (cluster.client(Options::default()), (0..RECORDS.count).collect::<Vec<_>>());
    let began = Instant::now();
    for batch in numbers.chunks(4 * BATCH) {
        let entries = || batch.iter().map(|&it| SetEntry::set(key(it), RECORDS.value(it)));
        // Compaction may hold writes back for longer than their timeout.
        while !client.set_many(entries()).await.iter().all(Result::is_ok) {}
    }
    println!("loaded {} records of 64 KiB in {:.0?}", RECORDS.count, began.elapsed());

    let (began, failures) = (Instant::now(), Arc::new(AtomicU64::new(0)));
    let load = tokio::spawn(write(client.clone(), began, failures.clone()));
    let mut samples = Vec::new();
    for minute in 1..=MINUTES {
        match minute {
            10 => {
                for node in 0..3 {
                    restart(&mut cluster, node, Signal::TERM, Duration::ZERO).await;
                }
            }
            17 => restart(&mut cluster, 2, Signal::KILL, Duration::from_secs(60)).await,
            _ => {}
        }
        tokio::time::sleep_until((began + Duration::from_secs(60 * minute)).into()).await;
        let (memory, disk) = largest(&cluster);
        let failed = failures.load(Ordering::Relaxed);
        println!(
            "  minute {minute}: {memory:.0} MiB of memory, {disk:.0} MiB of disk, {failed} failures"
        );
        samples.push((memory, disk));
    }
    let ledger = load.await.unwrap();
    let mut lost = 0;
    for batch in numbers.chunks(BATCH) {
        for (&number, got) in
            batch.iter().zip(client.get_many(batch.iter().map(|&it| key(it))).await)
        {
            let value = got.expect("cannot read a record").map(|got| got.value);
            let is_kept =
                ledger[number as usize].iter().any(|&it| value == Some(RECORDS.value(it)));
            lost += u32::from(!is_kept);
        }
    }
    let peak = |of: &[(f64, f64)]| of.iter().fold((0.0, 0.0), |a, b| (b.0.max(a.0), b.1.max(a.1)));
    goals.at_most("lost records", lost.into(), 0.0);
    goals.at_most("peak memory, MiB", peak(&samples).0, 512.0);
    let growth = peak(&samples[20..]).1 / peak(&samples[10..20]).1;
    goals.at_most("peak disk use, last third ÷ middle third", growth, 1.1);
    back_up_and_rebuild(&mut cluster).await;
}

/// Times the jobs that must read all the data.
async fn back_up_and_rebuild(cluster: &mut Cluster) {
    let (began, mut backup) = (Instant::now(), Command::new(&cluster.place(0).program));
    backup.arg("backup").arg(cluster.dir().join("backup")).args(["--addr", &cluster.address(0)]);
    assert!(backup.output().unwrap().status.success(), "the backup has failed");
    println!("  backup: {:.0?}", began.elapsed());
    cluster.kill(2);
    std::fs::remove_dir_all(&cluster.place(2).data).unwrap();
    start(cluster, 2, "losing its disk").await;
}

async fn write(client: Client, began: Instant, failures: Arc<AtomicU64>) -> Ledger {
    let mut ledger: Ledger = (0..RECORDS.count).map(|number| vec![number]).collect();
    let (mut steps, mut value, mut session) = (interval(STEP), RECORDS.count, 0);
    steps.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let small = Records { count: 0, value_bytes: 256 }.value(0);
    while began.elapsed() < Duration::from_secs(60 * MINUTES) {
        steps.tick().await;
        let numbers = rand::seq::index::sample(&mut rand::rng(), ledger.len(), OVERWRITES);
        let writes: Vec<(u32, u32)> =
            numbers.iter().map(|it| u32::try_from(it).unwrap()).zip(value..).collect();
        let sessions = (session..session + EXPIRING).map(|it| format!("session{it}"));
        let large =
            writes.iter().map(|&(number, it)| SetEntry::set(key(number), RECORDS.value(it)));
        let expiring = sessions
            .clone()
            .map(|it| SetEntry { ttl: Some(TTL), ..SetEntry::set(it, small.clone()) });
        let registers =
            sessions.map(|it| client.registers().set(it, small.clone()).ttl(TTL).into_future());
        let entries: Vec<SetEntry> = large.chain(expiring).collect();
        let (keys, registers) = tokio::join!(client.set_many(entries), join_all(registers));
        for ((number, written), result) in writes.into_iter().zip(&keys) {
            let possible = &mut ledger[number as usize];
            // A write with an unknown outcome may still take effect, so it stays possible.
            if result.is_ok() {
                possible[0] = written;
            } else {
                possible.push(written);
            }
            value = written + 1;
        }
        let failed = keys.iter().filter(|it| it.is_err()).count()
            + registers.iter().filter(|it| it.is_err()).count();
        failures.fetch_add(failed as u64, Ordering::Relaxed);
        session += EXPIRING;
    }
    ledger
}

async fn restart(cluster: &mut Cluster, node: usize, signal: Signal, outage: Duration) {
    let mut process = cluster.take(node);
    process.signal(signal).unwrap();
    process.end_within(PATIENCE).await.expect("the node does not stop");
    tokio::time::sleep(outage).await;
    start(cluster, node, if signal == Signal::KILL { "a kill" } else { "a clean stop" }).await;
}

/// Starts a node, and reports how soon the cluster is healthy.
async fn start(cluster: &mut Cluster, node: usize, after: &str) {
    let began = Instant::now();
    cluster.start_nodes([node]).await;
    let ready = began.elapsed();
    until_healthy(cluster, node);
    println!(
        "  node-{node}, after {after}: ready in {ready:.1?}, healthy in {:.1?}",
        began.elapsed()
    );
}

/// The highest peak of resident memory, and the largest data directory, in MiB.
fn largest(cluster: &Cluster) -> (f64, f64) {
    let first_number = |text: &str| text.split_whitespace().next().unwrap().parse::<f64>().unwrap();
    cluster.places().fold((0.0, 0.0), |(memory, disk), (place, id)| {
        let status = std::fs::read_to_string(format!("/proc/{}/status", id.unwrap())).unwrap();
        let peak_kib = first_number(status.split_once("VmHWM:").expect("this needs Linux").1);
        let used = Command::new("du").arg("-sk").arg(&place.data).output().unwrap().stdout;
        let used_kib = first_number(&String::from_utf8_lossy(&used));
        (f64::max(memory, peak_kib * 1024.0 / MIB), f64::max(disk, used_kib * 1024.0 / MIB))
    })
}
