//! A point read of one table that can decline to wait for the disk.
//!
//! The engine's own lookup always waits. This one takes the same steps, and shares its block cache:
//!
//! ```text
//!  [filter index ─▶] filter ─▶ [top-level index ─▶] index ─▶ data block
//! ```
//!
//! The steps in brackets apply to partitioned filters and indexes.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::Duration;

use lsm_tree::table::block::BlockType;
use lsm_tree::table::filter::block::FilterBlock;
use lsm_tree::table::filter::standard_bloom::Builder as Filter;
use lsm_tree::table::{Block, BlockHandle, DataBlock, IndexBlock};
use lsm_tree::{CompressionType, GlobalTableId, InternalValue, Result, SeqNo, Table, Tree};

/// A data block up to this size is not cached if the page cache has it. It would displace filters and
/// indexes, and the record cache keeps the records that are read often. Its `RECORD_BYTES_MAX` is the same.
const CHEAP_BLOCK_BYTES: usize = 16 << 10;

/// How far a lookup may go for a block. If that is not far enough, it fails.
#[derive(Clone, Copy, Debug)]
pub(super) enum Reach {
    BlockCache,
    PageCache,
    /// With an artificial delay for each read.
    Disk(Duration),
}

/// The search for one key in the tables of a tree.
pub(super) struct Lookup<'a> {
    tree: &'a Tree,
    key: &'a [u8],
    hash: u64,
    reach: Reach,
}

/// A block that an index lists.
pub(super) struct Listed {
    pub handle: BlockHandle,
    /// Whether its last key starts with the key that is looked up.
    pub last_key_matches: bool,
}

impl<'a> Lookup<'a> {
    pub fn new(tree: &'a Tree, key: &'a [u8], reach: Reach) -> Self {
        Self { tree, key, hash: Filter::get_hash(key), reach }
    }

    /// The newest version of the key in sorted runs, which go from newest to oldest. It may be a tombstone.
    pub fn in_runs(&self, runs: &[Vec<Table>]) -> Result<Option<InternalValue>> {
        runs.iter().find_map(|run| self.in_run(run).transpose()).transpose()
    }

    fn in_run(&self, run: &[Table]) -> Result<Option<InternalValue>> {
        let at = run.partition_point(|table| &table.metadata.key_range.max()[..] < self.key);
        match run.get(at) {
            Some(table) if table.metadata.key_range.contains_key(self.key) => self.in_table(table),
            _ => Ok(None),
        }
    }

    fn in_table(&self, table: &Table) -> Result<Option<InternalValue>> {
        if !self.passes_filter(table)? {
            return Ok(None);
        }
        let Some(data) = self.data_block(table)? else { return Ok(None) };
        // A key's newest version comes first, so it is in the first block that can hold the key.
        let data = DataBlock::new(self.block(table, data.handle, BlockType::Data)?);
        Ok(data.point_read(self.key, SeqNo::MAX))
    }

    /// The first data block of a table that does not end before the key.
    pub fn data_block(&self, table: &Table) -> Result<Option<Listed>> {
        match self.follow(table, table.regions.tli)? {
            Some(partition) if table.regions.index.is_some() => {
                self.follow(table, partition.handle)
            }
            found => Ok(found),
        }
    }

    fn passes_filter(&self, table: &Table) -> Result<bool> {
        if let Some(filter) = &table.pinned_filter_block {
            return filter.maybe_contains_hash(self.hash);
        }
        let filter = match table.regions.filter_tli {
            Some(index) => self.follow(table, index)?.map(|filter| filter.handle),
            None => table.regions.filter,
        };
        let Some(filter) = filter else { return Ok(true) };
        let filter = FilterBlock::new(self.block(table, filter, BlockType::Filter)?);
        filter.maybe_contains_hash(self.hash)
    }

