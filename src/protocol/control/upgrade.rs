//! Rolling upgrades: how the members agree to raise the cluster feature level.
//!
//! A node announces the highest level that it offers. It then takes three steps. Each step is
//! durable before it is announced, and needs the previous step from the running process of every
//! member:
//!
//! ```text
//!   offered ──▶ prepared ───────────▶ committed ─────────────▶ active
//!               older builds cannot   older builds are         workers write
//!               open the directory    refused at the hello     the new formats
//! ```
//!
//! *Safety.* A level is active only after every member has committed to it. A committed node keeps
//! streams only to committed nodes and to prepared members. So new formats reach no older build,
//! and no directory that an older build can open. This also covers a node that receives a new
//! record before it learns that the level is active.
//!
//! *Rollback.* No node commits before every member has prepared. So a member that offers a level
//! and is rolled back before it prepares is never locked out.
//!
//! *Late arrivals.* A committed node states its level in its hello and in its rejections. A joining
//! node or a replacement disk commits when it reads that, and connects again. Such a node can also
//! be the only one that has committed, while the members wait for it. A prepared member therefore
//! follows the hello of any node of its cluster.
//!
//! *Bootstrap.* Initial members have no data to roll back. They skip the prepare step, and they
//! create the cluster only after the level is active.
//!
//! *The floor.* Every hello requires at least [`FeatureLevel::OLDEST`]. A directory from below that
//! level takes all three steps at once: see [`super::level_floor`].

use coterie_base::{Boot, ColdSort as _, Mono, NodeId, NodeName, SmallMap};

use super::cluster::Cluster;
use super::connections::peers::{PEERS_MAX, Peer, PeerFeatures, Peers};
use super::env::Env;
use super::interface::{ControlError, Level};
use super::level_floor::LevelFloor;
use super::persistence::Pending;
use super::rejection::{Detail, Rejection, RejectionCode};
use super::wire::encoding::{put, whole};
use super::wire::features::{Announcement, Requirement, Steps};
use super::wire::messages::{ControlMessage, Hello};
use crate::step::{Change, Space};
use crate::wire;
use crate::wire::FeatureLevel;

/// Where a node stores its [`Steps`]. The key is absent in a new directory, and at level 0.
pub(crate) const FEATURE_KEY: &[u8] = b"control/feature";
/// Asks a peer for its announcement. It travels as the answer to a challenge that nobody made.
pub(crate) const PROBE: Boot = Boot(u64::from_le_bytes(*b"features"));

/// Every joining node is rejected once, and then commits. Only a process that is still rejected
/// after this long is worth a warning.
const COMMIT_MICROS: u64 = 3_000_000;
/// A version conflict counts for this long. Nodes dial each other at least once a second.
const CONFLICT_MICROS: u64 = 10_000_000;

/// The feature level that the data directory must be marked with before `changes` are stored.
pub fn level_to_store(changes: &[Change]) -> Option<FeatureLevel> {
    let is_steps = |change: &&Change| change.space == Space::Meta && change.key == FEATURE_KEY;
    let value = changes.iter().rfind(is_steps)?.value.as_ref()?;
    whole(value, Steps::decode).map(|steps| steps.prepared)
}

/// One node's view of the cluster feature level.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeatureReport {
    /// The level whose formats this node writes.
    pub level: u16,
    /// The highest level that this build supports.
    pub supported: u16,
    /// A build must support this level to open the node's data directory.
    pub required: u16,
    /// Why `level` is below `supported`, one reason for each node that holds it back.
    pub blockers: Vec<String>,
}

/// This node's part in raising the feature level.
pub(crate) struct Upgrade {
    /// The lowest level at which this build serves.
    oldest: FeatureLevel,
    /// The highest level that this build can read and write.
    supported: FeatureLevel,
    /// The format version of this build's message envelopes.
    envelope: u8,
    /// `upgrade.max_feature_level`.
    limit: Option<FeatureLevel>,
    durable: Steps,
    /// `durable`, plus the steps that are being written.
    requested: Steps,
    /// Why this build cannot work with its cluster, and when that was last seen.
    conflict: Option<(String, Mono)>,
    /// When each process was first rejected for its feature level.
    rejected: SmallMap<Boot, Mono>,
    pub(super) floor: LevelFloor,
}

