//! Keeps the routing of the cluster-mode listener current.
//!
//! The map depends only on what all nodes come to share: the newest placement, the members that gossip
//! has not found dead, and their announced addresses. A decommissioned node thus loses its slots when
//! its handoff starts, and a slow node keeps them. Nothing is sent while the nodes agree.

use std::sync::Arc;
use std::time::{Duration, Instant};

use coterie_base::{NodeId, SmallMap, SmallSet};
use coterie_health::RecentRefusals;
use coterie_proto::MemberStatus;
use coterie_protocol::ring::View;
use coterie_protocol::wire::PlacementTag;
use futures_util::FutureExt as _;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use super::awaited::Awaited;
use super::census::Census;
use super::hub::Hub;
use super::routing::{Routes, Routing, Shard};
use super::slot_map::{Server, SlotMap, padded};
use crate::ports::node::NodeApi;

/// A check lists the members. The map is computed only if they have changed.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// A full queue drops an announcement, so they are repeated while the maps differ.
const REPEAT_EVERY: Duration = Duration::from_secs(1);

/// The node that the port runs on.
pub(crate) trait Host: NodeApi {
    /// Sorted by name.
    fn members(&self) -> Vec<MemberStatus>;
    /// `None` if clients should not use this node.
    fn announce(&self, announcement: Option<Announcement>);
    /// Sends this node's announcement again, and asks for those of its peers.
    fn repeat_announcements(&self);
    /// The last one of each of these peers. It forgets the others', so that a dead node which restarts is
    /// not back in the map before its new process serves.
    fn announcements(&self, live: &[NodeId]) -> SmallMap<NodeId, Announcement>;
    /// The recently refused commands, which the node puts into its report. Both listeners record them here.
    fn refusals(&self) -> Arc<RecentRefusals>;
}

/// What a node that serves in cluster mode tells its peers.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Announcement {
    #[prost(string, tag = "1")]
    host: String,
    #[prost(uint32, tag = "2")]
    port: u32,
    /// Of its slot map.
    #[prost(fixed64, tag = "3")]
    digest: u64,
    /// The hosts whose sharded channels stay on this node.
    #[prost(fixed32, repeated, tag = "4")]
    pinned_hosts: Vec<u32>,
}

/// A map, and what it was computed from.
struct Layout {
    placement: PlacementTag,
    servers: Vec<(String, Server)>,
    map: Arc<SlotMap>,
    shard: Arc<Shard>,
    digest: u64,
}

struct Topology<B> {
    backend: B,
    hub: Arc<Hub>,
    own: Announcement,
    layout: Option<Layout>,
    awaited: Awaited,
    has_served: bool,
    was_member: bool,
    departures: u64,
    /// When the maps last agreed, or the announcements were last repeated.
    exchanged: Instant,
    had_shared_address: bool,
}

