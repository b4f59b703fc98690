//! Checks that clients of sound nodes are served about as well as if the sick node were dead.
//!
//! ```text
//!   start ─▶ write the keys ─▶ load ─▶ fault ─▶ 10 s ─▶ measure ─▶ heal ─▶ read back
//! ```
//!
//! Each way gets a new cluster, so that no row inherits proposers, caches, hints or repairs.

mod comparison;
mod load;
mod table;
mod trial;
mod way;

use std::io::Write as _;
use std::path::PathBuf;

use anyhow::Context as _;
use clap::ValueEnum as _;

use self::table::Row;
use self::way::SICK;
pub use self::way::Way;
use crate::history::say;
use crate::run::{until_signal, with_troubles};
use crate::target::{Local, Plan, Target as _};
use crate::verdict::Verdict;

#[derive(Debug)]
pub struct Job {
    /// The `coterie` binary.
    pub program: PathBuf,
    /// Holds a directory for each cluster.
    pub dir: PathBuf,
    /// How long each way is measured.
    pub seconds: u32,
}

/// Runs `ways`, or the default ways if there are none, between two dead rows. Then it repeats the ways
/// that missed the goal, and prints the tables.
///
/// # Errors
/// If the baseline's cluster cannot be set up.
pub async fn run(job: &Job, ways: &[Way]) -> anyhow::Result<Verdict> {
    let mut defaults = Way::value_variants().to_vec();
    defaults.retain(|way| !matches!(way, Way::Dead | Way::ClockBehind));
    let chosen = if ways.is_empty() { &defaults[..] } else { ways };
    let mut ways = [&[Way::Dead][..], chosen, &[Way::Dead]].concat();
    let (mut rows, first_pass) = (Vec::new(), ways.len());
    for number in 0.. {
        if number == first_pass {
            ways.extend(table::compare(&rows).repeats());
        }
        let Some(&way) = ways.get(number) else { break };
        let plan = plan(job, number, way);
        let mut target = Local::in_namespaces(&plan)?;
        std::fs::create_dir(&plan.dir).context("cannot create a directory for the cluster")?;
        let trial = Box::pin(trial::run(way, &plan, &mut target, job.seconds));
        let ended = until_signal(async { Ok(trial.await) }).await;
        match with_troubles(ended, &target.clean_up().await) {
            Ok(Ok(row)) => rows.push(row),
            Ok(Err(error)) if rows.is_empty() => return Err(error),
            Ok(Err(error)) => say(0, &format!("{way}: NOT MEASURED: {error:#}")),
            Err(error) => {
                say(0, &format!("{way}: {error:#}"));
                break;
            }
        }
    }
    Ok(print(&rows, ways.len()))
}

fn print(rows: &[Row], planned: usize) -> Verdict {
    let (verdict, text) = table::report(rows, planned);
    let (word, measured) = (verdict.word(), rows.len());
    let _ =
        writeln!(std::io::stdout(), "\n{text}VERDICT: {word} ({measured} of {planned} rows ran)");
    verdict
}

fn plan(job: &Job, number: usize, way: Way) -> Plan {
    Plan {
        program: job.program.clone(),
        old_program: None,
        dir: job.dir.join(format!("{number}-{way}")),
        nodes: SICK + 1,
        spares: 0,
        replicas: SICK + 1,
        zones: None,
        min_zones: None,
        threads: vec![0],
        background_seconds: None,
        heal_after_seconds: None,
        own_disks: way == Way::FullDisk,
        volume_mib: None,
        power_cuts: false,
        durability: None,
        own_clocks: matches!(way, Way::ClockAhead | Way::ClockBehind),
        own_network: false,
        sick_node: Some(SICK),
        default_settings: true,
        redis: true,
        image: String::new(),
        pods: Default::default(),
    }
}
