//! Keeps a damaged data directory from passing for a new one.
//!
//! A node that has quarantined its engine knows no cluster, like a node on its first start. An empty
//! cluster on such directories would report every key as missing. So a directory with any trace of a
//! past refuses `coterie init`. It joins only a cluster that a peer knows, and only that of its
//! quarantined engine.
//!
//! A directory has a *past* if it has belonged to a cluster, or has lost writes. The flag `Replacement::has_past` is
//! narrower: it says that the engine now in use still holds the data of an earlier node ID. A *fingerprint* is a hash
//! of the initial members' node IDs, which identifies a cluster.
//!
//! If too few intact members are left to admit the node, `recovery.accept_rollback` ends the wait:
//!
//! 1. At startup, the driver asks [`needs_recovery`], and recovers what is readable.
//! 2. [`recovered_entries`] make the directory a rolled-back copy of its former disk.
//! 3. The cluster resumes as it does from snapshots: see [`super::lost_majority`].
//! 4. If no directory remembers the membership, the initial members bootstrap with their data.
//!    The setting is their consent, so they need no `coterie init`.

use std::collections::BTreeSet;

use bytes::Bytes;
use coterie_base::{NodeId, NodeName, Wall};

use super::consent::{Consent, EXPIRED_KEY};
use super::fencing::{NEW_ID_KEY, REMOVED_KEY, forget, stored_replacement};
use crate::control::bootstrap::Bootstrap;
use crate::control::cluster::{BOOTSTRAPPED_KEY, Cluster};
use crate::control::connections::peers::{PEERS_MAX, Peers};
use crate::control::env::Env;
use crate::control::not_ready::{Cause, NotReady};
use crate::control::rejection::{Rejection, RejectionCode};
use crate::control::stored::StoredCluster;
use crate::control::wire::messages::Bootstrapped;
use crate::step::{Change, Space};

/// How long a recovered node looks for a member that knows the cluster before it may bootstrap.
const SEARCH_MICROS: u64 = 5_000_000;

/// How to end the wait of a damaged node, as the end of a sentence.
pub(crate) const HOW_TO_RECOVER: &str = "keep the data directories as they are, and restart every \
    node with `--set recovery.accept_rollback=true`, which recovers what is still readable and \
    logs what is missing";

/// The control entries of a disk, sorted by key.
pub type Entries = [(Bytes, Bytes)];

/// What is known about a data directory's former cluster, apart from its control entries.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traces {
    /// The cluster had other members than the initial ones, or more members than replicas.
    pub was_resized: bool,
    /// The cluster's fingerprint, if a quarantined engine has it.
    pub fingerprint: Option<u128>,
    /// Builds from below the oldest feature level can still open the directory.
    pub has_older_format: bool,
}

/// The restrictions on a node whose data directory is not new.
#[derive(Default)]
pub(crate) struct Past {
    /// The directory has belonged to a cluster, or has lost writes.
    exists: bool,
    traces: Traces,
    /// The peers whose bootstrap record is that of another cluster.
    foreign: BTreeSet<NodeId>,
}

impl Past {
    pub(crate) fn found(traces: Traces) -> Self {
        Self { exists: true, traces, foreign: BTreeSet::new() }
    }

    pub(crate) fn exists(&self) -> bool {
        self.exists
    }

    pub(crate) fn has_older_format(&self) -> bool {
        self.traces.has_older_format
    }

    /// Whether this node may take part in a bootstrap.
    pub(crate) fn allows_bootstrap(&self, env: &Env, peers: &Peers, consent: &Consent) -> bool {
        !self.exists
            || (consent.rollback
                && self.can_bootstrap(env, peers)
                && !env.is_within(env.started_at, SEARCH_MICROS))
    }

    /// Rejects a peer whose bootstrap record is not that of the quarantined engine. With consent, the
    /// engine has been recovered, so a node that still knows no cluster may join any.
    pub(crate) fn check_cluster(
        &mut self,
        env: &Env,
        consent: &Consent,
        peer: NodeId,
        record: &Bootstrapped,
    ) -> Result<(), Rejection> {
        let must_match = env.cluster_id.is_none() && !consent.rollback;
        let Some(ours) = self.traces.fingerprint.filter(|_| must_match) else { return Ok(()) };
        let theirs = Cluster::read(record.clone(), &env.config.cluster_name);
        if theirs.is_some_and(|theirs| theirs.fingerprint() != ours) {
            if self.foreign.len() >= PEERS_MAX {
                self.foreign.pop_first();
            }
            self.foreign.insert(peer);
        }
        self.check_peer(env, peer)
    }

    /// Rejects a peer that [`Self::check_cluster`] has rejected. In a handshake, that tells the peer
    /// why, and slows its reconnects.
    pub(crate) fn check_peer(&self, env: &Env, peer: NodeId) -> Result<(), Rejection> {
        if !self.foreign.contains(&peer) {
            return Ok(());
        }
        Err(RejectionCode::Stranger
            .with(format!("{} has a quarantined engine of another cluster", env.identity.name)))
    }