impl Upgrade {
    pub(crate) fn new(supported: FeatureLevel) -> Self {
        Self {
            oldest: FeatureLevel::OLDEST,
            supported,
            envelope: wire::FORMAT,
            limit: None,
            durable: Steps::NONE,
            requested: Steps::NONE,
            conflict: None,
            rejected: SmallMap::new(),
            floor: LevelFloor::default(),
        }
    }

    /// Restores the steps that this disk has taken.
    pub(crate) fn restore(&mut self, steps: Steps) -> Result<(), ControlError> {
        if steps.prepared > self.supported {
            return Err(ControlError::Config(format!(
                "the data directory is at feature level {}, but this build supports only levels up \
                 to {}: run a newer build",
                steps.prepared, self.supported
            )));
        }
        (self.durable, self.requested) = (steps, steps);
        Ok(())
    }

    /// The level whose formats the workers may write.
    pub(crate) fn level(&self) -> FeatureLevel {
        self.durable.active
    }

    /// Whether the directory has yet to be raised to the oldest level. Until then, the node accepts no
    /// stream and publishes no view.
    pub(crate) fn is_below_floor(&self) -> bool {
        self.level() < self.oldest
    }

    /// Whether a peer that requires this runs below the oldest level.
    pub(crate) fn is_older(&self, theirs: Option<Requirement>) -> bool {
        theirs.is_none_or(|it| it.level < self.oldest)
    }

    pub(crate) fn raise_to_floor(&mut self, env: &mut Env) {
        self.take_steps(env, Steps::activated(self.oldest));
    }

    fn offered(&self) -> FeatureLevel {
        self.limit.map_or(self.supported, |limit| limit.min(self.supported))
    }

    pub(crate) fn set_limit(&mut self, limit: FeatureLevel) {
        self.limit = Some(limit);
    }

    /// Pretends to be another build.
    #[cfg(test)]
    pub(crate) fn imitate(&mut self, oldest: FeatureLevel, envelope: u8) {
        (self.oldest, self.envelope) = (oldest, envelope);
    }

    /// Asks a peer again while the level can still rise, in case an announcement was lost.
    pub(crate) fn probe(&self, env: &mut Env, peers: &Peers, id: NodeId) {
        if self.level() < self.supported {
            peers.send(env, id, ControlMessage::Alive(PROBE));
        }
    }

    /// Sends this node's announcement. A peer gets it on every new stream, and after every step.
    pub(crate) fn announce(&self, env: &mut Env, peers: &Peers, to: NodeId) {
        let (supported, offered, steps) = (self.supported, self.offered(), self.durable);
        peers.send(env, to, ControlMessage::Features(Announcement { supported, offered, steps }));
    }

    pub(crate) fn on_announcement(
        &mut self,
        env: &mut Env,
        peers: &mut Peers,
        cluster: Option<&Cluster>,
        from: NodeId,
        announcement: Announcement,
        is_bootstrapping: bool,
    ) {
        let announced = features_of(peers, from).announced;
        // Two streams can reorder messages, and steps are never taken back.
        let steps = announcement.steps.join(announced.map_or(Steps::NONE, |known| known.steps));
        let announced = Some(Announcement { steps, ..announcement });
        peers.set_features(from, PeerFeatures { announced, is_bootstrapping });
        // An active level proves that every member has committed to it, so this node takes all steps at once.
        if speaks_for(cluster, from) && steps.active <= self.supported {
            self.take_steps(env, Steps::activated(steps.active));
        }
    }

