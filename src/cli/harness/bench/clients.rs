//! Sends the load to one set of servers, over a few shared connections.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use coterie_client::{Overload as _, Throttle};
use coterie_proto as proto;
use futures_util::{StreamExt as _, TryStreamExt as _};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use tonic::Status;

use super::book::{Book, Verified};
use super::link::Link;
use super::request::{Data, Requests, Workload};
use crate::harness::load::draw::{Choice, Distribution};
use crate::harness::load::{Done, Load, Measured, Operation, Phases, concurrently};
use crate::harness::verdict::Finding;

/// Requests that are still not answered so long after the measurement count as failed.
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);
/// Clients that write the keys before anything is measured, at least.
const PRELOAD_CLIENTS: usize = 64;
/// Batches in flight during a bulk load.
const LOAD_CLIENTS: usize = 16;
/// The records and the bytes of such a batch. These fit into a transaction of etcd.
const LOAD_BATCH: (usize, usize) = (128, 1 << 20);
/// A pass over all keys ends once this many batches have failed.
pub const FAILED_BATCHES_MAX: usize = 100;
/// How long loading and reading back wait for an overloaded cluster that accepts nothing.
const OVERLOAD_PATIENCE: Duration = Duration::from_secs(15);
/// Tries to read a key back before it counts as unread.
const READ_BACK_TRIES: u32 = 5;
/// Between two of them.
const READ_BACK_PAUSE: Duration = Duration::from_millis(300);

/// How much load, over what.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Requests under way at a time, in a closed loop.
    pub clients: usize,
    /// Requests a second that are begun whatever becomes of them: an open loop.
    pub rate: Option<f64>,
    /// Connections, spread over the nodes.
    pub connections: usize,
    /// Distinct keys.
    pub keys: usize,
    /// How they are chosen.
    pub distribution: Distribution,
    /// Bytes of every key.
    pub key_bytes: usize,
    /// Bytes of every value.
    pub value_bytes: usize,
    /// Bytes of one value in each thousand instead.
    pub large_bytes: Option<usize>,
    /// Whether what is read is held against what was written.
    pub verify: bool,
    /// Keys of one request.
    pub batch: usize,
    /// Before anything is measured.
    pub warm_up: Duration,
    /// What is measured.
    pub measure: Duration,
}

impl Shape {
    /// Lasts as long as a measurement. Its timer starts at the first poll, and so after the warm-up.
    pub async fn wait(&self) {
        tokio::time::sleep(self.measure).await;
    }
}

/// Connections to one set of servers, and the keys.
#[derive(Clone)]
pub struct Clients<L> {
    links: Vec<L>,
    data: Arc<Data>,
}

/// Runs a load of the clients that `client` makes. After the warm-up it awaits `work`, and measures
/// until that ends. `cpu_time` reads the CPU time of the servers.
///
/// # Errors
/// If not a single request succeeds.
pub async fn measure<O: Operation<Output = Done>, T>(
    shape: &Shape,
    client: impl FnMut() -> O + Send + 'static,
    cpu_time: impl Fn() -> Option<Duration>,
    work: impl Future<Output = T>,
) -> anyhow::Result<(Measured, T)> {
    let load: Load<_, Phases> = match shape.rate {
        None => Load::closed(std::iter::repeat_with(client).take(shape.clients)),
        Some(rate) => Load::open(rate, client)?,
    };
    tokio::time::sleep(shape.warm_up).await;
    let cpu_before = cpu_time();
    load.recorder().begin();
    let output = work.await;
    load.recorder().end();
    let cpu = cpu_before.zip(cpu_time());
    let mut measured = load.stop_within(ANSWERED_WITHIN).await.into_totals().remove(0);
    measured.cpu = cpu.map(|(from, to)| to.saturating_sub(from));
    if measured.latencies().count() == 0 {
        let why = measured.first_error.unwrap_or_else(|| "all requests timed out".to_owned());
        anyhow::bail!("no benchmark request succeeded: {why}");
    }
    Ok((measured, output))
}

