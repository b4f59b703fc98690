//! An entry of a range. A large value is loaded only if the entry is returned.

use std::ops::Range;

use bytes::Bytes;
use lsm_tree::table::BlockHandle;
use lsm_tree::{InternalValue, Result, SeqNo, Slice};

use crate::blocks::{Blocks, Keep, decoded};

/// A longer value is shared with the engine: copying it would cost more than the block that it may keep
/// alive, most of which it fills.
const COPIED_BYTES_MAX: usize = 4 << 10;

pub struct RangeEntry<'a> {
    pub key: Slice,
    pub seqno: SeqNo,
    pub value: Value<'a>,
}

pub enum Value<'a> {
    /// A delete marker.
    Removed,
    Within(Slice, Range<usize>),
    /// The last value of a block that has not been loaded.
    LastOf(Blocks<'a>, BlockHandle),
}

impl RangeEntry<'_> {
    pub fn is_removed(&self) -> bool {
        matches!(self.value, Value::Removed)
    }

    /// The size of its key and value. If the value is not loaded, that of its block on disk.
    pub fn bytes(&self) -> usize {
        match &self.value {
            Value::Removed => self.key.len(),
            Value::Within(_, range) => self.key.len() + range.len(),
            Value::LastOf(_, handle) => handle.size() as usize,
        }
    }

    /// Its value, if that is in memory.
    pub fn loaded(&self) -> Option<&[u8]> {
        match &self.value {
            Value::Within(bytes, range) => Some(&bytes[range.clone()]),
            Value::Removed | Value::LastOf(..) => None,
        }
    }

    pub fn load(self) -> Result<(Bytes, Bytes)> {
        let value = match self.value {
            Value::Removed => Bytes::new(),
            Value::Within(bytes, range) => to_bytes(bytes, range),
            Value::LastOf(blocks, handle) => {
                let block = blocks.data(handle, Keep::Nothing)?;
                let last = decoded(&block, Some(&self.key)).last();
                to_bytes(
                    block.as_slice().clone(),
                    last.ok_or(lsm_tree::Error::Unrecoverable)?.value,
                )
            }
        };
        Ok((Bytes::copy_from_slice(&self.key), value))
    }
}

impl From<InternalValue> for RangeEntry<'_> {
    fn from(entry: InternalValue) -> Self {
        let (is_removed, all) = (entry.is_tombstone(), 0..entry.value.len());
        let value = if is_removed { Value::Removed } else { Value::Within(entry.value, all) };
        Self { key: entry.key.user_key, seqno: entry.key.seqno, value }
    }
}

pub fn to_bytes(bytes: Slice, range: Range<usize>) -> Bytes {
    if range.len() <= COPIED_BYTES_MAX {
        Bytes::copy_from_slice(&bytes[range])
    } else {
        Bytes::from_owner(bytes).slice(range)
    }
}
