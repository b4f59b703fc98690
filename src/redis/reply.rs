//! Replies, and their encoding in RESP2 and RESP3.

use std::io::Write as _;

use bytes::Bytes;
use coterie_protocol::model::register;

pub use super::error::{Error, ErrorKind, quoted};

/// More than the type byte, the length and the line ends of any element.
const FRAMING_BYTES_MAX: usize = 16;

pub const OK: Reply = Reply::status("OK");
pub const SYNTAX: Error = Error::fixed("syntax error");
pub(super) const NOT_AN_INTEGER: Error = Error::fixed("value is not an integer or out of range");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Resp2 = 2,
    Resp3 = 3,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Status(Bytes),
    Error(Error),
    Integer(i64),
    Bulk(Bytes),
    /// A floating-point number, as text.
    Double(Bytes),
    /// For people to read: `redis-cli` prints it unquoted.
    Text(Bytes),
    Null,
    NullArray,
    Array(Vec<Reply>),
    Set(Vec<Reply>),
    /// Keys and values alternate.
    Map(Vec<Reply>),
    /// Like `Map`, but RESP3 has an array for each pair.
    Pairs(Vec<Reply>),
    Push(Vec<Reply>),
}

pub type Outcome = Result<Reply, Error>;

impl Reply {
    pub const fn status(text: &'static str) -> Self {
        Self::Status(Bytes::from_static(text.as_bytes()))
    }

    pub fn text(text: impl Into<String>) -> Self {
        Self::Bulk(text.into().into())
    }

    pub fn count(count: impl TryInto<i64>) -> Self {
        Self::Integer(count.try_into().unwrap_or(i64::MAX))
    }

    pub fn optional(value: Option<&Bytes>) -> Self {
        value.cloned().map_or(Self::Null, Self::Bulk)
    }

