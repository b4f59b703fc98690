//! The client's side of RESP2: encodes commands, and parses replies in bounded memory. It does no
//! I/O of its own, so the blocking import and the asynchronous benchmark share it.

use std::io::{self, BufRead, Read as _};

use bytes::Bytes;

const LINE_BYTES_MAX: u64 = 64 << 10;
/// The list of modules in the reply of HELLO has four levels.
const DEPTH_MAX: u8 = 8;

#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    Null,
    Integer(i64),
    /// A simple string or a bulk string.
    Text(Bytes),
    Error(String),
    Array(Vec<Self>),
    /// It exceeded [`Bounds::total`], and was discarded.
    TooLarge,
}

/// How much of one reply is kept.
#[derive(Clone, Copy)]
pub struct Bounds {
    /// A longer bulk string is cut to this length.
    pub each: usize,
    /// For all bulk strings together, and one more byte for each element of an array.
    pub total: usize,
}

/// Reads replies, and reuses its buffer.
#[derive(Default)]
pub struct Parser {
    line: Vec<u8>,
    each: usize,
    /// `None` once the current reply is too large.
    room: Option<usize>,
}

impl Bounds {
    /// For replies without user data.
    pub const SMALL: Self = Self { each: 1 << 20, total: 1 << 20 };
}

/// Appends a command to `out`.
pub fn encode(command: &[&[u8]], out: &mut Vec<u8>) {
    header(b'*', command.len(), out);
    for word in command {
        header(b'$', word.len(), out);
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}

pub fn malformed() -> io::Error {
    io::Error::other("the reply is not what a Redis server sends")
}

impl Parser {
    /// Reads one reply. Fails with [`io::ErrorKind::UnexpectedEof`] if the input ends within it.
    pub fn read(&mut self, input: &mut impl BufRead, bounds: Bounds) -> io::Result<Reply> {
        (self.each, self.room) = (bounds.each, Some(bounds.total));
        let reply = self.reply(input, DEPTH_MAX)?;
        Ok(if self.room.is_some() { reply } else { Reply::TooLarge })
    }

    fn reply(&mut self, input: &mut impl BufRead, depth: u8) -> io::Result<Reply> {
        let (&tag, rest) = self.line(input)?.split_first().ok_or_else(malformed)?;
        let number = str::from_utf8(rest).ok().and_then(|it| it.parse::<i64>().ok());
        match (tag, number.map(u64::try_from)) {
            (b'+', _) => Ok(Reply::Text(Bytes::copy_from_slice(rest))),
            (b'-', _) => Ok(Reply::Error(String::from_utf8_lossy(rest).into_owned())),
            (b':', _) => number.map(Reply::Integer).ok_or_else(malformed),
            (b'$' | b'*', Some(Err(_))) => Ok(Reply::Null),
            (b'$', Some(Ok(length))) => self.bulk(input, length),
            (b'*', Some(Ok(length))) if depth > 0 => {
                let mut elements = Vec::new();
                for _ in 0..length {
                    let element = self.reply(input, depth - 1)?;
                    elements.extend(self.reserve(1).then_some(element));
                }
                Ok(Reply::Array(elements))
            }
            _ => Err(malformed()),
        }
    }

    fn bulk(&mut self, input: &mut impl BufRead, length: u64) -> io::Result<Reply> {
        let wanted = usize::try_from(length).unwrap_or(usize::MAX).min(self.each);
        let mut kept = vec![0; if self.reserve(wanted) { wanted } else { 0 }];
        input.read_exact(&mut kept)?;
        let rest = length - kept.len() as u64;
        if rest > 0 {
            io::copy(&mut input.by_ref().take(rest), &mut io::sink())?;
        }
        if self.line(input)?.is_empty() { Ok(Reply::Text(kept.into())) } else { Err(malformed()) }
    }

    fn reserve(&mut self, bytes: usize) -> bool {
        self.room = self.room.and_then(|room| room.checked_sub(bytes));
        self.room.is_some()
    }

    fn line(&mut self, input: &mut impl BufRead) -> io::Result<&[u8]> {
        self.line.clear();
        let read = input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut self.line)?;
        if !self.line.ends_with(b"\n") && (read as u64) < LINE_BYTES_MAX {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.line.strip_suffix(b"\r\n").ok_or_else(malformed)
    }
}

fn header(tag: u8, length: usize, out: &mut Vec<u8>) {
    out.push(tag);
    for power in (0..=length.checked_ilog10().unwrap_or(0)).rev() {
        out.push(b"0123456789"[length / 10_usize.pow(power) % 10]);
    }
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_an_array_of_bulk_strings() {
        let mut out = Vec::new();
        encode(&[b"GET", b"", b"0123456789"], &mut out);
        assert_eq!(out, b"*3\r\n$3\r\nGET\r\n$0\r\n\r\n$10\r\n0123456789\r\n");
    }

    #[test]
    fn every_prefix_of_a_reply_asks_for_more_input() {
        let reply = b"*3\r\n$4\r\na\r\nb\r\n:12\r\n+OK\r\n";
        for end in 0..reply.len() {
            let error = Parser::default().read(&mut &reply[..end], Bounds::SMALL).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof, "{end}");
        }
    }

    #[test]
    fn a_large_reply_is_cut_or_discarded_and_the_next_one_is_intact() {
        let mut input =
            &b"$5\r\nab\r\nc\r\n*3\r\n$3\r\nabc\r\n$3\r\ndef\r\n:1\r\n*2\r\n$-1\r\n-NO x\r\n"[..];
        let mut next = || Parser::default().read(&mut input, Bounds { each: 3, total: 5 }).unwrap();
        assert_eq!([next(), next()], [Reply::Text("ab\r".into()), Reply::TooLarge]);
        assert_eq!(next(), Reply::Array(vec![Reply::Null, Reply::Error("NO x".into())]));
    }

    #[test]
    fn malformed_and_truncated_replies_are_errors() {
        let (huge, deep) = (format!("${}\r\nab", i64::MAX), "*1\r\n".repeat(9) + ":1\r\n");
        for text in ["", "HTTP/1.1 400\r\n", ":x\r\n", "$1\r\nab\r\n", "*2\r\n:1\r\n", &huge, &deep]
        {
            assert!(
                Parser::default().read(&mut text.as_bytes(), Bounds { each: 9, total: 9 }).is_err(),
                "{text:?}"
            );
        }
    }
}
