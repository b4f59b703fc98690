//! Collects the cluster view on a running node, and answers the peers that do the same.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{Mutex, Semaphore};
use tokio_util::sync::CancellationToken;

use super::peer_calls::PeerCalls;
use crate::api::backend::Backend;
use crate::api::cluster;
use crate::client::{Client, Options};
use crate::config::Settings;
use crate::gossip::Outlet;
use crate::health::{self, ANSWER_WITHIN, Reply};
use crate::peers::Peers;
use crate::proto::{ClusterView, CollectRequest, MemberStatus, NodeReport};
use crate::protocol::control::GossipReport;
use crate::security::Mode;
use crate::sync::lock;
use crate::types::NodeId;

/// Calls from peers that are answered at a time. Those that count hints wait for each other.
const ANSWERING_MAX: usize = 64;

/// The node that a collector runs on.
pub(super) trait LocalNode: Backend {
    fn id(&self) -> NodeId;
    fn collector(&self) -> &Collector;
    fn outlet(&self) -> &impl Outlet;
}

/// What a node needs to collect views.
pub(super) struct Collector {
    pub(super) calls: PeerCalls,
    peers: Peers,
    mode: Mode,
    cache: Cache,
    ring: std::sync::Mutex<RingChange>,
    max_skew_ms: u64,
}

/// The last ring change that this process has seen.
#[derive(Clone, Copy)]
enum RingChange {
    Never,
    InProgress,
    Ended(Instant),
}

/// The last shared view, and when its collection started. The lock is held during a collection.
#[derive(Default)]
struct Cache(Mutex<Option<(Instant, ClusterView)>>);

impl Collector {
    pub(super) fn new(settings: &Settings, peers: Peers) -> Self {
        let mode = peers.sessions().map_or(Mode::Off, |sessions| sessions.security().mode());
        let max_skew_ms = settings.control().skew_ms_max;
        Self {
            calls: PeerCalls::new(mode == Mode::Permissive),
            peers,
            mode,
            cache: Cache::default(),
            ring: RingChange::Never.into(),
            max_skew_ms,
        }
    }

    /// Records whether the ring is changing, whenever the workers get a new view.
    pub(super) fn note_ring(&self, is_changing: bool) {
        let mut ring = lock(&self.ring);
        if is_changing {
            *ring = RingChange::InProgress;
        } else if matches!(*ring, RingChange::InProgress) {
            *ring = RingChange::Ended(Instant::now());
        }
    }

    fn since_change_ms(&self) -> Option<u64> {
        match *lock(&self.ring) {
            RingChange::Never => None,
            RingChange::InProgress => Some(0),
            RingChange::Ended(at) => u64::try_from(at.elapsed().as_millis()).ok(),
        }
    }
}

impl Cache {
    /// Returns a view whose collection started at most `max_age` before this call.
    async fn get(
        &self,
        max_age: Duration,
        fresh: impl Future<Output = ClusterView>,
    ) -> ClusterView {
        let called = Instant::now();
        let mut last = self.0.lock().await;
        match &*last {
            Some((started, view)) if called.duration_since(*started) <= max_age => view.clone(),
            _ => {
                let started = Instant::now();
                last.insert((started, fresh.await)).1.clone()
            }
        }
    }
}

/// Implements [`Backend::cluster_view`].
pub(super) async fn view(
    node: &impl LocalNode,
    request: CollectRequest,
    max_age: Option<Duration>,
) -> ClusterView {
    let fresh = collect(node, request);
    match max_age {
        Some(max_age) => node.collector().cache.get(max_age, fresh).await,
        None => fresh.await,
    }
}

/// Implements [`Backend::permissive_nodes`].
pub(super) fn permissive_nodes(node: &impl LocalNode) -> Vec<String> {
    let own = (node.collector().mode == Mode::Permissive).then(|| node.id());
    node.collector().calls.permissive().into_iter().chain(own).map(|id| id.to_string()).collect()
}