    pub fn bulks<'a>(values: impl IntoIterator<Item = &'a Bytes>) -> Vec<Self> {
        values.into_iter().cloned().map(Self::Bulk).collect()
    }

    pub fn map(fields: impl IntoIterator<Item = (&'static str, Self)>) -> Self {
        let pair = |(name, value): (&'static str, Self)| [Self::Bulk(name.into()), value];
        Self::Map(fields.into_iter().flat_map(pair).collect())
    }

    /// About the size of its encoding. Elements can share memory, so this can be far above its own.
    pub fn size(&self) -> usize {
        FRAMING_BYTES_MAX
            + match self {
                Self::Status(bytes)
                | Self::Bulk(bytes)
                | Self::Double(bytes)
                | Self::Text(bytes) => bytes.len(),
                Self::Error(error) => error.size(),
                Self::Integer(_) | Self::Null | Self::NullArray => 0,
                Self::Array(all)
                | Self::Set(all)
                | Self::Map(all)
                | Self::Pairs(all)
                | Self::Push(all) => all.iter().map(Self::size).sum(),
            }
    }

    pub fn encoded(&self, protocol: Protocol) -> Bytes {
        // A vector without spare capacity becomes `Bytes` without another allocation.
        let digits = |length: usize| length.max(1).ilog10() as usize + 1;
        let mut out = Vec::with_capacity(match self {
            Self::Status(text) => "+\r\n".len() + text.len(),
            Self::Bulk(bytes) => "$\r\n\r\n".len() + digits(bytes.len()) + bytes.len(),
            _ => self.size(),
        });
        self.encode(protocol, &mut out);
        out.into()
    }

    fn encode(&self, protocol: Protocol, out: &mut Vec<u8>) {
        let (kind, elements) = match (self, protocol) {
            (Self::Status(text), _) => return line(b'+', text, out),
            (Self::Error(error), _) => return line(b'-', error.text().as_bytes(), out),
            (Self::Integer(number), _) => return header(b':', number, out),
            (Self::Bulk(bytes), _) | (Self::Double(bytes) | Self::Text(bytes), Protocol::Resp2) => {
                return blob(b'$', bytes, out);
            }
            (Self::Double(text), Protocol::Resp3) => return line(b',', text, out),
            (Self::Pairs(all), Protocol::Resp3) => {
                header(b'*', all.len() / 2, out);
                for pair in all.chunks(2) {
                    header(b'*', pair.len(), out);
                    pair.iter().for_each(|element| element.encode(protocol, out));
                }
                return;
            }
            (Self::Text(text), Protocol::Resp3) => {
                return blob(b'=', &[b"txt:", &text[..]].concat(), out);
            }
            (Self::Null | Self::NullArray, Protocol::Resp3) => return line(b'_', b"", out),
            (Self::Null, Protocol::Resp2) => return header(b'$', -1, out),
            (Self::NullArray, Protocol::Resp2) => return header(b'*', -1, out),
            (Self::Array(all), _)
            | (
                Self::Set(all) | Self::Map(all) | Self::Pairs(all) | Self::Push(all),
                Protocol::Resp2,
            ) => (b'*', all),
            (Self::Set(all), Protocol::Resp3) => (b'~', all),
            (Self::Map(all), Protocol::Resp3) => (b'%', all),
            (Self::Push(all), Protocol::Resp3) => (b'>', all),
        };
        header(kind, if kind == b'%' { elements.len() / 2 } else { elements.len() }, out);
        elements.iter().for_each(|element| element.encode(protocol, out));
    }
}

impl From<Outcome> for Reply {
    fn from(outcome: Outcome) -> Self {
        outcome.unwrap_or_else(Self::Error)
    }
}

/// A type byte and a number, on a line of their own.
pub fn header(kind: u8, number: impl std::fmt::Display, out: &mut Vec<u8>) {
    out.push(kind);
    write!(out, "{number}\r\n").expect("a vector takes any write");
}

fn blob(kind: u8, bytes: &[u8], out: &mut Vec<u8>) {
    header(kind, bytes.len(), out);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// A line break in the text would let it pass for further replies.
fn line(kind: u8, text: &[u8], out: &mut Vec<u8>) {
    out.push(kind);
    out.extend(text.iter().map(|&byte| if byte.is_ascii_control() { b' ' } else { byte }));
    out.extend_from_slice(b"\r\n");
}

pub fn integer(text: &[u8]) -> Result<i64, Error> {
    register::integer(text).ok_or(NOT_AN_INTEGER)
}

/// Whether an argument is this keyword, in any case.
pub fn is(argument: &[u8], keyword: &str) -> bool {
    argument.eq_ignore_ascii_case(keyword.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_protocols_differ_in_nulls_maps_and_sets() {
        let set = Reply::Set(vec![Reply::Null, Reply::NullArray]);
        let reply = Reply::map([("k", set)]);
        assert_eq!(reply.encoded(Protocol::Resp2), "*2\r\n$1\r\nk\r\n*2\r\n$-1\r\n*-1\r\n");
        assert_eq!(reply.encoded(Protocol::Resp3), "%1\r\n$1\r\nk\r\n~2\r\n_\r\n_\r\n");
    }

    #[test]
    fn only_resp3_has_doubles_and_nested_pairs() {
        let reply = Reply::Pairs(vec![Reply::text("m"), Reply::Double("1.5".into())]);
        assert_eq!(reply.encoded(Protocol::Resp2), "*2\r\n$1\r\nm\r\n$3\r\n1.5\r\n");
        assert_eq!(reply.encoded(Protocol::Resp3), "*1\r\n*2\r\n$1\r\nm\r\n,1.5\r\n");
    }

    #[test]
    fn the_text_of_an_error_cannot_add_a_reply() {
        let reply = Reply::Error(Error::fixed("a\r\n+OK\x1b"));
        assert_eq!(reply.encoded(Protocol::Resp2), "-ERR a  +OK \r\n");
    }
}
