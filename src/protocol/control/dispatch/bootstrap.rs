//! Decides when this node takes part in a bootstrap, and answers `coterie init`.

use std::net::SocketAddr;

use super::Control;
use crate::protocol::control::admission::handshake::disconnect_misnamed;
use crate::protocol::control::cluster::{Cluster, Standing};
use crate::protocol::control::command::Refusal;
use crate::protocol::control::interface::Level;
use crate::protocol::control::persistence::Pending;
use crate::protocol::control::topology::state::StoredRing;
use crate::protocol::control::wire::messages::Push;
use crate::protocol::defect::SeededDefect;

/// What keeps an initial member out of a bootstrap, although it has consent.
#[derive(Clone, Copy)]
enum Obstacle {
    /// The node at this address knows a cluster of this name.
    Member(SocketAddr),
    Past,
    UnresolvedSeeds,
    UnaskedSeed(SocketAddr),
}

impl Control {
    /// Whether this node may create the cluster without `coterie init`. Recovered directories that have
    /// lost only their membership resume the cluster that they were.
    fn has_standing_consent(&self) -> bool {
        self.env.config.automatic_bootstrap
            || self.recovery.past.exists() && self.recovery.consent.rollback
            || self.env.defects.has(SeededDefect::BootstrapWithoutInit)
    }

    fn obstacle(&self) -> Option<Obstacle> {
        let Self { env, peers, discovery, recovery, .. } = self;
        if !recovery.past.allows_bootstrap(env, peers, &recovery.consent) {
            return Some(Obstacle::Past);
        }
        if env.defects.has(SeededDefect::BootstrapWithoutInit) {
            return None;
        }
        (discovery.known_member(env).map(Obstacle::Member))
            .or_else(|| discovery.is_resolving(env).then_some(Obstacle::UnresolvedSeeds))
            .or_else(|| discovery.unasked_seed(env, peers).map(Obstacle::UnaskedSeed))
    }

    /// Without consent, a node does not even raise its feature level, because it may have to join a
    /// cluster at a lower one.
    pub(super) fn advance_bootstrap(&mut self) {
        let may_create = self.has_standing_consent() || self.init.is_open(&self.env);
        let takes_part = may_create || self.bootstrap.is_invited(&self.env, &self.peers);
        if !takes_part || self.obstacle().is_some() {
            return;
        }
        let Self { env, peers, bootstrap, upgrade, .. } = self;
        upgrade.advance(env, peers, None);
        let awaits_level =
            bootstrap.missing(env).is_empty() && upgrade.delays_bootstrap(env, peers);
        if let Some(cluster) = bootstrap.advance(env, may_create && !awaits_level) {
            self.init.on_created();
            self.store_cluster(cluster);
        }
        self.bootstrap.log_conflicts(&mut self.env);
    }

    pub(super) fn store_cluster(&mut self, cluster: Box<Cluster>) {
        let mut changes = vec![cluster.to_stored(&self.env.config.cluster_name)];
        changes.extend(self.recovery.fencing.on_bootstrap(&self.env, &cluster));
        changes.extend(self.membership.healer.policy.on_bootstrap(&self.env, &cluster));
        self.env.persist(changes, Pending::Bootstrap(cluster));
    }

    pub(super) fn on_bootstrapped(&mut self, cluster: &Cluster) {
        let line = format!(
            "the cluster {:?} is bootstrapped: id {}, {} members, {} replicas, {} partitions",
            self.env.config.cluster_name,
            cluster.id,
            cluster.first.members.len(),
            cluster.first.replicas,
            cluster.first.partitions
        );
        self.env.log(Level::Info, line);
        let source = self.bootstrap.finish();
        self.topology.install(&mut self.env, cluster.clone(), StoredRing::default());
        self.check_standing();
        self.refresh_view();
        // Initial members with standing consent compute the record, or else get it in an exchange.
        for id in self.peers.connected() {
            if self.init.has_created() || !cluster.is_voter(id) {
                let bootstrapped = Some(cluster.record.clone());
                self.peers.push(&mut self.env, id, Push { bootstrapped, ..Push::default() });
            }
        }
        // The source may wait for this before it answers `coterie init`.
        if let Some(source) = source {
            self.peers.push(&mut self.env, source, Push::default());
        }
        disconnect_misnamed(&mut self.env, &mut self.peers, cluster);
    }

    pub(super) fn answer_init(&mut self) {
        if !self.init.is_asked() || self.bootstrap.is_storing_record() {
            return;
        }
        if let Some(refusal) = self.why_init_is_refused() {
            self.init.refuse(&mut self.env, &refusal);
        } else if let Some(cluster) = self.topology.cluster() {
            self.init.succeed(&mut self.env, cluster);
        } else {
            let refusal = self.why_init_has_failed();
            self.init.expire(&mut self.env, &refusal);
        }
    }

    /// What no wait would change.
    fn why_init_is_refused(&self) -> Option<Refusal> {
        let Self { env, peers, recovery, .. } = self;
        let (name, why) = (&env.config.cluster_name, || self.not_ready().unwrap_or_default());
        match self.topology.standing() {
            Some(Standing::Voter | Standing::Guest) => None,
            Some(Standing::Claimant(_) | Standing::Fenced(_)) => Some(Refusal::ClusterExists(
                format!("this node is not a member of {name:?} yet ({})", why()),
            )),
            None if recovery.past.exists() && !recovery.consent.rollback => {
                Some(Refusal::ClusterExists(format!("this node is {}", why())))
            }
            None if env.is_initial_member(&env.identity.name) => {
                self.bootstrap.exclusion(env).map(Refusal::ClusterExists)
            }
            None if self.discovery.known_member(env).is_some() => None,
            None => {
                let connected = peers.iter().filter(|(_, peer)| peer.is_connected());
                let mut records = connected.map(|(_, peer)| &peer.record);
                let record = records.find(|it| env.is_initial_member(&it.descriptor.name))?;
                Some(Refusal::NotInitialMember(record.client.clone()))
            }
        }
    }

    /// The answer to an attempt that has ended without a cluster.
    fn why_init_has_failed(&self) -> Refusal {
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
                (self.why_level_blocks().or_else(|| self.what_bootstrap_awaits()))
                    .unwrap_or_default(),
            ),
        }
    }

    /// Why a node with an empty directory has no cluster yet.
    pub(super) fn why_no_cluster(&self) -> Option<String> {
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

    /// What a bootstrap waits for, apart from consent.
    fn what_bootstrap_awaits(&self) -> Option<String> {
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
            Some(Obstacle::Past) => return self.why_not_admitted().map(|why| why.text),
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
