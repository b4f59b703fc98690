//! One JSON object a line: `{"key":"…","value":"…"}`.
//!
//! A field that is not UTF-8 is written in base64 under the name `key_b64` or `value_b64`. Both
//! names are read whatever the bytes are, so that a producer may use base64 throughout. A value
//! with a TTL has `expires_ms`, in Unix milliseconds.
//!
//! A key with concurrent values also has [`siblings`].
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

use bytes::Bytes;
use coterie_base::item::item_of;
use coterie_base::register_item;
use coterie_base::text::text_or_base64;
use coterie_protocol::model::register::Kind;
use serde::Serialize;

use super::base64_pairs::undecoded;
use super::collection::{self, Json};
use super::fields::{Fields, text_of};
use super::own_fields::{
    REGISTER, REGISTER_GROUP, RESHAPE, base64_name, expiry, from_base64, take_bytes, take_json,
};
use super::siblings::{self, Siblings};
use crate::data::transfer::doubt::Doubt;
use crate::data::transfer::mapping::value::{Column, Value};
use crate::data::transfer::options::InputOptions;
use crate::data::transfer::record::{
    LineError, Record, Register, check_item, excerpt, item_key, list,
};

const ITEM_FLAGS: &str = "--group-column and --sort-column";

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
    #[serde(flatten)]
    siblings: Option<Siblings>,
}

/// A record, and what the user should know about it.
#[derive(Debug, PartialEq, Eq)]
pub struct Decoded<'a> {
    pub record: Record,
    pub doubts: Vec<Doubt>,
    /// The fields that have a value, and are not imported.
    pub ignored: Vec<(Cow<'a, str>, &'a str)>,
    /// The sort key, if the record is an item that has no encoded key.
    pub sort: Option<Vec<u8>>,
}

/// The fields of an object, for a mapping.
pub struct Row<'a> {
    pub columns: Vec<Column<'a>>,
    pub expires_ms: Option<u64>,
    pub doubts: Vec<Doubt>,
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

    /// Only the name of a group.
    pub fn of_group(name: &[u8]) -> Self {
        let (group, group_b64) = text_or_base64(name);
        Self { group, group_b64, ..Self::default() }
    }

    pub(in crate::data::transfer) fn of_record(record: &Record) -> Self {
        let kind = record.register.map(|it| it.kind).filter(|kind| *kind != Kind::String);
        let text = (kind.is_none() && !record.is_deletion).then_some(&record.value[..]);
        let line_of = if record.register.is_some() { Self::of } else { Self::of_key_or_item };
        let mut line = Self { expires_ms: record.expires_ms, ..line_of(&record.key, text) };
        line.siblings = Siblings::of(record);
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
        line
    }
}

/// Appends the record's line, line feed included.
pub fn encode(record: &Record, out: &mut Vec<u8>) {
    // Strings under fixed names always serialise, and a Vec takes every write.
    let _ = serde_json::to_writer(&mut *out, &Line::of_record(record));
    out.push(b'\n');
}

fn object(text: &[u8]) -> Result<Fields<'_>, LineError> {
    if !text.trim_ascii_start().starts_with(b"{") {
        return Err(LineError(format!(
            "expected a JSON object with `key` and `value`, but found {}; for CSV or TSV, use \
             --format",
            excerpt(text)
        )));
    }
    Fields::parse(text)
}

/// Reads one JSON object as columns. `expires_ms` is one of them only if the whole row is stored.
///
/// # Errors
/// [`LineError`] if it is not an object.
pub fn row<'a>(text: &'a [u8], options: &InputOptions) -> Result<Row<'a>, LineError> {
    let mut fields = object(text)?;
    let expires_ms = expiry(fields.get("expires_ms"))?;
    if !options.value_json {
        fields.take("expires_ms")?;
    }
    let mut doubts = Vec::from_iter(undecoded(&fields));
    doubts.extend(
        (is_exported(&fields, options) && siblings::count(&fields) > Some(0))
            .then_some(Doubt::Siblings),
    );
    let mut columns = Vec::new();
    for (name, json) in fields.into_pairs() {
        let plain = name.strip_suffix("_b64").filter(|plain| base64_name(plain).is_some());
        if let Some(plain) = plain.filter(|_| !options.value_json) {
            let value = Value::Binary(from_base64(plain, json)?);
            columns.push(Column { name: plain.to_owned().into(), value });
            continue;
        }
        let value = match json {
            "null" => Value::Null,
            _ if json.starts_with('"') => Value::Text(text_of(&name, json)?),
            _ => Value::Json(text_of(&name, json)?),
        };
        columns.push(Column { name, value });
    }
    Ok(Row { columns, expires_ms, doubts })
}

/// Whether the object is the record of a register, which [`row`] cannot describe.
pub fn holds_register(text: &[u8], options: &InputOptions) -> bool {
    !options.value_json
        && Fields::parse(text).is_ok_and(|it| !is_item(&it, options) && is_register(&it, options))
}

