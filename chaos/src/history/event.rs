//! The events of a history, as they are written to its file.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::backups::Backups;
use super::carts::Carts;
use super::comparison::ValkeyRun;
use super::registers;
use crate::scenario::WorkloadKind;

/// In the place of a hash: the bytes are not what was written.
pub const DAMAGED: &str = "damaged";

/// One line.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    /// What is run.
    Run(Header),
    /// How Valkey fared in the same scenario.
    Valkey(ValkeyRun),
    /// An operation begins.
    Invoke(Invoke),
    /// It was answered.
    Ok(Answer),
    /// It failed, and certainly changed nothing.
    Fail(Failure),
    /// It failed, and may have changed something.
    Unknown(Failure),
    /// A call to a register begins.
    RegisterCall(registers::Call),
    /// It ends.
    RegisterReply(registers::Reply),
    /// A fault.
    Fault(FaultEvent),
    /// A stage of the `fill-volumes` fault begins.
    Stage(StageEvent),
    /// What the nodes did to repair replicas.
    Repairs(Repairs),
    /// What a key reads as when all is over.
    Final(Final),
    /// What a key reads as in a new cluster into which the backup was restored.
    Restored(Final),
    /// What the disks of its replicas hold of a key when all is over.
    Copies(Copies),
    /// How a node is when all is over.
    Node(NodeState),
    /// Whether the cluster came to rest.
    Settled(Settled),
}

/// The head of a history.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Header {
    /// The scenario's name.
    pub scenario: String,
    /// What it is about.
    pub about: String,
    /// Where the nodes ran.
    pub target: String,
    /// The nodes' names.
    pub nodes: Vec<String>,
    /// N.
    pub replicas: usize,
    /// Clients.
    pub clients: u32,
    /// How long the load lasted.
    pub seconds: u32,
    /// The seed.
    pub seed: u64,
    /// What repeats the run.
    pub command: String,
    /// When it began, in milliseconds since 1970.
    pub began_unix_ms: u64,
    /// What stands in all of its keys, behind the first `/`.
    #[serde(default)]
    pub run: String,
    /// How many of a hundred requests may fail although a quorum lives.
    pub failed_percent_max: f64,
    /// How long no request may succeed although a quorum lives.
    pub silence_ms_max: u64,
    /// The kinds of faults that were to strike.
    #[serde(default)]
    pub nemeses: BTreeSet<String>,
    /// What clients did.
    #[serde(default)]
    pub workloads: BTreeSet<WorkloadKind>,
    /// The share of the clients that sent sloppy requests.
    #[serde(default)]
    pub sloppy_percent: u32,
    /// The register clients, if the run has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registers: Option<registers::Setup>,
    /// The groups of clients that ran beside them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<(registers::Group, registers::Setup)>,
    /// Whether the scenario has Redis clients, but the nodes have no Redis port.
    #[serde(default)]
    pub lacks_redis_port: bool,
    /// Whether cart clients ran.
    #[serde(default)]
    pub carts: Carts,
    /// Whether clients deleted ranges.
    #[serde(default)]
    pub range_deletes: bool,
    /// Whether clients moved amounts within register groups.
    #[serde(default)]
    pub transfers: bool,
    /// Whether backups were taken beside the faults.
    #[serde(default)]
    pub backups: Backups,
}

/// What an operation does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Reads a key.
    Read,
    /// Writes a value.
    Write,
    /// Writes a tombstone.
    Delete,
}

/// An operation begins. Times are microseconds since the run began.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Invoke {
    /// When.
    pub t_us: u64,
    /// Its number, unique in the run.
    pub op: u64,
    /// Which client.
    pub client: u32,
    /// What for.
    pub workload: WorkloadKind,
    /// What it does.
    pub action: Action,
    /// Of which key.
    pub key: String,
    /// What is written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The request id, in hexadecimal digits: all attempts of the operation have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
    /// Whether it is a strict request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub strict: bool,
    /// Whether it is a sloppy request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sloppy: bool,
    /// For an update of the `mixed` workload: the read whose context it carries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basis: Option<u64>,
    /// The TTL of the value, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

/// An operation was answered.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Answer {
    /// When.
    pub t_us: u64,
    /// Which.
    pub op: u64,
    /// Who answered.
    pub node: String,
    /// How many attempts it took.
    pub attempts: u32,
    /// When its second attempt had failed, if it came to that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub second_failed_us: Option<u64>,
    /// What was read: the last writer's value first; nothing if the key is absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub values: Option<Vec<String>>,
    /// Set if the read reported a conflict between `values`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conflict: Option<Conflict>,
    /// The store's name for the write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dot: Option<String>,
    /// Whether an earlier attempt of the write may have had an effect. Older histories omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub abandoned: Option<bool>,
    /// Whether the node reported the write as unchecked. Older histories omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unchecked: Option<bool>,
    /// Why the earlier attempts failed, each with its node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<String>,
}

