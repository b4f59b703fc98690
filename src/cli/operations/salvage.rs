//! `salvage`: makes a backup from the data directories of stopped nodes.
//!
//! A first pass, the *survey*, verifies every record and finds the partitions that lack a majority of their copies. The
//! second pass writes the backup. A *quarantined engine* is old data that a node has kept on disk, but no longer uses.

use std::path::{Component, Path, PathBuf};
use std::time::Instant;

use anyhow::Context as _;
use clap::Args;
use coterie_base::Wall;
use coterie_node::backup::salvage::{DirectoryReport, Salvage};
use coterie_node::backup::{Incomplete, Manifest, Writer, ranges};
use serde::Serialize;

use super::backup_summary::Summary;
use crate::support::exit::{Coded, Exit};
use crate::support::term::{Output, ProgressMeter};
use crate::support::{exit, local_path, term};

/// Make a backup from the data directories that survive a lost majority
#[derive(Args, Debug)]
#[command(after_help = "\
The nodes must be stopped. The directories are only read, so they can be on read-only media. Give
every directory that you have, including damaged and old ones. Load the backup into a new cluster
with `coterie restore`. With an old copy, the result may be complete only as of its time.
Quarantined engines (forgotten-N) inside a directory are read too, and can be named instead of it.

Exit codes: 0 the backup was written, 4 a partition lacks a majority of its copies or a quarantined
engine was skipped, and --accept-loss was not given, 1 any other error.

Examples:
  coterie salvage /mnt/node-0 /mnt/node-3 --to rescue
  coterie salvage /var/lib/coterie --to rescue --accept-loss")]
pub struct SalvageArgs {
    /// Data directories (node.data) or quarantined engines of one cluster
    #[arg(required = true, value_name = "DIRECTORY")]
    directories: Vec<PathBuf>,
    /// New or empty directory for the backup
    #[arg(long, value_name = "DIR", value_parser = local_path::directory())]
    to: PathBuf,
    /// Write the backup even if writes and deletes may be missing from it
    #[arg(long)]
    accept_loss: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
}

#[derive(Serialize)]
struct Document<'a> {
    written: bool,
    #[serde(flatten)]
    outcome: Outcome<'a>,
    absent_members: Vec<String>,
    directories: Vec<DirectoryReport>,
}

/// A refusal has those fields of the summary that do not describe the backup itself.
#[derive(Serialize)]
#[serde(untagged)]
enum Outcome<'a> {
    Written(Box<Summary<'a>>),
    Refused {
        partitions: u16,
        complete: bool,
        minority_partitions: Vec<u16>,
        missing_partitions: Vec<u16>,
        warnings: Vec<String>,
    },
}

/// Runs the command.
///
/// # Errors
/// If a directory cannot be used, a loss was not accepted, or the backup cannot be written.
pub fn salvage(args: &SalvageArgs) -> anyhow::Result<Exit> {
    let started = Instant::now();
    let mut salvage = Salvage::open(&args.directories)?;
    check_destination(args)?;
    let manifest = run(args, &mut salvage)?;
    let printed = match args.output {
        Output::Json => term::json(&document(&salvage, manifest.as_ref())),
        Output::Text => print(&salvage, manifest.as_ref(), &args.to, started),
    };
    exit::told(printed)?;
    if manifest.is_some() {
        return Ok(Exit::Ok);
    }
    let Incomplete { minority, missing } = salvage.incomplete();
    let partitions = format!(
        "{} of {}",
        term::grouped((minority.len() + missing.len()) as u64),
        term::count(salvage.partitions().into(), "partition"),
    );
    let message = if salvage.has_skipped_quarantined() {
        format!(
            "no backup was written, because a quarantined engine was skipped or is of unknown origin, and {partitions} may \
             be incomplete: salvage that engine separately, and use --accept-loss to save the rest"
        )
    } else {
        format!(
            "no backup was written, because {partitions} lack a majority of their copies: add more \
             data directories, or use --accept-loss to save what is left"
        )
    };
    Err(Coded::error(Exit::Degraded, message))
}

