//! What a row is about: a key, a group, a register or a register group.

use bytes::Bytes;

use crate::base::item::{self, ItemName};
use crate::base::register_item;
use crate::base::types::{Key, Partition};
use crate::proto::top_key::Kind;
use crate::proto::{LargeKey, TopKey};
use crate::protocol::model::register::RegisterKey;

impl TopKey {
    pub(crate) fn new(kind: Kind, name: Bytes, database: u32) -> Self {
        Self { kind: kind.into(), name, database, replicas: Vec::new() }
    }

    /// From the key under which replicas store it. The name is copied, because it may be a slice of a
    /// large buffer. An item stands for its group.
    pub(crate) fn of_stored(is_register: bool, stored: &[u8]) -> Self {
        if is_register && let Some((&database, name)) = stored.split_first() {
            Self::of_register_group(database.into(), name).unwrap_or_else(|| {
                Self::new(Kind::Register, Bytes::copy_from_slice(name), database.into())
            })
        } else if let Some(item) = item::item_of(stored) {
            Self::new(Kind::Group, item.group, 0)
        } else {
            Self::new(Kind::Key, Bytes::copy_from_slice(stored), 0)
        }
    }

    /// The group of a register, if that is an item. Its name is the prefix of all its items.
    pub(crate) fn of_register_group(database: u32, name: &[u8]) -> Option<Self> {
        let mut key = Self::new(Kind::Register, Bytes::copy_from_slice(name), database);
        let sort_bytes = key.register_item()?.sort.len();
        key.name.truncate(name.len() - sort_bytes);
        Some(key)
    }

    /// What tells it from all others.
    pub(crate) fn id(&self) -> (i32, u32, Bytes) {
        (self.kind, self.database, self.name.clone())
    }

    /// The group and the sort key, if it is an item of a register group. The group itself has the
    /// empty sort key.
    pub(crate) fn register_item(&self) -> Option<register_item::ItemName> {
        let may_be_item = self.kind() == Kind::Register && self.database == 0;
        register_item::decode(&self.name).filter(|_| may_be_item)
    }

    /// What a read role has to cover.
    pub(super) fn guarded_name(&self) -> Bytes {
        match self.kind() {
            Kind::Group => item::group_prefix(&self.name).into(),
            Kind::Key | Kind::Register | Kind::Unspecified => self.name.clone(),
        }
    }

    pub(crate) fn partition(&self, partitions: u16) -> Option<Partition> {
        Some(match self.kind() {
            Kind::Key => Key::new(self.name.clone()).ok()?.partition(partitions),
            Kind::Group => item::encode(&self.name, b"").ok()?.partition(partitions),
            Kind::Register => RegisterKey::new(&self.name)?.partition(partitions).ordinary(),
            Kind::Unspecified => return None,
        })
    }
}

impl LargeKey {
    /// Adds an item, whose values have this many bytes, to the row of its group.
    pub(crate) fn add_item(&mut self, item: ItemName, bytes: u64) {
        self.key.get_or_insert_with(|| TopKey::new(Kind::Group, item.group, 0));
        self.bytes += bytes + item.sort.len() as u64;
        self.items += 1;
    }

    /// Like [`Self::add_item`], for the register `name` of a register group.
    pub(crate) fn add_register_item(&mut self, group: TopKey, name: &[u8], bytes: u64) {
        self.bytes += bytes + (name.len() - group.name.len()) as u64;
        self.items += 1;
        self.key.get_or_insert(group);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_items_of_a_register_group_share_a_row() {
        let name = |stored: &[u8]| TopKey::of_stored(true, stored).name;
        assert_eq!(name(b"\0shop{shop}order/1"), "shop{shop}");
        assert_eq!(name(b"\0shop{shop}"), "shop{shop}");
        assert_eq!(name(b"\0{shop}order/1"), "{shop}order/1");
        assert_eq!(name(b"\x01shop{shop}order/1"), "shop{shop}order/1");
    }

    #[test]
    fn the_size_of_a_register_group_is_that_of_its_values_and_sort_keys() {
        let mut row = LargeKey::default();
        for name in ["g{g}a", "g{g}bc"].map(str::as_bytes) {
            row.add_register_item(TopKey::of_register_group(0, name).unwrap(), name, 10);
        }
        assert_eq!((row.bytes, row.items), (23, 2));
        assert_eq!(row.key.unwrap().name, "g{g}");
    }
}
