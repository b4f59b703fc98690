//! One key of a backup, and its encoding.

use bytes::Bytes;

use crate::proto::{ScanEntry, Sibling};
use crate::protocol::codec::{DecodeError, Reader, Write};
use crate::protocol::record::Record;
use crate::types::{Invalid, Key, Wall};

/// An expiry and a length take at least one byte each.
const VALUE_BYTES_MIN: usize = 2;

/// A key with its concurrent values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub key: Key,
    /// Newest first, so the first is the one that a Get returns. Never empty.
    pub values: Vec<Value>,
}

/// One of a key's concurrent values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    pub bytes: Bytes,
    /// In Unix milliseconds.
    pub expires_ms: Option<u64>,
}

impl Entry {
    /// What a read of `record` returns at `now`, if anything.
    pub fn of_record(key: Key, record: &Record, now: Wall) -> Option<Self> {
        let values = record.visible(now).into_iter().rev().filter_map(|sibling| {
            let expires_ms = sibling.expiry.map(|expiry| expiry.0);
            Some(Value { bytes: sibling.value()?.clone(), expires_ms })
        });
        let values: Vec<Value> = values.collect();
        (!values.is_empty()).then_some(Self { key, values })
    }

    /// Converts an entry of a scan that asked for all siblings.
    pub(super) fn of_scan(entry: ScanEntry) -> Result<Self, Invalid> {
        let value = |sibling: Sibling| Value::new(sibling.value, sibling.expires_ms);
        Ok(Self { key: Key::new(entry.key)?, values: entry.all.into_iter().map(value).collect() })
    }

    /// The size of the key and all values.
    pub fn bytes(&self) -> usize {
        self.key.bytes().len() + self.values.iter().map(|value| value.bytes.len()).sum::<usize>()
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.bytes(self.key.bytes());
        out.varint(self.values.len() as u64);
        for value in &self.values {
            out.varint(value.expires_ms.unwrap_or(0));
            out.bytes(&value.bytes);
        }
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let key = Key::new(reader.bytes()?).map_err(|_| DecodeError::Malformed("key"))?;
        let count = reader.count(VALUE_BYTES_MIN)?;
        if count == 0 {
            return Err(DecodeError::Malformed("number of values"));
        }
        let mut values = Vec::with_capacity(count);
        for _ in 0..count {
            let expires_ms = reader.varint()?;
            values.push(Value::new(reader.bytes()?, expires_ms));
        }
        Ok(Self { key, values })
    }
}

impl Value {
    /// An expiry of 0 means none, as in the API.
    pub(super) fn new(bytes: Bytes, expires_ms: u64) -> Self {
        Self { bytes, expires_ms: (expires_ms != 0).then_some(expires_ms) }
    }

    pub(super) fn is_live(&self, now_ms: u64) -> bool {
        self.expires_ms.is_none_or(|expires_ms| now_ms < expires_ms)
    }
}
