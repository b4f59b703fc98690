//! Learning of the other nodes of the cluster.
//!
//! ```text
//!  after a call, if it is time ──▶ one node: its status names the members
//!                                        │ addresses that are new
//!                                        ▼
//!                          each is asked itself: same cluster? ──▶ used from now on
//! ```
//!
//! An address from a member list is used only once its node has answered, because it may belong to another network, or
//! to another cluster by now. A node that has failed is asked for its cluster again, for the same reason.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use coterie_base::ColdSort as _;
use coterie_base::sync::lock;
use coterie_proto::StatusResponse;
use futures_util::FutureExt as _;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::identity::{ClusterIdentity, Report};
use super::nodes::{All, Node, Nodes};
use super::options::Options;
use super::ring::Router;
use super::zone::Zone;

/// How often the members are asked for: they change when an operator wants it.
const EVERY_MS: u64 = 30_000;
/// How soon they are asked for again if a node has failed.
const HURRY_MS: u64 = 1_000;
/// Nodes that are asked for the members at most; if none answers, it will be tried again.
const ASKED_MAX: usize = 3;
/// Nodes that are known at most: no more than that share the work of one client.
const NODES_MAX: usize = 128;

/// The state that the clones of a client share with its background refresh.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) nodes: Nodes,
    pub(super) options: Options,
    pub(super) follow: Follow,
    /// `None` if the client ignores the ring.
    pub(super) router: Option<Router>,
    pub(super) zone: Option<Zone>,
    /// The runtime that sends automatic batches. `None` if they are off.
    pub(super) batching: Option<Handle>,
    /// The size of a batch. It falls if a proxy refuses one.
    pub(super) batch_bytes: AtomicUsize,
}

impl Shared {
    /// Like [`Nodes::pick`], but prefers the client's zone.
    pub(super) fn pick(&self, all: &[Arc<Node>], tried: &[usize]) -> usize {
        if let (Some(zone), [only]) = (&self.zone, all) {
            zone.fail_over(only, &self.nodes, &self.options);
        }
        let preferred = self.zone.as_ref().and_then(|_| Zone::pick(all, tried));
        preferred.unwrap_or_else(|| self.nodes.pick(all, tried))
    }

    /// A random replica of a key, if the client knows a usable one.
    pub(super) fn replica(&self, key: &Bytes) -> Option<Arc<Node>> {
        self.router.as_ref()?.routes().as_ref()?.replica(key, rand::random(), self.nodes.now())
    }
}

/// When to look around.
#[derive(Debug, Default)]
pub(super) struct Follow {
    /// In milliseconds of the client's clock; at first: at once.
    due: AtomicU64,
    last: AtomicU64,
    refreshes: Mutex<JoinSet<()>>,
}

/// Ends the refreshes when the last clone of a client is dropped. They keep [`Shared`] and its connections alive.
#[derive(Debug)]
pub(super) struct Owner(pub(super) Arc<Shared>);

impl Drop for Owner {
    fn drop(&mut self) {
        lock(&self.0.follow.refreshes).abort_all();
    }
}

impl Follow {
    /// A node has failed: the members are asked for soon.
    pub(super) fn hurry(&self, now: u64) {
        let soonest = self.last.load(Ordering::Relaxed) + HURRY_MS;
        self.due.fetch_min(soonest.max(now), Ordering::Relaxed);
    }

    /// Whether it is time; told to one caller only.
    fn is_due(&self, now: u64) -> bool {
        let due = self.due.load(Ordering::Relaxed);
        let (order, next) = (Ordering::Relaxed, now + EVERY_MS);
        let mine = due <= now && self.due.compare_exchange(due, next, order, order).is_ok();
        if mine {
            self.last.store(now, Ordering::Relaxed);
        }
        mine
    }
}

/// Starts a refresh in the background, if one is due.
pub(super) fn look_around(shared: &Arc<Shared>) {
    // Only a refresh finds the nodes of a zone and restores a demoted one, so a pinned client with a zone refreshes
    // too.
    let has_zone = shared.zone.is_some();
    if has_zone && shared.nodes.all().iter().any(|node| node.is_demoted()) {
        shared.follow.hurry(shared.nodes.now());
    }
    if (has_zone || !shared.options.pinned) && shared.follow.is_due(shared.nodes.now()) {
        let (mut refreshes, shared) = (lock(&shared.follow.refreshes), shared.clone());
        while refreshes.try_join_next().is_some() {}
        refreshes.spawn(async move { refresh(&shared).await }.boxed());
    }
}

