//! A record of a file, and its position there.

use std::fmt;

use coterie_base::item::ItemName;
use coterie_base::{item, register_item};
use coterie_node::config::VALUE_BYTES_MAX;
use coterie_protocol::model::register::Kind;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Characters of the input that a message quotes.
const EXCERPT_CHARS_MAX: usize = 40;
/// Bytes of a key that a message quotes.
const LABEL_BYTES_MAX: usize = 200;
/// Names that a message lists.
pub const LISTED_MAX: usize = 8;

/// A key and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts of an input line")]
pub struct Record {
    /// The key's bytes.
    pub key: Vec<u8>,
    /// The value's bytes, or the valid stored form of a collection.
    pub value: Vec<u8>,
    /// When the value expires, in Unix milliseconds.
    pub expires_ms: Option<u64>,
    /// The older concurrent values of an ordinary key, the latest first.
    pub siblings: Vec<Sibling>,
    /// Whether a delete is among its siblings.
    pub has_concurrent_delete: bool,
    /// `None` for an ordinary key.
    pub register: Option<Register>,
    /// The columns of its row that become registers of their own.
    pub counters: Vec<Counter>,
    /// Whether the key is deleted instead: by an incremental export, or because a later record of the input has expired
    /// or lacks a counter.
    pub is_deletion: bool,
    /// Whether the record replaces one that was imported before, even if it has expired. That holds for the values of
    /// an incremental export, and for an expired record whose key the input has had.
    pub is_update: bool,
    /// Whether it is known to replace a value of its own source, such as an earlier record of the input.
    pub is_repeat: bool,
}

/// A concurrent value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sibling {
    pub value: Vec<u8>,
    pub expires_ms: Option<u64>,
}

/// A column's name, and its integer as a register stores it, unless the row has none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counter {
    pub column: String,
    pub value: Option<Vec<u8>>,
}

/// What a register has beyond an ordinary key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Register {
    pub database: u8,
    pub kind: Kind,
}

impl Record {
    /// An ordinary key that does not expire.
    pub fn new(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Self {
        Self {
            key: key.into(),
            value: value.into(),
            expires_ms: None,
            siblings: Vec::new(),
            has_concurrent_delete: false,
            register: None,
            counters: Vec::new(),
            is_deletion: false,
            is_update: false,
            is_repeat: false,
        }
    }

    /// Leaves out the siblings that have expired. An update that has expired becomes a deletion, because
    /// skipping it would keep the old value.
    pub fn applied_at(mut self, now_ms: u64) -> Self {
        self.siblings.retain(|it| it.expires_ms.is_none_or(|at| at > now_ms));
        if self.has_expired(now_ms) && !self.siblings.is_empty() {
            Sibling { value: self.value, expires_ms: self.expires_ms } = self.siblings.remove(0);
        }
        if self.is_update && self.has_expired(now_ms) {
            return Self { is_deletion: true, register: self.register, ..Self::new(self.key, "") };
        }
        self
    }

    /// Whether the record is from a log of changes, and so is meant to replace a value.
    pub fn is_change(&self) -> bool {
        self.is_update || self.is_deletion
    }

    /// A hash of the key and its key space.
    pub fn identity(&self) -> u64 {
        // Each database has its own names. Item keys are built to collide under seed 0.
        let seed = self.register.map_or(1, |register| 2 + u64::from(register.database));
        xxh3_64_with_seed(&self.key, seed)
    }

    /// The number of its type, which is 0 unless it is a register's collection.
    pub fn kind_number(&self) -> i32 {
        self.register.map_or(0, |register| register.kind as i32)
    }

    /// Whether it takes more than one write.
    pub fn has_siblings(&self) -> bool {
        !self.siblings.is_empty() || self.has_concurrent_delete
    }

    /// Each value with its expiry, the latest first.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = (&[u8], Option<u64>)> {
        let older = self.siblings.iter().map(|it| (&it.value[..], it.expires_ms));
        std::iter::once((&self.value[..], self.expires_ms)).chain(older)
    }

