//! The keys of items. An item is an ordinary key, which is built so that a group's items sort by their
//! sort keys and all hash to the same partition.
//!
//! ```text
//!   name = escape(group) 00 01 escape(sort) 00 01       escape: 00 becomes 00 FF
//!   key  = name, zero padding, two steering words
//!   hash = top 14 bits of xxh3(group), 14 zero bits, low 36 bits of xxh3(name)
//! ```
//!
//! **Order.** The terminator sorts below every escaped byte, so names compare like pairs of group and
//! sort key. No name is a prefix of another, so what follows it never matters. The terminator `00 02` is
//! reserved for a later encoding.
//!
//! **Placement.** A ring has at most 2^14 equal partitions. A boundary between two of them is either a
//! multiple of 2^-14 of the ring, or at least 2^-28 beyond one. Hashes that share their top 14 bits and
//! continue with 14 zero bits therefore share a partition on every ring. The low bits tell items apart,
//! so that the context of one is refused for another.
//!
//! **Steering.** For 17 to 240 bytes, XXH3 adds up one product for each 16 bytes, and then mixes the sum
//! reversibly. Each factor is a word of the input XOR a word of its secret. The first steering word makes
//! one factor of the last product 1, so the second adds any amount to the sum. The padding keeps that
//! word out of every other product.
//!
//! This relies on the inside of XXH3, which placement has already frozen. Every key is checked.

use std::fmt;
use std::ops::{Bound, Range};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::types::Key;

/// The bytes of a group and a sort key together, after escaping.
pub(crate) const NAME_BYTES_MAX: usize = KEY_BYTES_MAX - STEERING_BYTES - 2 * TERMINATOR.len();

const TERMINATOR: [u8; 2] = [0x00, 0x01];
const ESCAPED_ZERO: [u8; 2] = [0x00, 0xff];
const STEERING_BYTES: usize = 16;
/// In a shorter or longer key, the last word would be part of two products.
pub const KEY_BYTES_MIN: usize = 40;
pub const KEY_BYTES_MAX: usize = 239;
/// XXH3 has one routine up to this length, and another above it.
const SHORT_BYTES_MAX: usize = 128;
/// The words of XXH3's default secret that the two routines combine with the last 16 bytes.
const SHORT_SECRET: [u64; 2] = [0xdb97_9083_e96d_d4de, 0x1f67_b3b7_a4a4_4072];
const LONG_SECRET: [u64; 2] = [0x7378_d9c9_7e9f_c831, 0xebd3_3483_acc5_ea64];
/// The inverse, modulo 2^64, of the multiplier in XXH3's final mix.
const MIX_INVERSE: u64 = 0x08da_8ee4_1d6d_f849;
const GROUP_BITS: u64 = !0 << 50;
const ITEM_BITS: u64 = (1 << 36) - 1;

/// The name of an item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ItemName {
    pub group: Bytes,
    pub sort: Bytes,
}

/// One line for people, who never see the encoded key.
impl fmt::Display for ItemName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "item `{}` of group `{}`", printable(&self.sort), printable(&self.group))
    }
}

/// Why a group and a sort key name no item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidName {
    #[error("a group's name must not be empty")]
    EmptyGroup,
    #[error(
        "a group and a sort key are limited to {NAME_BYTES_MAX} bytes together, but these have {0} \
         (a zero byte counts twice)"
    )]
    TooLong(usize),
    #[error("the item's key does not hash to its group's partition; this is a bug in Coterie")]
    Misplaced,
}

