//! Encodings of the fields that several messages share.

use coterie_base::{Key, NodeId, Wall};

use crate::codec::{DecodeError, Reader, Write};
use crate::model::register::RegisterKey;
use crate::model::{Sealed, TimeRange};

pub(super) fn encode_sealed(record: &Sealed, out: &mut impl Write) {
    out.bytes(record.stored());
}

pub(super) fn decode_sealed(r: &mut Reader) -> Result<Sealed, DecodeError> {
    Sealed::from_stored(r.bytes()?)
}

pub(super) fn decode_key(r: &mut Reader) -> Result<Key, DecodeError> {
    Key::new(r.bytes()?).map_err(|_| DecodeError::Malformed("key"))
}

pub(super) fn decode_register_key(r: &mut Reader) -> Result<RegisterKey, DecodeError> {
    RegisterKey::from_stored(decode_key(r)?).ok_or(DecodeError::Malformed("register key"))
}

pub(super) fn option<T>(
    r: &mut Reader,
    read: impl FnOnce(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Option<T>, DecodeError> {
    if r.bool()? { read(r).map(Some) } else { Ok(None) }
}

/// `each` is the fewest bytes that an item takes, so that a short input cannot claim a long list.
pub(super) fn list<T>(
    r: &mut Reader,
    each: usize,
    mut read: impl FnMut(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = r.count(each)?;
    (0..count).map(|_| read(r)).collect()
}

pub(super) fn encode_nodes(nodes: &[NodeId], out: &mut impl Write) {
    out.varint(nodes.len() as u64);
    nodes.iter().for_each(|node| out.put_u128_le(node.0));
}

pub(super) fn decode_nodes(r: &mut Reader) -> Result<Vec<NodeId>, DecodeError> {
    list(r, 16, |r| Ok(NodeId(r.u128()?)))
}

pub(super) fn encode_records(records: &[(Key, Sealed)], out: &mut impl Write) {
    out.varint(records.len() as u64);
    for (key, record) in records {
        out.bytes(key.bytes());
        encode_sealed(record, out);
    }
}

pub(super) fn decode_records(r: &mut Reader) -> Result<Vec<(Key, Sealed)>, DecodeError> {
    list(r, 6, |r| Ok((decode_key(r)?, decode_sealed(r)?)))
}

/// Writes the first tag, or the second one and the time if there is one.
pub(super) fn tag_with_time(
    [plain, timed]: [u8; 2],
    time: Option<TimeRange>,
    out: &mut impl Write,
) {
    match time {
        None => out.put_u8(plain),
        Some(time) => {
            out.put_u8(timed);
            encode_time(time, out);
        }
    }
}

/// Reads the time that follows a tag, if the tag announces one.
pub(super) fn time_if(is_timed: bool, r: &mut Reader) -> Result<Option<TimeRange>, DecodeError> {
    is_timed.then(|| decode_time(r)).transpose()
}

pub(super) fn encode_time(time: TimeRange, out: &mut impl Write) {
    out.put_u64_le(time.earliest.0);
    out.put_u64_le(time.latest.0);
}

pub(super) fn decode_time(r: &mut Reader) -> Result<TimeRange, DecodeError> {
    Ok(TimeRange { earliest: Wall(r.u64()?), latest: Wall(r.u64()?) })
}
