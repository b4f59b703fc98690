//! What a node tells other nodes beyond its report. It travels between nodes as JSON, and every
//! field has a default, so builds with different fields understand each other.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ports::FullPort;
use super::refusals::{self, Refusal};
use crate::collections::{ColdSort as _, InsertAll as _, SmallMap};
use crate::proto::ClusterView;
use crate::protocol::capacity::DiskUse;
use crate::protocol::control::{
    Cause, Control, HealingStatus, MembershipReport, NodeReport, NotReady,
};
use crate::protocol::expiry::ClockFault;
use crate::protocol::message::PlacementTag;
use crate::protocol::worker::ReplicaLag;
use crate::types::{NodeName, Now};

/// One node's counters since it started, and its recent membership events.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent fields of a message")]
pub struct Vitals {
    /// When the counters were read. Rates are relative to this clock.
    pub(crate) uptime_ms: u64,
    pub(crate) disk: Option<Disk>,
    pub(crate) reads: Requests,
    pub(crate) writes: Requests,
    /// By the name of their target.
    pub(crate) hints: SmallMap<String, Hints>,
    pub(crate) hints_replayed: u64,
    pub(crate) read_repairs: u64,
    pub(crate) sync_sessions: u64,
    pub(crate) sync_records: u64,
    pub(crate) gc_rounds_open: u64,
    pub(crate) gc_round_age_ms: u64,
    pub(crate) gc_records: u64,
    /// The peers whose gossip arrives although they are not connected.
    pub(crate) hears: Vec<String>,
    /// The IDs of the nodes that this node judges slow, possibly including its own.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) slow: Vec<String>,
    /// By the node ID of the peer.
    #[serde(rename = "register_lag", skip_serializing_if = "SmallMap::is_empty")]
    pub(crate) replica_lag: SmallMap<String, PeerLag>,
    /// Whether the events and the lists of partitions were left out.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_brief: bool,
    /// `None` if security is off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) security: Option<Posture>,
    /// `None` from a build that does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) replica: Option<ReplicaState>,
    /// `None` if the node is ready, or from a build that does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) not_ready: Option<NotReady>,
    /// The host and port for Redis clients, if that port is open.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) redis: Option<(String, u16)>,
    /// Whether the peer has announced that it is closing its Redis ports.
    #[serde(skip)]
    pub(crate) is_redis_closed: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) refusals: Vec<Refusal>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) full_ports: Vec<FullPort>,
    /// `None` if its build does not know its commit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) commit: Option<String>,
    /// Whether its `replication.min_zones` is 2.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) needs_two_zones: bool,
    /// Why it refuses requests that depend on a TTL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) clock_fault: Option<ClockFault>,
    /// The internal address of a node of another cluster with the same name, if it has met one recently.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) namesake: Option<std::net::SocketAddr>,
    /// The length of its membership log.
    pub(crate) membership_changes: usize,
    /// Whether that log can grow without a limit.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_unlimited_log: bool,
    /// The ring members that it cannot reach, and for how many milliseconds each has been silent.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) silent: BTreeMap<String, u64>,
    /// The number and hash of the newest placement version, if its replicas have this node's data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) copied: Option<(u32, u64)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) healing: Option<HealingStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) membership: Option<MembershipReport>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) returned: Option<Returned>,
    /// Oldest first. The console's document has them in one timeline instead.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) events: Vec<Event>,
}

impl Vitals {
    pub(crate) fn add_replica_lag(&mut self, mut lag: Vec<ReplicaLag>) {
        lag.cold_sort_by_key(|it| !it.partition.holds_registers());
        let mut peers: SmallMap<_, PeerLag> = SmallMap::new();
        for ReplicaLag { peer, partition, is_missed } in lag {
            let lag = peers.entry(peer).or_default();
            let (list, keys) = if is_missed {
                (&mut lag.missed, &mut lag.missed_keys)
            } else {
                (&mut lag.unverified, &mut lag.unverified_keys)
            };
            list.push(partition.ordinary().0);
            *keys += usize::from(!partition.holds_registers());
        }
        self.replica_lag.extend(peers.into_iter().map(|(id, lag)| (id.to_string(), lag)));
    }

    /// Adds what the control core knows about healing and membership.
    pub(crate) fn add_control(&mut self, control: &Control, now: Now) {
        let silent = control.silent_members(now).into_iter();
        self.silent = silent.map(|(name, silent_ms)| (name.to_string(), silent_ms)).insert_all();
        self.has_unlimited_log = true;
        let can_heal = control.view().is_some();
        let status = control.healing_status(now);
        self.healing = (can_heal || !status.waiting_joins.is_empty()).then_some(status);
        (self.membership, self.namesake) = (control.membership_report(), control.namesake(now));
    }

    /// What healing and joins decide by.
    pub(crate) fn report(&self) -> NodeReport {
        // A node that is full, joining or leaving still serves its replicas.
        let cause = self.not_ready.as_ref().map(|why| why.cause);
        let is_serving = matches!(cause, None | Some(Cause::DiskFull | Cause::RingChange));
        let is_intact =
            self.replica.as_ref().is_some_and(|it| it.is_sound() && it.rebuilding.is_empty());
        let silent = self.silent.iter();
        NodeReport {
            disk: self.disk.map(Disk::usage),
            // Brief vitals leave out the partitions that are being rebuilt.
            is_in_sync: is_serving && is_intact && !self.is_brief,
            silent: silent
                .filter_map(|(name, ms)| Some((NodeName::new(name).ok()?, *ms)))
                .insert_all(),
            copied: self.copied.map(|(number, hash)| PlacementTag { number, hash }),
            holds_join: self.returned.as_ref().is_some_and(|it| it.holds_join),
        }
    }

