//! The metadata keys that hold quarantined records and hints.

use bytes::{BufMut, Bytes, BytesMut};
use coterie_base::RoundNumber;

use crate::worker::services::RecordId;

/// The start of each key: `prefix ‖ missed round (8 bytes, big-endian) ‖ r or h ‖ original key`.
pub const QUARANTINE_PREFIX: &[u8] = b"aside/";

pub fn quarantine_key(missed: RoundNumber, id: &RecordId) -> Bytes {
    let mut out = BytesMut::from(QUARANTINE_PREFIX);
    out.put_u64(missed.0);
    out.put_u8(if id.hint_for.is_some() { b'h' } else { b'r' });
    out.put_slice(&id.store_key());
    out.freeze()
}

/// The inverse of [`quarantine_key`].
pub fn parse(key: &Bytes) -> Option<(RoundNumber, RecordId)> {
    let (missed, rest) = key.strip_prefix(QUARANTINE_PREFIX)?.split_first_chunk()?;
    let id = match rest.split_first()? {
        (b'h', original) => RecordId::from_hint_key(&key.slice_ref(original))?,
        (b'r', original) => RecordId::from_record_key(&key.slice_ref(original))?,
        _ => return None,
    };
    Some((RoundNumber(u64::from_be_bytes(*missed)), id))
}

/// A position after all keys that differ from this one only in the client's key.
pub fn end_of_partition(key: &Bytes) -> Option<Bytes> {
    let (_, id) = parse(key)?;
    let mut out = BytesMut::from(&key[..key.len() - id.key.bytes().len() - 2]);
    out.put_u16(id.partition.0.checked_add(1)?);
    Some(out.freeze())
}

#[cfg(test)]
mod tests {
    use coterie_base::{Key, Partition};

    use super::*;
    use crate::worker::services::testing::node_name;

    #[test]
    fn keys_keep_their_released_form_and_a_partition_can_be_skipped() {
        let (missed, name) = (RoundNumber(7), Key::new(&b"\xff"[..]).unwrap());
        let key = quarantine_key(missed, &RecordId::own(Partition(1), &name));
        assert_eq!(key, b"aside/\0\0\0\0\0\0\0\x07r\0\x01\xff"[..]);
        for hint_for in [None, Some(node_name(2))] {
            let id = RecordId { hint_for, partition: Partition(255), key: name.clone() };
            let next = RecordId { partition: Partition(256), key: Key::first(), ..id.clone() };
            let key = quarantine_key(missed, &id);
            assert_eq!(parse(&key), Some((missed, id)));
            let end = end_of_partition(&key).unwrap();
            assert!(key < end && end < quarantine_key(missed, &next));
        }
    }
}
