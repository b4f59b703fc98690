//! Clients of sorted groups. They add and remove the lines of shared carts, and list them.
//!
//! Each client stays with one node and never retries, so a partition has clients on both of its sides.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use coterie_client::{Consistency, Error, Group, Item, Query, WriteOptions, WriteReply};
use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::caller::Nodes;
use crate::history::carts::{
    Call, CartEvent, Carts, Edit, Line, Listing, ListingKind, Outcome, value_of,
};
use crate::history::{Header, Recorder};

/// Few enough that clients meet, and enough to cover every preference list of a small cluster.
const CARTS: u32 = 36;
const CLIENTS: u32 = 10;
/// The carts get one operation for this many of the scenario's rate, but at least [`RATE_MIN`] a second.
const RATE_DIVISOR: u32 = 6;
const RATE_MIN: u32 = 20;
const CALL_WITHIN: Duration = Duration::from_secs(2);
/// Small pages often end beside a tombstone, or where the replicas differ.
const LIMIT_MAX: usize = 4;
const PAGES_MAX: usize = 4;
/// A client removes a line of any longer listing, which keeps the carts small.
const SHORT_LISTING: usize = 3;
const FINAL_LIMIT: usize = 20;
/// A failed final listing is repeated on the next node, after a pause that doubles.
const FINAL_ATTEMPTS: u32 = 4;
const FINAL_PAUSE: Duration = Duration::from_millis(500);

/// What all cart clients share.
#[derive(Clone)]
pub struct Shop {
    nodes: Arc<Nodes>,
    recorder: Arc<Recorder>,
    /// Part of each cart's name, so that runs can share a cluster.
    run: String,
    sloppy_percent: u32,
}

/// The running clients.
#[derive(Default)]
pub struct Load {
    stop: Arc<AtomicBool>,
    clients: JoinSet<()>,
}

struct Client {
    shop: Shop,
    number: u32,
    random: ChaCha8Rng,
    added: u64,
    to_remove: Vec<Seen>,
}

/// A line as an add or a listing returned it.
struct Seen {
    cart: String,
    line: String,
    versions: Vec<u64>,
    context: Bytes,
}

impl Shop {
    /// `None` if the run has no cart clients.
    pub fn of(header: &Header, nodes: &Arc<Nodes>, recorder: &Arc<Recorder>) -> Option<Self> {
        (header.carts != Carts::Off).then(|| Self::new(header, nodes, recorder))
    }

    pub fn new(header: &Header, nodes: &Arc<Nodes>, recorder: &Arc<Recorder>) -> Self {
        Self {
            nodes: nodes.clone(),
            recorder: recorder.clone(),
            run: header.run.clone(),
            sloppy_percent: header.sloppy_percent,
        }
    }

    /// Starts the clients beside a load of `rate` operations a second.
    pub fn start(&self, rate: u32, seed: u64) -> Load {
        let mut load = Load::default();
        for number in 0..CLIENTS {
            let random = ChaCha8Rng::seed_from_u64(!seed ^ (u64::from(number) << 32));
            let client = Client { shop: self.clone(), number, random, added: 0, to_remove: vec![] };
            load.spawn(|stop| client.run(pace(rate, CLIENTS), stop));
        }
        load
    }

    /// Lists every cart to its end, in both directions.
    pub async fn read_back(&self) {
        let mut listings = JoinSet::new();
        for cart in 0..CARTS {
            for reverse in [false, true] {
                listings.spawn(self.clone().list_finally(self.cart(cart), cart, reverse));
            }
        }
        for listing in listings.join_all().await {
            self.recorder.record(&CartEvent::CartListing(listing));
        }
    }

    /// Lists a cart to its end. The attempts go through the members that follow `member`.
    pub async fn list_finally(self, cart: String, member: u32, reverse: bool) -> Listing {
        let mut attempt = 0;
        loop {
            attempt += 1;
            let (group, call) = self.begin(cart.clone(), member + attempt);
            let (kind, limit) = (ListingKind::Final, FINAL_LIMIT);
            let mut listing = Listing { call, kind, reverse, limit, ..Listing::default() };
            self.list(&group, &mut listing, usize::MAX).await;
            let is_over = listing.call.is_ok();
            if is_over || attempt == FINAL_ATTEMPTS {
                return listing;
            }
            sleep(FINAL_PAUSE * 2_u32.pow(attempt - 1)).await;
        }
    }

