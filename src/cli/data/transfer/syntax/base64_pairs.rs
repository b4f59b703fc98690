//! The JSON of etcd and Consul. Both write values in base64, and etcd writes keys that way too.
//!
//! ```text
//! etcd      {"header":{…},"kvs":[{"key":"YQ==","mod_revision":2,"value":"MQ==","lease":7}],"more":true}
//! Consul    [{"key":"a","flags":0,"value":"MQ=="}]
//! ```

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::fields::{Fields, text_of};
use crate::data::transfer::doubt::Doubt;
use crate::data::transfer::findings::Findings;
use crate::data::transfer::record::{LineError, Parsed, Record, SourcePosition, list};

/// The field of etcd's response that holds the records.
pub const ETCD_RECORDS: &str = "kvs";
/// The fields of etcd's response.
pub const ETCD_PAGE: &[&str] = &[ETCD_RECORDS, "header", "more", "count"];
const ETCD_FIELDS: &[&str] =
    &["key", "value", "lease", "create_revision", "mod_revision", "version"];
/// The last four come only from the HTTP API.
const CONSUL_FIELDS: &[&str] =
    &["key", "value", "flags", "CreateIndex", "ModifyIndex", "LockIndex", "Session"];

/// If this is what remains of etcd's response after its records, whether etcd has more.
pub fn etcd_page_end(fields: &Fields) -> Option<bool> {
    let is_page = (fields.has("header") || fields.has("kvs")) && !fields.has("key");
    let has_records = fields.get("kvs").is_some_and(|records| records != "[]");
    (is_page && !has_records).then(|| fields.get("more") == Some("true"))
}

/// Whether a response counts keys that it does not hold.
pub fn is_etcd_count(fields: &Fields) -> bool {
    is_set(fields, "count") && fields.get("kvs").is_none()
}

/// # Errors
/// If the record is not etcd's, or a field is not base64.
pub fn etcd(
    fields: &Fields,
    is_detected: bool,
    place: SourcePosition,
    findings: &mut Findings,
) -> Parsed {
    require(fields, "key", "etcdctl get -w json")?;
    if fields.has("flags") {
        return Err(LineError::new("this record comes from Consul; use --format consul"));
    }
    // Plain text such as `user` is valid base64 too.
    if is_detected && !fields.has("mod_revision") {
        return Err(LineError::new(
            "the input starts like etcd's, but this record has no `mod_revision`; use --format \
             etcd to decode its base64, or --format ndjson to store it as written",
        ));
    }
    let record = Record::new(decode(fields, "key")?, decode(fields, "value")?);
    if is_set(fields, "lease") {
        findings.count(Doubt::Lease, place);
    }
    count_other_fields(fields, ETCD_FIELDS, place, findings);
    Ok(record)
}

/// # Errors
/// If the key or the value is missing, or the value is not base64.
pub fn consul(fields: &Fields, place: SourcePosition, findings: &mut Findings) -> Parsed {
    require(fields, "key", "consul kv export")?;
    require(fields, "value", "consul kv export")?;
    if fields.has("mod_revision") {
        return Err(LineError::new("this record comes from etcd; use --format etcd"));
    }
    let key = fields.get("key").map(|json| text_of("key", json)).transpose()?;
    let record = Record::new(key.unwrap_or_default(), decode(fields, "value")?);
    if is_set(fields, "flags") {
        findings.count(Doubt::Flags, place);
    }
    if is_set(fields, "Session") {
        findings.count(Doubt::Lease, place);
    }
    count_other_fields(fields, CONSUL_FIELDS, place, findings);
    Ok(record)
}

/// The doubt about a record of either store that is read as plain JSON.
pub fn undecoded(fields: &Fields) -> Option<Doubt> {
    let is_base64 = |name| decode(fields, name).is_ok_and(|bytes| !bytes.is_empty());
    if (fields.has("mod_revision") || fields.has("create_revision")) && is_base64("key") {
        return Some(Doubt::EtcdBase64);
    }
    (fields.has("flags") && is_base64("value")).then_some(Doubt::ConsulBase64)
}

fn require(fields: &Fields, name: &str, command: &str) -> Result<(), LineError> {
    if fields.has(name) {
        return Ok(());
    }
    let found = list(fields.names().map(str::as_bytes));
    Err(LineError(format!(
        "the object has no field `{name}` (found: {found}); this --format expects the output of \
         `{command}`"
    )))
}

/// etcd leaves an empty value out, and Consul's HTTP API gives null.
fn decode(fields: &Fields, name: &str) -> Result<Vec<u8>, LineError> {
    let Some(json) = fields.get(name) else { return Ok(Vec::new()) };
    let bytes = STANDARD.decode(text_of(name, json)?).ok().filter(|_| json.starts_with('"'));
    bytes.ok_or_else(|| {
        LineError(format!("`{name}` is not base64; if it was decoded before, use --format ndjson"))
    })
}

/// etcd's HTTP gateway writes numbers as strings.
fn is_set(fields: &Fields, name: &str) -> bool {
    fields.get(name).is_some_and(|json| !matches!(json.trim_matches('"'), "" | "0"))
}

fn count_other_fields(
    fields: &Fields,
    known: &[&str],
    place: SourcePosition,
    findings: &mut Findings,
) {
    let is_other = |name: &&str| !known.iter().any(|known| known.eq_ignore_ascii_case(name));
    for name in fields.names().filter(is_other) {
        findings.count_ignored(name, fields.get(name).unwrap_or_default().as_bytes(), place);
    }
}
