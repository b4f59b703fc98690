//! The gossip page and the member list, as operators see them.

use coterie_base::{ColdSort as _, NodeId, NodeName, Now, SmallSet};
use serde::{Deserialize, Serialize};

use super::connections::peers::{Peer, Peers};
use super::env::{Env, Traffic};
use super::failure_detection::views::{Difference, Views};
use super::rejection::Stranger;
use super::topology::report::ChangeReport;
use super::topology::state::Topology;
use super::wire::admission::Admission;
use super::wire::messages::{MemberState, PeerRecord, Trackers};

/// One node's view of gossip and membership.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GossipReport {
    /// This node's name.
    pub name: String,
    /// This node's ID.
    pub id: String,
    /// Counts its starts.
    pub generation: u64,
    /// The random ID of this process.
    pub boot: String,
    /// `cluster.name`.
    pub cluster_name: String,
    /// The cluster's id; empty before the bootstrap.
    pub cluster_id: String,
    /// The placement's number; 0 before the bootstrap.
    pub placement_number: u32,
    /// The placement's hash; empty before the bootstrap.
    pub placement_hash: String,
    /// `founded`, or why the node is not ready.
    pub founding: String,
    /// Every node that is known, this one included, in order of name.
    pub members: Vec<MemberReport>,
    /// Members on which two nodes' last heard views differ.
    pub differences: Vec<Difference>,
    /// The ring change in progress, and the members that it waits for.
    pub change: ChangeReport,
    /// Each member's trackers. Empty until the first ring change.
    pub trackers: Vec<TrackersReport>,
    /// The membership log, one line for each entry.
    pub admissions: Vec<String>,
    /// Counters of control traffic.
    pub traffic: Traffic,
    /// The lengths of the control core's queues.
    pub queued: Queued,
    /// The peers that were refused most recently.
    pub strangers: Vec<Stranger>,
    /// How often anybody was refused.
    pub strangers_refused: u64,
    /// A majority of members has confirmed that this node was not rolled back.
    pub confirmed: bool,
    /// This node's clock is far from those of an agreeing majority.
    pub clock_suspect: bool,
}

/// One node, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::struct_excessive_bools)] // Independent facts, shown as they are.
pub struct MemberReport {
    /// Its name.
    pub name: String,
    /// Its id; empty if never heard of.
    pub id: String,
    /// Its address for gossip and streams.
    pub internal_address: String,
    /// Its gRPC address.
    pub client_address: String,
    /// Its admin HTTP address.
    pub admin_address: String,
    /// Its failure domain.
    pub zone: String,
    /// Its share of the data relative to others'; 0 if it was never heard of.
    pub weight: u32,
    /// Counts its starts.
    pub generation: u64,
    /// What gossip says of it.
    pub state: MemberState,
    /// How long it has been in this state, as seen here.
    pub since_ms: u64,
    /// Its SWIM incarnation, which rises when it refutes a suspicion.
    pub incarnation: u16,
    /// Whether this node can reach it now.
    pub reachable: bool,
    /// The number of streams that this node has accepted from it.
    pub streams: usize,
    /// How far its clock is ahead of ours, if it was read.
    pub clock_ahead_ms: Option<i64>,
    /// Whether it is a replica: a live placement version has its name, and this is that name's node ID.
    pub home: bool,
    /// Whether it only forwards requests, because the version that is read does not include it.
    #[serde(default)]
    pub relay: bool,
    /// Whether it is this node.
    pub me: bool,
}

/// A member's progress through ring changes. Each version is `number:hash`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TrackersReport {
    /// Its name.
    pub name: String,
    /// The id that published them.
    pub id: String,
    /// None of its running requests ignores this version.
    pub ack: String,
    /// This version's replicas have merged its data.
    pub sync: String,
    /// It reads from this version.
    pub sync_ack: String,
}

/// The lengths of the control core's queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queued {
    /// Gossip updates that are still being retransmitted.
    pub gossip_updates: usize,
    /// Armed timers.
    pub timers: usize,
    /// Marks of peers' commits that are not stored yet.
    pub notes: usize,
}

/// Builds the parts of a [`GossipReport`] that describe other nodes.
pub(crate) struct Roster<'a> {
    pub(crate) env: &'a Env,
    pub(crate) peers: &'a Peers,
    pub(crate) topology: &'a Topology,
    pub(crate) views: &'a Views,
    /// This node's own.
    pub(crate) incarnation: u16,
}

