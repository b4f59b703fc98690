//! `export`: a walk over all keys becomes lines of a file.

use std::io::{self, BufWriter, IsTerminal as _, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Serialize;

use super::format::{self, Format};
use super::partial::{self, Report};
use super::sink::{Sink, Summary, including};
use crate::cli::args::{self, Consistency, Target};
use crate::cli::exit::{self, Exit};
use crate::cli::local_path;
use crate::client::{Error as CallError, FullPage, FullScan, Options, Overload as _, ScanOptions};
use crate::store::Visibility;
use crate::term::{self, Output, Progress};

/// Walks that fail this often in a row, without a page between, are given up.
const FAILURES_MAX: u32 = 5;
/// The pause after a failure.
const PAUSE: Duration = Duration::from_millis(500);
/// Higher levels take several times as long and save little.
const GZIP_LEVEL: u32 = 3;

/// Export records to a file
#[derive(Args, Debug)]
#[command(after_help = "\
Records are ordered by partition, then by key. To sort by key, pipe the output through `LC_ALL=C
sort`. The file appears only when the export is complete. A file named *.gz is compressed.

Only NDJSON keeps expiry and registers, which follow the ordinary keys. Every format holds only the
latest of a key's concurrent values. A warning counts what was left out. To keep everything, use
`coterie backup`.

Exit codes: with --allow-partial, 0 the export is complete, 4 it was written but is partial, 1 it
failed.

Examples:
  coterie export all.ndjson
  coterie export --format tsv | LC_ALL=C sort > all.tsv
  coterie export users.tsv --prefix users/
  coterie export all.csv.gz
  coterie export rescue.ndjson --allow-partial")]
pub struct ExportArgs {
    /// Output file, or `-` for standard output
    #[arg(default_value = "-", value_parser = local_path::file())]
    file: PathBuf,
    /// File format; by default, TSV for *.tsv, CSV for *.csv, and NDJSON otherwise
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// Export only keys with this prefix
    #[arg(long, default_value = "")]
    prefix: String,
    /// Consistency level: how many replicas must respond
    #[arg(long, value_enum, default_value = "quorum")]
    consistency: Consistency,
    /// Export what is readable even if too few replicas respond, and report the affected partitions
    #[arg(long)]
    allow_partial: bool,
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
    let started = Instant::now();
    let options = Options { timeout: args.timeout, attempts: 10, ..Options::default() };
    let client = args.target.client(options)?.throttled(args.timeout);
    let scanned = ScanOptions {
        prefix: Bytes::from(args.prefix.into_bytes()),
        consistency: Some(args.consistency.into()),
        ..ScanOptions::default()
    };
    let mut scan = FullScan::new(&client, scanned);
    if format != Format::Ndjson {
        scan.omit_register_values();
    }
    let gaps = args.allow_partial.then(|| scan.allow_partial());
    let summary = if args.file == Path::new("-") {
        let out = io::stdout();
        // Lines on a terminal would run through the bar.
        let bar = !out.is_terminal();
        let out = term::Escaping::new(out.lock());
        run(scan, format, &mut BufWriter::with_capacity(1 << 16, out), bar).await
    } else {
        to_file(scan, format, &args.file, Visibility::owner_if(client.dialer().uses_tls())).await
    };
    let summary = summary.map_err(|error| partial::failure(error, args.allow_partial))?;
    let report = gaps.as_ref().map(Report::of);
    let exit = report.as_ref().map_or(Exit::Ok, Report::exit);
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
    for warning in summary.warnings() {
        term::note(format_args!("warning: {warning}"));
    }
    report.iter().for_each(Report::warn);
    Ok(exit)
}

/// Writes to a file. One that is new, or a plain file that is there, gets its name or its new
/// content only when everything is written; anything else (a device, a pipe, a link) is never
/// replaced, only written to.
async fn to_file(
    scan: FullScan,
    format: Format,
    path: &Path,
    visibility: Visibility,
) -> anyhow::Result<Summary> {
    if std::fs::symlink_metadata(path).is_ok_and(|there| !there.is_file()) {
        let file = std::fs::OpenOptions::new().write(true).truncate(true).open(path);
        let file = file.with_context(|| format!("cannot write {}", path.display()))?;
        if visibility == Visibility::Owner && file.metadata()?.is_file() {
            file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o600))
                .with_context(|| format!("cannot make {} private", path.display()))?;
        }
        let garbled = file.is_terminal() && format::is_gzip_name(path);
        ensure!(!garbled, "cannot write compressed data to a terminal");
        return match write(scan, format, term::Escaping::new(file), path).await {
            // Only the reader of standard output may stop early without failing the command.
            Err(error) if exit::is_broken_pipe(&error) && path != Path::new("/dev/stdout") => {
                anyhow::bail!("the reader of {} closed it before the export ended", path.display())
            }
            written => written,
        };
    }
    // Another export to the same file may be under way.
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".partial-{}", std::process::id()));
    let partial = PathBuf::from(name);
    let written = to_new_file(scan, format, &partial, path, visibility).await;
    if written.is_err() {
        // It would be of no use, and it may be what has filled the disk.
        let _ = std::fs::remove_file(&partial);
    } else {
        std::fs::rename(&partial, path).with_context(|| {
            format!("cannot rename {} to {}", partial.display(), path.display())
        })?;
    }
    written
}

/// Writes a file that will have the name `path`.
async fn to_new_file(
    scan: FullScan,
    format: Format,
    partial: &Path,
    path: &Path,
    visibility: Visibility,
) -> anyhow::Result<Summary> {
    let context = || format!("cannot write {}", path.display());
    let file = visibility.create_file(partial).with_context(context)?;
    let summary = write(scan, format, &file, path).await?;
    file.sync_all().with_context(context)?;
    Ok(summary)
}

