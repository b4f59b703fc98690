//! Reads the fields of Coterie's NDJSON: bytes as text or base64, and times of expiry.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coterie_base::Decimal;

use super::fields::{Fields, text_of};
use crate::data::transfer::record::LineError;

/// The field with the key of a register.
pub const REGISTER: &str = "register";
pub const REGISTER_GROUP: &str = "register_group";
/// March 1973 in Unix milliseconds, and the year 5138 in Unix seconds.
pub const EXPIRES_MS_MIN: u64 = 100_000_000_000;
/// How to turn a JSON map, or the default output of pandas, into records.
pub const RESHAPE: &str = "to import a map of keys to values, pipe it through `jq to_entries`; in pandas, \
                       use `to_json(orient=\"records\")`";

/// The field that export writes in place of `name` for bytes that are not UTF-8.
pub fn base64_name(name: &str) -> Option<&'static str> {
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
pub fn take_json<'a>(fields: &mut Fields<'a>, name: &str) -> Result<(&'a str, bool), LineError> {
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

/// Takes a field as text or base64. With `is_key`, the field is part of a name, and must not be an object or an array.
pub fn take_bytes(fields: &mut Fields, name: &str, is_key: bool) -> Result<Vec<u8>, LineError> {
    match take_json(fields, name)? {
        (json, false) if is_key && json.starts_with(['{', '[']) => Err(LineError(format!(
            "`{name}` must be a string or a number; for DynamoDB's typed attributes, use \
                 --format dynamodb; {RESHAPE}"
        ))),
        (json, false) => text_of(name, json),
        (json, true) => from_base64(name, json),
    }
}

pub fn from_base64(name: &str, json: &str) -> Result<Vec<u8>, LineError> {
    if !json.starts_with('"') {
        return Err(LineError(format!("`{name}_b64` must be a string")));
    }
    let bytes = STANDARD.decode(text_of(name, json)?);
    bytes.map_err(|error| LineError(format!("`{name}_b64` is not valid base64: {error}")))
}

pub fn expiry(json: Option<&str>) -> Result<Option<u64>, LineError> {
    let Some(json) = json else { return Ok(None) };
    // pandas writes `1.8e12`, and protobuf's JSON has large numbers as strings.
    let number = Decimal::parse(json.trim_matches('"').as_bytes());
    let expires_ms: u64 = number.and_then(|it| it.plain().parse().ok()).ok_or_else(|| {
        LineError::new("`expires_ms` must be a whole number of Unix milliseconds")
    })?;
    // As in the API, 0 means no expiry.
    let expires_ms = (expires_ms != 0).then_some(expires_ms);
    if let Some(small) = expires_ms.filter(|&expires_ms| expires_ms < EXPIRES_MS_MIN) {
        return Err(LineError(format!(
            "`expires_ms` is {small}, which looks like Unix seconds; give the time of expiry in \
             Unix milliseconds"
        )));
    }
    Ok(expires_ms)
}
