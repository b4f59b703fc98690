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
//!
//! An item of a register group has `register_group` and `sort` beside its register, or in place of it. With
//! `group`, an older release could import it as an ordinary item.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Serialize;

use super::collection::{self, Json};
use super::fields::{Fields, text_of};
use crate::item::item_of;
use crate::protocol::register::Kind;
use crate::register_item;
use crate::text::text_or_base64;
use crate::transfer::options::InputOptions;
use crate::transfer::record::{LineError, Record, Register, check_item, excerpt, item_key, list};
use crate::transfer::warnings::Doubt;

/// The field with the key of a register.
const REGISTER: &str = "register";
const REGISTER_GROUP: &str = "register_group";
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
const REGISTER_ITEM_FIELDS: [&str; 4] = [REGISTER_GROUP, "register_group_b64", "sort", "sort_b64"];
/// The default field of the key and of the value, and the warning if it stands in for a missing one.
const KEY: (&str, Doubt) = ("key", Doubt::NoKeyColumn);
const VALUE: (&str, Doubt) = ("value", Doubt::NoValueColumn);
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
    register: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    register_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    register_group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    register_group_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sort: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sort_b64: Option<String>,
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
        // Most names have no brace, and are not copied.
        if register.database == 0
            && record.key.contains(&b'{')
            && let Some(item) = register_item::decode(&Bytes::copy_from_slice(&record.key))
        {
            (line.register_group, line.register_group_b64) = text_or_base64(&item.group);
            (line.sort, line.sort_b64) = text_or_base64(&item.sort);
        }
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
    let item = register.filter(|_| names_register_item(&fields));
    let (key, value) = if let Some(register) = item {
        let name = take_register_item(&mut fields, register)?;
        (name, field_name(&fields, value, VALUE, &mut doubts)?)
    } else {
        let key = field_name(&fields, key, KEY, &mut doubts)?;
        let value = field_name(&fields, value, VALUE, &mut doubts)?;
        (take_key(&mut fields, key, is_item.then_some(sort))?, value)
    };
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
    let is_item = names_register_item(fields);
    let is_known = |name: &str| {
        is_own(name)
            || ["database", "type"].contains(&name)
            || (is_item && REGISTER_ITEM_FIELDS.contains(&name))
    };
    let is_foreign = |column| has(fields, column) || !fields.names().all(is_known);
    (has(fields, REGISTER) || is_item)
        && !has(fields, "key")
        && !options.key_column.as_deref().is_some_and(is_foreign)
}

fn names_register_item(fields: &Fields) -> bool {
    has(fields, REGISTER_GROUP) && has(fields, "sort")
}

/// Takes a key, or a group and its `sort` key.
fn take_key(fields: &mut Fields, name: &str, sort: Option<&str>) -> Result<Vec<u8>, LineError> {
    let Some(sort) = sort else { return take_bytes(fields, name, true) };
    if !has(fields, sort) {
        return Err(no_field(fields, sort, ITEM_FLAGS));
    }
    let sort = take_bytes(fields, sort, true)?;
    item_key(&take_bytes(fields, name, true)?, &sort)
}

/// Takes the name of the register that holds an item. If the record gives that too, both must agree.
fn take_register_item(fields: &mut Fields, register: Register) -> Result<Vec<u8>, LineError> {
    if register.database != 0 {
        return Err(LineError::new("register groups exist only in database 0"));
    }
    let group = take_bytes(fields, REGISTER_GROUP, true)?;
    let sort = take_bytes(fields, "sort", true)?;
    let name = register_item::encode(&group, &sort).map_err(|it| LineError(it.to_string()))?;
    let given = has(fields, REGISTER).then(|| take_bytes(fields, REGISTER, true)).transpose()?;
    if let Some(given) = given.filter(|given| *given != name) {
        return Err(LineError(format!(
            "`{REGISTER_GROUP}` and `sort` name the register {}, but `{REGISTER}` is {}; to go by \
             them, remove `{REGISTER}`",
            excerpt(&name),
            excerpt(&given)
        )));
    }
    Ok(name.into())
}

fn has(fields: &Fields, name: &str) -> bool {
    fields.has(name) || base64_name(name).is_some_and(|it| fields.has(it))
}

fn is_own(name: &str) -> bool {
    OWN_FIELDS.iter().any(|own| own.eq_ignore_ascii_case(name))
}

/// The name of the field that holds the key or the value.
fn field_name<'n>(
    fields: &Fields,
    name: &'n str,
    (default, doubt): (&'n str, Doubt),
    doubts: &mut Vec<Doubt>,
) -> Result<&'n str, LineError> {
    if has(fields, name) {
        return Ok(name);
    }
    // An exported item has more fields than a key.
    let is_item = has(fields, "key_b64") && has(fields, "group") && has(fields, "sort");
    let is_exported = |name: &str| is_own(name) || (is_item && ITEM_FIELDS.contains(&name));
    // A script can pass the same column flags for CSV files and for exports.
    if !has(fields, default) || !fields.names().all(is_exported) {
        let advice = format!("--key-column and --value-column; {RESHAPE}");
        return Err(no_field(fields, name, &advice));
    }
    doubts.push(doubt);
    Ok(default)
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
        REGISTER_GROUP => Some("register_group_b64"),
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
mod tests;
