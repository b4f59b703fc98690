//! The manifest, which describes a backup, and the checkpoint, which describes an unfinished one.
//!
//! Both are JSON documents whose second line holds a checksum of everything after it.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use coterie_base::Wall;
use coterie_base::files::{AtomicFile, DirectorySync, sync_parent};
use coterie_base::text::{count, grouped};
use coterie_protocol::model::register::Ballot;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::entry::{BackupEntry, KeySpace};

pub(super) const MANIFEST: &str = "manifest.json";
pub(super) const CHECKPOINT: &str = "checkpoint.json";
/// A document has this name until it is durable.
pub(super) const TEMPORARY: &str = ".document.tmp";
/// The format of a backup without registers, which older releases read too.
pub(super) const FORMAT_KEYS: u32 = 1;
/// The format of a backup with registers.
pub(super) const FORMAT_REGISTERS: u32 = 2;
/// The format of a backup in which a key is in conflict with a delete.
const FORMAT_DELETES: u32 = 3;
/// Starts the position of a backup that has all ordinary keys. The register scan's token follows.
pub(super) const REGISTERS_POSITION: &[u8] = b"registers:";
/// The source cluster may have raised its ballots after the backup, whenever a partition got a new proposer.
const BALLOT_HEADROOM: u32 = 1 << 20;
/// Partition ranges that a warning names. The manifest lists all of them.
const RANGES_NAMED_MAX: usize = 8;

/// Describes a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    /// Random. Restore derives its request IDs from it.
    pub id: String,
    pub source: Source,
    pub began_ms: u64,
    /// 0 in a checkpoint.
    pub finished_ms: u64,
    pub totals: Totals,
    /// No register version had a higher ballot. Older releases omit and ignore this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub highest_ballot: Option<u32>,
    pub incomplete: Incomplete,
    /// The register groups that may not be as of one instant. Older releases ignore this field, so `warnings`
    /// names them too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changed_groups: Vec<String>,
    /// Other reasons why writes may be missing.
    pub warnings: Vec<String>,
    pub files: Vec<DataFile>,
}

/// Where the data came from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    pub method: Method,
    /// Empty if it is unknown.
    pub cluster_name: String,
    pub cluster_id: String,
    pub partitions: u16,
    /// The members, in the order of their names.
    pub node_ids: Vec<String>,
    /// Tells apart clusters that share an ID because they have the same configuration. Older
    /// releases omit and ignore this field and the next.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_fingerprint: Option<String>,
    /// The members and every former member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub all_node_ids: Option<Vec<String>>,
}

/// How a backup was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Method {
    /// By a quorum scan of a running cluster.
    Online,
    /// From data directories.
    Salvage,
}

/// What a backup holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// This field and the next three count only ordinary keys.
    pub keys: u64,
    pub values: u64,
    pub keys_with_siblings: u64,
    pub expiring_values: u64,
    /// All keys and values, including those of registers, before compression.
    pub bytes: u64,
    #[serde(default)]
    pub registers: u64,
    #[serde(default)]
    pub expiring_registers: u64,
    /// The keys that are in conflict with a delete. `values` counts each such delete.
    #[serde(default)]
    pub concurrent_deletes: u64,
}

/// The partitions that were not read from a majority of their replicas, in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incomplete {
    /// Read from fewer replicas, so writes and deletes may be missing.
    pub minority: Vec<u16>,
    /// Read from no replica.
    pub missing: Vec<u16>,
}

/// One data file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataFile {
    pub name: String,
    pub bytes: u64,
    pub checksum: String,
}

/// The durable part of an unfinished backup.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    #[serde(flatten)]
    pub(super) manifest: Manifest,
    /// The scan's page token after the last file, in base64.
    pub(super) position: String,
}

impl Manifest {
    /// The ballot that a restore at `now_ms` must exceed, if registers were used. It rises with the
    /// backup's age, to stay above an earlier restore of the same backup.
    pub fn ballot_floor(&self, now_ms: u64) -> Option<u32> {
        let recorded = self.highest_ballot.or((self.totals.registers > 0).then_some(0))?;
        // Older releases report no promises, but ballots follow the clock.
        let by_time = |ms: u64| Ballot::default().next(Wall(ms)).map_or(0, |ballot| ballot.0);
        let (then, now) = (by_time(self.finished_ms), by_time(now_ms));
        // The floor is the highest ballot at the time of the backup, plus the clock's advance since, plus the headroom.
        let floor = recorded.max(then).saturating_add(now.saturating_sub(then) + BALLOT_HEADROOM);
        Some(floor.min(Ballot::FLOOR_MAX.0))
    }

    /// The size of the data files.
    pub fn stored_bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).fold(0, u64::saturating_add)
    }

    /// Every reason why the backup may lack acknowledged writes.
    pub fn all_warnings(&self) -> Vec<String> {
        let minority = "read from fewer than a majority of replicas, so writes may be missing and \
                        deleted keys may return";
        let missing = "no replica survived, so the data is lost";
        let total = count(self.source.partitions.into(), "partition");
        let kinds = [(&self.incomplete.minority, minority), (&self.incomplete.missing, missing)];
        let kinds = kinds.into_iter().filter(|(partitions, _)| !partitions.is_empty());
        let described = kinds.map(|(partitions, effect)| {
            let number = grouped(partitions.len() as u64);
            format!("{number} of {total} ({}): {effect}", ranges(partitions, Some(MANIFEST)))
        });
        described.chain(self.warnings.iter().cloned()).collect()
    }
}

