//! The *stub*: a placeholder among the records for a separated value.
//!
//! ```text
//!  stub    "stub" ‖ 255 ‖ length of the value (4, little-endian) ‖ tag (8) ‖ outline
//!  entry   value ‖ tag                                            in the values' keyspace
//! ```
//!
//! The fifth byte of a record is its format, which is never 255. The tag is random, and tells the
//! writes of one key apart. A value that is no intact record has no [outline](Outline).

use std::io::Read as _;

use bytes::Bytes;
use coterie_protocol::model::Outline;
use lsm_tree::Slice;

use crate::engine::Space;

const MAGIC: &[u8] = b"stub\xff";
const TAG_BYTES: usize = 8;
const HEAD_BYTES: usize = MAGIC.len() + size_of::<u32>() + TAG_BYTES;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stub {
    len: u32,
    tag: [u8; TAG_BYTES],
}

impl Stub {
    /// A new stub for a key's value, as it is stored, and the entry that goes with it.
    pub fn separate(key: &[u8], value: &Bytes) -> (Slice, Slice) {
        let len = u32::try_from(value.len()).expect("the engine takes no longer value");
        let stub = Self { len, tag: rand::random() };
        let entry = Slice::from_reader(&mut value[..].chain(&stub.tag[..]), stub.entry_bytes());
        let outline = Outline::encode(key, value).unwrap_or_default();
        (
            Slice::new(&[MAGIC, &len.to_le_bytes(), &stub.tag, &outline].concat()),
            entry.expect("both parts are in memory"),
        )
    }

    /// Decodes a stored entry, if it is a stub.
    pub fn decode(space: Space, stored: &[u8]) -> Option<Self> {
        let fields = stored.strip_prefix(MAGIC).filter(|_| space.stored() == Space::Records)?;
        let (len, tag) = fields.split_first_chunk()?;
        Some(Self { len: u32::from_le_bytes(*len), tag: *tag.first_chunk()? })
    }

    /// The outline in a stub, if `space` is `Outlines`. An unreadable outline yields `None`, so that the caller loads
    /// the value instead of reporting a corrupt record.
    pub fn outline(space: Space, key: &[u8], stored: &[u8]) -> Option<Bytes> {
        let outline =
            (space == Space::Outlines).then(|| Bytes::copy_from_slice(&stored[HEAD_BYTES..]));
        outline.filter(|outline| Outline::is_readable(key, outline))
    }

    pub fn value_bytes(self) -> usize {
        self.len as usize
    }

    pub fn entry_bytes(self) -> usize {
        self.value_bytes() + TAG_BYTES
    }

    /// Whether an entry of the values' keyspace was written with this stub.
    pub fn matches(self, entry: &[u8]) -> bool {
        entry.len() == self.entry_bytes() && entry.ends_with(&self.tag)
    }

    /// The length of the value that an entry starts with.
    pub fn value_bytes_of(entry: &[u8]) -> usize {
        entry.len().saturating_sub(TAG_BYTES)
    }
}
