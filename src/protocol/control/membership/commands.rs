//! Runs admin commands that change the ring, one at a time. Any member can run one.
//!
//! A command is answered once its placement version or removal is durable. From then on, the change
//! no longer depends on this node.

use std::task::Poll;

use coterie_base::{Mono, NodeId, NodeName};

use super::changes::ChangeContext;
use crate::control::cluster::Cluster;
use crate::control::command::{AdminCommand, Agreed, Refusal};
use crate::control::connections::peers::Peers;
use crate::control::interface::{AdminCommandId, ControlEffect};
use crate::control::topology::report::describe_stragglers;
use crate::control::wire::admission::NOBODY;
use crate::control::wire::note::Note;
use crate::ring::{Change, Member, Placement, PlanRefused};
use crate::wire::PlacementTag;

/// An admission takes a few round trips, and a dead node counts as running for a few seconds.
const TIMEOUT_MICROS: u64 = 20_000_000;

enum Task {
    /// Admit the joining nodes, and then create the successor of this version.
    Change(Change, PlacementTag),
    Remove {
        name: NodeName,
        accept_loss: bool,
    },
}

#[derive(Default)]
pub(crate) struct Commands {
    running: Option<(AdminCommandId, Task, Mono)>,
}

impl Commands {
    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Validates and starts a command on a node that is ready.
    pub(crate) fn start(
        &mut self,
        cx: &mut ChangeContext<'_>,
        id: AdminCommandId,
        command: AdminCommand,
    ) {
        let task = match self.validate(cx, command) {
            Ok(task) => task,
            Err(refusal) => return cx.env.emit(ControlEffect::Answer(id, Err(refusal))),
        };
        let removes = matches!(task, Task::Remove { .. });
        if let Task::Remove { name, accept_loss } = &task {
            cx.admissions.set_forced_removal(Some((name.clone(), *accept_loss)));
        }
        self.running = Some((id, task, cx.env.now.mono));
        self.advance(cx);
        // This follows `advance`, which has proposed the removal. A forced removal may overcome an earlier veto.
        if removes && cx.admissions.has_proposals() {
            cx.admissions.retry_vetoed(cx.env);
        }
    }

    /// Continues the running command, or fails it after the timeout.
    pub(crate) fn advance(&mut self, cx: &mut ChangeContext<'_>) {
        let (Some((id, task, since)), Some(cluster)) = (&self.running, cx.topology.cluster())
        else {
            return;
        };
        let progress = match task {
            Task::Change(change, base) => change_ring(cx, cluster, *id, change, *base),
            Task::Remove { name, accept_loss } => {
                remove_member(cx, cluster, *id, name, *accept_loss)
            }
        };
        let refusal = match progress {
            Ok(Poll::Ready(())) => None,
            Ok(Poll::Pending) if cx.env.is_within(*since, TIMEOUT_MICROS) => return,
            Ok(Poll::Pending) => {
                let objection = cx.admissions.objection(cx.env).map(|said| format!(" ({said})"));
                Some(Refusal::NoAnswer(objection.unwrap_or_default()))
            }
            Err(refusal) => Some(refusal),
        };
        if let Some(refusal) = refusal {
            match task {
                Task::Change(change, _) => {
                    change.joins.iter().for_each(|it| cx.admissions.withdraw(&it.name));
                }
                Task::Remove { name, .. } => cx.admissions.withdraw(name),
            }
            cx.env.emit(ControlEffect::Answer(*id, Err(refusal)));
        }
        cx.admissions.set_forced_removal(None);
        self.running = None;
    }

    fn validate(&self, cx: &ChangeContext<'_>, command: AdminCommand) -> Result<Task, Refusal> {
        if !cx.topology.is_voter() || !cx.env.conditions().confirmed {
            let why = "a majority of members has not confirmed its data yet";
            return Err(Refusal::NotReady(why.to_owned()));
        }
        let Some((cluster, newest)) = cx.topology.cluster().zip(cx.topology.newest()) else {
            return Err(Refusal::NotReady("no placement is known".to_owned()));
        };
        // A removal plans no version itself, so it need not wait for one that healing is storing.
        let plans = !matches!(command, AdminCommand::Remove { .. });
        if self.is_running() || (plans && cx.planner.is_writing()) {
            return Err(Refusal::Busy);
        }
        match command {
            AdminCommand::Init => Err(Refusal::ClusterExists("this node is a member".to_owned())),
            AdminCommand::Apply { expected, .. } if expected != newest.tag => {
                Err(Refusal::Stale { expected, newest: newest.tag })
            }
            AdminCommand::Apply { change, .. } => validate_change(cx, cluster, newest, change),
            AdminCommand::Decommission(name) => validate_change(
                cx,
                cluster,
                newest,
                Change { leaves: vec![name], ..Change::default() },
            ),
            AdminCommand::Remove { name, force, accept_loss } => {
                validate_removal(cx, cluster, newest, name, force, accept_loss)
            }
        }
    }
}