/// The key of an item.
pub fn encode(group: &[u8], sort: &[u8]) -> Result<Key, InvalidName> {
    if group.is_empty() {
        return Err(InvalidName::EmptyGroup);
    }
    let name_bytes = group.iter().chain(sort).map(|&byte| 1 + usize::from(byte == 0)).sum();
    if name_bytes > NAME_BYTES_MAX {
        return Err(InvalidName::TooLong(name_bytes));
    }
    let length = key_length(name_bytes + 2 * TERMINATOR.len());
    let mut key = Vec::with_capacity(length);
    for part in [group, sort] {
        escape(part, &mut key);
        key.extend(TERMINATOR);
    }
    let hash = xxh3_64(group) & GROUP_BITS | xxh3_64(&key) & ITEM_BITS;
    let [first, second] = if length <= SHORT_BYTES_MAX { SHORT_SECRET } else { LONG_SECRET };
    key.resize(length - STEERING_BYTES, 0);
    key.extend((first ^ 1).to_le_bytes());
    key.extend(second.to_le_bytes());
    let missing = unmix(hash).wrapping_sub(unmix(xxh3_64(&key)));
    key.truncate(length - size_of::<u64>());
    key.extend((second ^ missing).to_le_bytes());
    Key::new(key).ok().filter(|key| key.hash() == hash).ok_or(InvalidName::Misplaced)
}

/// The item that a key names. `None` for any key that [`encode`] does not produce.
pub fn decode(key: &Bytes) -> Option<ItemName> {
    let mut rest = key.clone();
    let (group, sort) = (take_part(&mut rest)?, take_part(&mut rest)?);
    (encode(&group, &sort).ok()?.bytes() == key).then_some(ItemName { group, sort })
}

/// Like [`decode`], for a borrowed key.
pub fn item_of(key: &[u8]) -> Option<ItemName> {
    // Most keys have no zero byte, and are not copied.
    key.contains(&0).then(|| decode(&Bytes::copy_from_slice(key)))?
}

/// The sort key and the group on one line, or `None` if the key names no item.
pub fn item_label(key: &[u8]) -> Option<String> {
    item_of(key).map(|item| item.to_string())
}

/// Names an item or any other key on one line.
pub fn label(key: &[u8]) -> String {
    item_label(key).unwrap_or_else(|| String::from_utf8_lossy(key).escape_debug().to_string())
}

/// Like [`label`], but shows bytes that are not UTF-8 as escapes instead of replacing them.
pub fn exact_label(key: &[u8]) -> String {
    item_label(key).unwrap_or_else(|| printable(key))
}

/// What the keys of all items of a group start with.
pub fn group_prefix(group: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::with_capacity(group.len() + TERMINATOR.len());
    escape(group, &mut prefix);
    prefix.extend(TERMINATOR);
    prefix
}

/// The length of an item's [`group_prefix`]. It is cheaper than [`decode`], but also accepts an ordinary
/// key that starts like an item and has the same word before its last.
pub fn group_prefix_len(key: &[u8]) -> Option<usize> {
    let [first, _] = if key.len() <= SHORT_BYTES_MAX { SHORT_SECRET } else { LONG_SECRET };
    let (name, steering) = key.split_last_chunk::<STEERING_BYTES>()?;
    let end = || name.windows(TERMINATOR.len()).position(|it| it == TERMINATOR);
    Some(steering.starts_with(&(first ^ 1).to_le_bytes()).then(end)?? + TERMINATOR.len())
}

/// The keys of a group's items whose sort keys start with `prefix`.
pub fn keys_with_prefix(group: &[u8], prefix: &[u8]) -> Range<Bytes> {
    let mut start = group_prefix(group);
    escape(prefix, &mut start);
    let end = successor(start.clone());
    start.into()..end.into()
}

/// The keys of a group's items whose sort keys lie within these bounds.
pub fn keys_between(group: &[u8], low: Bound<&[u8]>, high: Bound<&[u8]>) -> Range<Bytes> {
    let before = |sort| {
        let mut name = group_prefix(group);
        escape(sort, &mut name);
        name.extend(TERMINATOR);
        name
    };
    let start = match low {
        Bound::Included(sort) => before(sort),
        Bound::Excluded(sort) => successor(before(sort)),
        Bound::Unbounded => group_prefix(group),
    };
    let end = match high {
        Bound::Included(sort) => successor(before(sort)),
        Bound::Excluded(sort) => before(sort),
        Bound::Unbounded => successor(group_prefix(group)),
    };
    start.into()..end.into()
}