/// Surveys the directories and writes the backup. Returns `None` if that would need `--accept-loss`.
fn run(args: &SalvageArgs, salvage: &mut Salvage) -> anyhow::Result<Option<Manifest>> {
    let may_write = |salvage: &Salvage| {
        let Incomplete { minority, missing } = salvage.incomplete();
        args.accept_loss || (minority.is_empty() && missing.is_empty())
    };
    // The survey can take long, so the destination is opened before it if it is likely to be refused, or if
    // `--accept-loss` makes the backup certain. Otherwise it waits, so that a refused salvage creates nothing.
    let is_occupied =
        args.to.is_file() || args.to.read_dir().is_ok_and(|mut it| it.next().is_some());
    let create = |salvage: &Salvage| Writer::create(&args.to, salvage.origin());
    let writer = (is_occupied || args.accept_loss).then(|| create(salvage)).transpose()?;

    let total = Some(salvage.partitions().into());
    let progress = ProgressMeter::start("checking", total, "partitions");
    salvage.survey(|done| progress.show(done.into(), "partitions"));
    progress.finish();
    if !may_write(salvage) {
        return Ok(None);
    }
    let mut writer = writer.map_or_else(|| create(salvage), Ok)?;
    let progress = ProgressMeter::start("salvage", total, "partitions");
    let now = Wall(term::now_ms());
    let written = salvage.write(&mut writer, now, |done| progress.show(done.into(), "partitions"));
    progress.finish();
    written?;
    // A disk that has failed since the survey can make more partitions incomplete.
    if !may_write(salvage) {
        return Ok(None);
    }
    salvage.warnings().into_iter().for_each(|warning| writer.warn(warning));
    writer.finish(salvage.incomplete()).map(Some)
}

/// Refuses to write into a directory that is being salvaged.
fn check_destination(args: &SalvageArgs) -> anyhow::Result<()> {
    let to = resolve(&args.to)?;
    for directory in &args.directories {
        anyhow::ensure!(
            !to.starts_with(resolve(directory)?),
            "the backup cannot be written inside the data directory {}: choose another --to, \
             preferably on another disk",
            directory.display()
        );
    }
    Ok(())
}

/// The absolute path without symbolic links. It need not exist.
fn resolve(path: &Path) -> anyhow::Result<PathBuf> {
    let absolute = std::path::absolute(path);
    let absolute = absolute.with_context(|| format!("cannot resolve {}", path.display()))?;
    let mut resolved = PathBuf::new();
    for component in absolute.components() {
        if component == Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(component);
            resolved = resolved.canonicalize().unwrap_or(resolved);
        }
    }
    Ok(resolved)
}

fn document<'a>(salvage: &Salvage, manifest: Option<&'a Manifest>) -> Document<'a> {
    let outcome = match manifest {
        Some(manifest) => Outcome::Written(Box::new(Summary::of(manifest))),
        None => {
            let Incomplete { minority, missing } = salvage.incomplete();
            Outcome::Refused {
                partitions: salvage.partitions(),
                complete: false,
                minority_partitions: minority,
                missing_partitions: missing,
                warnings: salvage.warnings(),
            }
        }
    };
    Document {
        written: manifest.is_some(),
        outcome,
        absent_members: salvage.absent_members(),
        directories: salvage.directories(),
    }
}

fn print(
    salvage: &Salvage,
    manifest: Option<&Manifest>,
    to: &Path,
    started: Instant,
) -> anyhow::Result<()> {
    for warning in salvage.warnings() {
        term::note(format_args!("warning: {warning}"));
    }
    let mut table = term::table(&["DIRECTORY", "NODE", "RECORDS", "HINTS", "COMPLETE PARTITIONS"]);
    for it in salvage.directories() {
        let numbers = [it.records, it.hints, it.complete_partitions].map(term::grouped);
        let names = [it.path, it.node.unwrap_or_else(|| "-".to_owned())];
        table.add_row(names.into_iter().chain(numbers));
    }
    term::line(table.trim_fmt())?;
    let absent = salvage.absent_members();
    if !absent.is_empty() {
        term::line(format_args!("members without a current directory: {}", absent.join(", ")))?;
    }
    let Incomplete { minority, missing } = salvage.incomplete();
    let complete = usize::from(salvage.partitions()) - minority.len() - missing.len();
    let partitions = |number: usize| term::count(number as u64, "partition");
    term::line(format_args!("complete: {} with a majority of copies", partitions(complete)))?;
    let incomplete = if salvage.has_skipped_quarantined() {
        "with fewer copies or a skipped one, so writes and deletes may be missing"
    } else {
        "with fewer copies, so writes and deletes may be missing"
    };
    for (label, numbers, meaning) in
        [("incomplete", minority, incomplete), ("missing", missing, "with no copy")]
    {
        if !numbers.is_empty() {
            let count = partitions(numbers.len());
            term::line(format_args!(
                "{label}: {count} {meaning}: {}",
                ranges(&numbers, term::is_watched().then_some("the output of -o json"))
            ))?;
        }
    }
    if let Some(manifest) = manifest {
        term::line(format_args!(
            "salvaged {} to {} in {}",
            manifest.totals.describe(),
            to.display(),
            term::span(started.elapsed()),
        ))?;
    }
    Ok(())
}
