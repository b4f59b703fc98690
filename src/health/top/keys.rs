//! What a row is about: a key, a group, a register or a register group.

use bytes::Bytes;
use coterie_base::item::ItemName;
use coterie_base::{Key, Partition, item, register_item};
use coterie_proto::top_key::Kind;
use coterie_proto::{LargeKey, TopKey};
use coterie_protocol::model::register::RegisterKey;

/// The row of the key under which replicas store a record. The name is copied, because it may be a slice of a
/// large buffer. An item stands for its group.
pub fn of_stored(is_register: bool, stored: &[u8]) -> TopKey {
    if is_register && let Some((&database, name)) = stored.split_first() {
        of_register_group(database.into(), name).unwrap_or_else(|| {
            TopKey::new(Kind::Register, Bytes::copy_from_slice(name), database.into())
        })
    } else if let Some(item) = item::item_of(stored) {
        TopKey::new(Kind::Group, item.group, 0)
    } else {
        TopKey::new(Kind::Key, Bytes::copy_from_slice(stored), 0)
    }
}

/// The group of a register, if that is an item. Its name is the prefix of all its items.
pub fn of_register_group(database: u32, name: &[u8]) -> Option<TopKey> {
    let mut key = TopKey::new(Kind::Register, Bytes::copy_from_slice(name), database);
    let sort_bytes = register_item(&key)?.sort.len();
    key.name.truncate(name.len() - sort_bytes);
    Some(key)
}

/// The group and the sort key, if it is an item of a register group. The group itself has the
/// empty sort key.
pub fn register_item(key: &TopKey) -> Option<register_item::ItemName> {
    let may_be_item = key.kind() == Kind::Register && key.database == 0;
    register_item::decode(&key.name).filter(|_| may_be_item)
}

/// What a read role has to cover.
pub(super) fn guarded_name(key: &TopKey) -> Bytes {
    match key.kind() {
        Kind::Group => item::group_prefix(&key.name).into(),
        Kind::Key | Kind::Register | Kind::Unspecified => key.name.clone(),
    }
}

pub fn partition(key: &TopKey, partitions: u16) -> Option<Partition> {
    Some(match key.kind() {
        Kind::Key => Key::new(key.name.clone()).ok()?.partition(partitions),
        Kind::Group => item::encode(&key.name, b"").ok()?.partition(partitions),
        Kind::Register => RegisterKey::new(&key.name)?.partition(partitions).ordinary(),
        Kind::Unspecified => return None,
    })
}

/// Adds an item, whose values have this many bytes, to the row of its group.
pub fn add_item(row: &mut LargeKey, item: ItemName, bytes: u64) {
    row.key.get_or_insert_with(|| TopKey::new(Kind::Group, item.group, 0));
    row.bytes += bytes + item.sort.len() as u64;
    row.items += 1;
}

/// Like [`add_item`], for the register `name` of a register group.
pub fn add_register_item(row: &mut LargeKey, group: TopKey, name: &[u8], bytes: u64) {
    row.bytes += bytes + (name.len() - group.name.len()) as u64;
    row.items += 1;
    row.key.get_or_insert(group);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_items_of_a_register_group_share_a_row() {
        let name = |stored: &[u8]| of_stored(true, stored).name;
        assert_eq!(name(b"\0shop{shop}order/1"), "shop{shop}");
        assert_eq!(name(b"\0shop{shop}"), "shop{shop}");
        assert_eq!(name(b"\0{shop}order/1"), "{shop}order/1");
        assert_eq!(name(b"\x01shop{shop}order/1"), "shop{shop}order/1");
    }

    #[test]
    fn the_size_of_a_register_group_is_that_of_its_values_and_sort_keys() {
        let mut row = LargeKey::default();
        for name in ["g{g}a", "g{g}bc"].map(str::as_bytes) {
            add_register_item(&mut row, of_register_group(0, name).unwrap(), name, 10);
        }
        assert_eq!((row.bytes, row.items), (23, 2));
        assert_eq!(row.key.unwrap().name, "g{g}");
    }
}