    /// A hash of all that the record stores.
    pub fn fingerprint(&self) -> u64 {
        self.values().fold(self.kind_number().unsigned_abs().into(), |seed, (value, expires_ms)| {
            xxh3_64_with_seed(value, seed ^ expires_ms.unwrap_or(0))
        })
    }

    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|at| at <= now_ms)
    }

    /// Names the record on one line of a message.
    pub fn label(&self) -> String {
        let name = item::printable(&self.key[..self.key.len().min(LABEL_BYTES_MAX)]);
        let more = if self.key.len() > LABEL_BYTES_MAX { "…" } else { "" };
        if self.register.is_some_and(|it| it.database == 0)
            && more.is_empty()
            && let Some(it) = register_item::decode(&self.key.clone().into())
        {
            let [sort, group] = [&it.sort, &it.group].map(|it| item::printable(it));
            return format!("item `{sort}` of register group `{group}`");
        }
        match self.register {
            Some(_) => format!("register `{name}{more}`"),
            None => item::item_label(&self.key).unwrap_or_else(|| format!("key `{name}{more}`")),
        }
    }
}

/// Where a record starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourcePosition {
    /// A key of a Redis server has only this.
    pub database: Option<u8>,
    /// The file's name, if a directory is imported.
    pub file: Option<&'static str>,
    /// Counted from 1.
    pub line: u64,
    /// The position in a JSON array, counted from 1. A whole array may be on one line.
    pub element: Option<u64>,
}

impl SourcePosition {
    /// A line outside any JSON array.
    pub fn line(line: u64) -> Self {
        Self { line, ..Self::default() }
    }
}

impl fmt::Display for SourcePosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(database) = self.database {
            return write!(f, "database {database}");
        }
        if let Some(file) = self.file {
            write!(f, "{}, ", crate::support::term::shown(file.as_bytes()))?;
        }
        write!(f, "line {}", self.line)?;
        self.element.map_or(Ok(()), |element| write!(f, ", element {element}"))
    }
}

/// Why a line is not a record: a sentence that goes on from "line 7: ".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct LineError(pub String);

impl LineError {
    pub(super) fn new(sentence: &str) -> Self {
        Self(sentence.to_owned())
    }
}

/// A record, or why this part of the file is not one. Reading can continue in both cases.
pub type Parsed = Result<Record, LineError>;

/// Refuses a value of at least so many bytes, if no cluster can store it.
pub fn check_value_size(bytes: usize) -> Result<(), LineError> {
    if bytes as u64 <= VALUE_BYTES_MAX {
        return Ok(());
    }
    Err(LineError(format!(
        "the value is larger than {} MiB, the highest limits.value_bytes that a cluster can have",
        VALUE_BYTES_MAX >> 20
    )))
}

/// The stored key of an item.
///
/// # Errors
/// If the group is empty, or the name is too long.
pub fn item_key(group: &[u8], sort: &[u8]) -> Result<Vec<u8>, LineError> {
    let key = item::encode(group, sort).map_err(|error| LineError(error.to_string()))?;
    Ok(key.bytes().to_vec())
}

/// Checks the group and the sort key that a record gives beside the key of an item.
///
/// # Errors
/// If one differs from the key's, as after an edit. Either name could be the wrong one.
pub(super) fn check_item(item: &ItemName, given: &[Option<Vec<u8>>; 2]) -> Result<(), LineError> {
    for ((column, stored), given) in
        [("group", &item.group), ("sort", &item.sort)].into_iter().zip(given)
    {
        if let Some(given) = given.as_ref().filter(|given| stored != *given) {
            return Err(LineError(format!(
                "`{column}` is {}, but the key names {item}; to go by `group` and `sort`, use \
                 --group-column group",
                excerpt(given)
            )));
        }
    }
    Ok(())
}

/// Names a key in a message.
pub fn key_label(key: &[u8]) -> String {
    let more = if key.len() > LABEL_BYTES_MAX { "…" } else { "" };
    format!("key `{}{more}`", crate::support::term::shown(&key[..key.len().min(LABEL_BYTES_MAX)]))
}

/// The start of some input in backticks, for a message.
pub fn excerpt(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(4 * EXCERPT_CHARS_MAX + 1)]);
    let start: String = text.chars().take(EXCERPT_CHARS_MAX).collect();
    let more = if start.len() < text.len() { "…" } else { "" };
    format!("`{}{more}`", crate::support::term::shown(start.as_bytes()))
}

/// The first few names of columns or fields, for a message.
pub fn list<'a>(mut names: impl Iterator<Item = &'a [u8]>) -> String {
    let mut shown: Vec<String> = names.by_ref().take(LISTED_MAX).map(excerpt).collect();
    shown.extend(names.next().map(|_| "…".to_owned()));
    shown.join(", ")
}
