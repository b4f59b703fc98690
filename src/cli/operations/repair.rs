//! `repair`: reads every key from all its replicas, and waits for registers to catch up.
//!
//! The reads trigger read repair. They do not report what they have repaired, so the command takes that number from the
//! nodes' counters before and after. The nodes repair registers by themselves.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use bytes::Bytes;
use clap::Args;
use coterie_base::{SmallMap, item};
use coterie_client::{Client, Error, Options, ScanOptions};
use coterie_proto::{CollectRequest, Counters, NodeView};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use serde::Serialize;

use crate::data::transfer::syntax::ndjson::Line;
use crate::support::args::Show;
use crate::support::exit::Exit;
use crate::support::term::{Output, ProgressMeter};
use crate::support::{args, exit, nodes, term};

/// The keys in flight are read in this many batches.
const BATCHES_MAX: usize = 4;
/// Of the keys that could not be checked, so many are named.
const NAMED_MAX: usize = 10;
/// So many keys that could not be checked are read once more. The first read may have found a corrupt copy,
/// which its replica has rebuilt since.
const REREAD_MAX: usize = 1_000;
/// Read repairs are sent after the read's response. They count as finished when the counters rest for this long.
const REST: Duration = Duration::from_millis(500);
/// The counters are waited for this long at most.
const REST_WITHIN: Duration = Duration::from_secs(10);
/// The wait for registers ends after this long without progress.
const STALLED_AFTER: Duration = Duration::from_secs(30);

/// Repair replicas by reading every key at consistency ALL
#[derive(Args, Debug)]
#[command(after_help = "\
The command scans all keys and reads each at consistency ALL, which triggers read repair on stale
replicas, and makes a replica with a corrupt copy fetch it again. A key with an unavailable replica
cannot be checked, and is counted. Deleted keys are not scanned. The `repaired` count includes every
read repair and corrupt record in the cluster during the run, even those that other clients found.

The nodes repair registers by themselves. The command waits until all registers are in sync,
whatever the prefix. It gives up if a node is down, or after 30 s without progress.

Exit codes: 0 every key was read from all its replicas, 4 some keys could not be checked, some
registers are not in sync, or a node is still rebuilding records.

Examples:
  coterie repair
  coterie repair --prefix users/ --in-flight 16")]
pub struct RepairArgs {
    /// Repair only keys with this prefix
    #[arg(long, default_value = "")]
    prefix: String,
    /// Number of concurrent reads
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u16).range(1..=4096))]
    in_flight: u16,
    /// Timeout for each batch of reads; a key that times out is counted as not checked
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = args::duration)]
    timeout: Duration,
    #[command(flatten)]
    show: Show,
}

/// What was done.
#[derive(Debug, Default, Serialize)]
struct Summary {
    /// Keys that the walk has shown.
    keys: u64,
    /// Of them, those that all replicas have answered for.
    checked: u64,
    not_checked: u64,
    /// Some of the keys that were not checked, each with why.
    examples: Vec<Example>,
    /// Keys whose first read has failed.
    #[serde(skip)]
    to_reread: Vec<Bytes>,
    /// Records that were corrupt, or were sent to replicas that lacked something; none if a node's
    /// counter is not known.
    mended: Option<u64>,
    /// Members whose counters are not known.
    unknown: Vec<String>,
    /// Partitions whose registers are not known to be in sync. `None` without a placement.
    lagging_register_partitions: Option<u32>,
    /// Members that have yet to fetch corrupt or lost records, whatever the prefix.
    rebuilding: Vec<String>,
    seconds: f64,
}

/// A key that could not be checked.
#[derive(Debug, Serialize)]
struct Example {
    #[serde(flatten)]
    key: Line,
    because: String,
    /// For people: a key may hold anything, and nothing of it is to steer a terminal.
    #[serde(skip)]
    shown: String,
}

