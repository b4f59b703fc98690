//! One JSON object a line: `{"key":"…","value":"…"}`.
//!
//! A field that is not UTF-8 is written in base64 under the name `key_b64` or `value_b64`. Both
//! names are read whatever the bytes are, so that a producer may use base64 throughout. A value
//! with a TTL has `expires_ms`, in Unix milliseconds.
//!
//! An item has `group` and `sort` beside its encoded key, which releases without groups go by. On
//! import, the two can also stand in place of the key.
//!
//! A register has `register` or `register_b64` in place of the key. Older releases therefore refuse
//! its line, and do not import it as an ordinary key. It may have a `database` and a `type`.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;

use super::collection::{self, Json};
use super::fields::{Fields, text_of};
use crate::item::item_of;
use crate::protocol::register::Kind;
use crate::text::text_or_base64;
use crate::transfer::options::InputOptions;
use crate::transfer::record::{LineError, Record, check_item, excerpt, item_key, list};
use crate::transfer::warnings::Doubt;

/// The field with the key of a register.
const REGISTER: &str = "register";
/// The fields that `export` and `scan -o json` write.
const OWN_FIELDS: [&str; 9] = [
    "key",
    "key_b64",
    REGISTER,
    "register_b64",
    "value",
    "value_b64",
    "expires_ms",
    "siblings",
    "context",
];
/// The fields that they add for an item.
const ITEM_FIELDS: [&str; 4] = ["group", "group_b64", "sort", "sort_b64"];
const ITEM_FLAGS: &str = "--group-column and --sort-column";
/// A parser's message can quote a whole value.
const MESSAGE_CHARS_MAX: usize = 200;
/// March 1973 in Unix milliseconds, and the year 5138 in Unix seconds.
const EXPIRES_MS_MIN: u64 = 100_000_000_000;
/// How to turn a JSON map, or the default output of pandas, into records.
const RESHAPE: &str = "to import a map of keys to values, pipe it through `jq to_entries`; in pandas, \
                       use `to_json(orient=\"records\")`";

/// A record as a line has it: at most one of the two names of each field is there.
#[derive(Debug, Default, Serialize)]
pub struct Line {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sort: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sort_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    register: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    register_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    database: Option<u8>,
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    kind: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Json>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_b64: Option<Json>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
}

/// A record, and what the user should know about it.
#[derive(Debug, PartialEq, Eq)]
pub struct Decoded<'a> {
    pub record: Record,
    pub doubts: Vec<Doubt>,
    /// The fields that were not imported, and that the user has not chosen to leave out.
    pub ignored: Vec<Cow<'a, str>>,
}

impl Line {
    /// The line of a key, with its value if it is to be shown.
    #[must_use]
    pub fn of(key: &[u8], value: Option<&[u8]>) -> Self {
        let (key, key_b64) = text_or_base64(key);
        let (value, value_b64) = value.map_or((None, None), text_or_base64);
        let (value, value_b64) = (value.map(Json::Text), value_b64.map(Json::Text));
        Self { key, key_b64, value, value_b64, ..Self::default() }
    }

    /// The same, with the group and the sort key if the key names an item.
    #[must_use]
    pub fn of_key_or_item(key: &[u8], value: Option<&[u8]>) -> Self {
        let mut line = Self::of(key, value);
        if let Some(item) = item_of(key) {
            (line.group, line.group_b64) = text_or_base64(&item.group);
            (line.sort, line.sort_b64) = text_or_base64(&item.sort);
        }
        line
    }
}

/// Appends the record's line, line feed included.
pub fn encode(record: &Record, out: &mut Vec<u8>) {
    let kind = record.register.map(|it| it.kind).filter(|kind| *kind != Kind::String);
    let text = kind.is_none().then_some(&record.value[..]);
    let line_of = if record.register.is_some() { Line::of } else { Line::of_key_or_item };
    let mut line = Line { expires_ms: record.expires_ms, ..line_of(&record.key, text) };
    if let Some(register) = record.register {
        (line.register, line.register_b64) = (line.key.take(), line.key_b64.take());
        line.database = (register.database != 0).then_some(register.database);
    }
    if let Some(kind) = kind {
        line.kind = Some(kind.name());
        (line.value, line.value_b64) = collection::encode(kind, &record.value);
    }
    // Strings under fixed names always serialise, and a Vec takes every write.
    let _ = serde_json::to_writer(&mut *out, &line);
    out.push(b'\n');
}

