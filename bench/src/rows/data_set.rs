//! Data sets: each is loaded once, which measures the import, and copied for every later use.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::iter::StepBy;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coterie_cli::harness::bench::clients::FAILED_BATCHES_MAX;
use coterie_cli::harness::bench::request::Data;
use coterie_cli::harness::bench::row;
use coterie_cli::support::term;
use serde::Deserialize;
use tokio::io::AsyncWriteExt as _;
use tokio::process::{ChildStdin, Command};

use super::options::Options;
use crate::report::outcome::Outcome;
use crate::size::Size;
use crate::stores::system::{Kind, Running, System};
use crate::usage;

/// How much input is generated for `coterie import` at a time.
const CHUNK_BYTES: usize = 64 << 10;
/// With these settings, nodes compute their Merkle trees at full speed and save them a second later.
const SAVE_TREES: &[(&str, &str)] = &[
    ("COTERIE__ANTI_ENTROPY__INTERVAL", "10s"),
    ("COTERIE__ANTI_ENTROPY__BYTES_PER_SECOND", "16GiB"),
];
/// Two such seconds, and one to spare.
const TREES_SAVED_WITHIN: Duration = Duration::from_secs(3);

/// The data of one system at one size.
pub struct DataSet<'a> {
    pub options: &'a Options,
    pub system: &'a System,
    pub size: Size,
}

/// The records of one import.
#[derive(Clone)]
pub struct Input {
    /// The field of each line that selects the key space: `key` or `register`.
    pub space: &'static str,
    pub numbers: StepBy<Range<usize>>,
    /// Values are cut off at this size.
    pub value_bytes_max: usize,
    pub ttl: Option<Duration>,
}

impl Input {
    /// Every record, as a key without a TTL.
    pub fn all(data: &Data) -> Self {
        let numbers = (0..data.key_count()).step_by(1);
        Self { space: "key", numbers, value_bytes_max: usize::MAX, ttl: None }
    }
}

/// The part of the summary of `coterie import` that the benchmark reads.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Imported {
    written: u64,
    expired: u64,
    pub failed: u64,
    pub failures: Vec<String>,
}

impl DataSet<'_> {
    /// Whether it was loaded completely.
    pub fn exists(&self) -> bool {
        self.path().exists()
    }

    /// Loads it into new servers, and replaces the previous data set.
    ///
    /// # Errors
    /// If the servers do not start, or the load does not finish.
    pub async fn load(&self) -> anyhow::Result<Outcome> {
        let Self { options, system, size } = *self;
        term::note(format_args!("loading {size} into {} …", system.name));
        let dir = self.empty_dir()?;
        let mut running = system.start(&dir, options.patience).await?;
        let outcome = self.measure_load(&running).await?;
        // A peer has synced all that it acknowledged, so it is simply killed.
        if system.has_nodes() {
            running.cluster().stop().await;
            // Without saved trees, every copy would read all of its records while it is measured.
            running = system.with(SAVE_TREES).start(&dir, options.patience).await?;
            tokio::time::sleep(TREES_SAVED_WITHIN).await;
            running.settle(options.patience).await;
            running.cluster().stop().await;
        }
        drop(running);
        // This creates the parents, and `rename` replaces an empty directory.
        empty(&self.path())?;
        fs::rename(dir, self.path())?;
        Ok(outcome)
    }

    /// Starts servers on a copy.
    ///
    /// # Errors
    /// If it cannot be copied, or they do not start.
    pub async fn start(&self) -> anyhow::Result<Running> {
        let dir = self.empty_dir()?;
        let copied = copy(&self.path(), &dir);
        copied.with_context(|| format!("cannot copy {}", self.path().display()))?;
        self.system.start(&dir, self.options.patience).await
    }

    /// Empties and returns the directory that the system's servers run in.
    ///
    /// # Errors
    /// If it cannot be removed or created.
    pub fn empty_dir(&self) -> anyhow::Result<PathBuf> {
        let dir = running_dir(self.options).join(self.system.port.to_string());
        empty(&dir).map(|()| dir)
    }

    async fn measure_load(&self, running: &Running) -> anyhow::Result<Outcome> {
        let Self { options, system, size } = *self;
        let (target, processes) =
            (running.target(&options.shape(size)).await?, running.processes());
        let (cpu, written) = (usage::cpu_time(&processes), usage::written_bytes(&processes));
        let began = Instant::now();
        let imported = if system.kind == Kind::Coterie {
            import(
                &system.program,
                &[],
                &running.addresses,
                target.data(),
                Input::all(target.data()),
            )
            .await?
        } else {
            let failures: Vec<_> =
                target.clients.load().await.iter().map(|it| it.message().to_owned()).collect();
            ensure!(
                failures.len() < FAILED_BATCHES_MAX,
                "cannot load the records: {}",
                failures[0]
            );
            Imported { failed: failures.len() as u64, failures, ..Imported::default() }
        };
        let seconds = began.elapsed().as_secs_f64();
        // The compactions that a load leaves behind are part of its cost.
        running.settle(options.patience).await;
        let cpu = usage::cpu_time(&processes)
            .zip(cpu)
            .map(|(after, before)| after.saturating_sub(before));
        let written = usage::written_bytes(&processes).saturating_sub(written) as f64;
        let records = size.records as f64;
        let payload = records * target.data().record_bytes() as f64;
        Ok(Outcome {
            headline: row::rate(records / seconds),
            per_second: Some(records / seconds),
            seconds: Some(seconds),
            cpu_us: cpu.map(|cpu| cpu.as_secs_f64() * 1e6 / records),
            errors: imported.failed,
            first_error: imported.failures.into_iter().next(),
            peak_memory_bytes: usage::peak_memory_bytes(&processes),
            memory_budget_bytes: target.nodes.memory_budget_bytes,
            written_per_payload: Some(written / processes.len() as f64 / payload),
            ..Outcome::new("import", &system.name, size)
        })
    }

    fn path(&self) -> PathBuf {
        let System { kind, servers, port, baseline, .. } = self.system;
        // A build cannot open the data of a later one, so each baseline has its own.
        let build =
            baseline.map_or_else(|| "coterie".to_owned(), |it| format!("baseline-{it:016x}"));
        let name = match kind {
            Kind::Coterie => format!("{build}-{servers}"),
            Kind::RedisPort => format!("{build}-redis-{servers}"),
            // The members' addresses are part of etcd's data.
            Kind::Etcd => format!("etcd-{port}"),
            Kind::Kvrocks => "kvrocks".to_owned(),
            Kind::Valkey => "valkey".to_owned(),
        };
        let Size { records, value_bytes, large_bytes } = self.size;
        let large = large_bytes.map_or_default(|bytes| format!("+{bytes}"));
        self.options.dir.join(format!("sets/{records}x{value_bytes}{large}/{name}"))
    }
}

