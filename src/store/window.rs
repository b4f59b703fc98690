//! Reads a journal through a buffer that is not much larger than its largest batch.

use std::io::{self, Read, Seek, SeekFrom};

/// The least that is added to the window at a time.
const WINDOW_BYTES: usize = 1 << 20;
/// Address space for the window, so that it grows without a copy. Untouched pages take no memory.
const RESERVED_BYTES: usize = 128 << 20;
/// Bytes of one read, and so the most that a bad sector takes with it.
const READ_BYTES: usize = 64 << 10;

/// The part of a journal that is in memory: `bytes[at..]` is unread.
pub struct JournalBuffer<R> {
    source: R,
    end: u64,
    /// The file offset of `bytes[0]`.
    start: u64,
    bytes: Vec<u8>,
    at: usize,
    error: Option<io::Error>,
}

impl<R: Read + Seek> JournalBuffer<R> {
    /// A window on the first `end` bytes of `source`.
    pub fn new(source: R, end: u64) -> Self {
        let reserved = usize::try_from(end).unwrap_or(usize::MAX).min(RESERVED_BYTES);
        Self { source, end, start: 0, bytes: Vec::with_capacity(reserved), at: 0, error: None }
    }

    pub(super) fn rest(&self) -> &[u8] {
        &self.bytes[self.at..]
    }

    pub(super) fn offset(&self) -> u64 {
        self.start + self.at as u64
    }

    pub(super) fn advance(&mut self, bytes: usize) {
        self.at += bytes;
    }

    /// Moves to the next occurrence of `byte` after the current position, or to the end of the window.
    pub(super) fn skip_to(&mut self, byte: u8) {
        let next = self.rest().iter().skip(1).position(|other| *other == byte);
        self.at = next.map_or(self.bytes.len(), |next| self.at + 1 + next);
    }

    /// Reads more. Returns false at the end of the file. Unreadable bytes appear as zeros.
    pub(super) fn extend(&mut self) -> bool {
        let from = self.start + self.bytes.len() as u64;
        if from >= self.end {
            return false;
        }
        self.start = self.offset();
        let freed = std::mem::take(&mut self.at);
        self.bytes.drain(..freed);
        let held = self.bytes.len();
        let left = usize::try_from(self.end - from).unwrap_or(usize::MAX);
        // The caller parses an incomplete batch again from its start, so the window grows by at least half, which keeps
        // the total work linear. It also refills what was just freed, which takes no new memory.
        let len = held + left.min(freed.max(held / 2).max(WINDOW_BYTES));
        for at in (held..len).step_by(READ_BYTES) {
            let mut part = vec![0; READ_BYTES.min(len - at)];
            let sought = self.source.seek(SeekFrom::Start(self.start + at as u64));
            if let Err(error) = sought.and_then(|_| self.source.read_exact(&mut part)) {
                self.error.get_or_insert(error);
            }
            self.bytes.append(&mut part);
        }
        true
    }

    /// Fails if any read has failed.
    pub(super) fn close(self) -> io::Result<()> {
        self.error.map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_yields_every_byte_and_holds_little_more_than_a_batch() {
        const BATCH: usize = 1_500_000;
        let file = (0..10).map(|number| vec![number; BATCH]).collect::<Vec<_>>().concat();
        let mut window = JournalBuffer::new(io::Cursor::new(&file), file.len() as u64);
        for batch in file.chunks(BATCH) {
            while window.rest().len() < BATCH {
                assert!(window.extend());
            }
            assert!(window.rest().starts_with(batch) && window.bytes.len() < 2 * BATCH);
            window.advance(BATCH);
        }
        assert!(!window.extend() && window.close().is_ok());
    }
}