/// Reads one JSON object.
///
/// # Errors
/// [`LineError`] if it is not an object with one key and one value.
pub fn decode<'a>(text: &'a [u8], options: &InputOptions) -> Result<Decoded<'a>, LineError> {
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
    let mut fields: Fields = serde_json::from_str(text).map_err(|error| invalid(&error))?;
    let mut doubts = Vec::new();
    let is_item = is_item(&fields, options);
    let is_register = !is_item && is_register(&fields, options);
    let register = is_register.then(|| collection::take_register(&mut fields)).transpose()?;
    let [group, sort] = options.item_column_names();
    let [mut key, value] = options.column_names();
    if is_item {
        key = group;
    } else if is_register {
        key = REGISTER;
    } else if options.names_items() {
        if !has(&fields, "key") || !fields.names().all(is_own) {
            return Err(no_field(&fields, group, ITEM_FLAGS));
        }
        doubts.push(Doubt::NoGroup);
    }
    let [key, value] = field_names(&fields, [key, value], &mut doubts)?;
    if is_item && !has(&fields, sort) {
        return Err(no_field(&fields, sort, ITEM_FLAGS));
    }
    let sort = is_item.then(|| take_bytes(&mut fields, sort, true)).transpose()?;
    let mut key = take_bytes(&mut fields, key, true)?;
    if let Some(sort) = sort {
        key = item_key(&key, &sort)?;
    }
    let value = match register.filter(|it| it.kind != Kind::String) {
        Some(register) => {
            let (json, is_base64) = take_json(&mut fields, value)?;
            collection::decode(register.kind, json, is_base64)?
        }
        None => take_bytes(&mut fields, value, false)?,
    };
    if !is_item
        && !is_register
        && let Some(item) = item_of(&key)
    {
        let mut take = |name| has(&fields, name).then(|| take_bytes(&mut fields, name, true));
        check_item(&item, &[take("group").transpose()?, take("sort").transpose()?])?;
    }
    let record = Record { key, value, expires_ms: take_expiry(&mut fields)?, register };
    // A context is only valid in the cluster that issued it.
    let is_from_scan = fields.names().all(|name| ["siblings", "context"].contains(&name));
    if is_from_scan {
        let siblings = fields.take("siblings")?.and_then(|json| json.parse::<u64>().ok());
        doubts.extend((siblings > Some(0)).then_some(Doubt::Siblings));
        return Ok(Decoded { record, doubts, ignored: Vec::new() });
    }
    if !options.names_columns()
        && let Some(name) = fields.names().find(|name| is_expiry(name))
    {
        return Err(LineError(format!(
            "unknown field `{name}` looks like an expiry; give it as `expires_ms`, in Unix \
             milliseconds, or drop it with --key-column key --value-column value"
        )));
    }
    let ignored = fields.into_names().filter(|name| !options.names_columns() || is_expiry(name));
    Ok(Decoded { record, doubts, ignored: ignored.collect() })
}

/// Whether the group and the sort key name the record. Unless the user says so, they do only if it has no
/// key, because other programs' records can have such fields too.
fn is_item(fields: &Fields, options: &InputOptions) -> bool {
    let has_key = || options.key_column.is_some() || has(fields, "key") || has(fields, REGISTER);
    has(fields, options.item_column_names()[0]) && (options.names_items() || !has_key())
}

/// Whether the object names a register, and has nothing else that could be its key.
fn is_register(fields: &Fields, options: &InputOptions) -> bool {
    let is_known = |name: &str| is_own(name) || ["database", "type"].contains(&name);
    let is_foreign = |column| has(fields, column) || !fields.names().all(is_known);
    has(fields, REGISTER)
        && !has(fields, "key")
        && !options.key_column.as_deref().is_some_and(is_foreign)
}

fn has(fields: &Fields, name: &str) -> bool {
    fields.has(name) || base64_name(name).is_some_and(|it| fields.has(it))
}

fn is_own(name: &str) -> bool {
    OWN_FIELDS.iter().any(|own| own.eq_ignore_ascii_case(name))
}

