//! What whole register groups cost: conditions on counters, backups under load, and the memory of the largest requests.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use coterie_cli::harness::bench::clients::Shape;
use coterie_cli::harness::load::{Done, Measured, concurrently};
use coterie_client::Client;
use coterie_client::registers::{Condition, Group, Query, Registers, Step};
use futures_util::TryStreamExt as _;
use futures_util::future::try_join_all;

use super::lab::{self, Lab, SMALLEST_BUDGET};
use crate::report::outcome::Bound::AtMost;
use crate::report::summary::Figure;
use crate::stores::system::{Running, System};
use crate::stores::target::{Call, Target};
use crate::usage;

/// The limits of a transaction: its items, and those that its ranges may hold.
pub(super) const STEPS_MAX: usize = 256;
const RANGE_ITEMS_MAX: usize = 10_000;
const ORDERS: usize = 300;
const BUYERS: usize = 20;
/// The rate of the transactions beside a backup, if `--rate` is not given.
const RATE: f64 = 200.0;
/// The items of the group whose writers are timed, and their size.
const LARGE_GROUP: (usize, usize) = (300, 10_000);
/// The values of a transaction with the most steps nearly reach its limit.
const LARGEST_GROUP: (usize, usize) = (STEPS_MAX, 16_000);
/// A transaction on all its items is refused.
const OVERSIZED_GROUP: (usize, usize) = (16, 1_000_000);
const LONGEST_GROUP: (usize, usize) = (RANGE_ITEMS_MAX, 300);
/// How many groups of each of those kinds there are.
const GROUPS_OF_A_KIND: usize = 8;

pub async fn measure(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    let (running, target, registers) = start(lab, &lab.system()).await?;
    orders(lab, &registers).await?;
    writers_during_backups(lab, &running, &target, &registers).await?;
    drop(running);
    backups_under_load(lab).await?;
    largest_requests(lab).await
}

async fn orders(lab: &mut Lab<'_>, registers: &Registers) -> anyhow::Result<()> {
    let (shop, attempts) = (registers.group("shop"), Cell::new(0_u32));
    shop.set("stock", ORDERS.to_string()).await?;
    let order = async |number: usize| loop {
        attempts.set(attempts.get() + 1);
        let take = Step::increment("stock", -1).when(Condition::AtLeast(1));
        if shop.transact([take, Step::set(format!("order/{number}"), "")]).await?.succeeded {
            return anyhow::Ok(());
        }
        ensure!(shop.get("stock").await?.is_some_and(|it| it.value != "0"), "the stock is gone");
    };
    concurrently(BUYERS, (0..ORDERS).map(order)).try_collect::<()>().await?;
    lab.judge("attempts for 300 orders", attempts.get().into(), AtMost(ORDERS as f64))
}

async fn writers_during_backups(
    lab: &mut Lab<'_>,
    running: &Running,
    target: &Target,
    registers: &Registers,
) -> anyhow::Result<()> {
    let group = registers.group("large");
    fill(&group, LARGE_GROUP, target).await?;
    let write = Call::new((group, value(target, LARGE_GROUP.1)), async |(group, value)| {
        let ends = [0, LARGE_GROUP.0 - 1].map(|at| Step::set(sort_key(at), value.clone()));
        group.transact(ends).await?;
        Ok(Done::Wrote(1))
    });
    time_writers(lab, "snapshots: writers of 3 MB", (running, target), write, 5.0).await
}

/// Bounds the ratio of a write's p99 during backups to that without them.
pub(super) async fn time_writers(
    lab: &mut Lab<'_>,
    title: &str,
    (running, target): (&Running, &Target),
    write: Call,
    ratio_max: f64,
) -> anyhow::Result<()> {
    let shape = open_loop(lab);
    let run = async |at: usize| {
        let work = async {
            let began = Instant::now();
            while began.elapsed() < shape.measure {
                match at {
                    0 => drop(back_up(running).await?),
                    _ => tokio::time::sleep(shape.measure).await,
                }
            }
            anyhow::Ok(())
        };
        let (measured, ended) = target.call_while(&shape, write.clone(), work).await?;
        ended.map(|()| Measured { cpu: None, ..measured })
    };
    let cases = [("during backups", target), ("without", target)];
    let outcomes = lab.rows.series(title, Figure::P99, &cases, run).await;
    lab.compared(outcomes, Some((cases[1].0, AtMost(ratio_max))))
}

/// The groups are as many as the size has records.
async fn backups_under_load(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    let (groups, environment) = (lab.rows.size.records, lab.system().environment);
    let mut started = Vec::new();
    for system in lab.systems.iter().filter(|it| it.has_nodes()) {
        let (running, target, registers) = start(lab, &system.with(&environment)).await?;
        let transfers = (0..groups).map(|group| transfer(registers.clone(), group));
        concurrently(lab.rows.shape().clients, transfers).map_ok(drop).try_collect::<()>().await?;
        let load = Call::new(registers, move |it| transfer(it, rand::random_range(0..groups)));
        started.push((running, target, load));
    }
    let cases: Vec<_> = started.iter().map(|it| (&*it.0.system.name, &it.1)).collect();
    let shape = open_loop(lab);
    let run = async |at: usize| {
        let (running, target, load) = &started[at];
        let (beside, took) = target.call_while(&shape, load.clone(), back_up(running)).await?;
        let Measured { errors, first_error, .. } = beside;
        let mut measured =
            Measured { keys: 1, span: took?, errors, first_error, ..Measured::default() };
        measured.reads.record(measured.span);
        Ok(measured)
    };
    let outcomes = lab.rows.series("snapshots: backup under load", Figure::P50, &cases, run).await;
    lab.compared(outcomes, Some(("baseline", AtMost(1.2))))
}

