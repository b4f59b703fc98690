//! Blocks: the unit of compression in a data file.

use std::io::{self, BufRead, Read as _, Write as _};

use bytes::Bytes;
use coterie_protocol::codec::Reader;
use flate2::Compression;
use flate2::bufread::DeflateDecoder;
use flate2::write::DeflateEncoder;

use super::entry::BackupEntry;

const STORED: u8 = 0;
const DEFLATED: u8 = 1;
/// A block is closed at this size. Larger blocks compress no better with a 32 KiB window.
const FULL_BYTES: usize = 256 << 10;
/// Bounds the reader's memory. It is far above `limits.record_bytes`, which merges can exceed.
const BYTES_MAX: u32 = 1 << 30;
/// After a block that barely compressed, this many are stored without trying. Compression takes
/// most of a backup's CPU time, and is slowest on such data.
const SKIPPED_BLOCKS: u8 = 7;

/// Collects entries, and encodes them as blocks.
#[derive(Default)]
pub(crate) struct BlockEncoder {
    entries: u32,
    body: Vec<u8>,
    skip: u8,
}

impl BlockEncoder {
    pub(crate) fn add(&mut self, entry: &BackupEntry) {
        entry.encode(&mut self.body);
        self.entries += 1;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries == 0
    }

    pub(super) fn is_full(&self) -> bool {
        self.body.len() >= FULL_BYTES
    }

    /// Encodes the collected entries, and starts the next block.
    pub(crate) fn take(&mut self) -> io::Result<Vec<u8>> {
        if self.body.len() > BYTES_MAX as usize {
            return Err(io::Error::other("a key's values exceed 1 GiB"));
        }
        let deflated = self.deflate()?;
        let (method, payload) = deflated.as_ref().map_or((STORED, &self.body), |it| (DEFLATED, it));
        let length = u32::try_from(payload.len()).map_err(io::Error::other)?;
        let block = [&[method][..], &self.entries.to_le_bytes(), &length.to_le_bytes(), payload];
        let block = block.concat();
        self.entries = 0;
        self.body.clear();
        Ok(block)
    }

    fn deflate(&mut self) -> io::Result<Option<Vec<u8>>> {
        if self.skip > 0 {
            self.skip -= 1;
            return Ok(None);
        }
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(&self.body)?;
        let deflated = encoder.finish()?;
        if deflated.len() > self.body.len() / 8 * 7 {
            self.skip = SKIPPED_BLOCKS;
        }
        Ok((deflated.len() < self.body.len()).then_some(deflated))
    }
}

/// Reads the entries of the next block. Returns `None` at the end of the input.
pub(crate) fn read_block(input: &mut impl BufRead) -> io::Result<Option<Vec<BackupEntry>>> {
    if input.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let (mut method, mut entries, mut length) = ([0], [0; 4], [0; 4]);
    for field in [&mut method[..], &mut entries, &mut length] {
        input.read_exact(field)?;
    }
    let mut payload = input.take(u32::from_le_bytes(length).min(BYTES_MAX).into());
    let mut body = Vec::with_capacity(2 * FULL_BYTES);
    match method[0] {
        STORED => payload.read_to_end(&mut body)?,
        DEFLATED => {
            DeflateDecoder::new(&mut payload).take(BYTES_MAX.into()).read_to_end(&mut body)?
        }
        other => return Err(io::Error::other(format!("unknown compression method {other}"))),
    };
    if payload.limit() > 0 {
        return Err(io::Error::other("a block is shorter than its header says"));
    }
    let mut reader = Reader::new(Bytes::from(body));
    let entries = (0..u32::from_le_bytes(entries)).map(|_| BackupEntry::decode(&mut reader));
    let entries = entries.collect::<Result<_, _>>().map_err(io::Error::other)?;
    reader.end().map_err(io::Error::other)?;
    Ok(Some(entries))
}