fn validate_change(
    cx: &ChangeContext<'_>,
    cluster: &Cluster,
    newest: &Placement,
    change: Change,
) -> Result<Task, Refusal> {
    // A name that is still in an older live version must wait, because it cannot be admitted as new before that
    // retires.
    let is_leaving = |member: &Member| {
        newest.member(&member.name).is_none() && cx.topology.is_in_ring(&member.name)
    };
    // Unlike an automatic join, an operator's change need leave no spare version.
    let is_allowed = cx.situation().is_some_and(|it| cx.allows(&it, &change, 0));
    if !is_allowed || change.joins.iter().any(is_leaving) {
        let waits = describe_stragglers(cx.peers, cx.topology);
        return Err(Refusal::UnderWay { newest: newest.tag.number, waits });
    }
    newest.next(&change)?;
    // An unreachable node cannot hand off its data, so the change would never finish.
    if let Some(dead) = change.leaves.iter().find(|name| !cx.topology.is_reachable(cx.peers, name))
    {
        return Err(Refusal::Unreachable(dead.clone()));
    }
    for name in change.joins.iter().map(|member| &member.name) {
        let id = reachable_id(cx.peers, name).ok_or_else(|| Refusal::Absent(name.clone()))?;
        if cx.topology.has_left(name, id) || cluster.ids.get(name).is_some_and(|it| *it != id) {
            return Err(Refusal::OldNodeId(name.clone()));
        }
    }
    Ok(Task::Change(change, newest.tag))
}

fn validate_removal(
    cx: &ChangeContext<'_>,
    cluster: &Cluster,
    newest: &Placement,
    name: NodeName,
    force: bool,
    accept_loss: bool,
) -> Result<Task, Refusal> {
    let is_blocking = cx.admissions.acceptor().is_blocked_by(cx.topology, &name);
    // A leaving member can die before it has handed off its data.
    let leaves = cluster.ids.contains_key(&name) && cx.topology.is_in_ring(&name);
    if newest.member(&name).is_none() && !leaves {
        return Err(PlanRefused::MemberUnknown(name).into());
    }
    if !force {
        return Err(Refusal::NeedsForce(name));
    }
    // A running member is removed only if a replacement is stuck behind its undecided removal, because its own vote may
    // be needed to decide that.
    if cx.topology.is_reachable(cx.peers, &name) && !(accept_loss && is_blocking) {
        return Err(Refusal::Lives(name));
    }
    cx.situation().map_or(Ok(()), |it| it.check_removal(&name, accept_loss, is_blocking))?;
    if !cx.topology.reaches_majority(cx.peers) {
        let (there, members) = (cx.topology.reachable_voters(cx.peers), cluster.ids.len());
        return Err(Refusal::NoMajority { name, there, members });
    }
    Ok(Task::Remove { name, accept_loss })
}

fn reachable_id(peers: &Peers, name: &NodeName) -> Option<NodeId> {
    peers.named(name).find(|(_, peer)| peer.is_reachable()).map(|(id, _)| id)
}

fn change_ring(
    cx: &mut ChangeContext<'_>,
    cluster: &Cluster,
    id: AdminCommandId,
    change: &Change,
    base: PlacementTag,
) -> Result<Poll<()>, Refusal> {
    let newest = cx.topology.newest_tag();
    // The change was validated against `base`, and another may have started during the admissions.
    if newest != base {
        return Err(Refusal::Stale { expected: base, newest });
    }
    let mut progress = Poll::Ready(());
    for Member { name, .. } in change.joins.iter().filter(|it| !cluster.ids.contains_key(&it.name))
    {
        progress = Poll::Pending;
        if let Some(node) = reachable_id(cx.peers, name) {
            cx.admissions.propose(cx.env, name.clone(), node, NOBODY);
        }
    }
    if progress.is_ready()
        && let Err(refused) = cx.planner.apply(cx.env, cx.topology, change.clone(), Some(id))
    {
        cx.env.emit(ControlEffect::Answer(id, Err(refused.into())));
    }
    Ok(progress)
}

fn remove_member(
    cx: &mut ChangeContext<'_>,
    cluster: &Cluster,
    id: AdminCommandId,
    name: &NodeName,
    accept_loss: bool,
) -> Result<Poll<()>, Refusal> {
    if let Some(&node) = cluster.ids.get(name) {
        // Another member may have been removed since the command started.
        cx.topology.check_earlier_removals(name, accept_loss)?;
        let note = cx.seat_of(name).map(Note::Forced);
        cx.admissions.propose_noted(cx.env, name.clone(), NOBODY, node, note);
        return Ok(Poll::Pending);
    }
    cx.env.emit(ControlEffect::Answer(id, Ok(Agreed { placement: None })));
    // The version follows the removal, because a ring change waits for every member that is not fenced.
    cx.drop_removed();
    Ok(Poll::Ready(()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::admission::proposer::Admissions;
    use crate::control::node_reports::NodeReports;
    use crate::control::tests::fixtures;
    use crate::control::topology::planner::Planner;

    #[test]
    fn a_running_member_can_be_decommissioned_but_not_force_removed() {
        let (env, peers, topology) =
            (&mut fixtures::env(), &fixtures::peers(), &fixtures::topology());
        let (admissions, planner) = (&mut Admissions::default(), &mut Planner::default());
        let reports = &mut NodeReports::default();
        let cx = ChangeContext { env, peers, topology, admissions, planner, reports };
        let (commands, name) = (Commands::default(), fixtures::name(3));
        assert!(commands.validate(&cx, AdminCommand::Decommission(name.clone())).is_ok());
        let remove = AdminCommand::Remove { name: name.clone(), force: true, accept_loss: true };
        assert_eq!(commands.validate(&cx, remove).err(), Some(Refusal::Lives(name)));
    }
}
