//! What `register scan` and `register query` print of a register.

use std::time::Duration;

use bytes::Bytes;
use coterie_base::text::text_or_base64;
use serde::Serialize;

use crate::data::register_name::NameDocument;

/// A register that was found.
pub(super) struct Listed<'a> {
    /// `None` if only keys are wanted.
    pub(super) value: Option<&'a [u8]>,
    pub(super) type_name: &'static str,
    pub(super) version: u64,
    /// A scan reports when the register expires, and a query how long it has left.
    pub(super) expires_ms: Option<u64>,
    pub(super) ttl: Option<Duration>,
}

#[derive(Serialize)]
struct Document {
    #[serde(flatten)]
    name: NameDocument,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_b64: Option<String>,
    /// Only for a collection, which has no value here.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    collection: Option<&'static str>,
    version: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u128>,
}

impl<'a> Listed<'a> {
    /// The columns after the name. Only a collection has a second one, with its type.
    pub(super) fn columns(&self) -> Vec<&'a [u8]> {
        match (self.value, self.collection()) {
            (None, _) => Vec::new(),
            (Some(value), None) => vec![value],
            (Some(_), Some(type_name)) => vec![b"", type_name.as_bytes()],
        }
    }

    pub(super) fn json_line(&self, key: &Bytes, out: &mut Vec<u8>) -> serde_json::Result<()> {
        let string = self.value.filter(|_| self.collection().is_none());
        let (value, value_b64) = string.map_or((None, None), text_or_base64);
        let document = Document {
            name: NameDocument::of(0, key),
            value,
            value_b64,
            collection: self.collection(),
            version: self.version.to_string(),
            expires_ms: self.expires_ms,
            ttl_ms: self.ttl.map(|ttl| ttl.as_millis()),
        };
        serde_json::to_writer(&mut *out, &document)?;
        out.push(b'\n');
        Ok(())
    }

    fn collection(&self) -> Option<&'static str> {
        (self.type_name != "string").then_some(self.type_name)
    }
}
