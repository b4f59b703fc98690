//! Bounded lines, and the byte that ends them.

use std::io::{self, BufRead, Read as _};

use crate::data::transfer::input::Input;

/// Longest record that is read, in bytes: the largest key and value (4 KiB and, by default, 1 MiB)
/// with every byte written as a six-character JSON escape, and much to spare.
pub const RECORD_BYTES_MAX: usize = 64 << 20;

/// An empty buffer for a record. Only the pages that are used take memory, whereas a buffer that grows
/// would leave copies of a long record behind.
pub fn buffer() -> Vec<u8> {
    Vec::with_capacity(RECORD_BYTES_MAX)
}

/// The error for a record over [`RECORD_BYTES_MAX`]. Reading cannot continue after it.
pub fn too_long(what: &str) -> io::Error {
    io::Error::other(format!("the {what} is longer than {RECORD_BYTES_MAX} bytes"))
}

/// LF, which covers CRLF, unless most lines end with a lone CR.
pub fn line_end(input: &mut Input) -> u8 {
    let lone_crs = |bytes: &[u8]| {
        let pairs = bytes.windows(2);
        pairs.filter(|pair| pair[0] == b'\r' && !matches!(pair[1], b'\r' | b'\n')).count()
    };
    if lone_crs(input.head().bytes) == 0 {
        return b'\n';
    }
    let sample = input.sample().bytes;
    if lone_crs(sample) as u64 > count(sample, b'\n') { b'\r' } else { b'\n' }
}

/// How often `wanted` occurs in `bytes`.
pub fn count(bytes: &[u8], wanted: u8) -> u64 {
    bytes.iter().map(|&byte| u64::from(byte == wanted)).sum()
}

/// Replaces `line` with the next line, without its line ending. Returns false at the end.
///
/// # Errors
/// If reading fails, or the line is too long.
pub fn read(input: &mut impl BufRead, end: u8, line: &mut Vec<u8>) -> io::Result<bool> {
    line.clear();
    let read = input.by_ref().take(RECORD_BYTES_MAX as u64).read_until(end, line)?;
    if read == RECORD_BYTES_MAX && line.last() != Some(&end) {
        return Err(too_long("line"));
    }
    while matches!(line.last(), Some(b'\r' | b'\n')) {
        line.pop();
    }
    // The second half of a CRLF among lines that end with CR.
    if line.first() == Some(&b'\n') {
        line.remove(0);
    }
    Ok(read > 0)
}

/// Consumes the bytes that `skipped` accepts. Returns how many were `end`, and the next byte.
///
/// # Errors
/// If reading fails.
pub fn skip(
    input: &mut impl BufRead,
    end: u8,
    skipped: impl Fn(u8) -> bool,
) -> io::Result<(u64, Option<u8>)> {
    let mut lines = 0;
    loop {
        let bytes = input.fill_buf()?;
        let length = bytes.iter().take_while(|&&byte| skipped(byte)).count();
        let next = bytes.get(length).copied();
        lines += count(&bytes[..length], end);
        input.consume(length);
        if next.is_some() || length == 0 {
            return Ok((lines, next));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_last_line_may_lack_its_line_feed_and_empty_lines_are_lines() {
        let mut input = &b"a\r\n\nb"[..];
        let (mut lines, mut line) = (Vec::new(), Vec::new());
        while read(&mut input, b'\n', &mut line).unwrap() {
            lines.push(line.clone());
        }
        assert_eq!(lines, [b"a".to_vec(), Vec::new(), b"b".to_vec()]);
    }
}
