//! Loads the blocks of a table through the block cache, and can decline to wait for the disk.
//!
//! The engine ends a block with the entry that fills it, so a large value shares its block with up to 4 KiB of the
//! small entries before it. Those are read from the block's *outline*: a copy without the last value. It is made
//! when the block is first loaded, and is cached like a block. Small reads thus load a large value only once. It is
//! unrelated to the outline of a record, which a stub holds.

use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::filter::block::FilterBlock;
use lsm_tree::table::{Block, BlockHandle, BlockOffset, DataBlock, IndexBlock};
use lsm_tree::{
    Cache, CompressionType, GlobalTableId, InternalValue, Result, SeqNo, Slice, Table, Tree,
    ValueType,
};

/// A larger data block has an outline. The record cache takes records up to the same size.
pub(super) const SMALL_BLOCK_BYTES: usize = 16 << 10;
/// The engine's default: every so many entries of a block have their whole key.
const RESTART_INTERVAL: u8 = 16;

/// How far a read may go for a block. If that is not far enough, it fails.
#[derive(Clone, Copy, Debug)]
pub(super) enum Reach {
    BlockCache,
    PageCache,
    /// With an artificial delay for each read.
    Disk(Duration),
}

/// Which data blocks a read adds to the block cache, where they compete with filters and indexes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Keep {
    Nothing,
    Small,
    All,
}

/// Where the blocks of a tree's tables come from: its open files, and a cache.
#[derive(Clone)]
pub(super) struct Files {
    pub tree: Tree,
    pub cache: Arc<Cache>,
}

#[derive(Clone, Copy)]
pub(super) struct Blocks<'a> {
    pub files: &'a Files,
    pub table: &'a Table,
    pub reach: Reach,
}

/// A block that an index lists.
pub(super) struct Listed {
    pub handle: BlockHandle,
    pub last_seqno: SeqNo,
    index: Slice,
    last_key: Range<usize>,
}

/// All entries of a data block.
pub(super) struct Entries {
    pub block: DataBlock,
    /// Whether the value of the last one is left out.
    pub is_outline: bool,
}

/// An entry of a data block, with the place of its value.
pub(super) struct Decoded {
    pub key: Slice,
    pub seqno: SeqNo,
    pub kind: ValueType,
    pub value: Range<usize>,
}

impl Reach {
    pub const DISK: Self = Self::Disk(Duration::ZERO);
}

impl Listed {
    pub fn last_key(&self) -> &[u8] {
        &self.index[self.last_key.clone()]
    }
}

impl Blocks<'_> {
    /// The first data block that does not end before the key.
    pub fn find(self, key: &[u8]) -> Result<Option<Listed>> {
        // `tli` is the top-level index. It lists index blocks if the index is partitioned, and otherwise data blocks.
        match self.follow(self.table.regions.tli, key)? {
            Some(partition) if self.table.regions.index.is_some() => {
                self.follow(partition.handle, key)
            }
            found => Ok(found),
        }
    }

    /// The first block listed in an index that does not end before the key.
    pub fn follow(self, index: BlockHandle, key: &[u8]) -> Result<Option<Listed>> {
        Ok(listed(&self.index(index)?, Some(key)).next())
    }

    pub fn index(self, handle: BlockHandle) -> Result<IndexBlock> {
        self.block(handle, BlockType::Index, |_| true).map(IndexBlock::new)
    }

    pub fn filter(self, handle: BlockHandle) -> Result<FilterBlock> {
        self.block(handle, BlockType::Filter, |_| true).map(FilterBlock::new)
    }

    pub fn data(self, handle: BlockHandle, keep: Keep) -> Result<DataBlock> {
        let is_kept = |block: &Block| match keep {
            Keep::All if block.size() > SMALL_BLOCK_BYTES => true,
            // The page cache serves a small block quickly, and the record cache keeps what is read often.
            Keep::All | Keep::Small => {
                block.size() <= SMALL_BLOCK_BYTES && !matches!(self.reach, Reach::PageCache)
            }
            Keep::Nothing => false,
        };
        self.block(handle, BlockType::Data, is_kept).map(DataBlock::new)
    }

    /// A data block, or its outline if that is cached.
    pub fn entries(self, handle: BlockHandle, keep: Keep) -> Result<Entries> {
        // The outline is cached under the block's offset plus one, where no real block can start.
        let (cache, place) = (&self.files.cache, BlockOffset(*handle.offset() + 1));
        if let Some(outline) = cache.get_block(self.id(), place) {
            return Ok(Entries { block: DataBlock::new(outline), is_outline: true });
        }
        let block = self.data(handle, keep)?;
        if block.inner.size() > SMALL_BLOCK_BYTES {
            cache.insert_block(self.id(), place, outline(&block)?);
        }
        Ok(Entries { block, is_outline: false })
    }

    /// Whether each block has one entry, so that the index lists every key.
    pub fn are_single_entries(self) -> bool {
        self.table.metadata.item_count == self.table.metadata.data_block_count
    }

    fn block(
        self,
        handle: BlockHandle,
        kind: BlockType,
        is_kept: impl FnOnce(&Block) -> bool,
    ) -> Result<Block> {
        let (cache, metadata) = (&self.files.cache, &self.table.metadata);
        if let Some(block) = cache.get_block(self.id(), handle.offset()) {
            return Ok(block);
        }
        let compression = match kind {
            BlockType::Data => metadata.data_block_compression,
            BlockType::Index => metadata.index_block_compression,
            BlockType::Filter | BlockType::Meta => CompressionType::None,
        };
        let block = self.read(handle, compression)?;
        if block.header.block_type != kind {
            return Err(lsm_tree::Error::InvalidTag(("BlockType", block.header.block_type.into())));
        }
        if is_kept(&block) {
            cache.insert_block(self.id(), handle.offset(), block.clone());
        }
        Ok(block)
    }

    /// Reads and verifies a block.
    fn read(self, handle: BlockHandle, compression: CompressionType) -> Result<Block> {
        let files = self.files.tree.config.descriptor_table.as_ref();
        let open = files.and_then(|files| files.access_for_table(&self.id()));
        match (self.reach, open) {
            // Opening a file may wait for the disk too.
            (Reach::BlockCache, _) | (Reach::PageCache, None) => {
                Err(io::Error::from(ErrorKind::WouldBlock).into())
            }
            (Reach::PageCache, Some(file)) => {
                // A small block takes one call. Most of a large one goes straight to its final place.
                let buffered = (handle.size() as usize).min(SMALL_BLOCK_BYTES / 2);
                let rest = PageCache { file: &file, offset: *handle.offset() };
                Block::from_reader(&mut BufReader::with_capacity(buffered, rest), compression)
            }
            (Reach::Disk(delay), open) => {
                let file = match open {
                    Some(file) => file,
                    None => {
                        let file = Arc::new(File::open(&*self.table.path)?);
                        if let Some(files) = files {
                            files.insert_for_table(self.id(), file.clone());
                        }
                        file
                    }
                };
                if !delay.is_zero() {
                    std::thread::sleep(delay);
                }
                Block::from_file(&file, handle, compression)
            }
        }
    }

    fn id(self) -> GlobalTableId {
        GlobalTableId::from((self.files.tree.id, self.table.id()))
    }
}

