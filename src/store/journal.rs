//! Parses and verifies the engine's journals before the engine opens them.
//!
//! The engine replays a journal up to the first unreadable batch, and silently truncates the file there. In the middle
//! of a journal, that drops every later batch. If a torn write happens to look complete, the engine does not open at
//! all. This module tells both cases from an ordinary torn tail:
//!
//! ```text
//!  ├ batch 7 ┤├ batch 8 ┤├ torn batch 9 ┄ zeros          ordinary: 9 was never acknowledged
//!  ├ batch 7 ┤├ ?????? ┤├ batch 9, "8 was synced" ┤      rollback: 8 was acknowledged
//! ```
//!
//! Each batch records the last commit that was synced when it was written. If an intact batch follows the damage, and
//! that commit is not before the damage, acknowledged writes are lost. An intact batch alone proves nothing: with
//! buffered durability, a power loss can leave a hole among unsynced batches.
//!
//! The engine's checksum does not cover a batch's sequence number, which orders the writes of a key. It rises from
//! batch to batch, so a number out of order shows corruption.
//!
//! The engine's format (version 3), little-endian:
//!
//! ```text
//!  batch  1 ‖ count (4) ‖ sequence number (8) ‖ entry … ‖ 3 ‖ xxh3-64 of the entries (8) ‖ "FJL" 3
//!  entry  2 ‖ type (1) ‖ compression (1) ‖ keyspace (8) ‖ key's length (2) ‖ value's (4)
//!           ‖ stored value's (4) ‖ key ‖ value           or       4 ‖ keyspace (8)
//! ```
//!
//! A journal is preallocated, so trailing zeros mean nothing.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use coterie_base::{ColdSort as _, CommitNumber};
use xxhash_rust::xxh3::Xxh3;

use super::loss::Loss;
use super::point::{BatchPoint, COMMIT_KEY, Secret};
use super::window::JournalBuffer;

pub(super) const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const CLEAR: u8 = 4;
const MAGIC: &[u8] = b"FJL\x03";
/// The engine's entry types, such as a plain value and a removal. 3 is unused.
const VALUE_TYPES: [u8; 4] = [0, 1, 2, 4];
const PLAIN_VALUE: u8 = 0;
/// None and LZ4.
const COMPRESSIONS: [u8; 2] = [0, 1];

/// A batch up to its first entry.
const HEAD_BYTES: usize = 13;

/// A generous bound on the sequence numbers that the engine uses for itself between two batches.
const SEQUENCE_GAP_MAX: u64 = 1 << 32;

/// Bytes read at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// A journal or a manifest could not be read, or a journal's tail could not be quarantined.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot {doing} the {what} {path}: check the disk; `coterie salvage` reads around bad sectors"
)]
pub struct JournalError {
    /// What was tried.
    pub doing: &'static str,
    /// What kind of file it is.
    pub what: &'static str,
    /// The file.
    pub path: PathBuf,
    /// The I/O error.
    pub source: io::Error,
}

/// One journal file.
#[derive(Clone, Debug)]
pub(super) struct Journal {
    /// The engine counts its journals from zero.
    pub id: u64,
    pub path: PathBuf,
}

/// Where the first batch of some journals is.
#[derive(Clone, Copy, Debug)]
pub(super) struct Start {
    pub journal: u64,
    pub sequence: u64,
}

/// What some consecutive journals hold, up to the first damage.
#[derive(Debug, Default)]
pub(super) struct Scan {
    pub loss: Option<Loss>,
    pub start: Option<Start>,
    pub first_commit: Option<BatchPoint>,
    pub last_commit: Option<CommitNumber>,
    pub last_sequence: Option<u64>,
    /// Unacknowledged writes at the end of a journal that would keep the engine from opening.
    torn_tails: Vec<(PathBuf, Range<u64>)>,
}

