//! Decides whether this node may take part in a bootstrap, and explains why not.
//!
//! *Consent* is an operator's permission to create the cluster. An open attempt of `coterie init` gives it briefly, and
//! a setting gives *standing* consent. That is unrelated to `Standing`, a node's role in an existing cluster.

use std::net::SocketAddr;

use super::bootstrap::Bootstrap;
use super::cluster::Standing;
use super::command::Refusal;
use super::connections::discovery::Discovery;
use super::connections::peers::Peers;
use super::env::Env;
use super::recovery::Recovery;
use crate::defect::SeededDefect;

/// What keeps an initial member out of a bootstrap, although it has consent.
#[derive(Clone, Copy)]
enum Obstacle {
    /// The node at this address knows a cluster of this name.
    Member(SocketAddr),
    /// The data directory has belonged to a cluster or has lost writes, and recovery does not allow a bootstrap now.
    Past,
    UnresolvedSeeds,
    UnaskedSeed(SocketAddr),
}

/// The state on which the creation of a cluster depends.
#[derive(Clone, Copy)]
pub(crate) struct Creation<'a> {
    pub(crate) env: &'a Env,
    pub(crate) peers: &'a Peers,
    pub(crate) discovery: &'a Discovery,
    pub(crate) recovery: &'a Recovery,
    pub(crate) bootstrap: &'a Bootstrap,
}

impl Creation<'_> {
    /// Whether this node has the consent to complete a bootstrap.
    pub(crate) fn may_create(self) -> bool {
        self.has_standing_consent() || self.bootstrap.init.is_open(self.env)
    }

    /// Whether this node may raise its feature level, and promise. Without that, it can still join
    /// a cluster at a lower level.
    pub(crate) fn takes_part(self) -> bool {
        (self.may_create() || self.bootstrap.is_invited(self.env, self.peers))
            && self.obstacle().is_none()
    }

    /// Whether this node may create the cluster without `coterie init`. Recovered directories that have
    /// lost only their membership resume the cluster that they were.
    fn has_standing_consent(self) -> bool {
        self.env.config.automatic_bootstrap
            || (self.recovery.past.exists() && self.recovery.consent.rollback)
            || self.env.defects.has(SeededDefect::BootstrapWithoutInit)
    }

    fn obstacle(self) -> Option<Obstacle> {
        let Self { env, peers, discovery, recovery, .. } = self;
        if !recovery.past.allows_bootstrap(env, peers, &recovery.consent) {
            return Some(Obstacle::Past);
        }
        if env.defects.has(SeededDefect::BootstrapWithoutInit) {
            return None;
        }
        // An empty directory looks like a lost one, so every seed must first have the chance to report a cluster.
        (discovery.known_member(env).map(Obstacle::Member))
            .or_else(|| discovery.is_resolving(env).then_some(Obstacle::UnresolvedSeeds))
            .or_else(|| discovery.unasked_seed(env, peers).map(Obstacle::UnaskedSeed))
    }

    /// A refusal of `coterie init` that no wait would change. `why` says why this node is not ready.
    pub(crate) fn refusal(self, standing: Option<&Standing>, why: &str) -> Option<Refusal> {
        let Self { env, peers, recovery, .. } = self;
        let name = &env.config.cluster_name;
        match standing {
            Some(Standing::Voter | Standing::Guest) => None,
            Some(Standing::Claimant(_) | Standing::Fenced(_)) => Some(Refusal::ClusterExists(
                format!("this node is not a member of {name:?} yet ({why})"),
            )),
            None if recovery.past.exists() && !recovery.consent.rollback => {
                Some(Refusal::ClusterExists(format!("this node is {why}")))
            }
            None if env.is_initial_member(&env.identity.name) => {
                self.bootstrap.exclusion(env).map(Refusal::ClusterExists)
            }
            // This node may still join that cluster. If it does not, `failure` answers when the attempt ends.
            None if self.discovery.known_member(env).is_some() => None,
            None => {
                let connected = peers.iter().filter(|(_, peer)| peer.is_connected());
                let mut records = connected.map(|(_, peer)| &peer.record);
                let record = records.find(|it| env.is_initial_member(&it.descriptor.name))?;
                Some(Refusal::NotInitialMember(record.client.clone()))
            }
        }
    }

    /// The answer to an attempt that has ended without a cluster. `blocker` is any reason that
    /// lies outside the bootstrap.
    pub(crate) fn failure(self, blocker: Option<String>) -> Refusal {
        let Self { env, peers, .. } = self;
        // A connected member is about to send its bootstrap record.
        let is_connected = |at| peers.at(at).into_iter().any(|id| peers.is_connected(id));
        match self.discovery.known_member(env).filter(|at| !is_connected(*at)) {
            Some(at) => Refusal::ClusterExists(format!(
                "the node at {at} belongs to {:?}. To join it, list that node in bootstrap.seeds; \
                 for a separate cluster, choose another cluster.name",
                env.config.cluster_name
            )),
            None => Refusal::InitWaits(
                blocker.or_else(|| self.what_bootstrap_awaits()).unwrap_or_default(),
            ),
        }
    }

    /// Why a node with an empty directory has no cluster yet.
    pub(crate) fn why_no_cluster(self) -> Option<String> {
        let Self { env, bootstrap, .. } = self;
        if env.cluster_id.is_some() {
            return None;
        }
        if self.has_standing_consent()
            || bootstrap.is_storing_record()
            || self.discovery.known_member(env).is_some()
        {
            return self.what_bootstrap_awaits();
        }
        let missing = bootstrap.missing(env).join(", ");
        let also = (!missing.is_empty() && env.is_initial_member(&env.identity.name))
            .then(|| format!("; also waiting for initial members {missing}"));
        Some(format!(
            "waiting for `coterie init` if the cluster {:?} is new, or else to reach one of its \
             members through bootstrap.seeds{}",
            env.config.cluster_name,
            also.unwrap_or_default()
        ))
    }

    /// What a bootstrap waits for, apart from consent. Recovery explains a directory with a past.
    fn what_bootstrap_awaits(self) -> Option<String> {
        let Self { env, bootstrap, .. } = self;
        let name = &env.config.cluster_name;
        let is_next =
            bootstrap.missing(env).is_empty() && env.is_initial_member(&env.identity.name);
        Some(match self.obstacle().filter(|_| !bootstrap.is_storing_record()) {
            Some(Obstacle::Member(at)) => {
                format!(
                    "waiting to join the cluster {name:?}, to which the node at {at} belongs; \
                     bootstrap.seeds must lead to a member"
                )
            }
            Some(Obstacle::Past) => return None,
            Some(Obstacle::UnresolvedSeeds) if is_next => "resolving bootstrap.seeds".to_owned(),
            Some(Obstacle::UnaskedSeed(seed)) if is_next => format!(
                "waiting for the seed {seed}, which may belong to the cluster {name:?} already; if \
                 it refuses this node, the log says why"
            ),
            Some(Obstacle::UnresolvedSeeds | Obstacle::UnaskedSeed(_)) | None => {
                return bootstrap.not_ready(env);
            }
        })
    }
}
