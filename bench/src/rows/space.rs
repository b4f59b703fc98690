//! The space row: disk use during a load, steady overwrites, and the deletion of half of the data.

use std::time::{Duration, Instant};

use anyhow::ensure;
use coterie_cli::harness::bench::clients::Shape;
use coterie_cli::harness::bench::request::{Data, Workload};
use coterie_cli::harness::load::concurrently;
use coterie_cli::harness::load::draw::Distribution;
use coterie_cli::support::term;
use coterie_client::Client;
use coterie_proto::Consistency;
use futures_util::StreamExt as _;

use super::data_set::{self, Input};
use super::disk_watch::{DiskWatch, Sample};
use super::workloads::Rows;
use crate::report::outcome::{Outcome, Temporary};
use crate::report::summary::Figure;
use crate::stores::system::System;
use crate::stores::target::Target;

/// The bytes that are overwritten. Journals and level 0 take about 1 GiB of writes to fill up.
const OVERWRITTEN_BYTES: u64 = 3 << 30;
/// How many times the data set is overwritten, at least and at most. Garbage grows for the first two.
const OVERWRITES: (u64, u64) = (4, 10);
/// Batches of overwrites in flight.
const BATCH_CLIENTS: usize = 8;
/// The records and the bytes of such a batch, at most.
const BATCH: (usize, usize) = (128, 256 << 10);
/// Deletes in flight. The API has no batches of them.
const DELETE_CLIENTS: usize = 128;
/// The wait for disk space ends when none has returned for this long.
const QUIET: Duration = Duration::from_secs(30);
/// A smaller drop in disk use, in percent, is noise.
const DROP_PERCENT: u64 = 1;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the row on empty nodes, each of which stores every record.
///
/// # Errors
/// If the nodes do not start, one exits, or a phase stops making progress.
pub async fn measure(rows: Rows<'_>, system: &System) -> anyhow::Result<Vec<Outcome>> {
    let mut running =
        system.start(&rows.data_set(system).empty_dir()?, rows.options.patience).await?;
    let record_bytes = rows.shape().key_bytes + rows.size.value_bytes;
    let shape = Shape {
        clients: BATCH_CLIENTS,
        batch: (BATCH.1 / record_bytes).clamp(1, BATCH.0),
        distribution: Distribution::Uniform,
        warm_up: Duration::ZERO,
        ..rows.shape()
    };
    let (target, watch) = (running.target(&shape).await?, DiskWatch::start(running.places())?);
    let row = SpaceRow { rows, system: &system.name, target: &target, watch: &watch };
    let outcomes = Box::pin(row.run(&running.addresses, &shape)).await;
    // An exit explains any other failure.
    running.cluster().unexpected_exit().map_or(outcomes, |exit| Err(anyhow::Error::msg(exit)))
}

#[derive(Clone, Copy)]
struct SpaceRow<'a> {
    rows: Rows<'a>,
    system: &'a str,
    target: &'a Target,
    watch: &'a DiskWatch,
}

