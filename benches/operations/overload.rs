//! Whether a cluster recovers as soon as an overload ends.

use std::future::ready;
use std::time::{Duration, Instant};

use coterie::harness::load::{Operation as _, concurrently};
use futures_util::StreamExt as _;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::goals::Goals;
use crate::load::{self, Request};
use crate::records::Records;

/// The length of the overload, and of the spans before and after it.
const WINDOW: Duration = Duration::from_secs(10);
const CAPACITY_FOR: Duration = Duration::from_secs(5);
/// Enough concurrent requests to saturate the cluster.
const CLIENTS: usize = 128;

/// One client runs at half of the capacity throughout. Another raises the total to three times the capacity.
pub async fn recover(cluster: &Cluster, records: Records, goals: &mut Goals) {
    let capacity = capacity(cluster, records).await;
    let steady = load::start(cluster.addresses(), records, capacity.div_ceil(2));
    sleep(WINDOW + WINDOW / 4).await;
    let began = Instant::now();
    let burst = load::start(cluster.addresses(), records, capacity * 5 / 2);
    sleep(WINDOW).await;
    let ended = Instant::now();
    let ((burst, _), ()) = tokio::join!(burst.stop(), sleep(WINDOW));
    let (steady, _) = steady.stop().await;

    let before = successes(&steady, began.checked_sub(WINDOW).unwrap());
    let during = successes(&steady, began) + successes(&burst, began);
    let after = successes(&steady, ended);
    let offered = steady.iter().chain(&burst).filter(|it| (began..ended).contains(&it.began));
    let offered = offered.count() as f64 / WINDOW.as_secs_f64();
    println!("  capacity {capacity} requests/s, offered {offered:.0}");
    println!("  successes/s: {before:.0} before, {during:.0} during, {after:.0} after");
    goals.at_least(
        "successes in the 10 s after the overload ÷ the 10 s before",
        after / before,
        0.9,
    );
}

/// The successes a second of a closed loop.
async fn capacity(cluster: &Cluster, records: Records) -> u32 {
    let (began, accesses) = (Instant::now(), load::accesses(cluster.addresses(), records));
    let accesses = std::iter::repeat_with(accesses).take_while(|_| began.elapsed() < CAPACITY_FOR);
    let requests = accesses.map(|mut access| async move { access.request().await });
    let served =
        concurrently(CLIENTS, requests).filter(|result| ready(result.is_ok())).count().await;
    assert!(served > 0, "no request succeeds");
    u32::try_from((served as u128 * 1_000).div_ceil(began.elapsed().as_millis())).unwrap()
}

/// The rate of the requests that both began and succeeded in a window, so that a backlog does not count.
fn successes(requests: &[Request], from: Instant) -> f64 {
    let is_inside = |it: &&Request| it.began >= from && it.began + it.took < from + WINDOW;
    let served = requests.iter().filter(is_inside).filter(|it| it.result.is_ok());
    served.count() as f64 / WINDOW.as_secs_f64()
}
