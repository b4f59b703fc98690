//! Parses requests: arrays of bulk strings, and inline lines.
//!
//! Arguments share the memory of the input. A request above the size limit is reported as soon as its
//! header shows that. Its bytes are then skipped as they arrive, so the connection stays usable.

use bytes::{Buf as _, Bytes, BytesMut};
use coterie_protocol::model::register::integer;

/// What an argument counts toward the size of a request, besides its bytes.
pub(crate) const ARGUMENT_BYTES: usize = size_of::<Bytes>();
/// As in Redis, these are the largest that count as well-formed.
const BULK_BYTES_MAX: i64 = 512 << 20;
const ARGUMENTS_MAX: i64 = i32::MAX as i64;
const INLINE_BYTES_MAX: usize = 64 << 10;
/// A type byte, a 64-bit number and a line end.
const HEADER_BYTES_MAX: usize = 24;
/// The first byte of a TLS handshake.
const TLS_RECORD: u8 = 0x16;

#[derive(Debug, Default)]
pub struct Parser {
    /// The arguments that the current array still lacks.
    missing: usize,
    /// The bytes that the current argument still lacks, with its line end. Zero before its header.
    awaited: usize,
    /// `None` while a request is skipped.
    arguments: Option<Vec<Bytes>>,
    /// The size of the current request, including what its headers announce but has not arrived yet.
    size: usize,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Parsed {
    /// It has at least one argument.
    Command(Vec<Bytes>),
    TooLarge,
}

/// The connection cannot continue.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    #[error("invalid multibulk length")]
    ArrayLength,
    #[error("invalid bulk length")]
    BulkLength,
    #[error("expected '$', got '{}'", .0.escape_ascii())]
    NotBulk(u8),
    #[error("unbalanced quotes in request")]
    Quotes,
    #[error("too big inline request")]
    InlineLength,
    #[error("this is the Redis port, which does not accept HTTP")]
    Http,
    #[error("this port does not use TLS")]
    Tls,
}

impl Parser {
    /// Takes the next request from `input`. `None` means that more input is needed.
    pub fn next(
        &mut self,
        input: &mut BytesMut,
        size_max: usize,
    ) -> Result<Option<Parsed>, ProtocolError> {
        loop {
            if self.arguments.is_some() && self.size > size_max {
                (self.arguments, self.size) = (None, 0);
                return Ok(Some(Parsed::TooLarge));
            }
            if self.missing == 0
                && let Some(arguments) = self.arguments.take().filter(|it| !it.is_empty())
            {
                self.size = 0;
                return Ok(Some(Parsed::Command(arguments)));
            }
            if input.is_empty() || !self.advance(input)? {
                return Ok(None);
            }
        }
    }

    /// The memory of the arguments that it has taken from the input.
    pub fn held_bytes(&self) -> usize {
        self.size.saturating_sub(self.awaited + self.missing * ARGUMENT_BYTES)
    }

    /// The size of the current request, as far as its headers have announced it.
    pub fn announced_bytes(&self) -> usize {
        self.size
    }

    /// The size of the argument that it waits for, with its line end. Zero if it skips that.
    pub fn awaited_bytes(&self) -> usize {
        if self.arguments.is_some() { self.awaited } else { 0 }
    }

    /// Consumes one header, argument or line. Returns false if it is incomplete.
    fn advance(&mut self, input: &mut BytesMut) -> Result<bool, ProtocolError> {
        if self.awaited > 0 {
            return self.take_argument(input);
        }
        if self.missing > 0 {
            if input[0] != b'$' {
                return Err(ProtocolError::NotBulk(input[0]));
            }
            let length = header(input, BULK_BYTES_MAX).ok_or(ProtocolError::BulkLength)?;
            let Header::Whole(length) = length else { return Ok(false) };
            let length = usize::try_from(length).map_err(|_| ProtocolError::BulkLength)?;
            self.awaited = length + 2;
            self.size += if self.arguments.is_some() { length } else { 0 };
        } else if input[0] == b'*' {
            let count = header(input, ARGUMENTS_MAX).ok_or(ProtocolError::ArrayLength)?;
            let Header::Whole(count) = count else { return Ok(false) };
            self.missing = usize::try_from(count).unwrap_or(0);
            self.size = self.missing.saturating_mul(ARGUMENT_BYTES);
            self.arguments = Some(Vec::with_capacity(self.missing.min(8)));
        } else {
            let Some(words) = inline(input)? else { return Ok(false) };
            (self.size, self.arguments) = (size(&words), Some(words));
        }
        Ok(true)
    }

