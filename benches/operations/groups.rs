//! What queries and writes of sorted groups cost.
//!
//! A tenth of the items are in one large group, and the others in groups of 100. The two sides of each
//! ratio take turns, and the median pair counts. Requests are at QUORUM, and go to a replica.

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use coterie::client::{BatchOptions, Client, Options, Query, SetEntry};
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::etcd::Etcd;
use crate::goals::Goals;
use crate::nodes::usage;
use crate::records::{Records, key};

/// The items of a small group, and of a batch.
const SMALL: u32 = 100;
const NEWEST: u32 = 20;
const RANGE: u32 = 10;
const IN_FLIGHT: usize = 50;
const BATCHES_IN_FLIGHT: usize = 10;
const PAIRS: usize = 5;
const TURN: Duration = Duration::from_secs(1);
/// After a load, the nodes get this long to finish their compactions.
const SETTLE_WITHIN: Duration = Duration::from_secs(15);
/// Settled nodes together use less than this share of a core.
const SETTLED_CORES: f64 = 0.25;

/// The items. Group 0 is the large one.
#[derive(Clone, Copy)]
struct Items(Records);

/// A cluster that holds the items.
struct Store {
    cluster: Cluster,
    client: Client,
}

pub async fn measure(program: &Path, items: Records, goals: &mut Goals) {
    println!("sorted groups: {} items of {} bytes", items.count, items.value_bytes);
    let items = Items(items);
    on_three_nodes(program, items, goals).await;
    let six = Store::start(program, 6, items).await;
    let twelve = Store::start(program, 12, items).await;
    let micros = pairs(
        async || twelve.cpu_micros(async || twelve.newest(items.any_small_group()).await).await,
        async || six.cpu_micros(async || six.newest(items.any_small_group()).await).await,
    );
    let (ratio, figures) = micros.await;
    goals.at_most(&format!("µs of CPU, twelve nodes ÷ six: {figures}"), ratio, 1.5);
}

async fn on_three_nodes(program: &Path, items: Items, goals: &mut Goals) {
    let store = &Store::start(program, 3, items).await;
    let (client, keys) = (&store.client, Records { count: items.large(), ..items.0 });
    keys.write(client).await;
    store.settle().await;
    let any_key = || rand::random_range(0..keys.count);

    let get = async || assert!(client.get(key(any_key())).await.unwrap().is_some());
    let newest = async || store.newest(items.any_small_group()).await;
    let (ratio, figures) =
        pairs(async || store.cpu_micros(newest).await, async || store.cpu_micros(get).await).await;
    goals.at_most(&format!("µs of CPU, the newest {NEWEST} items ÷ a Get: {figures}"), ratio, 4.0);

    let of_group = async |group| store.cpu_micros(async || store.newest(group).await).await;
    let (ratio, figures) = pairs(async || of_group(0).await, async || of_group(1).await).await;
    let sizes = format!("a group of {} ÷ one of {SMALL}", items.large());
    goals.at_most(&format!("µs of CPU, {sizes}: {figures}"), ratio, 1.5);

    compare_with_etcd(store, items, goals).await;

    // Both sides write new records, so that neither finds more of its own in a cache.
    let (value, any_new) = (&items.0.value(0), || rand::random_range(items.0.count..100_000_000));
    let set_item = async || {
        let number = any_new();
        client.group(name(number / SMALL)).set(sort(number % SMALL), value.clone()).await.unwrap();
    };
    let set = async || drop(client.set(key(any_new()), value.clone()).await.unwrap());
    let (ratio, figures) =
        pairs(async || rate(IN_FLIGHT, set_item).await, async || rate(IN_FLIGHT, set).await).await;
    goals.at_least(&format!("per second, setting an item ÷ a Set: {figures}"), ratio, 0.9);
}

async fn compare_with_etcd(store: &Store, items: Items, goals: &mut Goals) {
    let Some(etcd) = Etcd::start().await else {
        return println!("  skipping the comparison with etcd, which is not on PATH");
    };
    let key = |group, item| format!("{}/{}", name(group), sort(item));
    let put = async |group, batch: Vec<(u32, Bytes)>| {
        etcd.put_many(batch.into_iter().map(|(item, value)| (key(group, item), value))).await;
    };
    items.load("etcd", put).await;
    let any_start = || (items.any_small_group(), rand::random_range(0..=SMALL - RANGE));
    let query = async || {
        let (group, first) = any_start();
        store.query(group, Query::all().gte(sort(first)), RANGE).await;
    };
    // An exact range is etcd's best case: with a limit, it still counts all keys up to the range's end.
    let range = async || {
        let (group, first) = any_start();
        assert_eq!(etcd.range(key(group, first), key(group, first + RANGE)).await, RANGE as usize);
    };
    let (ratio, figures) =
        pairs(async || rate(IN_FLIGHT, query).await, async || rate(IN_FLIGHT, range).await).await;
    goals.at_least(&format!("per second, {RANGE} items ÷ etcd's ranges: {figures}"), ratio, 1.5);
}