/// Reads journals, oldest first, and passes each intact write to `visit`. `secret` is that of the
/// data directory. It changes nothing.
///
/// # Errors
/// If a file cannot be read.
pub(super) fn scan(
    journals: &[Journal],
    secret: Secret,
    mut visit: impl FnMut(Item),
) -> Result<Scan, JournalError> {
    let mut scan = Scan::default();
    for journal in journals {
        let read = scan.read(journal, secret, &mut visit);
        read.map_err(|error| failure("read", &journal.path, error))?;
        if scan.loss.is_some() {
            break;
        }
    }
    Ok(scan)
}

impl Journal {
    /// Deletes a journal whose writes are all in tables.
    pub fn delete_left_over(&self) -> Result<(), JournalError> {
        std::fs::remove_file(&self.path).map_err(|error| failure("delete", &self.path, error))?;
        tracing::warn!(
            journal = %self.path.display(),
            "deleted a journal that was left over from an earlier copy of the data directory; \
             the tables have all of its writes",
        );
        Ok(())
    }
}

impl Scan {
    /// Copies each torn tail beside the engine's directory, and cuts it off.
    pub fn cut_torn_tails(&self, engine: &Path) -> Result<(), JournalError> {
        for (path, range) in &self.torn_tails {
            let tail = File::open(path).and_then(|file| read(&file, range.clone()));
            let tail = tail.map_err(|error| failure("read", path, error))?;
            quarantine_tail(engine, path, range.start, &tail)?;
        }
        Ok(())
    }

    fn read(
        &mut self,
        Journal { id, path }: &Journal,
        secret: Secret,
        visit: &mut impl FnMut(Item),
    ) -> io::Result<()> {
        let file = File::open(path)?;
        read_from_disk(&file);
        let end = written_len(&file)?;
        let mut window = JournalBuffer::new(&file, end);
        self.loss = loop {
            let cut = window.offset();
            let damaged = |at| Loss::DamagedJournal { path: path.clone(), cut, whole: at };
            match next_batch(&mut window, secret) {
                Ok(batch) if lost_before(batch.point, self.last_commit) => {
                    break Some(damaged(cut));
                }
                Ok(batch) if !in_order(self.last_sequence, batch.sequence) => {
                    break Some(Loss::DisorderedJournal { path: path.clone(), at: cut });
                }
                Ok(batch) => {
                    self.start.get_or_insert(Start { journal: *id, sequence: batch.sequence });
                    self.first_commit = self.first_commit.or(batch.point);
                    self.last_commit = batch.point.map(|it| it.point.number).or(self.last_commit);
                    self.last_sequence = Some(batch.sequence);
                    items(&window.rest()[..batch.len]).for_each(&mut *visit);
                    window.advance(batch.len);
                }
                Err(fault) => {
                    // The engine drops the other kinds of torn tail by itself. This one is only listed here: the caller
                    // cuts it off if the search below, and its other checks, find no loss.
                    if fault == Fault::LooksWhole {
                        self.torn_tails.push((path.clone(), cut..end));
                    }
                    let proof_at =
                        promised_behind(&mut window, self.last_commit, self.last_sequence, secret);
                    break proof_at.map(damaged);
                }
            }
        };
        // A failed read looks like damage, but says nothing about the data.
        window.close()
    }
}

/// Why the bytes are not a valid batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The bytes end before the batch does: the engine drops it.
    Short,
    /// The batch is torn: the engine drops it.
    Torn,
    /// Its framing is complete, but its count or checksum is wrong: the engine does not open.
    LooksWhole,
}

/// A batch with a valid checksum.
pub struct Batch {
    pub len: usize,
    /// Orders the writes of a key. The checksum does not cover it.
    pub sequence: u64,
    /// Its commit point, if the committer wrote it.
    pub(super) point: Option<BatchPoint>,
}

/// One write of a batch.
pub struct Item<'a> {
    pub(super) keyspace: u64,
    pub(super) key: &'a [u8],
    /// `None` removes the key.
    pub(super) value: Option<&'a [u8]>,
}