/// Any bytes as one line of text, with escapes for what is not printable.
pub fn printable(bytes: &[u8]) -> String {
    let chunks = bytes.utf8_chunks().flat_map(|it| {
        [it.valid().escape_debug().to_string(), it.invalid().escape_ascii().to_string()]
    });
    chunks.collect::<String>().replace("\\\"", "\"").replace("\\'", "'")
}

fn escape(part: &[u8], out: &mut Vec<u8>) {
    for &byte in part {
        if byte == 0 { out.extend(ESCAPED_ZERO) } else { out.push(byte) }
    }
}

/// Removes one escaped part and its terminator from the front of `rest`.
fn take_part(rest: &mut Bytes) -> Option<Bytes> {
    let end = rest.windows(TERMINATOR.len()).position(|it| it == TERMINATOR)?;
    let escaped = rest.split_to(end + TERMINATOR.len()).slice(..end);
    if !escaped.contains(&0) {
        return Some(escaped);
    }
    let is_kept = |&at: &usize| at == 0 || escaped[at - 1] != 0;
    Some((0..end).filter(is_kept).map(|at| escaped[at]).collect())
}

/// The first key after all that start with `prefix`, which contains a terminator.
fn successor(mut prefix: Vec<u8>) -> Vec<u8> {
    while prefix.pop_if(|last| *last == u8::MAX).is_some() {}
    prefix.last_mut().into_iter().for_each(|last| *last += 1);
    prefix
}

fn key_length(name_bytes: usize) -> usize {
    let length = (name_bytes + STEERING_BYTES).max(KEY_BYTES_MIN);
    // The long routine reads every whole 16 bytes, and then the last 16.
    if length > SHORT_BYTES_MAX { length.max(length / 16 * 16 + 8) } else { length }
}

/// The sum from which XXH3 gets this hash.
fn unmix(hash: u64) -> u64 {
    let multiplied = (hash ^ hash >> 32).wrapping_mul(MIX_INVERSE);
    multiplied ^ multiplied >> 37
}

#[cfg(test)]
mod tests {
    use std::ops::RangeBounds as _;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Short strings of the bytes that escaping treats specially, and of one that it does not.
    fn tricky(least: usize) -> impl Strategy<Value = Vec<u8>> {
        vec(prop::sample::select(&[0, 1, 2, b'a', 0xff][..]), least..4)
    }

    fn bound() -> impl Strategy<Value = Bound<Vec<u8>>> {
        let (included, excluded) = (Bound::Included, Bound::Excluded);
        prop_oneof![
            Just(Bound::Unbounded),
            tricky(0).prop_map(included),
            tricky(0).prop_map(excluded)
        ]
    }

    /// Stored items have these keys for ever. They come from an independent implementation.
    #[test]
    fn keys_match_the_test_vectors() {
        for (group, sort, length, end) in [
            (&b"cart/7"[..], &b"milk"[..], 40, 0xdfd4_6de9_8390_97db_9d6f_0a37_c653_f158),
            (b"a\0b", b"", 40, 0xdfd4_6de9_8390_97db_1400_ab54_95e9_16a8),
            (b"inbox", &[b's'; 110], 136, 0x30c8_9f7e_c9d9_7873_d0ec_cabc_3b77_f161),
            (b"g", &[b's'; 218], 239, 0x30c8_9f7e_c9d9_7873_af23_abdf_58d1_1f7c),
        ] {
            let mut expected = [group_prefix(group), group_prefix(sort)].concat();
            expected.resize(length - STEERING_BYTES, 0);
            expected.extend(u128::to_be_bytes(end));
            assert_eq!(encode(group, sort).unwrap().bytes(), &expected);
        }
        assert_eq!(group_prefix(b"a\0b"), b"a\0\xffb\0\x01");
    }

