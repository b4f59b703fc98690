//! Names an item for people, who never see its encoded key.

use bytes::Bytes;

use crate::item::{self, ItemName};

/// The item that a key names, if any.
pub(crate) fn item_of(key: &[u8]) -> Option<ItemName> {
    // Most keys have no zero byte, and are not copied.
    key.contains(&0).then(|| item::decode(&Bytes::copy_from_slice(key)))?
}

/// The sort key and the group on one line, or `None` if the key names no item.
pub(crate) fn item_label(key: &[u8]) -> Option<String> {
    let ItemName { group, sort } = item_of(key)?;
    Some(format!("item `{}` of group `{}`", escaped(&sort), escaped(&group)))
}

fn escaped(bytes: &[u8]) -> String {
    let chunks = bytes.utf8_chunks().flat_map(|it| {
        [it.valid().escape_debug().to_string(), it.invalid().escape_ascii().to_string()]
    });
    chunks.collect::<String>().replace("\\\"", "\"").replace("\\'", "'")
}
