//! Advances the bootstrap, and answers `coterie init`.

use super::Control;
use crate::control::admission::handshake::disconnect_misnamed;
use crate::control::cluster::Cluster;
use crate::control::creation::Creation;
use crate::control::interface::Level;
use crate::control::persistence::Pending;
use crate::control::topology::state::StoredRing;
use crate::control::wire::messages::Push;

impl Control {
    pub(super) fn creation(&self) -> Creation<'_> {
        let Self { env, peers, discovery, recovery, bootstrap, .. } = self;
        Creation { env, peers, discovery, recovery, bootstrap }
    }

    pub(super) fn advance_bootstrap(&mut self) {
        if !self.creation().takes_part() {
            return;
        }
        let may_create = self.creation().may_create();
        let Self { env, peers, bootstrap, upgrade, .. } = self;
        // The initial members agree on a feature level while they promise, and create the cluster only once it is
        // active.
        upgrade.advance(env, peers, None);
        let awaits_level =
            bootstrap.missing(env).is_empty() && upgrade.delays_bootstrap(env, peers);
        if let Some(cluster) = bootstrap.advance(env, may_create && !awaits_level) {
            bootstrap.init.on_created();
            self.store_cluster(cluster);
        }
        self.bootstrap.log_conflicts(&mut self.env);
    }

    pub(super) fn store_cluster(&mut self, cluster: Box<Cluster>) {
        // One batch, so that no crash leaves a replacement with the cluster but without its lost-partition markers.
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
        // After `coterie init`, only this node had the consent, so it sends the record to all peers. Otherwise only
        // non-members get it, because initial members compute it themselves or get it in an exchange.
        for id in self.peers.connected() {
            if self.bootstrap.init.has_created() || !cluster.is_voter(id) {
                let bootstrapped = Some(cluster.record.clone());
                self.peers.push(&mut self.env, id, Push { bootstrapped, ..Push::default() });
            }
        }
        // Even an empty push carries the cluster ID, which tells the record's source that this node has stored it. The
        // source may wait for that before it answers `coterie init`.
        if let Some(source) = source {
            self.peers.push(&mut self.env, source, Push::default());
        }
        disconnect_misnamed(&mut self.env, &mut self.peers, cluster);
    }

    pub(super) fn answer_init(&mut self) {
        if !self.bootstrap.init.is_asked() || self.bootstrap.is_storing_record() {
            return;
        }
        let why = self.not_ready().unwrap_or_default();
        if let Some(refusal) = self.creation().refusal(self.topology.standing().as_ref(), &why) {
            self.bootstrap.init.refuse(&mut self.env, &refusal);
        } else if let Some(cluster) = self.topology.cluster() {
            self.bootstrap.init.succeed(&mut self.env, cluster);
        } else {
            let blocker = self.why_level_blocks().or_else(|| Some(self.why_not_admitted()?.text));
            let refusal = self.creation().failure(blocker);
            self.bootstrap.init.expire(&mut self.env, &refusal);
        }
    }
}