/// The names of the fields that hold the key and the value.
fn field_names<'n>(
    fields: &Fields,
    mut names: [&'n str; 2],
    doubts: &mut Vec<Doubt>,
) -> Result<[&'n str; 2], LineError> {
    // An exported item has more fields than a key.
    let is_item = has(fields, "key_b64") && has(fields, "group") && has(fields, "sort");
    let is_exported = |name: &str| is_own(name) || (is_item && ITEM_FIELDS.contains(&name));
    let defaults = [("key", Doubt::NoKeyColumn), ("value", Doubt::NoValueColumn)];
    for (name, (default, doubt)) in names.iter_mut().zip(defaults) {
        if has(fields, name) {
            continue;
        }
        // A script can pass the same column flags for CSV files and for exports.
        if !has(fields, default) || !fields.names().all(is_exported) {
            let advice = format!("--key-column and --value-column; {RESHAPE}");
            return Err(no_field(fields, name, &advice));
        }
        *name = default;
        doubts.push(doubt);
    }
    Ok(names)
}

fn no_field(fields: &Fields, name: &str, flags: &str) -> LineError {
    let found = list(fields.names().map(str::as_bytes));
    LineError(format!(
        "the object has no field `{name}` (found: {found}); choose fields with {flags}"
    ))
}

/// The field that export writes in place of `name` for bytes that are not UTF-8.
fn base64_name(name: &str) -> Option<&'static str> {
    match name {
        "key" => Some("key_b64"),
        "group" => Some("group_b64"),
        "sort" => Some("sort_b64"),
        REGISTER => Some("register_b64"),
        "value" => Some("value_b64"),
        _ => None,
    }
}

/// The JSON text of a field, and whether it came under its base64 name.
fn take_json<'a>(fields: &mut Fields<'a>, name: &str) -> Result<(&'a str, bool), LineError> {
    let json = fields.take(name)?;
    let base64 = base64_name(name).map_or(Ok(None), |name| fields.take(name))?;
    match (json, base64) {
        (Some(json), None) => Ok((json, false)),
        (None, Some(json)) => Ok((json, true)),
        (None, None) => Err(LineError(format!("`{name}` is null, which cannot be stored"))),
        (Some(_), Some(_)) => {
            Err(LineError(format!("the record has both `{name}` and `{name}_b64`")))
        }
    }
}

fn take_bytes(fields: &mut Fields, name: &str, is_key: bool) -> Result<Vec<u8>, LineError> {
    match take_json(fields, name)? {
        (json, false) if is_key && json.starts_with(['{', '[']) => {
            Err(LineError(format!("`{name}` must be a string or a number; {RESHAPE}")))
        }
        (json, false) => text_of(name, json),
        (json, true) if json.starts_with('"') => STANDARD
            .decode(text_of(name, json)?)
            .map_err(|error| LineError(format!("`{name}_b64` is not valid base64: {error}"))),
        (_, true) => Err(LineError(format!("`{name}_b64` must be a string"))),
    }
}

/// Whether another program may keep an expiry in this field. Ignoring it makes the value permanent.
fn is_expiry(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name.contains("expir") || name.starts_with("ttl") || name.ends_with("ttl")
}

fn take_expiry(fields: &mut Fields) -> Result<Option<u64>, LineError> {
    let expires_ms = fields.take("expires_ms")?.map(str::parse::<u64>).transpose();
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
    Ok(expires_ms)
}

