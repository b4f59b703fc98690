//! The membership coordinator: the reachable member with the lowest name. It adds new nodes to the
//! ring, drops removed members from it, and removes dead nodes that are not in it.
//!
//! Safety does not depend on there being only one, because a coordinator only proposes.

use coterie_base::{Mono, NodeId};

use super::changes::ChangeContext;
use super::joins::Joins;
use crate::control::connections::peers::Peers;
use crate::control::env::Env;
use crate::control::wire::admission::NOBODY;
use crate::step::Conditions;

#[derive(Default)]
pub(crate) struct Coordinator {
    pub(crate) joins: Joins,
    /// The connected peers, and since when they have been the same.
    stable: Option<(Vec<NodeId>, Mono)>,
}

impl Coordinator {
    pub(crate) fn is_this_node(cx: &ChangeContext<'_>) -> bool {
        let mut members = cx.topology.newest().into_iter().flat_map(|newest| &newest.members);
        let first = members.find(|it| cx.topology.is_reachable(cx.peers, &it.name));
        let Conditions { confirmed, draining, .. } = cx.env.conditions();
        confirmed
            && !draining
            && cx.topology.is_voter()
            && first.is_some_and(|member| member.name == cx.env.identity.name)
    }

    /// Does the coordinator's work, if this node `may_act`.
    pub(crate) fn tick(&mut self, cx: &mut ChangeContext<'_>, may_act: bool) {
        let settled = self.settled(cx.env, cx.peers);
        let Some(cluster) = cx.topology.cluster().filter(|_| may_act) else {
            return self.joins.pause();
        };
        // While its last version is not durable, this node would create a rival of it.
        if cx.planner.is_writing() || cx.drop_removed() {
            return;
        }
        if settled.is_some() && !cx.topology.is_changing() && !cx.planner.has_plan() {
            // Voters that died before they joined the ring, or after they left it, still count toward every majority.
            for (name, &id) in cluster.ids.iter().filter(|(name, _)| !cx.topology.is_in_ring(name))
            {
                if cx.peers.may_be_running(cx.env, id) {
                    cx.admissions.withdraw(name);
                } else {
                    cx.admissions.propose(cx.env, name.clone(), NOBODY, id);
                }
            }
        }
        self.joins.tick(cx, cluster, settled);
    }

    /// When a peer last connected or disconnected, if that was at least `membership.settle` ago.
    fn settled(&mut self, env: &Env, peers: &Peers) -> Option<Mono> {
        let connected = peers.connected();
        self.stable.take_if(|(before, _)| *before != connected);
        let (_, since) = self.stable.get_or_insert((connected, env.now.mono));
        (!env.is_within(*since, env.config.settle_ms.saturating_mul(1000))).then_some(*since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::interface::ConnId;
    use crate::control::tests::fixtures;

    #[test]
    fn a_disconnection_restarts_the_settle_time() {
        let (env, mut peers, mut coordinator) =
            (&mut fixtures::env(), fixtures::peers(), Coordinator::default());
        assert!(coordinator.settled(env, &peers).is_none());
        env.now.mono = env.now.mono.after_millis(env.config.settle_ms);
        assert!(coordinator.settled(env, &peers).is_some());
        peers.on_broken(ConnId(2), env.now.mono);
        assert!(coordinator.settled(env, &peers).is_none());
    }
}
