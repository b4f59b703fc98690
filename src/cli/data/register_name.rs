//! The name of a register, which may be an item of a register group, in arguments and in JSON.

use std::ffi::OsString;

use bytes::Bytes;
use coterie_base::register_item;
use coterie_base::text::text_or_base64;
use coterie_protocol::model::register::RegisterKey;
use serde::Serialize;

use super::name::bytes_of;
use crate::data::transfer::syntax::ndjson::Line;
use crate::support::exit::{Coded, Exit};

/// The key of a register, and the group and sort key of an item.
#[derive(Serialize)]
pub(crate) struct NameDocument {
    #[serde(flatten)]
    key: Line,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sort: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sort_b64: Option<String>,
}

impl NameDocument {
    pub(crate) fn of(database: u8, key: &Bytes) -> Self {
        let item = register_item::decode(key).filter(|_| database == 0);
        let (group, group_b64) = item.as_ref().map_or((None, None), |it| text_or_base64(&it.group));
        let (sort, sort_b64) = item.as_ref().map_or((None, None), |it| text_or_base64(&it.sort));
        Self { key: Line::of(key, None), group, group_b64, sort, sort_b64 }
    }
}

/// The key of the register that `KEY` and `--sort` name. An invalid name is a usage error.
pub(crate) fn register_key(key: &OsString, sort: Option<Bytes>) -> anyhow::Result<Bytes> {
    let key = bytes_of(key);
    if let Some(sort) = sort {
        return item_key(&key, &sort);
    }
    if key.len() > RegisterKey::NAME_BYTES_MAX {
        let why = format!(
            "a register's key has at most {} bytes, but this one has {}",
            RegisterKey::NAME_BYTES_MAX,
            key.len()
        );
        return Err(Coded::error(Exit::Usage, why));
    }
    Ok(key)
}

/// The key of an item's register. An invalid name is a usage error.
pub(crate) fn item_key(group: &[u8], sort: &[u8]) -> anyhow::Result<Bytes> {
    register_item::encode(group, sort).map_err(|why| Coded::error(Exit::Usage, why.to_string()))
}
