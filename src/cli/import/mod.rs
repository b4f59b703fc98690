//! `coterie import`: its flags, summary and exit code.

mod redis_options;

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;

use self::redis_options::RedisOptions;
use crate::cli::args::{self, Consistency, Target};
use crate::cli::exit::{self, Coded, Exit};
use crate::client::{Client, Options};
use crate::term::{self, Output};
use crate::transfer::encoding::verify_gzip;
use crate::transfer::import::{Summary, run};
use crate::transfer::options::{InputFormat, InputOptions};
use crate::transfer::read::Reader;
use crate::transfer::redis;
use crate::transfer::sink::including;
use crate::transfer::skipped::Skipped;

/// Import records from a file, or from a Redis server
#[derive(Args, Debug)]
#[command(after_help = "\
The format is detected, as are gzip, UTF-16, a byte order mark and the line endings:
  NDJSON   {\"key\":\"…\",\"value\":\"…\"} on each line, or a JSON array of such objects; use
           key_b64 and value_b64 for data that is not UTF-8, and expires_ms for an expiry;
           an object with register or register_b64 in place of its key sets a register
  TSV      key, tab, value; escape tab, newline, carriage return and backslash as \\t \\n \\r \\\\
  CSV      the columns named key and value, or two columns without a header

A file with the fields or columns group and sort in place of key sets items of groups. If a record
has a key as well, the key is used, unless you pass --group-column or --sort-column. An exported
item fails if its group or sort no longer matches its key. In NDJSON, register_group and sort name an
item of a register group. Each item is written by itself, not in a transaction.

Records that have already expired are skipped.
If a key appears more than once, its last line wins. It is safe to import a file again.

--from-redis copies strings, hashes, sets, sorted sets and lists with their TTLs, and reports the
keys that it skips. Its URL is redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// for
TLS. Without a database, it copies all 16.

Exit codes: 0 every record was written, or a dry run found no problem; 1 otherwise.

Examples:
  coterie import records.tsv --addr 127.0.0.1:7400,127.0.0.1:7410
  coterie import dump.ndjson.gz
  coterie import users.csv --key-column id --value-column email
  coterie import orders.csv --group-column customer --sort-column date --value-column total
  coterie scan users/ -o json --context old | coterie import - --context new
  coterie import --from-redis redis://cache.example.com:6379")]
pub struct ImportArgs {
    /// Input file, or `-` for standard input
    #[arg(required_unless_present_any = ["from_redis", "dry_run"])]
    file: Option<PathBuf>,
    #[command(flatten)]
    input: InputOptions,
    /// Number of concurrent writes, sent in up to 8 batches
    #[arg(long, default_value_t = 2048, value_parser = clap::value_parser!(u16).range(1..=8192))]
    in_flight: u16,
    /// Stop once this many records have failed
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    failures_max: u64,
    /// Consistency level: how many replicas must respond
    #[arg(long, value_enum, default_value = "quorum")]
    consistency: Consistency,
    /// Timeout for each record, and for an overload during which nothing is written
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = args::duration)]
    timeout: Duration,
    /// Output format of the summary
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    redis: RedisOptions,
}