/// Answers calls from peers until `stop` is cancelled.
pub(super) async fn answer_peers(node: impl LocalNode, stop: CancellationToken) {
    let permits = Arc::new(Semaphore::new(ANSWERING_MAX));
    let answer = async {
        while let Ok(permit) = permits.clone().acquire_owned().await
            && let Some(call) = node.collector().calls.next().await
        {
            let node = node.clone();
            tokio::spawn(async move {
                let report = cluster::report(&node, call.request.clone());
                // After that, the caller has given up.
                if let Ok(report) = tokio::time::timeout(ANSWER_WITHIN, report).await {
                    node.collector().calls.answer(node.outlet(), &call, report);
                }
                drop(permit);
            });
        }
    };
    stop.run_until_cancelled(answer).await;
}

async fn collect(node: &impl LocalNode, request: CollectRequest) -> ClusterView {
    let mut view = ClusterView::pending(cluster::status(node));
    view.max_skew_ms = node.collector().max_skew_ms;
    health::collect(&mut view, |_| true, |member| ask(node.clone(), member, request.clone())).await;
    view.since_change_ms = node.collector().since_change_ms();
    // Older builds do not report their clock, but every control message carries it.
    if view.nodes.iter().any(|peer| peer.direct && peer.member().reachable)
        && let Ok(gossip) = serde_json::from_value::<GossipReport>(node.gossip())
    {
        for peer in view.nodes.iter_mut().filter(|peer| peer.direct && peer.member().reachable) {
            let seen = gossip.members.iter().find(|seen| seen.id == peer.member().node_id);
            peer.clock_offset_ms = seen.and_then(|seen| seen.clock_ahead_ms);
        }
    }
    view
}

async fn ask(node: impl LocalNode, member: MemberStatus, request: CollectRequest) -> Reply {
    let Collector { calls, peers, mode, .. } = node.collector();
    match member.node_id.parse() {
        Ok(id) if node.id() == id => {
            Reply { direct: false, report: cluster::report(&node, request).await }
        }
        // Every build that speaks TLS answers calls.
        Ok(id) if member.reachable && (calls.is_supported(id) || peers.is_encrypted(id)) => {
            Reply { direct: false, report: calls.call(node.outlet(), id, request).await }
        }
        // This call is plaintext. A permissive node makes it only to a plaintext peer.
        _ if *mode == Mode::Off || (*mode == Mode::Permissive && member.reachable) => {
            Reply { direct: true, report: ask_directly(&member, &request).await }
        }
        _ => Reply { direct: false, report: Err("it is not connected".to_owned()) },
    }
}

async fn ask_directly(
    member: &MemberStatus,
    request: &CollectRequest,
) -> Result<NodeReport, String> {
    let address = &member.client_address;
    let options = Options { timeout: ANSWER_WITHIN, pinned: true, ..Options::default() };
    let client = Client::connect([address.clone()], options);
    let client = client.map_err(|_| "its address is unknown".to_owned())?;
    client.node_report(address, &member.node_id, request).await
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// Runs ten concurrent calls, and returns the number of the collection that each one got.
    async fn poll(max_age: Duration) -> Vec<u64> {
        let (cache, count) = (Arc::new(Cache::default()), Arc::new(AtomicU64::new(0)));
        let mut calls = tokio::task::JoinSet::new();
        for _ in 0..10 {
            let (cache, count) = (cache.clone(), count.clone());
            calls.spawn(async move {
                let fresh = async {
                    let number = count.fetch_add(1, Ordering::Relaxed) + 1;
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    ClusterView { max_skew_ms: number, ..ClusterView::default() }
                };
                cache.get(max_age, fresh).await.max_skew_ms
            });
        }
        calls.join_all().await
    }

    #[tokio::test]
    async fn pollers_share_one_collection() {
        assert_eq!(poll(Duration::from_secs(60)).await, [1; 10]);
    }

    #[tokio::test]
    async fn a_caller_without_max_age_never_gets_a_collection_that_started_before_it() {
        assert_eq!(poll(Duration::ZERO).await, [1, 2, 2, 2, 2, 2, 2, 2, 2, 2]);
    }
}
