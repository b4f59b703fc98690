//! The cluster as this node knows it: the membership log, the placement versions and the trackers.
//!
//! Invariant: the log, the versions and this node's trackers change only after they are durable.

use std::sync::Arc;

use bytes::Bytes;
use coterie_base::{ColdSort as _, Mono, NodeId, NodeName, SmallMap};

use super::chain::{Chain, NotTaken, Taken};
use super::ring::{MemberIds, Ring, TrackerKind};
use super::situation::{self, Situation};
use crate::control::cluster::{Cluster, Standing};
use crate::control::command::Refusal;
use crate::control::connections::peers::Peers;
use crate::control::env::Env;
use crate::control::interface::Level;
use crate::control::persistence::Pending;
use crate::control::wire::admission::Admission;
use crate::control::wire::encoding::{decode_tag, delete, encode_tag, put, whole};
use crate::control::wire::messages::{Push, Trackers, decode_trackers, encode_trackers};
use crate::defect::{Defects, SeededDefect};
use crate::ring;
use crate::ring::{LIVE_MAX, Placement, PlanRefused, RingProgress, Waiting};
use crate::step::Change;
use crate::wire::PlacementTag;

/// The key prefix of all versions but the first. The number and the hash follow, big-endian.
pub(crate) const VERSION_PREFIX: &[u8] = b"control/placement/";
/// Where the tag of the oldest live version is stored, once the first has retired.
pub(crate) const OLDEST_KEY: &[u8] = b"control/oldest";
/// Where this node ID's trackers are stored.
pub(crate) const TRACKERS_KEY: &[u8] = b"control/trackers";

/// The stored placement versions and trackers.
#[derive(Default)]
pub(crate) struct StoredRing {
    versions: Vec<Placement>,
    oldest: Option<PlacementTag>,
    trackers: Option<Trackers>,
}

impl StoredRing {
    /// Restores an entry. Returns whether it belongs to the ring, or `None` if it is corrupt.
    pub(crate) fn read(&mut self, key: &[u8], value: &Bytes) -> Option<bool> {
        if key.starts_with(VERSION_PREFIX) {
            self.versions.push(Placement::decode(value).ok()?);
        } else if key == OLDEST_KEY {
            self.oldest = Some(whole(value, decode_tag)?);
        } else if key == TRACKERS_KEY {
            self.trackers = Some(whole(value, decode_trackers)?);
        } else {
            return Some(false);
        }
        Some(true)
    }

    /// The live versions, oldest first, and the number of the one that this node reads from.
    pub(crate) fn live(
        self,
        cluster: &Cluster,
        name: &NodeName,
        id: NodeId,
    ) -> Option<(Vec<Arc<Placement>>, u32)> {
        let ring = self.ring(cluster, name, id)?;
        Some((ring.chain.live().to_vec(), ring.own.sync_ack.number))
    }

    /// Rebuilds the ring from the oldest version and its descendants. `None` if that version is missing.
    fn ring(self, cluster: &Cluster, name: &NodeName, id: NodeId) -> Option<Ring> {
        let Self { mut versions, oldest, trackers } = self;
        versions.cold_sort_by_key(|version| version.tag);
        let first = cluster.first.tag;
        let oldest = match oldest.filter(|oldest| *oldest != first) {
            None => Arc::clone(&cluster.first),
            Some(tag) => {
                let at = versions.iter().position(|version| version.tag == tag)?;
                Arc::new(versions.swap_remove(at))
            }
        };
        // `swap_remove` has disturbed the order, and the chain takes a version only after its parent.
        versions.cold_sort_by_key(|version| version.tag);
        let mut ring = Ring::new(oldest, name.clone(), id);
        versions.into_iter().for_each(|version| ring.chain.take(Arc::new(version)));
        // A disk with a new node ID must not claim the progress of its old one.
        if let Some(own) = trackers.filter(|own| own.id == id && own.name == *name) {
            ring.own = own;
        }
        let evidence = ring.evidence();
        ring.chain.choose(&evidence);
        Some(ring)
    }
}

fn version_key(tag: PlacementTag) -> Bytes {
    [VERSION_PREFIX, &tag.number.to_be_bytes(), &tag.hash.to_be_bytes()].concat().into()
}