impl Item<'_> {
    /// The batch's commit point, if this item stores it.
    fn point(&self, secret: Secret) -> Option<BatchPoint> {
        // A record can have the same key, but its value fails the checksum, which includes the secret.
        let value = self.value.filter(|_| self.key == COMMIT_KEY)?;
        BatchPoint::decode(&Bytes::copy_from_slice(value), secret).ok()
    }
}

/// Whether a sequence number can follow `before`. The engine accepts any number, and a corrupt one would let an old
/// write win over newer ones.
pub(super) fn in_order(before: Option<u64>, sequence: u64) -> bool {
    before.is_none_or(|before| sequence > before && sequence - before <= SEQUENCE_GAP_MAX)
}

/// Whether a batch proves that a synced commit between `newest` and itself is missing.
pub(super) fn lost_before(batch: Option<BatchPoint>, newest: Option<CommitNumber>) -> bool {
    match (batch, newest) {
        (Some(batch), Some(newest)) => batch.synced > newest,
        // The oldest journal may begin with any number: those before it are in tables.
        (_, None) | (None, _) => false,
    }
}

/// Searches past the damage for an intact batch that proves that a lost commit had been synced. Returns its offset.
pub fn promised_behind(
    window: &mut JournalBuffer<impl Read + Seek>,
    newest: Option<CommitNumber>,
    sequence: Option<u64>,
    secret: Secret,
) -> Option<u64> {
    loop {
        window.skip_to(START);
        if window.rest().len() < HEAD_BYTES {
            window.extend();
        }
        let head = window.rest().get(..HEAD_BYTES)?;
        // A value can contain many start bytes, so the cheap test comes first.
        if in_order(sequence, number(&head[5..]))
            && let Ok(Batch { point: Some(batch), .. }) = next_batch(window, secret)
        {
            // With no intact batch before the damage, only this one's predecessor is known to be gone. The commit
            // before that, two below this one, then counts as the newest that has survived.
            let newest = newest.unwrap_or(CommitNumber(batch.point.number.0.saturating_sub(2)));
            if batch.synced > newest {
                return Some(window.offset());
            }
        }
    }
}

/// Reads the batch at the window's position, without moving past it.
fn next_batch(
    window: &mut JournalBuffer<impl Read + Seek>,
    secret: Secret,
) -> Result<Batch, Fault> {
    loop {
        match parse(window.rest(), secret) {
            Err(Fault::Short) if window.extend() => {}
            parsed => return parsed,
        }
    }
}

/// Reads the batch that `bytes` begin with.
pub fn parse(bytes: &[u8], secret: Secret) -> Result<Batch, Fault> {
    let mut rest = bytes;
    if take(&mut rest, 1)? != [START] {
        return Err(Fault::Torn);
    }
    let mut left = number(take(&mut rest, 4)?);
    let sequence = number(take(&mut rest, 8)?);
    let mut hasher = Xxh3::new();
    let mut point = None;
    loop {
        let entry = rest;
        match take(&mut rest, 1)?[0] {
            ITEM => point = item(&mut rest)?.point(secret).or(point),
            CLEAR => drop(take(&mut rest, 8)?),
            END => {
                let checksum = number(take(&mut rest, 8)?);
                if take(&mut rest, MAGIC.len())? != MAGIC {
                    return Err(Fault::Torn);
                }
                if left > 0 || checksum != hasher.digest() {
                    return Err(Fault::LooksWhole);
                }
                return Ok(Batch { len: bytes.len() - rest.len(), sequence, point });
            }
            _ => return Err(Fault::Torn),
        }
        hasher.update(&entry[..entry.len() - rest.len()]);
        left = left.checked_sub(1).ok_or(Fault::LooksWhole)?;
    }
}

/// The items of a batch that [`parse`] has accepted. The store never clears a keyspace, so every
/// entry is one.
pub fn items(batch: &[u8]) -> impl Iterator<Item = Item<'_>> {
    let mut rest = &batch[HEAD_BYTES..];
    std::iter::from_fn(move || {
        take(&mut rest, 1).ok().filter(|tag| tag[0] == ITEM)?;
        item(&mut rest).ok()
    })
}

