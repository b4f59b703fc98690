//! The keys that changed most recently in each partition, in memory.
//!
//! The lists only suggest where two replicas may differ. If an entry is missing or wrong, a
//! [search](super::search) fails to explain the difference, and the partition is read in full.

use std::collections::VecDeque;

use bytes::Bytes;
use coterie_base::{Key, Partition, RecordHash};
use rustc_hash::FxHashMap;

use crate::model::tree::{LeafSet, leaf_of_bytes};
use crate::wire::Cursor;

/// Each written partition has an open block, so they are small: 2 MiB for all of them.
const BLOCK_BYTES: usize = 256;
/// What a block takes besides its entries.
const BLOCK_OVERHEAD_BYTES: usize = 64;
/// An entry is `key length (2) ‖ hash before the change (16, zero if absent) ‖ key`.
const HEADER_BYTES: usize = 18;
/// The blocks that one listing examines: about 0.1 ms of CPU time.
const LISTED_BLOCKS_MAX: usize = 1024;
/// A listing ends once its keys have this many bytes.
const LISTED_BYTES_MAX: usize = 32 << 10;

#[derive(Debug, Default)]
pub struct RecentKeys {
    /// The blocks of each partition, oldest first. The last one is open.
    lists: FxHashMap<Partition, VecDeque<Block>>,
    /// The partition of each full block, oldest first.
    full: VecDeque<Partition>,
    full_bytes: usize,
}

#[derive(Debug)]
struct Block {
    /// The bytes of all earlier entries of the partition.
    start: u64,
    bytes: Vec<u8>,
}

impl RecentKeys {
    /// Adds a change, and drops the oldest ones of any partition beyond `bytes_max`.
    pub fn push(
        &mut self,
        partition: Partition,
        key: &Key,
        before: Option<RecordHash>,
        bytes_max: usize,
    ) {
        let (list, key) = (self.lists.entry(partition).or_default(), key.bytes());
        let bytes = HEADER_BYTES + key.len();
        if list.back().is_none_or(|open| open.bytes.len() + bytes > open.bytes.capacity()) {
            if let Some(full) = list.back() {
                self.full.push_back(partition);
                self.full_bytes += full.memory();
            }
            let start = list.back().map_or(0, Block::end);
            list.push_back(Block { start, bytes: Vec::with_capacity(bytes.max(BLOCK_BYTES)) });
        }
        if let (Some(open), Ok(length)) = (list.back_mut(), u16::try_from(key.len())) {
            open.bytes.extend_from_slice(&length.to_le_bytes());
            open.bytes.extend_from_slice(&before.map_or(0, |hash| hash.0).to_le_bytes());
            open.bytes.extend_from_slice(key);
        }
        while self.full_bytes > bytes_max
            && let Some(list) = self.full.pop_front().and_then(|it| self.lists.get_mut(&it))
        {
            self.full_bytes -= list.pop_front().map_or(0, |block| block.memory());
            list.shrink_to(2 * list.len().next_power_of_two());
        }
    }

    /// The bytes of all full blocks.
    pub fn bytes(&self) -> usize {
        self.full_bytes
    }

    /// The cursor after the newest change.
    pub fn end(&self, partition: Partition) -> Cursor {
        Cursor(self.blocks(partition).back().map_or(0, Block::end))
    }

    /// About `count` keys in `leaves`, from the newest changes before a cursor, and the next cursor.
    pub fn keys(
        &self,
        partition: Partition,
        leaves: LeafSet,
        before: Cursor,
        count: u16,
    ) -> (Vec<Key>, Cursor) {
        let blocks = self.blocks(partition);
        let end = blocks.partition_point(|block| block.start < before.0);
        let (mut keys, mut bytes) = (Vec::new(), 0);
        for (examined, block) in blocks.range(..end).rev().enumerate() {
            for (_, key, _) in block.entries().filter(|it| leaves.contains(leaf_of_bytes(it.1))) {
                bytes += key.len();
                keys.extend(Key::new(Bytes::copy_from_slice(key)));
            }
            if keys.len() >= count.into()
                || bytes >= LISTED_BYTES_MAX
                || examined >= LISTED_BLOCKS_MAX
            {
                return (keys, Cursor(block.start));
            }
        }
        (keys, Cursor::default())
    }