/// The blocks that an index lists, from the first that does not end before a key.
pub(super) fn listed(index: &IndexBlock, from: Option<&[u8]>) -> impl Iterator<Item = Listed> {
    let mut entries = index.iter();
    let has_any = from.is_none_or(|key| entries.seek(key, SeqNo::MAX));
    entries.take_while(move |_| has_any).map(|entry| Listed {
        handle: BlockHandle::new(entry.offset, entry.size),
        last_seqno: entry.seqno,
        index: index.as_slice().clone(),
        // Index blocks store whole keys.
        last_key: entry.end_key.0..entry.end_key.1,
    })
}

/// The entries of a data block, from the first that is not before a key.
pub(super) fn decoded(block: &DataBlock, from: Option<&[u8]>) -> impl Iterator<Item = Decoded> {
    let (bytes, mut entries, mut key) = (block.as_slice(), block.iter(), Vec::new());
    if let Some(from) = from {
        entries.seek(from);
    }
    entries.map(move |entry| {
        key.clear();
        key.extend_from_slice(entry.prefix.map_or(&[], |shared| &bytes[shared.0..shared.1]));
        key.extend_from_slice(&bytes[entry.key.0..entry.key.1]);
        let value = entry.value.map_or(0..0, |value| value.0..value.1);
        Decoded { key: Slice::new(&key), seqno: entry.seqno, kind: entry.value_type, value }
    })
}

fn outline(block: &DataBlock) -> Result<Block> {
    let (bytes, count) = (block.as_slice(), block.len());
    let copy = |(number, entry): (usize, Decoded)| {
        let value = if number < count { &bytes[entry.value] } else { &[] };
        InternalValue::from_components(entry.key, value, entry.seqno, entry.kind)
    };
    let entries: Vec<_> = (1..).zip(decoded(block, None)).map(copy).collect();
    // The ratio of zero leaves out the block's optional hash index.
    let data = DataBlock::encode_into_vec(&entries, RESTART_INTERVAL, 0.0)?;
    // The cache charges this length.
    let uncompressed_length = u32::try_from(data.len()).unwrap_or(u32::MAX);
    Ok(Block { header: Header { uncompressed_length, ..block.inner.header }, data: data.into() })
}

/// Reads a file from an offset on, and fails where the page cache lacks it.
pub(super) struct PageCache<'a> {
    pub file: &'a File,
    pub offset: u64,
}

impl Read for PageCache<'_> {
    /// It also fails unless the file system supports `RWF_NOWAIT`.
    #[cfg(target_os = "linux")]
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        use rustix::io::{ReadWriteFlags, preadv2};
        let buffers = &mut [io::IoSliceMut::new(buffer)];
        let read = preadv2(self.file, buffers, self.offset, ReadWriteFlags::NOWAIT)?;
        self.offset += read as u64;
        Ok(read)
    }

    /// Other systems cannot restrict a read to the page cache.
    #[cfg(not(target_os = "linux"))]
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        let _ = (self.file, self.offset);
        Err(ErrorKind::Unsupported.into())
    }
}
