//! The operator. It reads `status`, picks any way out that it has the means for, and does just that.

use coterie_base::{NodeId, NodeName};
use coterie_proto::{Act, Advice, Problem, WayOut};
use coterie_protocol::control::{AdminCommand, Consent, Refusal};
use coterie_protocol::model::majority;
use coterie_protocol::ring::Change;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::cluster::Cluster;
use super::status::Status;
use crate::model::clock::{SECOND, Time};
use crate::report::totals::Totals;

/// After one stage of faults, the cluster is healthy within this many acts. Waiting is none.
const ACTS_MAX: usize = 12;
/// Without an act, it is healthy within this many looks, which are a second apart.
const LOOKS_MAX: usize = 90;
/// People act on advice that they have seen for this many looks. For a last resort, they wait longer.
const STEADY_LOOKS: usize = 3;
const LAST_RESORT_LOOKS: usize = 12;
/// An act shows in `status` within this time.
const TAKES_EFFECT: Time = 3 * SECOND;

/// People get sizes that are rounded up. A simulated minimum of free space is less than one write.
const ROUNDING_BYTES: u64 = 500;

#[derive(Default)]
pub(super) struct Operator {
    /// What it has no means to do to the members. It avoids a removal only while it can wait instead.
    unable: Vec<Act>,
    /// Whether it follows one piece of advice that could wait.
    is_diligent: bool,
    done: Vec<WayOut>,
    /// The wait that it has chosen, for as long as that is advised.
    waits: Option<WayOut>,
}

#[derive(PartialEq, Eq)]
pub(super) enum Outcome {
    Healthy,
    /// Most disks are destroyed, and `status` has said so.
    Salvaged,
}

impl Operator {
    pub(super) fn new(unable: Vec<Act>, is_diligent: bool) -> Self {
        Self { unable, is_diligent, ..Self::default() }
    }

    pub(super) fn recover(
        &mut self,
        cluster: &mut Cluster,
        totals: &mut Totals,
    ) -> Result<Outcome, String> {
        let (mut last, mut steady, mut looks) = (None::<Status>, 0, 0);
        while looks < LOOKS_MAX {
            cluster.run(SECOND)?;
            let Some(status) = cluster.status(last.as_ref().map(|it| it.asked)) else {
                return Err("no member is running".to_owned());
            };
            let is_same = last.as_ref().is_some_and(|it| gist(it) == gist(&status));
            if !is_same {
                cluster.say(|| format!("status of node-{}: {}", status.asked, describe(&status)));
            }
            (steady, looks) = (if is_same { steady + 1 } else { 1 }, looks + 1);
            let status = last.insert(status);
            let is_done = status.is_ok
                && cluster.outsiders().is_empty()
                && cluster.world.observer.live().len() == 1;
            let way = if is_done {
                let is_needed = |it: &&Advice| it.problem() == Problem::FewCopies;
                let optional =
                    status.advice.first().filter(|_| std::mem::take(&mut self.is_diligent));
                let advice = status.advice.iter().find(is_needed).or(optional);
                let Some(way) = advice.and_then(|it| self.pick(cluster, it, false)) else {
                    cluster.world.admin_commands.consent = Consent::default();
                    return Ok(Outcome::Healthy);
                };
                Some(way)
            } else {
                self.choose(cluster, status, steady)
            };
            let Some(way) = way else { continue };
            totals.cover(way.act().as_str_name());
            match way.act() {
                Act::Salvage => return Ok(Outcome::Salvaged),
                Act::Wait => self.waits = Some(way),
                _ => {
                    self.follow(cluster, way)
                        .map_err(|what| format!("{what}. {}", describe(status)))?;
                    (steady, looks) = (0, 0);
                }
            }
        }
        Err(format!("the operator is stuck: {}", describe(&last.unwrap_or_default())))
    }

    fn choose(&mut self, cluster: &mut Cluster, status: &Status, steady: usize) -> Option<WayOut> {
        // A late rollback blocks nothing, but the cluster is not OK until it is accepted.
        let is_urgent =
            |it: &&Advice| !it.problem().can_wait() || it.problem() == Problem::RolledBack;
        let urgent = || status.advice.iter().filter(is_urgent);
        self.waits.take_if(|way| urgent().all(|it| !it.ways_out.contains(way)));
        if steady < STEADY_LOOKS {
            return None;
        }
        let is_awaited =
            |it: &Advice| self.waits.as_ref().is_some_and(|way| it.ways_out.contains(way));
        let safe =
            urgent().take_while(|it| !is_awaited(it)).find_map(|it| self.pick(cluster, it, false));
        if safe.is_some() || self.waits.is_some() || steady < LAST_RESORT_LOOKS {
            return safe;
        }
        // Nobody gives up data, or a cluster, while a host that has it is being repaired.
        let is_last_resort = urgent().flat_map(|it| &it.ways_out).any(|way| is_lossy(way.act()));
        let repaired = cluster.members().into_iter().find(|at| cluster.hosts.away.contains(at));
        if let Some(at) = repaired.filter(|_| is_last_resort) {
            cluster.return_host(at);
            return None;
        }
        urgent().find_map(|it| self.pick(cluster, it, true))
    }

