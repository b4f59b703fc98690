//! Runs the rows, one size after the other. A row or a system that fails is reported, and the
//! others go on.

use anyhow::Context as _;
use clap::ValueEnum as _;

use super::data_set::running_dir;
use super::operations::lab::Lab;
use super::operations::{self as ops, repair};
use super::options::{Options, Row};
use super::workloads::Rows;
use super::{lineup, space};
use crate::report::outcome::Outcome;
use crate::report::results::Results;
use crate::stores::system::{Kind, Running, SERVERS, System};
use crate::stores::target::Target;

/// The rows that share one running copy of each system.
const SHARED: [Row; 6] =
    [Row::Get, Row::Scan, Row::Latency, Row::Set, Row::Overload, Row::Batching];
/// The last of those measure only Coterie. The other systems are stopped first.
const ALONE: [Row; 2] = [Row::Overload, Row::Batching];
/// The nodes of the ring row. With fewer, any node is a replica of most keys.
const RING_NODES: u16 = 6;

/// Measures everything that the options select.
///
/// # Errors
/// If the directory cannot be used. A row that fails is an outcome, not an error.
pub async fn run(options: &Options) -> anyhow::Result<Results> {
    let results = Results::open(&options.dir, nodes(options));
    let mut results = results.with_context(|| format!("cannot use {}", options.dir.display()))?;
    let systems = lineup::systems(options)?;
    for size in options.sizes_of(Row::Get) {
        let rows = Rows { options, size };
        let reload = options.rows.contains(&Row::Import);
        shared_rows(rows, &SHARED, &systems, reload, &mut results).await?;
        if options.rows.contains(&Row::Redis) {
            let mut over_redis = Vec::new();
            for system in systems.iter().filter(|it| it.has_nodes()).map(System::over_redis) {
                if !reload || load(rows, &system, true, &mut results).await? {
                    over_redis.push(system);
                }
            }
            // Valkey's data set was loaded again above.
            over_redis.extend(systems.iter().filter(|it| it.kind == Kind::Valkey).cloned());
            shared_rows(rows, &[Row::Redis], &over_redis, false, &mut results).await?;
        }
    }
    for &row in Row::value_variants().iter().filter(|it| options.rows.contains(it)) {
        for size in options.sizes_of(row) {
            let (rows, title) = (Rows { options, size }, row.name());
            let lab = &mut Lab { rows, systems: &systems, title, results: &mut results };
            let outcomes = Box::pin(own_row(lab, row)).await;
            report(rows, row, outcomes, &mut results)?;
        }
    }
    // After a problem, the logs in the copies are still needed.
    if results.is_sound() {
        let _ = std::fs::remove_dir_all(running_dir(options));
    }
    Ok(results)
}

/// Runs the selected rows `among` these on one copy of each system.
async fn shared_rows(
    rows: Rows<'_>,
    among: &[Row],
    systems: &[System],
    reload: bool,
    results: &mut Results,
) -> anyhow::Result<()> {
    let selected: Vec<_> =
        among.iter().copied().filter(|it| rows.options.rows.contains(it)).collect();
    let is_alone = selected.iter().all(|row| ALONE.contains(row));
    // No other system runs during a load.
    let mut loaded = Vec::new();
    for system in systems {
        let is_used = !selected.is_empty() && (!is_alone || system.port == systems[0].port);
        let is_loaded = (is_used || reload) && load(rows, system, reload, results).await?;
        if is_used && is_loaded {
            loaded.push(system);
        }
    }
    let mut started: Vec<(Running, Target)> = Vec::new();
    for system in loaded {
        let start = async {
            let running = rows.data_set(system).start().await?;
            let target = running.target(&rows.shape()).await?;
            anyhow::Ok((running, target))
        };
        // A system whose caches could not all be filled is still measured.
        let ready = match start.await {
            Ok((running, target)) => {
                let warmed = running.warm(&target).await;
                started.push((running, target));
                warmed
            }
            Err(error) => Err(error),
        };
        if let Err(error) = ready {
            results.add(Outcome::new("start", &system.name, rows.size).failed(&error))?;
        }
    }
    for row in selected {
        started
            .retain(|(running, _)| !ALONE.contains(&row) || running.system.port == systems[0].port);
        let Some((first, target)) = started.first() else { break };
        let cases: Vec<_> = started.iter().map(|(it, target)| (&*it.system.name, target)).collect();
        let outcomes = match row {
            Row::Get => rows.get(&cases).await,
            Row::Scan => Ok(rows.scan(&cases).await),
            Row::Latency => Ok(rows.latency(&cases).await),
            Row::Set => Ok(rows.overwrite(&cases, &[("set", rows.shape().clients)]).await),
            Row::Overload => rows.overload(target).await,
            Row::Batching => rows.batching(first, target).await,
            Row::Redis => Ok(rows.redis(&cases).await),
            _ => continue,
        };
        report(rows, row, outcomes, results)?;
    }
    Ok(())
}