impl Roster<'_> {
    pub(crate) fn trackers(&self) -> Vec<TrackersReport> {
        let trackers = |t: Trackers| TrackersReport {
            name: t.name.to_string(),
            id: t.id.to_string(),
            ack: t.ack.to_string(),
            sync: t.sync.to_string(),
            sync_ack: t.sync_ack.to_string(),
        };
        self.topology.trackers().into_iter().map(trackers).collect()
    }

    pub(crate) fn differences(&self, now: Now) -> Vec<Difference> {
        let is_up =
            |peer: &Peer| matches!(peer.gossip_state(), MemberState::Alive | MemberState::Suspect);
        let gone = |id| !self.peers.get(id).is_some_and(is_up) && id != self.env.identity.id;
        let mut differences = self.views.differences(now.mono, |id| self.name_of(id), gone);
        differences.retain(|it| !it.id.parse().is_ok_and(|id| self.has_departed(id)));
        differences
    }

    /// Whether another node is fenced, or stopped without ever becoming a member. The latter happens
    /// when a supervisor restarts a decommissioned node just before it is scaled down.
    fn has_departed(&self, id: NodeId) -> bool {
        let Some(cluster) = self.topology.cluster() else { return false };
        let is_running =
            |peer: &Peer| peer.is_connected() || peer.gossip_state() == MemberState::Alive;
        let is_present = self.peers.get(id).is_some_and(is_running) || cluster.is_voter(id);
        id != self.env.identity.id && (cluster.fenced.contains_key(&id) || !is_present)
    }

    pub(crate) fn members(&self, now: Now) -> Vec<MemberReport> {
        let present = self.peers.iter().filter(|(id, _)| !self.has_departed(*id));
        let mut members: Vec<MemberReport> =
            present.map(|(id, peer)| self.member(id, peer, now)).collect();
        let mut me = self.describe(&self.env.own_record());
        me.state = MemberState::Alive;
        me.since_ms = now.mono.micros_since(self.env.started_at) / 1000;
        me.incarnation = self.incarnation;
        (me.reachable, me.me, me.clock_ahead_ms) = (true, true, Some(0));
        members.push(me);
        let mut expected: Vec<_> = match self.topology.cluster() {
            Some(cluster) => cluster.ids.iter().map(|(n, id)| (n.clone(), Some(*id))).collect(),
            None => self.env.config.founders.iter().map(|name| (name.clone(), None)).collect(),
        };
        let heard: SmallSet<&str> = members.iter().map(|it| it.name.as_str()).collect();
        expected.retain(|(name, _)| !heard.contains(name.as_str()));
        for (name, id) in expected {
            members
                .push(MemberReport { home: self.topology.is_in_ring(&name), ..unheard(&name, id) });
        }
        if let Some(read) = self.topology.read_version() {
            let names: SmallSet<&str> = read.members.iter().map(|it| it.name.as_str()).collect();
            for member in &mut members {
                member.relay = !names.contains(member.name.as_str());
            }
        }
        members.cold_sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
        members
    }

    pub(crate) fn admissions(&self) -> Vec<String> {
        let all = self.topology.cluster().map(|cluster| cluster.admissions.as_slice());
        let say = |a: &Admission| {
            if a.reaffirms() {
                return format!("{}: {} is {}, as before", a.number, a.name, a.id);
            }
            let now = if a.removes() { "removed".into() } else { a.id.to_string() };
            let was = if a.enters() {
                "not a member".into()
            } else {
                format!("{}, which is fenced", a.predecessor)
            };
            format!("{}: {} is {now}, and was {was}", a.number, a.name)
        };
        all.unwrap_or_default().iter().map(say).collect()
    }

    fn member(&self, id: NodeId, peer: &Peer, now: Now) -> MemberReport {
        let mut member = self.describe(&peer.record);
        debug_assert_eq!(id, peer.record.descriptor.id);
        if let Some(seen) = peer.sight {
            member.state = seen.state;
            member.since_ms = now.mono.micros_since(seen.since) / 1000;
            member.incarnation = seen.incarnation;
        }
        member.reachable = peer.is_reachable();
        member.streams = peer.conns.len();
        member.clock_ahead_ms = peer.clock.map(|clock| clock.ahead_ms(now.mono, now.wall));
        member
    }

    fn describe(&self, record: &PeerRecord) -> MemberReport {
        let descriptor = &record.descriptor;
        let cluster = self.topology.cluster();
        let present = cluster.is_some_and(|c| c.ids.get(&descriptor.name) == Some(&descriptor.id));
        MemberReport {
            internal_address: record.internal.to_string(),
            client_address: record.client.clone(),
            admin_address: record.admin.clone(),
            zone: descriptor.zone.clone(),
            weight: descriptor.weight,
            generation: record.generation.0,
            home: present && self.topology.is_in_ring(&descriptor.name),
            ..unheard(&descriptor.name, Some(descriptor.id))
        }
    }

    fn name_of(&self, id: NodeId) -> String {
        if id == self.env.identity.id {
            return self.env.identity.name.to_string();
        }
        let peer = self.peers.get(id);
        peer.map_or_else(|| id.to_string(), |peer| peer.record.descriptor.name.to_string())
    }
}

fn unheard(name: &NodeName, id: Option<NodeId>) -> MemberReport {
    MemberReport {
        name: name.to_string(),
        id: id.map_or_default(|id| id.to_string()),
        internal_address: String::new(),
        client_address: String::new(),
        admin_address: String::new(),
        zone: String::new(),
        weight: 0,
        generation: 0,
        state: MemberState::Unknown,
        since_ms: 0,
        incarnation: 0,
        reachable: false,
        streams: 0,
        clock_ahead_ms: None,
        home: false,
        relay: false,
        me: false,
    }
}