    /// Takes the next step if every member has taken the previous one.
    pub(crate) fn advance(&mut self, env: &mut Env, peers: &Peers, cluster: Option<&Cluster>) {
        let is_bootstrapping = cluster.is_none();
        let is_outsider = is_bootstrapping && !env.is_initial_member(&env.identity.name);
        if self.requested.active == self.supported || is_outsider {
            return;
        }
        let (mut offered, mut slowest) = (self.offered(), self.durable);
        for (_, peer) in other_members(env, peers, cluster) {
            // Every member must be connected, because one that is down may return with an older build.
            let Some(features) = peer.map(|peer| peer.features) else { return };
            let Some(theirs) = features.announced else { return };
            // An empty disk in an existing cluster does not know all the members yet.
            if is_bootstrapping && !features.is_bootstrapping {
                return;
            }
            (offered, slowest) = (offered.min(theirs.offered), slowest.meet(theirs.steps));
        }
        // Commit only to what all have prepared, or a member that is rolled back would be locked out. Activate only
        // what all have committed to, or a new format could reach an older build.
        let committed = if is_bootstrapping { offered } else { offered.min(slowest.prepared) };
        let next = Steps { prepared: offered, committed, ..Steps::NONE };
        self.take_steps(env, next.join(Steps::activated(slowest.committed)));
    }

    /// Whether the initial members must activate a level before they create the cluster.
    pub(crate) fn delays_bootstrap(&self, env: &Env, peers: &Peers) -> bool {
        let level = self.level();
        let can_rise = |peer: &Peer| peer.features.announced.is_none_or(|it| it.offered > level);
        self.offered() > level
            && other_members(env, peers, None).all(|(_, peer)| peer.is_none_or(can_rise))
    }

    /// The steps are durable, and the directory format was raised before them. Returns whether the
    /// active level has risen.
    pub(crate) fn on_durable(
        &mut self,
        env: &mut Env,
        peers: &mut Peers,
        cluster: Option<&Cluster>,
        steps: Steps,
    ) -> bool {
        let before = std::mem::replace(&mut self.durable, steps);
        // The streams close before the announcement, because peers may activate the level as soon as they hear it.
        if steps.committed > before.committed {
            disconnect_unprepared(env, peers, cluster, steps.committed);
        }
        for id in peers.connected() {
            self.announce(env, peers, id);
        }
        if steps.active > before.active {
            let line = format!(
                "the cluster feature level is now {}; builds that do not support it can no longer \
                 run in this cluster",
                steps.active
            );
            env.log(Level::Info, line);
            self.warn_of_ignored_limit(env);
        }
        steps.active > before.active
    }

    /// Tells the operator if `upgrade.max_feature_level` comes too late.
    pub(crate) fn warn_of_ignored_limit(&self, env: &mut Env) {
        let level = self.level();
        if let Some(limit) = self.limit.filter(|limit| *limit < level) {
            let line = format!(
                "upgrade.max_feature_level = {limit} has no effect: the cluster is already at \
                 feature level {level}, and the level never falls"
            );
            env.log(Level::Warn, line);
        }
    }

    fn take_steps(&mut self, env: &mut Env, steps: Steps) {
        let steps = steps.join(self.requested);
        if steps != self.requested {
            self.requested = steps;
            env.persist(vec![put(FEATURE_KEY, |out| steps.encode(out))], Pending::Features(steps));
        }
    }

    /// What this node requires of its peers.
    pub(crate) fn requirement(&self) -> Requirement {
        Requirement { level: self.durable.committed.max(self.oldest), envelope: self.envelope }
    }

    /// Checks that the sender of a hello requires the same as this node, and that this node is at
    /// that level.
    pub(crate) fn check_hello(
        &mut self,
        env: &mut Env,
        cluster: Option<&Cluster>,
        hello: &Hello,
    ) -> Result<(), Rejection> {
        let mine = self.requirement();
        if hello.requirement != Some(mine) {
            // A non-member is followed only to a level that this node has prepared, which no older build can open
            // anyway. The hello is rejected in any case, and the peers connect again once their requirements are equal.
            let is_credible = |theirs: &Requirement| {
                speaks_for(cluster, hello.record.descriptor.id)
                    || theirs.level <= self.durable.prepared
            };
            if let Some(theirs) = hello.requirement.filter(is_credible) {
                self.meet_requirement(env, theirs);
            }
            return Err(Rejection::level_required(env.identity.id, mine));
        }
        if self.is_below_floor() {
            return Err(RejectionCode::Later.with("this node is still raising its data directory"));
        }
        Ok(())
    }

