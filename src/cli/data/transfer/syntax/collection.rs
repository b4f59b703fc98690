//! The JSON of a register's database, type and collection.
//!
//! A hash is an object, and a set or a list is an array. If any element is not UTF-8, all of them are
//! in base64, including the names of a hash's fields. A sorted set is a hash of its members' scores.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use coterie_base::InsertAll as _;
use coterie_protocol::model::register::{Kind, RegisterKey, Score};
use serde::Serialize;

use super::fields::{Fields, members, text_of};
use crate::data::transfer::elements::stored_collection;
use crate::data::transfer::record::{LineError, Register};

/// What a line has as its value.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum Json {
    Text(String),
    Array(Vec<String>),
    Object(BTreeMap<String, String>),
}

/// The fields `value` and `value_b64` of a collection, of which one is set.
pub fn encode(kind: Kind, stored: &[u8]) -> (Option<Json>, Option<Json>) {
    let mut elements =
        kind.decode(Bytes::copy_from_slice(stored)).expect("a record's collection is valid");
    if kind == Kind::SortedSet {
        for [_, score] in elements.as_chunks_mut::<2>().0 {
            *score = Score::decode(score).expect("its scores are valid").to_string().into();
        }
    }
    let shaped = |texts: Vec<String>| {
        if !kind.has_pairs() {
            return Json::Array(texts);
        }
        let mut texts = texts.into_iter();
        Json::Object(std::iter::from_fn(|| texts.next().zip(texts.next())).insert_all())
    };
    match elements.iter().map(|it| String::from_utf8(it.to_vec())).collect() {
        Ok(texts) => (Some(shaped(texts)), None),
        Err(_) => (None, Some(shaped(elements.iter().map(|it| STANDARD.encode(it)).collect()))),
    }
}

/// The stored form of the collection in `json`.
pub fn decode(kind: Kind, json: &str, is_base64: bool) -> Result<Vec<u8>, LineError> {
    let (opening, shape) = if kind.has_pairs() { ('{', "object") } else { ('[', "array") };
    let Some(members) = members(json, opening) else {
        return Err(LineError(format!("the value of a {} must be a JSON {shape}", kind.name())));
    };
    let invalid =
        |error| LineError(format!("an element of `value_b64` is not valid base64: {error}"));
    let element = |json| match json {
        "null" => Err(LineError::new("an element is null, which cannot be stored")),
        _ if is_base64 => STANDARD.decode(text_of("value", json)?).map_err(invalid),
        _ => text_of("value", json),
    };
    stored_collection(kind, members.map(element))
}

/// Takes the fields `database` and `type`. The default is a string in database 0.
pub fn take_register(fields: &mut Fields) -> Result<Register, LineError> {
    let database = fields.take("database")?.map_or(Some(0), |json| json.parse().ok());
    let database = database.filter(|it| *it < RegisterKey::DATABASES);
    let database =
        database.ok_or_else(|| LineError::new("`database` must be a number from 0 to 15"))?;
    let name = fields.take("type")?.map(|json| text_of("type", json)).transpose()?;
    let named = |name: Vec<u8>| Kind::ALL.into_iter().find(|kind| kind.name().as_bytes() == name);
    let kind = name.map_or(Some(Kind::String), named);
    let kind =
        kind.ok_or_else(|| LineError::new("`type` must be string, hash, set, list or zset"))?;
    Ok(Register { database, kind })
}
