//! Whether a cluster recovers as soon as an overload ends.

use std::future::ready;
use std::time::{Duration, Instant};

use coterie::harness::load::{Load, Operation, concurrently};
use futures_util::StreamExt as _;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::goals::Goals;
use crate::load::{self, Access, Request};
use crate::records::Records;

/// The length of the overload, and of the spans before and after it.
const WINDOW: Duration = Duration::from_secs(10);
const CAPACITY_FOR: Duration = Duration::from_secs(5);
/// Enough concurrent requests to saturate the cluster.
const CLIENTS: usize = 128;
const NOT_SENT: &str = "not sent";

/// A request that is dropped after this time. A generator that lags would otherwise prolong the overload.
struct Before(Instant, Access);

impl Operation for Before {
    type Output = Option<u32>;

    async fn request(&mut self) -> Result<Option<u32>, String> {
        if Instant::now() < self.0 { self.1.request().await } else { Err(NOT_SENT.to_owned()) }
    }
}

/// One client runs at half of the capacity throughout. Another raises the total to three times the capacity.
pub async fn recover(cluster: &Cluster, records: Records, goals: &mut Goals) {
    let capacity = capacity(cluster, records).await;
    let steady = load::start(cluster.addresses(), records, capacity.div_ceil(2));
    sleep(WINDOW + WINDOW / 4).await;
    let began = Instant::now();
    let (addresses, ended) = (cluster.addresses(), began + WINDOW);
    let burst = spawn_blocking(move || burst(addresses, records, capacity * 5 / 2, ended));
    sleep(2 * WINDOW).await;
    let (steady, burst) = (steady.stop().await.0, burst.await.unwrap());

    let before = successes(&steady, began.checked_sub(WINDOW).unwrap());
    let during = successes(&steady, began) + successes(&burst, began);
    let after = successes(&steady, ended);
    let sent = steady.iter().chain(&burst).filter(|it| (began..ended).contains(&it.began));
    let sent = sent.filter(|it| !it.result.as_ref().is_err_and(|error| error == NOT_SENT));
    let offered = sent.count() as f64 / WINDOW.as_secs_f64();
    println!("  capacity {capacity} requests/s, offered {offered:.0}");
    println!("  successes/s: {before:.0} before, {during:.0} during, {after:.0} after");
    let later = steady.iter().filter(|it| it.began >= ended);
    if let Some(error) = later.filter_map(|it| it.result.as_ref().err()).next_back() {
        println!("  the last failure: {error:.200}");
    }
    goals.at_least(
        "successes in the 10 s after the overload ÷ the 10 s before",
        after / before,
        0.9,
    );
}

/// Runs on its own thread, so that it does not delay the steady client. Requests in flight at `end` continue.
#[tokio::main(flavor = "current_thread")]
async fn burst(addresses: Vec<String>, records: Records, rate: u32, end: Instant) -> Vec<Request> {
    let mut access = load::accesses(addresses, records);
    let load = Load::open(rate.into(), move || Before(end, access())).unwrap();
    tokio::time::sleep_until(end.into()).await;
    load.stop().await.0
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
