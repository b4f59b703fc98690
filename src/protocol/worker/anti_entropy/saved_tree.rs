//! The stored form of a Merkle tree, and the dirty marker that invalidates it.
//!
//! ```text
//!   format 1    1 ‖ scrub time (8) ‖ tree ‖ CRC32                                      only read
//!   format 2    2 ‖ scrub time (8) ‖ tree ‖ position (16) ‖ indexed (1) ‖ CRC32
//! ```

use bytes::{BufMut, Bytes, BytesMut};
use coterie_base::{Partition, Wall};

use crate::codec::{Checked, DecodeError, Reader, checked, decode_listed, encode_listed};
use crate::model::tree::Tree;
use crate::step::{Change, Space};
use crate::stored::{Position, partition_key};
use crate::wire::FeatureLevel;
use crate::worker::services::{Context, Env};

/// Keys in [`Space::Meta`] are `prefix ‖ partition (2 bytes, big-endian)`.
pub const TREE_PREFIX: &[u8] = b"tree/";
pub const DIRTY_PREFIX: &[u8] = b"dirty/";

/// What is known about the records of a partition.
#[derive(Debug, Default)]
pub struct Summary {
    pub tree: Tree,
    /// When every record was last verified. Zero means never.
    pub scrubbed: Wall,
    pub indexed: Indexed,
}

/// Which indexes cover all records of a partition, including those that were stored before the index existed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Indexed {
    #[default]
    Nothing,
    Due,
    /// The due index and the name index.
    All,
}

impl Indexed {
    const STORED: [Self; 3] = [Self::Nothing, Self::Due, Self::All];

    /// The most that can be claimed. Without a view, the directory may still return to a release from before
    /// 0.2.0, which does not maintain the name index.
    pub fn possible(env: &Env) -> Self {
        if env.has_level(FeatureLevel::OLDEST) { Self::All } else { Self::Due }
    }

    /// What a rescan should build now. The name index must not fill a disk.
    pub fn wanted(cx: &Context) -> Self {
        if cx.store.is_low || cx.store.is_full { Self::Due } else { Self::possible(&cx.env) }
    }
}

impl Summary {
    /// The change that saves it, with the last position of the change log that it counts.
    pub fn save(&self, partition: Partition, position: Position) -> Change {
        let mut out = BytesMut::new();
        out.put_u8(2);
        out.put_u64_le(self.scrubbed.0);
        self.tree.encode(&mut out);
        out.put_u64_le(position.generation);
        out.put_u64_le(position.sequence);
        encode_listed(&Indexed::STORED, self.indexed, &mut out);
        out.put_crc();
        Change { value: Some(out.freeze()), ..delete_saved(partition) }
    }

    /// Also returns the last position of the change log that the tree counts.
    pub fn decode(bytes: Bytes) -> Result<(Self, Position), DecodeError> {
        let mut r = Reader::new(checked(bytes)?);
        let format = r.u8()?;
        let (scrubbed, tree) = (Wall(r.u64()?), Tree::decode(&mut r)?);
        let (position, indexed) = match format {
            1 => (Position::default(), Indexed::Nothing),
            2 => (
                Position { generation: r.u64()?, sequence: r.u64()? },
                decode_listed(&Indexed::STORED, &mut r)?,
            ),
            other => return Err(DecodeError::Version(other)),
        };
        r.end()?;
        Ok((Self { tree, scrubbed, indexed }, position))
    }
}

pub fn delete_saved(partition: Partition) -> Change {
    Change { space: Space::Meta, key: partition_key(TREE_PREFIX, partition), value: None }
}

/// Sets or removes the marker that says that a partition has changed in ways that were not logged.
pub fn dirty_marker(partition: Partition, is_set: bool) -> Change {
    let value = is_set.then(|| Bytes::from_static(&[1]));
    Change { space: Space::Meta, key: partition_key(DIRTY_PREFIX, partition), value }
}
