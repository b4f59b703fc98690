//! What queries and writes of sorted groups cost.
//!
//! A tenth of the items are in group 0, and the others in groups of 100. Requests go to a replica.

use anyhow::ensure;
use bytes::Bytes;
use coterie_cli::harness::bench::clients::Shape;
use coterie_cli::harness::bench::link::Link as _;
use coterie_cli::harness::load::{Done, concurrently};
use coterie_client::{BatchOptions, Client, Query, SetEntry};
use futures_util::TryStreamExt as _;

use super::lab::{self, Lab};
use crate::report::outcome::Bound::{self, AtLeast, AtMost};
use crate::report::summary::Figure;
use crate::stores::link::StoreLink;
use crate::stores::system::{Kind, Running, System};
use crate::stores::target::{Call, Target};
use crate::usage;

/// The items of a small group, and of a batch.
const SMALL: usize = 100;
const NEWEST: u64 = 20;
const RANGE: usize = 10;
const BATCHES_IN_FLIGHT: usize = 10;

/// Servers that hold the items. As many ordinary keys as group 0 has items are in `target`.
struct Store {
    running: Running,
    target: Target,
    client: Client,
    /// The number of small groups.
    groups: usize,
}

pub async fn measure(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    ensure!(lab.rows.size.records >= 10 * SMALL, "the groups row needs at least 1,000 records");
    on_three_nodes(lab).await?;
    let six = Store::start(lab, &System { servers: 6, ..lab.system().twin() }).await?;
    let twelve = Store::start(lab, &System { servers: 12, ..lab.system() }).await?;
    let sides = [("12 nodes", &twelve, twelve.newest(None)), ("6 nodes", &six, six.newest(None))];
    compare(lab, "CPU by cluster size", Figure::Cpu, sides, AtMost(1.5)).await
}

async fn on_three_nodes(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    let store = &Store::start(lab, &lab.system()).await?;
    lab::load(&store.target).await?;
    store.running.settle(lab.rows.options.patience).await;
    let (state, groups) = ((store.client.clone(), store.target.clone()), store.groups);

    let get = Call::new(state.clone(), |(client, target)| async move {
        let key = target.data().key(rand::random_range(0..target.data().key_count()));
        ensure!(client.get(key).await?.is_some(), "a key is missing");
        Ok(Done::Read(1))
    });
    let sides = [("newest 20 items", store, store.newest(None)), ("get", store, get)];
    compare(lab, "CPU of a query", Figure::Cpu, sides, AtMost(4.0)).await?;
    let sides = [("large", store, store.newest(Some(0))), ("small", store, store.newest(Some(1)))];
    compare(lab, "CPU by group size", Figure::Cpu, sides, AtMost(1.5)).await?;

    if let Some(etcd) = lab.systems.iter().find(|it| it.kind == Kind::Etcd) {
        let etcd = &Store::start(lab, etcd).await?;
        let start = move || (rand::random_range(1..=groups), rand::random_range(0..=SMALL - RANGE));
        let query = Call::new(store.client.clone(), move |client| {
            let (group, first) = start();
            query(client, group, Query::all().gte(sort(first)), RANGE as u64)
        });
        // An exact range is etcd's best case: with a limit, it still counts all keys up to the end.
        let range = Call::new(etcd.target.clone(), move |target| async move {
            let ((group, first), mut link) =
                (start(), target.clients.link(rand::random_range(0..3)));
            let keys = (first..first + RANGE).map(|item| etcd_key(group, item)).collect();
            link.get_many(keys, coterie_proto::Consistency::Quorum).await?;
            Ok(Done::Read(1))
        });
        let sides = [("coterie", store, query), ("etcd", etcd, range)];
        compare(lab, "ranges of 10 items", Figure::Rate, sides, AtLeast(1.5)).await?;
    }

    // Both sides write new records, so that neither finds more of its own in a cache.
    let any_new = move || rand::random_range((groups + 1) * SMALL..(groups + 1_000_000) * SMALL);
    let item = Call::new(state.clone(), move |(client, target)| async move {
        let (at, value) = (any_new(), target.data().value());
        client.group(name(at / SMALL)).set(sort(at % SMALL), value).await?;
        Ok(Done::Wrote(1))
    });
    let set = Call::new(state, move |(client, target)| async move {
        client.set(target.data().key(any_new()), target.data().value()).await?;
        Ok(Done::Wrote(1))
    });
    compare(lab, "sets", Figure::Rate, [("item", store, item), ("key", store, set)], AtLeast(0.9))
        .await
}

