//! One JSON object a line: `{"key":"…","value":"…"}`.
//!
//! A field that is not UTF-8 is written in base64 under the name `key_b64` or `value_b64`. Both
//! names are read whatever the bytes are, so that a producer may use base64 throughout. A value
//! with a TTL has `expires_ms`, in Unix milliseconds.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::record::{LineError, Record, excerpt};

/// A parser's message can quote a whole value.
const MESSAGE_CHARS_MAX: usize = 200;
/// March 1973 in Unix milliseconds, and the year 5138 in Unix seconds.
const EXPIRES_MS_MIN: u64 = 100_000_000_000;
/// How to turn a JSON map, or the default output of pandas, into records.
const RESHAPE: &str = "to import a map of keys to values, pipe it through `jq to_entries`; in pandas, \
                       use `to_json(orient=\"records\")`";

/// A record as a line has it: at most one of the two names of each field is there.
#[derive(Serialize)]
pub struct Line {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
}

/// What `export` and `scan -o json` write. Any other field is refused, because ignoring one such
/// as `ttl` would change the data.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields<'a> {
    #[serde(borrow, alias = "Key")]
    key: Option<&'a RawValue>,
    key_b64: Option<String>,
    #[serde(borrow, alias = "Value")]
    value: Option<&'a RawValue>,
    value_b64: Option<String>,
    #[serde(borrow)]
    expires_ms: Option<&'a RawValue>,
    siblings: Option<u64>,
    /// Only valid in the cluster that issued it.
    #[serde(rename = "context")]
    _context: Option<IgnoredAny>,
}

impl Line {
    /// The line of a key, with its value if it is to be shown.
    #[must_use]
    pub fn of(key: &[u8], value: Option<&[u8]>) -> Self {
        let (key, key_b64) = text_or_base64(key);
        let (value, value_b64) = value.map_or((None, None), text_or_base64);
        Self { key, key_b64, value, value_b64, expires_ms: None }
    }
}

/// Appends the record's line, line feed included.
pub fn encode(record: &Record, out: &mut Vec<u8>) {
    let line = Line { expires_ms: record.expires_ms, ..Line::of(&record.key, Some(&record.value)) };
    // Strings under fixed names always serialise, and a Vec takes every write.
    let _ = serde_json::to_writer(&mut *out, &line);
    out.push(b'\n');
}

/// Reads one JSON object. Returns its record, and the number of siblings that it leaves out.
///
/// # Errors
/// [`LineError`] if it is not an object with one key and one value.
pub fn decode(text: &[u8]) -> Result<(Record, u64), LineError> {
    if !text.trim_ascii_start().starts_with(b"{") {
        return Err(LineError(format!(
            "expected a JSON object with `key` and `value`, but found {}; for CSV or TSV, use \
             --format",
            excerpt(text)
        )));
    }
    let text = str::from_utf8(text).map_err(|_| {
        LineError::new("the JSON is not UTF-8; use --encoding, such as --encoding windows-1252")
    })?;
    record_of(text).map_err(|error| {
        if lacks_key(text) {
            LineError(format!(
                "the object has no `key`; name the fields `key` and `value`; {RESHAPE}"
            ))
        } else {
            error
        }
    })
}

fn lacks_key(text: &str) -> bool {
    serde_json::from_str::<BTreeMap<String, &RawValue>>(text).is_ok_and(|object| {
        !["key", "Key", "key_b64"].into_iter().any(|name| object.contains_key(name))
    })
}

fn record_of(text: &str) -> Result<(Record, u64), LineError> {
    let fields: Fields = serde_json::from_str(text).map_err(|error| invalid(&error))?;
    if fields.key.is_some_and(|key| key.get().starts_with(['{', '['])) {
        return Err(LineError(format!("`key` must be a string or a number; {RESHAPE}")));
    }
    let key = bytes_of("key", fields.key, fields.key_b64)?;
    let value = bytes_of("value", fields.value, fields.value_b64)?;
    let expires_ms = fields.expires_ms.map(|raw| raw.get().parse::<u64>()).transpose();
    let expires_ms = expires_ms
        .map_err(|_| LineError::new("`expires_ms` must be a whole number of Unix milliseconds"))?;
    // As in the API, 0 means no expiry.
    let expires_ms = expires_ms.filter(|&expires_ms| expires_ms != 0);
    if let Some(small) = expires_ms.filter(|&expires_ms| expires_ms < EXPIRES_MS_MIN) {
        return Err(LineError(format!(
            "`expires_ms` is {small}, which looks like Unix seconds; give the time of expiry in \
             Unix milliseconds"
        )));
    }
    Ok((Record { key, value, expires_ms }, fields.siblings.unwrap_or(0)))
}