    fn take_argument(&mut self, input: &mut BytesMut) -> Result<bool, ProtocolError> {
        match &mut self.arguments {
            Some(_) if input.len() < self.awaited => return Ok(false),
            Some(arguments) => {
                arguments.push(input.split_to(self.awaited - 2).freeze());
                if !input.starts_with(b"\r\n") {
                    return Err(ProtocolError::BulkLength);
                }
                input.advance(2);
                self.awaited = 0;
            }
            None => {
                let skipped = self.awaited.min(input.len());
                input.advance(skipped);
                self.awaited -= skipped;
            }
        }
        self.missing -= usize::from(self.awaited == 0);
        Ok(true)
    }
}

/// What a request counts toward limits.
pub fn size(arguments: &[Bytes]) -> usize {
    arguments.iter().map(|argument| ARGUMENT_BYTES + argument.len()).sum()
}

enum Header {
    Incomplete,
    Whole(i64),
}

/// Consumes a type byte and a number. `None` if the number is malformed or above `max`.
fn header(input: &mut BytesMut, max: i64) -> Option<Header> {
    let Some(end) = input.iter().take(HEADER_BYTES_MAX).position(|&byte| byte == b'\n') else {
        return (input.len() < HEADER_BYTES_MAX).then_some(Header::Incomplete);
    };
    let number = integer(input[1..end].strip_suffix(b"\r")?).filter(|number| *number <= max)?;
    input.advance(end + 1);
    Some(Header::Whole(number))
}

fn inline(input: &mut BytesMut) -> Result<Option<Vec<Bytes>>, ProtocolError> {
    if input[0] == TLS_RECORD {
        return Err(ProtocolError::Tls);
    }
    let Some(end) = input.iter().take(INLINE_BYTES_MAX).position(|&byte| byte == b'\n') else {
        return (input.len() < INLINE_BYTES_MAX).then_some(None).ok_or(ProtocolError::InlineLength);
    };
    let line = input.split_to(end + 1);
    let (mut rest, mut words) = (line.trim_ascii(), Vec::new());
    while !rest.is_empty() {
        words.push(word(&mut rest).ok_or(ProtocolError::Quotes)?);
        rest = rest.trim_ascii_start();
    }
    // A web page can make a browser send a request whose body is Redis commands.
    let is_http = match &words[..] {
        [first, ..] if first.eq_ignore_ascii_case(b"host:") => true,
        [_, path, version] => path.starts_with(b"/") && version.starts_with(b"HTTP/"),
        _ => false,
    };
    if is_http { Err(ProtocolError::Http) } else { Ok(Some(words)) }
}

/// Takes one word, with the quoting rules of `redis-cli`. `None` if its quotes are unbalanced.
fn word(rest: &mut &[u8]) -> Option<Bytes> {
    let (mut word, mut quote) = (Vec::new(), None);
    let digit = |byte: &u8| char::from(*byte).to_digit(16).and_then(|it| u8::try_from(it).ok());
    loop {
        let (byte, length) = match (quote, *rest) {
            (None, []) => return Some(word.into()),
            (None, [space, ..]) if space.is_ascii_whitespace() => return Some(word.into()),
            (None, [opening @ (b'"' | b'\''), after @ ..]) => {
                (quote, *rest) = (Some(*opening), after);
                continue;
            }
            (Some(_), []) => return None,
            (Some(quote), [closing, after @ ..]) if *closing == quote => {
                *rest = after;
                return after.first().is_none_or(u8::is_ascii_whitespace).then(|| word.into());
            }
            (Some(b'"'), [b'\\', b'x', high, low, ..]) => {
                digit(high).zip(digit(low)).map_or((b'x', 2), |(high, low)| (high << 4 | low, 4))
            }
            (Some(b'"'), [b'\\', escaped, ..]) => {
                let at = b"nrtba".iter().position(|letter| letter == escaped);
                (at.map_or(*escaped, |at| b"\n\r\t\x08\x07"[at]), 2)
            }
            (Some(b'\''), [b'\\', b'\'', ..]) => (b'\'', 2),
            (_, [byte, ..]) => (*byte, 1),
        };
        word.push(byte);
        *rest = &rest[length..];
    }
}