    /// Whether a rejection only tells a newly seen process which level to commit to.
    pub(crate) fn is_first_notice(&mut self, env: &Env, hello: &Hello, why: &Rejection) -> bool {
        if !matches!(why.detail, Some(Detail::Level { .. })) {
            return false;
        }
        let (now, rejected) = (env.now.mono, &mut self.rejected);
        if rejected.len() >= PEERS_MAX {
            rejected.clear();
        }
        now.micros_since(*rejected.entry(hello.record.boot).or_insert(now)) < COMMIT_MICROS
    }

    /// Follows the requirement in a peer's rejection, but only if this node has dialled that peer. Returns false if the
    /// caller must still handle the rejection.
    pub(crate) fn on_rejection(
        &mut self,
        env: &mut Env,
        cluster: Option<&Cluster>,
        detail: Option<Detail>,
        was_dialled: bool,
    ) -> bool {
        let Some(Detail::Level { by, requirement }) = detail else {
            return false;
        };
        if was_dialled && speaks_for(cluster, by) {
            self.meet_requirement(env, requirement);
        }
        // The caller warns only of a dialled non-member that requires at least this node's level. A lower level is
        // routine, because an empty node is at the oldest level until it has read this node's hello.
        !was_dialled || speaks_for(cluster, by) || requirement.level < self.requirement().level
    }

    /// Why this build cannot work with a member that it met recently.
    pub(crate) fn conflict(&self, env: &Env) -> Option<String> {
        let (why, seen) = self.conflict.as_ref()?;
        env.is_within(*seen, CONFLICT_MICROS).then(|| why.clone())
    }

    /// Commits to the level that a member requires, or records why this build cannot.
    fn meet_requirement(&mut self, env: &mut Env, Requirement { level, envelope }: Requirement) {
        // Following an older node would raise the format of a directory that is older still.
        if level < self.oldest {
            return;
        }
        let why = if level > self.supported {
            format!(
                "incompatible build: the cluster is at feature level {level}, but this build \
                 supports only levels up to {}; upgrade this node",
                self.supported
            )
        } else if envelope != self.envelope {
            format!(
                "incompatible build: a member uses message format {envelope}, but this build uses \
                 format {}; run compatible builds on all nodes",
                self.envelope
            )
        } else {
            let steps = Steps { prepared: level, committed: level, ..Steps::NONE };
            return self.take_steps(env, steps);
        };
        let now = env.now.mono;
        let last = self.conflict.replace((why.clone(), now));
        if last.is_none_or(|(_, seen)| now.micros_since(seen) >= CONFLICT_MICROS) {
            env.log(Level::Warn, why);
        }
    }

    pub(crate) fn report(
        &self,
        env: &Env,
        peers: &Peers,
        cluster: Option<&Cluster>,
    ) -> FeatureReport {
        let can_rise = self.level() < self.supported && !self.is_below_floor();
        FeatureReport {
            level: self.level().0,
            supported: self.supported.0,
            required: self.requested.prepared.0,
            blockers: if can_rise { self.blockers(env, peers, cluster) } else { Vec::new() },
        }
    }

    fn blockers(&self, env: &Env, peers: &Peers, cluster: Option<&Cluster>) -> Vec<String> {
        let level = self.level();
        let blocker = |supported: FeatureLevel, offered: FeatureLevel| {
            if supported <= level {
                return Some(format!("runs a build that supports only level {supported}"));
            }
            (offered <= level).then(|| format!("has upgrade.max_feature_level = {offered}"))
        };
        let own = (&env.identity.name, blocker(self.supported, self.offered()));
        let others = other_members(env, peers, cluster).map(|(name, peer)| {
            let why = match peer.and_then(|peer| peer.features.announced) {
                None => Some("is not connected".to_owned()),
                Some(theirs) => blocker(theirs.supported, theirs.offered),
            };
            (name, why)
        });
        let all = others.chain([own]).filter_map(|(name, why)| Some(format!("{name} {}", why?)));
        let mut all: Vec<String> = all.collect();
        all.cold_sort();
        all
    }
}

