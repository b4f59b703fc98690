//! Gathers the facts for the [guards](super::guards), and proposes the step that they allow.

use std::collections::BTreeMap;

use coterie_base::{InsertAll as _, Mono, NodeName, Wall};

use super::delay::{Delays, Poll};
use super::guards::{Facts, HealingVerdict, is_exposed, judge, needs_reports};
use super::policy::PolicyRequests;
use super::status::{Activity, HealingState};
use crate::control::cluster::Cluster;
use crate::control::connections::peers::Peers;
use crate::control::env::Env;
use crate::control::interface::Level;
use crate::control::membership::changes::ChangeContext;
use crate::control::topology::state::Topology;
use crate::control::wire::admission::{Admission, NOBODY};
use crate::control::wire::note::Note;
use crate::defect::SeededDefect;

/// For how long tombstone GC waits for a removed member: a night, or a working day.
const GC_PAUSE_MS: u64 = 12 * 3_600_000;

pub(crate) struct Healer {
    pub(crate) policy: PolicyRequests,
    pub(crate) gc_pause_ms: u64,
    delays: Delays,
    poll: Poll,
    activity: Option<Activity>,
    /// The state and guard that were last logged.
    logged: Option<(HealingState, String)>,
}

impl Default for Healer {
    fn default() -> Self {
        let (policy, delays, poll) = Default::default();
        Self { policy, gc_pause_ms: GC_PAUSE_MS, delays, poll, activity: None, logged: None }
    }
}

impl Healer {
    pub(crate) fn activity(&self) -> Option<&Activity> {
        self.activity.as_ref()
    }

    pub(crate) fn on_admitted(&mut self, admission: &Admission) {
        self.policy.on_admitted(admission);
        if matches!(admission.note, Some(Note::Policy(_) | Note::Healed { .. })) {
            // The activity describes the old policy or the removed member. The next tick computes it again.
            self.activity = None;
        }
    }

    /// Renews or withdraws this node's proposal. `time` is the cluster time, if it is known.
    pub(crate) fn tick(
        &mut self,
        cx: &mut ChangeContext<'_>,
        is_coordinator: bool,
        time: Option<Wall>,
    ) {
        self.activity = None;
        let Some(cluster) = cx.topology.cluster() else { return };
        let step = self.next_step(cx, cluster, is_coordinator, time);
        let policy = self.policy.wanted(cx.env, cluster, is_coordinator);
        // A policy takes precedence, because it may be a new hold. Every log entry needs a name, so a policy travels in
        // one that reaffirms this node's own ID.
        let wanted = policy.map(|it| (cx.env.identity.name.clone(), Note::Policy(it))).or(step);
        let wanted = wanted.filter(|_| !cx.env.conditions().draining);
        cx.admissions.withdraw_healing(wanted.as_ref().map(|(name, _)| name));
        if let Some((name, note)) = wanted
            && let Some(&present) = cluster.ids.get(&name)
        {
            let id = if matches!(note, Note::Healed { .. }) { NOBODY } else { present };
            cx.admissions.propose_noted(cx.env, name, id, present, Some(note));
        }
    }

