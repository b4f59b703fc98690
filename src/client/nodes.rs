//! Which node is asked next.
//!
//! Nodes take turns. One that failed is left out for a while; then one request at a time probes
//! it, while the others still leave it out. If none is left, the one whose time is up first is
//! asked.
//!
//! A learned node that would only relay requests, as one does until it has joined, is a *reserve*: it has no turn, and is
//! asked when no other can be.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use coterie_proto::identity::{EXPECTED_NODE, WRONG_NODE};
use tokio::time::Instant;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};

use super::connection::{Connection, Dialer};
use super::error::{Error, ErrorKind};
use super::identity::ClusterIdentity;
use super::lanes::Lanes;
use super::link::Links;
use super::node_clock::NodeClock;
use super::options::Options;
use super::sending::Sending;
use super::transport::endpoint;

/// How long a node is left out after a failure: short, for it may have been one connection.
const LEFT_OUT_MS: u64 = 200;
/// How often a node that does not answer is probed: one that is back is used again within this.
const PROBE_MS: u64 = 1_000;
/// The pause before a node is asked again that this very call has asked already.
const PAUSE_FIRST: Duration = Duration::from_millis(25);

/// The nodes of a cluster as they are known at some time; never empty.
pub(super) type All = Arc<[Arc<Node>]>;

#[derive(Debug)]
pub(super) struct Nodes {
    all: RwLock<All>,
    turn: AtomicUsize,
    started: Instant,
    pub(super) dialer: Dialer,
    pub(super) cluster: Arc<ClusterIdentity>,
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) address: String,
    /// Whether the caller has given the address; else it was learned.
    pub(super) given: bool,
    /// The node ID, once the node has reported it.
    id: RwLock<Option<AsciiMetadataValue>>,
    pub(super) cluster: Arc<ClusterIdentity>,
    channels: RwLock<Vec<Connection>>,
    pub(super) links: Links,
    pub(super) lanes: Lanes,
    /// For the writes on `channels`.
    pub(super) clock: NodeClock,
    pub(super) sending: Sending,
    turn: AtomicUsize,
    /// Milliseconds since `Nodes::started` until which the node is left out; 0: it is well.
    out_until: AtomicU64,
    /// Whether it has failed since it said which cluster it is of.
    broke: AtomicBool,
    /// Never true of a given address, so at least one node always has a turn.
    reserve: AtomicBool,
    /// Whether it is in the client's zone.
    local: AtomicBool,
    /// Whether this is a second address of a node. It may be a load balancer, and so has no zone.
    pub(super) alias: AtomicBool,
    /// Whether it may be cut off from the other zones. Only a client with a zone acts on this.
    suspect: AtomicBool,
}

impl Nodes {
    pub(super) fn new(
        addresses: impl Iterator<Item = String>,
        dialer: Dialer,
        options: &Options,
    ) -> Result<Self, Error> {
        let cluster = Arc::<ClusterIdentity>::default();
        let node = |address| Node::new(address, true, &cluster, &dialer, options).map(Arc::new);
        let nodes = addresses.map(node).collect::<Result<Vec<_>, _>>()?;
        if nodes.is_empty() {
            return Err(Error::invalid("no address was given".to_owned()));
        }
        // Clients that start together should not all begin with the same node.
        let turn = AtomicUsize::new(rand::random_range(0..nodes.len()));
        Ok(Self { all: RwLock::new(nodes.into()), turn, started: Instant::now(), dialer, cluster })
    }