    /// Why a node that knows no cluster waits. `old` is the node ID that it has had.
    pub(crate) fn explain(
        &self,
        env: &Env,
        peers: &Peers,
        consent: &Consent,
        bootstrap: &Bootstrap,
        old: NodeId,
    ) -> Option<NotReady> {
        if !self.exists() || env.cluster_id.is_some() {
            return None;
        }
        let damaged = "its data directory is damaged or incomplete";
        let alone = "no reachable node knows its cluster. It does not start an empty one";
        let why = if consent.rollback && self.can_bootstrap(env, peers) {
            Cause::Replacing.with(format!(
                "it has recovered what is readable, but not the cluster's membership, and is {}",
                bootstrap.not_ready(env)?
            ))
        } else if consent.rollback {
            Cause::Replacing.with(format!(
                "{damaged}, and {alone}. Start the other members. If no directory remembers the \
                 cluster, stop the nodes and save their data with `coterie salvage`"
            ))
        } else if !self.foreign.is_empty() {
            Cause::NeedsRollbackConsent.with(format!(
                "{damaged}, and its quarantined engine is from another cluster than the one that \
                 it reaches. To join that one, move forgotten-N away, restart the node, and get \
                 its data back with `coterie salvage`. To resume the earlier cluster, stop the \
                 nodes of the other one, and restart the rest with `--set recovery.accept_rollback=true`"
            ))
        } else {
            Cause::NeedsRollbackConsent.with(format!(
                "{damaged}, and {alone}. Start the other members, or mount the original volume. \
                 Otherwise {HOW_TO_RECOVER}"
            ))
        };
        Some(why.while_replacing(&env.identity.name, old))
    }

    /// Whether the initial members are the whole cluster, and each replicates every partition. Otherwise
    /// a new first placement could leave out data. Earlier releases did not record a resizing, so any
    /// other node counts as one.
    fn can_bootstrap(&self, env: &Env, peers: &Peers) -> bool {
        let names = peers.iter().map(|(_, peer)| &peer.record.descriptor.name);
        !self.traces.was_resized
            && env.config.founders.len() <= usize::from(env.config.replicas)
            && names.chain([&env.identity.name]).all(|name| env.is_initial_member(name))
    }
}

/// The fingerprint of the cluster in these entries, unless the node was removed from it.
pub fn own_fingerprint(entries: &Entries) -> Option<u128> {
    let cluster = StoredCluster::read(entries, None).filter(|_| !has(entries, REMOVED_KEY))?;
    Some(cluster.fingerprint)
}

/// Whether a directory waits for a cluster or for its admission, without the data that it had. The caller must check
/// that the directory has a past, because a new one looks the same here.
pub fn needs_recovery(entries: &Entries, name: &NodeName, id: NodeId) -> bool {
    // An engine that knows no cluster may still have data. The driver checks that before it recovers anything.
    let Some(cluster) = StoredCluster::read(entries, None) else { return true };
    let is_waiting = cluster.ids.get(name).is_some_and(|member| *member != id);
    // With `has_past`, the engine in use is a rolled-back copy or has been recovered already, so it has its data.
    is_waiting && stored_replacement(entries).is_some_and(|it| !it.has_past)
}

/// Whether a quarantined engine with the control entries `old` may be recovered into a directory
/// that has `current`. That of a removed node or of another cluster may not.
pub fn may_recover(old: &Entries, current: &Entries) -> bool {
    let is_foreign =
        own_fingerprint(old).zip(own_fingerprint(current)).is_some_and(|(a, b)| a != b);
    !is_foreign && !has(old, REMOVED_KEY)
}

/// The node that a recovered directory becomes.
pub struct Recovered<'a> {
    pub name: &'a NodeName,
    /// The node ID that it has waited under.
    pub waiting: NodeId,
    /// Its new node ID.
    pub id: NodeId,
    /// Applies if it knows no cluster.
    pub partitions: u16,
    pub now: Wall,
}

/// The control entries and lost-partition markers of a recovered directory. `old` are the entries of
/// the quarantined engine, if they are usable, and `current` those that the node has stored since.
pub fn recovered_entries(old: &Entries, current: &Entries, node: &Recovered) -> Vec<Change> {
    // The old entries are preferred, because only they have the old disk's vote and its marks of the peers' commits.
    let source = if knows_cluster(old) { old } else { current };
    let mut kept = source.to_vec();
    // `forget` stores another ID. The consent must not count as expired, because the recovery still needs it.
    kept.retain(|(key, _)| key != NEW_ID_KEY && key != EXPIRED_KEY);
    // For the predecessor, the current entries are preferred, because their membership log was learned later. The
    // directory counts as a rolled-back copy only while `before` is the node ID that the cluster has for this name.
    let member = |entries| StoredCluster::read(entries, None)?.ids.get(node.name).copied();
    let before = member(current).or_else(|| member(old)).unwrap_or(node.waiting);
    // `true` sets `has_past`, because the directory now holds old data. That lets it vote in place of `before`.
    let replacement = forget(&kept, true, before, node.id, node.partitions, node.now);
    let kept = kept.into_iter();
    let kept = kept.map(|(key, value)| Change { space: Space::Meta, key, value: Some(value) });
    kept.chain(replacement).collect()
}

/// Whether `recovery.accept_rollback` has expired on a disk with these entries.
pub fn has_consent_expired(entries: &Entries) -> bool {
    has(entries, EXPIRED_KEY)
}

/// Whether `recovery.accept_rollback` may have been left on, and so must not accept a new loss.
/// `entries` are those that are readable, and `was_set` says that the last start had the setting too.
pub fn is_consent_stale(entries: &Entries, was_set: bool) -> bool {
    // Unreadable entries cannot show whether the setting had expired, so one that was already on counts as stale.
    let is_readable = knows_cluster(entries) || has(entries, NEW_ID_KEY);
    has_consent_expired(entries) || (was_set && !is_readable)
}

/// The node ID that a waiting directory had before its loss.
pub fn predecessor(entries: &Entries) -> Option<NodeId> {
    stored_replacement(entries).map(|it| it.before)
}

/// Whether control entries include a bootstrap record.
pub fn knows_cluster(entries: &Entries) -> bool {
    has(entries, BOOTSTRAPPED_KEY)
}

fn has(entries: &Entries, key: &[u8]) -> bool {
    entries.iter().any(|(stored, _)| stored == key)
}