    /// Every node counts the delay, because any may become the coordinator.
    fn next_step(
        &mut self,
        cx: &mut ChangeContext<'_>,
        cluster: &Cluster,
        is_coordinator: bool,
        time: Option<Wall>,
    ) -> Option<(NodeName, Note)> {
        let silent = silent_members(cx.env, cx.env.now.mono, cx.peers, cx.topology);
        let Some((dead, &silent_ms)) = silent.iter().max_by_key(|(_, ms)| **ms) else {
            (self.logged, self.delays, self.poll) = Default::default();
            let returning = cluster.absences.out().next().filter(|_| is_coordinator);
            self.activity = returning.map(Activity::returning);
            return None;
        };
        let policy = cluster.absences.policy().unwrap_or_default();
        // This only decides whether to warn. It uses the whole silence, so that a guard which pauses the delay is
        // logged.
        let is_due = policy.after_ms > 0 && silent_ms >= policy.after_ms;
        // A removed member counts as down until the ring has dropped it, because its copies are not restored before.
        let unreplaced = cluster.removed.iter().filter(|name| cx.topology.is_in_ring(name));
        let reports = cx.reports.since(cx.env, Mono::default()).map(|reports| {
            cluster.ids.iter().filter_map(|(name, id)| Some((name, reports.get(id)?))).collect()
        });
        let mut facts = Facts {
            policy,
            time,
            live: cx.topology.live(),
            reads: cx.topology.read_version()?,
            dead,
            silent_ms,
            is_out: cluster.absences.is_out(dead),
            others_down: silent.keys().filter(|name| *name != dead).chain(unreplaced).collect(),
            baseline: cluster.absences.baseline(),
            reports,
            defects: cx.env.defects,
        };
        // The order matters: the poll updates the objection, which decides whether this interval counts toward the
        // delay. Only the coordinator polls, and only for an exposed member. Any other objection is stale.
        let is_exposed = is_exposed(&facts);
        if !is_exposed || !is_coordinator {
            self.poll = Poll::default();
        }
        let polls = is_exposed && is_coordinator && self.poll.update(&facts);
        let is_counted = is_exposed && self.poll.objection.is_none();
        let counted_ms = self.delays.advance(&silent, is_counted.then_some(dead));
        // The poll above is paced by the whole silence, but `judge` must see only the counted part. Otherwise the time
        // under a guard would use up the delay, and the member would be taken out as soon as that guard ended.
        if !cx.env.defects.has(SeededDefect::DelayRunsWhileBlocked) {
            facts.silent_ms = counted_ms;
        }
        if !is_coordinator {
            return None;
        }
        // `judge` reads no reports before the delay is over, so it would hide an objection behind a wait.
        let verdict =
            self.poll.objection.clone().map_or_else(|| judge(&facts), HealingVerdict::Blocked);
        // Reports are requested only while they matter, because a guard that needs none, such as a hold, may last days.
        if polls || needs_reports(&facts) {
            cx.reports.want(cx.env.now.mono);
        }
        let activity = self.activity.insert(Activity::of(&verdict, dead));
        let news = (activity.state, activity.guard.clone());
        if is_due
            && activity.state != HealingState::Waiting
            && self.logged.replace(news.clone()) != Some(news)
        {
            let help = if activity.guard.is_empty() {
                ""
            } else {
                "; `coterie status` lists the ways out"
            };
            cx.env.log(Level::Warn, format!("healing: {}{help}", activity.text));
        }
        let note = match verdict {
            HealingVerdict::TakeOut => Note::Out(cx.seat_of(dead)),
            HealingVerdict::Remove => {
                let at = time.unwrap_or(cx.env.now.wall);
                Note::Healed { at, last_contact: Wall(at.0.saturating_sub(silent_ms)) }
            }
            HealingVerdict::Off
            | HealingVerdict::Wait(_)
            | HealingVerdict::NeedsReports
            | HealingVerdict::Blocked(_)
            | HealingVerdict::Copying => {
                return None;
            }
        };
        Some((dead.clone(), note))
    }
}

/// The ring members that this node cannot reach, and for how many milliseconds each has been silent.
pub(crate) fn silent_members(
    env: &Env,
    now: Mono,
    peers: &Peers,
    topology: &Topology,
) -> BTreeMap<NodeName, u64> {
    let members = topology.cluster().into_iter().flat_map(|cluster| &cluster.ids);
    members
        .filter(|(name, _)| !topology.is_reachable(peers, name) && topology.is_in_ring(name))
        .map(|(name, id)| (name.clone(), now.micros_since(peers.last_heard(env, *id, now)) / 1000))
        .insert_all()
}
