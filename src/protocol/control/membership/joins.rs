//! Adds new nodes to the ring, once each has room for its share.

use coterie_base::{Mono, NodeId, NodeName, SmallMap, SmallSet};

use super::changes::ChangeContext;
use crate::control::cluster::Cluster;
use crate::control::interface::Level;
use crate::control::topology::report::{is_welcome, joins_as};
use crate::control::wire::admission::NOBODY;
use crate::control::wire::messages::Descriptor;
use crate::ring::{Change, Member};

/// A new node that sends no report for this long after it has connected joins unchecked, unless its
/// name was decommissioned.
const REPORT_MICROS: u64 = 30_000_000;

/// Automatic joins leave the last live version to a removal, or to an operator.
pub const SPARE_VERSIONS: usize = 1;

#[derive(Default)]
pub(crate) struct Joins {
    /// Why each node waits, apart from the settle time.
    waiting: SmallMap<NodeName, String>,
    /// The waiting nodes that have been logged. Their reasons change with every byte on a disk.
    logged: SmallSet<NodeName>,
}

/// A connected node that may become a member.
struct Candidate {
    id: NodeId,
    member: Member,
}

impl Joins {
    pub(crate) fn waiting(&self) -> Vec<String> {
        self.waiting.values().cloned().collect()
    }

    /// Admits each new node, and then adds them all in one placement version. `settled` is the time
    /// since which the connected peers have been the same, if that is long enough.
    pub(crate) fn tick(
        &mut self,
        cx: &mut ChangeContext<'_>,
        cluster: &Cluster,
        settled: Option<Mono>,
    ) {
        self.waiting.clear();
        let mut candidates = self.candidates(cx, cluster);
        if !candidates.is_empty() {
            cx.reports.want(cx.env.now.mono);
        }
        // Reports that were requested before the last peer connected could miss a candidate.
        let Some(reports) = settled.and_then(|since| cx.reports.since(cx.env, since)) else {
            return;
        };
        let Some(situation) = cx.situation() else { return };
        if !situation.may_allow_change(SPARE_VERSIONS) {
            return self.wait_for_change(&change(&candidates));
        }
        // All candidates wait for a missing report, up to `REPORT_MICROS`, so that they join in one version.
        let is_recent = settled.is_some_and(|since| cx.env.is_within(since, REPORT_MICROS));
        if is_recent
            && cx.reports.has_collector()
            && candidates.iter().any(|it| !reports.contains_key(&it.id))
        {
            return;
        }
        // A node may hold back its own join. A decommissioned name returns only if its node reports that it needs no
        // command, which it does not on the decommissioned directory.
        candidates.retain(|it| {
            let name = &it.member.name;
            let was_decommissioned = cluster.removed.contains(name) && !cluster.expects(name);
            match reports.get(&it.id) {
                Some(report) => {
                    !report.holds_join && (report.joins_by_itself || !was_decommissioned)
                }
                // Only the node knows whether it runs on the decommissioned directory or on a new one.
                None => !was_decommissioned || !cx.reports.has_collector(),
            }
        });
        let mut change = change(&candidates);
        for short in situation.drop_those_without_room(&mut change) {
            let why = format!("{} waits for room before it joins: {short}", short.name);
            self.waiting.insert(short.name, why);
        }
        for (_, why) in self.waiting.iter().filter(|(name, _)| !self.logged.contains(*name)) {
            cx.env.log(Level::Warn, why.clone());
        }
        self.logged = self.waiting.keys().cloned().collect();

        if change.joins.is_empty() || !cx.allows(&situation, &change, SPARE_VERSIONS) {
            return self.wait_for_change(&change);
        }
        let is_new =
            |it: &&Candidate| change.joins.contains(&it.member) && !cluster.is_voter(it.id);
        for Candidate { id, member } in candidates.iter().filter(is_new) {
            cx.admissions.propose(cx.env, member.name.clone(), *id, NOBODY);
        }
        // The version waits for the admissions, because only an admitted node ID can serve as a replica.
        if !cx.admissions.has_proposals()
            && let Err(refused) = cx.planner.apply(cx.env, cx.topology, change, None)
        {
            cx.env.log(Level::Warn, format!("new nodes cannot join: {refused}"));
        }
    }

    pub(crate) fn pause(&mut self) {
        self.waiting.clear();
    }

    fn candidates(&mut self, cx: &ChangeContext<'_>, cluster: &Cluster) -> Vec<Candidate> {
        let mut candidates = Vec::new();
        let members = cx.topology.newest().into_iter().flat_map(|newest| &newest.members);
        let has_zones = members.into_iter().any(|member| !member.zone.is_empty());
        for (id, peer) in cx.peers.iter().filter(|(_, peer)| peer.is_reachable()) {
            let node @ Descriptor { name, .. } = &peer.record.descriptor;
            // A node that has left or was taken out is still handing off its data. It can return only with a new node
            // ID.
            let is_leaving = cx.topology.has_left(name, id) || cluster.absences.is_out(name);
            if !is_welcome(cx.env, cluster, name)
                || is_leaving
                || !cluster.is_current(name, id)
                || cx.topology.is_in_ring(name)
            {
                continue;
            }
            let mut member = match joins_as(cx.env, cx.peers, cx.topology, node.to_member()) {
                Ok(member) => member,
                Err(why) => {
                    let why = format!("{name} will not join automatically: {why}");
                    self.waiting.insert(name.clone(), why);
                    continue;
                }
            };
            if cx.env.zones_are_detected && !has_zones {
                // The first member with a zone would get a replica of every partition.
                member.zone.clear();
            }
            candidates.push(Candidate { id, member });
        }
        candidates
    }

    fn wait_for_change(&mut self, change: &Change) {
        for Member { name, .. } in &change.joins {
            let why = format!("{name} joins when the ring change in progress has ended");
            self.waiting.insert(name.clone(), why);
        }
    }
}

fn change(candidates: &[Candidate]) -> Change {
    Change { joins: candidates.iter().map(|it| it.member.clone()).collect(), ..Change::default() }
}