impl Items {
    /// The size of the large group.
    fn large(self) -> u32 {
        self.0.count / 10 / SMALL * SMALL
    }

    fn small_groups(self) -> u32 {
        (self.0.count - self.large()) / SMALL
    }

    fn any_small_group(self) -> u32 {
        rand::random_range(1..=self.small_groups())
    }

    /// Passes each batch to `write`: its group, and the number and value of each item.
    async fn load(self, store: &str, write: impl AsyncFn(u32, Vec<(u32, Bytes)>)) {
        let large = (0..self.large() / SMALL).map(|batch| (0, batch * SMALL));
        let batches = large.chain((1..=self.small_groups()).map(|group| (group, 0)));
        let writes = stream::iter(batches.zip(0..)).map(|((group, first), batch)| {
            let item = |at| (first + at, self.0.value(batch * SMALL + at));
            write(group, (0..SMALL).map(item).collect())
        });
        let began = Instant::now();
        writes.buffer_unordered(BATCHES_IN_FLIGHT).count().await;
        println!("  loaded {store} in {:.0} s", began.elapsed().as_secs_f64());
    }
}

impl Store {
    async fn start(program: &Path, nodes: u16, items: Items) -> Self {
        let mut cluster = Cluster::plan(None, nodes);
        (0..nodes.into()).for_each(|node| program.clone_into(&mut cluster.place_mut(node).program));
        let cluster = cluster.run().await;
        let client = cluster.client(Options::default());
        let write = async |group, batch: Vec<(u32, Bytes)>| {
            let entries = batch.into_iter().map(|(item, value)| SetEntry::set(sort(item), value));
            let group = client.group(name(group));
            for written in group.set_many(entries, &BatchOptions::default()).await {
                written.expect("cannot write an item");
            }
        };
        items.load(&format!("{nodes} nodes"), write).await;
        let store = Self { cluster, client };
        store.settle().await;
        store
    }

    async fn newest(&self, group: u32) {
        self.query(group, Query::all().reverse(), NEWEST).await;
    }

    async fn query(&self, group: u32, query: Query, limit: u32) {
        let mut items = self.client.group(name(group)).query(query.limit(limit.into()));
        assert_eq!(items.collect().await.expect("a query has failed").len(), limit as usize);
    }

    /// The CPU time of all nodes for each request, one at a time, less what they use when idle.
    async fn cpu_micros(&self, request: impl AsyncFn()) -> f64 {
        let (idle, ()) = self.cores_during(sleep(TURN / 2)).await;
        let (busy, per_second) = self.cores_during(rate(1, request)).await;
        (busy - idle) * 1e6 / per_second
    }

    async fn cores_during<T>(&self, work: impl Future<Output = T>) -> (f64, T) {
        let (began, before_ms) = (Instant::now(), usage(&self.cluster).0);
        let done = work.await;
        ((usage(&self.cluster).0 - before_ms) / 1e3 / began.elapsed().as_secs_f64(), done)
    }

    async fn settle(&self) {
        let began = Instant::now();
        while self.cores_during(sleep(TURN)).await.0 > SETTLED_CORES {
            if began.elapsed() > SETTLE_WITHIN {
                return println!("  warning: the nodes are still busy after {SETTLE_WITHIN:?}");
            }
        }
    }
}

/// The median ratio of the pairs, and the figures of that pair with the range of all ratios.
async fn pairs(first: impl AsyncFn() -> f64, second: impl AsyncFn() -> f64) -> (f64, String) {
    let mut pairs = Vec::new();
    for pair in 0..PAIRS {
        let (a, b) = if pair % 2 == 0 {
            (first().await, second().await)
        } else {
            let b = second().await;
            (first().await, b)
        };
        pairs.push((a / b, a, b));
    }
    pairs.sort_by(|a, b| a.0.total_cmp(&b.0));
    let ((ratio, a, b), least, most) = (pairs[PAIRS / 2], pairs[0].0, pairs[PAIRS - 1].0);
    (ratio, format!("{a:.0} ÷ {b:.0} ({least:.2}–{most:.2})"))
}

/// Requests per second during one turn.
async fn rate(in_flight: usize, request: impl AsyncFn()) -> f64 {
    let began = Instant::now();
    let client = async |_| {
        let mut requests = 0.0;
        while began.elapsed() < TURN {
            request().await;
            requests += 1.0;
        }
        requests
    };
    let requests: f64 = join_all((0..in_flight).map(client)).await.iter().sum();
    requests / began.elapsed().as_secs_f64()
}

/// A name and a sort key together are as long as the key of a record.
fn name(group: u32) -> String {
    format!("g{group:07}")
}

fn sort(item: u32) -> String {
    format!("{item:08}")
}
