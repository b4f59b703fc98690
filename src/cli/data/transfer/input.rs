//! A buffered stream whose start can be inspected before it is read.
//!
//! Detection sees only [`Input::head`] and [`Input::sample`]. Neither depends on how the source
//! splits its data, so a pipe is read like a file.

use std::io::{self, BufRead, Read};

/// Enough for the largest key with every byte escaped, and for many ordinary rows.
const SAMPLE_BYTES: usize = 64 << 10;
const BUFFER_BYTES: usize = 256 << 10;

/// The start of a stream.
#[derive(Clone, Copy)]
pub struct Sample<'a> {
    pub bytes: &'a [u8],
    /// Whether the bytes end where a line or the stream ends.
    pub whole: bool,
}

/// A stream of bytes.
pub struct Input {
    source: Box<dyn Read + Send>,
    buffer: Box<[u8]>,
    /// `buffer[start..end]` is unread.
    start: usize,
    end: usize,
    ended: bool,
    /// Returned after the data that precedes it.
    error: Option<io::Error>,
}

impl Input {
    pub fn new(source: impl Read + Send + 'static) -> Self {
        let buffer = vec![0; BUFFER_BYTES].into();
        Self { source: Box::new(source), buffer, start: 0, end: 0, ended: false, error: None }
    }

    /// The unread bytes up to the end of the first line that is not blank. This waits for no more
    /// than that line, so a slow producer's first record is not delayed.
    pub fn head(&mut self) -> Sample<'_> {
        self.fill_until(|bytes| head_length(bytes).is_some());
        let sample = self.buffered();
        head_length(sample.bytes)
            .map_or(sample, |length| Sample { bytes: &sample.bytes[..length], whole: true })
    }

    /// The next [`SAMPLE_BYTES`] bytes, or all that are left.
    pub fn sample(&mut self) -> Sample<'_> {
        self.fill_until(|_| false);
        self.buffered()
    }

    /// The error that has cut the sample short, if any.
    pub fn take_error(&mut self) -> Option<io::Error> {
        self.error.take()
    }

    fn buffered(&self) -> Sample<'_> {
        let bytes = &self.buffer[self.start..self.end];
        let whole = self.ended && self.error.is_none() && bytes.len() <= SAMPLE_BYTES;
        Sample { bytes: &bytes[..bytes.len().min(SAMPLE_BYTES)], whole }
    }

    fn fill_until(&mut self, enough: impl Fn(&[u8]) -> bool) {
        while !self.ended
            && self.end - self.start <= SAMPLE_BYTES
            && !enough(&self.buffer[self.start..self.end])
        {
            self.fill();
        }
    }

    fn fill(&mut self) {
        self.buffer.copy_within(self.start..self.end, 0);
        (self.start, self.end) = (0, self.end - self.start);
        match self.source.read(&mut self.buffer[self.end..]) {
            Ok(0) => self.ended = true,
            Ok(read) => self.end += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => (self.ended, self.error) = (true, Some(error)),
        }
    }
}

fn head_length(bytes: &[u8]) -> Option<usize> {
    let text = bytes.trim_ascii_start();
    let length = text.iter().position(|&byte| byte == b'\n')?;
    Some(bytes.len() - text.len() + length + 1)
}

impl BufRead for Input {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.start == self.end {
            self.fill_until(|bytes| !bytes.is_empty());
            if let Some(error) = self.error.take() {
                return Err(error);
            }
        }
        Ok(&self.buffer[self.start..self.end])
    }

    fn consume(&mut self, amount: usize) {
        self.start += amount;
    }
}

impl Read for Input {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let read = self.fill_buf()?.read(out)?;
        self.consume(read);
        Ok(read)
    }
}
