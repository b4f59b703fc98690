//! `coterie export`: its flags, summary and exit code.

use std::io::{self, BufWriter, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use coterie_client::{Error as CallError, FullScan, Options, ScanOptions};
use serde::Serialize;

use super::torn::Torn;
use crate::data::transfer::export::{Discarded, Replace, run, to_file};
use crate::data::transfer::format::Format;
use crate::data::transfer::partial::Report;
use crate::data::transfer::sink::{Form, Loss, Summary, including};
use crate::support::args::{Consistency, Target};
use crate::support::exit::{Coded, Exit};
use crate::support::term::Output;
use crate::support::{args, exit, local_path, term};

/// Export records to a file
#[derive(Args, Debug)]
#[command(after_help = "\
Records are ordered by partition, then by key. To sort by key, pipe the output through `LC_ALL=C
sort`; TSV in that order needs --escaped when you import it. The file appears only when the export
is complete, and replaces another only with --overwrite. A file named *.gz is compressed.

CSV and TSV start with a header row, which tells import how the cells are escaped.

NDJSON holds everything: expiry, concurrent values, and registers, which follow the ordinary keys.
An export to CSV or TSV fails if it meets one of those, unless --allow-loss names it.

An export includes the items of every group whose name starts with the prefix. Every format has an
item's encoded key, which import reads back. NDJSON also has its `group` and `sort`, and so do CSV
and TSV with --group-columns. An item of a register group is a register, with its `register_group`
and `sort`.

Exit codes: with --allow-partial, 0 the export is complete, 4 it was written but is partial, 1 it
failed. In any case, 8 it may hold half of a transaction; it was written, but replaces no file.

Examples:
  coterie export all.ndjson
  coterie export --format tsv | LC_ALL=C sort > all.tsv
  coterie export users.tsv --prefix users/
  coterie export all.csv.gz --overwrite
  coterie export carts.csv --prefix cart/ --group-columns
  coterie export inbox.ndjson --group inbox/7
  coterie export rescue.ndjson --allow-partial")]
#[expect(clippy::struct_excessive_bools, reason = "command-line switches")]
pub struct ExportArgs {
    /// Output file, or `-` for standard output
    #[arg(default_value = "-", value_parser = local_path::file())]
    file: PathBuf,
    /// Replace the file if it exists; a failed export leaves it as it is
    #[arg(long)]
    overwrite: bool,
    /// File format; by default, TSV for *.tsv, CSV for *.csv, and NDJSON otherwise
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// In CSV and TSV, add the columns group and sort
    #[arg(long)]
    group_columns: bool,
    /// Export only keys and groups with this prefix
    #[arg(long, default_value = "")]
    prefix: String,
    /// Export only the group or register group with this name
    #[arg(long, conflicts_with = "prefix", value_parser = NonEmptyStringValueParser::new())]
    group: Option<String>,
    /// Consistency level: how many replicas must respond
    #[arg(long, value_enum, default_value = "quorum")]
    consistency: Consistency,
    /// Export what is readable even if too few replicas respond, and report the affected partitions
    #[arg(long)]
    allow_partial: bool,
    /// Accept that CSV or TSV leaves this out
    #[arg(long, value_enum, value_name = "WHAT,...", value_delimiter = ',')]
    allow_loss: Vec<Loss>,
    /// Accept an export that may hold half of a transaction
    #[arg(long)]
    allow_torn: bool,
    /// Output format of the summary, which goes to standard error
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
    /// Timeout for each page
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = args::duration)]
    timeout: Duration,
    #[command(flatten)]
    target: Target,
}

#[derive(Serialize)]
struct Document {
    #[serde(flatten)]
    summary: Summary,
    #[serde(flatten)]
    report: Option<Report>,
}