    pub(super) fn all(&self) -> All {
        self.all.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Chooses the cluster before the first call: see [`ClusterIdentity::choose`].
    pub(super) async fn choose_cluster(
        &self,
        all: &All,
        options: &Options,
        until: Instant,
    ) -> Result<(), Error> {
        if all.len() == 1 || self.cluster.is_chosen() {
            return Ok(());
        }
        let addresses: Vec<String> = all.iter().map(|node| node.address.clone()).collect();
        Box::pin(self.cluster.choose(&addresses, &self.dialer, options, until)).await
    }

    /// Makes other nodes the known ones; there must be one.
    pub(super) fn replace(&self, all: Vec<Arc<Node>>) {
        *self.all.write().unwrap_or_else(PoisonError::into_inner) = all.into();
    }

    /// The node to ask next, by its place in `all`, after those of `tried` in order.
    pub(super) fn pick(&self, all: &[Arc<Node>], tried: &[usize]) -> usize {
        let count = all.len();
        let regular = || (0..count).filter(|&at| !all[at].is_reserve());
        let turn = self.turn.fetch_add(1, Ordering::Relaxed) % regular().count();
        let first = regular().nth(turn).unwrap_or_default();
        // After a full round, nodes may be asked again.
        let tried = &tried[tried.len() / count * count..];
        let order = || (first..first + count).map(|at| at % count).filter(|at| !tried.contains(at));
        let now = self.now();
        // The regular nodes come first, and then the reserves. `may_be_asked` claims a node's probe if one is due, so
        // the search must stop at the first node that it accepts.
        let well = [false, true].into_iter().find_map(|reserve| {
            order().find(|&at| all[at].is_reserve() == reserve && all[at].may_be_asked(now))
        });
        let least = || order().min_by_key(|&at| all[at].out_until.load(Ordering::Relaxed));
        well.or_else(least).unwrap_or(first)
    }

    /// The node did not answer.
    pub(super) fn failed(&self, node: &Node, error: &Error) {
        if error.reason() == WRONG_NODE {
            // Until the next refresh, any node of this cluster will do at that address.
            node.set_id("");
        }
        node.broke.store(true, Ordering::Relaxed);
        let (out_until, now) = (&node.out_until, self.now());
        // Calls that fail together count once, and a probe has set its own time.
        if out_until.load(Ordering::Relaxed) <= now {
            out_until.store(now + LEFT_OUT_MS, Ordering::Relaxed);
        }
    }

    /// Milliseconds since the client began; never 0.
    pub(super) fn now(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX).saturating_add(1)
    }
}

/// How long to wait before the next attempt of a call that has made `tried` and knows so many nodes:
/// not at all while there are nodes that it has not asked.
pub(super) fn pause_before_attempt(nodes: usize, tried: usize) -> Duration {
    if tried == 0 || !tried.is_multiple_of(nodes) {
        return Duration::ZERO;
    }
    PAUSE_FIRST * (1 << (tried / nodes - 1).min(5))
}

impl Node {
    pub(super) fn new(
        address: String,
        given: bool,
        cluster: &Arc<ClusterIdentity>,
        dialer: &Dialer,
        options: &Options,
    ) -> Result<Self, Error> {
        let endpoint = endpoint(&address, options)?;
        let timeout = options.connect_timeout;
        let channels = (0..options.channels_per_node.max(1))
            .map(|_| dialer.connection(endpoint.clone(), timeout))
            .collect();
        let (id, lanes, turn, out_until, broke, reserve, local, alias, suspect) =
            Default::default();
        let (cluster, links) = (cluster.clone(), Links::new(endpoint, dialer, options));
        Ok(Self {
            address,
            given,
            id,
            cluster,
            channels: RwLock::new(channels),
            links,
            lanes,
            clock: NodeClock::default(),
            sending: Sending::default(),
            turn,
            out_until,
            broke,
            reserve,
            local,
            alias,
            suspect,
        })
    }

