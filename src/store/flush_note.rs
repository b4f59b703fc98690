//! A note in the journal that says which tables the journal relies on.
//!
//! The engine deletes a journal once its writes are in tables, and does not record that. A directory
//! whose tables were copied earlier than its journals would therefore open without those writes.
//! Sequence numbers cannot show the gap, because a keyspace need not be written to, and a merge can
//! drop its newest entries. The version of a table list only rises, so the note names versions.
//!
//! Metadata needs no note: every commit writes its number there. Builds that do not know the note
//! ignore it, and it stays true while they run.
//!
//! ```text
//!  format (1) ‖ oldest journal (8) ‖ records ‖ hints ‖ values, if they have a keyspace       little-endian
//!  each keyspace: version (8) ‖ journal with unflushed writes (8; all ones if there is none)
//! ```

use bytes::{BufMut as _, Bytes};
use coterie_protocol::codec::Reader;
use fjall::{AbstractTree as _, Keyspace};

use super::engine::Space;
use super::journal;
use super::layout::index;
use super::trees::{Halt, Trees};

/// Where the note is stored in the metadata.
pub(super) const FLUSH_NOTE_KEY: &[u8] = b"flushed";
const FORMAT: u8 = 1;
const NO_JOURNAL: u64 = u64::MAX;

/// The state of an engine at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FlushNote {
    /// Every write of an earlier journal was in the tables.
    pub oldest_journal: u64,
    /// Records, hints and separated values. No value is separated before a note has all three.
    pub keyspaces: [Option<Flushed>; 3],
}

/// The state of one keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Flushed {
    /// The version of its table list.
    pub version: u64,
    /// That version lacks writes which are in this journal or an earlier one.
    pub unflushed_in: Option<u64>,
}

/// Keeps the note up to date.
#[derive(Default)]
pub(super) struct FlushNotes {
    written: Option<FlushNote>,
    /// For each keyspace, the ID of its oldest memtable when that note was made.
    oldest_memtables: [Option<u64>; 3],
}

impl Flushed {
    /// The oldest version that the table list can have if the journals start with this one.
    pub fn version_needed(self, oldest_journal: u64) -> u64 {
        let must_have_flushed = self.unflushed_in.is_some_and(|journal| journal < oldest_journal);
        self.version + u64::from(must_have_flushed)
    }
}

impl FlushNote {
    pub fn decode(bytes: Bytes) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        reader.u8().ok().filter(|format| *format == FORMAT)?;
        let oldest_journal = reader.u64().ok()?;
        let mut keyspace = || {
            let version = reader.u64().ok()?;
            let unflushed_in = Some(reader.u64().ok()?).filter(|it| *it != NO_JOURNAL);
            Some(Flushed { version, unflushed_in })
        };
        Some(Self { oldest_journal, keyspaces: [Some(keyspace()?), Some(keyspace()?), keyspace()] })
    }

    pub fn has_values(self) -> bool {
        self.keyspaces[2].is_some()
    }

    fn encode(self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        out.put_u64_le(self.oldest_journal);
        for keyspace in self.keyspaces.into_iter().flatten() {
            out.put_u64_le(keyspace.version);
            out.put_u64_le(keyspace.unflushed_in.unwrap_or(NO_JOURNAL));
        }
        out
    }
}

impl FlushNotes {
    /// Writes a note if the last one is out of date.
    pub fn maintain(&mut self, trees: &Trees) -> Result<(), Halt> {
        let meta = &trees.keyspaces[index(Space::Meta)];
        // Metadata without a commit number would look like a loss.
        if meta.tree.get_highest_seqno().is_none() {
            return Ok(());
        }
        let (note, oldest_memtables) = self.observe(trees).ok_or(Halt::Behind)?;
        if self.written != Some(note) {
            trees.insert_own(Space::Meta, FLUSH_NOTE_KEY, &note.encode())?;
        }
        *self = Self { written: Some(note), oldest_memtables };
        Ok(())
    }

    /// `None` if a table list has changed meanwhile.
    fn observe(&self, trees: &Trees) -> Option<(FlushNote, [Option<u64>; 3])> {
        let [records, hints, _] = &trees.keyspaces;
        let keyspaces = [Some(records), Some(hints), trees.values()];
        let versions_now = || keyspaces.map(|it| it.map(version));
        let versions = versions_now();
        let is_unflushed = keyspaces.map(|it| it.is_some_and(has_unflushed_writes));
        let oldest_memtables = keyspaces.map(|it| it.map(oldest_memtable));
        // Listed afterwards, so that the newest journal is no older than any of those writes.
        let journals = journal::journals(trees.disk.directory()).ok()?;
        let oldest_journal = journals.first()?.id;
        let newest_journal = journals.last()?.id;
        let flushed = |at: usize| {
            // While the same memtable is still unflushed, the earlier note's journal stays, because it is the tighter
            // bound. The memtable decides and not the version, because a merge raises the version too, but flushes
            // nothing.
            let before = self.written.filter(|_| self.oldest_memtables[at] == oldest_memtables[at]);
            let since = before.and_then(|note| note.keyspaces[at]?.unflushed_in);
            let unflushed_in = since.or(is_unflushed[at].then_some(newest_journal));
            Some(Flushed { version: versions[at]?, unflushed_in })
        };
        let note = FlushNote { oldest_journal, keyspaces: std::array::from_fn(flushed) };
        // A note must describe one moment, or its claims could make a sound directory look like a loss.
        (versions_now() == versions).then_some((note, oldest_memtables))
    }
}

fn version(keyspace: &Keyspace) -> u64 {
    keyspace.tree.current_version().id()
}

/// If a memtable is sealed meanwhile, the result is too high, which looks like a flush.
fn oldest_memtable(keyspace: &Keyspace) -> u64 {
    let sealed = keyspace.tree.sealed_memtable_count() as u64;
    keyspace.tree.active_memtable().id.saturating_sub(sealed)
}

fn has_unflushed_writes(keyspace: &Keyspace) -> bool {
    keyspace.tree.active_memtable().size() > 0 || keyspace.tree.sealed_memtable_count() > 0
}