/// Runs the command.
///
/// # Errors
/// If the cluster cannot be read, or the file cannot be written.
pub async fn export(args: ExportArgs) -> anyhow::Result<Exit> {
    let format = Format::choose(args.format, &args.file);
    let format = if args.group_columns { format.with_group_columns() } else { format };
    let started = Instant::now();
    let options = Options { timeout: args.timeout, attempts: 10, ..Options::default() };
    let client = args.target.client(options)?.throttled(args.timeout);
    let scanned = ScanOptions {
        prefix: Bytes::from(args.prefix.into_bytes()),
        consistency: Some(args.consistency.into()),
        all_siblings: format == Format::Ndjson,
        // `latest` keeps a conflict from hiding a key's value, and the sink decides whether siblings may be lost.
        // `skip_overruled` omits plain writes that a later one has won over: an import would make them a conflict.
        latest: true,
        skip_overruled: true,
        ..ScanOptions::default()
    };
    let mut scan = match &args.group {
        Some(group) => FullScan::of_group(&client, group.as_bytes(), scanned),
        None => FullScan::new(&client, scanned),
    };
    // CSV and TSV cannot hold registers. Their names are still read, so that the sink can report the loss.
    if format != Format::Ndjson {
        scan.omit_register_values();
    }
    let gaps = args.allow_partial.then(|| scan.allow_partial());
    let form = Form { format, allowed_losses: args.allow_loss };
    let summary = if args.file == Path::new("-") {
        let out = io::stdout();
        // Lines on a terminal would run through the bar.
        let bar = !out.is_terminal();
        let out = term::Escaping::new(out.lock());
        run(scan, form, &mut BufWriter::with_capacity(1 << 16, out), bar).await
    } else {
        let path = &args.file;
        let replace = match (args.overwrite, args.allow_torn) {
            (false, _) => Replace::Never,
            (true, false) => Replace::IfWhole,
            (true, true) => Replace::EvenIfTorn,
        };
        match to_file(scan, form, path, replace).await {
            // Only the reader of standard output may stop early without failing the command.
            Err(error) if exit::is_broken_pipe(&error) && path != Path::new("/dev/stdout") => {
                anyhow::bail!("the reader of {} closed it before the export ended", path.display())
            }
            written => written,
        }
    };
    let summary = summary.map_err(|error| failure(error, args.allow_partial))?;
    let report = gaps.as_ref().map(Report::of);
    let is_complete = report.as_ref().is_none_or(|report| report.complete);
    let torn = Torn { reasons: &summary.torn, is_allowed: args.allow_torn };
    let exit = if is_complete { torn.exit() } else { Exit::Degraded };
    if args.output == Output::Json {
        term::note(serde_json::to_string(&Document { summary, report })?);
        return Ok(exit);
    }
    term::note(format_args!(
        "exported {} ({} bytes) in {}{}",
        term::count(summary.records, "record"),
        term::grouped(summary.bytes),
        term::span(started.elapsed()),
        including(summary.registers),
    ));
    if summary.items > 0 && matches!(format, Format::Csv | Format::Tsv) {
        term::note(format_args!(
            "note: {} with an encoded key; --group-columns adds the group and the sort key",
            term::count(summary.items, "item")
        ));
    }
    summary.notes().for_each(|note| term::note(format_args!("note: {note}")));
    torn.report();
    report.iter().for_each(Report::warn);
    Ok(exit)
}

/// Explains a failed export. With `--allow-partial`, exit code 4 means that the export was written,
/// so a failure must not have it.
fn failure(error: anyhow::Error, allow_partial: bool) -> anyhow::Error {
    if error.is::<Discarded>() {
        return Coded::error(Exit::NotWhole, error.to_string());
    }
    let mut calls = error.chain().filter_map(|cause| cause.downcast_ref::<CallError>());
    let lacks_replicas = calls.any(|call| call.reason() == "QUORUM_NOT_REACHED");
    let message = match (allow_partial, lacks_replicas) {
        (false, true) => "too few replicas are up; --allow-partial exports what is still readable",
        (true, _) if exit::of_error(&error) == Exit::Degraded => {
            "no node could serve the export; give the address of a survivor, or use `coterie salvage`"
        }
        _ => return error,
    };
    let exit = if allow_partial { Exit::Error } else { Exit::Degraded };
    Coded { exit, message: message.to_owned(), source: Some(error.into()) }.into()
}
