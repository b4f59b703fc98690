//! Loads the value that a stub stands for.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use bytes::Bytes;
use fjall::{Keyspace, Readable as _, Snapshot};
use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::{Block, BlockOffset};
use lsm_tree::{Checksum, GlobalTableId, SeqNo, Slice};

use super::blob_file::{FromOffset, Pointer};
use super::stub::Stub;
use crate::blocks::{Keep, PageCache, Reach};
use crate::range::to_bytes;
use crate::view::View;

/// Tells blob files from tables in the block cache.
const BLOB_FILE_BIT: u64 = 1 << 63;

/// The separated values at one moment.
#[derive(Clone, Copy)]
pub enum Values<'a> {
    /// The keyspace does not exist.
    None,
    /// Those that were written before a sequence number.
    View(&'a View, SeqNo),
    /// While the view is stale.
    Engine(&'a Keyspace, &'a Snapshot),
}

/// Why a read has no result.
#[derive(Debug)]
pub enum ReadFault {
    /// The value of a stub is not there. That is damage only if no commit ran during the read.
    Unmatched,
    /// The disk has returned the value, but with other bytes than were written.
    Corrupt,
    Engine(fjall::Error),
}

impl Values<'_> {
    pub fn load(
        self,
        key: &[u8],
        stub: Stub,
        reach: Reach,
        keep: Keep,
    ) -> Result<Bytes, ReadFault> {
        let entry = match self {
            Self::None => None,
            Self::View(view, seqno) => match view.entry(key, seqno, reach)? {
                Some(entry) => Some(match Pointer::of(&entry)? {
                    Some(pointer) => follow(view, key, pointer, reach, keep)?,
                    None => shared(entry.value),
                }),
                None => None,
            },
            Self::Engine(keyspace, snapshot) => snapshot.get(keyspace, key)?.map(shared),
        };
        // The stub and the value are separate reads. The tag keeps the value of another write from being returned.
        let mut value = entry.filter(|entry| stub.matches(entry)).ok_or(ReadFault::Unmatched)?;
        value.truncate(stub.value_bytes());
        Ok(value)
    }
}

impl From<fjall::Error> for ReadFault {
    fn from(error: fjall::Error) -> Self {
        Self::Engine(error)
    }
}

impl From<lsm_tree::Error> for ReadFault {
    fn from(error: lsm_tree::Error) -> Self {
        Self::Engine(error.into())
    }
}

impl From<ReadFault> for fjall::Error {
    fn from(fault: ReadFault) -> Self {
        match fault {
            ReadFault::Unmatched => {
                io::Error::new(ErrorKind::InvalidData, "a separated value is missing").into()
            }
            ReadFault::Corrupt => {
                io::Error::new(ErrorKind::InvalidData, "a separated value is corrupt").into()
            }
            ReadFault::Engine(error) => error,
        }
    }
}

/// Reads a value through the block cache, where it is kept like a data block.
fn follow(
    view: &View,
    key: &[u8],
    pointer: Pointer,
    reach: Reach,
    keep: Keep,
) -> Result<Bytes, ReadFault> {
    let files = view.files();
    let id = GlobalTableId::from((files.tree.id, pointer.file | BLOB_FILE_BIT));
    let offset = BlockOffset(pointer.offset);
    if let Some(block) = files.cache.get_block(id, offset) {
        return Ok(shared(block.data));
    }
    let value = read(view, key, pointer, reach)?;
    if matches!(keep, Keep::All) {
        let length = u32::try_from(value.len()).unwrap_or(u32::MAX);
        let header = Header {
            block_type: BlockType::Data,
            checksum: Checksum::from_raw(0),
            data_length: length,
            uncompressed_length: length,
        };
        files.cache.insert_block(id, offset, Block { header, data: Slice::new(&value) });
    }
    Ok(value.into())
}

fn read(view: &View, key: &[u8], pointer: Pointer, reach: Reach) -> Result<Vec<u8>, ReadFault> {
    let tree = &view.files().tree;
    let id = GlobalTableId::from((tree.id, pointer.file));
    let descriptors = tree.config.descriptor_table.as_ref();
    match (reach, descriptors.and_then(|it| it.access_for_blob_file(&id))) {
        // Opening a file may wait for the disk too.
        (Reach::BlockCache, _) | (Reach::PageCache, None) => {
            Err(lsm_tree::Error::from(io::Error::from(ErrorKind::WouldBlock)).into())
        }
        (Reach::PageCache, Some(file)) => {
            Ok(pointer.read(key, PageCache { file: &file, offset: pointer.offset })?)
        }
        (Reach::Disk(delay), open) => {
            let file = match open {
                Some(file) => file,
                None => {
                    let listed = view.blob_file(pointer.file).ok_or_else(|| pointer.corrupt())?;
                    let file = Arc::new(File::open(listed.path()).map_err(lsm_tree::Error::from)?);
                    descriptors.inspect(|it| it.insert_for_blob_file(id, file.clone()));
                    file
                }
            };
            std::thread::sleep(delay);
            let bytes = pointer.fetch(key, FromOffset(&file, pointer.offset))?;
            pointer.decode(key, &bytes).ok_or(ReadFault::Corrupt)
        }
    }
}

fn shared(entry: Slice) -> Bytes {
    let all = 0..entry.len();
    to_bytes(entry, all)
}