/// Runs until all routes are dropped. After `withdrawn`, this node's slots go to others.
pub(super) fn start(
    backend: impl Host,
    hub: Arc<Hub>,
    (host, port): (String, u16),
    withdrawn: CancellationToken,
) -> Routes {
    let (sender, routes) = watch::channel(None);
    let own = Announcement { host, port: port.into(), ..Announcement::default() };
    let mut topology = Topology {
        backend,
        hub,
        own,
        layout: None,
        awaited: Awaited::default(),
        has_served: false,
        was_member: false,
        departures: 0,
        exchanged: Instant::now(),
        had_shared_address: false,
    };
    let updating = async move {
        while !sender.is_closed() {
            let is_withdrawn = withdrawn.is_cancelled();
            let routing = topology.update(is_withdrawn);
            // A node that has left would soon find all its peers dead.
            let is_final = is_withdrawn && routing.as_ref().is_some_and(|it| it.is_leaving);
            sender.send_replace(routing.map(Arc::new));
            if is_final {
                return;
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
    };
    tokio::spawn(updating.boxed());
    Routes(routes)
}

impl<B: Host> Topology<B> {
    fn update(&mut self, is_withdrawn: bool) -> Option<Routing> {
        let view = self.backend.view()?;
        let live: Vec<_> = self.backend.members().into_iter().filter(is_live).collect();
        let ids: Vec<_> = live.iter().filter_map(|it| it.node_id.parse().ok()).collect();
        let mut announced = self.backend.announcements(&ids);
        let serves = !is_withdrawn && self.backend.not_serving().is_none();
        self.has_served |= serves;
        self.own.pinned_hosts = self.hub.lock().pinned_hosts();
        announced.extend(serves.then(|| (view.me, self.own.clone())));
        let is_member = view.newest().my_member().is_some();
        self.was_member |= is_member;
        let is_leaving = self.was_member && !is_member;
        // For each server, the digest of its map if it is a reachable peer.
        let (mut servers, mut digests, mut pinned) = (Vec::new(), Vec::new(), Vec::new());
        for member in live {
            let id = member.node_id.parse().ok().filter(|id| view.name_of(*id).is_some());
            let Some(Announcement { host, port, digest, pinned_hosts }) =
                id.and_then(|id| announced.remove(&id))
            else {
                continue;
            };
            let Ok(port) = u16::try_from(port) else { continue };
            digests.push((member.reachable && id != Some(view.me)).then_some(digest));
            pinned.push((member.name.clone(), pinned_hosts));
            servers.push((member.name, Server { id: padded(&member.node_id), host, port }));
        }
        let members = &view.newest().placement.members;
        let is_in_ring = |name: &str| members.iter().any(|it| it.name.as_str() == name);
        let waiting_hosts = self.awaited.update(Instant::now(), pinned, is_in_ring);
        let is_current = |it: &Layout| it.placement == view.newest().tag() && it.servers == servers;
        if !self.layout.as_ref().is_some_and(is_current) {
            let mut before = self.layout.iter().flat_map(|it| &it.servers);
            self.departures += u64::from(before.any(|it| !servers.contains(it)));
            self.layout = Layout::new(&view, servers);
        }
        self.own.digest = self.layout.as_ref().map_or(0, |it| it.digest);
        self.backend.announce(serves.then(|| self.own.clone()));
        let Layout { map, shard, digest, .. } = self.layout.as_ref()?;
        // A redirect to a shared address, such as a load balancer's, could come back here.
        let mut addresses = SmallSet::new();
        let shared = map.servers.iter().find(|it| !addresses.insert((&it.host, it.port)));
        if let Some(Server { host, port, .. }) = shared.filter(|_| !self.had_shared_address) {
            tracing::warn!(
                "several nodes advertise {host}:{port} to Redis Cluster clients, so scans fail and \
                 no client is redirected; give each node its own advertise.redis_cluster"
            );
        }
        self.had_shared_address = shared.is_some();
        let are_distinct = shared.is_none();
        let maps_differ = digests.iter().flatten().any(|it| it != digest);
        if !maps_differ {
            self.exchanged = Instant::now();
        } else if self.exchanged.elapsed() >= REPEAT_EVERY {
            self.exchanged = Instant::now();
            self.backend.repeat_announcements();
        }
        // A node that has left hears from no master and can serve nothing. None redirects to it.
        let has_left = is_leaving && (!serves || digests.iter().all(Option::is_none));
        // Clients are redirected only to a reachable peer that has announced the same map, so that redirects cannot
        // loop. A node that has left redirects without that check.
        let is_target = |(at, it): (usize, &Option<u64>)| {
            are_distinct && map.own != Some(at) && (has_left || *it == Some(*digest))
        };
        Some(Routing {
            map: map.clone(),
            shard: shard.clone(),
            targets: digests.iter().enumerate().map(is_target).collect(),
            is_disputed: !are_distinct || maps_differ,
            is_leaving,
            is_starting: !self.has_served,
            departures: self.departures,
            waiting_hosts,
        })
    }
}

impl Layout {
    fn new(view: &View, servers: Vec<(String, Server)>) -> Option<Self> {
        let own_id = padded(&view.me.to_string());
        let own = servers.iter().position(|it| it.1.id == own_id);
        let map = SlotMap::shared(view.newest(), &servers, own)?;
        let mut hash = Xxh3::new();
        for range in &map.ranges {
            hash.update(&range.last.to_le_bytes());
            hash.update(map.servers[range.master].id.as_bytes());
        }
        let (digest, partitions) = (hash.digest(), map.partitions_of(own, view.partitions()));
        let census = Arc::new(Census::within(partitions.clone()));
        let shard = Shard { partitions, tag: xxh3_64_with_seed(own_id.as_bytes(), digest), census };
        let placement = view.newest().tag();
        Some(Self { placement, servers, map: Arc::new(map), shard: Arc::new(shard), digest })
    }
}

/// A peer that answers late is unreachable for a while, but alive in gossip.
fn is_live(member: &MemberStatus) -> bool {
    member.reachable || matches!(member.state.as_str(), "alive" | "suspect")
}