impl<L: Link> Clients<L> {
    /// Clients that share these links.
    pub fn new(links: Vec<L>, shape: &Shape) -> Self {
        let choice = Choice::new(shape.distribution, shape.keys);
        let book = shape.verify.then(|| Book::new(shape.keys));
        let data = Data::new(shape.keys, shape.key_bytes, shape.value_bytes, choice, book)
            .with_large(shape.large_bytes);
        Self { links, data: Arc::new(data) }
    }

    /// The same keys, through one other link.
    #[must_use]
    pub fn through(&self, link: L) -> Self {
        Self { links: vec![link], data: self.data.clone() }
    }

    /// The keys and values.
    pub fn data(&self) -> &Data {
        &self.data
    }

    /// Writes every key once, in batches. Returns the batches that failed. Only a refusal for
    /// overload is sent again.
    pub async fn load(&self) -> Vec<Status> {
        let write = async |mut link: L, keys: Vec<usize>| {
            self.data.set_many(&mut link, keys, proto::Consistency::Quorum).await.map(drop)
        };
        self.each_batch(0, write).await
    }

    /// Reads every key from all replicas, to fill the caches. Returns the batches that failed.
    /// Each of the `passes` asks the next server, for stores that read from only one.
    pub async fn warm(&self, passes: usize) -> Vec<Status> {
        let read = async |mut link: L, keys: Vec<usize>| {
            let keys = keys.into_iter().map(|at| self.data.key(at)).collect();
            link.get_many(keys, proto::Consistency::All).await
        };
        let mut failures = Vec::new();
        for pass in 0..passes {
            failures.extend(self.each_batch(pass, &read).await);
        }
        failures
    }

    /// Writes every key once.
    ///
    /// # Errors
    /// If a write fails.
    pub async fn preload(&self, shape: &Shape) -> anyhow::Result<()> {
        let clients = shape.clients.clamp(PRELOAD_CLIENTS, 4 * PRELOAD_CLIENTS);
        let throttle = &Throttle::new(OVERLOAD_PATIENCE);
        let write = |at| {
            self.data.set_by(at, move |key, value| {
                throttle.one(move || {
                    let (mut link, key, value) = (self.link(at), key.clone(), value.clone());
                    async move { link.set(key, value, proto::Consistency::Quorum).await }
                })
            })
        };
        let writes = concurrently(clients, (0..self.data.key_count()).map(write));
        writes.try_collect::<()>().await.context("cannot preload the keys")
    }

    /// Makes the clients of a load.
    pub fn requests(
        &self,
        workload: Workload,
        consistency: proto::Consistency,
        batch: usize,
    ) -> impl FnMut() -> Requests<L> + use<L> {
        let (links, data) = (self.links.clone(), self.data.clone());
        let mut number = 0;
        move || {
            let link = links[number % links.len()].clone();
            // With fixed seeds, each run would ask for the keys that the last one left in the caches.
            let random = SmallRng::seed_from_u64(rand::random());
            number += 1;
            Requests { link, random, data: data.clone(), workload, consistency, batch }
        }
    }

    /// Reads back everything that was acknowledged; none if nothing is verified.
    pub async fn read_back(&self) -> Option<Verified> {
        let book = self.data.book.as_ref()?;
        let mut verified = book.totals();
        let throttle = Throttle::new(OVERLOAD_PATIENCE);
        let reads = book.written().map(|at| self.values(at, &throttle));
        let mut reads = concurrently(PRELOAD_CLIENTS, reads);
        while let Some(read) = reads.next().await {
            verified.keys += 1;
            match read.map(|(at, shown)| book.judge(at, &shown)) {
                Some(Finding::Held | Finding::Free) => {}
                Some(Finding::Lost) => verified.lost += 1,
                Some(Finding::Phantom) => verified.wrong += 1,
                None => verified.unread += 1,
            }
        }
        Some(verified)
    }

