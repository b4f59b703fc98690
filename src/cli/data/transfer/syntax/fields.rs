//! The fields of a JSON object, with their values unparsed.

use std::borrow::Cow;
use std::fmt;

use serde::de::{Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::data::transfer::record::{LineError, excerpt};

/// A parser's message can quote a whole value.
const MESSAGE_CHARS_MAX: usize = 200;
/// More than an item of DynamoDB can have. Each field takes about 100 bytes while a record is read.
const FIELDS_MAX: usize = 1 << 17;

/// The fields that have not been taken yet, in the order of the input.
pub struct Fields<'a>(Vec<(Name<'a>, &'a RawValue)>);

/// Borrows from the input unless it has escapes.
#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'a> Fields<'a> {
    /// # Errors
    /// If the text is not one JSON object.
    pub fn parse(text: &'a [u8]) -> Result<Self, LineError> {
        let text = str::from_utf8(text).map_err(|_| {
            LineError::new("the JSON is not UTF-8; use --encoding, such as --encoding windows-1252")
        })?;
        serde_json::from_str(text).map_err(|error| invalid(&error))
    }

    /// The JSON text of the first field with this name, in any case, unless it is missing or null.
    pub fn get(&self, name: &str) -> Option<&'a str> {
        let (_, json) = self.0.iter().find(|(it, _)| it.0.eq_ignore_ascii_case(name))?;
        Some(json.get()).filter(|&json| json != "null")
    }

    /// The field's value as a whole number. etcd's HTTP gateway and DynamoDB write numbers as strings.
    pub fn number(&self, name: &str) -> Option<u64> {
        self.get(name)?.trim_matches('"').parse().ok()
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| &*name.0)
    }

    /// Each name, with the JSON text of its value.
    pub fn into_pairs(self) -> impl Iterator<Item = (Cow<'a, str>, &'a str)> {
        self.0.into_iter().map(|(name, json)| (name.0, json.get()))
    }

    /// Whether a field has this name, in any case.
    pub fn has(&self, name: &str) -> bool {
        self.names().any(|it| it.eq_ignore_ascii_case(name))
    }

    /// Removes the field with this name, or else with this name in another case. Returns its JSON
    /// text, unless it is missing or null.
    ///
    /// # Errors
    /// If several fields match equally well.
    pub fn take(&mut self, name: &str) -> Result<Option<&'a str>, LineError> {
        let has_exact = self.names().any(|it| it == name);
        let matches = |it: &str| if has_exact { it == name } else { it.eq_ignore_ascii_case(name) };
        let Some(at) = self.names().position(matches) else { return Ok(None) };
        let json = self.0.remove(at).1.get();
        if self.names().any(matches) {
            let name = excerpt(name.as_bytes());
            return Err(LineError(format!("several fields are named {name}")));
        }
        Ok(Some(json).filter(|&json| json != "null"))
    }
}

impl<'a> Deserialize<'a> for Fields<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'a> Visitor<'a> for Fields<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<M: MapAccess<'a>>(mut self, mut map: M) -> Result<Self, M::Error> {
        while let Some(field) = map.next_entry()? {
            if self.0.len() == FIELDS_MAX {
                return Err(M::Error::custom(format!("it has more than {FIELDS_MAX} fields")));
            }
            self.0.push(field);
        }
        Ok(self)
    }
}

/// The elements of a valid JSON array, or the names and values of an object in turn, one at a time.
/// `None` if it does not start with `opening`.
pub(super) fn members(json: &str, opening: char) -> Option<impl Iterator<Item = &str>> {
    let mut rest = json.strip_prefix(opening)?;
    Some(std::iter::from_fn(move || {
        let mut values = serde_json::Deserializer::from_str(rest).into_iter::<&RawValue>();
        let member = values.next()?.ok()?.get();
        // A comma, a colon or the closing bracket follows.
        rest = rest[values.byte_offset()..].trim_ascii_start().get(1..)?;
        Some(member)
    }))
}

/// The content of a string, or the text of any other value without its white space. Numbers keep
/// their digits, and objects keep their order.
pub(super) fn text_of(name: &str, json: &str) -> Result<Vec<u8>, LineError> {
    if let Some(string) = json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        if !string.contains('\\') {
            return Ok(string.into());
        }
        return serde_json::from_str(json).map(String::into_bytes).map_err(|_| {
            LineError(format!("`{name}` has an unpaired surrogate; use `{name}_b64` for any bytes"))
        });
    }
    let (mut in_string, mut escaped) = (false, false);
    let is_kept = |&byte: &u8| {
        in_string ^= byte == b'"' && !escaped;
        escaped = byte == b'\\' && !escaped;
        in_string || !byte.is_ascii_whitespace()
    };
    Ok(json.bytes().filter(is_kept).collect())
}

fn invalid(error: &serde_json::Error) -> LineError {
    // The parser counts lines from the start of the record, not of the file.
    let message = error.to_string();
    let message = message.rsplit_once(" at line ").map_or(&*message, |(message, _)| message);
    let message: String = message.chars().take(MESSAGE_CHARS_MAX).collect();
    let column = (error.line() == 1).then(|| format!(" (byte {} of the record)", error.column()));
    LineError(format!("invalid record: {message}{}", column.unwrap_or_default()))
}
