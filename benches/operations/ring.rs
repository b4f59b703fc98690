//! What clients notice when three nodes become six and three again, at the default transfer rate.

use std::ops::Range;
use std::time::{Duration, Instant};

use coterie::client::{Client, Options};
use coterie::harness::load::latencies;
use coterie::proto::StatusResponse;

use crate::cluster::Cluster;
use crate::goals::Goals;
use crate::load::{self, Request};
use crate::process::coterie;
use crate::records::Records;
use crate::watch::until;

/// For how long a ring that does not change is measured.
const REST: Duration = Duration::from_secs(20);
/// The engines have written what was imported after this.
const WARM_UP: Duration = Duration::from_secs(10);
/// For how long a node that was killed stays away.
const AWAY: Duration = Duration::from_secs(2);
/// One line of a timeline: long enough for a p99, short enough to tell a stall from a steady cost.
const SLICE: Duration = Duration::from_secs(2);

pub async fn grow_and_shrink(records: Records, rate: u32, timeline: bool, goals: &mut Goals) {
    let Records { count, value_bytes } = records;
    println!("3 → 6 → 3 nodes with {count} records of {value_bytes} bytes, {rate} requests/s");
    let mut cluster = Cluster::plan(None, 6);
    cluster.tell_all("[membership]\nauto_join = false\n");
    (0..6).for_each(|node| cluster.place_mut(node).expect = 3);
    (0..3).for_each(|node| cluster.spawn(node));
    cluster.wait_ready().await;
    let founders = cluster.addresses()[..3].to_vec();
    let client = Client::connect(&founders, Options::default()).unwrap();
    records.write(&client).await;

    let load = load::start(founders, records, rate);
    tokio::time::sleep(WARM_UP).await;
    let before = rest().await;
    (3..6).for_each(|node| cluster.spawn(node));
    until(&cluster, 0, |status| status.members.iter().filter(|it| it.reachable).count() == 6).await;
    let joining = change(&mut cluster, "--join", 1).await;
    let six = rest().await;
    let leaving = change(&mut cluster, "--leave", 2).await;
    let after = rest().await;
    let (requests, _) = load.stop().await;

    let p99 = |name, phase: Range<Instant>| {
        let whole = print_latencies(name, &requests, &phase);
        if timeline {
            print_timeline(&requests, &phase);
        }
        whole
    };
    let before = p99("three nodes", before);
    let joining = p99("three join, one is killed", joining);
    let six = p99("six nodes", six);
    let leaving = p99("three leave, one is killed", leaving);
    p99("three nodes again", after);
    goals.at_most("p99 while three join ÷ before", joining / before, 2.0);
    goals.at_most("p99 while three leave ÷ before", leaving / six, 2.0);
    let failed: Vec<_> = requests.iter().filter_map(|it| it.result.as_ref().err()).collect();
    goals.at_most(&format!("failed requests, out of {}", requests.len()), failed.len() as f64, 0.0);
    failed.iter().take(5).for_each(|why| println!("    {why}"));
    let written = requests.into_iter().filter_map(|request| request.result.ok().flatten());
    records.assert_there(&client, written).await;
}

async fn rest() -> Range<Instant> {
    let began = Instant::now();
    tokio::time::sleep(REST).await;
    began..Instant::now()
}

/// Has three nodes join or leave, and kills a founder when it has handed over half of its partitions.
async fn change(cluster: &mut Cluster, flag: &str, victim: usize) -> Range<Instant> {
    let began = Instant::now();
    let said =
        coterie(&["apply", flag, "node-3,node-4,node-5", "--addr", &cluster.address(0)]).await;
    assert_eq!(said.code, Some(0), "{}", said.err);
    until(cluster, victim, |status| partitions_left(status) > 0).await;
    let all = partitions_left(&cluster.answer(victim).await);
    until(cluster, victim, |status| partitions_left(status) <= all / 2).await;
    cluster.kill(victim);
    tokio::time::sleep(AWAY).await;
    cluster.spawn(victim);
    until(cluster, victim, |status| status.change.as_ref().is_some_and(|it| it.live.len() == 1))
        .await;
    began..Instant::now()
}

fn partitions_left(status: &StatusResponse) -> u64 {
    status.change.as_ref().and_then(|change| change.left).map_or(0, |left| left.partitions)
}

fn print_timeline(requests: &[Request], phase: &Range<Instant>) {
    let starts = (0..).map(|number| phase.start + SLICE * number);
    for start in starts.take_while(|start| *start + SLICE / 2 < phase.end) {
        let name = format!("    from {} s", (start - phase.start).as_secs());
        print_latencies(&name, requests, &(start..phase.end.min(start + SLICE)));
    }
}

/// Prints what all requests of a phase took; its p99 in milliseconds, NaN if it had none.
fn print_latencies(name: &str, requests: &[Request], phase: &Range<Instant>) -> f64 {
    let took = latencies(requests, phase.clone());
    let millis = |part| took.quantile(part).as_secs_f64() * 1e3;
    let [p50, p99, p999] =
        if took.count() == 0 { [f64::NAN; 3] } else { [0.5, 0.99, 0.999].map(millis) };
    let seconds = (phase.end - phase.start).as_secs();
    println!(
        "  {name:<28} {seconds:>4} s   p50 / p99 / p99.9   {p50:.1} / {p99:.1} / {p999:.1} ms"
    );
    p99
}
