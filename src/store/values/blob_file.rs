//! Reads the engine's blob files. Its own reader always waits for the disk, needs an open engine, and
//! does not notice that a value belongs to another key.
//!
//! ```text
//!  file     value … ‖ "META" ‖ block of metadata ‖ table of contents        little-endian
//!  value    "BLOB" ‖ xxh3-128 of the last two fields ‖ sequence number (8) ‖ key's length (2)
//!           ‖ length (4) ‖ stored length (4) ‖ key ‖ the value, compressed with LZ4
//!  pointer  offset ‖ file ‖ stored length ‖ length                          varints
//! ```

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use lsm_tree::table::Block;
use lsm_tree::{CompressionType, Error, InternalValue, Result, Slice, ValueType};
use xxhash_rust::xxh3::xxh3_128;

use crate::journal::entries;

/// In the directory of the values' keyspace.
pub const DIRECTORY: &str = "blobs";
const MAGIC: &[u8] = b"BLOB";
const METADATA_MAGIC: &[u8] = b"META";
const HEADER_BYTES: usize = 38;
const CHECKSUM_AT: usize = 4;
const KEY_LENGTH_AT: usize = 28;
const LENGTH_AT: usize = 30;
const STORED_LENGTH_AT: usize = 34;

/// Where a value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pointer {
    pub file: u64,
    pub offset: u64,
    stored_len: usize,
    pub len: usize,
}

/// Reads a file from an offset on.
pub struct FromOffset<'a>(pub &'a File, pub u64);

impl Pointer {
    /// The pointer in an entry of the value index, if it has one.
    pub fn of(entry: &InternalValue) -> Result<Option<Self>> {
        if entry.key.value_type != ValueType::Indirection {
            return Ok(None);
        }
        let mut rest = &entry.value[..];
        let mut next =
            || prost::encoding::decode_varint(&mut rest).map_err(|_| Error::Unrecoverable);
        let (offset, file) = (next()?, next()?);
        let mut length = || usize::try_from(next()?).map_err(|_| Error::Unrecoverable);
        Ok(Some(Self { file, offset, stored_len: length()?, len: length()? }))
    }

    /// What the value takes of its file.
    pub fn file_bytes(self, key: &[u8]) -> usize {
        HEADER_BYTES + key.len() + self.stored_len
    }

    /// Reads and verifies the value. `file` must be at its offset.
    pub fn read(self, key: &[u8], file: impl Read) -> Result<Vec<u8>> {
        self.decode(key, &self.fetch(key, file)?).ok_or_else(|| self.corrupt())
    }

    /// Reads the value as it is stored. `file` must be at its offset.
    pub fn fetch(self, key: &[u8], mut file: impl Read) -> Result<Slice> {
        Ok(Slice::from_reader(&mut file, self.file_bytes(key))?)
    }

    /// The value in what [`Self::fetch`] has returned, unless that is corrupt.
    pub fn decode(self, key: &[u8], bytes: &[u8]) -> Option<Vec<u8>> {
        let (header, body) = bytes.split_at(HEADER_BYTES);
        let is_intact = header[CHECKSUM_AT..].starts_with(&xxh3_128(body).to_le_bytes());
        let stored = body.strip_prefix(key).filter(|_| is_intact)?;
        let mut value = vec![0; self.len];
        (lz4_flex::block::decompress_into(stored, &mut value).ok()? == self.len).then_some(value)
    }

    pub fn corrupt(self) -> Error {
        let Self { file, offset, .. } = self;
        let text = format!("the value at byte {offset} of blob file {file} is corrupt");
        io::Error::new(ErrorKind::InvalidData, text).into()
    }
}

impl Read for FromOffset<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read_at(buffer, self.1)?;
        self.1 += read as u64;
        Ok(read)
    }
}

pub fn path(keyspace: &Path, id: u64) -> PathBuf {
    keyspace.join(DIRECTORY).join(id.to_string())
}

/// The blob files in a keyspace's directory, listed or not.
pub fn ids(keyspace: &Path) -> io::Result<Vec<u64>> {
    let paths = entries(&keyspace.join(DIRECTORY))?;
    Ok(paths.iter().filter_map(|path| path.file_name()?.to_str()?.parse().ok()).collect())
}

/// Reads the parts of a file that the engine needs to open it.
pub fn verify_metadata(path: &Path) -> Result<()> {
    let mut file = File::open(path)?;
    let sections = sfa::Reader::from_reader(&mut file)?;
    let section = sections.toc().section(b"meta").ok_or(Error::Unrecoverable)?;
    file.seek(SeekFrom::Start(section.pos()))?;
    if Slice::from_reader(&mut file, METADATA_MAGIC.len())? != METADATA_MAGIC {
        return Err(Error::InvalidHeader("BlobFileMeta"));
    }
    Block::from_reader(&mut file, CompressionType::None).map(drop)
}

/// The keys and pointers of a file, up to its first unreadable header. No checksum has confirmed them.
pub fn contents(file: &File, id: u64) -> impl Iterator<Item = (Slice, Pointer)> {
    let (mut offset, end) = (0, file.metadata().map_or(0, |it| it.len()));
    std::iter::from_fn(move || {
        let mut rest = FromOffset(file, offset);
        let header = Slice::from_reader(&mut rest, HEADER_BYTES).ok()?;
        let length = |at: usize| header[at..].first_chunk().map(|it| u32::from_le_bytes(*it));
        let key_len = u16::from_le_bytes(*header[KEY_LENGTH_AT..].first_chunk()?);
        let key = Slice::from_reader(&mut rest, key_len.into()).ok()?;
        let (stored_len, len) = (length(STORED_LENGTH_AT)? as usize, length(LENGTH_AT)? as usize);
        let pointer = Pointer { file: id, offset, stored_len, len };
        offset += pointer.file_bytes(&key) as u64;
        (header.starts_with(MAGIC) && offset <= end).then_some((key, pointer))
    })
}