impl Totals {
    pub(super) fn add(&mut self, entry: &BackupEntry) {
        let expiring = entry.values.iter().filter(|value| value.expires_ms.is_some());
        self.bytes += entry.bytes() as u64;
        match entry.space {
            KeySpace::Ordinary => {
                self.keys += 1;
                self.values += entry.values.len() as u64;
                self.keys_with_siblings += u64::from(entry.values.len() > 1);
                // A delete is stored as a value with an expiry, but does not count as an expiring one.
                let deletes = u64::from(entry.ends_with_delete());
                self.expiring_values += expiring.count() as u64 - deletes;
                self.concurrent_deletes += deletes;
            }
            KeySpace::Registers => {
                self.registers += 1;
                self.expiring_registers += expiring.count() as u64;
            }
        }
    }

    /// Keys and registers.
    pub fn entries(&self) -> u64 {
        self.keys.saturating_add(self.registers)
    }

    /// Such as `7 keys` or `7 keys and 2 registers`.
    pub fn describe(&self) -> String {
        let keys = count(self.keys, "key");
        match self.registers {
            0 => keys,
            registers => format!("{keys} and {}", count(registers, "register")),
        }
    }

    /// The oldest format that can hold this.
    pub(super) fn format(&self) -> u32 {
        match (self.concurrent_deletes, self.registers) {
            (0, 0) => FORMAT_KEYS,
            (0, _) => FORMAT_REGISTERS,
            _ => FORMAT_DELETES,
        }
    }
}

impl DataFile {
    /// The name of the data file at `index` in the manifest.
    pub(super) fn name_at(index: usize) -> String {
        format!("data-{:06}.bin", index + 1)
    }

    pub(super) fn is_name(name: &str) -> bool {
        name.starts_with("data-")
    }

    /// Opens the file after checking its size and checksum.
    pub(super) fn open_checked(&self, dir: &Path) -> anyhow::Result<File> {
        let name = &self.name;
        let unreadable = || format!("cannot read {name}");
        let mut file = match File::open(dir.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => bail!("{name} is missing"),
            opened => opened.with_context(unreadable)?,
        };
        let size = file.metadata().with_context(unreadable)?.len();
        ensure!(
            size == self.bytes,
            "{name} was truncated or replaced: it has {} instead of {}",
            count(size, "byte"),
            grouped(self.bytes)
        );
        let (mut hasher, mut buffer) = (Xxh3::new(), vec![0; 64 << 10]);
        while let read @ 1.. = file.read(&mut buffer).with_context(unreadable)? {
            hasher.update(&buffer[..read]);
        }
        let is_intact = hex(hasher.digest128()) == self.checksum;
        ensure!(is_intact, "{name} is damaged or was replaced: its checksum does not match");
        file.rewind().with_context(unreadable)?;
        Ok(file)
    }
}

pub(super) fn hex(number: u128) -> String {
    format!("{number:032x}")
}

/// Replaces a document atomically and durably.
pub(super) fn store(dir: &Path, name: &str, document: &impl Serialize) -> io::Result<()> {
    let mut new = AtomicFile::create(dir.join(TEMPORARY))?;
    new.file.write_all(&encode(document)?)?;
    let (staged, path) = (new.sync()?, dir.join(name));
    // The data files that the document lists must have durable names first.
    sync_parent(&path, DirectorySync::IfSupported)?;
    staged.commit(&path, DirectorySync::IfSupported)
}

/// The text of a document, with its checksum.
pub(crate) fn encode(document: &impl Serialize) -> io::Result<Vec<u8>> {
    let json = serde_json::to_string_pretty(document)? + "\n";
    let body = json.strip_prefix("{\n").expect("a document is a JSON object").as_bytes();
    Ok([header(body).as_bytes(), body].concat())
}

/// Reads a document. Returns `None` if it does not exist.
pub(super) fn load<T: DeserializeOwned>(dir: &Path, name: &str) -> anyhow::Result<Option<T>> {
    let text = match fs::read(dir.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.with_context(|| format!("cannot read {name}"))?,
    };
    parse(&text, name).map(Some)
}

/// Verifies and decodes the text of the document `name`.
pub(crate) fn parse<T: DeserializeOwned>(text: &[u8], name: &str) -> anyhow::Result<T> {
    #[derive(Deserialize)]
    struct Versioned {
        format: u32,
    }
    let body = text.splitn(3, |&byte| byte == b'\n').nth(2).unwrap_or_default();
    let is_intact = text.starts_with(header(body).as_bytes());
    ensure!(is_intact, "{name} is damaged or truncated: its checksum does not match");
    let invalid = || format!("{name} is invalid");
    let Versioned { format } = serde_json::from_slice(text).with_context(invalid)?;
    ensure!(
        (FORMAT_KEYS..=FORMAT_DELETES).contains(&format),
        "it has backup format {format}, and this build reads formats up to {FORMAT_DELETES}; use \
         a newer release"
    );
    serde_json::from_slice(text).with_context(invalid)
}

/// The first two lines of a document.
pub(crate) fn header(body: &[u8]) -> String {
    format!("{{\n  \"checksum\": \"{}\",\n", hex(xxh3_128(body)))
}

/// Formats ascending numbers as `0-3, 7`. The list is shortened if it is also `listed_in` some place.
pub fn ranges(numbers: &[u16], listed_in: Option<&str>) -> String {
    let most = listed_in.map_or(numbers.len(), |_| RANGES_NAMED_MAX);
    let runs = numbers.chunk_by(|a, b| a.checked_add(1) == Some(*b));
    let named = runs.take(most + 1).enumerate().map(|(index, run)| match run {
        [first, .., last] if index < most => format!("{first}-{last}"),
        [only] if index < most => only.to_string(),
        _ => format!("and more, listed in {}", listed_in.unwrap_or_default()),
    });
    named.collect::<Vec<_>>().join(", ")
}
