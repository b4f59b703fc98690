//! Creates placement versions, and plans a change again if a concurrent version wins.
//!
//! Invariant: a plan is stored in one batch with its version, and deleted once its change is over.

use std::sync::Arc;

use coterie_base::NodeName;

use super::report::GaveWay;
use super::state::{Topology, put_version};
use crate::codec::{DecodeError, Reader, Write};
use crate::control::command::Agreed;
use crate::control::connections::peers::Peers;
use crate::control::env::Env;
use crate::control::interface::{AdminCommandId, ControlEffect, Level};
use crate::control::persistence::Pending;
use crate::control::wire::encoding::{
    decode_list, decode_name, decode_option, decode_tag, delete, encode_list, encode_option,
    encode_tag, put, short_text,
};
use crate::control::wire::messages::Push;
use crate::ring::{Change, Member, Placement, PlanRefused, ZONE_BYTES_MAX};
use crate::wire::PlacementTag;

/// Where the plan of the last version that this node has made is stored.
pub(crate) const PLAN_KEY: &[u8] = b"control/plan";

/// A version that this node created, and the change that it carries out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) tag: PlacementTag,
    pub(crate) change: Change,
    /// The change's first version, which the command's answer named. It is not stored.
    pub(crate) told: PlacementTag,
}

impl Plan {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        encode_tag(self.tag, out);
        let Change { joins, leaves, reweighed, rezoned, replicas } = &self.change;
        encode_list(joins, out, |member, out| {
            out.bytes(member.name.as_str().as_bytes());
            out.bytes(member.zone.as_bytes());
            out.extend_from_slice(&member.weight.to_le_bytes());
        });
        encode_list(leaves, out, |name, out| out.bytes(name.as_str().as_bytes()));
        encode_list(reweighed, out, |(name, weight), out| {
            out.bytes(name.as_str().as_bytes());
            out.extend_from_slice(&weight.to_le_bytes());
        });
        encode_list(rezoned, out, |(name, zone), out| {
            out.bytes(name.as_str().as_bytes());
            out.bytes(zone.as_bytes());
        });
        encode_option(replicas.as_ref(), out, |replicas, out| out.push(*replicas));
    }

    pub(crate) fn decode(r: &mut Reader) -> Result<Self, DecodeError> {
        let zone = |r: &mut Reader| short_text(r, ZONE_BYTES_MAX);
        let tag = decode_tag(r)?;
        let change = Change {
            joins: decode_list(r, 6, |r| {
                Ok(Member { name: decode_name(r)?, zone: zone(r)?, weight: r.u32()? })
            })?,
            leaves: decode_list(r, 1, decode_name)?,
            reweighed: decode_list(r, 5, |r| Ok((decode_name(r)?, r.u32()?)))?,
            rezoned: decode_list(r, 2, |r| Ok((decode_name(r)?, zone(r)?)))?,
            replicas: decode_option(r, Reader::u8)?,
        };
        Ok(Self { tag, change, told: tag })
    }

    /// The part of the change that remains to be applied to `newest`, which another change has created.
    fn left(&self, newest: &Placement) -> Change {
        let is = |name: &NodeName| newest.member(name).is_some();
        let mut change = self.change.clone();
        change.joins.retain(|member| !is(&member.name));
        change.leaves.retain(|name| is(name));
        change.reweighed.retain(|(name, _)| is(name));
        change.rezoned.retain(|(name, _)| is(name));
        change
    }
}

#[derive(Default)]
pub(crate) struct Planner {
    plan: Option<Plan>,
    /// The outcome of the last change that lost to a concurrent one.
    superseded: Option<GaveWay>,
    writing: bool,
}

impl Planner {
    pub(crate) fn restore(&mut self, plan: Plan) {
        self.plan = Some(plan);
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.writing
    }

    pub(crate) fn has_plan(&self) -> bool {
        self.plan.is_some()
    }

    pub(crate) fn superseded(&self) -> Option<GaveWay> {
        self.superseded.clone()
    }

    /// Creates the successor of the newest version. The command is answered once it is durable.
    pub(crate) fn apply(
        &mut self,
        env: &mut Env,
        topology: &Topology,
        change: Change,
        command: Option<AdminCommandId>,
    ) -> Result<(), PlanRefused> {
        let version = topology.successor(&change)?;
        let plan = self.plan.insert(Plan { tag: version.tag, change, told: version.tag });
        let changes = vec![put(PLAN_KEY, |out| plan.encode(out)), put_version(&version)];
        self.writing = true;
        env.persist(changes, Pending::Planned(Arc::new(version), command));
        Ok(())
    }