fn invalid(error: &serde_json::Error) -> LineError {
    // The parser counts lines from the start of the record, not of the file.
    let message = error.to_string();
    let message = message.rsplit_once(" at line ").map_or(&*message, |(message, _)| message);
    let message: String = message.chars().take(MESSAGE_CHARS_MAX).collect();
    let column = (error.line() == 1).then(|| format!(" (byte {} of the record)", error.column()));
    LineError(format!("invalid record: {message}{}", column.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transfer::record::{Register, stored_collection};
    use proptest::prelude::*;

    fn encoded(key: &[u8], value: &[u8]) -> String {
        let mut line = Vec::new();
        encode(&Record::new(key, value), &mut line);
        String::from_utf8(line).unwrap()
    }

    fn decode(line: &[u8]) -> Result<Record, LineError> {
        super::decode(line, &InputOptions::default()).map(|decoded| decoded.record)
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
            "{\"key\":\"k\",\"value\":\"v\",\"expiresAt\":1}",
            "{\"key\":\"k\",\"value\":\"v\"} x",
        ] {
            assert!(decode(line.as_bytes()).is_err(), "accepted {line}");
        }
    }

    #[test]
    fn a_line_is_a_register_only_if_nothing_else_is_its_key() {
        let read = |line: &str, key_column: Option<&str>| {
            let options =
                InputOptions { key_column: key_column.map(String::from), ..Default::default() };
            let record = super::decode(line.as_bytes(), &options).ok()?.record;
            Some((String::from_utf8(record.key).unwrap(), record.register.is_some()))
        };
        let register = r#"{"register":"r","value":1}"#;
        for key_column in [None, Some("key"), Some("id")] {
            assert_eq!(read(register, key_column), Some(("r".into(), true)));
        }
        assert_eq!(read(register, Some("register")), Some(("r".into(), false)));
        assert_eq!(
            read(r#"{"key":"k","register":"r","value":1}"#, None),
            Some(("k".into(), false))
        );
        assert_eq!(read(r#"{"name":"k","register":"r","value":1}"#, Some("id")), None);
    }

    #[test]
    fn a_collection_is_sorted_and_checked() {
        let read = |rest: &str| decode(format!(r#"{{"register":"r",{rest}}}"#).as_bytes());
        for (rest, stored) in [
            (r#""type":"hash","value":{"b":1,"a":"x"}"#, "\x01a\x01x\x01b\x011"),
            (r#""type":"zset","value":{"a":2}"#, "\x01a\x08\x40\0\0\0\0\0\0\0"),
            (r#""type":"set","value":["b","a","b"]"#, "\x01a\x01b"),
            (r#""type":"list","value_b64":["Yg==",""]"#, "\x01b\x00"),
            (r#""type":"string","value":["b"]"#, r#"["b"]"#),
        ] {
            assert_eq!(read(rest).unwrap().value, stored.as_bytes());
        }
        for rest in [
            r#""type":"hash","value":{"a":1,"a":2}"#,
            r#""type":"hash","value":["a","b"]"#,
            r#""type":"set","value":[]"#,
            r#""type":"list","value":[null]"#,
            r#""type":"list","value_b64":["?"]"#,
            r#""type":"zset","value":["a"]"#,
            r#""type":"zset","value":{"a":"nan"}"#,
            r#""type":"zset","value":{"a":1,"a":2}"#,
            r#""database":16,"value":"a""#,
        ] {
            assert!(read(rest).is_err(), "accepted {rest}");
        }
    }

    #[test]
    fn base64_is_read_for_text_too() {
        let record = decode(b"{\"key_b64\":\"aw==\",\"value_b64\":\"\"}").unwrap();
        assert_eq!(record, Record::new("k", ""));
    }

    proptest! {
        #[test]
        fn a_record_survives_the_way_through_a_line(
            key: Vec<u8>, value: Vec<u8>, text: String, expires_ms: Option<u64>, is_register: bool,
            database in 0_u8..16, kind in 0..Kind::ALL.len(), score: f64,
        ) {
            let expires_ms = expires_ms.filter(|&expires_ms| expires_ms >= EXPIRES_MS_MIN);
            for value in [value, text.into_bytes()] {
                let kind = Kind::ALL[kind];
                let register = is_register.then_some(Register { database, kind });
                let value = if is_register && kind != Kind::String {
                    let is_scored = kind == Kind::SortedSet;
                    let second = if is_scored { score.to_string().into_bytes() } else { value.clone() };
                    stored_collection(kind, vec![value.into(), second.into()]).unwrap().into()
                } else {
                    value
                };
                let record = Record { key: key.clone(), value, expires_ms, register };
                let mut line = Vec::new();
                encode(&record, &mut line);
                prop_assert_eq!(line.pop(), Some(b'\n'));
                prop_assert!(!line.contains(&b'\n'));
                prop_assert_eq!(decode(&line), Ok(record));
            }
        }

        #[test]
        fn arbitrary_lines_are_read_or_refused(line: Vec<u8>) {
            let _ = decode(&line);
        }
    }
}