    /// Sets the hash of each key that has changed since a cursor back to what it was then. The keys
    /// must be in order.
    pub fn rewind(&self, partition: Partition, to: Cursor, held: &mut [(Key, Option<RecordHash>)]) {
        let (blocks, mut is_rewound) = (self.blocks(partition), vec![false; held.len()]);
        let later = blocks.range(blocks.partition_point(|block| block.end() <= to.0)..);
        for (_, key, before) in later.flat_map(Block::entries).filter(|(at, ..)| *at >= to.0) {
            if let Ok(at) = held.binary_search_by(|(held, _)| held.bytes()[..].cmp(key))
                && !std::mem::replace(&mut is_rewound[at], true)
            {
                held[at].1 = before;
            }
        }
    }

    fn blocks(&self, partition: Partition) -> &VecDeque<Block> {
        static NONE: VecDeque<Block> = VecDeque::new();
        self.lists.get(&partition).unwrap_or(&NONE)
    }
}

impl Block {
    fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    fn memory(&self) -> usize {
        BLOCK_OVERHEAD_BYTES + self.bytes.capacity()
    }

    /// The cursor, the key and the previous hash of each change, oldest first.
    fn entries(&self) -> impl Iterator<Item = (u64, &[u8], Option<RecordHash>)> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || {
            let at = self.end() - rest.len() as u64;
            let (length, entry) = rest.split_first_chunk()?;
            let (hash, entry) = entry.split_first_chunk()?;
            let (key, next) = entry.split_at_checked(u16::from_le_bytes(*length).into())?;
            rest = next;
            Some((at, key, Some(RecordHash(u128::from_le_bytes(*hash))).filter(|it| it.0 != 0)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARTITION: Partition = Partition(1);

    fn key(number: u128) -> Key {
        Key::new(format!("key-{number:05}")).unwrap()
    }

    fn all_keys(recent: &RecentKeys, partition: Partition) -> Vec<Key> {
        let (mut all, mut cursor) = (Vec::new(), recent.end(partition));
        while cursor != Cursor::default() {
            let (keys, next) = recent.keys(partition, LeafSet::ALL, cursor, 10);
            assert!(next < cursor && keys.len() < 20);
            all.extend(keys);
            cursor = next;
        }
        all.sort_unstable();
        all
    }

    #[test]
    fn eviction_keeps_the_newest_keys_of_a_busy_partition_and_the_last_key_of_an_idle_one() {
        let mut recent = RecentKeys::default();
        recent.push(Partition(2), &key(0), None, 10_000);
        (0..5_000).for_each(|number| recent.push(PARTITION, &key(number), None, 10_000));
        let kept = all_keys(&recent, PARTITION);
        assert!((250..370).contains(&kept.len()), "{} keys", kept.len());
        assert_eq!(kept, (5_000 - kept.len() as u128..5_000).map(key).collect::<Vec<_>>());
        assert_eq!(all_keys(&recent, Partition(2)), [key(0)]);
    }

    #[test]
    fn a_hash_is_rewound_to_what_the_first_later_change_replaced() {
        let (mut recent, hash) = (RecentKeys::default(), |it| Some(RecordHash(it)));
        recent.push(PARTITION, &key(1), hash(1), usize::MAX);
        let cursor = recent.end(PARTITION);
        recent.push(PARTITION, &key(3), None, usize::MAX);
        (2..99).for_each(|version| recent.push(PARTITION, &key(2), hash(version), usize::MAX));
        let mut held = [1, 2, 3].map(|number| (key(number), hash(100)));
        recent.rewind(PARTITION, cursor, &mut held);
        assert_eq!(held.map(|it| it.1), [hash(100), hash(2), None]);
    }
}