impl SpaceRow<'_> {
    async fn run(self, addresses: &[String], shape: &Shape) -> anyhow::Result<Vec<Outcome>> {
        term::note(format_args!("loading {} …", self.rows.size));
        let data = self.target.data();
        let imported =
            data_set::import(&self.rows.options.program, &[], addresses, data, Input::all(data))
                .await?;
        ensure!(imported.failed == 0, "the load failed: {}", imported.failures.join("; "));
        let [overwrites, level] = self.overwrite(shape).await?;
        let deletes = self.delete_half(addresses).await?;
        let samples = self.watch.samples();
        let temporary = Temporary::of(&samples);
        let peak = Outcome {
            headline: temporary.headline(),
            temporary: Some(temporary),
            disk_bytes: each_second(&samples),
            ..self.outcome("temporary space")
        };
        Ok(vec![peak, level, overwrites, deletes])
    }

    /// Returns the throughput, and the disk use of each quarter.
    async fn overwrite(self, shape: &Shape) -> anyhow::Result<[Outcome; 2]> {
        let Self { rows, system, target, watch } = self;
        let live = (target.data().key_count() * target.data().record_bytes()) as u64;
        let times = (OVERWRITTEN_BYTES / live.max(1)).clamp(OVERWRITES.0, OVERWRITES.1);
        term::note(format_args!("overwriting the data {times} times …"));
        let quarters = quarters(target.data(), times * live, rows.options.patience);
        let driven = target.drive_while(shape, Workload::Set, Consistency::Quorum, quarters);
        let (run, bounds) = driven.await?;
        let samples = watch.samples();
        let ratio = |span: &[Instant]| mean_allocated(&samples, span[0], span[1]) / live as f64;
        let disk_per_live: Vec<f64> = bounds?.windows(2).map(ratio).collect();
        let ratios: Vec<String> = disk_per_live.iter().map(|it| format!("{it:.2}")).collect();
        let (headline, case) = (ratios.join(", "), (system, target));
        let seconds = Some(run.span.as_secs_f64());
        Ok([
            Outcome {
                seconds,
                ..Outcome::of("steady overwrites", case, rows.size, Figure::Rate, &[run])
            },
            Outcome { headline, disk_per_live, ..self.outcome("disk ÷ live data, by quarter") },
        ])
    }

    /// Deletes every other key, which leaves live records in every table, and waits for the space.
    async fn delete_half(self, addresses: &[String]) -> anyhow::Result<Outcome> {
        term::note("deleting half of the data …");
        let (data, client) = (self.target.data(), Client::builder().connect(addresses)?);
        let deletes =
            (1..data.key_count()).step_by(2).map(|at| Box::pin(client.delete(data.key(at))));
        let (mut deletes, began) = (concurrently(DELETE_CLIENTS, deletes), Instant::now());
        let (mut deleted, mut errors, mut first_error, mut progressed) = (0, 0, None, began);
        while let Some(result) = deletes.next().await {
            if let Err(error) = result {
                let is_stuck = progressed.elapsed() > self.rows.options.patience;
                ensure!(!is_stuck, "no delete succeeded within --patience: {error}");
                errors += 1;
                first_error.get_or_insert_with(|| error.to_string());
            } else {
                (deleted, progressed) = (deleted + 1, Instant::now());
            }
        }
        let deleting = began.elapsed().as_secs_f64();
        let (bytes, seconds) = self.wait_for_space().await;
        let ratio = bytes as f64 / ((data.key_count() - deleted) * data.record_bytes()) as f64;
        Ok(Outcome {
            headline: format!(
                "{ratio:.2} ({}), {seconds:.0} s after {deleting:.0} s of deletes",
                mib(bytes)
            ),
            disk_per_live: vec![ratio],
            per_second: Some(deleted as f64 / deleting),
            seconds: Some(seconds),
            errors,
            first_error,
            ..self.outcome("disk ÷ live data, after deleting half")
        })
    }

    /// Returns the final disk use of the average node, and the seconds until its last drop.
    async fn wait_for_space(self) -> (u64, f64) {
        let current = || {
            let samples = self.watch.samples();
            allocated_at(&samples, Instant::now()) / samples.len() as u64
        };
        let began = Instant::now();
        let (mut level, mut dropped) = (current(), began);
        while dropped.elapsed() < QUIET && began.elapsed() < self.rows.options.patience {
            tokio::time::sleep(10 * POLL_INTERVAL).await;
            let bytes = current();
            if bytes * 100 < level * (100 - DROP_PERCENT) {
                (level, dropped) = (bytes, Instant::now());
            }
            // The fall after a compaction's peak is a drop too.
            level = level.max(bytes);
        }
        (current(), (dropped - began).as_secs_f64())
    }

    fn outcome(self, workload: &str) -> Outcome {
        Outcome::new(workload, self.system, self.rows.size)
    }
}

impl Temporary {
    fn of(nodes: &[Vec<Sample>]) -> Self {
        let mut found = Self::default();
        for samples in nodes {
            for sample in samples {
                let bytes = sample.table_files.saturating_sub(sample.tables);
                let other = sample.allocated.saturating_sub(sample.table_files);
                found.other_bytes_max = found.other_bytes_max.max(other);
                found.samples += 1;
                found.samples_over += u64::from(sample.reserved.is_some_and(|most| bytes > most));
                if bytes >= found.peak_bytes {
                    (found.peak_bytes, found.reserved_bytes) = (bytes, sample.reserved);
                }
            }
            let gaps = samples.windows(2).map(|pair| (pair[1].at - pair[0].at).as_secs_f64());
            found.gap_seconds_max = gaps.fold(found.gap_seconds_max, f64::max);
        }
        found
    }

