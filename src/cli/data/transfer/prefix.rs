//! `--prefix`: keeps the names of one input apart from those of another.

use bytes::Bytes;
use coterie_base::item::item_of;
use coterie_base::register_item;

use super::record::{LineError, Parsed, Record, item_key};

/// Puts a prefix before a record's key, or before its group if it is an item.
///
/// # Errors
/// If the group's new name is not valid.
pub fn prefixed(record: Record, prefix: &[u8]) -> Parsed {
    // An empty key stays invalid.
    if prefix.is_empty() || (record.key.is_empty() && record.register.is_none()) {
        return Ok(record);
    }
    let database = record.register.map(|register| register.database);
    let key = if database.is_none()
        && let Some(item) = item_of(&record.key)
    {
        item_key(&[prefix, &item.group].concat(), &item.sort)?
    } else if database == Some(0)
        && let Some(item) = register_item::decode(&Bytes::copy_from_slice(&record.key))
    {
        let name = register_item::encode(&[prefix, &item.group].concat(), &item.sort);
        name.map_err(|why| LineError(why.to_string()))?.into()
    } else {
        [prefix, &record.key].concat()
    };
    Ok(Record { key, ..record })
}
