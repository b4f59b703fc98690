//! Reads that take none of the engine's locks.
//!
//! Every call into the engine takes the lock on its list of memtables and tables. Flushes and
//! compactions hold that lock across several fsyncs. Reads therefore use a *view*: a copy of
//! that list.
//!
//! A view shares the active memtable, so it sees new commits. Flushes and compactions move data
//! without changing it, and the view keeps the old copies alive. Only a new memtable makes a view
//! stale, and the engine counts those in an atomic that each read checks.
//!
//! Invariant: the contents of a keyspace change only through its active memtable.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::JoinHandle;

use bytes::Bytes;
use coterie_base::MemoryPart;
use coterie_base::sync::lock;
use fjall::Keyspace;
use lsm_tree::{
    AbstractTree as _, AnyTree, BlobFile, Cache, InternalValue, Memtable, SeqNo, Slice, Table, Tree,
};
use rustc_hash::FxHashMap;

use super::block_cache::{self, BlockCache, CacheSize};
use super::blocks::{Files, Reach};
use super::lookup::Lookup;
use super::memtables::Memtables;
use super::range::Source;
use super::seek;

/// Drops values on another thread: freeing a memtable is slow, and a table may delete its file.
type Disposal = Sender<Box<dyn Send>>;

/// The engine's tree of a keyspace, and its newest view.
type Latest = (Tree, Mutex<Arc<View>>);

/// The latest view of each keyspace.
pub(super) struct Views {
    keyspaces: Vec<Latest>,
    /// The view of the separated values, if their keyspace exists.
    values: OnceLock<Latest>,
    /// Locked for the whole of a refresh.
    memtables: Mutex<Memtables>,
    /// Their size at the last refresh, for callers that must not wait.
    memtable_bytes: AtomicU64,
    cache: Mutex<BlockCache>,
    disposal: Disposal,
    /// Last, because the thread ends only when the fields above are gone.
    _disposer: Disposer,
}

pub(super) struct View {
    /// The active memtable, then the sealed ones from newest to oldest.
    memtables: Vec<Arc<Memtable>>,
    /// The ID of the next memtable. `None` if a sealed one is missing: the engine does not hand
    /// those out, so a view has only those that it or its predecessors saw while they were active.
    valid_until: Option<u64>,
    /// The ID of the engine's table list.
    version: u64,
    /// From newest to oldest.
    runs: Vec<Vec<Table>>,
    /// The tables point into these, and a handle keeps its file on disk.
    blob_files: FxHashMap<u64, BlobFile>,
    files: Files,
    table_bytes: u64,
    blob_bytes: u64,
    /// The size of the tables' filters and indexes.
    index_bytes: u64,
    disposal: Disposal,
}

/// Waits for the disposal thread, so that no file is deleted after the store is closed.
struct Disposer(Option<JoinHandle<()>>);

impl Views {
    /// The disposal thread inherits the priority of the calling thread.
    pub fn new(keyspaces: &[Keyspace], cache: CacheSize) -> io::Result<Self> {
        let (disposal, disposed) = channel::<Box<dyn Send>>();
        let thread = std::thread::Builder::new().name("disposal".into());
        let thread = thread.spawn(move || disposed.into_iter().for_each(drop))?;
        let (mut memtables, cache) = (Memtables::default(), BlockCache::new(cache));
        let first = |keyspace| first_view(keyspace, &mut memtables, &cache, &disposal);
        let (keyspaces, values) = (keyspaces.iter().map(first).collect(), OnceLock::new());
        let (memtables, cache) = (Mutex::new(memtables), Mutex::new(cache));
        let (memtable_bytes, disposer) = (AtomicU64::new(0), Disposer(Some(thread)));
        Ok(Self {
            keyspaces,
            values,
            memtables,
            memtable_bytes,
            cache,
            disposal,
            _disposer: disposer,
        })
    }

    pub fn add_values(&self, values: &Keyspace) {
        let (mut memtables, cache) = (lock(&self.memtables), lock(&self.cache));
        self.values.get_or_init(|| first_view(values, &mut memtables, &cache, &self.disposal));
    }