/// CPU time is that of one request at a time, less what the nodes use when they are idle.
async fn compare(
    lab: &mut Lab<'_>,
    what: &str,
    figure: Figure,
    sides: [(&str, &Store, Call); 2],
    bound: Bound,
) -> anyhow::Result<()> {
    let (cases, shape) = (sides.each_ref().map(|it| (it.0, &it.1.target)), lab.rows.shape());
    let run = async |at: usize| {
        let (target, call) = (cases[at].1, sides[at].2.clone());
        if !matches!(figure, Figure::Cpu) {
            return target.call(&shape, call).await;
        }
        let before = usage::cpu_time(target.processes()).unwrap_or_default();
        tokio::time::sleep(shape.measure / 2).await;
        let idle =
            2 * usage::cpu_time(target.processes()).unwrap_or_default().saturating_sub(before);
        let mut run = target.call(&Shape { clients: 1, ..shape }, call).await?;
        run.cpu = run.cpu.map(|cpu| cpu.saturating_sub(idle));
        Ok(run)
    };
    let outcomes = lab.rows.series(&format!("groups: {what}"), figure, &cases, run).await;
    lab.compared(outcomes, Some((cases[1].0, bound)))
}

impl Store {
    async fn start(lab: &Lab<'_>, system: &System) -> anyhow::Result<Self> {
        let batches = lab.rows.size.records / SMALL;
        let (large, groups) = (batches / 10, batches - batches / 10);
        let (running, target) =
            lab.start(system, &Shape { keys: large * SMALL, ..lab.rows.shape() }).await?;
        let client = Client::builder().connect(&running.addresses)?;
        let write = async |(group, first): (usize, usize)| {
            let items = (first..first + SMALL).map(|item| (item, target.data().value()));
            if let StoreLink::Etcd(mut etcd) = target.clients.link(group) {
                let records = items.map(|(item, value)| (etcd_key(group, item), value)).collect();
                return anyhow::Ok(etcd.put_many(records).await?);
            }
            let entries = items.map(|(item, value)| SetEntry::set(sort(item), value));
            let written =
                client.group(name(group)).set_many(entries, &BatchOptions::default()).await;
            Ok(written.into_iter().try_for_each(|result| result.map(drop))?)
        };
        let starts =
            (0..large).map(|batch| (0, batch * SMALL)).chain((1..=groups).map(|it| (it, 0)));
        concurrently(BATCHES_IN_FLIGHT, starts.map(write)).try_collect::<()>().await?;
        running.settle(lab.rows.options.patience).await;
        Ok(Self { running, target, client, groups })
    }

    /// Reads the newest items of a group, or of any small one.
    fn newest(&self, group: Option<usize>) -> Call {
        let groups = self.groups;
        Call::new(self.client.clone(), move |client| {
            let group = group.unwrap_or_else(|| rand::random_range(1..=groups));
            query(client, group, Query::all().reverse(), NEWEST)
        })
    }
}

async fn query(client: Client, group: usize, query: Query, limit: u64) -> anyhow::Result<Done> {
    let items = client.group(name(group)).query(query.limit(limit)).collect().await?;
    ensure!(items.len() as u64 == limit, "a query found {} of {limit} items", items.len());
    Ok(Done::Read(1))
}

/// A name and a sort key together are as long as the key of a record.
fn name(group: usize) -> String {
    format!("g{group:07}")
}

fn sort(item: usize) -> String {
    format!("{item:08}")
}

fn etcd_key(group: usize, item: usize) -> Bytes {
    format!("g{group:07}/{item:08}").into()
}
