//! Reads every intact batch of an engine's journals, including those after a damaged one.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use crate::store::journal::{self, Batch, Fault, Item};
use crate::store::point::Secret;
use crate::types::CommitNumber;

/// The least that is added to the window at a time.
const WINDOW_BYTES: usize = 1 << 20;
/// Bytes of one read, and so the most that a bad sector takes with it.
const READ_BYTES: usize = 64 << 10;

/// A replay in progress.
pub(super) struct Replay {
    /// Evidence that durable writes are missing.
    pub(super) problems: Vec<String>,
    secret: Secret,
    /// The commit that the next batch follows.
    commit: CommitNumber,
    sequence: Option<u64>,
}

/// The part of a journal that is in memory: `bytes[at..]` is unread.
struct Window {
    file: File,
    len: u64,
    /// The file offset of `bytes[0]`.
    start: u64,
    bytes: Vec<u8>,
    at: usize,
    has_bad_sectors: bool,
}

impl Replay {
    /// Passes each write and its sequence number to `apply`, oldest first. `flushed` is the newest
    /// commit in the tables.
    pub(super) fn run(
        engine: &Path,
        secret: Secret,
        flushed: CommitNumber,
        mut apply: impl FnMut(u64, Item),
    ) -> Self {
        let mut replay = Self { problems: Vec::new(), secret, commit: flushed, sequence: None };
        let Ok(journals) = journal::journals(engine) else {
            replay.problems.push("the journals cannot be listed".to_owned());
            return replay;
        };
        for path in journals {
            let name = path.file_name().unwrap_or_default().display();
            let problem = match Window::open(&path) {
                Ok(window) => replay.read(window, &mut apply),
                Err(error) => Some(format!("cannot be read: {error}")),
            };
            replay.problems.extend(problem.map(|problem| format!("the journal {name} {problem}")));
        }
        replay
    }

    /// Reads one journal and returns its first problem. A torn write at the end is not a problem.
    fn read(&mut self, mut window: Window, apply: &mut impl FnMut(u64, Item)) -> Option<String> {
        let (mut problem, mut skipped_from) = (None, None);
        loop {
            let offset = window.offset();
            let batch = match journal::parse(window.rest(), self.secret) {
                Ok(batch) if skipped_from.is_none() || self.is_genuine(&batch) => batch,
                Err(Fault::Short) if window.extend() => continue,
                _ if window.rest().is_empty() => break,
                _ => {
                    skipped_from.get_or_insert(offset);
                    window.skip_to(journal::START);
                    continue;
                }
            };
            let is_in_order = journal::in_order(self.sequence, batch.sequence);
            if let Some(from) = skipped_from.take() {
                problem.get_or_insert_with(|| format!("is corrupt at byte {from}"));
            } else if !is_in_order || journal::lost_before(batch.point, Some(self.commit)) {
                problem.get_or_insert_with(|| format!("lacks writes before byte {offset}"));
            }
            // The checksum does not cover the sequence number, so the position in the file decides.
            let sequence = match self.sequence {
                Some(previous) if !is_in_order => previous.saturating_add(1),
                _ => batch.sequence,
            };
            self.sequence = Some(sequence);
            self.commit = batch.point.map_or(self.commit, |it| it.point.number);
            journal::items(&window.rest()[..batch.len]).for_each(|item| apply(sequence, item));
            window.at += batch.len;
        }
        problem.or_else(|| window.has_bad_sectors.then(|| "has unreadable sectors".to_owned()))
    }

    /// Whether a batch that was found by searching is one of this journal's, and not part of a value.
    fn is_genuine(&self, batch: &Batch) -> bool {
        batch.point.is_some() && journal::in_order(self.sequence, batch.sequence)
    }
}

impl Window {
    fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let len = file.metadata()?.len();
        Ok(Self { file, len, start: 0, bytes: Vec::new(), at: 0, has_bad_sectors: false })
    }

    fn rest(&self) -> &[u8] {
        &self.bytes[self.at..]
    }

    fn offset(&self) -> u64 {
        self.start + self.at as u64
    }

    /// Moves to the next occurrence of `byte`, or to the end of the window.
    fn skip_to(&mut self, byte: u8) {
        let next = self.rest()[1..].iter().position(|other| *other == byte);
        self.at = next.map_or(self.bytes.len(), |next| self.at + 1 + next);
    }

    /// At least doubles the unread bytes. Returns false at the end of the file.
    fn extend(&mut self) -> bool {
        let from = self.start + self.bytes.len() as u64;
        if from >= self.len {
            return false;
        }
        self.start = self.offset();
        self.bytes.drain(..std::mem::take(&mut self.at));
        let held = self.bytes.len();
        let left = usize::try_from(self.len - from).unwrap_or(usize::MAX);
        self.bytes.extend_from_slice(&vec![0; left.min(held.max(WINDOW_BYTES))]);
        let offsets = (from..).step_by(READ_BYTES);
        for (part, offset) in self.bytes[held..].chunks_mut(READ_BYTES).zip(offsets) {
            self.has_bad_sectors |= self.file.read_exact_at(part, offset).is_err();
        }
        true
    }
}
