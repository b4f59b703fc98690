//! Finds a replica for a key, so that a request needs no extra hop.
//!
//! Any node serves any request, so an outdated ring costs only that hop. The ring never adds an
//! address: it chooses among the nodes that discovery has already verified.

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use bytes::Bytes;
use coterie_base::{Key, Partition};
use coterie_proto::identity::DISCOVERY;
use coterie_proto::{RingRequest, RingResponse, StatusResponse};
use tonic::metadata::AsciiMetadataValue;

use super::nodes::Node;
use super::transport::{self, Effect};

/// If a node does not report the ring within this time, the next refresh asks again.
const RING_WITHIN: Duration = Duration::from_secs(2);

/// A client's knowledge of which node replicates which key.
#[derive(Debug, Default)]
pub(super) struct Router(RwLock<Option<Routes>>);

/// A ring, and how to reach its members.
#[derive(Debug)]
pub(super) struct Routes {
    ring: Arc<Ring>,
    /// One entry for each member of the ring. `None` if the client does not send keys there.
    nodes: Vec<Option<Arc<Node>>>,
}

/// A placement version. `table` has `replicas` indexes into `members` for each partition.
struct Ring {
    hash: String,
    members: Vec<String>,
    replicas: usize,
    partitions: u16,
    table: Vec<u16>,
}

impl Router {
    /// The current routes, or `None` if the ring is unknown.
    /// The guard must not be held across an `await`.
    pub(super) fn routes(&self) -> RwLockReadGuard<'_, Option<Routes>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Follows the `status` that `source` has reported, and fetches the ring if that has changed.
    pub(super) async fn update(&self, source: &Node, status: &StatusResponse, known: &[Arc<Node>]) {
        let old = self.routes().as_ref().map(|routes| routes.ring.clone());
        // A node that would deny the ring to this user also leaves out the hash.
        let is_outdated = !status.placement_hash.is_empty()
            && old.as_ref().is_none_or(|old| old.hash != status.placement_hash);
        // With one known address there is no node to choose, so the ring is not fetched.
        let new = if is_outdated && known.len() > 1 {
            fetch_ring(source).await.and_then(Ring::parse)
        } else {
            None
        };
        let routes = new.map(Arc::new).or(old).map(|ring| Routes::new(ring, status, known));
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = routes;
    }
}

impl Routes {
    fn new(ring: Arc<Ring>, status: &StatusResponse, known: &[Arc<Node>]) -> Self {
        // If the client's zone has any node, keys go only to replicas in that zone. A local node that is no replica is
        // never further from a quorum than a distant replica.
        let has_local = known.iter().any(|node| node.is_local());
        // `home` marks a member of the ring, and `relay` one that only forwards requests. Of several addresses of a
        // member, one that has not failed is preferred.
        let node = |name: &String| {
            let mut members = status.members.iter();
            let member = members.find(|it| it.name == *name && it.home && !it.relay)?;
            let addresses = known.iter().filter(|node| node.has_id(&member.node_id));
            addresses
                .filter(|node| node.is_local() == has_local)
                .min_by_key(|node| node.broke())
                .cloned()
        };
        // If every member has every key, taking turns spreads the load best.
        let is_useful = ring.members.len() > ring.replicas;
        let nodes = ring.members.iter().map(|name| node(name).filter(|_| is_useful)).collect();
        Self { ring, nodes }
    }

    /// The number of nodes that keys are sent to.
    pub(super) fn node_count(&self) -> usize {
        self.nodes.iter().flatten().count()
    }

    /// One of the key's replicas that is not left out at `now`. A random `turn` chooses uniformly,
    /// and equal turns choose the same replica for the keys of one partition.
    pub(super) fn replica(&self, key: &Bytes, turn: u16, now: u64) -> Option<Arc<Node>> {
        self.replica_of_hash(hash_of(key)?, turn, now)
    }

