//! A blocking RESP2 client that pipelines its commands, and bounds the memory of each reply.

use std::io::{self, BufRead, BufReader, Read, Write};

use bytes::Bytes;

use crate::security;

/// Commands are sent in pieces of about this size. The socket's buffers hold a piece, so sending does
/// not wait for a server that has stopped reading until its replies are taken.
const PIECE_BYTES: usize = 48 << 10;
const LINE_BYTES_MAX: u64 = 64 << 10;
/// The list of modules in the reply of HELLO has four levels.
const DEPTH_MAX: u8 = 8;

/// The words of a command.
pub type Command<'a> = Vec<&'a [u8]>;

/// A connection, with or without TLS.
pub trait Socket: Read + Write + Send {}

impl<T: Read + Write + Send> Socket for T {}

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

pub struct Connection(BufReader<Box<dyn Socket>>);

/// Reads one reply.
struct Parser<'a, R> {
    input: &'a mut R,
    each: usize,
    /// `None` once the reply is too large.
    room: Option<usize>,
}

impl Bounds {
    /// For replies without user data.
    pub const SMALL: Self = Self { each: 1 << 20, total: 1 << 20 };
}

impl Connection {
    pub fn new(socket: Box<dyn Socket>) -> Self {
        Self(BufReader::with_capacity(64 << 10, socket))
    }

    pub fn call(&mut self, command: &[&[u8]], bounds: Bounds) -> io::Result<Reply> {
        Ok(self.pipeline([command.to_vec()], bounds)?.remove(0))
    }

    /// Returns one reply for each command. After an error, the connection is unusable.
    pub fn pipeline<'a>(
        &mut self,
        commands: impl IntoIterator<Item = Command<'a>>,
        bounds: Bounds,
    ) -> io::Result<Vec<Reply>> {
        let (mut commands, mut replies) = (commands.into_iter().peekable(), Vec::new());
        while commands.peek().is_some() {
            let (mut piece, mut count) = (Vec::new(), 0);
            while piece.len() < PIECE_BYTES
                && let Some(command) = commands.next()
            {
                encode(&command, &mut piece)?;
                count += 1;
            }
            let socket = self.0.get_mut();
            socket.write_all(&piece).and_then(|()| socket.flush()).map_err(described)?;
            for _ in 0..count {
                replies.push(read(&mut self.0, bounds).map_err(described)?);
            }
        }
        Ok(replies)
    }
}

fn encode(command: &[&[u8]], out: &mut Vec<u8>) -> io::Result<()> {
    write!(out, "*{}\r\n", command.len())?;
    for word in command {
        write!(out, "${}\r\n", word.len())?;
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
    Ok(())
}

fn read(input: &mut impl BufRead, bounds: Bounds) -> io::Result<Reply> {
    let mut parser = Parser { input, each: bounds.each, room: Some(bounds.total) };
    let reply = parser.reply(DEPTH_MAX)?;
    Ok(if parser.room.is_some() { reply } else { Reply::TooLarge })
}

impl<R: BufRead> Parser<'_, R> {
    fn reply(&mut self, depth: u8) -> io::Result<Reply> {
        let line = self.line()?;
        let (&tag, rest) = line.split_first().ok_or_else(malformed)?;
        let number = || str::from_utf8(rest).ok().and_then(|it| it.parse::<i64>().ok());
        match (tag, number().map(u64::try_from)) {
            (b'+', _) => Ok(Reply::Text(Bytes::copy_from_slice(rest))),
            (b'-', _) => Ok(Reply::Error(String::from_utf8_lossy(rest).into_owned())),
            (b':', _) => number().map(Reply::Integer).ok_or_else(malformed),
            (b'$' | b'*', Some(Err(_))) => Ok(Reply::Null),
            (b'$', Some(Ok(length))) => self.bulk(length),
            (b'*', Some(Ok(length))) if depth > 0 => {
                let mut elements = Vec::new();
                for _ in 0..length {
                    let element = self.reply(depth - 1)?;
                    elements.extend(self.reserve(1).then_some(element));
                }
                Ok(Reply::Array(elements))
            }
            _ => Err(malformed()),
        }
    }

    fn bulk(&mut self, length: u64) -> io::Result<Reply> {
        let wanted = usize::try_from(length).unwrap_or(usize::MAX).min(self.each);
        let mut kept = vec![0; if self.reserve(wanted) { wanted } else { 0 }];
        self.input.read_exact(&mut kept)?;
        io::copy(&mut self.input.by_ref().take(length - kept.len() as u64), &mut io::sink())?;
        if self.line()?.is_empty() { Ok(Reply::Text(kept.into())) } else { Err(malformed()) }
    }

    fn reserve(&mut self, bytes: usize) -> bool {
        self.room = self.room.and_then(|room| room.checked_sub(bytes));
        self.room.is_some()
    }

    fn line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        self.input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
        if line.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        line.truncate(line.strip_suffix(b"\r\n").ok_or_else(malformed)?.len());
        Ok(line)
    }
}

pub fn malformed() -> io::Error {
    io::Error::other("the reply is not what a Redis server sends")
}

/// The result is never a broken pipe, which would pass for a closed standard output.
fn described(error: io::Error) -> io::Error {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, TimedOut, UnexpectedEof, WouldBlock};
    let no_certificate =
        rustls::Error::AlertReceived(rustls::AlertDescription::CertificateRequired);
    io::Error::other(match error.kind() {
        _ if security::tls_error(&error) == Some(&no_certificate) => {
            "the server requires a client certificate (--redis-cert-file)".to_owned()
        }
        WouldBlock | TimedOut => "the server did not respond within --timeout".to_owned(),
        UnexpectedEof | BrokenPipe | ConnectionReset => {
            "the server closed the connection".to_owned()
        }
        _ => security::describe_io(&error),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_reply_is_cut_or_discarded_and_the_next_one_is_intact() {
        let mut input =
            &b"$5\r\nab\r\nc\r\n*3\r\n$3\r\nabc\r\n$3\r\ndef\r\n:1\r\n*2\r\n$-1\r\n-NO x\r\n"[..];
        let mut next = || read(&mut input, Bounds { each: 3, total: 5 }).unwrap();
        assert_eq!([next(), next()], [Reply::Text("ab\r".into()), Reply::TooLarge]);
        assert_eq!(next(), Reply::Array(vec![Reply::Null, Reply::Error("NO x".into())]));
    }

    #[test]
    fn malformed_and_truncated_replies_are_errors() {
        let (huge, deep) = (format!("${}\r\nab", i64::MAX), "*1\r\n".repeat(9) + ":1\r\n");
        for text in ["", "HTTP/1.1 400\r\n", ":x\r\n", "$1\r\nab\r\n", "*2\r\n:1\r\n", &huge, &deep]
        {
            assert!(read(&mut text.as_bytes(), Bounds { each: 9, total: 9 }).is_err(), "{text:?}");
        }
    }
}
