//! The columns of a row, whatever format they came from.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coterie_base::Decimal;
use coterie_protocol::model::register::integer;
use serde::de::IgnoredAny;

use crate::data::transfer::options::ColumnType;
use crate::data::transfer::sort_order::uuid_time;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column<'a> {
    pub name: Cow<'a, str>,
    pub value: Value,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Null,
    Text(Vec<u8>),
    Binary(Vec<u8>),
    /// Valid JSON text.
    Json(Vec<u8>),
    /// A value whose text does not sort as it should.
    Ordered {
        text: Vec<u8>,
        is_number: bool,
        sort_key: String,
    },
}

impl Value {
    /// A number. It keeps its spelling if JSON allows that.
    pub fn number(text: &[u8]) -> Option<Self> {
        let number = Decimal::parse(text)?;
        let text = if is_json(text) { text.to_vec() } else { number.plain().into_bytes() };
        Some(Self::Ordered { text, is_number: true, sort_key: number.sort_key() })
    }

    /// What is stored for the value by itself.
    pub fn bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Null => None,
            Self::Text(bytes) | Self::Binary(bytes) | Self::Json(bytes) => Some(bytes),
            Self::Ordered { text, .. } => Some(text),
        }
    }

    /// Returns `None` if the value is not valid for this type.
    pub fn convert(&self, kind: ColumnType) -> Option<Self> {
        let Some(padded) = self.bytes() else { return Some(Self::Null) };
        let text = padded.trim_ascii();
        match kind {
            ColumnType::Blob if matches!(self, Self::Binary(_)) => Some(self.clone()),
            ColumnType::Text => Some(Self::Text(padded.to_vec())),
            _ if text.is_empty() => Some(Self::Null),
            ColumnType::Number => Self::number(text),
            ColumnType::Counter => counter(text).map(Self::Json),
            ColumnType::Boolean => {
                let text = text.to_ascii_lowercase();
                (text == b"true" || text == b"false").then_some(Self::Json(text))
            }
            ColumnType::Json => is_json(text).then(|| Self::Json(text.to_vec())),
            ColumnType::Blob => blob(text).map(Self::Binary),
            ColumnType::Timeuuid => {
                let sort_key = format!("{}-{}", uuid_time(text)?, str::from_utf8(text).ok()?);
                Some(Self::Ordered { text: text.to_vec(), is_number: false, sort_key })
            }
        }
    }

    /// Appends the value as JSON. Binary data becomes a base64 string.
    ///
    /// # Errors
    /// If text is not UTF-8.
    pub fn push_json(&self, out: &mut Vec<u8>) -> Result<(), std::str::Utf8Error> {
        match self {
            Self::Null => out.extend_from_slice(b"null"),
            Self::Json(text) | Self::Ordered { text, is_number: true, .. } => out.extend(text),
            Self::Text(text) | Self::Ordered { text, .. } => {
                push_string(str::from_utf8(text)?, out);
            }
            Self::Binary(bytes) => push_string(&STANDARD.encode(bytes), out),
        }
        Ok(())
    }
}

/// The JSON object with these columns.
///
/// # Errors
/// The name of a column whose text is not UTF-8.
pub fn json_object<'a>(columns: &'a [Column]) -> Result<Vec<u8>, &'a str> {
    let mut out = vec![b'{'];
    for (at, column) in columns.iter().enumerate() {
        out.extend((at > 0).then_some(b','));
        push_string(&column.name, &mut out);
        out.push(b':');
        column.value.push_json(&mut out).map_err(|_| &*column.name)?;
    }
    out.push(b'}');
    Ok(out)
}

/// The bytes of text such as `0x00ff`. PostgreSQL starts it with `\x`.
pub fn blob(text: &[u8]) -> Option<Vec<u8>> {
    let digits = text.strip_prefix(b"0x").or_else(|| text.strip_prefix(b"\\x"))?;
    let (pairs, rest) = digits.as_chunks::<2>();
    pairs.iter().map(|&pair| hex_byte(pair)).collect::<Option<_>>().filter(|_| rest.is_empty())
}

/// An integer as a register stores it. A spreadsheet may have rounded `1.2E+11`, and `12.000` may be thousands.
fn counter(text: &[u8]) -> Option<Vec<u8>> {
    let is_doubtful = text.iter().any(u8::is_ascii_alphabetic) || text.ends_with(b".000");
    let whole = Decimal::parse(text).filter(|_| !is_doubtful)?.plain().into_bytes();
    integer(&whole).map(|_| whole)
}

pub fn hex_byte([high, low]: [u8; 2]) -> Option<u8> {
    let digit = |byte| char::from(byte).to_digit(16);
    u8::try_from(16 * digit(high)? + digit(low)?).ok()
}

fn is_json(text: &[u8]) -> bool {
    str::from_utf8(text).is_ok_and(|text| serde_json::from_str::<IgnoredAny>(text).is_ok())
}

fn push_string(text: &str, out: &mut Vec<u8>) {
    // A string always serialises, and a Vec takes every write.
    let _ = serde_json::to_writer(out, text);
}