/// The directory of all copies.
pub fn running_dir(options: &Options) -> PathBuf {
    options.dir.join("running")
}

/// Pipes records of `data` into `program import`, which runs with these flags.
///
/// # Errors
/// If the command stops before the last record.
pub async fn import(
    program: &Path,
    flags: &[&str],
    addresses: &[String],
    data: &Data,
    input: Input,
) -> anyhow::Result<Imported> {
    let count = input.numbers.len() as u64;
    let mut command = Command::new(program);
    command.args(["import", "-", "--format=ndjson", "--output=json", "--addr"]);
    // The environment may hold the credentials of a real cluster.
    command.arg(addresses.join(",")).args(flags).env_clear().kill_on_drop(true);
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut child = child.with_context(|| format!("cannot start {}", program.display()))?;
    let stdin = child.stdin.take().context("the import has no standard input")?;
    // If feeding fails, the import has stopped, and its summary says why.
    let (_, output) = tokio::join!(feed(stdin, data, input), child.wait_with_output());
    let summary = serde_json::from_slice(&output?.stdout);
    let summary: Imported = summary.context("the import ended without a summary")?;
    let Imported { written, expired, failed, failures } = &summary;
    let is_complete = written + expired + failed == count;
    ensure!(is_complete, "the import stopped after {written} records: {}", failures.join("; "));
    Ok(summary)
}

async fn feed(mut stdin: ChildStdin, data: &Data, input: Input) -> io::Result<()> {
    let (Input { space, numbers, value_bytes_max, ttl }, mut chunk) = (input, Vec::new());
    for at in numbers {
        let (key, mut value) = (data.key(at), data.value_for(at));
        value.truncate(value_bytes_max);
        let (key, value) = (String::from_utf8_lossy(&key), STANDARD.encode(value));
        write!(chunk, r#"{{"{space}":"{key}","value_b64":"{value}""#)?;
        if let Some(ttl) = ttl {
            let expires = UNIX_EPOCH.elapsed().unwrap_or_default() + ttl;
            write!(chunk, r#","expires_ms":{}"#, expires.as_millis())?;
        }
        chunk.extend_from_slice(b"}\n");
        if chunk.len() >= CHUNK_BYTES {
            stdin.write_all(&chunk).await?;
            chunk.clear();
        }
    }
    stdin.write_all(&chunk).await
}

fn empty(dir: &Path) -> anyhow::Result<()> {
    let removed = if dir.exists() { fs::remove_dir_all(dir) } else { Ok(()) };
    let created = removed.and_then(|()| fs::create_dir_all(dir));
    created.with_context(|| format!("cannot create the directory {}", dir.display()))
}

/// Whether it is a table of Kvrocks.
pub fn is_sst(file: &Path) -> bool {
    file.extension().is_some_and(|it| it == "sst")
}

/// Copies a directory into an empty one, and leaves the copy synced and in the page cache. The
/// storage engine never changes a table or a blob file, so those are only linked.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type()?.is_dir() {
            fs::create_dir(&target)?;
            copy(&source, &target)?;
        } else if from.ends_with("tables") || from.ends_with("blobs") || is_sst(&source) {
            fs::hard_link(&source, &target)?;
            io::copy(&mut File::open(&target)?, &mut io::sink())?;
        } else {
            fs::copy(&source, &target)?;
            File::open(&target)?.sync_all()?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_on_a_copy_leaves_the_original_unchanged() {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::create_dir_all(from.path().join("engine/tables")).unwrap();
        let files = ["engine/0.jnl", "engine/tables/1"];
        for file in files {
            fs::write(from.path().join(file), file).unwrap();
        }
        copy(from.path(), to.path()).unwrap();
        let is_intact =
            |dir: &Path| files.iter().all(|it| fs::read(dir.join(it)).unwrap() == it.as_bytes());
        assert!(is_intact(to.path()));
        fs::write(to.path().join(files[0]), "changed").unwrap();
        fs::remove_file(to.path().join(files[1])).unwrap();
        assert!(is_intact(from.path()));
    }
}
