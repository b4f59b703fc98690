//! Merges and moves the tables of one keyspace, within the free space.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use coterie_base::InsertAll as _;
use fjall::{AbstractTree as _, Keyspace};
use lsm_tree::compaction::{Choice, MoveDown, PullDown};
use lsm_tree::{BlobFile, InternalValue, Table};

use super::filter::{Filter, Moved};
use super::levels::{BOTTOM, Levels, TOP_LEVEL_MIN, bytes_of};
use super::strategies::{self, LEVEL_0_TABLES, Strategy};
use crate::space::{Reading, Reserve, is_full};
use crate::trees::{ABSENT, Halt, Trees};
use crate::values::blob_file;
use crate::{journal, layout, manifest};

/// How long a merge waits for its input files to go, in steps that double. A scan may still read them.
const RELEASE_WAITS: std::ops::Range<u32> = 0..8;

/// The exclusive right to compact, applied to one keyspace. Flushes go on meanwhile.
pub struct Turn<'a> {
    pub(super) trees: &'a Arc<Trees>,
    pub(super) keyspace: &'a Keyspace,
    disk: Reading,
    /// Held while no flush may add to level 0.
    pub(super) no_flush: Cell<Option<MutexGuard<'a, ()>>>,
    _exclusive: MutexGuard<'a, ()>,
}

/// A compaction that a strategy has chosen.
pub(super) struct Plan {
    pub strategy: Strategy,
    pub input: Vec<Table>,
    /// The most that it writes. Zero if it only moves its input.
    pub bytes: u64,
    /// What it is expected to drop. The estimate is relied on only if all of `bytes` does not fit.
    pub garbage: u64,
    /// Entries are dropped if one of these runs has their key.
    pub newer: Vec<Vec<Table>>,
    /// Separated values that it writes to new blob files.
    pub moved: Vec<Moved>,
}

impl Plan {
    pub fn new(strategy: Strategy, input: Vec<Table>, bytes: u64) -> Self {
        Self { strategy, input, bytes, garbage: 0, newer: Vec::new(), moved: Vec::new() }
    }
}

impl<'a> Turn<'a> {
    /// Waits for the turn, and closes the gaps that an earlier merge or rewrite has left between the levels.
    pub fn take(trees: &'a Arc<Trees>, keyspace: &'a Keyspace) -> Result<Self, Halt> {
        let exclusive = trees.take_turn();
        trees.check_open()?;
        let disk = trees.disk.read(trees.usage());
        let turn = Self { trees, keyspace, disk, no_flush: Cell::new(None), _exclusive: exclusive };
        // A gap changes no read, so a lack of space to close it must not prevent the merges that could make room.
        match turn.close_gaps() {
            Ok(()) | Err(Halt::NoRoom(_)) => Ok(turn),
            Err(halt) => Err(halt),
        }
    }

    pub fn levels(&self) -> Levels {
        Levels::of(self.keyspace)
    }

    pub fn reserve(&self) -> Reserve {
        self.disk.reserve
    }

    pub fn table_bytes(&self) -> u64 {
        self.reserve().table_bytes().min(layout::table_bytes_max(self.keyspace))
    }

    /// Whether the top level is far larger than ordinary compaction leaves it. It is false once no level may be added
    /// above the top one, because adding one is the remedy.
    pub(super) fn is_top_oversized(&self) -> bool {
        let levels = self.levels();
        levels.top() > TOP_LEVEL_MIN && levels.bytes(levels.top()) > self.reserve().bytes() * 2
    }

    /// The most that a merge may write.
    pub fn room(&self) -> u64 {
        self.disk.merge_room
    }

    pub fn check_room(&self, bytes: u64) -> Result<(), Halt> {
        if bytes <= self.room() { Ok(()) } else { Err(Halt::NoRoom(bytes)) }
    }

    /// Runs the strategy's choice. Returns false if it has none, or if that does not fit.
    pub(super) fn run_if_it_fits(&self, strategy: Strategy) -> Result<bool, Halt> {
        match self.plan(strategy).map(|plan| self.run(plan)) {
            Some(Ok(_)) => Ok(true),
            Some(Err(Halt::NoRoom(_))) | None => Ok(false),
            Some(Err(halt)) => Err(halt),
        }
    }

    /// Compacts level 0 or the top level, if one of them is over its size. Returns whether it did. It does nothing
    /// while the top level is oversized, so that the caller goes on to `empty_level_0`, which starts a new level above
    /// it.
    pub fn compact_near_top(&self) -> Result<bool, Halt> {
        Ok(!self.is_top_oversized()
            && self.run_if_it_fits(strategies::top_only(self.table_bytes()))?)
    }