/// A row that starts its own nodes. Returns the outcomes that it has not added itself.
async fn own_row(lab: &mut Lab<'_>, row: Row) -> anyhow::Result<Vec<Outcome>> {
    let servers = if row == Row::Ring { RING_NODES } else { SERVERS };
    let (rows, system) = (lab.rows, &System { servers, ..lab.systems[0].clone() });
    let ran = match row {
        Row::Cold | Row::Ring if !load(rows, system, false, lab.results).await? => Ok(()),
        Row::Cold => return rows.cold(system).await,
        Row::Ring => return rows.ring(system).await,
        Row::Expiry => return rows.expiry(system).await,
        Row::Space => return space::measure(rows, system).await,
        Row::Rebuild => repair::rebuild(lab).await,
        Row::Hints => repair::hints(lab).await,
        Row::Resize => ops::resize::measure(lab).await,
        Row::Backup => ops::backup::measure(lab).await,
        Row::Pipelines => ops::pipelines::measure(lab).await,
        Row::Background => ops::background::measure(lab).await,
        Row::Groups => ops::groups::measure(lab).await,
        Row::Transactions => ops::transactions::measure(lab).await,
        Row::Snapshots => ops::snapshots::measure(lab).await,
        Row::Instants => ops::instants::measure(lab).await,
        Row::Memory => ops::memory::measure(lab).await,
        Row::Large => ops::large_values::measure(lab).await,
        Row::Nodes => ops::nodes::measure(lab).await,
        Row::Burst => ops::nodes::burst(lab).await,
        Row::Soak => ops::soak::measure(lab).await,
        // These have run on the shared systems.
        Row::Import
        | Row::Get
        | Row::Scan
        | Row::Latency
        | Row::Set
        | Row::Overload
        | Row::Batching
        | Row::Redis => Ok(()),
    };
    ran.map(|()| Vec::new())
}

/// Loads a data set if it is missing or `reload` is set. Returns whether it can be used.
async fn load(
    rows: Rows<'_>,
    system: &System,
    reload: bool,
    results: &mut Results,
) -> anyhow::Result<bool> {
    let data_set = rows.data_set(system);
    if data_set.exists() && !reload {
        return Ok(true);
    }
    let failed = |error| Outcome::new("import", &system.name, rows.size).failed(&error);
    let mut outcome = Box::pin(data_set.load()).await.unwrap_or_else(failed);
    if system.servers != SERVERS {
        outcome.workload = format!("import on {} nodes", system.servers);
    }
    let is_loaded = outcome.failure.is_none();
    results.add(outcome).map(|()| is_loaded)
}

fn report(
    rows: Rows<'_>,
    row: Row,
    outcomes: anyhow::Result<Vec<Outcome>>,
    results: &mut Results,
) -> anyhow::Result<()> {
    let failed = |error| vec![Outcome::new(&row.name(), "coterie", rows.size).failed(&error)];
    outcomes.unwrap_or_else(failed).into_iter().try_for_each(|outcome| results.add(outcome))
}

/// The nodes' binary, after the settings that they inherit.
fn nodes(options: &Options) -> String {
    let variables = std::env::vars_os().map(|(k, v)| format!("{}={}", k.display(), v.display()));
    let settings = variables.filter(|variable| variable.starts_with("COTERIE__"));
    settings.chain([options.program.display().to_string()]).collect::<Vec<_>>().join(" ")
}
