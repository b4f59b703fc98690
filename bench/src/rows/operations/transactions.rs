//! What transactions on register groups cost, and Redis commands on several keys.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use coterie_cli::harness::bench::clients::Shape;
use coterie_cli::harness::load::{Done, Load, Measured, Phases};
use coterie_client::Client;
use coterie_client::registers::{Registers, Step};
use coterie_protocol::model::register::RegisterKey;
use coterie_redis::client::Reply;
use futures_util::future::try_join_all;

use super::lab::Lab;
use crate::report::outcome::Bound::{AtLeast, AtMost};
use crate::report::summary::Figure;
use crate::stores::link::StoreLink;
use crate::stores::resp::Pool;
use crate::stores::target::{Call, Target};

/// The groups and registers among which the open loops choose, so that each is idle.
const IDLE: usize = 48;
/// The rate of the open loops if `--rate` is not given.
const RATE: f64 = 200.0;
/// The keys of one Redis command.
const KEYS: usize = 10;
/// The keys of an MGET over several slots, and how many of them are written all the time.
const SPREAD_KEYS: usize = 20;
const HOT_KEYS: usize = 2;

pub async fn measure(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    over_grpc(lab).await?;
    over_redis(lab).await
}

async fn over_grpc(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    let closed = lab.rows.shape();
    let open = Shape { rate: Some(lab.rows.options.shape.rate.unwrap_or(RATE)), ..closed };
    let (running, target) = lab.start(&lab.system(), &closed).await?;
    let registers = Client::builder().connect(&running.addresses)?.registers();
    let groups = closed.clients.max(IDLE);
    let keys = keys_of_other_slots(groups);
    // The first request to a partition also elects its proposer.
    try_join_all((0..groups).map(|group| transact(registers.clone(), group))).await?;
    for key in &keys {
        registers.set(key.clone(), "1").await?;
    }
    let set = Call::new(registers.clone(), move |registers| {
        let key = keys[rand::random_range(0..keys.len())].clone();
        async move {
            registers.set(key, "1").await?;
            Ok(Done::Wrote(1))
        }
    });
    let on_any = Call::new(registers.clone(), |it| transact(it, rand::random_range(0..IDLE)));
    let on = |group| Call::new(registers.clone(), move |it| transact(it, group));
    let loads = [vec![on(0); closed.clients], (0..closed.clients).map(on).collect(), Vec::new()];

    let cases = [("transaction", &target), ("register set", &target)];
    let calls = [on_any, set.clone()];
    let run = async |at: usize| target.call(&open, calls[at].clone()).await;
    let outcomes = lab.rows.series("transactions: idle latency", Figure::P50, &cases, run).await;
    lab.compared(outcomes, Some((cases[1].0, AtMost(3.0))))?;

    let cases = [("one group", &target), ("own groups", &target)];
    let run = async |at: usize| target.call_in_turn(&closed, loads[at].clone()).await;
    let outcomes = lab.rows.series("transactions: throughput", Figure::Rate, &cases, run).await;
    lab.compared(outcomes, Some((cases[1].0, AtLeast(0.5))))?;

    let cases = [("beside one group", &target), ("beside own groups", &target), ("alone", &target)];
    let run = async |at: usize| {
        let load: Load<Call, Phases> = Load::closed(loads[at].clone());
        load.recorder().begin();
        let measured = target.call(&open, set.clone()).await;
        load.recorder().end();
        let beside = load.stop().await.0.into_totals().remove(0);
        ensure!(beside.errors == 0, "a transaction failed: {:?}", beside.first_error);
        // The CPU time is mostly that of the transactions.
        Ok(Measured { cpu: None, ..measured? })
    };
    let name = "transactions: sets of other slots";
    let outcomes = lab.rows.series(name, Figure::P99, &cases, run).await;
    lab.compared(outcomes, Some((cases[1].0, AtMost(2.0))))
}

/// Each client has its own connection and its own hash tag.
async fn over_redis(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    let shape = lab.rows.shape();
    let environment = lab.system().environment;
    let mut started = Vec::new();
    for system in lab.systems.iter().filter(|it| it.has_nodes()) {
        started.push(lab.start(&system.with(&environment).over_redis(), &shape).await?);
    }
    let cases: Vec<_> = started.iter().map(|(it, target)| (&*it.system.name, target)).collect();
    let goal = Some(("baseline-redis", AtLeast(0.8)));

    let run = async |at: usize| {
        let tags = Keys::tagged(cases[at].1, shape.clients).await?;
        let calls = tags.into_iter().map(|tag| Call::new(tag, Keys::get_all)).collect();
        cases[at].1.call_in_turn(&shape, calls).await
    };
    let outcomes = lab.rows.series("transactions: MGET of 10", Figure::Rate, &cases, run).await;
    lab.compared(outcomes, goal)?;

    // Only the deletes are timed, and not the writes that give them something to delete.
    let run = async |at: usize| {
        let began = Instant::now();
        let mut measured = Measured::default();
        while measured.keys == 0 || began.elapsed() < shape.measure {
            let tags = Keys::tagged(cases[at].1, shape.clients).await?;
            let round = Instant::now();
            for latency in try_join_all(tags.iter().map(Keys::delete_all)).await? {
                measured.writes.record(latency);
                measured.keys += 1;
            }
            measured.span += round.elapsed();
        }
        Ok(measured)
    };
    let outcomes = lab.rows.series("transactions: DEL of 10", Figure::Rate, &cases, run).await;
    lab.compared(outcomes, goal)?;
    across_slots(lab, &cases).await
}

