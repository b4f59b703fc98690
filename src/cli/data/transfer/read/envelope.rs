//! Recognizes the JSON of DynamoDB and etcd by the fields of its first object.
//!
//! Such an object has no key of its own, so plain JSON that can be imported is never taken for it.
//! Consul's records do have one, and need `--format`.

use std::fmt;

use serde::Deserializer as _;
use serde::de::{IgnoredAny, MapAccess, Visitor};

use crate::data::transfer::input::Input;
use crate::data::transfer::options::{InputFormat, InputOptions};
use crate::data::transfer::syntax::{base64_pairs, dynamodb};

/// An object that another store puts around its records.
struct Envelope {
    format: InputFormat,
    fields: &'static [&'static str],
    /// One of these appears in every record.
    marks: &'static [&'static str],
}

const KEY_TYPES: &[&str] = &["\"S\"", "\"N\"", "\"B\""];
const ENVELOPES: [Envelope; 4] = [
    Envelope { format: InputFormat::Etcd, fields: base64_pairs::ETCD_PAGE, marks: &["revision\""] },
    Envelope { format: InputFormat::Dynamodb, fields: dynamodb::FULL, marks: KEY_TYPES },
    Envelope { format: InputFormat::Dynamodb, fields: dynamodb::INCREMENTAL, marks: KEY_TYPES },
    Envelope { format: InputFormat::Dynamodb, fields: dynamodb::PAGE, marks: KEY_TYPES },
];

/// The store that wrote this JSON, if it is one of the two.
pub fn detect(input: &mut Input, options: &InputOptions) -> Option<InputFormat> {
    let head = input.head().bytes;
    if !head.trim_ascii_start().starts_with(b"{") {
        return None;
    }
    // An object on one line needs no sample, so a slow producer is not kept waiting.
    let is_on_one_line = field_names(head).1;
    let bytes = if is_on_one_line { input.head().bytes } else { input.sample().bytes };
    let (names, is_whole) = field_names(bytes);
    let has = |name: &str| names.iter().any(|it| it.eq_ignore_ascii_case(name));
    let [key, value] = options.column_names();
    let key = if options.names_items() { options.item_column_names()[0] } else { key };
    if names.is_empty() || (has(key) && has(value)) {
        return None;
    }
    let text = String::from_utf8_lossy(bytes);
    // Field names alone could be a coincidence, so a mark is needed too. An empty page of DynamoDB has no mark, and is
    // recognized by its `ScannedCount`.
    let fits = |envelope: &&Envelope| {
        let is_marked = envelope.marks.iter().any(|mark| text.contains(mark));
        names.iter().all(|name| envelope.fields.contains(&name.as_str()))
            && (is_marked || (is_whole && has("ScannedCount")))
    };
    let format = ENVELOPES.iter().find(fits)?.format;
    (format != InputFormat::Etcd || has("kvs") || is_empty_response(input)).then_some(format)
}

/// Whether a first object without records is etcd's, and not a header above plain JSON. It is if
/// nothing follows, or if etcd's records do.
fn is_empty_response(input: &mut Input) -> bool {
    let sample = input.sample().bytes;
    serde_json::from_slice::<IgnoredAny>(sample).is_ok()
        || String::from_utf8_lossy(sample).contains("\"mod_revision\"")
}

/// The names in the first object as far as the bytes go, and whether it ends in them.
fn field_names(bytes: &[u8]) -> (Vec<String>, bool) {
    let mut names = Vec::new();
    let outcome = serde_json::Deserializer::from_slice(bytes).deserialize_map(Names(&mut names));
    (names, outcome.is_ok())
}

struct Names<'a>(&'a mut Vec<String>);

impl<'de> Visitor<'de> for Names<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<(), M::Error> {
        while let Some(name) = map.next_key()? {
            self.0.push(name);
            map.next_value::<IgnoredAny>()?;
        }
        Ok(())
    }
}
