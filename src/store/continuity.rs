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
use coterie_base::{CommitNumber, SmallSet};
use lsm_tree::InternalValue;

use super::engine::Space;
use super::flush_note::{FLUSH_NOTE_KEY, FlushNote};
use super::journal::{self, Journal, JournalError, Scan};
use super::layout::index;
use super::loss::Loss;
use super::manifest;
use super::point::{BatchPoint, COMMIT_KEY, Secret};
use super::tables::{TableError, Tables};
use super::trees::ABSENT;
use super::values::{self, Stub};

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

/// The tables of an engine, with the commit number and the flush note that they store.
struct Engine<'a> {
    tables: &'a Tables,
    /// The IDs of records, hints and metadata.
    ids: [u64; 3],
    values_id: Option<u64>,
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
    /// The keyspaces in which they store a value. `check` adds those of the journals that it skips.
    written: SmallSet<u64>,
}

/// Examines `journals`, oldest first, against the tables of the keyspaces `ids`. Changes nothing. The outer error means
/// that the check could not be made, and the inner one that it has proved a loss.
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
    let engine = Engine { tables, ids, values_id: tables.values_id()?, secret, commit, note };

    let mut all = engine.read(journals)?;
    let Some(loss) = engine.find_gap(&mut all)? else {
        return engine.without_gap(all, &[]);
    };
    // The apparent gap may only lie after left-over journals. Try again without the oldest ones.
    for at in 1..journals.len() {
        // A journal of another history can have a lower number and newer commits. The tables lack those, so it is not
        // left over, and every further attempt would skip it too.
        if engine.read(&journals[at - 1..at])?.scan.last_commit > Some(commit) {
            break;
        }
        let mut tail = engine.read(&journals[at..])?;
        tail.written.extend(all.written.iter().copied());
        // Finding no gap is not enough: the skipped journals are deleted, so the tables must provably have their
        // writes.
        if engine.find_gap(&mut tail)?.is_none() && engine.has_all_before(&tail)? {
            return engine.without_gap(tail, &journals[..at]);
        }
    }
    Ok(Err(loss))
}

