//! Siblings: the concurrent writes of one key.

use bytes::Bytes;
use coterie_base::{Actor, Dot, RequestId, Stamp, Wall};

use crate::codec::{DecodeError, Reader, Write};

const FLAG_TOMBSTONE: u8 = 1;
const FLAG_EXPIRY: u8 = 2;
const FLAG_REQUEST: u8 = 4;

/// What a sibling holds.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Content {
    /// A value that was put.
    Value(Bytes),
    /// A delete, or an expired value whose bytes were freed.
    Tombstone,
}

/// One write that nothing has superseded.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Sibling {
    /// The write's unique ID.
    pub dot: Dot,
    /// What was written.
    pub content: Content,
    /// After this wall-clock time the sibling reads as a tombstone.
    pub expiry: Option<Wall>,
    /// The request ID, if the client sent one.
    pub request: Option<RequestId>,
}

impl Sibling {
    /// Whether the sibling reads as a value at `wall`.
    #[must_use]
    pub fn is_live(&self, wall: Wall) -> bool {
        matches!(self.content, Content::Value(_)) && self.expiry.is_none_or(|expiry| wall < expiry)
    }

    /// The value, whether it has expired or not.
    #[must_use]
    pub fn value(&self) -> Option<&Bytes> {
        match &self.content {
            Content::Value(value) => Some(value),
            Content::Tombstone => None,
        }
    }

    pub fn encode(&self, out: &mut impl Write) {
        out.put_u64_le(self.dot.actor.0);
        out.put_u64_le(self.dot.stamp.0);
        let tombstone = if self.value().is_none() { FLAG_TOMBSTONE } else { 0 };
        let expiry = if self.expiry.is_some() { FLAG_EXPIRY } else { 0 };
        let request = if self.request.is_some() { FLAG_REQUEST } else { 0 };
        out.put_u8(tombstone | expiry | request);
        if let Some(expiry) = self.expiry {
            out.put_u64_le(expiry.0);
        }
        if let Some(request) = self.request {
            out.put_slice(&request.0);
        }
        out.bytes(self.value().map_or(&[], |value| value));
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let dot = Dot::new(Actor(reader.u64()?), Stamp(reader.u64()?));
        let flags = reader.u8()?;
        if flags & !(FLAG_TOMBSTONE | FLAG_EXPIRY | FLAG_REQUEST) != 0 {
            return Err(DecodeError::Malformed("sibling"));
        }
        let expiry = if flags & FLAG_EXPIRY == 0 { None } else { Some(Wall(reader.u64()?)) };
        let request = if flags & FLAG_REQUEST == 0 {
            None
        } else {
            Some(RequestId(reader.u128()?.to_le_bytes()))
        };
        let value = reader.bytes()?;
        let content = match (flags & FLAG_TOMBSTONE, value.is_empty()) {
            (0, _) => Content::Value(value),
            (_, true) => Content::Tombstone,
            (_, false) => return Err(DecodeError::Malformed("tombstone")),
        };
        Ok(Self { dot, content, expiry, request })
    }
}