/// Runs the command.
///
/// # Errors
/// If the walk fails, no node answers, or standard output is closed.
pub async fn repair(args: RepairArgs) -> anyhow::Result<Exit> {
    let started = Instant::now();
    let asking = nodes::client(&args.show.target)?;
    let before = counters(&asking).await?;
    let options = Options { timeout: args.timeout, ..Options::default() };
    let client = args.show.target.client(options)?.throttled(args.timeout);
    let mut summary = Summary::default();
    walk(&client, &args, &mut summary).await?;
    let after = rested(&asking).await?;
    // Failed keys are read again only after the repairs have settled, so that a replica has had time to fetch a copy
    // that the first read found corrupt.
    let failed = std::mem::take(&mut summary.to_reread);
    for keys in failed.chunks(args.in_flight.into()) {
        read(client.clone(), keys.to_vec())
            .await
            .into_iter()
            .for_each(|(key, error)| summary.count(&key, error));
    }
    summary.count_mended(&before, &after);
    // Registers cannot come into sync on a member that is down, so the command does not wait then.
    let patience = if after.values().all(Option::is_some) { STALLED_AFTER } else { Duration::ZERO };
    let lagging = await_registers(&asking, patience).await?;
    summary.lagging_register_partitions = lagging;
    summary.rebuilding = rebuilding(&asking).await?;
    summary.seconds = started.elapsed().as_secs_f64();
    exit::told(match args.show.output {
        Output::Json => term::json(&summary),
        Output::Text => print(&summary),
    })?;
    Ok(if summary.not_checked == 0 && lagging.unwrap_or(0) == 0 && summary.rebuilding.is_empty() {
        Exit::Ok
    } else {
        Exit::Degraded
    })
}

/// Reads every key, so many at a time.
async fn walk(client: &Client, args: &RepairArgs, summary: &mut Summary) -> anyhow::Result<()> {
    let prefix = Bytes::from(args.prefix.clone().into_bytes());
    let mut scan = client.scan(ScanOptions {
        prefix,
        keys_only: true,
        latest: true,
        unsorted: true,
        ..ScanOptions::default()
    });
    let batches_max = usize::from(args.in_flight).min(BATCHES_MAX);
    let (mut reading, mut batch) = (FuturesUnordered::new(), Vec::new());
    let mut progress = None;
    while let Some(page) = scan.next().await.context("cannot scan the keys")? {
        for entry in page.entries {
            summary.keys += 1;
            batch.push(entry.key);
            if batch.len() >= usize::from(args.in_flight) / batches_max {
                reading.push(tokio::spawn(read(client.clone(), std::mem::take(&mut batch))));
            }
            if reading.len() >= batches_max
                && let Some(read) = reading.next().await
            {
                summary.note(read?);
            }
        }
        let total = page.partitions_total.into();
        let progress =
            progress.get_or_insert_with(|| ProgressMeter::start("repair", Some(total), ""));
        let keys = term::count(summary.keys, "key");
        let not_checked = summary.not_checked + summary.to_reread.len() as u64;
        let message = format!("partitions, {keys}, {not_checked} not checked");
        progress.show(page.partitions_done.into(), &message);
    }
    reading.push(tokio::spawn(read(client.clone(), batch)));
    while let Some(read) = reading.next().await {
        summary.note(read?);
    }
    if let Some(progress) = progress {
        progress.finish();
    }
    Ok(())
}

/// Reads keys from all replicas. Returns each with its error, if it has one.
async fn read(client: Client, keys: Vec<Bytes>) -> Vec<(Bytes, Option<Error>)> {
    let errors = client.check_many(keys.clone()).await;
    keys.into_iter().zip(errors).collect()
}

/// Returns the number of lagging partitions once it is zero, or has not fallen for `patience`.
async fn await_registers(client: &Client, patience: Duration) -> anyhow::Result<Option<u32>> {
    let (mut fewest, mut since) = (u32::MAX, Instant::now());
    while let Some(counts) = nodes::health(client).await?.partitions {
        let left = counts.lagging_registers;
        if left < fewest {
            (fewest, since) = (left, Instant::now());
        }
        if left == 0 || since.elapsed() >= patience {
            return Ok(Some(left));
        }
        tokio::time::sleep(REST).await;
    }
    Ok(None)
}

/// The members with a copy that may be incomplete.
async fn rebuilding(client: &Client) -> anyhow::Result<Vec<String>> {
    let view = nodes::collect(client, CollectRequest::default()).await?;
    let is_rebuilding = |node: &&NodeView| {
        let replica = node.report.as_ref().and_then(|it| it.replica.as_ref());
        node.member().home && replica.is_some_and(|it| !it.rebuilding.is_empty())
    };
    Ok(view.nodes.iter().filter(is_rebuilding).map(|node| node.member().name.clone()).collect())
}

/// Each member's counters; none for one that does not answer.
type Told = SmallMap<String, Option<Counters>>;

async fn counters(client: &Client) -> anyhow::Result<Told> {
    let view = nodes::collect(client, CollectRequest::default()).await?;
    let counters =
        |node: &NodeView| (node.member().name.clone(), node.status().and_then(|it| it.counters));
    Ok(view.nodes.iter().filter(|node| node.member().home).map(counters).collect())
}

/// The read repairs that a node has sent, and the corrupt records that it has found on its own disk.
fn repairs(counters: Counters) -> u64 {
    counters.repairs_sent + counters.records_lost
}