    #[test]
    fn a_name_that_is_too_long_is_told_the_limit() {
        let error = encode(&[b'g'; 200], &[0; 10]).unwrap_err();
        assert!(error.to_string().contains("limited to 219 bytes together, but these have 220"));
        assert_eq!(encode(b"", b"sort"), Err(InvalidName::EmptyGroup));
    }

    #[test]
    fn the_hashes_of_a_group_share_a_partition_on_every_ring() {
        for partitions in 1..=1_u128 << 14 {
            // Each boundary between two partitions, as the first hash after it.
            let boundaries = (1..partitions).map(|it| (it << 64).div_ceil(partitions));
            let offset = |hash: u128| hash & u128::from(!GROUP_BITS);
            let mut near = boundaries.step_by(if partitions < 512 { 1 } else { 61 });
            assert!(near.all(|it| !(1..=ITEM_BITS.into()).contains(&offset(it))), "{partitions}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn items_of_every_length_decode_and_stay_with_their_group(
            name in vec(1..=u8::MAX, NAME_BYTES_MAX), split in 1..NAME_BYTES_MAX,
        ) {
            let name = Bytes::from(name);
            for length in 1..=NAME_BYTES_MAX {
                let at = split.min(length);
                let (group, sort) = (name.slice(..at), name.slice(at..length));
                let (key, first) = (encode(&group, &sort).unwrap(), encode(&group, b"").unwrap());
                prop_assert_eq!(key.hash() & !ITEM_BITS, xxh3_64(&group) & GROUP_BITS);
                if length == NAME_BYTES_MAX {
                    prop_assert!((1..=1 << 14).all(|it| key.partition(it) == first.partition(it)));
                }
                prop_assert_eq!(decode(key.bytes()), Some(ItemName { group, sort }));
            }
        }
    }

    proptest! {
        #[test]
        fn keys_sort_like_their_names(a in (tricky(1), tricky(0)), b in (tricky(1), tricky(0))) {
            let key = |(group, sort): &(Vec<u8>, Vec<u8>)| encode(group, sort).unwrap();
            prop_assert_eq!(key(&a).cmp(&key(&b)), a.cmp(&b));
            let name = decode(key(&a).bytes()).unwrap();
            prop_assert_eq!((name.group.to_vec(), name.sort.to_vec()), a);
        }

        #[test]
        fn a_range_holds_just_the_items_that_it_describes(
            group in tricky(1), other in tricky(1), sorts in vec(tricky(0), 20),
            prefix in tricky(0), low in bound(), high in bound(),
        ) {
            let bounds = (low.as_ref().map(Vec::as_slice), high.as_ref().map(Vec::as_slice));
            let between = keys_between(&group, bounds.0, bounds.1);
            let with_prefix = keys_with_prefix(&group, &prefix);
            for (owner, sort) in sorts.iter().flat_map(|sort| [(&group, sort), (&other, sort)]) {
                let (key, is_own) = (encode(owner, sort).unwrap(), *owner == group);
                let is_within = (low.as_ref(), high.as_ref()).contains(&sort);
                prop_assert_eq!(between.contains(key.bytes()), is_own && is_within);
                prop_assert_eq!(with_prefix.contains(key.bytes()), is_own && sort.starts_with(&prefix));
            }
        }

        #[test]
        fn no_other_key_is_an_item(sort in tricky(0), at: prop::sample::Index, junk in tricky(0)) {
            let mut key = encode(b"group", &sort).unwrap().bytes().to_vec();
            let at = at.index(key.len());
            key[at] ^= 1;
            prop_assert_eq!(decode(&key.into()), None);
            prop_assert_eq!(decode(&junk.into()), None);
        }
    }
}