/// Reads the item that follows an `ITEM` tag.
fn item<'a>(rest: &mut &'a [u8]) -> Result<Item<'a>, Fault> {
    let head = take(rest, 2)?;
    if !VALUE_TYPES.contains(&head[0]) || !COMPRESSIONS.contains(&head[1]) {
        return Err(Fault::Torn);
    }
    let keyspace = number(take(rest, 8)?);
    let key = number(take(rest, 2)?);
    let _unpacked = take(rest, 4)?;
    let value = number(take(rest, 4)?);
    let key = take(rest, usize::try_from(key).map_err(|_| Fault::Torn)?)?;
    let value = take(rest, usize::try_from(value).map_err(|_| Fault::Torn)?)?;
    Ok(Item { keyspace, key, value: (head[0] == PLAIN_VALUE).then_some(value) })
}

fn take<'a>(rest: &mut &'a [u8], len: usize) -> Result<&'a [u8], Fault> {
    let (taken, left) = rest.split_at_checked(len).ok_or(Fault::Short)?;
    *rest = left;
    Ok(taken)
}

/// A little-endian number of at most eight bytes.
fn number(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// The entries of a directory; none if it does not exist.
pub(super) fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    match std::fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

/// The journals of an engine's directory, oldest first.
pub(super) fn journals(engine: &Path) -> Result<Vec<Journal>, JournalError> {
    let mut found = Vec::new();
    for path in entries(engine).map_err(|error| failure("find", engine, error))? {
        let id = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".jnl"));
        if let Some(Ok(id)) = id.map(str::parse::<u64>) {
            found.push(Journal { id, path });
        }
    }
    found.cold_sort_by_key(|journal| journal.id);
    Ok(found)
}

/// Evicts a file from the page cache. After a failed fsync, the kernel keeps the unwritten pages and marks them clean,
/// so a restarted node would take them for durable.
fn read_from_disk(file: &File) {
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{Advice, fadvise};
        // Dirty pages cannot be evicted, so sync first. If that fails, reading reveals the missing data.
        let _ = file.sync_all();
        let _ = fadvise(file, 0, None, Advice::DontNeed);
    }
    #[cfg(not(target_os = "linux"))]
    let _ = file;
}

/// A file's length without the zeros at its end.
fn written_len(file: &File) -> io::Result<u64> {
    let (mut end, zeros) = (file.metadata()?.len(), vec![0; CHUNK_BYTES]);
    while end > 0 {
        let start = end.saturating_sub(CHUNK_BYTES as u64);
        let chunk = read(file, start..end)?;
        if !zeros.starts_with(&chunk) {
            return Ok(end - chunk.iter().rev().take_while(|byte| **byte == 0).count() as u64);
        }
        end = start;
    }
    Ok(0)
}

fn read(file: &File, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(range.end - range.start).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, range.start)?;
    Ok(bytes)
}

/// Copies a tail beside the engine's directory, durably, and cuts it off.
fn quarantine_tail(engine: &Path, path: &Path, cut: u64, tail: &[u8]) -> Result<(), JournalError> {
    let name = path.file_stem().unwrap_or_default().to_string_lossy();
    let quarantined = engine.with_file_name(format!("torn-{name}-{cut}"));
    super::directory::replace(&quarantined, tail)
        .map_err(|error| failure("quarantine", path, error))?;
    let file = OpenOptions::new().write(true).open(path);
    file.and_then(|file| file.set_len(cut).and_then(|()| file.sync_all()))
        .map_err(|error| failure("cut", path, error))?;
    tracing::warn!(
        journal = %path.display(), at = cut, bytes = tail.len(), copy = %quarantined.display(),
        "truncated a torn write at the end of a journal; it had not been acknowledged",
    );
    Ok(())
}

fn failure(doing: &'static str, path: &Path, source: io::Error) -> JournalError {
    JournalError { doing, what: "journal", path: path.into(), source }
}