    pub(super) fn id(&self) -> Option<AsciiMetadataValue> {
        self.id.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn has_id(&self, id: &str) -> bool {
        self.id().is_some_and(|own| own == id)
    }

    /// Sets the node ID that answers at this address. An empty ID clears it.
    pub(super) fn set_id(&self, id: &str) {
        let id = id.parse().ok().filter(|_| !id.is_empty());
        *self.id.write().unwrap_or_else(PoisonError::into_inner) = id;
    }

    /// States in a request whom it is meant for. A given address may be a load balancer, so any
    /// node of the cluster may answer there.
    pub(super) fn expect(&self, metadata: &mut MetadataMap) {
        self.cluster.attach(metadata);
        if !self.given
            && let Some(id) = self.id()
        {
            metadata.insert(EXPECTED_NODE, id);
        }
    }

    /// Like [`Node::expect`], for an admin call, whose caller names an address and not a node.
    pub(super) fn expect_for_admin(&self, metadata: &mut MetadataMap) {
        self.cluster.attach(metadata);
    }

    pub(super) fn channel(&self) -> Connection {
        let channels = self.channels.read().unwrap_or_else(PoisonError::into_inner);
        let turn = match channels.len() {
            1 => 0,
            count => self.turn.fetch_add(1, Ordering::Relaxed) % count,
        };
        channels[turn].clone()
    }

    /// Switches to the connections of `other`, which has the same address.
    pub(super) fn adopt(&self, other: Self) {
        let channels = other.channels.into_inner().unwrap_or_else(PoisonError::into_inner);
        *self.channels.write().unwrap_or_else(PoisonError::into_inner) = channels;
        self.set_id("");
        self.set_suspect(false);
    }

    pub(super) fn is_local(&self) -> bool {
        self.local.load(Ordering::Relaxed)
    }

    pub(super) fn set_local(&self, is_local: bool) {
        self.local.store(is_local, Ordering::Relaxed);
    }

    pub(super) fn is_suspect(&self) -> bool {
        self.suspect.load(Ordering::Relaxed)
    }

    pub(super) fn set_suspect(&self, is_suspect: bool) {
        self.suspect.store(is_suspect, Ordering::Relaxed);
    }

    /// Whether it is in the client's zone, but has lost its preference.
    pub(super) fn is_demoted(&self) -> bool {
        self.is_local() && self.is_suspect()
    }

    /// Drops a doubtful reading of the node's clock, and suspects the node if a cut between zones could explain the error.
    pub(super) fn note_error(&self, error: &Error) {
        self.clock.on_error(error);
        let kinds = [ErrorKind::Unreachable, ErrorKind::Unavailable, ErrorKind::Timeout];
        if kinds.contains(&error.kind()) && error.reason() != "OVERLOADED" {
            self.set_suspect(true);
        }
    }

    /// Whether the node has failed since it said which cluster it is of.
    pub(super) fn broke(&self) -> bool {
        self.broke.load(Ordering::Relaxed)
    }

    /// Clears `broke`, because the node has confirmed its cluster.
    pub(super) fn is_known_again(&self) {
        self.broke.store(false, Ordering::Relaxed);
    }

    /// A member has said whether the node only relays requests.
    pub(super) fn set_relay(&self, is_relay: bool) {
        self.reserve.store(is_relay && !self.given, Ordering::Relaxed);
    }

    pub(super) fn is_reserve(&self) -> bool {
        self.reserve.load(Ordering::Relaxed)
    }

    /// The node has answered a request.
    pub(super) fn answered(&self) {
        if self.out_until.load(Ordering::Relaxed) != 0 {
            self.out_until.store(0, Ordering::Relaxed);
        }
    }

    /// Whether the node has failed, and no probe is due.
    pub(super) fn is_left_out(&self, now: u64) -> bool {
        self.out_until.load(Ordering::Relaxed) > now
    }

    /// Whether the node is well, or its time is up and this request is the one that probes it.
    pub(super) fn may_be_asked(&self, now: u64) -> bool {
        let until = self.out_until.load(Ordering::Relaxed);
        if until == 0 {
            return true;
        }
        let again = now + PROBE_MS;
        let claim = |order| self.out_until.compare_exchange(until, again, order, order).is_ok();
        until <= now && claim(Ordering::Relaxed)
    }
}
