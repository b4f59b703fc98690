//! What a node reports to its services.

use serde::{Deserialize, Serialize};

use crate::protocol::control::{ChangeReport, MemberReport, MemberState};
use crate::protocol::step::{RepairReport, Stats};
use crate::types::{NodeName, Wall};

/// What a node keeps for others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HintsHeld {
    /// Sorted by target; those without hints are left out.
    pub targets: Vec<TargetHints>,
    /// Whether everything was counted before the time was up.
    pub complete: bool,
}

/// What a node keeps for one home.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetHints {
    /// The home.
    pub target: NodeName,
    /// How many keys have a hint.
    pub hints: u64,
    /// As they are stored.
    pub bytes: u64,
    /// How many of them do not pass their checksum.
    pub damaged: u64,
    /// The oldest write in any of them, by its stamp: hints themselves bear no time.
    pub oldest_write: Option<Wall>,
}

/// How a node sees itself and the cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeStatus {
    /// This node's id.
    pub node_id: String,
    /// This node's name.
    pub name: String,
    /// The cluster's id; empty before the founding.
    pub cluster_id: String,
    /// The cluster's name.
    pub cluster_name: String,
    /// The placement's number; 0 before the founding.
    pub placement_number: u32,
    /// The placement's hash.
    pub placement_hash: String,
    /// N.
    pub replicas: u32,
    /// Q.
    pub partitions: u32,
    /// Why the node is not ready; none if it is.
    pub not_ready: Option<String>,
    /// What its disk lacks, since when, and what that waits for; none if it is whole.
    pub rebuilding: Option<String>,
    /// What an acknowledgement waits for.
    pub durability: String,
    /// Sorted by name.
    pub members: Vec<MemberStatus>,
    /// Sum over the workers.
    pub stats: Stats,
    /// How whole this node's copies are.
    pub repair: RepairReport,
    /// How far a change of the ring is.
    pub change: ChangeReport,
    /// What a partition takes of this node's disk, on average, in bytes; 0 if hardly anything is stored.
    pub partition_bytes: u64,
    /// How fast this node brings what it holds to new homes, at the most.
    pub sync_bytes_per_second: u64,
    /// The highest synced commit.
    pub synced: u64,
    /// Since the process started.
    pub uptime_ms: u64,
}

/// How this node sees one member.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct MemberStatus {
    /// Its name.
    pub name: String,
    /// Its id; empty if never heard of.
    pub node_id: String,
    /// `alive`, `suspect`, `down` or `unknown`.
    pub state: String,
    /// Whether this node can reach it now.
    pub reachable: bool,
    /// Gossip and streams.
    pub internal_address: String,
    /// gRPC.
    pub client_address: String,
    /// HTTP.
    pub admin_address: String,
    /// Counts its starts.
    pub generation: u64,
    /// Of its suspicions refuted.
    pub incarnation: u64,
    /// How long it has been in this state, as seen here.
    pub since_ms: u64,
    /// Whether a live version of the placement names it, and this is its disk.
    pub home: bool,
    /// Whether the version that is read does not name it, yet or any more: each request to it takes a hop more.
    #[serde(default)]
    pub relay: bool,
    /// Its failure domain, as it says; empty if it has none, or was never heard of.
    pub zone: String,
    /// Its share of the data relative to others', as it says; 0 if it was never heard of.
    pub weight: u32,
}

impl MemberStatus {
    pub(crate) fn new(member: MemberReport) -> Self {
        Self {
            name: member.name,
            node_id: member.id,
            state: match member.state {
                MemberState::Alive => "alive",
                MemberState::Suspect => "suspect",
                MemberState::Down => "down",
                MemberState::Unknown => "unknown",
            }
            .into(),
            reachable: member.reachable,
            internal_address: member.internal_address,
            client_address: member.client_address,
            admin_address: member.admin_address,
            generation: member.generation,
            incarnation: member.incarnation.into(),
            since_ms: member.since_ms,
            home: member.home,
            relay: member.relay,
            zone: member.zone,
            weight: member.weight,
        }
    }
}