/// The bytes as text if they are UTF-8, else in base64.
#[must_use]
pub fn text_or_base64(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(STANDARD.encode(bytes))),
    }
}

fn invalid(error: &serde_json::Error) -> LineError {
    // The parser counts lines from the start of the record, not of the file.
    let message = error.to_string();
    let message = message.rsplit_once(" at line ").map_or(&*message, |(message, _)| message);
    let message: String = message.chars().take(MESSAGE_CHARS_MAX).collect();
    let column = (error.line() == 1).then(|| format!(" (byte {} of the record)", error.column()));
    LineError(format!("invalid record: {message}{}", column.unwrap_or_default()))
}

/// The content of a string, or the text of any other value without its white space. Numbers keep
/// their digits, and objects keep their order.
fn text_of(name: &str, json: &str) -> Result<Vec<u8>, LineError> {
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

fn bytes_of(
    name: &str,
    json: Option<&RawValue>,
    base64: Option<String>,
) -> Result<Vec<u8>, LineError> {
    match (json, base64) {
        (Some(json), None) => text_of(name, json.get()),
        (None, Some(base64)) => STANDARD
            .decode(base64)
            .map_err(|error| LineError(format!("`{name}_b64` is not valid base64: {error}"))),
        (None, None) => Err(LineError(format!(
            "`{name}` is missing or null; give the record a `{name}` or `{name}_b64`"
        ))),
        (Some(_), Some(_)) => {
            Err(LineError(format!("the record has both `{name}` and `{name}_b64`")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn encoded(key: &[u8], value: &[u8]) -> String {
        let mut line = Vec::new();
        encode(&Record::new(key, value), &mut line);
        String::from_utf8(line).unwrap()
    }

    #[test]
    fn text_stays_readable_and_other_bytes_are_base64() {
        assert_eq!(encoded(b"k", "ä\n".as_bytes()), "{\"key\":\"k\",\"value\":\"ä\\n\"}\n");
        assert_eq!(encoded(b"k", b"\xff"), "{\"key\":\"k\",\"value_b64\":\"/w==\"}\n");
    }

    #[test]
    fn lines_without_exactly_one_key_and_value_are_refused() {
        for line in [
            "",
            "{}",
            "[]",
            "{\"key\":\"k\"}",
            "{\"key\":\"k\",\"value\":null}",
            "{\"key\":[],\"value\":1}",
            "{\"key\":\"k\",\"value\":1,\"expires_ms\":-1}",
            "{\"key\":\"k\",\"key_b64\":\"aw==\",\"value\":\"\"}",
            "{\"key\":\"k\",\"value_b64\":\"?\"}",
            "{\"key\":\"k\",\"value\":\"v\",\"ttl\":1}",
            "{\"key\":\"k\",\"value\":\"v\"} x",
        ] {
            assert!(decode(line.as_bytes()).is_err(), "accepted {line}");
        }
    }

    #[test]
    fn base64_is_read_for_text_too() {
        let (record, _) = decode(b"{\"key_b64\":\"aw==\",\"value_b64\":\"\"}").unwrap();
        assert_eq!(record, Record::new("k", ""));
    }

    proptest! {
        #[test]
        fn a_record_survives_the_way_through_a_line(
            key: Vec<u8>, value: Vec<u8>, text: String, expires_ms: Option<u64>,
        ) {
            let expires_ms = expires_ms.filter(|&expires_ms| expires_ms >= EXPIRES_MS_MIN);
            for value in [value, text.into_bytes()] {
                let record = Record { key: key.clone(), value, expires_ms };
                let mut line = Vec::new();
                encode(&record, &mut line);
                prop_assert_eq!(line.pop(), Some(b'\n'));
                prop_assert!(!line.contains(&b'\n'));
                prop_assert_eq!(decode(&line), Ok((record, 0)));
            }
        }

        #[test]
        fn arbitrary_lines_are_read_or_refused(line: Vec<u8>) {
            let _ = decode(&line);
        }
    }
}