#[derive(Default)]
pub(crate) struct Topology {
    /// None until the cluster is bootstrapped.
    state: Option<(Cluster, Ring)>,
    /// The members that the current ring change waits for: at which version and stage, since when.
    stragglers: SmallMap<NodeName, (PlacementTag, TrackerKind, Mono)>,
    defects: Defects,
}

impl Topology {
    /// Installs a durable cluster. Returns none if its oldest version is missing from `stored`.
    pub(crate) fn install(
        &mut self,
        env: &mut Env,
        cluster: Cluster,
        stored: StoredRing,
    ) -> Option<()> {
        let mut ring = stored.ring(&cluster, &env.identity.name, env.identity.id)?;
        ring.defects = self.defects;
        env.cluster_id = Some(cluster.id);
        self.state = Some((cluster, ring));
        Some(())
    }

    pub(crate) fn seed_defect(&mut self, defect: SeededDefect) {
        self.defects.insert(defect);
        self.state.iter_mut().for_each(|(_, ring)| ring.defects.insert(defect));
    }

    pub(crate) fn cluster(&self) -> Option<&Cluster> {
        self.state.as_ref().map(|(cluster, _)| cluster)
    }

    pub(super) fn ring(&self) -> Option<(&Ring, MemberIds<'_>)> {
        self.state.as_ref().map(|(cluster, ring)| (ring, member_ids_of(cluster)))
    }

    pub(super) fn stragglers(&self) -> &SmallMap<NodeName, (PlacementTag, TrackerKind, Mono)> {
        &self.stragglers
    }

    /// This node's role in the cluster.
    pub(crate) fn standing(&self) -> Option<Standing> {
        self.state.as_ref().map(|(cluster, ring)| cluster.standing(&ring.own.name, ring.own.id))
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.standing() == Some(Standing::Voter)
    }

    /// The live versions, oldest first.
    pub(crate) fn live(&self) -> &[Arc<Placement>] {
        self.state.as_ref().map_or(&[], |(_, ring)| ring.chain.live())
    }

    pub(crate) fn tags(&self) -> Vec<PlacementTag> {
        self.live().iter().map(|version| version.tag).collect()
    }

    pub(crate) fn newest(&self) -> Option<&Arc<Placement>> {
        self.live().last()
    }

    pub(crate) fn newest_tag(&self) -> PlacementTag {
        self.newest().map_or_default(|version| version.tag)
    }

    pub(crate) fn read_version(&self) -> Option<&Arc<Placement>> {
        self.ring().map(|(ring, member_ids)| &ring.chain.live()[ring.reads(member_ids)])
    }

    /// The version that a change would create. On top of an unfinished one, it takes back the moves
    /// that it can, because those may lead to a full disk.
    pub(crate) fn successor(&self, change: &ring::Change) -> Result<Placement, PlanRefused> {
        let (newest, reads) =
            self.newest().zip(self.read_version()).ok_or(PlanRefused::NothingChanges)?;
        newest.next_from(reads, change)
    }

    pub(crate) fn is_changing(&self) -> bool {
        self.live().len() > 1
    }

    /// Whether any live version has this member.
    pub(crate) fn is_in_ring(&self, name: &NodeName) -> bool {
        self.live().iter().any(|version| version.member(name).is_some())
    }

    /// The position of the first version with this member, unless this node has acknowledged it.
    pub(crate) fn unacknowledged_join(&self, name: &NodeName) -> Option<usize> {
        let first = self.live().iter().position(|version| version.member(name).is_some())?;
        (first > self.ring()?.0.acked()).then_some(first)
    }

    /// Whether the current node of a name is reachable or is this node.
    pub(crate) fn is_reachable(&self, peers: &Peers, name: &NodeName) -> bool {
        let Some((cluster, ring)) = &self.state else { return false };
        cluster.ids.get(name).is_some_and(|&id| id == ring.own.id || peers.is_reachable(id))
    }

    /// This node counts only if it is a voter.
    pub(crate) fn reachable_voters(&self, peers: &Peers) -> usize {
        let voters = self.cluster().into_iter().flat_map(|cluster| cluster.ids.keys());
        voters.filter(|name| self.is_reachable(peers, name)).count()
    }