    /// Creates a version without the members that are removed or out. It needs no plan, because the
    /// membership log records them.
    pub(crate) fn apply_removal(&mut self, env: &mut Env, newest: &Placement, version: Placement) {
        if version.replicas < newest.replicas {
            // Such a removal is normally refused. This one raced with another change, or was blocking a replacement.
            let Placement { replicas, wanted, .. } = version;
            let sentence = format!(
                "too few members remain for N = {wanted}: each partition has {replicas} replicas \
                 until more nodes join"
            );
            env.log(Level::Warn, sentence);
        }
        self.writing = true;
        env.persist(vec![put_version(&version)], Pending::Planned(Arc::new(version), None));
    }

    pub(crate) fn on_durable(
        &mut self,
        env: &mut Env,
        peers: &Peers,
        topology: &mut Topology,
        version: Arc<Placement>,
        command: Option<AdminCommandId>,
    ) {
        self.writing = false;
        let (tag, tables) = (version.tag, vec![version.encode().into()]);
        let sentence = format!(
            "created placement version {} ({:016x}): {} members",
            tag.number,
            tag.hash,
            version.members.len()
        );
        env.log(Level::Info, sentence);
        topology.add_own_version(version);
        let (placements, admissions) = (topology.tags(), topology.log_for_versions());
        peers.broadcast(env, &Push { admissions, placements, tables, ..Push::default() });
        if let Some(id) = command {
            env.emit(ControlEffect::Answer(id, Ok(Agreed { placement: Some(tag) })));
        }
    }

    /// Ends the plan once its version is the oldest, or plans again once another version is.
    pub(crate) fn advance(&mut self, env: &mut Env, topology: &Topology) {
        let Some((plan, newest)) = self.plan.as_ref().zip(topology.newest()) else { return };
        // A version with a successor may retire without ever being the oldest one here.
        let read = topology.read_version().map(|version| version.tag.number);
        let is_passed = topology.tags().contains(&plan.tag) && read > Some(plan.tag.number);
        let is_done = topology.live()[0].tag == plan.tag || is_passed;
        if self.writing || (!is_done && topology.is_changing()) {
            return;
        }
        let (number, first_tag, version) = (plan.tag.number, plan.told, plan.told.to_string());
        if is_done {
            if let Some(outcome) = self.superseded.as_mut().filter(|it| it.version == version) {
                (outcome.over, outcome.given_up) = (true, None);
            }
            return self.finish(env);
        }
        // The ring is stable without this plan's version, so a rival has won. An error ends the plan, but
        // `NothingChanges` is no failure: the winner has made the same change.
        let result = self.apply(env, topology, plan.left(newest), None);
        let over = result.is_err();
        let given_up =
            result.err().filter(|it| *it != PlanRefused::NothingChanges).map(|it| it.to_string());
        if let Some(refused) = &given_up {
            let line = format!(
                "the change of placement version {number} can no longer be applied: {refused}"
            );
            env.log(Level::Warn, line);
        }
        self.superseded = Some(GaveWay { version, over, given_up });
        if over {
            return self.finish(env);
        }
        // `apply` has replaced the plan, but the operator still knows the change by its first version.
        self.plan.iter_mut().for_each(|plan| plan.told = first_tag);
        let line = format!(
            "placement version {number} conflicted with a concurrent change, which takes \
                     precedence: planning its change again"
        );
        env.log(Level::Info, line);
    }

    fn finish(&mut self, env: &mut Env) {
        self.plan = None;
        env.persist(vec![delete(PLAN_KEY)], Pending::Nothing);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::tests::fixtures;

    #[test]
    fn a_version_becomes_live_only_once_it_is_durable() {
        let (env, mut topology, mut planner) =
            (&mut fixtures::env(), fixtures::topology(), Planner::default());
        let change = Change { reweighed: vec![(fixtures::name(2), 2)], ..Change::default() };
        planner.apply(env, &topology, change, None).unwrap();
        assert!(planner.is_writing() && !topology.is_changing());
        let Some(Pending::Planned(version, _)) = env.persistence.complete(1) else {
            panic!("no version")
        };
        planner.on_durable(env, &Peers::default(), &mut topology, version, None);
        assert!(!planner.is_writing() && topology.is_changing());
    }
}