impl Engine<'_> {
    fn read(&self, journals: &[Journal]) -> Result<Tail, JournalError> {
        let mut note = self.note;
        let mut written = SmallSet::new();
        let scan = journal::scan(journals, self.secret, |item| {
            if item.value.is_some() {
                written.insert(item.keyspace);
            }
            if item.keyspace == self.id(Space::Meta) && item.key == FLUSH_NOTE_KEY {
                note = item.value.and_then(|it| FlushNote::decode(Bytes::copy_from_slice(it)));
            }
        })?;
        Ok(Tail { scan, note, written })
    }

    fn without_gap(
        &self,
        tail: Tail,
        left_over: &[Journal],
    ) -> Result<Result<Findings, Loss>, Unreadable> {
        let is_noted = [self.note, tail.note].into_iter().flatten().any(FlushNote::has_values);
        if let Some(loss) = values::find_loss(self.tables, is_noted)? {
            return Ok(Err(loss));
        }
        if let Some(loss) = self.find_half_write(&tail)? {
            return Ok(Err(loss));
        }
        let has_deleted_journal = tail.scan.start.is_some_and(|start| start.journal > 0);
        // Without a note, only sequence numbers can show that the tables have the records of the deleted journals.
        // Their failure to show it proves no loss, because the records may not have been written to for a while.
        let is_unproven = tail.note.is_none()
            && has_deleted_journal
            && !self.reaches(self.id(Space::Records), &tail)?;
        Ok(Ok(Findings { left_over: left_over.to_vec(), scan: tail.scan, is_unproven }))
    }

    /// Proof that writes are neither in the tables nor in these journals.
    fn find_gap(&self, tail: &mut Tail) -> Result<Option<Loss>, TableError> {
        let Scan { loss, start, first_commit, last_commit, .. } = &mut tail.scan;
        if loss.is_some() {
            return Ok(loss.take());
        }
        if journal::lost_before(*first_commit, Some(self.commit)) {
            return Ok(Some(
                self.gap(self.id(Space::Meta), "lacks writes that precede the journals"),
            ));
        }
        // The engine syncs the journal before it writes a table.
        if last_commit.is_some_and(|last| last < self.commit) {
            return Ok(Some(self.gap(self.id(Space::Meta), "is newer than the journals")));
        }
        let Some(note) = tail.note else { return Ok(None) };
        let oldest_journal = start.map_or(u64::MAX, |start| start.journal);
        for (id, flushed) in self.noted_ids().into_iter().zip(note.keyspaces) {
            let Some((id, flushed)) = id.zip(flushed) else { continue };
            let is_current = self.has_version(id, flushed.version_needed(oldest_journal));
            // An older list does no harm while the journals have everything that it lacks. That holds if no journal was
            // ever deleted, as they are numbered from zero, or if the tables reach the first batch of these journals.
            if oldest_journal > 0 && !is_current && !self.reaches(id, tail)? {
                return Ok(Some(self.gap(id, "lacks writes that precede the journals")));
            }
        }
        Ok(None)
    }

    /// A stub and its separated value are flushed at different times. If the journals end before their
    /// batch, the tables can have only one of the two.
    fn find_half_write(&self, tail: &Tail) -> Result<Option<Loss>, TableError> {
        let Some(values) = self.values_id else { return Ok(None) };
        // Every commit writes to the metadata.
        let end = match tail.scan.last_sequence {
            Some(last) => last,
            None => self.tables.highest_sequence(self.id(Space::Meta))?.unwrap_or(0),
        };
        let records = self.id(Space::Records);
        let is_stub = |entry: &InternalValue| Stub::decode(Space::Records, &entry.value).is_some();
        let ahead = if self.tables.has_after(values, end, |it| it.key.user_key != ABSENT)? {
            Some(values)
        } else {
            self.tables.has_after(records, end, is_stub)?.then_some(records)
        };
        Ok(ahead.map(|id| self.gap(id, "is newer than the journals")))
    }

    /// Proof that the tables have every write that precedes these journals.
    fn has_all_before(&self, tail: &Tail) -> Result<bool, TableError> {
        let Some(start) = tail.scan.start else { return Ok(false) };
        // Each keyspace needs one of three proofs: it has the table list of a note that was made after the skipped
        // journals were deleted; it is not the records and shows no sign of use; or its tables reach these journals.
        let note = tail.note.filter(|note| note.oldest_journal >= start.journal);
        for (at, id) in self.noted_ids().into_iter().enumerate() {
            let Some(id) = id else { continue };
            // A note without the values is from before the first one.
            let is_noted = note.is_some_and(|note| {
                note.keyspaces[at].is_none_or(|flushed| self.has_version(id, flushed.version))
            });
            let is_unused = id != self.id(Space::Records)
                && !tail.written.contains(&id)
                && self.tables.listed(id).is_empty();
            if !is_noted && !is_unused && !self.reaches(id, tail)? {
                return Ok(false);
            }
        }
        // The metadata has no note. Its proof is that the journals' first commit follows its own without a gap.
        match tail.scan.first_commit {
            Some(first) => Ok(first.point.number.0 <= self.commit.0 + 1),
            None => self.reaches(self.id(Space::Meta), tail),
        }
    }

    /// Whether a keyspace's sequence numbers prove that its tables have every write before the first batch of `tail`.
    fn reaches(&self, id: u64, tail: &Tail) -> Result<bool, TableError> {
        tail.scan.start.map_or(Ok(false), |start| self.tables.reach(id, start.sequence))
    }

    /// Whether a keyspace's table list has this version or a later one.
    fn has_version(&self, id: u64, version: u64) -> bool {
        manifest::version(&self.tables.directory(id)).is_some_and(|it| it >= version)
    }

    fn gap(&self, id: u64, how: &'static str) -> Loss {
        Loss::DamagedManifest { path: self.tables.directory(id), how }
    }

    /// The keyspaces of a flush note, in its order.
    fn noted_ids(&self) -> [Option<u64>; 3] {
        [Some(self.id(Space::Records)), Some(self.id(Space::Hints)), self.values_id]
    }

    fn id(&self, space: Space) -> u64 {
        self.ids[index(space)]
    }
}
