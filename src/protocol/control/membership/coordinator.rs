//! The membership coordinator: the reachable member with the lowest name. It adds new nodes to the
//! ring, drops removed members from it, and removes dead nodes that are not in it.
//!
//! Safety does not depend on there being only one, because a coordinator only proposes.

use std::collections::{BTreeMap, BTreeSet};

use super::changes::ChangeContext;
use crate::protocol::control::cluster::Cluster;
use crate::protocol::control::connections::peers::Peers;
use crate::protocol::control::env::Env;
use crate::protocol::control::interface::Level;
use crate::protocol::control::topology::report::check_zone;
use crate::protocol::control::topology::state::is_too_soon_to_rejoin;
use crate::protocol::control::wire::admission::NOBODY;
use crate::protocol::control::wire::messages::Descriptor;
use crate::protocol::placement::{Change, Placement};
use crate::protocol::step::Conditions;
use crate::types::{Mono, NodeId};

#[derive(Default)]
pub(crate) struct Coordinator {
    /// The connected peers, and since when they have been the same.
    stable: Option<(Vec<NodeId>, Mono)>,
    /// Since when each node with a removed name has been reachable again.
    returned: BTreeMap<NodeId, Mono>,
    /// The warnings about unknown zones that have been logged and still apply.
    zone_warnings: BTreeSet<String>,
}

impl Coordinator {
    /// Does the coordinator's work if this node is the coordinator and runs no admin command.
    pub(crate) fn tick(&mut self, cx: &mut ChangeContext<'_>, runs_command: bool) {
        let is_settled = self.is_settled(cx.env, cx.peers);
        let Some((cluster, newest)) = cx.topology.cluster().zip(cx.topology.newest()) else {
            return;
        };
        let first = newest.members.iter().find(|it| cx.topology.is_reachable(cx.peers, &it.name));
        let Conditions { confirmed, draining, .. } = cx.env.conditions();
        let is_coordinator = confirmed
            && !draining
            && cx.topology.is_voter()
            && first.is_some_and(|member| member.name == cx.env.identity.name);
        if !is_coordinator || runs_command || cx.planner.is_writing() {
            return;
        }
        let is_dropping = cx.planner.drop_removed(cx.env, cx.topology);
        if is_dropping || !is_settled || cx.topology.is_changing() || cx.planner.has_plan() {
            return;
        }
        // Remove the voters that died before they joined the ring, or after they left it.
        for (name, &id) in cluster.ids.iter().filter(|(name, _)| !cx.topology.is_in_ring(name)) {
            if cx.peers.may_be_running(cx.env, id) {
                cx.admissions.withdraw(name);
            } else {
                cx.admissions.propose(cx.env, name.clone(), NOBODY, id);
            }
        }
        let returned = cx.peers.iter().filter(|(_, peer)| {
            peer.is_reachable() && cluster.removed.contains(&peer.record.descriptor.name)
        });
        let since = |id| self.returned.get(&id).copied().unwrap_or(cx.env.now.mono);
        self.returned = returned.map(|(id, _)| (id, since(id))).collect();
        if cx.env.config.auto_join {
            self.add_new_nodes(cx, cluster, newest);
        }
    }

    /// Whether no peer has connected or disconnected for `membership.settle`.
    fn is_settled(&mut self, env: &Env, peers: &Peers) -> bool {
        let connected = peers.connected();
        self.stable.take_if(|(before, _)| *before != connected);
        let (_, since) = self.stable.get_or_insert((connected, env.now.mono));
        !env.is_within(*since, env.config.settle_ms.saturating_mul(1000))
    }

    /// Admits each new node, and then adds them all in one placement version.
    fn add_new_nodes(&mut self, cx: &mut ChangeContext<'_>, cluster: &Cluster, newest: &Placement) {
        let (mut guests, mut joins, mut warnings) = (Vec::new(), Vec::new(), BTreeSet::new());
        for (id, peer) in cx.peers.iter().filter(|(_, peer)| peer.is_reachable()) {
            let Descriptor { name, zone, .. } = &peer.record.descriptor;
            let has_left = cx.topology.has_left(cx.env, name, id);
            if newest.member(name).is_some() || cluster.fenced.contains_key(&id) || has_left {
                continue;
            }
            if let Some(why) = check_zone(cx.env, cx.peers, cx.topology, name, zone) {
                warnings.insert(format!("{name} will not join automatically: {why}"));
                continue;
            }
            match cluster.ids.get(name) {
                None if self
                    .returned
                    .get(&id)
                    .is_some_and(|at| is_too_soon_to_rejoin(cx.env, *at)) => {}
                None => guests.push((name.clone(), id)),
                Some(present) if *present == id => joins.push(peer.record.descriptor.to_member()),
                Some(_) => {}
            }
        }
        if cx.env.zones_are_detected && newest.members.iter().all(|it| it.zone.is_empty()) {
            // The first member with a zone would get a replica of every partition.
            for member in &mut joins {
                member.zone.clear();
            }
        }
        for warning in warnings.difference(&self.zone_warnings) {
            cx.env.log(Level::Warn, warning.clone());
        }
        self.zone_warnings = warnings;
        for (name, id) in guests {
            cx.admissions.propose(cx.env, name, id, NOBODY);
        }
        if !joins.is_empty()
            && !cx.admissions.has_proposals()
            && let Err(refused) =
                cx.planner.apply(cx.env, cx.topology, Change { joins, ..Change::default() }, None)
        {
            cx.env.log(Level::Warn, format!("new nodes cannot join: {refused}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::control::interface::ConnId;
    use crate::protocol::control::tests::fixtures;

    #[test]
    fn a_disconnection_restarts_the_settle_time() {
        let (env, mut peers, mut coordinator) =
            (&mut fixtures::env(), fixtures::peers(), Coordinator::default());
        assert!(!coordinator.is_settled(env, &peers));
        env.now.mono = env.now.mono.after_millis(env.config.settle_ms);
        assert!(coordinator.is_settled(env, &peers));
        peers.on_broken(ConnId(2), env.now.mono);
        assert!(!coordinator.is_settled(env, &peers));
    }
}
