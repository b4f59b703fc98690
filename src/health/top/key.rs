//! What a row is about: a key, a group or a register.

use bytes::Bytes;

use crate::item::{self, ItemName};
use crate::proto::top_key::Kind;
use crate::proto::{LargeKey, TopKey};
use crate::protocol::register::RegisterKey;
use crate::register_item;
use crate::types::{Key, Partition};

impl TopKey {
    pub(crate) fn new(kind: Kind, name: Bytes, database: u32) -> Self {
        Self { kind: kind.into(), name, database, replicas: Vec::new() }
    }

    /// From the key under which replicas store it. The name is copied, because it may be a slice of a
    /// large buffer.
    pub(crate) fn of_stored(is_register: bool, stored: &[u8]) -> Self {
        if is_register && let Some((&database, name)) = stored.split_first() {
            Self::new(Kind::Register, Bytes::copy_from_slice(name), database.into())
        } else if let Some(item) = item::item_of(stored) {
            Self::new(Kind::Group, item.group, 0)
        } else {
            Self::new(Kind::Key, Bytes::copy_from_slice(stored), 0)
        }
    }

    /// What tells it from all others.
    pub(crate) fn id(&self) -> (i32, u32, Bytes) {
        (self.kind, self.database, self.name.clone())
    }

    /// The group and the sort key, if it is an item of a register group. A query counts for the empty
    /// sort key.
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
}