async fn refresh(shared: &Arc<Shared>) {
    let (all, cluster) = (shared.nodes.all(), &shared.nodes.cluster);
    let Some((source, seen)) = ask_any(&all, cluster).await else { return };
    if seen.members.is_empty() {
        return;
    }
    let dialer = &shared.nodes.dialer;
    dialer.learn(&seen.members);
    let is_member = |node: &Node| seen.members.iter().any(|m| m.client_address == node.address);
    let mut kept: Vec<Arc<Node>> =
        all.iter().filter(|node| node.given || is_member(node)).cloned().collect();
    let mut asking = JoinSet::new();
    // A node is asked again if its ID is unknown, or if it has failed since it last named its cluster (`broke`).
    for node in kept.iter().filter(|node| node.id().is_none() || node.broke()) {
        asking.spawn(ask(node.clone(), cluster.clone()).boxed());
    }
    // The caller may have given another address of a member, which the node ID reveals. With a zone, the member's own
    // address is still needed, because the given one may be a load balancer that next connects to another zone.
    let is_alias =
        |node: &Node, id: &str| shared.zone.is_none() && node.has_id(id) && !node.broke();
    // The `false` below marks an address as learned, not given. It is dropped once no member advertises it.
    for member in &seen.members {
        let address = &member.client_address;
        let is_known =
            |node: &Arc<Node>| node.address == *address || is_alias(node, &member.node_id);
        if !shared.options.pinned
            && !kept.iter().any(is_known)
            && can_be_asked(address)
            && let Ok(node) = Node::new(address.clone(), false, cluster, dialer, &shared.options)
        {
            asking.spawn(ask(Arc::new(node), cluster.clone()).boxed());
        }
    }
    let mut learned = Vec::new();
    while let Some(asked) = asking.join_next().await {
        let Ok((node, Some(status))) = asked else { continue };
        node.is_known_again();
        if !kept.iter().any(|kept| Arc::ptr_eq(kept, &node)) {
            learned.push((node, status.node_id));
        }
    }
    learned.cold_sort_by(|(a, _), (b, _)| a.address.cmp(&b.address));
    for (node, id) in learned {
        let is_new = !kept.iter().any(|kept| is_alias(kept, &id));
        if is_new && kept.len() < NODES_MAX {
            kept.push(node);
        }
    }
    // A relay, such as a node that is still joining, only forwards requests. Calls ask it last.
    for node in &kept {
        node.set_relay(seen.members.iter().any(|m| m.relay && node.has_id(&m.node_id)));
    }
    shared.nodes.replace(kept.clone());
    // The zone comes first, because the router chooses among the nodes that it marks as local.
    if let Some(zone) = &shared.zone {
        zone.update(&source, &seen, &shared.nodes, &shared.options).await;
    }
    if let Some(router) = &shared.router {
        router.update(&source, &seen, &kept).await;
    }
}

/// A node that answers, and its status. It takes no turn of [`Nodes::pick`]: whom calls
/// ask next does not depend on it.
async fn ask_any(all: &All, cluster: &Arc<ClusterIdentity>) -> Option<(Arc<Node>, StatusResponse)> {
    let first = rand::random_range(0..all.len());
    for at in 0..all.len().min(ASKED_MAX) {
        let node = all[(first + at) % all.len()].clone();
        if let (node, Some(status)) = ask(node, cluster.clone()).await {
            return Some((node, status));
        }
    }
    None
}

/// Returns a node's status if the node belongs to the cluster, and updates its ID.
async fn ask(
    node: Arc<Node>,
    cluster: Arc<ClusterIdentity>,
) -> (Arc<Node>, Option<StatusResponse>) {
    let report = Report::ask(node.channel(), &node.address).await;
    let report = report.filter(|report| cluster.accepts(report));
    let status = report.map(|report| report.status);
    if let Some(status) = &status {
        node.set_id(&status.node_id);
    }
    (node, status)
}

/// Whether a client can use an advertised address. A node that listens on all interfaces may advertise a wildcard.
fn can_be_asked(address: &str) -> bool {
    let is_everywhere = |at: std::net::SocketAddr| at.ip().is_unspecified() || at.port() == 0;
    !address.is_empty() && !address.parse().is_ok_and(is_everywhere)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Client;

    #[test]
    fn it_is_time_once_in_a_while_and_sooner_after_a_failure() {
        let follow = Follow::default();
        assert!(follow.is_due(1) && !follow.is_due(1) && !follow.is_due(EVERY_MS));
        follow.hurry(500);
        assert!(!follow.is_due(500), "just a moment ago");
        assert!(follow.is_due(1 + HURRY_MS) && !follow.is_due(2 + HURRY_MS));
        assert!(follow.is_due(1 + HURRY_MS + EVERY_MS));
    }

    #[tokio::test]
    async fn no_task_outlives_a_client_whose_refresh_hangs() {
        // The kernel accepts connections, and nothing answers.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let options = Options { timeout: Duration::from_millis(50), ..Options::default() };
        let client = Client::connect([silent.local_addr().unwrap().to_string()], options).unwrap();
        client.get("key").await.unwrap_err();
        assert_eq!(lock(&client.shared.follow.refreshes).len(), 1);
        drop(client);
        // Without sleeping, so that no timeout ends a task.
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
        assert_eq!(Handle::current().metrics().num_alive_tasks(), 0);
    }

    #[test]
    fn addresses_that_name_no_place_are_not_asked() {
        for address in ["", "0.0.0.0:7400", "[::]:7400", "127.0.0.1:0"] {
            assert!(!can_be_asked(address), "{address}");
        }
        assert!(can_be_asked("node-1.example:80") && can_be_asked("[::1]:7400"));
    }
}
