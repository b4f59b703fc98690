//! What large values cost the requests that do not ask for them, and how often bulk reads load them.

use coterie_cli::harness::bench::request::{LARGE_ONE_IN, Workload};
use coterie_cli::harness::load::concurrently;
use coterie_client::Client;
use coterie_proto::Consistency;
use futures_util::TryStreamExt as _;

use super::lab::{self, Lab, MIB, PATIENCE, SMALLEST_BUDGET};
use crate::report::outcome::Bound::{AtLeast, AtMost};
use crate::report::summary::Figure;
use crate::stores::system::{Running, System};
use crate::stores::target::Target;
use crate::usage;

const LARGE_BYTES: usize = 1_000_000;
/// The large values that are written at a time.
const WRITERS: usize = 4;

pub async fn measure(lab: &mut Lab<'_>) -> anyhow::Result<()> {
    let system = lab.systems[0].with(&[SMALLEST_BUDGET]);
    let (mixed, among) = mixed(lab, &system).await?;
    bulk_reads(lab, &mixed).await?;
    let (plain, without) = lab.filled(&system.twin(), lab.rows.size.records).await?;
    plain.settle(PATIENCE).await;
    let (cases, shape) =
        ([("among large values", &among), ("without", &without)], lab.rows.shape());
    for workload in [Workload::Get, Workload::Set] {
        let run = async |at: usize| cases[at].1.drive(&shape, workload, Consistency::Quorum).await;
        let name = format!("small {}", workload.name());
        let outcomes = lab.rows.series(&name, Figure::Rate, &cases, run).await;
        lab.compared(outcomes, Some((cases[1].0, AtLeast(0.9))))?;
    }
    Ok(())
}

/// Nodes with a large value for each thousand of the target's keys. The small ones come last, so that compactions
/// mix the two.
async fn mixed(lab: &Lab<'_>, system: &System) -> anyhow::Result<(Running, Target)> {
    let (mut running, target) = lab.start(system, &lab.rows.shape()).await?;
    let client = Client::builder().connect(&running.addresses)?;
    let write = async |number: usize| {
        let mut value = vec![0; LARGE_BYTES];
        rand::fill(&mut value);
        client.set(format!("large-{number}"), value).await.map(drop)
    };
    let count = lab.rows.size.records.div_ceil(LARGE_ONE_IN);
    concurrently(WRITERS, (0..count).map(write)).try_collect::<()>().await?;
    lab::load(&target).await?;
    running.cluster().wait_without_hints(PATIENCE).await?;
    running.settle(PATIENCE).await;
    Ok((running, target))
}

async fn bulk_reads(lab: &mut Lab<'_>, running: &Running) -> anyhow::Result<()> {
    let stored = lab::total(running, "coterie_store_table_bytes").await? as f64;
    lab.report("tables of all nodes", format!("{:.0} MiB", stored / MIB))?;
    let read = || running.processes().into_iter().map(usage::read_bytes).sum::<u64>();
    let backup = running.dir().join("backup").display().to_string();
    for words in [&["backup", &*backup][..], &["scan"]] {
        let before = read();
        lab::command(running.nodes(), words).await?;
        let name = format!("bytes read by a {} ÷ bytes stored", words[0]);
        lab.judge(&name, read().saturating_sub(before) as f64 / stored, AtMost(1.5))?;
    }
    Ok(())
}