    /// The first block listed in an index that does not end before the key.
    fn follow(&self, table: &Table, index: BlockHandle) -> Result<Option<Listed>> {
        let index = IndexBlock::new(self.block(table, index, BlockType::Index)?);
        let mut entries = index.iter();
        if !entries.seek(self.key, SeqNo::MAX) {
            return Ok(None);
        }
        Ok(entries.next().map(|entry| Listed {
            handle: BlockHandle::new(entry.offset, entry.size),
            // Index blocks store whole keys.
            last_key_matches: index.as_slice()[entry.end_key.0..entry.end_key.1]
                .starts_with(self.key),
        }))
    }

    fn block(&self, table: &Table, handle: BlockHandle, kind: BlockType) -> Result<Block> {
        let id = GlobalTableId::from((self.tree.id, table.id()));
        if let Some(block) = table.cache.get_block(id, handle.offset()) {
            return Ok(block);
        }
        let block = self.uncached_block(table, handle, kind)?;
        let is_cheap = matches!((kind, self.reach), (BlockType::Data, Reach::PageCache))
            && block.size() <= CHEAP_BLOCK_BYTES;
        if !is_cheap {
            table.cache.insert_block(id, handle.offset(), block.clone());
        }
        Ok(block)
    }

    /// Reads and verifies a block, and leaves the block cache alone.
    pub fn uncached_block(
        &self,
        table: &Table,
        handle: BlockHandle,
        kind: BlockType,
    ) -> Result<Block> {
        let id = GlobalTableId::from((self.tree.id, table.id()));
        let compression = match kind {
            BlockType::Data => table.metadata.data_block_compression,
            BlockType::Index => table.metadata.index_block_compression,
            BlockType::Filter | BlockType::Meta => CompressionType::None,
        };
        let raw = self.read(table, id, handle)?;
        let block = Block::from_reader(&mut &raw[..], compression)?;
        if block.header.block_type != kind {
            return Err(lsm_tree::Error::InvalidTag(("BlockType", block.header.block_type.into())));
        }
        Ok(block)
    }

    fn read(&self, table: &Table, id: GlobalTableId, handle: BlockHandle) -> io::Result<Vec<u8>> {
        let files = self.tree.config.descriptor_table.as_ref();
        let open = files.and_then(|files| files.access_for_table(&id));
        let (offset, size) = (*handle.offset(), handle.size() as usize);
        match (self.reach, open) {
            // Opening a file may wait for the disk too.
            (Reach::BlockCache, _) | (Reach::PageCache, None) => Err(ErrorKind::WouldBlock.into()),
            (Reach::PageCache, Some(file)) => read_page_cache(&file, offset, size),
            (Reach::Disk(delay), open) => {
                let file = match open {
                    Some(file) => file,
                    None => {
                        let file = Arc::new(File::open(&*table.path)?);
                        if let Some(files) = files {
                            files.insert_for_table(id, file.clone());
                        }
                        file
                    }
                };
                if !delay.is_zero() {
                    std::thread::sleep(delay);
                }
                let mut raw = vec![0; size];
                file.read_exact_at(&mut raw, offset)?;
                Ok(raw)
            }
        }
    }
}

/// Fails unless the page cache holds all of the range and the file system supports `RWF_NOWAIT`.
#[cfg(target_os = "linux")]
pub(super) fn read_page_cache(file: &File, offset: u64, size: usize) -> io::Result<Vec<u8>> {
    use rustix::io::{ReadWriteFlags, preadv2};
    let mut raw = vec![0; size];
    let read = preadv2(file, &mut [io::IoSliceMut::new(&mut raw)], offset, ReadWriteFlags::NOWAIT)?;
    if read == size { Ok(raw) } else { Err(ErrorKind::WouldBlock.into()) }
}

/// Other systems cannot restrict a read to the page cache.
#[cfg(not(target_os = "linux"))]
pub(super) fn read_page_cache(_: &File, _: u64, _: usize) -> io::Result<Vec<u8>> {
    Err(ErrorKind::Unsupported.into())
}
