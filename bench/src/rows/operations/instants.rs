//! What one instant of a very large register group costs, and what its deleted items cost.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use coterie_cli::harness::load::{Done, concurrently};
use coterie_client::registers::{Group, Query, Step};
use futures_util::TryStreamExt as _;

use super::lab::{self, Lab};
use super::snapshots::{STEPS_MAX, open_loop, start, time_writers};
use crate::report::outcome::Bound::AtMost;
use crate::stores::target::Call;
use crate::usage;

/// The second group has a fiftieth of the accounts, with values of this size: 200 MB for a million.
const LARGE_VALUE_BYTES: usize = 10_000;
/// The reads of a first item whose CPU time is compared.
const READS: usize = 2_000;
/// A machine that is loading a million items can stall a transaction for long.
const PATIENCE: Duration = Duration::from_secs(60);

pub async fn measure(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    let records = lab.rows.size.records;
    busy_group(lab, "small items", records, 0).await?;
    busy_group(lab, "large items", records.div_ceil(50), LARGE_VALUE_BYTES).await?;
    behind_deleted_items(lab, records.div_ceil(10)).await
}

/// Each transfer adds to a random account in the first half what it takes from one in the second.
async fn busy_group(
    lab: &mut Lab<'_>,
    name: &str,
    items: usize,
    bytes: usize,
) -> anyhow::Result<()> {
    let (running, target, registers) = start(lab, &lab.system()).await?;
    let (group, pairs) = (registers.with_timeout(PATIENCE).group("bank"), items.div_ceil(2));
    let set = move |item, amount: i64| Step::set(sort_key(item), format!("{amount:<bytes$}"));
    each(&group, 2 * pairs, |item| set(item, 0)).await?;
    let transfer = Call::new(group.clone(), move |group: Group| async move {
        let (pair, amount) = (rand::random_range(0..pairs), rand::random_range(1..1_000_000));
        group.transact([set(pair, amount), set(pairs + pair, -amount)]).await?;
        Ok(Done::Wrote(1))
    });
    let title = format!("instants: writers of {items} {name}");
    time_writers(lab, &title, (&running, &target), transfer.clone(), 3.0).await?;

    let dir = tempfile::tempdir_in(&lab.rows.options.dir)?;
    let backup = dir.path().join("backup").display().to_string();
    let (shape, words) = (open_loop(lab), ["backup", &backup]);
    let backing_up = lab::command(running.nodes(), &words);
    let (writers, taken) = target.call_while(&shape, transfer, backing_up).await?;
    lab.report(&format!("backup of {items} {name}"), format!("{:.1} s", taken?.0))?;
    lab.judge(&format!("failed writes of {name}"), writers.errors as f64, AtMost(0.0))?;
    drop(running);
    let total = restored_total(lab, &backup, 2 * pairs).await?;
    lab.judge(&format!("error in the restored total of {name}"), total.abs() as f64, AtMost(0.0))
}

/// Restores the group into an empty cluster, and adds up its accounts.
async fn restored_total(lab: &Lab<'_>, backup: &str, accounts: usize) -> anyhow::Result<i64> {
    let (running, _target, registers) = start(lab, &lab.system()).await?;
    lab::command(running.nodes(), &["restore", backup]).await?;
    let mut restored = registers.with_timeout(PATIENCE).group("bank").query(Query::all());
    let (mut count, mut total) = (0, 0);
    while let Some(item) = restored.next().await? {
        count += 1;
        total += str::from_utf8(&item.value)?.trim().parse::<i64>()?;
    }
    ensure!(count == accounts, "{count} of {accounts} accounts were restored");
    Ok(total)
}

async fn behind_deleted_items(lab: &mut Lab<'_>, deleted: usize) -> anyhow::Result<()> {
    let system = lab.system().with(&[("COTERIE__COLLECTION__INTERVAL", "0s")]);
    let (running, _target, registers) = start(lab, &system).await?;
    let [clean, used] = ["clean", "used"].map(|it| registers.with_timeout(PATIENCE).group(it));
    each(&used, deleted, |item| Step::set(sort_key(item), "job")).await?;
    each(&used, deleted, |item| Step::delete(sort_key(item))).await?;
    usage::settle(&running.processes(), Duration::from_secs(1), PATIENCE).await;
    let cpu = || usage::cpu_time(&running.processes()).context("a node has exited");
    let mut times = Vec::new();
    for group in [clean, used] {
        group.set(sort_key(deleted), "job").await?;
        let first = async || group.query(Query::all().limit(1)).next().await?.context("no item");
        first().await?;
        let before = cpu()?;
        for _ in 0..READS {
            first().await?;
        }
        times.push(cpu()?.saturating_sub(before));
    }
    let title = format!("CPU time of the first item behind {deleted} deleted ones ÷ without them");
    lab.judge(&title, times[1].div_duration_f64(times[0]), AtMost(3.0))
}

/// Runs a step for each of so many items.
async fn each(group: &Group, items: usize, step: impl Fn(usize) -> Step) -> anyhow::Result<()> {
    let chunk = |first| group.transact((first..items).take(STEPS_MAX).map(&step));
    let chunks =
        (0..items).step_by(STEPS_MAX).map(|first| async move { anyhow::Ok(chunk(first).await?) });
    concurrently(2, chunks).map_ok(drop).try_collect().await
}

fn sort_key(item: usize) -> String {
    format!("{item:08}")
}