    fn pick(&self, cluster: &mut Cluster, advice: &Advice, is_desperate: bool) -> Option<WayOut> {
        // Its means are limited only because new nodes are at hand, but a world has few hosts.
        let lacks_hosts =
            advice.ways_out.iter().any(|it| it.act() == Act::AddNodes && !cluster.is_possible(it));
        let is_unable = |way: &WayOut| {
            let waits_instead =
                way.act() != Act::Remove || advice.ways_out.iter().any(|it| it.act() == Act::Wait);
            self.unable.contains(&way.act())
                && advice.problem() != Problem::Joining
                && waits_instead
                && !lacks_hosts
        };
        let ways = advice
            .ways_out
            .iter()
            .filter(|way| is_lossy(way.act()) == is_desperate && !is_unable(way));
        let ways: Vec<&WayOut> = ways.filter(|way| cluster.is_possible(way)).collect();
        ways.choose(&mut cluster.rng).copied().cloned()
    }

    fn follow(&mut self, cluster: &mut Cluster, way: WayOut) -> Result<(), String> {
        // New nodes are other nodes each time, and a disk can fill again.
        let can_repeat = matches!(way.act(), Act::AddNodes | Act::FreeSpace);
        if self.done.contains(&way) && !can_repeat {
            return Err(format!("the advice goes round in a circle: {}", way.text));
        }
        if self.done.len() == ACTS_MAX {
            let acts: Vec<Act> = self.done.iter().map(WayOut::act).collect();
            return Err(format!("the operator gives up after {acts:?}"));
        }
        cluster.say(|| format!("the operator follows: {}", way.text));
        cluster.world.observer.has_accepted_loss |= is_lossy(way.act());
        (cluster.world.admin_commands.is_pending, cluster.world.admin_commands.refusal) =
            (false, None);
        cluster.perform(&way)?;
        // A command is answered or refused within its timeout.
        for _ in 0..LOOKS_MAX {
            if cluster.world.admin_commands.is_pending {
                cluster.run(SECOND)?;
            }
        }
        cluster.run(TAKES_EFFECT)?;
        // An idle link can be cut for seconds before any node knows. The answer then says to try again.
        if matches!(cluster.world.admin_commands.refusal, Some(Refusal::NoAnswer(_)))
            && cluster.has_cut_link()
        {
            self.done.push(WayOut::default());
            return Ok(());
        }
        if let Some(refusal) = &cluster.world.admin_commands.refusal {
            return Err(format!("the advised `{}` is refused: {refusal}", way.command));
        }
        self.done.push(way);
        Ok(())
    }
}

impl Cluster {
    fn named(&self, way: &WayOut) -> Vec<usize> {
        way.nodes
            .iter()
            .filter_map(|name| self.world.names.get(&NodeName::new(name).ok()?).copied())
            .collect()
    }

    fn can_start(&self, at: usize) -> bool {
        self.world.nodes[at].process.is_none()
            && !self.hosts.away.contains(&at)
            && !self.hosts.lost.contains(&at)
    }

    /// Whether the conditions in the advice hold, and the means exist.
    fn is_possible(&self, way: &WayOut) -> bool {
        let named = self.named(way);
        let is_gone = |at: &usize| self.hosts.away.contains(at) || self.hosts.lost.contains(at);
        match way.act() {
            Act::Start => named.iter().any(|&at| self.can_start(at) || self.is_current(at)),
            Act::Replace => named.iter().any(is_gone),
            Act::Remove | Act::RemoveAcceptingLoss | Act::AcceptLoss => {
                !named.iter().any(|&at| self.can_start(at))
            }
            Act::AddNodes => {
                way.new_nodes.as_ref().is_some_and(|it| it.count as usize <= self.unused_hosts())
            }
            Act::Salvage => {
                let members = self.members();
                let has_disk = |at: &&usize| {
                    let node = &self.world.nodes[**at];
                    !self.hosts.lost.contains(at) || node.process.is_some()
                };
                members.iter().filter(has_disk).count() < majority(members.len())
            }
            Act::Reconnect
            | Act::Wait
            | Act::EnableHealing
            | Act::Resume
            | Act::Join
            | Act::FreeSpace
            | Act::Consent
            | Act::AcceptRollback => true,
            Act::Unknown => false,
        }
    }

