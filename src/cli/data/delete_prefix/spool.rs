//! Holds what a scan has seen until it is deleted: in memory, and beyond that in a temporary file.

use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Seek as _, Write as _};

use bytes::Bytes;
use tempfile::SpooledTempFile;

use crate::data::key_space::Seen;

/// Enough for about 300,000 short keys, so that most deletes need no disk.
const MEMORY_BYTES_MAX: usize = 32 << 20;

pub(super) struct Spool(BufWriter<SpooledTempFile>);

/// Reads a spool from its start.
pub(super) struct Spooled(BufReader<SpooledTempFile>);

impl Spool {
    pub(super) fn new() -> Self {
        Self::with_memory(MEMORY_BYTES_MAX)
    }

    fn with_memory(bytes: usize) -> Self {
        Self(BufWriter::new(SpooledTempFile::new(bytes)))
    }

    pub(super) fn push(&mut self, seen: &Seen) -> io::Result<()> {
        for field in [&seen.key, &seen.context] {
            let length = u32::try_from(field.len()).map_err(io::Error::other)?;
            self.0.write_all(&length.to_le_bytes())?;
            self.0.write_all(field)?;
        }
        self.0.write_all(&seen.version.to_le_bytes())
    }

    pub(super) fn finish(self) -> io::Result<Spooled> {
        let mut file = self.0.into_inner().map_err(io::IntoInnerError::into_error)?;
        file.rewind()?;
        Ok(Spooled(BufReader::new(file)))
    }
}

impl Spooled {
    /// Up to `count` entries, and none at the end.
    pub(super) fn take(&mut self, count: usize) -> io::Result<Vec<Seen>> {
        let mut entries = Vec::new();
        while entries.len() < count && !self.0.fill_buf()?.is_empty() {
            let key = field(&mut self.0)?;
            let context = field(&mut self.0)?;
            entries.push(Seen { key, context, version: u64::from_le_bytes(array(&mut self.0)?) });
        }
        Ok(entries)
    }
}

fn field(reader: &mut impl Read) -> io::Result<Bytes> {
    let mut bytes = vec![0; u32::from_le_bytes(array(reader)?) as usize];
    reader.read_exact(&mut bytes)?;
    Ok(bytes.into())
}

fn array<const N: usize>(reader: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    reader.read_exact(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_come_back_in_order_from_memory_and_from_a_file() {
        let seen = |number: u8| Seen {
            key: vec![number; number.into()].into(),
            context: vec![0; (number % 3).into()].into(),
            version: u64::MAX - u64::from(number),
        };
        let entries: Vec<Seen> = (0..=u8::MAX).map(seen).collect();
        for (memory, is_in_file) in [(1 << 20, false), (100, true)] {
            let mut spool = Spool::with_memory(memory);
            for entry in &entries {
                spool.push(entry).unwrap();
            }
            let mut spooled = spool.finish().unwrap();
            assert_eq!(spooled.0.get_ref().is_rolled(), is_in_file);
            assert_eq!(spooled.take(200).unwrap(), entries[..200]);
            assert_eq!(spooled.take(200).unwrap(), entries[200..]);
            assert_eq!(spooled.take(200).unwrap(), []);
        }
    }
}