/// Writes the content of the file `path`, compressed if its name says so.
async fn write(
    scan: FullScan,
    format: Format,
    out: impl Write,
    path: &Path,
) -> anyhow::Result<Summary> {
    if !format::is_gzip_name(path) {
        return run(scan, format, &mut BufWriter::with_capacity(1 << 18, out), true).await;
    }
    let mut gzip = GzEncoder::new(out, Compression::new(GZIP_LEVEL));
    let summary =
        run(scan, format, &mut BufWriter::with_capacity(1 << 18, &mut gzip), true).await?;
    gzip.finish().context("cannot write the records")?;
    Ok(summary)
}

/// Writes every record that the walk shows.
///
/// # Errors
/// If the walk fails for good, or writing fails.
pub async fn run(
    mut scan: FullScan,
    format: Format,
    out: &mut impl Write,
    bar: bool,
) -> anyhow::Result<Summary> {
    let mut sink = Sink::new(out, format);
    let mut progress = None;
    let (mut begun, mut failures) = (false, 0);
    loop {
        let page = match scan.next().await {
            Ok(Some(page)) => page,
            Ok(None) => break,
            // A cluster that has never answered is not there: only what was begun is worth patience.
            Err(error) if begun && failures + 1 < FAILURES_MAX && is_transient(&error) => {
                failures += 1;
                tokio::time::sleep(PAUSE * failures).await;
                continue;
            }
            Err(error) => {
                return Err(error).context("the scan failed, so the export is incomplete");
            }
        };
        (begun, failures) = (true, 0);
        let (written, done, total) = match page {
            FullPage::Keys(page) => {
                let written = page.entries.into_iter().try_for_each(|it| sink.push(it));
                (written, page.partitions_done, page.partitions_total)
            }
            FullPage::Registers(page) => {
                let written = page.entries.into_iter().try_for_each(|it| sink.push_register(it));
                (written, page.partitions_done, page.partitions_total)
            }
        };
        written.context("cannot write the records")?;
        if bar {
            let progress =
                progress.get_or_insert_with(|| Progress::start("export", Some(total.into()), ""));
            let records = term::count(sink.records(), "record");
            progress.show(done.into(), &format!("partitions, {records}"));
        }
    }
    let summary = sink.finish().context("cannot write the records")?;
    if let Some(progress) = progress {
        progress.finish();
    }
    if scan.lacks_registers() {
        term::note("warning: no registers were exported, because the nodes do not serve them");
    }
    Ok(summary)
}

/// The client's throttle has already waited out an overload.
fn is_transient(error: &CallError) -> bool {
    error.retry_is_safe() && !error.is_overload()
}

#[cfg(test)]
mod tests {
    use super::super::options::InputOptions;
    use super::super::reader::Reader;
    use super::super::record::Record;
    use super::*;
    use crate::client::Client;
    use crate::harness::fake::FakeCluster;

    #[tokio::test]
    async fn the_sorted_export_of_what_was_imported_is_the_sorted_input() {
        let fake = FakeCluster::start(2).await;
        let client = Client::connect(fake.addresses(), Options::default()).unwrap();
        for (format, name) in [(Format::Tsv, "a.tsv"), (Format::Ndjson, "-")] {
            fake.clear();
            let mut input = Vec::new();
            for i in 0..1000u16 {
                let key = format!("key {i}\t\\\n").into_bytes();
                let value = vec![b'\r', 0xff, i.to_be_bytes()[1], b'\n'];
                format.encode(&Record::new(key, value), &mut input);
            }
            let source = io::Cursor::new(input.clone());
            let reader = Reader::open(source, Path::new(name), &InputOptions::default()).unwrap();
            let imported = super::super::import::run(client.clone(), reader, 16, 1);
            assert_eq!(imported.await.unwrap().written, 1000);
            let mut output = Vec::new();
            let scan = everything(&client);
            assert_eq!(run(scan, format, &mut output, false).await.unwrap().records, 1000);
            assert_eq!(sorted(&output), sorted(&input));
        }
    }

    #[cfg(unix)]
    #[tokio::test]
    async fn a_device_is_written_to_and_a_file_is_replaced_only_by_a_whole_one() {
        use std::os::unix::fs::symlink;
        let fake = FakeCluster::start(1).await;
        let options = Options { attempts: 1, ..Options::default() };
        let client = Client::connect(fake.addresses(), options.clone()).unwrap();
        client.set("key", "value").await.unwrap();
        let dir = tempfile::tempdir().unwrap();
        let (file, link) = (dir.path().join("file.tsv"), dir.path().join("link.tsv"));
        std::fs::write(&file, "old").unwrap();
        symlink(&file, &link).unwrap();

        let nowhere = Client::connect(["127.0.0.1:1"], options).unwrap();
        let scan = everything(&nowhere);
        assert!(to_file(scan, Format::Tsv, &file, Visibility::Umask).await.is_err());
        assert_eq!(std::fs::read(&file).unwrap(), b"old");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);

        to_file(everything(&client), Format::Tsv, &link, Visibility::Umask).await.unwrap();
        assert!(std::fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(std::fs::read(&file).unwrap(), b"key\tvalue\n");
        to_file(everything(&client), Format::Tsv, &file, Visibility::Umask).await.unwrap();
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
    }

    fn everything(client: &Client) -> FullScan {
        FullScan::new(client, ScanOptions::default())
    }

    fn sorted(text: &[u8]) -> Vec<&[u8]> {
        let mut lines: Vec<&[u8]> = text.split(|&byte| byte == b'\n').collect();
        lines.sort_unstable();
        lines
    }
}