/// For tests and fuzzing: parses `input` as it arrives in pieces of this size, up to the first error.
pub fn parse_all(
    input: &[u8],
    piece: usize,
    size_max: usize,
) -> (Vec<Parsed>, Option<ProtocolError>) {
    let (mut parser, mut buffer, mut parsed) = (Parser::default(), BytesMut::new(), Vec::new());
    for piece in input.chunks(piece) {
        buffer.extend_from_slice(piece);
        while let Some(next) = parser.next(&mut buffer, size_max).transpose() {
            match next {
                Ok(next) => parsed.push(next),
                Err(error) => return (parsed, Some(error)),
            }
        }
    }
    (parsed, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(words: &[&'static str]) -> Parsed {
        Parsed::Command(words.iter().copied().map(Bytes::from).collect())
    }

    #[test]
    fn requests_are_the_same_however_they_are_split() {
        let input = b"*2\r\n$3\r\nGET\r\n$0\r\n\r\n*0\r\n*-1\r\n\r\n  a \"b\\x41\\n\" 'c \\' d'\n";
        for piece in 1..=input.len() {
            let expected = vec![command(&["GET", ""]), command(&["a", "bA\n", "c ' d"])];
            assert_eq!(parse_all(input, piece, 1000), (expected, None), "{piece}");
        }
    }

    #[test]
    fn an_oversized_request_is_refused_at_its_header_and_then_skipped() {
        let head = "*3\r\n$3\r\nSET\r\n$500\r\n";
        assert_eq!(parse_all(head.as_bytes(), 99, 200), (vec![Parsed::TooLarge], None));
        assert_eq!(parse_all(b"*2000000000\r\n", 99, 200), (vec![Parsed::TooLarge], None));
        let input = format!("{head}{}\r\n$4\r\nQUIT\r\nPING\r\n", "QUIT\n".repeat(100));
        for piece in [1, 7, 1000] {
            let expected = vec![Parsed::TooLarge, command(&["PING"])];
            assert_eq!(parse_all(input.as_bytes(), piece, 200), (expected, None));
        }
    }

    #[test]
    fn malformed_input_ends_the_connection() {
        for (input, error) in [
            ("*x\r\n", ProtocolError::ArrayLength),
            ("*99999999999\r\n", ProtocolError::ArrayLength),
            ("*1111111111111111111111111111", ProtocolError::ArrayLength),
            ("*1\r\n$-5\r\n", ProtocolError::BulkLength),
            ("*1\r\n$9999999999\r\n", ProtocolError::BulkLength),
            ("*1\r\n$1\r\nabc\r\n", ProtocolError::BulkLength),
            ("*1\r\n*1\r\n", ProtocolError::NotBulk(b'*')),
            ("ECHO \"open\r\n", ProtocolError::Quotes),
            ("ECHO 'a'b\r\n", ProtocolError::Quotes),
            (&"a".repeat(INLINE_BYTES_MAX), ProtocolError::InlineLength),
            ("POST / HTTP/1.1\r\nSET a b\r\n", ProtocolError::Http),
            ("GET /key HTTP/1.0\r\n", ProtocolError::Http),
            ("\x16\x03\x01", ProtocolError::Tls),
        ] {
            assert_eq!(parse_all(input.as_bytes(), 4096, 1000), (vec![], Some(error)));
        }
    }
}