/// Each kind of request runs alone. The peak counts from the start of the nodes, so the costliest comes last.
async fn largest_requests(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    let (running, target, registers) = start(lab, &lab.system().with(&[SMALLEST_BUDGET])).await?;
    let budget = target.nodes.memory_budget_bytes.context("the nodes state no budget")?;
    let mut kinds = Vec::new();
    for (kind, size) in [LARGEST_GROUP, OVERSIZED_GROUP, LONGEST_GROUP].into_iter().enumerate() {
        let groups: Arc<[Group]> =
            (0..GROUPS_OF_A_KIND).map(|at| registers.group(format!("{kind}-{at}"))).collect();
        try_join_all(groups.iter().map(|group| fill(group, size, &target))).await?;
        kinds.push(groups);
    }
    let value = value(&target, LARGEST_GROUP.1);
    let steps = |count, step: &dyn Fn(String) -> Step| (0..count).map(sort_key).map(step).collect();
    let requests: [(&str, usize, Option<Vec<Step>>); 7] = [
        ("reads", 0, Some(steps(LARGEST_GROUP.0, &Step::get))),
        ("queries", 0, None),
        ("refused reads", 1, Some(steps(OVERSIZED_GROUP.0, &Step::get))),
        ("queries of large items", 1, None),
        ("conditions on ranges", 2, Some(vec![Step::require_empty(Query::all())])),
        ("queries of many items", 2, None),
        ("writes", 0, Some(steps(LARGEST_GROUP.0, &|it| Step::set(it, value.clone())))),
    ];
    for (name, kind, steps) in requests {
        let answered = Arc::new(AtomicUsize::new(0));
        let state = (kinds[kind].clone(), steps, answered.clone());
        let call = Call::new(state, async |(groups, steps, answered)| {
            let group = &groups[rand::random_range(0..groups.len())];
            let result = match steps {
                Some(steps) => group.transact(steps).await.map(drop),
                None => group.query(Query::all()).next_page().await.map(drop),
            };
            let is_answered = result.err().is_none_or(|it| it.reason() == "TRANSACTION_TOO_LARGE");
            answered.fetch_add(usize::from(is_answered), Relaxed);
            Ok(Done::Read(1))
        });
        let shape = lab.rows.shape();
        let until = async {
            let began = Instant::now();
            while began.elapsed() < shape.measure || answered.load(Relaxed) < shape.clients {
                ensure!(began.elapsed() < lab.rows.options.patience, "too few {name} succeed");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            Ok(())
        };
        let shape = Shape { warm_up: Duration::ZERO, ..shape };
        target.call_while(&shape, call, until).await?.1?;
        let peak = usage::peak_memory_bytes(&running.processes()).context("a node has exited")?;
        let title = format!("peak memory ÷ budget, after {name}");
        lab.judge(&title, peak as f64 / budget as f64, AtMost(1.25))?;
    }
    Ok(())
}

pub(super) async fn start(
    lab: &Lab<'_>,
    system: &System,
) -> anyhow::Result<(Running, Target, Registers)> {
    let shape = Shape { value_bytes: OVERSIZED_GROUP.1, ..lab.rows.shape() };
    let (running, target) = lab.start(system, &shape).await?;
    let registers = Client::builder().connect(&running.addresses)?.registers();
    Ok((running, target, registers))
}

pub(super) fn open_loop(lab: &Lab<'_>) -> Shape {
    Shape { rate: Some(lab.rows.options.shape.rate.unwrap_or(RATE)), ..lab.rows.shape() }
}

/// Gives a group so many items of this size.
async fn fill(
    group: &Group,
    (items, bytes): (usize, usize),
    target: &Target,
) -> anyhow::Result<()> {
    let at_once = ((1 << 20) / bytes).min(STEPS_MAX);
    for first in (0..items).step_by(at_once) {
        let steps = (first..items).take(at_once);
        group.transact(steps.map(|at| Step::set(sort_key(at), value(target, bytes)))).await?;
    }
    Ok(())
}

async fn transfer(registers: Registers, group: usize) -> anyhow::Result<Done> {
    let steps = [Step::increment("from", -1), Step::increment("to", 1)];
    registers.group(format!("group-{group}")).transact(steps).await?;
    Ok(Done::Wrote(1))
}

/// Returns how long the nodes' own build takes.
async fn back_up(running: &Running) -> anyhow::Result<Duration> {
    let dir = tempfile::tempdir_in(running.dir())?;
    let path = dir.path().join("backup").display().to_string();
    let (seconds, _) = lab::command(running.nodes(), &["backup", &path]).await?;
    Ok(Duration::from_secs_f64(seconds))
}

fn sort_key(at: usize) -> String {
    format!("{at:05}")
}

fn value(target: &Target, bytes: usize) -> Bytes {
    target.data().value().slice(..bytes)
}
