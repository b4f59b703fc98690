//! The rules of membership that hold at all times.

use coterie_base::SmallSet;

use super::cluster::{Cluster, HEAL_AFTER};
use crate::model::clock::{SECOND, Time};

/// A node that the cluster rejects has this long to find out.
const STRAY_MAX: Time = 10 * SECOND;
/// The nodes notice a death or a hold later than the checker, and it looks only twice a second.
const DELAY_SLACK: Time = 2 * SECOND;

impl Cluster {
    /// Healing takes a member out only after the whole delay in which no guard has protected it.
    pub(super) fn check_delay(&mut self) -> Result<(), String> {
        let (world, members) = (&self.world, self.members());
        let down: Vec<usize> = members.iter().copied().filter(|&at| !self.is_current(at)).collect();
        let is_on = members.iter().filter_map(|&at| world.nodes[at].control()).any(|control| {
            let policy = control.policy();
            policy.after_ms > 0 && policy.hold_until.0 == 0
        });
        let elapsed = world.time - std::mem::replace(&mut self.watch.last_look, world.time);
        if let [only] = down[..]
            && is_on
        {
            *self.watch.exposed.entry(only).or_default() += elapsed;
        }
        let out: SmallSet<usize> =
            world.healing.to_copy.keys().map(|name| world.names[name]).collect();
        for at in out.iter().filter(|at| !self.watch.out.contains(at) && down.contains(at)) {
            let exposed = self.watch.exposed.get(at).map_or(0, |time| time * world.config.pace);
            // A cut link makes a member silent before it is down.
            if exposed + DELAY_SLACK < HEAL_AFTER && !self.has_cut_link() {
                return Err(format!(
                    "node-{at} was taken out after {} ms of its delay",
                    exposed / 1000
                ));
            }
        }
        self.watch.exposed.retain(|at, _| down.contains(at));
        self.watch.out = out;
        Ok(())
    }

    pub(super) fn has_cut_link(&self) -> bool {
        let members = self.members();
        members.iter().any(|&a| members.iter().any(|&b| self.world.network.is_cut(a, b)))
    }

    /// No node serves a cluster that it is not in, if it can ask a member.
    pub(super) fn check_strays(&mut self) -> Result<(), String> {
        let serves =
            |at: &usize| self.world.nodes[*at].control().is_some_and(|it| it.not_ready().is_none());
        let since = |at| (at, self.watch.strays.get(&at).copied().unwrap_or(self.world.time));
        self.watch.strays = self.outsiders().into_iter().filter(serves).map(since).collect();
        match self
            .watch
            .strays
            .iter()
            .find(|(_, since)| self.world.time - **since > self.world.paced(STRAY_MAX))
        {
            Some((at, _)) => Err(format!("node-{at} serves a cluster that it is not in")),
            None => Ok(()),
        }
    }

    /// The running nodes that are not admitted, and can dial a running member.
    pub(super) fn outsiders(&self) -> Vec<usize> {
        let nodes = &self.world.nodes;
        let knows_member = |at: &usize| {
            let mind = nodes[*at].process.as_ref().and_then(|it| it.brain.mind());
            mind.is_some_and(|it| {
                !self.is_current(*at)
                    && self.running_members().iter().any(|member| {
                        it.connect.contains(&nodes[*member].address)
                            && !self.world.network.is_cut(*at, *member)
                    })
            })
        };
        (0..nodes.len()).filter(knows_member).collect()
    }
}