    /// Merges level 0 into the top level, or into a new one above it if the two are too large together.
    /// The merge is expected to drop `garbage` bytes of level 0. Returns the bytes that it freed.
    pub fn empty_level_0(&self, garbage: u64) -> Result<u64, Halt> {
        let levels = self.levels();
        let (top, count) = (levels.top(), levels.tables(0).count());
        let top_bytes = levels.bytes(top);
        let bytes = levels.bytes(0).saturating_sub(garbage) + top_bytes;
        drop(levels);
        if count == 0 {
            return Ok(0);
        }
        let is_too_large = bytes > self.reserve().merge_bytes().min(self.room());
        // A new level spares rewriting the top one. That helps only if the top one has data, and is allowed only while
        // the empty levels that a rewrite needs remain above it.
        let strategy: Strategy = if is_too_large && top_bytes > 0 && top > TOP_LEVEL_MIN {
            Arc::new(PullDown(0, top - 1))
        } else {
            self.check_room(bytes)?;
            let count = self.pad_level_0(count, top_bytes)?;
            strategies::level_0(count, top_bytes, self.table_bytes())
        };
        self.run(Plan { garbage, ..self.plan(strategy).ok_or(Halt::Behind)? })
    }

    /// Adds tables without effect until merging level 0 yields tables of the usual size. Returns how many it has.
    ///
    /// `strategies::level_0` writes tables of at least `top_bytes / count`, so a small count would make them too large.
    /// Each added table only removes a key that never exists.
    fn pad_level_0(&self, count: usize, top_bytes: u64) -> Result<u8, Halt> {
        let count = u8::try_from(count).unwrap_or(u8::MAX);
        let wanted = u8::try_from(top_bytes / self.table_bytes()).unwrap_or(u8::MAX);
        let wanted = wanted.min(LEVEL_0_TABLES).max(count);
        for _ in count..wanted {
            self.add_to_level_0(vec![InternalValue::new_tombstone(ABSENT, 0)])?;
        }
        Ok(wanted)
    }

    /// What the strategy would do now, if anything.
    pub(super) fn plan(&self, strategy: Strategy) -> Option<Plan> {
        let (tree, version) = (&self.keyspace.tree, self.keyspace.tree.current_version());
        #[expect(clippy::default_trait_access, reason = "the engine does not export the type")]
        let (ids, is_merge) =
            match strategy.choose(&version, tree.tree_config(), &Default::default()) {
                Choice::Merge(input) => (input.table_ids, true),
                Choice::Move(input) => (input.table_ids, false),
                Choice::DoNothing | Choice::Drop(_) => return None,
            };
        let input: Vec<Table> =
            version.iter_tables().filter(|it| ids.contains(&it.id())).cloned().collect();
        let bytes = if is_merge { bytes_of(&input) } else { 0 };
        (!input.is_empty()).then_some(Plan::new(strategy, input, bytes))
    }

    /// Runs a compaction and deletes its input. Returns the bytes that it freed.
    pub(super) fn run(&self, plan: Plan) -> Result<u64, Halt> {
        let Plan { strategy, input, bytes, garbage, newer, moved } = plan;
        let least = bytes.saturating_sub(garbage);
        let (trees, tree) = (self.trees, &self.keyspace.tree);
        let first_output = tree.next_table_id();
        let filter =
            Filter { trees: Arc::clone(trees), keyspace: self.keyspace.clone(), newer, moved };
        let mut blob_files: Vec<_> = tree.current_version().blob_files.iter().cloned().collect();
        // Claimed before the merge, so that commits and flushes leave room for its output.
        let _claim = trees.disk.claim(least..=bytes, trees.usage()).ok_or(Halt::NoRoom(least))?;
        self.write(bytes, || filter.during(|| tree.compact(strategy, trees.watermark())))?;

        let levels = self.levels();
        let listed: BTreeSet<u64> =
            (0..=BOTTOM).flat_map(|at| levels.tables(at)).map(Table::id).insert_all();
        // New tables in level 0 come from concurrent flushes, not from this merge.
        let output =
            (1..=BOTTOM).flat_map(|at| levels.tables(at)).filter(|it| it.id() >= first_output);
        let replaced: Vec<Table> =
            input.into_iter().filter(|it| !listed.contains(&it.id())).collect();
        let freed = bytes_of(&replaced).saturating_sub(bytes_of(output));
        drop(levels);
        let version = tree.current_version();
        blob_files.retain(|file| !version.blob_files.contains_key(file.id()));
        drop(version);
        let sizes = blob_files.iter().filter_map(|file| Some(file.path().metadata().ok()?.len()));
        let freed = freed + sizes.sum::<u64>();
        self.release(replaced, blob_files)?;
        Ok(freed)
    }

    /// Whoever drops a table last deletes its file. That should not be a commit, or happen under a
    /// lock that commits take, so the tables are held until the engine has let go of them.
    fn release(&self, tables: Vec<Table>, blob_files: Vec<BlobFile>) -> Result<(), Halt> {
        let paths = tables.iter().map(|table| table.path.to_path_buf());
        let paths: Vec<_> = paths.chain(blob_files.iter().map(|it| it.path().into())).collect();
        self.trees.release_old_versions()?;
        drop((tables, blob_files));
        for wait in RELEASE_WAITS {
            if !paths.iter().any(|path| path.exists()) {
                break;
            }
            std::thread::sleep(Duration::from_millis(1 << wait));
            self.trees.release_old_versions()?;
        }
        Ok(())
    }

