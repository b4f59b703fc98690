//! One key or register of a backup, and its encoding.

use anyhow::{Context as _, ensure};
use bytes::{BufMut as _, Bytes};

use crate::proto::{ScanEntry, Sibling};
use crate::protocol::codec::{DecodeError, Reader, Write};
use crate::protocol::record::Record;
use crate::protocol::register::{RegisterKey, State};
use crate::types::{Key, Partition, Wall};

/// An expiry and a length take at least one byte each.
const VALUE_BYTES_MIN: usize = 2;
/// The database and the type of every register. The format reserves the other numbers.
const DATABASE: u64 = 0;
const PLAIN: u8 = 0;

/// In a backup, all ordinary keys come before the registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeySpace {
    Ordinary,
    Registers,
}

/// A key with its concurrent values, or a register with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub space: KeySpace,
    /// For a register, this is its [stored key](RegisterKey::stored).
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
        (!values.is_empty()).then_some(Self { space: KeySpace::Ordinary, key, values })
    }

    /// The register that a record of a register partition holds, unless it is deleted or expired.
    pub(super) fn of_register_record(
        key: Key,
        record: &Record,
        now: Wall,
    ) -> anyhow::Result<Option<Self>> {
        let Some(value) = State::of(record).value else { return Ok(None) };
        ensure!(
            value.kind == PLAIN && RegisterKey::from_stored(key.clone()).is_some(),
            "the register {key:?} has a database or type that this build does not know; use a \
             newer release"
        );
        let value = Value { bytes: value.bytes, expires_ms: value.expiry.map(|expiry| expiry.0) };
        Ok(value.is_live(now.0).then(|| Self {
            space: KeySpace::Registers,
            key,
            values: vec![value],
        }))
    }

    /// `None` if the name is too long.
    pub fn register(name: &[u8], value: Value) -> Option<Self> {
        let key = RegisterKey::new(name)?.stored().clone();
        Some(Self { space: KeySpace::Registers, key, values: vec![value] })
    }

    /// Converts an entry of a scan that asked for all siblings.
    pub(super) fn of_scan(space: KeySpace, entry: ScanEntry) -> anyhow::Result<Self> {
        if space == KeySpace::Registers {
            let register = Self::register(&entry.key, Value::new(entry.value, entry.expires_ms));
            return register.context("a register's key is too long");
        }
        let value = |sibling: Sibling| Value::new(sibling.value, sibling.expires_ms);
        let values = entry.all.into_iter().map(value).collect();
        Ok(Self { space, key: Key::new(entry.key)?, values })
    }

    /// The key as clients name it.
    pub fn name(&self) -> Bytes {
        self.register_key().map_or_else(|| self.key.bytes().clone(), |key| key.name())
    }

    /// Names the entry in a message.
    pub fn label(&self) -> String {
        let suffix = if self.space == KeySpace::Registers { " (a register)" } else { "" };
        format!("{}{suffix}", self.name().escape_ascii())
    }

    /// Its partition on a ring of this many. Register partitions follow all ordinary ones.
    pub(super) fn partition(&self, partitions: u16) -> Partition {
        match self.register_key() {
            Some(key) => key.partition(partitions),
            None => self.key.partition(partitions),
        }
    }

    fn register_key(&self) -> Option<RegisterKey> {
        (self.space == KeySpace::Registers).then(|| RegisterKey::from_stored(self.key.clone()))?
    }

    /// The size of the key and all values.
    pub fn bytes(&self) -> usize {
        self.name().len() + self.values.iter().map(|value| value.bytes.len()).sum::<usize>()
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self.space {
            KeySpace::Ordinary => {
                out.bytes(self.key.bytes());
                out.varint(self.values.len() as u64);
            }
            KeySpace::Registers => {
                // No ordinary key is empty.
                out.bytes(b"");
                out.varint(DATABASE);
                out.put_u8(PLAIN);
                out.bytes(&self.name());
            }
        }
        for value in &self.values {
            out.varint(value.expires_ms.unwrap_or(0));
            out.bytes(&value.bytes);
        }
    }

    pub(super) fn decode(reader: &mut Reader) -> anyhow::Result<Self> {
        let key = reader.bytes()?;
        if key.is_empty() {
            return Self::decode_register(reader);
        }
        let key = Key::new(key).map_err(|_| DecodeError::Malformed("key"))?;
        let count = reader.count(VALUE_BYTES_MIN)?;
        ensure!(count > 0, DecodeError::Malformed("number of values"));
        let mut values = Vec::with_capacity(count);
        for _ in 0..count {
            values.push(Value::decode(reader)?);
        }
        Ok(Self { space: KeySpace::Ordinary, key, values })
    }

    fn decode_register(reader: &mut Reader) -> anyhow::Result<Self> {
        let (database, kind) = (reader.varint()?, reader.u8()?);
        ensure!(
            (database, kind) == (DATABASE, PLAIN),
            "a register has database {database} and type {kind}, but this build supports only \
             database {DATABASE} and type {PLAIN}; use a newer release"
        );
        let name = reader.bytes()?;
        Ok(Self::register(&name, Value::decode(reader)?).ok_or(DecodeError::Malformed("key"))?)
    }
}

impl Value {
    /// An expiry of 0 means none, as in the API.
    pub(super) fn new(bytes: Bytes, expires_ms: u64) -> Self {
        Self { bytes, expires_ms: (expires_ms != 0).then_some(expires_ms) }
    }

    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let expires_ms = reader.varint()?;
        Ok(Self::new(reader.bytes()?, expires_ms))
    }

    pub(super) fn is_live(&self, now_ms: u64) -> bool {
        self.expires_ms.is_none_or(|expires_ms| now_ms < expires_ms)
    }
}