/// Reads one JSON object.
///
/// # Errors
/// [`LineError`] if it is not an object with one key and one value.
pub fn decode<'a>(text: &'a [u8], options: &InputOptions) -> Result<Decoded<'a>, LineError> {
    let mut fields = object(text)?;
    let mut doubts = Vec::from_iter(undecoded(&fields));
    let is_exported = is_exported(&fields, options);
    let is_item = is_item(&fields, options);
    let is_register = !is_item && is_register(&fields, options);
    let register = is_register.then(|| collection::take_register(&mut fields)).transpose()?;
    let [group, sort] = options.item_column_names();
    let [mut key, value] = options.column_names();
    if is_item {
        key = group;
    } else if is_register {
        key = REGISTER;
    } else if options.names_items() && (group != "group" || !has(&fields, "key")) {
        // Only an export has ordinary keys among its items.
        return Err(no_field(&fields, group, ITEM_FLAGS));
    }
    let item = register.filter(|_| names_register_item(&fields));
    let mut sort_key = None;
    if item.is_none() {
        require(&fields, key)?;
    }
    require(&fields, value)?;
    let key = if let Some(register) = item {
        take_register_item(&mut fields, register)?
    } else {
        sort_key = is_item.then(|| take_sort(&mut fields, sort)).transpose()?;
        take_key(&mut fields, key, sort_key.as_deref())?
    };
    // The last argument of `take_bytes` is true for a part of a name, which must not be an object or an array.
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
    let expires_ms = expiry(fields.take("expires_ms")?)?;
    let mut record = Record { expires_ms, register, ..Record::new(key, value) };
    if is_register {
        // Like a key's context, a version is only valid in the cluster that issued it.
        fields.take("version")?;
    } else if is_exported {
        doubts.extend(siblings::take(&mut fields, &mut record)?);
        // An item's encoded key is left over if the user has chosen to go by its group and sort key, and is no loss.
        fields.take("key_b64")?;
    }
    let ignored = fields.into_pairs().filter(|(_, json)| *json != "null");
    Ok(Decoded { record, doubts, ignored: ignored.collect(), sort: sort_key })
}

/// Whether `siblings` can be the field of an export or a scan, and not another program's.
fn is_exported(fields: &Fields, options: &InputOptions) -> bool {
    has(fields, "key") && options.column_names()[1] == "value"
}

/// Whether the group and the sort key name the record. Unless the user says so, they do only if it has no
/// key, because other programs' records can have such fields too.
fn is_item(fields: &Fields, options: &InputOptions) -> bool {
    let has_key = || !options.key_column.is_empty() || has(fields, "key") || has(fields, REGISTER);
    has(fields, options.item_column_names()[0]) && (options.names_items() || !has_key())
}

/// Whether the object names a register, and has nothing else that could be its key.
fn is_register(fields: &Fields, options: &InputOptions) -> bool {
    (has(fields, REGISTER) || names_register_item(fields))
        && !has(fields, "key")
        && options.column_names()[0] == "key"
}

fn names_register_item(fields: &Fields) -> bool {
    has(fields, REGISTER_GROUP) && has(fields, "sort")
}

fn take_sort(fields: &mut Fields, name: &str) -> Result<Vec<u8>, LineError> {
    if !has(fields, name) {
        return Err(no_field(fields, name, ITEM_FLAGS));
    }
    take_bytes(fields, name, true)
}

/// Takes a key, or the group of this `sort` key.
fn take_key(fields: &mut Fields, name: &str, sort: Option<&[u8]>) -> Result<Vec<u8>, LineError> {
    let key = take_bytes(fields, name, true)?;
    match sort {
        Some(sort) => item_key(&key, sort),
        None => Ok(key),
    }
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

/// Checks that the field of the key or the value is there.
fn require(fields: &Fields, name: &str) -> Result<(), LineError> {
    if has(fields, name) {
        return Ok(());
    }
    Err(no_field(fields, name, &format!("--key-column and --value-column; {RESHAPE}")))
}

fn no_field(fields: &Fields, name: &str, flags: &str) -> LineError {
    let found = list(fields.names().map(str::as_bytes));
    let advice = if fields.has("dataFileS3Key") || fields.has("manifestFilesS3Key") {
        "this is a manifest of a DynamoDB export, so import its directory".to_owned()
    } else if fields.names().eq(["Item"]) {
        "for DynamoDB's items, use --format dynamodb".to_owned()
    } else if fields.has("mod_revision") {
        "for etcd's records, use --format etcd".to_owned()
    } else if name.contains(',') {
        "repeat the flag for each of several columns".to_owned()
    } else {
        format!("choose fields with {flags}")
    };
    LineError(format!("the object has no field `{name}` (found: {found}); {advice}"))
}

#[cfg(test)]
mod tests;
