//! An open loop: half reads of what is there, half writes of new keys.
//!
//! Requests are due in a Poisson process, and a latency counts from then, a second attempt included.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use coterie::client::{Client, Options};
use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};

use crate::records::{Records, key};

/// How a request went.
pub struct Request {
    pub due: Instant,
    pub took: Duration,
    /// The number of the record that it has written, if it is a write; or why it failed.
    pub outcome: Result<Option<u32>, String>,
}

/// Requests under way.
pub struct Load {
    stop: Arc<AtomicBool>,
    pacer: JoinHandle<Vec<Request>>,
}

impl Load {
    /// Begins `rate` requests a second, of a client that follows the members and tries once more elsewhere.
    pub fn start(addresses: Vec<String>, records: Records, rate: u32) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let stopped = stop.clone();
        Self { stop, pacer: std::thread::spawn(move || pace(addresses, records, rate, &stopped)) }
    }

    /// Begins no more, and waits for the last answer.
    pub fn stop(self) -> Vec<Request> {
        self.stop.store(true, Ordering::Relaxed);
        self.pacer.join().unwrap()
    }
}

fn pace(addresses: Vec<String>, records: Records, rate: u32, stop: &AtomicBool) -> Vec<Request> {
    // A runtime of its own: whoever starts and kills processes blocks its thread.
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(1).enable_all().build().unwrap();
    let _entered = runtime.enter();
    let client = Client::connect(addresses, Options { attempts: 2, ..Options::default() }).unwrap();
    let (ended, requests) = mpsc::channel();
    let (mut random, mut due) = (ChaCha8Rng::seed_from_u64(1), Instant::now());
    for new in (records.count..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        due += Duration::from_secs_f64((1.0 - random.random::<f64>()).ln().abs() / f64::from(rate));
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        let number = if random.random() { new } else { random.random_range(0..records.count) };
        let (client, ended) = (client.clone(), ended.clone());
        runtime.spawn(async move {
            let outcome = request(&client, records, number).await;
            ended.send(Request { due, took: due.elapsed(), outcome }).unwrap();
        });
    }
    drop(ended);
    requests.into_iter().collect()
}

/// Reads the record of this number if it is one of `records`, and else writes it.
async fn request(client: &Client, records: Records, number: u32) -> Result<Option<u32>, String> {
    let value = records.value(number);
    if number >= records.count {
        client.set(key(number), value).await.map_err(|error| error.to_string())?;
        return Ok(Some(number));
    }
    match client.get(key(number)).await.map_err(|error| error.to_string())? {
        Some(got) if got.value == value => Ok(None),
        _ => Err(format!("{} does not have the value that was written", key(number))),
    }
}