    /// A key's index and values, or `None` if it cannot be read.
    async fn values(&self, at: usize, throttle: &Throttle) -> Option<(usize, Vec<Bytes>)> {
        let read = || async move { self.link(at).siblings(self.data.key(at)).await };
        for attempt in 1..=READ_BACK_TRIES {
            match throttle.one(read).await {
                Ok(shown) => return Some((at, shown)),
                Err(status) if status.is_overload() || attempt == READ_BACK_TRIES => break,
                Err(_) => tokio::time::sleep(READ_BACK_PAUSE).await,
            }
        }
        None
    }

    /// Sends all keys in batches, starting on `first_link`. Gives up after many failures.
    async fn each_batch(
        &self,
        first_link: usize,
        send: impl AsyncFn(L, Vec<usize>) -> Result<(), Status>,
    ) -> Vec<Status> {
        let batch = (LOAD_BATCH.1 / self.data.record_bytes()).clamp(1, LOAD_BATCH.0);
        let (throttle, send) = (&Throttle::new(OVERLOAD_PATIENCE), &send);
        let one = |first: usize| async move {
            let part = |keys: Vec<usize>| async move {
                let count = keys.len();
                vec![send(self.link(first_link + first / batch), keys).await; count]
            };
            let keys = (first..self.data.key_count()).take(batch).collect();
            throttle
                .many(keys, |_| self.data.record_bytes(), |_| true, part)
                .await
                .into_iter()
                .find_map(Result::err)
        };
        let batches =
            concurrently(LOAD_CLIENTS, (0..self.data.key_count()).step_by(batch).map(one));
        batches.filter_map(std::future::ready).take(FAILED_BATCHES_MAX).collect().await
    }