    pub(crate) fn reaches_majority(&self, peers: &Peers) -> bool {
        self.cluster().is_some_and(|cluster| self.reachable_voters(peers) >= cluster.majority())
    }

    /// Whether a node outside the ring has left it, even if it has not said so yet. Only a member
    /// publishes trackers, and one that was dropped without leaving clears them.
    pub(crate) fn has_left(&self, name: &NodeName, id: NodeId) -> bool {
        let trackers = self.ring().and_then(|(ring, _)| ring.heard.of(name, id));
        trackers.is_some_and(|it| it.left || !it.is_blank())
    }

    /// Whether this node has left the ring and has nothing more to hand off.
    pub(crate) fn has_handed_off(&self) -> bool {
        self.state.as_ref().is_some_and(|(cluster, Ring { own, progress, .. })| {
            // A member that was taken out while it joined may never have held a live replica.
            let has_left = own.left || cluster.absences.is_out(&own.name);
            has_left && !self.is_in_ring(&own.name) && progress.waiting == Waiting::default()
        })
    }

    /// The ring with these disks, once the cluster is bootstrapped.
    pub(crate) fn situation(&self, peers: &Peers, disks: situation::Disks) -> Option<Situation> {
        let members = self.cluster()?.ids.keys();
        let down = members.filter(|it| !self.is_reachable(peers, it) && self.is_in_ring(it));
        Some(Situation { disks, down: down.cloned().collect(), ..self.ring_alone()? })
    }

    /// What follows from the log and the versions, whoever is reachable.
    fn ring_alone(&self) -> Option<Situation> {
        let removed = self.cluster()?.removed.iter().filter(|it| self.is_in_ring(it));
        let (live, reads) = (self.live().to_vec(), self.read_version()?.clone());
        Some(Situation {
            removed: removed.cloned().collect(),
            defects: self.defects,
            ..Situation::new(live, reads, SmallMap::new())
        })
    }

    /// See [`Situation::check_earlier_removals`].
    pub(crate) fn check_earlier_removals(
        &self,
        name: &NodeName,
        accept_loss: bool,
    ) -> Result<(), Refusal> {
        self.ring_alone().map_or(Ok(()), |it| it.check_earlier_removals(name, accept_loss))
    }

    /// Appends a durable admission. Returns whether it changed the node ID of its name.
    pub(crate) fn admit(&mut self, env: &mut Env, admission: &Admission) -> bool {
        // Removing a ring member loses a replica of its data.
        let is_loss = admission.removes() && self.is_in_ring(&admission.name);
        let Some((cluster, ring)) = &mut self.state else { return false };
        if !cluster.admit(admission.clone()) {
            return false;
        }
        env.log(
            if is_loss { Level::Warn } else { Level::Info },
            admission.describe(env.identity.id),
        );
        if !admission.reaffirms() {
            ring.heard.forget(&admission.name);
        }
        !admission.reaffirms()
    }

    pub(crate) fn on_progress(&mut self, progress: RingProgress) {
        if let Some((_, ring)) = &mut self.state {
            ring.progress = progress;
        }
    }

    /// All published trackers, in order of name.
    pub(crate) fn trackers(&self) -> Vec<Trackers> {
        let Some((_, ring)) = &self.state else { return Vec::new() };
        let own = Some(&ring.own).filter(|own| own.count > 0);
        let mut all: Vec<Trackers> = ring.heard.all().chain(own).cloned().collect();
        all.cold_sort_by(|a, b| a.name.cmp(&b.name));
        all
    }

    /// The membership log, if it must travel with the live versions. A peer that knows of a member's
    /// removal, but not of its return, would not wait for that member.
    pub(crate) fn log_for_versions(&self) -> Option<Vec<Admission>> {
        let cluster = self.cluster()?;
        // This also matches a removed member that the ring has not dropped yet. Sending the log needlessly is harmless.
        let has_returned = |it: &Admission| it.removes() && self.is_in_ring(&it.name);
        let is_needed = cluster.admissions.iter().any(has_returned);
        is_needed.then(|| cluster.log_to_push().admissions).flatten()
    }