/// The counters, once they show no further repairs.
async fn rested(client: &Client) -> anyhow::Result<Told> {
    let started = Instant::now();
    let mut last = counters(client).await?;
    loop {
        tokio::time::sleep(REST).await;
        let now = counters(client).await?;
        let sent =
            |told: &Told| -> Vec<u64> { told.values().map(|one| one.map_or(0, repairs)).collect() };
        if sent(&now) == sent(&last) || started.elapsed() > REST_WITHIN {
            return Ok(now);
        }
        last = now;
    }
}

impl Summary {
    fn note(&mut self, reads: Vec<(Bytes, Option<Error>)>) {
        for (key, error) in reads {
            if error.is_some() && self.to_reread.len() < REREAD_MAX {
                self.to_reread.push(key);
            } else {
                self.count(&key, error);
            }
        }
    }

    fn count(&mut self, key: &Bytes, error: Option<Error>) {
        let Some(error) = error else {
            self.checked += 1;
            return;
        };
        self.not_checked += 1;
        if self.examples.len() < NAMED_MAX {
            let (shown, because) = (item::label(key), error.message().to_owned());
            let key = Line::of_key_or_item(key, None);
            self.examples.push(Example { key, because, shown });
        }
    }

    /// A node that was started meanwhile counts from zero again: what it sent before is unknown.
    fn count_mended(&mut self, before: &Told, after: &Told) {
        let mut mended = Some(0);
        for (name, now) in after {
            let then = before.get(name).copied().flatten();
            let sent =
                then.zip(*now).and_then(|(then, now)| repairs(now).checked_sub(repairs(then)));
            if sent.is_none() {
                self.unknown.push(name.clone());
            }
            mended = mended.zip(sent).map(|(sum, sent)| sum + sent);
        }
        self.mended = mended;
    }
}

fn print(summary: &Summary) -> anyhow::Result<()> {
    let keys = term::count(summary.keys, "key");
    let took = term::span(Duration::from_secs_f64(summary.seconds));
    let not_checked = term::grouped(summary.not_checked);
    term::line(if summary.not_checked == 0 {
        format!("checked {keys} on all replicas in {took}")
    } else {
        format!("{not_checked} of {keys} could not be checked (took {took})")
    })?;
    match summary.mended {
        Some(mended) => term::line(format_args!("repaired: {}", term::count(mended, "record")))?,
        None => term::line(format_args!(
            "repaired: unknown, because {} did not respond or restarted during the run",
            summary.unknown.join(", ")
        ))?,
    }
    for Example { shown, because, .. } in &summary.examples {
        term::line(format_args!("  {shown}: {because}"))?;
    }
    if summary.not_checked > summary.examples.len() as u64 {
        term::line(format_args!(
            "  and {} more",
            term::grouped(summary.not_checked - summary.examples.len() as u64)
        ))?;
    }
    if !summary.rebuilding.is_empty() {
        let nodes = summary.rebuilding.join(", ");
        term::line(format_args!("still rebuilding records: {nodes}; see `coterie status`"))?;
    }
    term::line(match summary.lagging_register_partitions {
        Some(0) => "registers: in sync".to_owned(),
        Some(left) => {
            let partitions = term::count(left.into(), "partition");
            format!("registers: not known to be in sync in {partitions}; see `coterie status`")
        }
        None => "registers: not checked, because the node does not know the placement".to_owned(),
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(counts: &[(&str, Option<u64>)]) -> Told {
        let counters = |sent| Counters { repairs_sent: sent, ..Counters::default() };
        counts.iter().map(|(name, sent)| ((*name).to_owned(), sent.map(counters))).collect()
    }

    fn mended(before: &Told, after: &Told) -> (Option<u64>, Vec<String>) {
        let mut summary = Summary::default();
        summary.count_mended(before, after);
        (summary.mended, summary.unknown)
    }

    #[test]
    fn what_was_mended_is_the_sum_of_what_every_node_has_sent_meanwhile() {
        let before = told(&[("a", Some(5)), ("b", Some(0))]);
        let after = told(&[("a", Some(7)), ("b", Some(1))]);
        assert_eq!(mended(&before, &after), (Some(3), vec![]));
    }

    #[test]
    fn a_silent_or_restarted_node_makes_the_sum_unknown() {
        let before = told(&[("a", Some(5)), ("b", Some(2))]);
        for lost in [None, Some(1)] {
            let after = told(&[("a", Some(7)), ("b", lost)]);
            assert_eq!(mended(&before, &after), (None, vec!["b".to_owned()]));
        }
    }
}