fn features_of(peers: &Peers, id: NodeId) -> PeerFeatures {
    peers.get(id).map_or_default(|peer| peer.features)
}

/// Closes the streams that a committed node must not keep. Their peers connect again, and then
/// commit or are refused.
fn disconnect_unprepared(
    env: &mut Env,
    peers: &mut Peers,
    cluster: Option<&Cluster>,
    level: FeatureLevel,
) {
    let members = other_members(env, peers, cluster).filter_map(|(_, peer)| peer);
    let members: Vec<NodeId> = members.map(|peer| peer.record.descriptor.id).collect();
    for id in peers.connected() {
        let features = features_of(peers, id);
        let steps = features.announced.map_or(Steps::NONE, |theirs| theirs.steps);
        // A member that is one step behind keeps its stream, because its directory is already closed to older builds.
        // Initial members skip that step.
        let is_next = steps.prepared >= level || (cluster.is_none() && features.is_bootstrapping);
        if steps.committed < level && !(is_next && members.contains(&id)) {
            let why = format!("reconnect at feature level {level}");
            peers.disconnect(env, id, &RejectionCode::Later.with(why));
        }
    }
}

/// Every member but this node, with its process if that is connected. Before the bootstrap,
/// these are the initial members.
fn other_members<'a>(
    env: &'a Env,
    peers: &'a Peers,
    cluster: Option<&'a Cluster>,
) -> impl Iterator<Item = (&'a NodeName, Option<&'a Peer>)> {
    let members = cluster.into_iter().flat_map(|cluster| &cluster.ids);
    let members = members
        .filter(|(_, id)| **id != env.identity.id)
        .map(|(name, id)| (name, peers.get(*id).filter(|peer| peer.is_connected())));
    let initial = if cluster.is_some() { &[][..] } else { &env.config.founders[..] };
    let mut by_name = SmallMap::new();
    for (_, peer) in peers.iter().filter(|(_, peer)| cluster.is_none() && peer.is_connected()) {
        by_name.entry(&peer.record.descriptor.name).or_insert(peer);
    }
    let initial = initial.iter().filter(|name| **name != env.identity.name);
    let initial = initial.map(move |name| (name, by_name.get(name).copied()));
    members.chain(initial)
}

/// Whether this node takes a peer's word for the cluster's level. A stray node from another
/// cluster of the same name must not end this cluster's rollback window.
fn speaks_for(cluster: Option<&Cluster>, id: NodeId) -> bool {
    cluster.is_none_or(|cluster| cluster.is_voter(id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::tests::fixtures;

    const NEXT: FeatureLevel = FeatureLevel(FeatureLevel::NEWEST.0 + 1);

    #[test]
    fn only_a_member_can_make_this_node_commit_to_a_level() {
        let (env, cluster) = (&mut fixtures::env(), fixtures::cluster());
        let requirement = Requirement { level: NEXT, envelope: wire::FORMAT };
        for (by, commits) in [(NodeId(9), false), (NodeId(2), true)] {
            let detail = Some(Detail::Level { by, requirement });
            Upgrade::new(NEXT).on_rejection(env, Some(&cluster), detail, true);
            assert_eq!(env.persistence.complete(1).is_some(), commits);
        }
    }

    #[test]
    fn only_a_prepared_member_follows_a_newcomer_that_has_committed() {
        let level = NEXT;
        for prepared in [FeatureLevel::NEWEST, level] {
            let (env, mut upgrade) = (&mut fixtures::env(), Upgrade::new(NEXT));
            upgrade.restore(Steps { prepared, ..Steps::activated(FeatureLevel::NEWEST) }).unwrap();
            let hello = Hello {
                cluster_name: env.config.cluster_name.clone(),
                cluster: None,
                record: fixtures::record(9),
                epoch: 1,
                wall: env.now.wall,
                requirement: Some(Requirement { level, envelope: wire::FORMAT }),
            };
            assert!(upgrade.check_hello(env, Some(&fixtures::cluster()), &hello).is_err());
            assert_eq!(upgrade.requested.committed, prepared);
        }
    }
}
