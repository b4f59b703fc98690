//! `coterie import`: its flags, summary and exit code.

mod redis_options;
mod report;

use std::fs::File;
use std::io::{Seek as _, SeekFrom};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use coterie_client::{Error as CallError, Options};

use self::redis_options::RedisOptions;
use crate::data::transfer::clock::Clock;
use crate::data::transfer::import::{Mode, Summary, run};
use crate::data::transfer::options::InputOptions;
use crate::data::transfer::read::Reader;
use crate::data::transfer::source::Source;
use crate::data::transfer::{dry_run, redis};
use crate::support::args::{Consistency, Target};
use crate::support::exit::{Coded, Exit};
use crate::support::term::Output;
use crate::support::{args, exit, term};

/// Import records from a file, or from a Redis server
#[derive(Args, Debug)]
#[command(after_help = "\
The format is detected, as are gzip, a byte order mark and the line endings:
  NDJSON   {\"key\":\"…\",\"value\":\"…\"} on each line, or a JSON array of such objects; use
           key_b64 and value_b64 for data that is not UTF-8, and expires_ms for an expiry;
           an object with register or register_b64 in place of its key sets a register
  TSV      key, tab, value; with --escaped, \\t \\n \\r \\\\ are tab, newline, return and backslash
  CSV      the columns named key and value, or two columns without a header

The output of DynamoDB (also the directory of an export) and of `etcdctl get -w json` is detected too.
For cqlsh's COPY TO and `consul kv export`, give --format. DynamoDB's items are stored as plain JSON
unless you give --value-column, and an incremental export also deletes items.

A file with the fields or columns group and sort in place of key sets items of groups. If a record
has a key as well, the key is used, unless you pass --group-column or --sort-column. An exported
item fails if its group or sort no longer matches its key. In NDJSON, register_group and sort name an
item of a register group. With --registers, every record sets a register or an item of a register
group. An import is not a transaction, so readers can see a part of it.

Import keeps existing keys that have another value, unless you pass --overwrite. It is safe to
import a file again. Give each table its own --prefix. Records that have expired by the
cluster's clock are skipped.

If the input has more than one reading, or would lose a column, an expiry or a row, import fails
and names the flags that choose. It checks a whole file before the first write. It stops a pipe at
the record in question.

--from-redis copies strings, hashes, sets, sorted sets and lists with their TTLs, and reports the
keys that it skips. Its URL is redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// for
TLS. Without a database, it copies all 16.

Exit codes: 0 every record was written, or --dry-run or --verify found no problem; 1 otherwise.

Examples:
  coterie import records.tsv --prefix old/ --addr 127.0.0.1:7400,127.0.0.1:7410
  coterie import users.csv --prefix users/ --key-column id --value-column email
  coterie import users.csv --prefix users/ --key-column id --value-column email --verify
  coterie import chat.csv --prefix chat/ --format cqlsh --columns room,time,id,text --value-json \\
    --group-column room --sort-column time --sort-column id --column-type id=number \\
    --allow-loss expiry --dry-run
  coterie import AWSDynamoDB --prefix orders/ --group-column PK --sort-column SK \\
    --expires-column ttl
  coterie import stock.csv --prefix stock/ --registers --group-column product --value-json \\
    --column-type left=counter
  coterie import kv.json --prefix consul/ --format consul --registers
  coterie scan users/ -o json --context old | coterie import - --prefix old/ --context new
  coterie import --from-redis redis://cache.example.com:6379 --prefix cache:")]
#[expect(clippy::struct_excessive_bools, reason = "command-line switches")]
pub struct ImportArgs {
    /// Input file, the directory of a DynamoDB table's exports, or `-` for standard input
    #[arg(required_unless_present_any = ["from_redis", "dry_run"])]
    file: Option<PathBuf>,
    #[command(flatten)]
    input: InputOptions,
    /// Show the first records and count the problems; needs no cluster and writes nothing
    ///
    /// With --from-redis, report the commands, types and sizes that would not work.
    #[arg(long)]
    dry_run: bool,
    /// Compare the input with the cluster, and name the keys that differ; writes nothing
    ///
    /// Give the same flags as for the import. Keys that only the cluster has are not reported.
    #[arg(long, conflicts_with = "dry_run")]
    verify: bool,
    /// Replace existing keys that have another value or expiry, and apply the input's deletions
    #[arg(long)]
    overwrite: bool,
    /// Keep such keys, and then exit with 1; this is the default
    #[arg(long, conflicts_with = "overwrite")]
    no_overwrite: bool,
    /// The cluster's value limit that a dry run assumes
    #[arg(long, value_name = "SIZE", default_value = "1MiB", requires = "dry_run")]
    #[arg(value_parser = args::size_within::<1, { 16 << 20 }>)]
    value_bytes: u32,
    /// Maximum number of concurrent writes; a slow link or cluster gets fewer
    #[arg(long, default_value_t = 2048, value_parser = clap::value_parser!(u16).range(1..=8192))]
    in_flight: u16,
    /// Stop once this many records have failed
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    failures_max: u64,
    /// Consistency level: how many replicas must respond
    #[arg(long, value_enum, default_value = "quorum", conflicts_with = "registers")]
    consistency: Consistency,
    /// Give up after this long without progress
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
pub async fn import(mut args: ImportArgs) -> anyhow::Result<Exit> {
    if let Some(conflict) = args.input.conflict() {
        return Err(Coded::error(Exit::Usage, conflict));
    }
    let server = args.redis.server()?;
    if args.dry_run {
        return match (&args.file, &server) {
            (Some(path), _) => dry_run_file(path, &args),
            (None, Some(server)) => dry_run_redis(server, &args),
            (None, None) => {
                Err(Coded::error(Exit::Usage, "--dry-run needs a file or --from-redis"))
            }
        };
    }
    let file = args.file.as_deref().map(Opened::open).transpose()?;
    let options = Options {
        timeout: args.timeout,
        attempts: 10,
        consistency: args.consistency.into(),
        channels_per_node: 2,
        ..Options::default()
    };
    let client = args.target.client(options)?.throttled(args.timeout);
    let time = client
        .cluster_time_ms()
        .await
        .map_err(|it| not_begun("cannot read the cluster's time", it))?;
    // A node that cannot tell its time also refuses every record with an expiry.
    args.input.clock = time.map_or_default(Clock::starting_at);
    let input: Box<dyn Source> = match (file, server) {
        (Some(file), _) => {
            if let Some(refusal) = check(&file, &args)? {
                match args.output {
                    Output::Json => exit::told(term::json(&refusal))?,
                    Output::Text => report::print_refusal(&refusal),
                }
                return Ok(Exit::Error);
            }
            Box::new(file.reader(&args.input)?)
        }
        (None, Some(server)) => {
            let limit = client.registers().value_bytes_max().await;
            let value_bytes_max =
                limit.map_err(|it| not_begun("cannot write registers to the cluster", it))?;
            Box::new(redis::Keys::open(&server, &args.input, value_bytes_max, args.timeout)?)
        }
        (None, None) => unreachable!("clap requires a file or a server"),
    };
    let mode = match (args.verify, args.overwrite) {
        (true, _) => Mode::Verify,
        (false, true) => Mode::Overwrite,
        (false, false) => Mode::Keep,
    };
    let summary = run(client, input, mode, args.in_flight, args.failures_max).await?;
    exit::told(match args.output {
        Output::Json => term::json(&summary),
        Output::Text => report::print_import(&summary),
    })?;
    Ok(if summary.is_complete() { Exit::Ok } else { Exit::Error })
}

/// Reads all of an input that can be read twice. Returns a summary if none of it should be written.
fn check(file: &Opened, args: &ImportArgs) -> anyhow::Result<Option<Summary>> {
    // A verification writes nothing, and a pipe can only be checked while it is imported.
    if args.verify || matches!(file, Opened::Stream { start: None, .. }) {
        return Ok(None);
    }
    // The size of values is left to the cluster, which knows its limit.
    let report = dry_run::Report::of(file.reader(&args.input)?, usize::MAX);
    Ok(report.forbids_import(args.failures_max).then(|| Summary::of_refusal(report)))
}

fn dry_run_file(path: &Path, args: &ImportArgs) -> anyhow::Result<Exit> {
    let reader = Opened::open(path)?.reader(&args.input)?;
    let report = dry_run::Report::of(reader, args.value_bytes as usize);
    exit::told(match args.output {
        Output::Json => term::json(&report),
        Output::Text => report::print_dry_run(&report),
    })?;
    Ok(if report.is_clean() { Exit::Ok } else { Exit::Error })
}

fn dry_run_redis(server: &redis::Server, args: &ImportArgs) -> anyhow::Result<Exit> {
    // A dry run precedes the move, so changes by the server's writers are expected and are no error.
    let options = InputOptions { allow_incomplete: true, ..args.input.clone() };
    let keys = redis::Keys::open(server, &options, args.value_bytes as usize, args.timeout)?;
    let report = redis::Report::of(keys);
    exit::told(match args.output {
        Output::Json => term::json(&report),
        Output::Text => report.print(),
    })?;
    Ok(if report.is_clean() { Exit::Ok } else { Exit::Error })
}

fn not_begun(problem: &str, error: CallError) -> Coded {
    let message = format!("{problem}; nothing was imported");
    Coded { exit: Exit::Error, message, source: Some(error.into()) }
}

/// An input that exists. Nothing has been read from a pipe yet, so a bad address is reported at once.
enum Opened<'a> {
    Stream {
        file: File,
        name: &'a Path,
        /// Where a regular file starts. A pipe cannot be read again.
        start: Option<u64>,
    },
    Directory(&'a Path),
}

impl<'a> Opened<'a> {
    fn open(path: &'a Path) -> anyhow::Result<Self> {
        if path == Path::new("-") {
            return Self::stream(std::io::stdin().as_fd().try_clone_to_owned()?.into(), path);
        }
        if path.to_str().and_then(redis::split_scheme).is_some() {
            let advice = "to import from a Redis server, use --from-redis URL";
            return Err(Coded::error(Exit::Usage, advice));
        }
        if path.is_dir() {
            return Ok(Self::Directory(path));
        }
        let file = File::open(path).with_context(|| format!("cannot open {}", path.display()))?;
        Self::stream(file, path)
    }

    fn stream(mut file: File, name: &'a Path) -> anyhow::Result<Self> {
        let start = file.metadata()?.is_file().then(|| file.stream_position()).transpose()?;
        Ok(Self::Stream { file, name, start })
    }

    fn reader(&self, options: &InputOptions) -> anyhow::Result<Reader> {
        match self {
            Self::Stream { file, name, start } => {
                let mut file = file.try_clone()?;
                start.map(|start| file.seek(SeekFrom::Start(start))).transpose()?;
                Reader::open(file, name, options)
            }
            Self::Directory(path) => Reader::open_directory(path, options),
        }
    }
}
