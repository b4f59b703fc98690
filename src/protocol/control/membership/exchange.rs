//! Anti-entropy for cluster state that is too large or too long-lived for gossip. Random pairs of
//! nodes compare a digest of each section, and send the sections that differ.

use coterie_base::{ClusterId, ColdSort as _, NodeId};
use xxhash_rust::xxh3::xxh3_64;

use crate::control::cluster::Cluster;
use crate::control::connections::peers::Peers;
use crate::control::failure_detection::views::Views;
use crate::control::topology::state::Topology;
use crate::control::wire::encoding::encode_tag;
use crate::control::wire::messages::{
    Digests, PeerRecord, Promise, Push, encode_record, encode_trackers, section_hash,
};

/// The interval between exchanges. A random part of the spread keeps nodes out of step.
pub(crate) const EXCHANGE_EVERY_MS: u64 = 1200;
pub(crate) const EXCHANGE_SPREAD_MS: u64 = 600;

/// The state that nodes exchange, borrowed from its owners.
pub(crate) struct Sections<'a> {
    pub(crate) own_record: PeerRecord,
    pub(crate) promises: Vec<Promise>,
    pub(crate) peers: &'a Peers,
    pub(crate) topology: &'a Topology,
    pub(crate) views: &'a Views,
}

impl Sections<'_> {
    pub(crate) fn digests(&self) -> Digests {
        let bootstrapped = self.topology.cluster().map_or(0, Cluster::digest);
        let mut tags = Vec::new();
        self.topology.live().iter().for_each(|version| encode_tag(version.tag, &mut tags));
        Digests {
            records: section_hash(&self.records(), |record, out| encode_record(record, out)),
            bootstrapped,
            promises: section_hash(&self.promises, Promise::encode),
            trackers: section_hash(&self.topology.trackers(), encode_trackers),
            views: self.views.digest(),
            placements: xxh3_64(&tags),
        }
    }

    /// What a newly connected peer should not have to wait for.
    pub(crate) fn greeting(self, id: NodeId, theirs: Option<ClusterId>) -> Push {
        let placements = self.topology.tags();
        match self.topology.cluster() {
            Some(cluster) if theirs.is_some() && cluster.is_voter(id) => {
                Push { placements, ..Push::default() }
            }
            // A non-member may have an older log or another bootstrap record.
            Some(cluster) => Push { placements, ..cluster.to_push() },
            // Each promise lists all initial members, so the others are left to their own authors.
            None => {
                let is_own = |it: &Promise| it.id == self.own_record.descriptor.id;
                let promises = self.promises.into_iter().filter(is_own).collect();
                Push { promises: Some(promises), ..Push::default() }
            }
        }
    }

    /// The reply is sent even if nothing differs: it shows that this node is alive, and its clock.
    pub(crate) fn answer_digests(&self, theirs: Digests) -> Push {
        let mine = self.digests();
        let versions = (mine.views != theirs.views).then(|| self.views.versions());
        Push { digests: Some(mine), versions, ..self.differing(mine, theirs) }
    }

    /// The reply to a message that has been applied. `ring` is the topology's part of it.
    pub(crate) fn answer_push(&self, push: &Push, ring: Push) -> Option<Push> {
        let mut answer =
            push.digests.map_or_default(|theirs| self.differing(self.digests(), theirs));
        if let Some(versions) = &push.versions {
            answer.views = self.views.newer_than(versions);
            // Only the first push of an exchange has digests. Asking in reply to a later one could go on for ever.
            if push.digests.is_some() && self.views.lacks(versions) {
                answer.versions = Some(self.views.versions());
            }
        }
        (answer.tables, answer.wanted) = (ring.tables, ring.wanted);
        answer.admissions = answer.admissions.or(ring.admissions);
        if answer.placements.is_empty() {
            answer.placements = ring.placements;
        }
        (answer != Push::default()).then_some(answer)
    }

    fn differing(&self, mine: Digests, theirs: Digests) -> Push {
        let cluster = self.topology.cluster().filter(|_| mine.bootstrapped != theirs.bootstrapped);
        let placements = (mine.placements != theirs.placements).then(|| self.topology.tags());
        Push {
            records: (mine.records != theirs.records)
                .then(|| self.records().into_iter().cloned().collect()),
            promises: (mine.promises != theirs.promises).then(|| self.promises.clone()),
            trackers: (mine.trackers != theirs.trackers).then(|| self.topology.trackers()),
            placements: placements.unwrap_or_default(),
            ..cluster.map_or_default(Cluster::to_push)
        }
    }

    /// The records of all nodes, in order of node ID.
    fn records(&self) -> Vec<&PeerRecord> {
        let others = self.peers.iter().map(|(_, peer)| &peer.record);
        let mut records: Vec<_> = others.chain([&self.own_record]).collect();
        records.cold_sort_by_key(|record| record.descriptor.id);
        records
    }
}