    /// The value of a key, or `None` if the keyspace's view is stale.
    pub fn get(
        &self,
        keyspace: usize,
        key: &[u8],
        reach: Reach,
    ) -> Option<lsm_tree::Result<Option<Slice>>> {
        let (tree, view) = &self.keyspaces[keyspace];
        let view = lock(view).clone();
        view.is_valid(tree).then(|| view.get(key, reach))
    }

    /// The prefixes under which there may be a key, or `None` if the keyspace's view is stale.
    pub fn occupied(
        &self,
        keyspace: usize,
        prefixes: &[Bytes],
    ) -> Option<lsm_tree::Result<Vec<Bytes>>> {
        let (tree, view) = &self.keyspaces[keyspace];
        let view = lock(view).clone();
        view.is_valid(tree)
            .then(|| seek::occupied(&view.files, &view.memtables, &view.runs, prefixes))
    }

    /// Calls `begin` to choose what a read sees, and returns a view that has all of that. `None` if the
    /// keyspace's view is stale.
    pub fn covering<T>(
        &self,
        keyspace: usize,
        begin: impl FnOnce() -> T,
    ) -> Option<(Arc<View>, T)> {
        let (tree, view) = &self.keyspaces[keyspace];
        let view = lock(view).clone();
        let begun = begin();
        // Validated after `begin`: a view that is still current holds every write that the read may see.
        view.is_valid(tree).then_some((view, begun))
    }

    /// Like [`Self::covering`], for the separated values. The outer `None` means that their view is stale, and the
    /// inner one that they have no keyspace.
    pub fn covering_values<T>(&self, begin: impl FnOnce() -> T) -> Option<(Option<Arc<View>>, T)> {
        let Some((tree, view)) = self.values.get() else { return Some((None, begin())) };
        let view = lock(view).clone();
        let begun = begin();
        view.is_valid(tree).then_some((Some(view), begun))
    }

    /// For reads of a keyspace's tables outside a view.
    pub fn files(&self, keyspace: &Keyspace) -> Files {
        Files { tree: tree_of(keyspace).clone(), cache: lock(&self.cache).current().clone() }
    }

    /// How much the block cache has grown.
    pub fn cache_growth(&self) -> u64 {
        lock(&self.cache).growth()
    }

    /// The size of all tables and blob files at the last refresh.
    pub fn table_bytes(&self) -> u64 {
        self.all().map(|(_, view)| lock(view)).map(|view| view.table_bytes + view.blob_bytes).sum()
    }

    /// The size of the tables that point to separated values.
    pub fn value_index_bytes(&self) -> u64 {
        self.values.get().map_or(0, |(_, view)| lock(view).table_bytes)
    }

    /// The size of all memtables that had not been freed at the last refresh.
    pub fn memtable_bytes(&self) -> u64 {
        self.memtable_bytes.load(Ordering::Relaxed)
    }

    /// The store's block cache, and the one that the engine's keyspaces share.
    pub fn cache_memory(&self) -> [MemoryPart; 2] {
        let part = |name, cache: &Cache| MemoryPart::new(name, cache.size(), cache.capacity());
        let own = part("block_cache", lock(&self.cache).current());
        [own, part("engine_cache", &self.keyspaces[0].0.config.cache)]
    }

    /// Catches up with the engine, and frees what is no longer used. May wait for the disk.
    pub fn refresh(&self) {
        let mut memtables = lock(&self.memtables);
        let cache = self.fitted_cache();
        for (tree, latest) in self.all() {
            let old = lock(latest).clone();
            // A valid view is also replaced after a flush, a merge or a new block cache. It would still read correctly,
            // but would keep the old files or the old cache alive.
            let is_current = old.is_valid(tree)
                && old.version == tree.current_version().id()
                && Arc::ptr_eq(&old.files.cache, &cache);
            if !is_current {
                let new = Arc::new(View::of(tree, &old.memtables, cache.clone(), &self.disposal));
                memtables.hold(&new.memtables[0]);
                *lock(latest) = new;
            }
        }
        let unused = memtables.take_unused();
        self.memtable_bytes.store(memtables.bytes(), Ordering::Relaxed);
        if !unused.is_empty() {
            let _ = self.disposal.send(Box::new(unused));
        }
    }

    fn all(&self) -> impl Iterator<Item = &Latest> {
        self.keyspaces.iter().chain(self.values.get())
    }