    /// The same for a key with this hash.
    pub(super) fn replica_of_hash(&self, hash: u64, turn: u16, now: u64) -> Option<Arc<Node>> {
        let partition = self.ring.partition(hash);
        self.choose(self.ring.replicas_of(partition), usize::from(turn) + partition, now)
    }

    /// Likewise, a node that is a replica of all these keys.
    pub(super) fn common_replica<'a>(
        &self,
        mut keys: impl Iterator<Item = &'a Bytes>,
        turn: u16,
        now: u64,
    ) -> Option<Arc<Node>> {
        let replicas_of = |key| Some(self.ring.replicas_of(self.ring.partition(hash_of(key)?)));
        let mut common = replicas_of(keys.next()?)?.to_vec();
        for key in keys {
            let replicas = replicas_of(key)?;
            common.retain(|member| replicas.contains(member));
            if common.is_empty() {
                return None;
            }
        }
        self.choose(&common, turn.into(), now)
    }

    fn choose(&self, members: &[u16], turn: usize, now: u64) -> Option<Arc<Node>> {
        let nodes = members.iter().filter_map(|&member| self.nodes[usize::from(member)].as_ref());
        let mut usable = nodes.filter(|node| !node.is_left_out(now) && !node.is_demoted());
        let chosen = turn.checked_rem(usable.clone().count())?;
        usable.nth(chosen).cloned()
    }
}

/// `None` if the key is invalid.
fn hash_of(key: &Bytes) -> Option<u64> {
    Some(Key::new(key.clone()).ok()?.hash())
}

pub(super) async fn fetch_ring(node: &Node) -> Option<RingResponse> {
    let (channel, message) = (node.channel(), RingRequest {});
    let response = transport::ask(
        channel,
        &node.address,
        RING_WITHIN,
        message,
        Effect::Reads,
        |mut admin, mut request| {
            node.expect_for_admin(request.metadata_mut());
            request.metadata_mut().insert(DISCOVERY, AsciiMetadataValue::from_static("true"));
            async move { admin.ring(request).await }
        },
    );
    response.await.ok()
}

impl Ring {
    fn partition(&self, hash: u64) -> usize {
        Partition::of_hash(hash, self.partitions).0.into()
    }

    fn replicas_of(&self, partition: usize) -> &[u16] {
        &self.table[partition * self.replicas..][..self.replicas]
    }

    /// Returns `None` if the table does not fit the members and partitions.
    fn parse(response: RingResponse) -> Option<Self> {
        let RingResponse { hash, replicas, partitions, members, homes: table, .. } = response;
        let replicas = usize::from(u8::try_from(replicas).ok()?);
        let partitions = u16::try_from(partitions).ok()?;
        let index =
            |replica| u16::try_from(replica).ok().filter(|&it| usize::from(it) < members.len());
        let table: Vec<u16> = table.into_iter().map(index).collect::<Option<_>>()?;
        let is_complete = !table.is_empty() && table.len() == replicas * usize::from(partitions);
        let members = members.into_iter().map(|member| member.name).collect();
        is_complete.then_some(Self { hash, members, replicas, partitions, table })
    }
}

impl fmt::Debug for Ring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ring").field("hash", &self.hash).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use coterie_proto::RingMember;

    use super::*;

    #[test]
    fn a_ring_whose_table_does_not_fit_is_ignored() {
        let parses = |replicas, partitions, table: &[u32]| {
            let (members, table) = (vec![RingMember::default(); 2], table.to_vec());
            let ring =
                RingResponse { replicas, partitions, members, homes: table, ..Default::default() };
            Ring::parse(ring).is_some()
        };
        assert!(parses(1, 2, &[0, 1]));
        assert!(!parses(1, 2, &[0, 2]), "an unknown member");
        assert!(!parses(1, 3, &[0, 1]), "a short table");
        assert!(!parses(0, 2, &[]) && !parses(1, 0, &[]), "an empty table");
        assert!(!parses(1, (1 << 16) + 2, &[0, 1]), "too many partitions");
    }
}
