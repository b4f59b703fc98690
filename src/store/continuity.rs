//! Checks that the tables and the journals of a closed engine are one history without a gap.
//!
//! Copying a directory in two passes, or over an older one, mixes files of different ages:
//!
//! ```text
//!  sound       ├──── tables ────┤
//!                          ├──── journals ────┤
//!  torn copy   ├─ tables ─┤       ├─ journals ┤     writes are missing
//!  left over   ├──── tables ────────┤
//!                ├ journal ┤      ├─ journals ┤     nothing is missing
//! ```
//!
//! A loss is reported only on proof, because all nodes of a cluster may run this check after the same
//! power cut. A journal counts as left over only on proof, because it is then deleted.

use bytes::Bytes;

use super::engine::Space;
use super::flush_note::{FLUSH_NOTE_KEY, FlushNote, NOTED_SPACES};
use super::journal::{self, Journal, JournalError, Scan};
use super::layout::index;
use super::loss::Loss;
use super::manifest;
use super::point::{BatchPoint, COMMIT_KEY, Secret};
use super::tables::{TableError, Tables};
use crate::base::types::CommitNumber;

/// What the check has found in an engine without a gap.
pub(super) struct Findings {
    /// Journals that the engine had deleted, because its tables have their writes.
    pub left_over: Vec<Journal>,
    /// The other journals.
    pub scan: Scan,
    /// A build without flush notes has written the engine, and its records may have a gap.
    pub is_unproven: bool,
}

/// The check could not read a file.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unreadable {
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error(transparent)]
    Table(#[from] TableError),
}

/// The tables of an engine, and what they say of themselves.
struct Engine<'a> {
    tables: &'a Tables,
    /// The IDs of records, hints and metadata.
    ids: [u64; 3],
    secret: Secret,
    /// The newest commit in the tables of the metadata.
    commit: CommitNumber,
    note: Option<FlushNote>,
}

/// Some consecutive journals, up to the newest.
struct Tail {
    scan: Scan,
    /// The newest note in them, or else in the tables.
    note: Option<FlushNote>,
    has_hints: bool,
}

/// Examines `journals`, oldest first, against the tables of the keyspaces `ids`. Changes nothing.
pub(super) fn check(
    journals: &[Journal],
    tables: &Tables,
    ids: [u64; 3],
    secret: Secret,
) -> Result<Result<Findings, Loss>, Unreadable> {
    let meta = ids[index(Space::Meta)];
    let point = tables.get(meta, COMMIT_KEY)?.and_then(|it| BatchPoint::decode(&it, secret).ok());
    let commit = point.map_or_default(|it| it.point.number);
    let note = tables.get(meta, FLUSH_NOTE_KEY)?.and_then(FlushNote::decode);
    let engine = Engine { tables, ids, secret, commit, note };

    let mut all = engine.read(journals)?;
    let Some(loss) = engine.find_gap(&mut all)? else {
        return engine.without_gap(all, &[]).map(Ok);
    };
    for at in 1..journals.len() {
        // A journal of another history can have a lower number and newer commits.
        if engine.read(&journals[at - 1..at])?.scan.last_commit > Some(commit) {
            break;
        }
        let mut tail = engine.read(&journals[at..])?;
        tail.has_hints |= all.has_hints;
        if engine.find_gap(&mut tail)?.is_none() && engine.has_all_before(&tail)? {
            return engine.without_gap(tail, &journals[..at]).map(Ok);
        }
    }
    Ok(Err(loss))
}

impl Engine<'_> {
    fn read(&self, journals: &[Journal]) -> Result<Tail, JournalError> {
        let mut note = self.note;
        let mut has_hints = false;
        let scan = journal::scan(journals, self.secret, |item| {
            has_hints |= item.keyspace == self.id(Space::Hints) && item.value.is_some();
            if item.keyspace == self.id(Space::Meta) && item.key == FLUSH_NOTE_KEY {
                note = item.value.and_then(|it| FlushNote::decode(Bytes::copy_from_slice(it)));
            }
        })?;
        Ok(Tail { scan, note, has_hints })
    }

    fn without_gap(&self, tail: Tail, left_over: &[Journal]) -> Result<Findings, Unreadable> {
        let has_deleted_journal = tail.scan.start.is_some_and(|start| start.journal > 0);
        let is_unproven =
            tail.note.is_none() && has_deleted_journal && !self.reaches(Space::Records, &tail)?;
        Ok(Findings { left_over: left_over.to_vec(), scan: tail.scan, is_unproven })
    }

    /// Proof that writes are neither in the tables nor in these journals.
    fn find_gap(&self, tail: &mut Tail) -> Result<Option<Loss>, TableError> {
        let Scan { loss, start, first_commit, last_commit, .. } = &mut tail.scan;
        if loss.is_some() {
            return Ok(loss.take());
        }
        if journal::lost_before(*first_commit, Some(self.commit)) {
            return Ok(Some(self.gap(Space::Meta, "lacks writes that precede the journals")));
        }
        // The engine syncs the journal before it writes a table.
        if last_commit.is_some_and(|last| last < self.commit) {
            return Ok(Some(self.gap(Space::Meta, "is newer than the journals")));
        }
        let Some(note) = tail.note else { return Ok(None) };
        let oldest_journal = start.map_or(u64::MAX, |start| start.journal);
        for (space, flushed) in NOTED_SPACES.into_iter().zip(note.keyspaces) {
            let is_current = self.has_version(space, flushed.version_needed(oldest_journal));
            // An older list does no harm while the journals have everything that it lacks.
            if oldest_journal > 0 && !is_current && !self.reaches(space, tail)? {
                return Ok(Some(self.gap(space, "lacks writes that precede the journals")));
            }
        }
        Ok(None)
    }

    /// Proof that the tables have every write that precedes these journals.
    fn has_all_before(&self, tail: &Tail) -> Result<bool, TableError> {
        let Some(start) = tail.scan.start else { return Ok(false) };
        let note = tail.note.filter(|note| note.oldest_journal >= start.journal);
        for (at, space) in NOTED_SPACES.into_iter().enumerate() {
            let is_noted = note.is_some_and(|it| self.has_version(space, it.keyspaces[at].version));
            let is_unused = space == Space::Hints
                && !tail.has_hints
                && self.tables.listed(self.id(space)).is_empty();
            if !is_noted && !is_unused && !self.reaches(space, tail)? {
                return Ok(false);
            }
        }
        match tail.scan.first_commit {
            Some(first) => Ok(first.point.number.0 <= self.commit.0 + 1),
            None => self.reaches(Space::Meta, tail),
        }
    }

    fn reaches(&self, space: Space, tail: &Tail) -> Result<bool, TableError> {
        tail.scan.start.map_or(Ok(false), |start| self.tables.reach(self.id(space), start.sequence))
    }

    fn has_version(&self, space: Space, version: u64) -> bool {
        manifest::version(&self.tables.directory(self.id(space))).is_some_and(|it| it >= version)
    }

    fn gap(&self, space: Space, how: &'static str) -> Loss {
        Loss::DamagedManifest { path: self.tables.directory(self.id(space)), how }
    }

    fn id(&self, space: Space) -> u64 {
        self.ids[index(space)]
    }
}
