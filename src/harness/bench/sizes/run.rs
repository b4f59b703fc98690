//! Runs the rows, one size after the other. A row or a system that fails is reported, and the
//! others go on.

use anyhow::Context as _;
use clap::ValueEnum as _;

use super::data_set::running_dir;
use super::options::{Options, Row};
use super::outcome::Outcome;
use super::results::Results;
use super::rows::Rows;
use super::space;
use super::system::{Kind, Running, SERVERS, System};
use crate::harness::bench::target::Target;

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
    let systems = System::all(options);
    for &size in &options.sizes {
        let rows = Rows { options, size };
        let reload = options.rows.contains(&Row::Import);
        shared_rows(rows, &SHARED, &systems, reload, &mut results).await?;
        if options.rows.contains(&Row::Redis) {
            let port =
                System { name: "coterie-redis", kind: Kind::RedisPort, ..systems[0].clone() };
            // Valkey's data set was loaded again above.
            if !reload || load(rows, &port, true, &mut results).await? {
                let valkey = systems.iter().filter(|it| it.kind == Kind::Valkey).cloned();
                let systems: Vec<_> = [port].into_iter().chain(valkey).collect();
                shared_rows(rows, &[Row::Redis], &systems, false, &mut results).await?;
            }
        }
        for row in selected(options, &[Row::Cold, Row::Ring, Row::Join, Row::Expiry, Row::Space]) {
            let servers = if row == Row::Ring { RING_NODES } else { SERVERS };
            let system = System { servers, ..systems[0].clone() };
            let starts_empty = matches!(row, Row::Expiry | Row::Space);
            if starts_empty || load(rows, &system, false, &mut results).await? {
                report(rows, row, Box::pin(own_row(rows, row, &system)).await, &mut results)?;
            }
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
    let selected = selected(rows.options, among);
    let is_alone = selected.iter().all(|row| ALONE.contains(row));
    // No other system runs during a load.
    let mut loaded = Vec::new();
    for system in systems {
        let is_used = !selected.is_empty() && (!is_alone || system.kind == Kind::Coterie);
        if !is_used && !reload {
            continue;
        }
        let is_loaded = load(rows, system, reload, results).await?;
        if is_loaded && is_used {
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
            results.add(Outcome::new("start", system.name, rows.size).failed(&error))?;
        }
    }
    for row in selected {
        if ALONE.contains(&row) {
            started.retain(|(running, _)| running.system.kind == Kind::Coterie);
        }
        let Some((first, target)) = started.first() else { break };
        let cases: Vec<_> = started.iter().map(|(it, target)| (it.system.name, target)).collect();
        let outcomes = match row {
            Row::Get => rows.get(&cases).await,
            Row::Scan => Ok(rows.scan(&cases).await),
            Row::Latency => Ok(rows.latency(&cases).await),
            Row::Set => Ok(rows.set(&cases).await),
            Row::Overload => rows.overload(target).await,
            Row::Batching => rows.batching(first).await,
            Row::Redis => rows.redis(&cases).await,
            _ => continue,
        };
        report(rows, row, outcomes, results)?;
    }
    Ok(())
}

/// A row that starts its own nodes.
async fn own_row(rows: Rows<'_>, row: Row, system: &System) -> anyhow::Result<Vec<Outcome>> {
    match row {
        Row::Cold => rows.cold(system).await,
        Row::Ring => rows.ring(system).await,
        Row::Join => rows.join(system).await,
        Row::Space => space::measure(rows, system).await,
        _ => rows.expiry(system).await,
    }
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
    let failed = |error| Outcome::new("import", system.name, rows.size).failed(&error);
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
    let failed = |error| {
        let name = row.to_possible_value().map(|it| it.get_name().to_owned()).unwrap_or_default();
        vec![Outcome::new(&name, "coterie", rows.size).failed(&error)]
    };
    outcomes.unwrap_or_else(failed).into_iter().try_for_each(|outcome| results.add(outcome))
}

fn selected(options: &Options, among: &[Row]) -> Vec<Row> {
    among.iter().copied().filter(|row| options.rows.contains(row)).collect()
}

/// The nodes' binary, after the settings that they inherit.
fn nodes(options: &Options) -> String {
    let variables = std::env::vars_os().map(|(k, v)| format!("{}={}", k.display(), v.display()));
    let settings = variables.filter(|variable| variable.starts_with("COTERIE__"));
    settings.chain([options.program.display().to_string()]).collect::<Vec<_>>().join(" ")
}
