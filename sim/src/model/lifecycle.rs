//! The state of a run with sized disks or healing.

use std::net::SocketAddr;

use coterie_base::{Key, NodeId, NodeName, Partition, SmallMap, SmallSet};
use coterie_protocol::model::Record;
use coterie_protocol::ring::Member;
use coterie_protocol::step::Ticket;
use coterie_protocol::worker::LateWrite;

use super::clock::Time;
use super::disk::Disk;

/// The settings and the drivers' state of a run with sized disks or healing.
#[derive(Debug, Default)]
pub(crate) struct Lifecycle {
    /// `membership.heal_after`. Zero is off.
    pub(crate) heal_after_ms: u64,
    /// Replaces the pause of tombstone GC after a removal.
    pub(crate) gc_pause_ms: Option<u64>,
    /// The nodes that nothing starts for now: spares, and those that have died.
    pub(crate) held: SmallSet<usize>,
    /// The last nodes of the world. They have large disks, and join to relieve the others.
    pub(crate) spares: usize,
    /// When each node's driver last did its periodic work.
    pub(crate) last_turn: SmallMap<usize, Time>,
    pub(crate) returning: SmallMap<usize, Returning>,
    /// The nodes whose configuration is not the world's usual one.
    pub(crate) hosts: SmallMap<usize, Host>,
    pub(crate) delivered: u64,
    pub(crate) refused: u64,
}

/// A node's configuration.
#[derive(Clone, Debug)]
pub(crate) struct Host {
    pub(crate) member: Member,
    pub(crate) seeds: Vec<SocketAddr>,
    /// Whether its data directory has a quarantined engine.
    pub(crate) has_past: bool,
}

/// What a node has yet to offer of the disks that it had before its removals.
#[derive(Debug, Default)]
pub(crate) struct Returning {
    /// With their node IDs, until the membership log tells how each one left.
    pub(crate) disks: Vec<(NodeId, Disk)>,
    /// Each write, and the process that has offered it and has no answer yet.
    pub(crate) writes: SmallMap<Ticket, (LateWrite, Option<u64>)>,
    pub(crate) last_ticket: u64,
    /// The disks of healed node IDs whose writes have been selected. They are not deleted yet.
    pub(crate) kept: Vec<(NodeId, Disk)>,
}

/// What the checks of healing remember.
#[derive(Debug, Default)]
pub(crate) struct HealingChecks {
    /// The number of the last log entry that was checked.
    pub(crate) last_entry: u64,
    /// For each member that is out, the records that it shared with the survivors at that time.
    pub(crate) to_copy: SmallMap<NodeName, SmallMap<(Partition, Key), Record>>,
    /// For each leaving member, the keys that the others held when it began to leave.
    pub(crate) before_leave: SmallMap<NodeName, SmallSet<(Partition, Key)>>,
    /// When each node's last process ended.
    pub(crate) stopped: SmallMap<usize, Time>,
    /// The process that was last seen replacing a member.
    pub(crate) acting: Option<(usize, u64)>,
    pub(crate) taken_out: u64,
    pub(crate) removed: u64,
}