    fn headline(&self) -> String {
        let reserved = self.reserved_bytes.map_or_else(|| "unknown".to_owned(), mib);
        let text = format!("peak {}, reserve {reserved}", mib(self.peak_bytes));
        let text = match self.samples_over {
            0 => text,
            over => format!("{text}, exceeded in {over} of {} samples", self.samples),
        };
        format!("{text}; journals and ballast {}", mib(self.other_bytes_max))
    }
}

/// Waits until `total` bytes are written. Returns the start, and the end of each quarter.
async fn quarters(data: &Data, total: u64, patience: Duration) -> anyhow::Result<Vec<Instant>> {
    let mut bounds = vec![Instant::now()];
    let (mut written, mut progressed) = (0, Instant::now());
    for quarter in 1..=4 {
        while written < total * quarter / 4 {
            ensure!(progressed.elapsed() < patience, "no overwrite succeeded within --patience");
            tokio::time::sleep(POLL_INTERVAL).await;
            if data.payload_bytes() > written {
                (written, progressed) = (data.payload_bytes(), Instant::now());
            }
        }
        bounds.push(Instant::now());
    }
    Ok(bounds)
}

/// The disk use of all nodes, by the latest sample of each at that time.
fn allocated_at(nodes: &[Vec<Sample>], at: Instant) -> u64 {
    let latest = |samples: &Vec<Sample>| {
        samples[samples.partition_point(|sample| sample.at <= at).saturating_sub(1)].allocated
    };
    nodes.iter().map(latest).sum()
}

/// The disk use of the average node, averaged over a span of time.
fn mean_allocated(nodes: &[Vec<Sample>], from: Instant, to: Instant) -> f64 {
    let times = (0..).map(|step| from + POLL_INTERVAL * step).take_while(|at| *at <= to);
    let bytes: Vec<u64> = times.map(|at| allocated_at(nodes, at)).collect();
    bytes.iter().sum::<u64>() as f64 / (bytes.len() * nodes.len()) as f64
}

fn each_second(nodes: &[Vec<Sample>]) -> Vec<u64> {
    let (first, now) = (nodes[0][0].at, Instant::now());
    let times = (0..).map(|second| first + Duration::from_secs(second));
    times.take_while(|at| *at <= now).map(|at| allocated_at(nodes, at)).collect()
}

fn mib(bytes: u64) -> String {
    format!("{} MiB", term::grouped(bytes.div_ceil(1 << 20)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One sample a second, from the allocated and the listed MiB. Journals take 10 MiB.
    fn node(start: Instant, reserved: Option<u64>, sizes: &[(u64, u64)]) -> Vec<Sample> {
        let sample = |(second, (allocated, tables)): (u64, &(u64, u64))| Sample {
            at: start + Duration::from_secs(second),
            allocated: allocated << 20,
            table_files: allocated.saturating_sub(10) << 20,
            tables: tables << 20,
            reserved: reserved.map(|mib| mib << 20),
        };
        (0..).zip(sizes).map(sample).collect()
    }

    #[test]
    fn temporary_space_above_the_reserve_fails_the_row() {
        let judged = |reserved| {
            let calm = node(Instant::now(), reserved, &[(10, 0), (500, 480)]);
            let busy = node(Instant::now(), reserved, &[(10, 0), (200, 100), (130, 120)]);
            let temporary = Temporary::of(&[calm, busy]);
            let outcome = Outcome { temporary: Some(temporary), ..Outcome::default() };
            (temporary.headline(), outcome.is_sound())
        };
        assert_eq!(
            judged(None),
            ("peak 90 MiB, reserve unknown; journals and ballast 10 MiB".to_owned(), true)
        );
        assert_eq!(
            judged(Some(90)),
            ("peak 90 MiB, reserve 90 MiB; journals and ballast 10 MiB".to_owned(), true)
        );
        let exceeded =
            "peak 90 MiB, reserve 89 MiB, exceeded in 1 of 5 samples; journals and ballast 10 MiB";
        assert_eq!(judged(Some(89)), (exceeded.to_owned(), false));
    }

    #[test]
    fn disk_use_is_averaged_over_nodes_and_time() {
        let start = Instant::now();
        let nodes = [[(9, 0), (10, 0), (30, 0)], [(9, 0), (20, 0), (40, 0)]];
        let nodes = nodes.map(|sizes| node(start, None, &sizes));
        let at = |ms| start + Duration::from_millis(ms);
        let mean = |from, to| mean_allocated(&nodes, at(from), at(to)) / f64::from(1 << 20);
        assert_eq!(format!("{} {}", mean(1000, 2999), mean(1500, 1500)), "25 15");
    }
}
