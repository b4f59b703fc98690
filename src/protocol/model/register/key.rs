//! The keys of register partitions: the number of the register's database, and then its name.

use std::ops::Range;

use bytes::Bytes;
use coterie_base::{Key, Partition, SmallMap, register_item};
use crc::{CRC_16_XMODEM, Crc};

/// The whole key of a partition's promise. As a record, the promise is copied by every repair,
/// rebuild and transfer.
const PROMISE: &[u8] = &[0xff];
/// The whole key of a partition's journal.
const JOURNAL: &[u8] = &[0xfe];
static SLOT_HASH: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);

/// The stored key of a register.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RegisterKey(Key);

impl RegisterKey {
    pub const NAME_BYTES_MAX: usize = register_item::NAME_BYTES_MAX;
    pub const DATABASES: u8 = register_item::DATABASES;
    /// Names are hashed to Redis Cluster's key slots, so that its clients can find a key's replicas.
    pub const SLOTS: u32 = 16_384;

    /// If the name has text between its first `{` and the next `}`, only that text is hashed.
    pub fn slot(name: &[u8]) -> u32 {
        u32::from(SLOT_HASH.checksum(tag(name).unwrap_or(name))) % Self::SLOTS
    }

    /// The partition of every register whose name starts with `prefix`, if that has a complete hash tag.
    pub fn only_partition(prefix: &[u8], partitions: u16) -> Option<Partition> {
        tag(prefix).map(|_| partition_of(prefix, partitions))
    }

    /// A register of database 0. `None` if the name is too long. It may be empty.
    pub fn new(name: &[u8]) -> Option<Self> {
        Self::in_database(0, name)
    }

    /// `None` if the name is too long, or if there is no such database.
    pub fn in_database(database: u8, name: &[u8]) -> Option<Self> {
        Self::from_stored(Key::new([&[database], name].concat()).ok()?)
    }

    /// `None` if this key of a register partition does not name a register.
    pub fn from_stored(key: Key) -> Option<Self> {
        (key.bytes()[0] < Self::DATABASES).then_some(Self(key))
    }

    /// Some register in each partition of `window`. Names of two bytes cover all slots.
    pub fn one_in_each(window: &Range<u16>, partitions: u16) -> Vec<Self> {
        let names = (0..=u16::MAX).map(u16::to_be_bytes);
        let placed = names.map(|name| (partition_of(&name, partitions).ordinary().0, name));
        let found: SmallMap<_, _> = placed.filter(|(index, _)| window.contains(index)).collect();
        found.values().filter_map(|name| Self::new(name)).collect()
    }

    /// The same for one partition, which is found sooner. `None` if no slot belongs to it.
    pub fn one_in(partition: Partition, partitions: u16) -> Option<Self> {
        let mut names = (0..=u16::MAX).map(u16::to_be_bytes);
        Self::new(&names.find(|name| partition_of(name, partitions) == partition.registers())?)
    }

    /// The key under which each register partition stores its promise.
    pub fn promise() -> Key {
        Key::new(Bytes::from_static(PROMISE)).expect("one byte is a valid key")
    }

    pub fn is_promise(key: &Key) -> bool {
        key.bytes() == PROMISE
    }

    /// The key of each register partition's journal. Only the proposer may name it.
    pub fn journal() -> Self {
        Self(Key::new(Bytes::from_static(JOURNAL)).expect("one byte is a valid key"))
    }

    pub fn is_journal(key: &Key) -> bool {
        key.bytes() == JOURNAL
    }

    /// Whether a register partition may store this key.
    pub(crate) fn belongs_to(key: &Key, partition: Partition, partitions: u16) -> bool {
        Self::is_promise(key)
            || Self::is_journal(key)
            || partition_of(&key.bytes()[1..], partitions) == partition
    }

    pub fn stored(&self) -> &Key {
        &self.0
    }

    pub fn database(&self) -> u8 {
        self.0.bytes()[0]
    }

    pub fn name(&self) -> Bytes {
        self.0.bytes().slice(1..)
    }

    /// The hash tag of a name, if it has one.
    pub fn tag_of(name: &[u8]) -> Option<&[u8]> {
        tag(name)
    }

    /// Its hash tag, if it has one.
    pub fn tag(&self) -> Option<&[u8]> {
        tag(&self.0.bytes()[1..])
    }

    /// The *unit* that a restore writes atomically: the register's group, named by the prefix of its items, or else
    /// all other registers with its hash tag, named `{TAG}`.
    pub fn unit(&self) -> Option<Self> {
        let tag = self.tag()?;
        let is_item = self.database() == 0 && register_item::is_item(&self.0.bytes()[1..]);
        Self::new(&register_item::unit_name(tag, is_item))
    }

    pub fn own_slot(&self) -> u32 {
        Self::slot(&self.0.bytes()[1..])
    }

    /// Its register partition, on a ring of this many partitions.
    pub fn partition(&self, partitions: u16) -> Partition {
        partition_of(&self.0.bytes()[1..], partitions)
    }
}

fn tag(name: &[u8]) -> Option<&[u8]> {
    let rest = &name[name.iter().position(|&byte| byte == b'{')? + 1..];
    Some(&rest[..rest.iter().position(|&byte| byte == b'}')?]).filter(|tag| !tag.is_empty())
}

fn partition_of(name: &[u8], partitions: u16) -> Partition {
    let index = RegisterKey::slot(name) * u32::from(partitions) / RegisterKey::SLOTS;
    Partition(u16::try_from(index).expect("it is below `partitions`")).registers()
}

/// Whether a ring with this many `partitions` stores a key, of either key space, in `partition`.
pub fn belongs_to(key: &Key, partition: Partition, partitions: u16) -> bool {
    if partition.holds_registers() {
        RegisterKey::belongs_to(key, partition, partitions)
    } else {
        key.partition(partitions) == partition
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_redis_cluster() {
        let slot = RegisterKey::slot;
        assert_eq!([slot(b"123456789"), slot(b"foo"), slot(b"")], [0x31c3, 12_182, 0]);
        assert_eq!([slot(b"a{foo}b{c}"), slot(b"{foo}")], [12_182; 2]);
        assert_eq!(slot(b"a{{foo}}"), slot(b"{foo"));
        assert_ne!(slot(b"a{}{foo}"), 12_182);
        assert_eq!(RegisterKey::one_in_each(&(0..4096), 4096).len(), 4096);
    }

    #[test]
    fn only_a_complete_hash_tag_in_a_prefix_determines_the_partition() {
        let only = |prefix: &str| RegisterKey::only_partition(prefix.as_bytes(), 4096);
        assert_eq!([only("{foo}"), only("a{foo}b{")], [Some(Partition(3045).registers()); 2]);
        assert_eq!([only(""), only("foo"), only("a{foo"), only("{}{foo}")], [None; 4]);
    }

    #[test]
    fn a_name_may_be_empty_and_leaves_room_for_the_database() {
        assert_eq!(RegisterKey::new(b"").unwrap().name(), "");
        assert!(RegisterKey::new(&[b'k'; 4095]).is_some());
        assert!(RegisterKey::new(&[b'k'; 4096]).is_none());
        assert_eq!(RegisterKey::new(b"foo").unwrap().partition(4096), Partition(3045).registers());
        assert_eq!(RegisterKey::in_database(15, b"foo").unwrap().database(), 15);
        assert_eq!(RegisterKey::in_database(16, b"foo"), None);
        assert_eq!(RegisterKey::from_stored(RegisterKey::promise()), None);
        assert_eq!(RegisterKey::from_stored(RegisterKey::journal().stored().clone()), None);
    }
}
