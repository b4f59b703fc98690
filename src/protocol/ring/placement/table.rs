//! One placement version: its members, its table of replicas, and its encoding.

use bytes::Bytes;
use coterie_base::{ClusterId, ColdSort as _, NodeName, Partition};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::first::first_table;
use super::member::Member;
use crate::codec::{DecodeError, Reader, Write};
use crate::wire::PlacementTag;

/// The version of the encoding.
const FORMAT: u8 = 2;
/// Ten times the largest intended cluster. It bounds what a peer can send.
pub const MEMBERS_MAX: usize = 1024;
/// Longest zone name, in bytes: as long as a node's.
pub const ZONE_BYTES_MAX: usize = 63;
/// The greatest N that can be asked for: a write waits for a majority of them.
pub const REPLICAS_MAX: u8 = 15;

/// How much of the ring a member has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// Partitions that it is a replica of.
    pub partitions: u32,
    /// Partitions that it is the first replica of.
    pub primaries: u32,
}

/// A placement version: who owns what.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// Number and hash.
    pub tag: PlacementTag,
    /// The hash of the version that this one was made from; 0 for the first.
    pub parent: u64,
    /// Sorted by name.
    pub members: Vec<Member>,
    /// Replicas per partition: the lesser of `wanted` and the number of members.
    pub replicas: u8,
    /// N as the operator wants it: met as soon as there are as many members.
    pub wanted: u8,
    /// Q: how many partitions the ring has.
    pub partitions: u16,
    /// For each partition, `replicas` indexes into `members`, in order of preference.
    pub table: Vec<u16>,
}

impl Placement {
    /// Version 1. It is a pure function of N, Q and the initial members: 1 to [`MEMBERS_MAX`], with distinct names.
    ///
    /// # Panics
    /// If there are no members or too many, or N or Q is 0.
    #[must_use]
    pub fn bootstrap(mut members: Vec<Member>, replicas: u8, partitions: u16) -> Self {
        assert!(!members.is_empty() && members.len() <= MEMBERS_MAX, "1 to {MEMBERS_MAX} founders");
        assert!(replicas > 0 && partitions > 0, "N = {replicas}, Q = {partitions}");
        members.cold_sort_by(|a, b| a.name.cmp(&b.name));
        for member in &mut members {
            member.weight = member.weight.max(1);
        }
        let wanted = replicas;
        let replicas = met(wanted, members.len());
        let table = first_table(&members, replicas, partitions);
        let tag = PlacementTag { number: 1, hash: 0 };
        Self { tag, parent: 0, members, replicas, wanted, partitions, table }.hashed()
    }

    /// The same, with the hash that its encoding has.
    pub(super) fn hashed(mut self) -> Self {
        self.tag.hash = xxh3_64(&self.encode());
        self
    }

    /// The replicas of a partition: indexes of members, in order of preference.
    ///
    /// # Panics
    /// If the ring has no such partition.
    #[must_use]
    pub fn replicas(&self, partition: Partition) -> &[u16] {
        let replicas = usize::from(self.replicas);
        // A register partition has the replicas of its ordinary partition.
        let start = usize::from(partition.ordinary().0) * replicas;
        &self.table[start..start + replicas]
    }

    /// How much of the ring each member has, in the order of the members.
    #[must_use]
    pub fn loads(&self) -> Vec<Load> {
        let mut loads = vec![Load::default(); self.members.len()];
        for replicas in self.table.chunks(usize::from(self.replicas)) {
            replicas.iter().for_each(|&replica| loads[usize::from(replica)].partitions += 1);
            replicas.iter().take(1).for_each(|&replica| loads[usize::from(replica)].primaries += 1);
        }
        loads
    }

    /// The index of the member of this name.
    #[must_use]
    pub fn member(&self, name: &NodeName) -> Option<u16> {
        let index = self.members.binary_search_by(|member| member.name.cmp(name)).ok()?;
        u16::try_from(index).ok()
    }

    /// The canonical encoding; the hash is not part of it.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        out.extend_from_slice(&self.tag.number.to_le_bytes());
        out.extend_from_slice(&self.parent.to_le_bytes());
        out.push(self.wanted);
        out.extend_from_slice(&self.partitions.to_le_bytes());
        out.varint(self.members.len() as u64);
        for member in &self.members {
            out.bytes(member.name.as_str().as_bytes());
            out.bytes(member.zone.as_bytes());
            out.extend_from_slice(&member.weight.to_le_bytes());
        }
        for &replica in &self.table {
            out.extend_from_slice(&replica.to_le_bytes());
        }
        out
    }

    /// Reads an encoding, with the hash recomputed from it.
    ///
    /// # Errors
    /// [`DecodeError`] if it is not one, is of a newer format, or breaks an invariant.
    pub fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader::new(bytes.clone());
        match r.u8()? {
            FORMAT => {}
            other => return Err(DecodeError::Version(other)),
        }
        let (number, parent) = (r.u32()?, r.u64()?);
        let (wanted, partitions) = (r.u8()?, r.u16()?);
        let count = r.count(6)?;
        let mut members: Vec<Member> = Vec::with_capacity(count.min(MEMBERS_MAX));
        for _ in 0..count {
            let name = NodeName::new(&r.text()?).map_err(|_| DecodeError::Malformed("name"))?;
            let member = Member { name, zone: r.text()?, weight: r.u32()? };
            let sorted = members.last().is_none_or(|last| last.name < member.name);
            if !sorted || member.weight == 0 || member.zone.len() > ZONE_BYTES_MAX {
                return Err(DecodeError::Malformed("member"));
            }
            members.push(member);
        }
        let replicas = met(wanted, count);
        if number == 0 || replicas == 0 || partitions == 0 || count > MEMBERS_MAX {
            return Err(DecodeError::Malformed("placement"));
        }
        let entries = usize::from(partitions) * usize::from(replicas);
        // Check before allocating, so that a short message cannot claim a huge table.
        if entries * size_of::<u16>() > bytes.len() {
            return Err(DecodeError::Truncated);
        }
        let mut table = Vec::with_capacity(entries);
        for _ in 0..partitions {
            let start = table.len();
            for _ in 0..replicas {
                let replica = r.u16()?;
                if usize::from(replica) >= count || table[start..].contains(&replica) {
                    return Err(DecodeError::Malformed("home"));
                }
                table.push(replica);
            }
        }
        r.end()?;
        let tag = PlacementTag { number, hash: xxh3_64(bytes) };
        Ok(Self { tag, parent, members, replicas, wanted, partitions, table })
    }

    /// The cluster ID, if this is the cluster's first version.
    #[must_use]
    pub fn cluster_id(&self, cluster_name: &str) -> ClusterId {
        let mut bytes = self.encode();
        bytes.bytes(cluster_name.as_bytes());
        ClusterId(xxh3_128(&bytes))
    }
}

/// The effective replication factor: `wanted`, but at most one replica on each member.
pub(super) fn met(wanted: u8, members: usize) -> u8 {
    wanted.min(u8::try_from(members).unwrap_or(u8::MAX))
}