    /// Takes the versions and trackers in a peer's message. Returns the ring's part of the reply.
    pub(crate) fn on_push(&mut self, env: &mut Env, push: &Push, by: &NodeName) -> Push {
        let Some((cluster, ring)) = &mut self.state else { return Push::default() };
        // A version can be taken as the oldest only if this is known first.
        if let Some(&oldest) = push.placements.first() {
            ring.chain.hear_oldest(oldest);
        }
        let mut reply =
            Push { wanted: store_versions(env, ring, &push.tables, by), ..Push::default() };
        for theirs in push.trackers.iter().flatten() {
            // Only a name's current node ID counts. A replaced disk's transfers say nothing about the new one.
            if cluster.ids.get(&theirs.name) == Some(&theirs.id) && theirs.name != ring.own.name {
                ring.heard.hear(theirs);
            }
        }
        let (chain, theirs) = (&ring.chain, &push.placements);
        let is_missing = |tag: &&PlacementTag| {
            tag.number > chain.oldest().tag.number
                && chain.get(**tag).is_none()
                && !ring.incoming.contains(*tag)
        };
        reply.wanted.extend(theirs.iter().filter(is_missing));
        reply.wanted.truncate(LIVE_MAX);
        let is_news = |tag: PlacementTag| {
            theirs.first().is_some_and(|first| tag.number > first.number) && !theirs.contains(&tag)
        };
        let news: Vec<_> = chain.live().iter().filter(|version| is_news(version.tag)).collect();
        if !news.is_empty() {
            // The peer may have to take one of them as its oldest version.
            reply.placements = chain.tags();
        }
        let tables = push.wanted.iter().filter_map(|tag| chain.get(*tag)).chain(news);
        reply.tables = tables.take(LIVE_MAX).map(|version| version.encode().into()).collect();
        if !reply.tables.is_empty() {
            reply.admissions = self.log_for_versions();
        }
        reply
    }

    pub(crate) fn on_versions_durable(&mut self, versions: Vec<Arc<Placement>>) {
        let Some((_, ring)) = &mut self.state else { return };
        for version in versions {
            ring.incoming.remove(&version.tag);
            if ring.skips_to.take_if(|oldest| *oldest == version.tag).is_some() {
                ring.chain = Chain::new(version);
            } else {
                ring.chain.take(version);
            }
        }
    }

    /// Adds a durable version that this node created.
    pub(super) fn add_own_version(&mut self, version: Arc<Placement>) {
        let Some((_, ring)) = &mut self.state else { return };
        ring.chain.take(version);
        ring.chain.choose(&ring.evidence());
    }

    /// Chooses among competing versions by the published trackers.
    pub(crate) fn choose_versions(&mut self, env: &mut Env) {
        let Some((_, ring)) = self.state.as_mut().filter(|(_, ring)| ring.chain.has_successors())
        else {
            return;
        };
        let (before, evidence) = (ring.chain.newest().tag, ring.evidence());
        if ring.chain.choose(&evidence) {
            let (after, lost) = (ring.chain.newest().tag, ring.chain.lost().count());
            let sentence = format!(
                "placement version {after} follows {before}; {lost} competing versions were \
                     discarded"
            );
            env.log(Level::Info, sentence);
        }
    }

    /// Writes a retirement or this node's new trackers, one at a time. It acknowledges no version
    /// beyond the position `ack_limit`.
    pub(crate) fn advance(&mut self, env: &mut Env, ack_limit: usize) {
        let Some((cluster, ring)) = self.state.as_mut().filter(|(_, ring)| !ring.writing) else {
            return;
        };
        let member_ids = member_ids_of(cluster);
        if let Some(oldest) = ring.retires(member_ids).filter(|_| ring.skips_to.is_none()) {
            let own = ring.leaves(oldest, member_ids);
            // One batch, so that no crash leaves this node outside the ring without the record that it has left.
            let changes = retire(oldest, ring.chain.gone_before(oldest))
                .chain(own.iter().map(put_trackers))
                .collect();
            ring.writing = true;
            env.persist(changes, Pending::Retired(oldest, own));
        } else if let Some(next) = ring.advance(member_ids, ack_limit) {
            (ring.writing, ring.pledged) = (true, next.sync_ack);
            env.persist(vec![put_trackers(&next)], Pending::Trackers(next));
        }
    }