    /// Writes sorted entries as a table, and puts that on top of level 0.
    pub(super) fn add_to_level_0(&self, entries: Vec<InternalValue>) -> Result<(), Halt> {
        let (trees, tree) = (self.trees, &self.keyspace.tree);
        let bytes = entries.iter().map(|entry| entry.value.len() as u64).sum();
        let _claim = trees.disk.claim(bytes..=bytes, trees.usage()).ok_or(Halt::NoRoom(bytes))?;
        self.write(bytes, || match tree.flush_to_tables(entries.into_iter().map(Ok))? {
            Some((tables, _)) => tree.register_tables(&tables, None, None, &[], 0),
            None => Ok(()),
        })
    }

    /// Moves a sorted run to an empty level. Reads search the levels from the top. If the run passes other levels, the
    /// caller must therefore make sure that no older entry ends up above a newer one of its key.
    pub(super) fn move_level(&self, from: u8, to: u8) -> Result<(), Halt> {
        let levels = self.levels();
        if levels.runs(from).len() > 1 || !levels.is_empty(to) {
            return Err(Halt::Behind);
        }
        // A move writes only a table list. The empty claim releases ballast for that if the disk is full.
        let _claim = self.trees.disk.claim(0..=0, self.trees.usage());
        self.write(0, || self.keyspace.tree.compact(Arc::new(MoveDown(from, to)), 0))
    }

    /// Moves the sorted levels down until no empty one lies below or between them.
    pub(super) fn close_gaps(&self) -> Result<(), Halt> {
        let (levels, mut free) = (self.levels(), BOTTOM);
        for level in (1..=BOTTOM).rev().filter(|level| !levels.is_empty(*level)) {
            if level < free {
                self.move_level(level, free)?;
            }
            free -= 1;
        }
        Ok(())
    }

    /// Runs an operation that writes tables or their list. If it fails, its output is deleted, which
    /// the engine would keep until a restart.
    fn write(
        &self,
        bytes: u64,
        operation: impl FnOnce() -> lsm_tree::Result<()>,
    ) -> Result<(), Halt> {
        let tree = &self.keyspace.tree;
        let first_output = tree.next_table_id();
        let last_blob_file = blob_file::ids(self.keyspace.path())?.into_iter().max();
        let Err(error) = operation() else { return Ok(()) };
        self.trees.check_open()?;
        let has_no_room = matches!(&error, lsm_tree::Error::Io(error) if is_full(error));
        // Before the output is deleted, because the engine's present size is what reveals a quota.
        if has_no_room {
            self.trees.disk.on_write_refused();
        }
        if let Err(error) = self.delete_output(first_output, last_blob_file) {
            self.trees.failure.get_or_init(|| error.to_string());
            return Err(error.into());
        }
        // At least one byte is reported, because `Disk::want` takes zero to mean that compaction is not blocked.
        Err(if has_no_room { Halt::NoRoom(bytes.max(1)) } else { error.into() })
    }

    /// Deletes the unlisted tables from this ID on, and the unlisted blob files after that one. The others
    /// come from flushes, which hold the flush lock from before they take an ID until their files are listed.
    fn delete_output(&self, first_output: u64, last_blob_file: Option<u64>) -> io::Result<()> {
        let (tree, directory) = (&self.keyspace.tree, self.keyspace.path());
        // This turn may already hold the flush lock, which is not reentrant.
        self.no_flush.set(None);
        let _no_flush = tree.get_flush_lock();
        let listed: BTreeSet<u64> =
            tree.current_version().iter_tables().map(Table::id).insert_all();
        let blob_files: BTreeSet<u64> =
            tree.current_version().blob_files.list_ids().copied().insert_all();
        let stored = {
            let _no_change = tree.get_version_history_lock();
            [manifest::tables, manifest::blob_files]
                .map(|ids| ids(directory).map(BTreeSet::from_iter))
        };
        // If the list on disk differs from that in memory, it may name the output, and deleting that would lose data.
        if stored.each_ref().map(Option::as_ref) != [Some(&listed), Some(&blob_files)] {
            return Err(io::Error::other("a failed compaction has changed the stored table list"));
        }
        for path in journal::entries(&directory.join("tables"))? {
            let id = path.file_name().and_then(|name| name.to_str()?.parse::<u64>().ok());
            if id.is_some_and(|id| id >= first_output && !listed.contains(&id)) {
                std::fs::remove_file(path)?;
            }
        }
        for id in blob_file::ids(directory)? {
            if Some(id) > last_blob_file && !blob_files.contains(&id) {
                std::fs::remove_file(blob_file::path(directory, id))?;
                // An open file would keep its space.
                let open = tree.tree_config().descriptor_table.as_ref();
                open.inspect(|it| it.remove_for_blob_file(&(tree.id(), id).into()));
            }
        }
        Ok(())
    }
}