    /// Reads up to `pages` pages into `listing`, and returns their lines.
    async fn list(&self, group: &Group, listing: &mut Listing, pages: usize) -> Vec<Seen> {
        let (mut query, mut seen, mut error) = (query(listing), Vec::new(), None);
        while !listing.complete && listing.pages.len() < pages && error.is_none() {
            let mut items = group.query(query.clone());
            match items.collect().await {
                Ok(page) => {
                    let lines: Vec<Line> = page.iter().map(line_of).collect();
                    seen.extend(lines.iter().zip(page).map(|(line, item)| Seen {
                        cart: listing.call.cart.clone(),
                        line: line.name.clone(),
                        versions: line.versions.clone(),
                        context: item.context,
                    }));
                    listing.pages.push(lines);
                    listing.complete = items.page_token().is_none();
                    query = query.page_token(items.page_token().unwrap_or_default());
                }
                Err(failure) => error = Some(failure),
            }
        }
        self.end(&mut listing.call, error.as_ref());
        seen
    }

    fn cart(&self, number: u32) -> String {
        format!("lines/{}/{number}", self.run)
    }

    /// Begins a call through the member with this number.
    fn begin(&self, cart: String, member: u32) -> (Group, Call) {
        let members = self.nodes.members();
        let node = members[member as usize % members.len()];
        let group = self.nodes.client(node).0.group(cart.clone());
        let (node, began_us) = (self.nodes.name(node).to_owned(), self.recorder.now_us());
        (group, Call { cart, node, began_us, ..Call::default() })
    }

    /// Adds a line in one attempt, through the member with this number. Nothing is recorded.
    pub async fn add(
        &self,
        cart: String,
        line: &str,
        member: u32,
        sloppy: bool,
    ) -> (Edit, Option<WriteReply>) {
        let (group, call) = self.begin(cart, member);
        let options = WriteOptions {
            sloppy: Some(sloppy),
            timeout: Some(CALL_WITHIN),
            ..WriteOptions::default()
        };
        let result = group.set_with(line.to_owned(), value_of(line), &options).await;
        let edit = Edit { call, line: line.to_owned(), sloppy, ..Edit::default() };
        (self.end_edit(edit, &result), result.ok())
    }

    /// Notes when and how a call ended.
    pub fn end(&self, call: &mut Call, error: Option<&Error>) {
        call.ended_us = self.recorder.now_us();
        call.error = error.map_or_default(Error::to_string);
        call.outcome = match error {
            None => Outcome::Ok,
            Some(error) if !error.outcome_is_known() => Outcome::Unknown,
            Some(_) => Outcome::Failed,
        };
    }

    fn end_edit(&self, mut edit: Edit, result: &Result<WriteReply, Error>) -> Edit {
        self.end(&mut edit.call, result.as_ref().err());
        edit.stored = result.as_ref().map_or(0, |reply| reply.written.receipt.homes.len());
        edit
    }
}

impl Load {
    /// Starts a client, which must end once its flag is set.
    pub fn spawn<F>(&mut self, client: impl FnOnce(Arc<AtomicBool>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.clients.spawn(client(self.stop.clone()));
    }

    /// Lets every client finish its operation.
    ///
    /// # Errors
    /// If a client panicked.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        self.stop.store(true, Relaxed);
        while let Some(ended) = self.clients.join_next().await {
            ended?;
        }
        Ok(())
    }
}

