//! The concurrent values of a key in NDJSON, as `coterie query --all-siblings -o json` has them too.
//!
//! ```text
//! {"key":"cart","value":"tea","siblings":1,"all":[{"value":"tea"},{"value":"milk","expires_ms":…}]}
//! ```
//!
//! `all` starts with the latest value, which `value` repeats for programs that read only that.
//! `"concurrent_delete":true` says that a delete is among the siblings.

use coterie_base::text::text_or_base64;
use serde::Serialize;

use super::fields::{Fields, members};
use super::own_fields::{expiry, take_bytes};
use crate::data::transfer::doubt::Doubt;
use crate::data::transfer::record::{LineError, Record, Sibling};

/// Far more than a key can have: `limits.siblings` is at most 1,024 for each write.
const VALUES_MAX: usize = 1 << 16;

#[derive(Debug, Serialize)]
pub struct Siblings {
    #[serde(rename = "siblings")]
    count: usize,
    all: Vec<Value>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    concurrent_delete: bool,
}

#[derive(Debug, Serialize)]
struct Value {
    #[serde(rename = "value", skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    #[serde(rename = "value_b64", skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
}

impl Siblings {
    /// `None` for a record without siblings.
    pub fn of(record: &Record) -> Option<Self> {
        let value = |(value, expires_ms)| {
            let (text, base64) = text_or_base64(value);
            Value { text, base64, expires_ms }
        };
        record.has_siblings().then(|| Self {
            count: record.siblings.len(),
            all: record.values().map(value).collect(),
            concurrent_delete: record.has_concurrent_delete,
        })
    }
}

/// The number of values besides the latest, if the object gives it.
pub fn count(fields: &Fields) -> Option<usize> {
    fields.get("siblings")?.parse().ok()
}

/// Moves the siblings into the record. Returns a doubt if the object counts more than it holds.
///
/// # Errors
/// If `all` is malformed, or does not start with the record's value.
pub fn take(fields: &mut Fields, record: &mut Record) -> Result<Option<Doubt>, LineError> {
    let Some(count) = count(fields) else { return Ok(None) };
    fields.take("siblings")?;
    // A context is only valid in the cluster that issued it.
    fields.take("context")?;
    if let Some(json) = fields.take("concurrent_delete")? {
        record.has_concurrent_delete = json
            .parse()
            .map_err(|_| LineError::new("`concurrent_delete` must be true or false"))?;
    }
    if let Some(json) = fields.take("all")? {
        let malformed = || LineError::new("`all` must be an array of objects with a `value`");
        for json in members(json, '[').ok_or_else(malformed)? {
            if record.siblings.len() == VALUES_MAX {
                return Err(LineError(format!("`all` has more than {VALUES_MAX} values")));
            }
            let mut it = Fields::parse(json.as_bytes()).map_err(|_| malformed())?;
            // A value is no key (`false`), so it may be an object or an array.
            let value = take_bytes(&mut it, "value", false)?;
            record.siblings.push(Sibling { value, expires_ms: expiry(it.take("expires_ms")?)? });
        }
        let latest = Sibling { value: record.value.clone(), expires_ms: record.expires_ms };
        if record.siblings.first() != Some(&latest) {
            return Err(LineError::new(
                "`all` does not start with the record's value and expiry; to import only that \
                 value, remove `all` and `siblings`",
            ));
        }
        record.siblings.remove(0);
    }
    Ok((count > record.siblings.len()).then_some(Doubt::Siblings))
}