    /// Records which members the current ring change waits for.
    pub(crate) fn track_stragglers(&mut self, now: Mono) {
        let before = std::mem::take(&mut self.stragglers);
        let Some((cluster, ring)) =
            self.state.as_ref().filter(|(_, ring)| ring.chain.live().len() > 1)
        else {
            return;
        };
        let (member_ids, live) = (member_ids_of(cluster), ring.chain.live());
        let newest = live.len() - 1;
        // A stage begins for all when the one before it is over for all.
        let stage = if ring.all_acked(member_ids) < newest {
            TrackerKind::Ack
        } else if ring.reads(member_ids) < newest {
            TrackerKind::Sync
        } else {
            TrackerKind::SyncAck
        };
        let tag = live[newest].tag;
        for name in live.iter().flat_map(|version| &version.members).map(|member| &member.name) {
            if ring.reached(name, stage, member_ids) < newest {
                let known = before.get(name).filter(|(t, s, _)| (*t, *s) == (tag, stage));
                self.stragglers.insert(name.clone(), known.copied().unwrap_or((tag, stage, now)));
            }
        }
    }

    pub(crate) fn on_trackers_durable(&mut self, env: &mut Env, peers: &Peers, own: Trackers) {
        let Some((_, ring)) = &mut self.state else { return };
        (ring.writing, ring.own) = (false, own.clone());
        peers.broadcast(env, &Push { trackers: Some(vec![own]), ..Push::default() });
    }

    /// The retirement of all versions before `oldest` is durable.
    pub(crate) fn on_retired(&mut self, env: &mut Env, oldest: PlacementTag) {
        let Some((_, ring)) = &mut self.state else { return };
        ring.writing = false;
        ring.chain.retire_before(oldest);
        let members = ring.chain.oldest().members.len();
        let sentence = format!(
            "placement version {} ({:016x}) is now the oldest in use: {members} members",
            oldest.number, oldest.hash
        );
        env.log(Level::Info, sentence);
    }
}

fn member_ids_of(cluster: &Cluster) -> MemberIds<'_> {
    MemberIds { ids: &cluster.ids, removed: &cluster.removed }
}

/// Writes the new versions among `tables`, which lists parents first. Returns missing parents.
fn store_versions(
    env: &mut Env,
    ring: &mut Ring,
    tables: &[Bytes],
    by: &NodeName,
) -> Vec<PlacementTag> {
    // The real chain takes a version only once it is durable, or a crash could forget one that this node has acked.
    let mut chain = ring.chain.clone();
    let (mut changes, mut taken, mut wanted) = (Vec::new(), Vec::new(), Vec::new());
    for table in tables {
        let Ok(version) = Placement::decode(table).map(Arc::new) else {
            env.refuse(by.as_str(), "it sent a placement version that cannot be decoded");
            continue;
        };
        match chain.judge(&version) {
            // It is being written already. The copy of the chain still needs it, to accept its successors.
            Ok(_) if ring.incoming.contains(&version.tag) => chain.take(version),
            Ok(Taken::Successor) => {
                changes.push(put_version(&version));
                chain.take(Arc::clone(&version));
                taken.push(version);
            }
            // This node has missed entire changes. It replaces all its versions in one batch.
            Ok(Taken::Oldest) if ring.skips_to.is_none() => {
                changes.push(put_version(&version));
                changes.extend(retire(version.tag, chain.all_held()));
                ring.skips_to = Some(version.tag);
                chain = Chain::new(Arc::clone(&version));
                taken.push(version);
            }
            Err(NotTaken::Orphan(parent)) => wanted.push(parent),
            Err(NotTaken::Misshapen) => {
                env.refuse(by.as_str(), "it sent a placement version of another ring");
            }
            // A later exchange brings it again, after the pending skip or a retirement.
            Ok(Taken::Oldest) | Err(NotTaken::Known | NotTaken::TooMany) => {}
        }
    }
    if !taken.is_empty() {
        ring.incoming.extend(taken.iter().map(|version| version.tag));
        env.persist(changes, Pending::Versions(taken));
    }
    wanted
}