impl Client {
    async fn run(mut self, pace: Duration, stop: Arc<AtomicBool>) {
        sleep(pace * self.number / CLIENTS).await;
        let mut turns = interval(pace);
        turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !stop.load(Relaxed) {
            turns.tick().await;
            let cart = self.shop.cart(self.random.random_range(0..CARTS));
            if !self.to_remove.is_empty() && self.random.random() {
                let seen = self.to_remove.remove(0);
                self.remove(seen).await;
            } else if self.random.random() {
                self.add(cart).await;
            } else {
                self.list(cart).await;
            }
        }
    }

    /// A random place in a cart, so that new lines fall between old ones.
    fn position(&mut self) -> String {
        format!("{:02x}", self.random.random::<u8>())
    }

    /// Chooses whether the next edit is sloppy.
    fn choose_sloppy(&mut self) -> bool {
        self.random.random_ratio(self.shop.sloppy_percent, 100)
    }

    async fn add(&mut self, cart: String) {
        self.added += 1;
        let line = format!("{}-{}-{}", self.position(), self.number, self.added);
        let sloppy = self.choose_sloppy();
        let (edit, reply) = self.shop.add(cart.clone(), &line, self.number, sloppy).await;
        self.shop.recorder.record(&CartEvent::CartEdit(edit));
        if let (true, Some(WriteReply { written, .. })) = (self.random.random_ratio(1, 3), reply) {
            let versions = vec![written_ms(&written.receipt.dot)];
            self.to_remove.push(Seen { cart, line, versions, context: written.context });
        }
    }

    async fn remove(&mut self, Seen { cart, line, versions, context }: Seen) {
        let (group, call) = self.shop.begin(cart, self.number);
        let (sloppy, timeout) = (self.choose_sloppy(), Some(CALL_WITHIN));
        let options =
            WriteOptions { context, sloppy: Some(sloppy), timeout, ..WriteOptions::default() };
        let result = group.delete_with(line.clone(), &options).await;
        let edit = Edit { call, line, removes: Some(versions), stored: 0, sloppy };
        self.shop.recorder.record(&CartEvent::CartEdit(self.shop.end_edit(edit, &result)));
    }

    async fn list(&mut self, cart: String) {
        let (group, call) = self.shop.begin(cart, self.number);
        let mut listing = Listing {
            call,
            kind: if self.random.random() { ListingKind::One } else { ListingKind::Quorum },
            reverse: self.random.random(),
            from: self.random.random_ratio(1, 3).then(|| self.position()),
            limit: self.random.random_range(1..=LIMIT_MAX),
            ..Listing::default()
        };
        let mut seen = self.shop.list(&group, &mut listing, PAGES_MAX).await;
        self.shop.recorder.record(&CartEvent::CartListing(listing));
        if seen.len() > SHORT_LISTING {
            self.to_remove.push(seen.swap_remove(self.random.random_range(0..seen.len())));
        }
    }
}

/// The time between two operations of each of `clients`, beside a load of `rate` operations a second.
pub fn pace(rate: u32, clients: u32) -> Duration {
    Duration::from_secs(clients.into()) / (rate / RATE_DIVISOR).max(RATE_MIN)
}

/// The query for the first page.
fn query(listing: &Listing) -> Query {
    let is_one = listing.kind == ListingKind::One;
    let level = if is_one { Consistency::One } else { Consistency::Quorum };
    let query = Query::all().consistency(level).limit(listing.limit as u64);
    let query = query.timeout(CALL_WITHIN).all_siblings().contexts();
    match (listing.from.clone(), listing.reverse) {
        (None, false) => query,
        (None, true) => query.reverse(),
        (Some(from), false) => query.gte(from),
        (Some(from), true) => query.reverse().lte(from),
    }
}

fn line_of(item: &Item) -> Line {
    let [name, value] = [&item.sort, &item.value].map(|it| it.escape_ascii().to_string());
    Line { name, value, versions: item.all.iter().map(|sibling| sibling.written_ms).collect() }
}

/// A dot is `actor@milliseconds.counter`.
fn written_ms(dot: &str) -> u64 {
    let ms = dot.split(['@', '.']).nth(1).and_then(|ms| ms.parse().ok());
    ms.unwrap_or_else(|| panic!("the receipt has the invalid dot `{dot}`"))
}
