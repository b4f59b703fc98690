//! The messages of prefix scans and of queries.

use bytes::Bytes;
use coterie_base::{KEY_BYTES_MAX, Partition};

use super::CallId;
use super::fields::{list, option};
use crate::allowance::Allowance;
use crate::codec::{DecodeError, Reader, Write};
use crate::model::{Direction, RangeScan, ScanFilter};

/// Asks a replica which partitions hold a record with a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeRequest {
    /// The prefix of the keys.
    pub prefix: Bytes,
    /// Sorted, and all of one lane, so that one worker of the receiver owns them.
    pub partitions: Vec<Partition>,
}

/// What a replica found. A partition is in neither list if the replica cannot answer for it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProbeAnswer {
    /// Partitions without any record that has the prefix, not even a tombstone. Sorted.
    pub empty: Vec<Partition>,
    /// Partitions that may have such a record. Sorted.
    pub occupied: Vec<Partition>,
}

/// Asks a replica for a page of a range. It answers like a scan, in the order of the range's direction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeRequest {
    pub call: CallId,
    pub scan: RangeScan,
    /// The replica declines a page with a larger record.
    pub allowance: Allowance,
}

impl RangeRequest {
    pub(super) const TAG: u8 = 54;

    pub(super) fn encode(&self, out: &mut impl Write) {
        out.put_u8(Self::TAG);
        out.put_u64_le(self.call.0);
        encode_range(&self.scan, out);
        out.put_u32_le(self.allowance.0);
    }

    pub(super) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { call: CallId(r.u64()?), scan: decode_range(r)?, allowance: Allowance(r.u32()?) })
    }
}

pub(super) fn encode_range(scan: &RangeScan, out: &mut impl Write) {
    out.bytes(&scan.keys.start);
    out.bytes(&scan.keys.end);
    out.bool(scan.direction == Direction::Backward);
    out.put_u32_le(scan.count_max);
    out.put_u32_le(scan.bytes_max);
}

pub(super) fn decode_range(r: &mut Reader) -> Result<RangeScan, DecodeError> {
    let keys = r.bytes()?..r.bytes()?;
    // A bound can be a key with a zero byte appended.
    if keys.is_empty() || keys.start.len().max(keys.end.len()) > KEY_BYTES_MAX + 1 {
        return Err(DecodeError::Malformed("range"));
    }
    Ok(RangeScan {
        keys,
        direction: decode_direction(r)?,
        count_max: r.u32()?,
        bytes_max: r.u32()?,
    })
}

pub(super) fn decode_direction(r: &mut Reader) -> Result<Direction, DecodeError> {
    Ok(if r.bool()? { Direction::Backward } else { Direction::Forward })
}

impl ProbeRequest {
    pub(super) fn encode(&self, out: &mut impl Write) {
        out.bytes(&self.prefix);
        encode_partitions(&self.partitions, out);
    }

    pub(super) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { prefix: decode_prefix(r)?, partitions: decode_partitions(r)? })
    }
}

impl ProbeAnswer {
    pub(super) fn encode(&self, out: &mut impl Write) {
        encode_partitions(&self.empty, out);
        encode_partitions(&self.occupied, out);
    }

    pub(super) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self { empty: decode_partitions(r)?, occupied: decode_partitions(r)? })
    }
}

pub(super) fn encode_filter(filter: &ScanFilter, out: &mut impl Write) {
    out.bytes(&filter.prefix);
    out.bool(filter.omit_values_above.is_some());
    if let Some(bytes) = filter.omit_values_above {
        out.put_u32_le(bytes);
    }
}

pub(super) fn decode_filter(r: &mut Reader) -> Result<ScanFilter, DecodeError> {
    Ok(ScanFilter { prefix: decode_prefix(r)?, omit_values_above: option(r, Reader::u32)? })
}

fn decode_prefix(r: &mut Reader) -> Result<Bytes, DecodeError> {
    let prefix = r.bytes()?;
    if prefix.len() <= KEY_BYTES_MAX { Ok(prefix) } else { Err(DecodeError::Malformed("prefix")) }
}

fn encode_partitions(partitions: &[Partition], out: &mut impl Write) {
    out.varint(partitions.len() as u64);
    for partition in partitions {
        out.put_u16_le(partition.0);
    }
}

fn decode_partitions(r: &mut Reader) -> Result<Vec<Partition>, DecodeError> {
    let partitions = list(r, 2, |r| r.u16().map(Partition))?;
    let is_sorted = partitions.is_sorted_by(|a, b| a < b);
    if is_sorted { Ok(partitions) } else { Err(DecodeError::Malformed("list of partitions")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_request_comes_back_unless_its_range_is_empty() {
        let trip = |start: &'static str, direction| {
            let keys = Bytes::from(start)..Bytes::from("m");
            let scan = RangeScan { keys, direction, count_max: 20, bytes_max: 4096 };
            let (request, mut out) =
                (RangeRequest { call: CallId(7), scan, allowance: Allowance(9) }, vec![]);
            request.encode(&mut out);
            RangeRequest::decode(&mut Reader::new(out.split_off(1).into())) == Ok(request)
        };
        assert!(trip("a", Direction::Forward) && trip("a", Direction::Backward));
        assert!(!trip("m", Direction::Forward) && !trip("z", Direction::Backward));
    }

    #[test]
    fn a_probe_with_a_repeated_partition_or_an_overlong_prefix_is_rejected() {
        let decodes = |prefix_bytes: usize, partitions: [u16; 2]| {
            let (prefix, mut out) = (vec![b'k'; prefix_bytes].into(), Vec::new());
            ProbeRequest { prefix, partitions: partitions.map(Partition).into() }.encode(&mut out);
            ProbeRequest::decode(&mut Reader::new(out.into())).is_ok()
        };
        assert!(decodes(KEY_BYTES_MAX, [1, 65]));
        assert!(!decodes(KEY_BYTES_MAX + 1, [1, 65]));
        assert!(!decodes(1, [1, 1]) && !decodes(1, [65, 1]));
    }
}
