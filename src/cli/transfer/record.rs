//! A record of a file, and its position there.

use std::fmt;

/// Characters of the input that a message quotes.
const EXCERPT_CHARS_MAX: usize = 40;
/// Names that a message lists.
pub const LISTED_MAX: usize = 8;

/// A key and its value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Record {
    /// The key's bytes.
    pub key: Vec<u8>,
    /// The value's bytes.
    pub value: Vec<u8>,
    /// When the value expires, in Unix milliseconds.
    pub expires_ms: Option<u64>,
    /// Whether it is a register. Only JSON can say so.
    pub is_register: bool,
}

impl Record {
    /// An ordinary key that does not expire.
    pub fn new(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Self {
        Self { key: key.into(), value: value.into(), expires_ms: None, is_register: false }
    }
}

/// Where a record starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// Counted from 1.
    pub line: u64,
    /// The position in a JSON array, counted from 1. A whole array may be on one line.
    pub element: Option<u64>,
}

impl Place {
    /// A line outside any JSON array.
    pub fn line(line: u64) -> Self {
        Self { line, element: None }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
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

/// The start of some input in backticks, for a message.
pub fn excerpt(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(4 * EXCERPT_CHARS_MAX + 1)]);
    let start: String = text.chars().take(EXCERPT_CHARS_MAX).collect();
    let more = if start.len() < text.len() { "…" } else { "" };
    format!("`{}{more}`", crate::term::shown(start.as_bytes()))
}

/// The first few names of columns or fields, for a message.
pub fn list<'a>(mut names: impl Iterator<Item = &'a [u8]>) -> String {
    let mut shown: Vec<String> = names.by_ref().take(LISTED_MAX).map(excerpt).collect();
    shown.extend(names.next().map(|_| "…".to_owned()));
    shown.join(", ")
}