    fn fitted_cache(&self) -> Arc<Cache> {
        let needed = self.all().map(|(_, view)| lock(view).index_bytes).sum();
        let mut cache = lock(&self.cache);
        cache.fit(needed);
        cache.current().clone()
    }
}

impl View {
    fn of(tree: &Tree, known: &[Arc<Memtable>], cache: Arc<Cache>, disposal: &Disposal) -> Self {
        // In this order, a concurrent flush can only make the tables repeat a memtable. A
        // concurrent rotation makes the view stale from the start.
        let active = tree.active_memtable();
        let sealed = tree.sealed_memtable_count();
        let version = tree.current_version();
        // IDs are consecutive, and the oldest memtables are flushed first.
        let sealed_ids = active.id.saturating_sub(sealed as u64)..active.id;
        let mut memtables = vec![active];
        memtables.extend(known.iter().filter(|known| sealed_ids.contains(&known.id)).cloned());
        let runs = version.iter_levels().flat_map(|level| level.iter());
        Self {
            valid_until: (memtables.len() == 1 + sealed).then_some(sealed_ids.end + 1),
            memtables,
            version: version.id(),
            runs: runs.map(|run| run.to_vec()).collect(),
            blob_files: version.blob_files.iter().map(|file| (file.id(), file.clone())).collect(),
            blob_bytes: version.blob_files.on_disk_size(),
            files: Files { tree: tree.clone(), cache },
            index_bytes: version.iter_tables().map(block_cache::index_bytes).sum(),
            table_bytes: version.iter_tables().map(|table| table.metadata.file_size).sum(),
            disposal: disposal.clone(),
        }
    }

    pub fn sources(&self) -> Vec<Source<'_>> {
        let memtables = self.memtables.iter().map(|it| Source::Memtable(it));
        memtables.chain(self.runs.iter().map(|it| Source::Run(&self.files, it))).collect()
    }

    pub fn files(&self) -> &Files {
        &self.files
    }

    pub fn blob_file(&self, id: u64) -> Option<&BlobFile> {
        self.blob_files.get(&id)
    }

    /// The newest entry of a key before a sequence number, unless it is a removal. That number must
    /// have been chosen after the view was made, because it is applied only to the memtables.
    pub fn entry(
        &self,
        key: &[u8],
        seqno: SeqNo,
        reach: Reach,
    ) -> lsm_tree::Result<Option<InternalValue>> {
        let mut newest = self.memtables.iter().find_map(|memtable| memtable.get(key, seqno));
        if newest.is_none() {
            newest = Lookup::new(&self.files, key, reach).in_runs(&self.runs)?;
        }
        Ok(newest.filter(|entry| !entry.is_tombstone()))
    }

    fn is_valid(&self, tree: &Tree) -> bool {
        self.valid_until == Some(tree.memtable_id_counter.get())
    }

    fn get(&self, key: &[u8], reach: Reach) -> lsm_tree::Result<Option<Slice>> {
        Ok(self.entry(key, SeqNo::MAX, reach)?.map(|entry| entry.value))
    }
}

impl Drop for View {
    /// A request thread may hold the last reference.
    fn drop(&mut self) {
        let contents = (std::mem::take(&mut self.memtables), std::mem::take(&mut self.runs));
        let blob_files = std::mem::take(&mut self.blob_files);
        let Files { tree, cache } = &mut self.files;
        // This may be the last handle of a replaced block cache. The engine's cache only fills the field meanwhile.
        let cache = std::mem::replace(cache, tree.config.cache.clone());
        let _ = self.disposal.send(Box::new((contents, blob_files, cache)));
    }
}

impl Drop for Disposer {
    fn drop(&mut self) {
        if let Some(thread) = self.0.take() {
            let _ = thread.join();
        }
    }
}

fn first_view(
    keyspace: &Keyspace,
    memtables: &mut Memtables,
    cache: &BlockCache,
    disposal: &Disposal,
) -> Latest {
    let tree = tree_of(keyspace);
    let view = View::of(tree, &[], cache.current().clone(), disposal);
    memtables.hold(&view.memtables[0]);
    (tree.clone(), Mutex::new(Arc::new(view)))
}

fn tree_of(keyspace: &Keyspace) -> &Tree {
    match &keyspace.tree {
        AnyTree::Standard(tree) => tree,
        AnyTree::Blob(tree) => &tree.index,
    }
}
