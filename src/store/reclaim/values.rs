//! Finds the garbage in blob files, and reclaims it in steps of bounded size.
//!
//! The value index is small, so the garbage is counted exactly. The count only chooses which values
//! to move: if it is wrong, space is wasted, but no value is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coterie_base::{ColdSort as _, InsertAll as _};
use fjall::{AbstractTree as _, Keyspace};
use lsm_tree::merge::Merger;
use lsm_tree::{InternalValue, SeqNo, Table, UserKey};

use super::garbage::Scope;
use crate::compaction::{BOTTOM, Levels, Moved, Turn, give_way};
use crate::trees::{Halt, Trees};
use crate::values::blob_file::Pointer;

/// A step rewrites the index twice, so it moves at least this many times its size, if there is room.
const STEP_INDEXES: u64 = 8;

type Entries<'a> = Box<dyn Iterator<Item = lsm_tree::Result<InternalValue>> + 'a>;

/// The bytes of one blob file.
#[derive(Clone, Copy, Debug)]
struct FileUse {
    id: u64,
    total: u64,
    live: u64,
}

/// One pass over the blob files that exist at its start.
pub struct ValuesPass<'a> {
    pub trees: &'a Arc<Trees>,
    pub keyspace: &'a Keyspace,
    /// A file is rewritten if one byte in this many is garbage.
    pub one_in: u64,
    /// The pass ends once it has freed this much.
    pub goal: u64,
    /// The bytes that the steps have freed.
    pub freed: u64,
}

impl FileUse {
    fn garbage(self) -> u64 {
        self.total.saturating_sub(self.live)
    }
}

impl ValuesPass<'_> {
    /// Rewrites the files with the largest share of garbage first, and each at most once.
    pub fn run(&mut self) -> Result<(), Halt> {
        self.trees.flush(self.keyspace)?;
        let mut left: BTreeSet<u64> =
            self.keyspace.tree.current_version().blob_files.list_ids().copied().insert_all();
        while self.freed < self.goal {
            // The compactor takes a turn for each keyspace, so alternating with it would starve the records.
            give_way(self.trees)?;
            let turn = Turn::take(self.trees, self.keyspace)?;
            let mut files = survey(self.trees, self.keyspace, Scope::Tables)?;
            files.retain(|it| left.contains(&it.id) && it.garbage() > it.total / self.one_in);
            if files.is_empty() {
                break;
            }
            // The key is the live share of the file in 1,024ths, so the files that are cheapest to empty come first.
            files.cold_sort_by_key(|it| (it.live << 10) / it.total);
            let chosen = self.choose(&turn, &files)?;
            let ids: BTreeSet<u64> = chosen.iter().map(|it| it.id).insert_all();
            let mut moved = Vec::new();
            for_each_live(self.trees, self.keyspace, Scope::Tables, |key, pointer| {
                if ids.contains(&pointer.file) {
                    moved.push(Moved { key, len: pointer.len });
                }
            })?;
            let freed = turn.relocate(moved, chosen.iter().map(|it| it.live).sum())?;
            tracing::debug!(files = ids.len(), freed, "rewrote blob files to reclaim disk space");
            self.freed += freed;
            left.retain(|id| !ids.contains(id));
        }
        Ok(())
    }

    /// As many of the files as one step may write, and at least one.
    fn choose(&self, turn: &Turn<'_>, files: &[FileUse]) -> Result<Vec<FileUse>, Halt> {
        let index = turn.index_bytes();
        let least = files.iter().map(|it| it.live).min().unwrap_or(0);
        turn.check_room(index + least)?;
        let room = turn.room() - index;
        // Other compactions wait for the step, so it writes at most half of the space that is reserved for them.
        let longest = turn.reserve().bytes().min(room) / 2;
        let step = turn.step_bytes().max(STEP_INDEXES * index).min(longest);
        let (mut chosen, mut live, mut garbage) = (Vec::new(), 0, 0);
        for file in files.iter().filter(|it| it.live <= room) {
            let is_enough = self.freed + garbage >= self.goal || live + file.live > step;
            // A file without live values costs nothing.
            if is_enough && file.live > 0 && !chosen.is_empty() {
                break;
            }
            (live, garbage) = (live + file.live, garbage + file.garbage());
            chosen.push(*file);
        }
        Ok(chosen)
    }
}

/// The bytes of blob files that no read can return.
pub fn garbage(trees: &Trees, keyspace: &Keyspace) -> Result<u64, Halt> {
    Ok(survey(trees, keyspace, Scope::TablesAndMemtable)?.into_iter().map(FileUse::garbage).sum())
}

fn survey(trees: &Trees, keyspace: &Keyspace, scope: Scope) -> Result<Vec<FileUse>, Halt> {
    // The files first: one that a flush adds afterwards must not look empty.
    let mut files = BTreeMap::new();
    for file in keyspace.tree.current_version().blob_files.iter() {
        let total = file.path().metadata()?.len();
        files.insert(file.id(), FileUse { id: file.id(), total, live: 0 });
    }
    for_each_live(trees, keyspace, scope, |key, pointer| {
        if let Some(file) = files.get_mut(&pointer.file) {
            file.live += pointer.file_bytes(&key) as u64;
        }
    })?;
    Ok(files.into_values().collect())
}

/// Visits the pointers that nothing has overwritten or removed, in key order.
fn for_each_live(
    trees: &Trees,
    keyspace: &Keyspace,
    scope: Scope,
    mut visit: impl FnMut(UserKey, Pointer),
) -> Result<(), Halt> {
    let memtable = (scope == Scope::TablesAndMemtable).then(|| keyspace.tree.active_memtable());
    let runs = Levels::of(keyspace).runs_above(BOTTOM + 1);
    let runs = runs.iter().map(|run| Box::new(run.iter().flat_map(scan)) as Entries<'_>);
    let mut last = None;
    for entry in Merger::new(runs.collect()) {
        trees.check_open()?;
        let entry = entry?;
        let key = &entry.key.user_key;
        // The versions of a key come newest first.
        let is_newest = last.replace(key.clone()).is_none_or(|last| last != *key)
            && memtable.as_ref().is_none_or(|it| it.get(key, SeqNo::MAX).is_none());
        if is_newest && let Some(pointer) = Pointer::of(&entry)? {
            visit(entry.key.user_key, pointer);
        }
    }
    Ok(())
}

fn scan(table: &Table) -> Entries<'_> {
    match table.scan() {
        Ok(entries) => Box::new(entries),
        Err(error) => Box::new(std::iter::once(Err(error))),
    }
}
