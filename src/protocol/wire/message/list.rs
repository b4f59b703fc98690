//! The messages of listings. The partition in their header names the key space and the lane.

use coterie_base::Partition;

use super::fields::{decode_key, list, option};
use crate::codec::{DecodeError, Reader, Write};
use crate::model::{Listing, Name, NamePage, PartitionSet};

/// What one worker of a replica has found in the name index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListAnswer {
    /// It covers only partitions of that worker.
    pub listing: Listing,
    /// How many workers the replica has, so that the asker can turn to the others.
    pub workers: u8,
}

impl ListAnswer {
    pub(super) fn encode(&self, out: &mut impl Write) {
        let Listing { page, covered } = &self.listing;
        out.put_u8(self.workers);
        out.bytes(&covered.0);
        out.varint(page.names.len() as u64);
        for name in &page.names {
            out.put_u16_le(name.partition.0);
            out.bytes(name.key.bytes());
        }
        out.bool(page.end.is_some());
        page.end.iter().for_each(|end| out.bytes(end.bytes()));
    }

    pub(super) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let (workers, covered) = (r.u8()?, PartitionSet(r.bytes()?.into()));
        let names =
            list(r, 4, |r| Ok(Name { partition: Partition(r.u16()?), key: decode_key(r)? }))?;
        let page = NamePage { names, end: option(r, decode_key)? };
        Ok(Self { listing: Listing { page, covered }, workers })
    }
}