/// All clients read the same keys, and each hot key has one writer.
async fn across_slots(lab: &mut Lab<'_>, cases: &[(&str, &Target)]) -> anyhow::Result<()> {
    let shape = lab.rows.shape();
    let (failed, sent) = (Cell::new(0), Cell::new(0));
    let run = async |at: usize| {
        let target = cases[at].1;
        let names = || (0..SPREAD_KEYS).map(|key| format!("spread-{key}")).collect();
        let fill = |client| Keys::fill(target, client, names());
        let clients = try_join_all((0..shape.clients.max(HOT_KEYS)).map(fill)).await?;
        let writer = |key: usize| Call::new(clients[key].clone(), move |it| it.set(key));
        let load: Load<Call, Phases> = Load::closed((0..HOT_KEYS).map(writer));
        let calls = clients.into_iter().map(|it| Call::new(it, Keys::get_all)).collect();
        load.recorder().begin();
        let measured = target.call_in_turn(&shape, calls).await;
        load.recorder().end();
        let writes = load.stop().await.0.into_totals().remove(0);
        ensure!(writes.errors == 0, "a SET failed: {:?}", writes.first_error);
        let measured = measured?;
        if at == 0 {
            failed.set(failed.get() + measured.errors);
            sent.set(sent.get() + measured.errors + measured.reads.count());
        }
        Ok(measured)
    };
    let name = "transactions: MGET of 20 slots beside writers";
    let outcomes = lab.rows.series(name, Figure::Rate, cases, run).await;
    lab.compared(outcomes, Some(("baseline-redis", AtLeast(0.6))))?;
    let percent = 100.0 * failed.get() as f64 / sent.get().max(1) as f64;
    lab.judge("failed MGETs of 20 slots, %", percent, AtMost(0.1))
}

/// Moves 1 between two items.
async fn transact(registers: Registers, group: usize) -> anyhow::Result<Done> {
    let steps = [Step::increment("from", -1), Step::increment("to", 1)];
    let outcome = registers.group(name(group)).transact(steps).await?;
    ensure!(outcome.succeeded, "a transaction without conditions failed");
    Ok(Done::Wrote(1))
}

fn name(group: usize) -> String {
    format!("group-{group}")
}

/// Registers that share no slot with the first `groups` groups.
fn keys_of_other_slots(groups: usize) -> Vec<String> {
    let taken: Vec<_> = (0..groups).map(|it| RegisterKey::slot(name(it).as_bytes())).collect();
    let keys = (0..usize::from(u16::MAX)).map(|at| format!("register-{at}"));
    keys.filter(|key| !taken.contains(&RegisterKey::slot(key.as_bytes()))).take(IDLE).collect()
}

/// The Redis keys of one client's commands.
#[derive(Clone)]
struct Keys {
    pool: Pool,
    keys: Arc<[String]>,
}

impl Keys {
    /// Writes the keys of `count` tags.
    async fn tagged(target: &Target, count: usize) -> anyhow::Result<Vec<Self>> {
        let names = |tag| (0..KEYS).map(|at| format!("{{tag-{tag}}}{at}")).collect();
        try_join_all((0..count).map(|tag| Self::fill(target, tag, names(tag)))).await
    }

    async fn fill(target: &Target, client: usize, keys: Vec<String>) -> anyhow::Result<Self> {
        let StoreLink::Redis(pool) = target.clients.link(client) else {
            anyhow::bail!("MGET and DEL need a Redis port");
        };
        let records: Vec<_> =
            keys.iter().map(|key| (key.clone().into(), target.data().value())).collect();
        pool.set_many(&records).await?;
        Ok(Self { pool, keys: keys.into() })
    }

    async fn set(self, key: usize) -> anyhow::Result<Done> {
        self.pool.call(&[&[b"SET", self.keys[key].as_bytes(), b"1"]]).await?;
        Ok(Done::Wrote(1))
    }

    async fn get_all(self) -> anyhow::Result<Done> {
        let reply = self.call("MGET").await?;
        let is_complete = matches!(&reply, Reply::Array(it) if !it.contains(&Reply::Null));
        ensure!(is_complete, "MGET did not find every key");
        Ok(Done::Read(1))
    }

    /// Returns the latency.
    async fn delete_all(&self) -> anyhow::Result<Duration> {
        let began = Instant::now();
        let reply = self.call("DEL").await?;
        ensure!(reply == Reply::Integer(KEYS.try_into()?), "DEL did not find every key");
        Ok(began.elapsed())
    }

    async fn call(&self, command: &str) -> anyhow::Result<Reply> {
        let mut words = vec![command.as_bytes()];
        words.extend(self.keys.iter().map(String::as_bytes));
        Ok(self.pool.call(&[&words]).await?)
    }
}