/// A read found siblings that the client must merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflict {
    /// Whether a delete is among them.
    pub deleted: bool,
}

/// An operation failed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Failure {
    /// When.
    pub t_us: u64,
    /// Which.
    pub op: u64,
    /// Who was asked last.
    pub node: String,
    /// How many attempts were made.
    pub attempts: u32,
    /// When its second attempt had failed, if it came to that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub second_failed_us: Option<u64>,
    /// Whether the state of the key forbade it, which is no want of availability.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refused: bool,
    /// What was said.
    pub error: String,
}

/// How far a fault is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// It is about to be brought about.
    Begin,
    /// It is there, or should be: `seen` says what was seen of its effect.
    Held,
    /// It is healed, and every node is ready again.
    End,
}

/// A fault.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FaultEvent {
    /// When.
    pub t_us: u64,
    /// Its number.
    pub fault: u32,
    /// What goes wrong.
    pub kind: String,
    /// How far it is.
    pub phase: Phase,
    /// Where.
    pub nodes: Vec<String>,
    /// The nodes that cannot be counted on meanwhile.
    pub impaired: Vec<String>,
    /// What was seen of its effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen: Option<String>,
    /// Why it must be taken for not having taken effect, or not having been healed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unseen: Option<String>,
    /// In the `held` phase of a kill, a pause or a partition: when its nodes were seen to be down or cut off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub down_since_us: Option<u64>,
}

/// What the `fill-volumes` fault is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// Clients write until every volume is full.
    Filling,
    /// The volumes are full, and reads and deletes must succeed.
    Full,
    /// All nodes are killed and started again.
    Restarting,
    /// Half of the data is deleted, and the cluster must accept values again within this time.
    Resuming { within_ms: u64 },
    /// An earlier stage failed, and the volumes are enlarged.
    Abandoned,
}

/// A stage lasts until the next one begins.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StageEvent {
    /// When it begins.
    pub t_us: u64,
    /// Which.
    pub stage: Stage,
    /// The same for people.
    pub what: String,
}

/// The sums of the nodes' counters. They lack what a node did just before it was killed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repairs {
    /// Writes that were stored as a hint.
    pub hints_written: u64,
    /// Hints that were delivered. One hint can hold several writes.
    pub hints_replayed: u64,
    /// Records that read repair sent.
    pub records_repaired: u64,
}

/// What a key reads as when all is over.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Final {
    /// When it was asked for.
    pub t_us: u64,
    /// Which.
    pub key: String,
    /// All of its values, the last writer's first; none if nobody could read it.
    pub values: Option<Vec<String>>,
    /// Set if a default read reported a conflict between them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conflict: Option<Conflict>,
}

/// What the disks of its replicas hold of a key when all is over.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Copies {
    /// Of which key.
    pub key: String,
    /// One a replica.
    #[serde(rename = "copies")]
    pub homes: Vec<Copy>,
    /// The nodes that did not tell whether they hold it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unanswered: Vec<String>,
}

/// What one disk holds of a key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Copy {
    /// The node.
    pub node: String,
    /// Of the record; empty if there is none.
    pub hash: String,
    /// The writes in it that nothing has superseded.
    pub dots: Vec<String>,
}

/// How a node is when all is over.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeState {
    /// Its name.
    pub node: String,
    /// Whether it says that it is ready.
    pub ready: bool,
    /// The rest, in words.
    pub state: String,
    /// How many writes it keeps for others.
    pub hints: u64,
    /// Damaged records that it has found.
    pub records_lost: u64,
    /// How long it has been up.
    pub uptime_ms: u64,
}

/// Whether the cluster came to rest.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Settled {
    /// How long it took, from the end of the load.
    pub after_ms: u64,
    /// What was still not as it should be when the time was up.
    pub unsettled: Vec<String>,
    /// What could not be found out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unknown: Option<String>,
}

impl Copies {
    /// Whether every replica is known to hold the same.
    pub fn are_equal(&self, replicas: usize) -> bool {
        let all = self.unanswered.is_empty() && self.homes.len() == replicas;
        let alike = |copy: &Copy| copy.hash == self.homes[0].hash && copy.hash != DAMAGED;
        all && self.homes.iter().all(alike)
    }
}