    fn perform(&mut self, way: &WayOut) -> Result<(), String> {
        let named = self.named(way);
        match way.act() {
            Act::Start => {
                for at in named {
                    if self.can_start(at) {
                        self.world.start(at);
                    } else if self.is_current(at) {
                        self.world.network.mend();
                    }
                }
            }
            Act::Reconnect => {
                self.world.network.set_cut(named[0], named[1], false);
                self.world.network.set_cut(named[1], named[0], false);
            }
            Act::Replace => {
                // The manual says to replace one disk at a time, unless they are lost anyway.
                let lost = named.iter().find(|at| self.hosts.lost.contains(at));
                let gone = lost.or_else(|| named.iter().find(|at| self.hosts.away.contains(at)));
                gone.into_iter().for_each(|&at| self.replace_disk(at));
            }
            Act::EnableHealing => self.turn_on_healing()?,
            Act::Resume => self.change_policy(None, Some(0))?,
            Act::Remove | Act::RemoveAcceptingLoss => {
                self.remove(named[0], way.act() == Act::RemoveAcceptingLoss)?;
            }
            Act::AddNodes => {
                let (new, is_frugal) =
                    (way.new_nodes.clone().unwrap_or_default(), self.rng.random_ratio(1, 2));
                for at in 0..new.count as usize {
                    let zone = new.zones.get(at % new.zones.len().max(1)).cloned();
                    self.add_node(zone, new.weight, way.bytes.filter(|_| is_frugal));
                }
            }
            Act::Join => {
                let hosts = self.world.lifecycle.iter().flat_map(|it| &it.hosts);
                let joins = hosts
                    .filter(|(at, _)| named.contains(at))
                    .map(|(_, it)| it.member.clone())
                    .collect();
                self.admin_command(|expected| AdminCommand::Apply {
                    expected,
                    change: Change { joins, ..Change::default() },
                });
            }
            Act::FreeSpace => {
                for at in named {
                    self.set_free(
                        at,
                        self.world.nodes[at].disk.usage().free
                            + way.bytes.unwrap_or(0)
                            + ROUNDING_BYTES,
                    );
                }
            }
            Act::AcceptLoss => {
                let id = way.flags.rsplit('=').next().and_then(|id| id.parse::<NodeId>().ok());
                self.world.admin_commands.consent.lost.extend(id);
                self.replace_disk(named[0]);
            }
            Act::AcceptRollback => {
                self.restart_with_consent(if named.is_empty() { self.members() } else { named });
            }
            Act::Consent => named.into_iter().for_each(|at| self.world.accept_rollback(at)),
            Act::Wait | Act::Salvage | Act::Unknown => {}
        }
        Ok(())
    }

    fn remove(&mut self, at: usize, accept_loss: bool) -> Result<(), String> {
        if self.is_current(at) && !accept_loss {
            self.world.kill(at);
            self.hosts.away.insert(at);
            self.run(2 * TAKES_EFFECT)?;
        }
        self.world.observer.disk_lost(at);
        let name = self.world.nodes[at].name.clone();
        self.admin_command(|_| AdminCommand::Remove { name, force: true, accept_loss });
        Ok(())
    }

    fn restart_with_consent(&mut self, nodes: Vec<usize>) {
        self.world.admin_commands.consent.rollback = true;
        for at in nodes {
            if self.world.nodes[at].process.is_some() {
                self.hosts.lost.remove(&at);
                self.world.kill(at);
                self.world.start(at);
            }
        }
    }
}

fn is_lossy(act: Act) -> bool {
    use Act::{AcceptLoss, AcceptRollback, Consent, RemoveAcceptingLoss, Salvage};
    matches!(act, RemoveAcceptingLoss | AcceptLoss | AcceptRollback | Consent | Salvage)
}

/// What stays the same while only sizes and times change.
fn gist(status: &Status) -> impl PartialEq {
    let ways = status.advice.iter().flat_map(|it| &it.ways_out);
    (status.summary.clone(), ways.map(|way| (way.act(), way.nodes.clone())).collect::<Vec<_>>())
}

fn describe(status: &Status) -> String {
    let advice = status.advice.iter().map(|it| format!("{}: {}.", it.goal, it.in_line()));
    let parts = [format!("{}.", status.summary)]
        .into_iter()
        .chain(status.notes.iter().cloned())
        .chain(advice);
    parts.collect::<Vec<_>>().join(" ")
}