pub(super) fn put_version(version: &Placement) -> Change {
    put(version_key(version.tag), |out| *out = version.encode())
}

fn put_trackers(own: &Trackers) -> Change {
    put(TRACKERS_KEY, |out| encode_trackers(own, out))
}

/// The changes that make `oldest` the oldest version and delete the versions `gone`.
fn retire(oldest: PlacementTag, gone: Vec<PlacementTag>) -> impl Iterator<Item = Change> {
    let deletions = gone.into_iter().map(|tag| delete(version_key(tag)));
    std::iter::once(put(OLDEST_KEY, |out| encode_tag(oldest, out))).chain(deletions)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::control::interface::ControlEffect;
    use crate::control::tests::fixtures;

    /// A node that holds the first two of four versions, and its disk.
    struct Sleeper {
        topology: Topology,
        env: Env,
        versions: Vec<Arc<Placement>>,
        disk: BTreeMap<Bytes, Bytes>,
    }

    impl Sleeper {
        fn new() -> Self {
            let (topology, env) = (fixtures::topology(), fixtures::env());
            let mut versions = topology.live().to_vec();
            for weight in 2..5 {
                let reweighed = vec![(fixtures::name(1), weight)];
                let change = ring::Change { reweighed, ..Default::default() };
                versions.push(Arc::new(versions.last().unwrap().next(&change).unwrap()));
            }
            let mut node = Self { topology, env, versions, disk: BTreeMap::new() };
            node.hear(0, Some(1));
            node.sync();
            node
        }

        /// A peer names its oldest version, and may send a table.
        fn hear(&mut self, oldest: usize, table: Option<usize>) {
            let tables = table.iter().map(|at| self.versions[*at].encode().into()).collect();
            let push =
                Push { placements: vec![self.versions[oldest].tag], tables, ..Push::default() };
            self.topology.on_push(&mut self.env, &push, &fixtures::name(2));
            self.topology.advance(&mut self.env, 0);
        }

        /// Completes all writes. A restart must then find the oldest version that is in use.
        fn sync(&mut self) {
            let mut effects = Vec::new();
            self.env.end_step(&mut effects);
            for effect in effects {
                let ControlEffect::Persist(_, changes) = effect else { continue };
                for Change { key, value, .. } in changes {
                    match value {
                        Some(value) => self.disk.insert(key, value),
                        None => self.disk.remove(&key),
                    };
                }
            }
            while let Some(write) = self.env.persistence.complete(u64::MAX) {
                match write {
                    Pending::Versions(versions) => self.topology.on_versions_durable(versions),
                    Pending::Retired(oldest, _) => self.topology.on_retired(&mut self.env, oldest),
                    _ => panic!("an unexpected write"),
                }
            }
            self.topology.choose_versions(&mut self.env);
            let mut stored = StoredRing::default();
            self.disk.iter().for_each(|(key, value)| assert!(stored.read(key, value).unwrap()));
            let found = stored.live(&fixtures::cluster(), &fixtures::name(1), NodeId(1));
            assert_eq!(
                found.expect("the oldest version is stored").0[0].tag,
                self.topology.tags()[0]
            );
        }
    }

    #[test]
    fn a_restart_finds_the_oldest_version_whatever_peers_say_during_a_write() {
        let pushes =
            (0..4).flat_map(|oldest| [None, Some(2), Some(3)].map(|table| (oldest, table)));
        for first in pushes.clone() {
            for second in pushes.clone() {
                let mut node = Sleeper::new();
                node.hear(first.0, first.1);
                node.hear(second.0, second.1);
                node.sync();
                for _ in 0..2 {
                    node.hear(3, Some(3));
                    node.sync();
                }
                assert_eq!(node.topology.tags(), [node.versions[3].tag], "{first:?} {second:?}");
            }
        }
    }

    #[test]
    fn a_second_removal_needs_consent_while_the_first_is_unfinished() {
        let (mut topology, second) = (fixtures::topology(), fixtures::name(2));
        assert!(topology.admit(&mut fixtures::env(), &fixtures::removal(3)));
        assert!(topology.check_earlier_removals(&second, false).is_err());
        assert_eq!(topology.check_earlier_removals(&second, true), Ok(()));
    }
}
