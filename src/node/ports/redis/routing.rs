//! Which commands the cluster-mode listener serves, and which it redirects.
//!
//! Any node can serve any key, so MOVED only saves a hop and makes the client refresh its map. It names
//! only a reachable master that has announced the same map, so redirects cannot loop.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coterie_base::metrics::Reason;
use coterie_protocol::model::register::RegisterKey;
use coterie_redis::{Error, ErrorKind};
use tokio::sync::watch;

use super::census::Census;
use super::hello::Client;
use super::slot_map::{Server, SlotMap};

/// A client that comes back this often with one slot cannot reach its master, and is served. phpredis
/// never reconnects to a node that has restarted, and would follow MOVED forever.
const REDIRECTS_MAX: u32 = 16;

pub(super) const DOWN: Error =
    Error::of(ErrorKind::ClusterDown, "this node is not serving, or reaches no majority");
const CROSS_SLOT: Error =
    Error::of(ErrorKind::CrossSlot, "Keys in request don't hash to the same slot");
const DISPUTED: Error = Error::of(
    ErrorKind::ClusterDown,
    "the nodes do not agree on the slot map; if this lasts, check that all reach each other, and \
     that each has its own advertise.redis_cluster",
);
const CHANGED: Error = Error::of(
    ErrorKind::ClusterDown,
    "the slot map has changed; refresh it, and send the command to every master again",
);

/// The slot map, and what the other nodes say about it.
pub(super) struct Routing {
    pub(super) map: Arc<SlotMap>,
    pub(super) shard: Arc<Shard>,
    /// Whether clients may be redirected to each server of the map.
    pub(super) targets: Vec<bool>,
    /// Whether a reachable server has another map, or two have the same address.
    pub(super) is_disputed: bool,
    /// Whether this node is being decommissioned, or has been.
    pub(super) is_leaving: bool,
    /// Whether this process has not served yet.
    pub(super) is_starting: bool,
    /// How often a server has dropped out of the map.
    pub(super) departures: u64,
    /// The hosts that [wait](super::awaited) for a master that the map lacks.
    pub(super) waiting_hosts: Vec<u32>,
}

/// This node's slots in one map.
pub(super) struct Shard {
    pub(super) partitions: Arc<[bool]>,
    /// Identifies the map and this node.
    pub(super) tag: u64,
    pub(super) census: Arc<Census>,
}

/// The current routing. There is none until some member serves in cluster mode.
#[derive(Clone)]
pub(super) struct Routes(pub(super) watch::Receiver<Option<Arc<Routing>>>);

/// Routes the commands of one connection.
pub(super) struct Router<'a> {
    routes: &'a Routes,
    /// A hash of the client's IP address.
    host: u32,
    /// The routing is *pinned* from a MOVED until the connection is at rest. Otherwise a later command of the same
    /// pipeline could be served here, and overtake the redirected one.
    pinned: Option<Arc<Routing>>,
    /// The departures before the connection was opened, or before its last MOVED was sent.
    departures: u64,
    /// The map when the connection was opened, asked for the map, or was told of a change.
    known: Option<Arc<SlotMap>>,
    /// The slot of its last redirects, and how many in a row it has got for that slot.
    redirects: (u32, u32),
}

impl Routing {
    /// Whether the subscribers of a sharded channel belong on another node. Every node gets every
    /// message, so they can stay until all nodes would name the same master.
    pub(super) fn has_moved(&self, channel: &[u8]) -> bool {
        !self.is_disputed && self.targets[self.map.owner(RegisterKey::slot(channel))]
    }

    /// Fails unless this node should take subscriptions to these sharded channels.
    pub(super) fn check_channels(&self, channels: &[Bytes]) -> Result<(), Error> {
        let Some(first) = channels.first() else { return Ok(()) };
        let slot = RegisterKey::slot(first);
        if channels.iter().any(|it| RegisterKey::slot(it) != slot) {
            Err(CROSS_SLOT)
        } else if self.has_moved(first) {
            Err(self.moved(slot))
        } else {
            Ok(())
        }
    }

    /// Whether [`Self::has_moved`] gives the same answers.
    pub(super) fn moves_same_channels(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.map, &other.map)
            && self.targets == other.targets
            && self.is_disputed == other.is_disputed
    }

    /// Whether this map could cost the host its sharded channels. A node that is starting does not
    /// know who waits for it.
    fn drops_channels_of(&self, host: u32) -> bool {
        self.is_starting || self.waiting_hosts.contains(&host)
    }

    fn moved(&self, slot: u32) -> Error {
        let Server { host, port, .. } = &self.map.servers[self.map.owner(slot)];
        Error::new(ErrorKind::Moved, format!("{slot} {host}:{port}"))
    }
}