    /// The part that is small enough for response metadata.
    pub(crate) fn brief(self) -> Self {
        let replica = self.replica.map(|it| ReplicaState { rebuilding: Vec::new(), ..it });
        Self {
            replica,
            replica_lag: SmallMap::new(),
            events: Vec::new(),
            refusals: Vec::new(),
            is_brief: true,
            ..self
        }
    }
}

/// The recent refusals of the nodes that have answered for this view. Other vitals are out of date.
pub(crate) fn refusals_in(view: &ClusterView, vitals: &BTreeMap<String, Vitals>) -> Vec<Refusal> {
    refusals::merge(view.with_vitals(vitals).flat_map(|(_, own)| own.refusals.iter().cloned()))
}

/// The partitions that are not known to be in sync with one peer. Both key spaces share the lists, so
/// that a build that knows only lagging registers still counts every such partition.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PeerLag {
    /// The peer has missed a write.
    pub(crate) missed: Vec<u16>,
    /// Either node may have missed one.
    pub(crate) unverified: Vec<u16>,
    /// How many at the end of each list are about ordinary keys. The others are about registers.
    pub(crate) missed_keys: usize,
    pub(crate) unverified_keys: usize,
}

/// What an operator should know about a secured node's files.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Posture {
    /// The name of each certificate that the node depends on, and its expiry in Unix seconds.
    pub(crate) certificates: Vec<(String, i64)>,
    /// Why the files on disk are not in effect.
    pub(crate) rejected: Option<String>,
}

/// What decides whether a node's replicas count toward a quorum, beyond its status.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ReplicaState {
    /// The partitions in which its copy of some key may be incomplete, in either key space.
    pub(crate) rebuilding: Vec<u16>,
    /// Whether a majority has confirmed, since its start, that its disk was not rolled back.
    pub(crate) is_confirmed: bool,
    pub(crate) disk: Option<DiskFault>,
}

impl ReplicaState {
    /// Whether its disk is readable, and is known not to have been rolled back.
    pub(crate) fn is_sound(&self) -> bool {
        self.is_confirmed && self.disk != Some(DiskFault::Unreadable)
    }
}

/// Why a disk fails requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum DiskFault {
    /// It refuses values for lack of space.
    Full,
    /// A read has failed recently.
    Unreadable,
}

/// The file system of the data directory, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Disk {
    pub(crate) used: u64,
    pub(crate) free: u64,
    /// The storage engine's tables, without its journals.
    pub(crate) tables: u64,
    /// The tables and the memtables. Zero from an older build.
    pub(crate) data: u64,
    /// The free space below which values are refused. `data` tells whether it is reported.
    pub(crate) min_free: u64,
    /// See [`DiskUse::file_system`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) file_system: Option<u64>,
}

impl Disk {
    /// Older builds are taken to have the default `storage.min_free`.
    pub(crate) fn usage(self) -> DiskUse {
        let Self { used, free, tables, data, min_free, file_system } = self;
        let min_free = if data == 0 && min_free == 0 { 256 << 20 } else { min_free };
        DiskUse { data: data.max(tables), used, free, min_free, file_system }
    }
}

/// What is left on a node's disk from before it was removed or lost data.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Returned {
    /// Whether it is still offering the writes of its old engine.
    pub(crate) is_delivering: bool,
    /// Whether its join must wait. A delivery that stalls goes on without this.
    pub(crate) holds_join: bool,
    pub(crate) delivered: u64,
    pub(crate) refused: u64,
    /// The backup of the refused writes, while it exists.
    pub(crate) refused_path: Option<String>,
    /// Each quarantined directory, and its size in bytes.
    pub(crate) quarantined: Vec<(String, u64)>,
    /// Those of them whose delivery is over and complete.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) deletable: Vec<String>,
}

/// Client calls that have ended.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Requests {
    /// Successful calls in each bucket of `metrics::LATENCIES`, and those beyond the last.
    pub(crate) buckets: Vec<u64>,
    /// Calls and keys of batches that failed through no fault of the caller.
    pub(crate) failed: u64,
}

/// The hints for one target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Hints {
    pub(crate) count: u64,
    pub(crate) bytes: u64,
}

/// A change of membership that a node has seen.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Event {
    /// In Unix milliseconds, by the clock of the node that saw it.
    pub(crate) at_ms: u64,
    pub(crate) member: String,
    /// `started`, `joined`, `left`, `replaced`, `down` or `back`.
    pub(crate) kind: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_node_is_in_sync_unlike_one_that_rebuilds_or_cannot_read() {
        let is_in_sync = |not_ready, rebuilding: &[u16], disk| {
            let replica = ReplicaState { rebuilding: rebuilding.into(), is_confirmed: true, disk };
            Vitals { not_ready, replica: Some(replica), ..Vitals::default() }.report().is_in_sync
        };
        assert!(is_in_sync(None, &[], None));
        assert!(is_in_sync(Some(NotReady::disk_full()), &[], Some(DiskFault::Full)));
        assert!(!is_in_sync(Some(NotReady::other("loading")), &[], None));
        assert!(!is_in_sync(None, &[7], None));
        assert!(!is_in_sync(None, &[], Some(DiskFault::Unreadable)));
        assert!(!Vitals::default().report().is_in_sync);
    }
}