/// Runs the command.
///
/// # Errors
/// If the file cannot be read or standard output is closed. Failed records are an exit code.
pub async fn import(args: ImportArgs) -> anyhow::Result<Exit> {
    let is_csv = matches!(args.input.format, None | Some(InputFormat::Csv));
    if args.input.delimiter.is_some() && !is_csv {
        return Err(Coded::error(Exit::Usage, "--delimiter applies only to --format csv"));
    }
    let server = args.redis.server()?;
    if let Some(server) = server.as_ref().filter(|_| args.redis.dry_run) {
        return dry_run(server, &args);
    }
    let file = args.file.as_ref().map(|path| open(path).map(|it| (it, path))).transpose()?;
    let options = Options {
        timeout: args.timeout,
        attempts: 10,
        consistency: args.consistency.into(),
        channels_per_node: 2,
        ..Options::default()
    };
    let client = args.target.client(options)?.throttled(args.timeout);
    let summary = match (file, server) {
        (Some((source, path)), _) => {
            let reader = Reader::open(source, path, &args.input)?;
            run(client, reader, args.in_flight, args.failures_max).await?
        }
        (None, Some(server)) => {
            let value_bytes_max = value_bytes_max(&client, args.timeout).await?;
            let keys = redis::Keys::open(&server, value_bytes_max, args.timeout)?;
            run(client, keys, args.in_flight, args.failures_max).await?
        }
        (None, None) => unreachable!("clap requires a file or a server"),
    };
    exit::told(match args.output {
        Output::Json => term::json(&summary),
        Output::Text => print(&summary),
    })?;
    let is_complete = summary.failed == 0 && summary.skipped() == 0 && summary.stopped.is_none();
    Ok(if is_complete { Exit::Ok } else { Exit::Error })
}

fn dry_run(server: &redis::Server, args: &ImportArgs) -> anyhow::Result<Exit> {
    let keys = redis::Keys::open(server, args.redis.value_bytes as usize, args.timeout)?;
    let report = redis::Report::of(keys);
    exit::told(match args.output {
        Output::Json => term::json(&report),
        Output::Text => report.print(),
    })?;
    Ok(if report.is_clean() { Exit::Ok } else { Exit::Error })
}

async fn value_bytes_max(client: &Client, patience: Duration) -> anyhow::Result<usize> {
    client.registers().value_bytes_max(patience).await.map_err(|error| {
        let message = "cannot write registers to the cluster; nothing was imported".to_owned();
        Coded { exit: Exit::Error, message, source: Some(error.into()) }.into()
    })
}

fn open(path: &Path) -> anyhow::Result<Box<dyn Read + Send>> {
    if path == Path::new("-") {
        return Ok(Box::new(std::io::stdin()));
    }
    if path.to_str().and_then(redis::split_scheme).is_some() {
        return Err(Coded::error(
            Exit::Usage,
            "to import from a Redis server, use --from-redis URL",
        ));
    }
    let name = path.display();
    let mut file = File::open(path).with_context(|| format!("cannot open {name}"))?;
    ensure!(!path.is_dir(), "{name} is a directory; to load a backup, use `coterie restore`");
    if path.is_file() {
        verify_gzip(&mut file)
            .with_context(|| format!("cannot read {name}; nothing was imported"))?;
    }
    Ok(Box::new(file))
}

fn print(summary: &Summary) -> anyhow::Result<()> {
    let rate = summary.written as f64 / summary.seconds.max(1e-3);
    term::line(format_args!(
        "imported {} ({} bytes) in {:.1} s, {rate:.0}/s{}",
        term::count(summary.written, "record"),
        term::grouped(summary.bytes),
        summary.seconds,
        including(summary.registers),
    ))?;
    if summary.expired > 0 {
        let records = term::count(summary.expired, "record");
        term::note(format_args!("skipped {records} that had already expired"));
    }
    summary.skipped.iter().for_each(Skipped::print);
    for warning in &summary.warnings {
        term::note(format_args!("warning: {warning}"));
    }
    if let Some(stopped) = &summary.stopped {
        term::note(stopped);
    }
    if summary.failed > 0 {
        term::note(format_args!("{} failed:", term::count(summary.failed, "record")));
        for failure in &summary.failures {
            term::note(format_args!("  {failure}"));
        }
        let more = summary.failed - summary.failures.len() as u64;
        if more > 0 {
            term::note(format_args!("  and {} more", term::grouped(more)));
        }
    }
    // An empty Redis is no mistake. Only that source has `skipped`.
    let counts = [summary.written, summary.failed, summary.expired];
    if counts == [0; 3] && summary.skipped.is_none() && summary.stopped.is_none() {
        return Err(Coded::error(Exit::Error, "the input contains no records"));
    }
    Ok(())
}
