//! DynamoDB's JSON, in which each value names its type: `{"id":{"N":"7"},"tags":{"SS":["a"]}}`.
//!
//! ```text
//! {"Item":ITEM}                          a line of a full export
//! {"Keys":ITEM,"NewImage":ITEM,…}        a line of an incremental export; no new image: deleted
//! {"Items":[ITEM,…],"Count":1,…}         a page of `aws dynamodb scan` or `query`
//! ```

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::fields::{Fields, members, text_of};
use crate::data::transfer::mapping::value::{Column, Value, json_object};
use crate::data::transfer::record::{LineError, excerpt};

/// The fields of each kind of document. The first is always there.
pub const FULL: &[&str] = &["Item", "ConsumedCapacity"];
pub const INCREMENTAL: &[&str] = &["Keys", "Metadata", "NewImage", "OldImage"];
pub const PAGE: &[&str] =
    &[ITEMS, "Count", "ScannedCount", "ConsumedCapacity", "LastEvaluatedKey", "NextToken"];
/// The field of a page that holds its items.
pub const ITEMS: &str = "Items";
/// DynamoDB allows 32 levels.
const DEPTH_MAX: usize = 40;

/// One object of the input, with the JSON text of its attributes.
pub enum Document<'a> {
    Item(&'a str),
    Change(Change<'a>),
    PageEnd(PageEnd),
}

/// A line of an incremental export.
pub struct Change<'a> {
    /// The attributes of the table's key.
    pub keys: &'a str,
    /// `None` for a deletion.
    pub image: Option<&'a str>,
    /// The time of the write, in microseconds.
    pub micros: Option<u64>,
}

/// What is left of a page after its items.
pub struct PageEnd {
    pub has_more: bool,
    /// Whether the AWS CLI, and not DynamoDB, has ended it.
    pub has_token: bool,
    /// The items that it returned, and those that it read before a filter.
    pub count: Option<u64>,
    pub scanned: Option<u64>,
}

impl<'a> Document<'a> {
    /// # Errors
    /// If the text is not a JSON object.
    pub fn parse(text: &'a [u8]) -> Result<Self, LineError> {
        let fields = Fields::parse(text)?;
        let first_of = |known: &[&str]| {
            fields.get(known[0]).filter(|_| fields.names().all(|name| known.contains(&name)))
        };
        if fields.get(ITEMS) == Some("[]") {
            let has_token = fields.get("NextToken").is_some();
            let has_more = has_token || fields.get("LastEvaluatedKey").is_some();
            let (count, scanned) = (fields.number("Count"), fields.number("ScannedCount"));
            return Ok(Self::PageEnd(PageEnd { has_more, has_token, count, scanned }));
        }
        if let Some(keys) = first_of(INCREMENTAL) {
            let micros = fields.get("Metadata").and_then(write_time);
            return Ok(Self::Change(Change { keys, image: fields.get("NewImage"), micros }));
        }
        Ok(Self::Item(first_of(FULL).unwrap_or(str::from_utf8(text).unwrap_or_default())))
    }
}

/// The attributes of an item. Sets and lists become JSON arrays, and maps become objects.
///
/// # Errors
/// If an attribute has no valid type.
pub fn attributes(item: &str) -> Result<Vec<Column<'_>>, LineError> {
    columns(item, 0)
}

/// The item with its types, without white space.
///
/// # Errors
/// If it is a JSON string with an unpaired surrogate.
pub fn typed_json(item: &str) -> Result<Vec<u8>, LineError> {
    text_of("Item", item)
}

/// The time is a typed number or a plain one.
fn write_time(metadata: &str) -> Option<u64> {
    const NAME: &str = "WriteTimestampMicros";
    let fields = Fields::parse(metadata.as_bytes()).ok()?;
    fields.number(NAME).or_else(|| Fields::parse(fields.get(NAME)?.as_bytes()).ok()?.number("N"))
}

fn columns(map: &str, depth: usize) -> Result<Vec<Column<'_>>, LineError> {
    let mut columns = Vec::new();
    for (name, json) in Fields::parse(map.as_bytes())?.into_pairs() {
        let Some(value) = typed(json, depth) else {
            return Err(LineError(format!(
                "{} is {}, which is not a valid DynamoDB attribute; for JSON without types, use \
                 --format ndjson",
                excerpt(name.as_bytes()),
                excerpt(json.as_bytes())
            )));
        };
        columns.push(Column { name, value });
    }
    Ok(columns)
}

fn typed(json: &str, depth: usize) -> Option<Value> {
    let mut pairs = Fields::parse(json.as_bytes()).ok()?.into_pairs();
    let (kind, json) = pairs.next()?;
    if pairs.next().is_some() || depth > DEPTH_MAX {
        return None;
    }
    match &*kind {
        "NULL" => Some(Value::Null),
        "BOOL" => matches!(json, "true" | "false").then(|| Value::Json(json.into())),
        "M" => json_object(&columns(json, depth + 1).ok()?).ok().map(Value::Json),
        "L" => array(json, |element| typed(element, depth + 1)),
        "SS" | "NS" | "BS" => array(json, |element| scalar(&kind[..1], element)),
        kind => scalar(kind, json),
    }
}

fn scalar(kind: &str, json: &str) -> Option<Value> {
    let text = text_of(kind, json).ok()?;
    match kind {
        "S" if json.starts_with('"') => Some(Value::Text(text)),
        "N" => Value::number(&text),
        "B" if json.starts_with('"') => STANDARD.decode(text).ok().map(Value::Binary),
        _ => None,
    }
}

fn array(json: &str, value_of: impl Fn(&str) -> Option<Value>) -> Option<Value> {
    let mut out = vec![b'['];
    for (at, element) in members(json, '[')?.enumerate() {
        out.extend((at > 0).then_some(b','));
        value_of(element)?.push_json(&mut out).ok()?;
    }
    out.push(b']');
    Some(Value::Json(out))
}
