//! Encoders and bounded decoders for the values that several formats share.

use bytes::Bytes;
use coterie_base::NodeName;

use crate::codec::{DecodeError, Reader, Write};
use crate::ring::MEMBERS_MAX;
use crate::step::{Change, Space};
use crate::wire::PlacementTag;

/// Stores the bytes that `encode` appends.
pub(crate) fn put(key: impl Into<Bytes>, encode: impl FnOnce(&mut Vec<u8>)) -> Change {
    let mut value = Vec::new();
    encode(&mut value);
    Change { space: Space::Meta, key: key.into(), value: Some(value.into()) }
}

pub(crate) fn delete(key: impl Into<Bytes>) -> Change {
    Change { space: Space::Meta, key: key.into(), value: None }
}

/// Decodes a value that must fill `bytes` exactly.
pub(crate) fn whole<T>(
    bytes: &Bytes,
    decode: impl FnOnce(&mut Reader) -> Result<T, DecodeError>,
) -> Option<T> {
    let mut r = Reader::new(bytes.clone());
    let value = decode(&mut r).ok()?;
    r.end().ok()?;
    Some(value)
}

pub(crate) fn put_u64(out: &mut Vec<u8>, value: u64) {
    out.extend_from_slice(&value.to_le_bytes());
}

pub(crate) fn encode_list<T>(items: &[T], out: &mut Vec<u8>, encode: impl Fn(&T, &mut Vec<u8>)) {
    out.varint(items.len() as u64);
    for item in items {
        encode(item, out);
    }
}

/// `each` is the fewest bytes that an item takes, so that a short input cannot claim a long list.
pub(crate) fn decode_list<T>(
    r: &mut Reader,
    each: usize,
    decode: impl Fn(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    decode_long_list(r, each, MEMBERS_MAX, decode)
}

pub(crate) fn decode_long_list<T>(
    r: &mut Reader,
    each: usize,
    max: usize,
    decode: impl Fn(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = r.count(each)?;
    if count > max {
        return Err(DecodeError::Malformed("list"));
    }
    (0..count).map(|_| decode(r)).collect()
}

pub(crate) fn encode_option<T>(
    item: Option<&T>,
    out: &mut Vec<u8>,
    encode: impl Fn(&T, &mut Vec<u8>),
) {
    out.bool(item.is_some());
    if let Some(item) = item {
        encode(item, out);
    }
}

pub(crate) fn decode_option<T>(
    r: &mut Reader,
    decode: impl Fn(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Option<T>, DecodeError> {
    if r.bool()? { decode(r).map(Some) } else { Ok(None) }
}

pub(crate) fn short_text(r: &mut Reader, max: usize) -> Result<String, DecodeError> {
    let text = r.text()?;
    let printable = !text.chars().any(char::is_control);
    if text.len() <= max && printable { Ok(text) } else { Err(DecodeError::Malformed("text")) }
}

pub(crate) fn decode_name(r: &mut Reader) -> Result<NodeName, DecodeError> {
    NodeName::new(&r.text()?).map_err(|_| DecodeError::Malformed("name"))
}

pub(crate) fn encode_tag(tag: PlacementTag, out: &mut Vec<u8>) {
    out.extend_from_slice(&tag.number.to_le_bytes());
    put_u64(out, tag.hash);
}

pub(crate) fn decode_tag(r: &mut Reader) -> Result<PlacementTag, DecodeError> {
    Ok(PlacementTag { number: r.u32()?, hash: r.u64()? })
}