    /// The link of the client with this number.
    pub fn link(&self, client: usize) -> L {
        self.links[client % self.links.len()].clone()
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::harness::bench::link::{Endpoints, Grpc};
    use crate::harness::fake::FakeCluster;

    const QUORUM: proto::Consistency = proto::Consistency::Quorum;
    const WORKLOADS: [Workload; 4] =
        [Workload::Get, Workload::Set, Workload::Mixed, Workload::ReadMostly];
    /// The calls of one measurement: enough to draw each of the ten most popular keys.
    const CALLS: usize = 1_000;

    pub fn shape() -> Shape {
        Shape {
            clients: 8,
            rate: None,
            connections: 4,
            keys: 100,
            distribution: Distribution::Zipfian,
            key_bytes: 16,
            value_bytes: 40,
            large_bytes: None,
            verify: false,
            batch: 1,
            warm_up: Duration::from_millis(20),
            measure: Duration::from_millis(100),
        }
    }

    async fn target(fake: &FakeCluster, shape: &Shape) -> Clients<Grpc> {
        let connections = Endpoints::plaintext(fake.addresses()).connect(shape.connections).await;
        Clients::new(connections.unwrap().into_iter().map(Grpc::new).collect(), shape)
    }

    /// Measures a number of calls, because a busy machine may make none in a fixed time.
    async fn drive(
        target: &Clients<Grpc>,
        fake: &FakeCluster,
        shape: &Shape,
        workload: Workload,
    ) -> anyhow::Result<Measured> {
        let requests = target.requests(workload, QUORUM, shape.batch);
        Ok(measure(shape, requests, || None, fake.wait_for_calls(CALLS)).await?.0)
    }

    #[tokio::test]
    async fn a_closed_loop_measures_what_succeeds() {
        let (fake, shape) = (FakeCluster::start(3).await, shape());
        let target = target(&fake, &shape).await;
        let get = drive(&target, &fake, &shape, Workload::Get).await;
        assert!(get.unwrap_err().to_string().contains("not found"));
        target.preload(&shape).await.unwrap();
        for workload in WORKLOADS {
            let measured = drive(&target, &fake, &shape, workload).await.unwrap();
            assert_eq!(measured.errors, 0, "{:?}", measured.first_error);
            assert!(measured.keys >= (CALLS - shape.clients) as u64, "{measured:?}");
        }
        assert_eq!(target.read_back().await, None);
    }

    #[tokio::test]
    async fn batches_are_counted_by_their_keys() {
        let (fake, shape) = (FakeCluster::start(3).await, Shape { batch: 10, ..shape() });
        let target = target(&fake, &shape).await;
        target.preload(&shape).await.unwrap();
        let measured = drive(&target, &fake, &shape, Workload::Get).await.unwrap();
        assert_eq!(measured.errors, 0, "{:?}", measured.first_error);
        assert_eq!(measured.keys, 10 * measured.latencies().count());
        let measured = drive(&target, &fake, &shape, Workload::Set).await.unwrap();
        assert_eq!(measured.errors, 0, "{:?}", measured.first_error);
        // A key that was drawn twice is written once.
        assert!(measured.keys < 10 * measured.latencies().count(), "{measured:?}");
        fake.lose(b"bench-0000000000").unwrap();
        // Most batches have that key, so a short run may have no success at all.
        let outcome = drive(&target, &fake, &shape, Workload::Get).await;
        let error = outcome.map_or_else(|error| error.to_string(), |it| it.first_error.unwrap());
        assert!(error.contains("did not return every key"), "{error}");
    }

    #[tokio::test]
    async fn a_bulk_load_writes_every_key_despite_an_overload() {
        let (fake, shape) = (FakeCluster::start(3).await, Shape { keys: 305, ..shape() });
        let target = target(&fake, &shape).await;
        assert_eq!(target.warm(1).await.len(), 3, "each batch misses its keys");
        fake.overload(4);
        assert!(target.load().await.is_empty() && target.warm(1).await.is_empty());
        assert!((0..305).all(|at| fake.value(&target.data().key(at)).is_some()));
    }

    #[tokio::test]
    async fn an_open_loop_begins_as_many_requests_as_it_was_told_to() {
        let fake = FakeCluster::start(3).await;
        let shape = Shape { rate: Some(400.0), ..shape() };
        let target = target(&fake, &shape).await;
        target.preload(&shape).await.unwrap();
        let measured = drive(&target, &fake, &shape, Workload::Mixed).await.unwrap();
        assert_eq!(measured.errors, 0, "{:?}", measured.first_error);
        let rate = measured.latencies().count() as f64 / measured.span.as_secs_f64();
        assert!((260.0..=540.0).contains(&rate), "{rate}");
    }

    #[tokio::test]
    async fn a_store_that_loses_or_changes_a_write_is_found_out() {
        let (fake, shape) = (FakeCluster::start(3).await, Shape { verify: true, ..shape() });
        let target = target(&fake, &shape).await;
        target.preload(&shape).await.unwrap();
        let measured = drive(&target, &fake, &shape, Workload::Mixed).await.unwrap();
        assert_eq!(measured.errors, 0, "{:?}", measured.first_error);
        let sound = target.read_back().await.unwrap();
        assert!(sound.holds() && sound.keys == 100 && sound.acknowledged > 100, "{sound:?}");

        fake.lose(b"bench-0000000007").unwrap();
        let after = target.read_back().await.unwrap();
        assert_eq!((after.lost, after.wrong), (1, 0), "{after:?}");
        let other = fake.value(b"bench-0000000001").unwrap();
        fake.put(b"bench-0000000007", other);
        let after = target.read_back().await.unwrap();
        assert_eq!((after.lost, after.wrong), (0, 1), "{after:?}");
        let measured = drive(&target, &fake, &shape, Workload::Get).await.unwrap();
        assert!(measured.errors > 0);
        assert!(measured.first_error.unwrap().contains("never had"));
    }
}