impl Routes {
    pub(super) fn current(&self) -> Option<Arc<Routing>> {
        self.0.borrow().clone()
    }

    fn map(&self) -> Option<Arc<SlotMap>> {
        self.current().map(|it| it.map.clone())
    }

    pub(super) fn shard(&self) -> Option<Arc<Shard>> {
        self.current().map(|it| it.shard.clone())
    }

    /// Waits until the nodes agree. Until then, their shards can overlap or leave slots out.
    pub(super) async fn agreed_shard(&self, limit: Duration) -> Result<Arc<Shard>, Error> {
        let mut changes = self.0.clone();
        let agreed = changes.wait_for(|it| it.as_ref().is_some_and(|it| !it.is_disputed));
        let _ = tokio::time::timeout(limit, agreed).await;
        let routing = self.current().ok_or(DOWN)?;
        if routing.is_disputed {
            return Err(DISPUTED.because(Reason::SlotsChanged));
        }
        Ok(routing.shard.clone())
    }

    pub(super) fn check_unchanged(&self, shard: &Shard) -> Result<(), Error> {
        let is_same = self.shard().is_some_and(|it| it.tag == shard.tag);
        if is_same { Ok(()) } else { Err(CHANGED.because(Reason::SlotsChanged)) }
    }
}

impl<'a> Router<'a> {
    pub(super) fn new(routes: &'a Routes, host: u32) -> Self {
        let departures = routes.current().map_or(0, |it| it.departures);
        Self { routes, host, pinned: None, departures, known: routes.map(), redirects: (0, 0) }
    }

    /// The client's host, if its sharded channels must stay on the node that took them. It is unrelated to `pinned`.
    pub(super) fn pinned_host(&self, client: &Client) -> Option<u32> {
        client.loses_moved_channels().then_some(self.host)
    }

    /// Notes that the client is about to get the current map.
    pub(super) fn note_refresh(&mut self) {
        self.known = self.routes.map();
    }

    /// Fails once after a master has returned, because a client with the older map would skip it.
    /// Clients expect that of a resharding, but in Redis a restart moves no slots.
    pub(super) fn check_known(&mut self) -> Result<(), Error> {
        let before = std::mem::replace(&mut self.known, self.routes.map());
        let has_returned = before.zip(self.known.as_ref()).is_some_and(|(before, now)| {
            // The epoch is the placement's number. A new server without a new placement is one that has come back.
            before.epoch == now.epoch && now.servers.iter().any(|it| !before.servers.contains(it))
        });
        if has_returned { Err(CHANGED.because(Reason::SlotsChanged)) } else { Ok(()) }
    }

    /// Fails unless this node should serve a command on these keys.
    ///
    /// A client that needs MOVED would call a dead master forever. After a departure, one lone read
    /// is redirected even if this node is the master.
    pub(super) fn check<'k>(
        &mut self,
        keys: impl Iterator<Item = &'k Bytes>,
        client: &Client,
        is_lone_read: bool,
    ) -> Result<(), Error> {
        let mut slots = keys.map(|key| RegisterKey::slot(key));
        let Some(slot) = slots.next() else { return Ok(()) };
        if slots.any(|other| other != slot) {
            return Err(CROSS_SLOT);
        }
        let Some(routing) = self.pinned.clone().or_else(|| self.routes.current()) else {
            return Ok(());
        };
        let master = routing.map.owner(slot);
        let is_stale = routing.departures > self.departures && !routing.is_disputed;
        let needs_refresh = is_stale && is_lone_read && client.needs_moved();
        // The command is served here if there is no master to redirect to, and no refresh to force. It is also served
        // if MOVED would make the client load a map that costs it its sharded channels.
        if !(routing.targets[master] || needs_refresh && routing.map.own == Some(master))
            || self.pinned_host(client).is_some_and(|host| routing.drops_channels_of(host))
        {
            self.redirects.1 = 0;
            return Ok(());
        }
        // Only the first redirect of a pipeline counts toward the limit, because the client has seen none of them yet.
        if self.pinned.is_none() {
            let before = if self.redirects.0 == slot { self.redirects.1 } else { 0 };
            if before == REDIRECTS_MAX {
                return Ok(());
            }
            self.redirects = (slot, before + 1);
        }
        let moved = routing.moved(slot);
        self.pinned = Some(routing);
        Err(moved)
    }

    pub(super) fn unpin(&mut self) {
        if let Some(routing) = self.pinned.take() {
            self.departures = routing.departures;
        }
    }
}
