//! One key or register of a backup, and its encoding.

use anyhow::{Context as _, bail, ensure};
use bytes::{BufMut as _, Bytes};
use coterie_base::item::{exact_label, printable};
use coterie_base::register_item::ItemName;
use coterie_base::{Key, Partition, Wall, register_item};
use coterie_proto::{RegisterEntry, ScanEntry, Sibling};
use coterie_protocol::codec::{DecodeError, Reader, Write};
use coterie_protocol::model::Record;
use coterie_protocol::model::register::{Kind, RegisterKey, RegisterState};

/// An expiry and a length take at least one byte each.
const VALUE_BYTES_MIN: usize = 2;

/// In a backup, all ordinary keys come before the registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeySpace {
    Ordinary,
    Registers,
}

/// A key with its concurrent values, or a register with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupEntry {
    pub space: KeySpace,
    /// For a register, this is its [stored key](RegisterKey::stored).
    pub key: Key,
    /// Only a register can be a collection. Its value is then the stored form, and valid.
    pub kind: Kind,
    /// Newest first, and never empty. If a delete is concurrent with them, [`Value::DELETE`] follows.
    pub values: Vec<Value>,
}

/// One of a key's concurrent values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    pub bytes: Bytes,
    /// In Unix milliseconds.
    pub expires_ms: Option<u64>,
}

impl BackupEntry {
    pub fn ordinary(key: Key, values: Vec<Value>) -> Self {
        Self { space: KeySpace::Ordinary, key, kind: Kind::String, values }
    }

    /// Takes the numbers of a database and a type, and checks everything.
    pub fn register(database: u64, name: &[u8], kind: i32, value: Value) -> anyhow::Result<Self> {
        let known = u8::try_from(database).ok().filter(|it| *it < RegisterKey::DATABASES);
        let Some((database, kind)) = known.zip(Kind::from_wire(kind)) else {
            bail!(
                "a register has database {database} and type {kind}, which this build does not \
                 support; use a newer release"
            );
        };
        let key = RegisterKey::in_database(database, name).ok_or(DecodeError::Malformed("key"))?;
        let checked = kind.decode(value.bytes.clone());
        let entry = Self {
            space: KeySpace::Registers,
            key: key.stored().clone(),
            kind,
            values: vec![value],
        };
        checked.with_context(|| format!("{} has an invalid value", entry.label()))?;
        Ok(entry)
    }

    /// What a read of `record` returns at `now`, if anything.
    pub fn of_record(key: Key, record: &Record, now: Wall) -> Option<Self> {
        let values = record.competing_values(now).into_iter().rev().filter_map(|sibling| {
            let expires_ms = sibling.expiry.map(|expiry| expiry.0);
            Some(Value { bytes: sibling.value()?.clone(), expires_ms })
        });
        let delete = record.conflict(now).is_some_and(|it| it.deleted).then_some(Value::DELETE);
        let values: Vec<Value> = values.chain(delete).collect();
        (!values.is_empty()).then(|| Self::ordinary(key, values))
    }

    /// The register that a record of a register partition holds, unless it is deleted or expired.
    pub(super) fn of_register_record(
        key: &Key,
        record: &Record,
        now: Wall,
    ) -> anyhow::Result<Option<Self>> {
        let Some(stored) = RegisterState::of(record).value else { return Ok(None) };
        let value = Value { bytes: stored.bytes, expires_ms: stored.expiry.map(|expiry| expiry.0) };
        let (database, name) = (key.bytes()[0].into(), &key.bytes()[1..]);
        let is_live = value.is_live(now.0);
        is_live.then(|| Self::register(database, name, stored.kind.into(), value)).transpose()
    }

    /// Converts an entry of a scan that asked for all siblings.
    pub(super) fn of_scan(entry: ScanEntry) -> anyhow::Result<Self> {
        let value = |sibling: Sibling| Value::new(sibling.value, sibling.expires_ms);
        let delete = entry.concurrent_delete.then_some(Value::DELETE);
        let values = entry.all.into_iter().map(value).chain(delete).collect();
        Ok(Self::ordinary(Key::new(entry.key)?, values))
    }

    /// Converts an entry of a scan that asked for stored values.
    pub(super) fn of_register_scan(entry: RegisterEntry) -> anyhow::Result<Self> {
        let value = Value::new(entry.value, entry.expires_ms);
        Self::register(entry.database.into(), &entry.key, entry.r#type, value)
    }

    /// The key as clients name it.
    pub fn name(&self) -> &[u8] {
        &self.key.bytes()[usize::from(self.space == KeySpace::Registers)..]
    }

    /// 0 for an ordinary key.
    pub fn database(&self) -> u8 {
        if self.space == KeySpace::Registers { self.key.bytes()[0] } else { 0 }
    }

    /// Its group and sort key, if it is an item of a register group.
    pub(super) fn register_item(&self) -> Option<ItemName> {
        register_item::decode(&self.register_key().filter(|key| key.database() == 0)?.name())
    }

    /// Names the entry in a message.
    pub fn label(&self) -> String {
        if let Some(ItemName { group, sort }) = self.register_item() {
            return format!(
                "item `{}` of register group `{}`",
                printable(&sort),
                printable(&group)
            );
        }
        match (self.space, self.database()) {
            (KeySpace::Ordinary, _) => exact_label(self.name()),
            (KeySpace::Registers, 0) => format!("{} (a register)", printable(self.name())),
            (KeySpace::Registers, database) => {
                format!("{} (a register of database {database})", printable(self.name()))
            }
        }
    }

    /// Its partition on a ring of this many. Register partitions follow all ordinary ones.
    pub(super) fn partition(&self, partitions: u16) -> Partition {
        match self.register_key() {
            Some(key) => key.partition(partitions),
            None => self.key.partition(partitions),
        }
    }

    /// The hash tag of a register.
    pub(super) fn tag(&self) -> Option<Bytes> {
        self.register_key()?.tag().map(Bytes::copy_from_slice)
    }

    fn register_key(&self) -> Option<RegisterKey> {
        (self.space == KeySpace::Registers).then(|| RegisterKey::from_stored(self.key.clone()))?
    }

    /// The values that have not expired, newest first.
    pub(super) fn live(&self, now_ms: u64) -> impl Iterator<Item = &Value> + Clone {
        self.values.iter().filter(move |value| value.is_live(now_ms))
    }

    /// Whether the key was saved in conflict with a delete.
    pub(super) fn ends_with_delete(&self) -> bool {
        matches!(&self.values[..], [_, .., last] if *last == Value::DELETE)
    }

    /// Whether the key is in conflict with a delete. That ends when its values expire.
    pub(super) fn has_delete(&self, now_ms: u64) -> bool {
        self.ends_with_delete() && self.live(now_ms).next().is_some()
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
                out.varint(self.database().into());
                out.put_u8(self.kind as u8);
                out.bytes(self.name());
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
            let (database, kind, name) = (reader.varint()?, reader.u8()?, reader.bytes()?);
            return Self::register(database, &name, kind.into(), Value::decode(reader)?);
        }
        let key = Key::new(key).map_err(|_| DecodeError::Malformed("key"))?;
        let count = reader.count(VALUE_BYTES_MIN)?;
        ensure!(count > 0, DecodeError::Malformed("number of values"));
        let mut values = Vec::with_capacity(count);
        for _ in 0..count {
            values.push(Value::decode(reader)?);
        }
        Ok(Self::ordinary(key, values))
    }
}

impl Value {
    /// Stands for a delete. No saved value has this expiry, and it is never live.
    pub(super) const DELETE: Self = Self { bytes: Bytes::new(), expires_ms: Some(1) };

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
