//! Clients that delete ranges of sorted groups.
//!
//! In each round, a client takes a new group, adds items, deletes one range and adds more items. No
//! later delete can then hide a mistake, and an unknown outcome affects only one round.
//!
//! An add is one attempt through the client's own node, because a retried write may outlive a delete.
//! The range delete goes through a Rust client that knows all nodes and retries by its own rules.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use coterie_client::{Client, Query};
use rand::rngs::ChaCha8Rng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{MissedTickBehavior, interval};

use crate::caller::Nodes;
use crate::carts::{Load, Shop, pace};
use crate::history::carts::{Call, Outcome};
use crate::history::ranges::{Condition, RangeDelete, RangeEvent, Ranges};
use crate::history::{Header, Recorder};

const CLIENTS: u32 = 6;
/// Bounds are drawn from these too, so they often equal an item. Some are prefixes of others.
const SORT_KEYS: [&str; 9] = ["a", "a0", "a1", "b", "b0", "b1", "c", "c0", "c1"];
/// A round adds this many items before its delete, and the rest after it.
const ADDS_BEFORE: usize = 5;
/// The most final listings at a time.
const READERS: usize = 32;

/// What all range clients share.
#[derive(Clone)]
pub struct RangeClients {
    shop: Shop,
    nodes: Arc<Nodes>,
    recorder: Arc<Recorder>,
    /// Part of each group's name, so that runs can share a cluster.
    run: String,
}

struct RangeClient {
    shared: RangeClients,
    number: u32,
    random: ChaCha8Rng,
    deleter: Client,
}

impl RangeClients {
    /// `None` if the run has no range deletes.
    pub fn of(header: &Header, nodes: &Arc<Nodes>, recorder: &Arc<Recorder>) -> Option<Self> {
        header.range_deletes.then(|| Self {
            shop: Shop::new(header, nodes, recorder),
            nodes: nodes.clone(),
            recorder: recorder.clone(),
            run: header.run.clone(),
        })
    }

    /// Starts the clients beside a load of `rate` operations a second.
    pub fn start(&self, rate: u32, seed: u64) -> anyhow::Result<Load> {
        let mut load = Load::default();
        for number in 0..CLIENTS {
            let random = ChaCha8Rng::seed_from_u64(!seed ^ (u64::from(number + 1) << 48));
            let deleter = self.nodes.retrying_client()?;
            let client = RangeClient { shared: self.clone(), number, random, deleter };
            load.spawn(|stop| client.run(rate, stop));
        }
        Ok(load)
    }

    /// Lists every group that the clients used.
    pub async fn read_back(&self, ranges: &Ranges) {
        let groups: BTreeSet<&String> = ranges.writes().map(|call| &call.cart).collect();
        for batch in Vec::from_iter(groups).chunks(READERS) {
            let listings = (0..).zip(batch).map(|(member, &group)| {
                self.shop.clone().list_finally(group.clone(), member, false)
            });
            for listing in listings.collect::<tokio::task::JoinSet<_>>().join_all().await {
                self.recorder.record(&RangeEvent::Listing(listing));
            }
        }
    }
}

impl RangeClient {
    async fn run(mut self, rate: u32, stop: Arc<AtomicBool>) {
        let mut turns = interval(pace(rate, CLIENTS));
        turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for round in 0_u64.. {
            let group = format!("ranges/{}/{}/{round}", self.shared.run, self.number);
            let mut sorts = SORT_KEYS;
            sorts.shuffle(&mut self.random);
            for (added, sort) in sorts.into_iter().enumerate() {
                turns.tick().await;
                if stop.load(Relaxed) {
                    return;
                }
                // The next add follows at once, while an abandoned attempt may still be on its way.
                if added == ADDS_BEFORE {
                    self.delete(&group).await;
                }
                let (add, _) = self.shared.shop.add(group.clone(), sort, self.number, false).await;
                self.shared.recorder.record(&RangeEvent::Add(add));
            }
        }
    }

    async fn delete(&mut self, group: &str) {
        let RangeClients { shop, nodes, recorder, .. } = &self.shared;
        let range = random_range(&mut self.random);
        let mut call = Call { cart: group.into(), began_us: recorder.now_us(), ..Call::default() };
        let result = self.deleter.group(group.to_owned()).delete_range(query(&range)).await;
        shop.end(&mut call, result.as_ref().err());
        // The members or the credentials may have changed.
        if call.outcome == Outcome::Failed
            && let Ok(deleter) = nodes.retrying_client()
        {
            self.deleter = deleter;
        }
        recorder.record(&RangeEvent::Delete(RangeDelete { call, range }));
    }
}

/// The whole group, a prefix, or one or two bounds.
fn random_range(random: &mut ChaCha8Rng) -> Vec<Condition> {
    let mut bounds: Vec<&str> = SORT_KEYS.sample(random, 2).copied().collect();
    bounds.sort_unstable();
    let lower = if random.random() { Condition::Gte } else { Condition::Gt }(bounds[0].into());
    let upper = if random.random() { Condition::Lte } else { Condition::Lt }(bounds[1].into());
    match random.random_range(0..5) {
        0 => vec![],
        1 => vec![Condition::Prefix(bounds[0][..1].into())],
        2 => vec![lower],
        3 => vec![upper],
        _ => vec![lower, upper],
    }
}

fn query(range: &[Condition]) -> Query {
    range.iter().cloned().fold(Query::all(), |query, condition| match condition {
        Condition::Prefix(prefix) => query.prefix(prefix),
        Condition::Gte(bound) => query.gte(bound),
        Condition::Gt(bound) => query.gt(bound),
        Condition::Lte(bound) => query.lte(bound),
        Condition::Lt(bound) => query.lt(bound),
    })
}
