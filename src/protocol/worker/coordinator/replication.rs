//! Replicating one record to its replicas and their fallbacks (Dynamo, sections 4.3 and 4.6).
//!
//! Each replica is asked first. If it is down, refuses or is late, the next live fallback stores the
//! record as a hint. If no fallback is left, the coordinator stores the hint. Replication continues
//! after the client's reply, so an acknowledged write is on each replica or waits for it as a hint.
//! A replica for which no hint could be stored is reported to anti-entropy.
//!
//! A hint counts toward W only for a sloppy write:
//!
//! ```text
//!   outstanding ── one replica timeout ──▶ late ── two more ──▶ overdue
//!   nobody else is asked        a hint is stored, but         the hint counts
//!                               does not count toward W
//! ```
//!
//! A replica becomes late when it does not answer, or when it refuses because one side has not heard
//! of a placement version. Such a refusal is temporary, so the record is sent again: when the
//! coordinator's view changes, or at intervals if the replica is the one that is behind.
//!
//! A replica that goes away or refuses for another reason is not awaited, and its hint counts at
//! once. So does the hint for a replica that was silent or away before the write began.
//!
//! A silent replica may only be slow, so it is always sent the record, and its answer counts until
//! the deadline. A replica with a backlogged disk or stream drops records, so one that is still
//! needed is sent the record again.
//!
//! While the link to a replica is busy, the record may still be on its way. It is then not sent again, and
//! no hint is stored before the call ends, unless a sloppy write needs one for its quorum.

use std::mem;
use std::sync::Arc;

use coterie_base::{Key, Mono, NodeId, RecordHash, RoundNumber, TraceContext};

use super::acks::{Acks, Ask, AskState, WriteProgress};
use super::origin::Origin;
use super::timing::{SILENCE_MAX, silence_ends};
use crate::defect::SeededDefect;
use crate::model::{
    Consistency, Failure, Outcome, QuorumKind, Reason, Record, Sealed, VersionVector,
};
use crate::ring::Versions;
use crate::ring::zones::{MinZones, ZoneShortage};
use crate::wire::{CallId, PlacementTag, Refusal, WriteAnswer};
use crate::worker::continuation::{Incoming, OpId, Purpose, RecordId, Signal, Task, Timer, Waiter};
use crate::worker::services::{Context, Env, Route, write_message, zones};

/// A replica learns of a new placement version within one or two disk syncs. Until then it is asked
/// again after this fraction of a replica timeout, then after two such steps, and so on.
const RETRY_STEPS_PER_TIMEOUT: u64 = 128;
/// The longest pause between two such attempts, in steps.
const RETRY_STEPS_MAX: u32 = 16;

/// What to replicate, and for which request.
#[derive(Debug)]
pub struct ReplicationPlan {
    pub op: OpId,
    pub route: Arc<Route>,
    pub key: Key,
    pub record: Arc<Record>,
    /// The lowest GC round of anything that the record was built from.
    pub round: RoundNumber,
    pub consistency: Consistency,
    pub quorum: QuorumKind,
    pub min_zones: MinZones,
    pub deadline: Mono,
    pub trace: Option<TraceContext>,
}

/// A record on its way to the replicas of its key.
#[derive(Debug)]
pub struct Replication {
    plan: ReplicationPlan,
    sealed: Sealed,
    acks: Acks,
    /// The fallbacks that were not asked yet, by live version. Computed for the first hint.
    fallbacks: Option<Vec<Vec<NodeId>>>,
    /// Whether a hint was refused for lack of space.
    hints_full: bool,
    /// Whether the store of this node or of a peer refused the record.
    store_refused: bool,
}

impl Replication {
    /// Sends the record to every replica except the targets in `up_to_date`, which already store it.
    /// The caller writes the local copy: see [`Self::local_write`].
    pub fn start(plan: ReplicationPlan, up_to_date: &[usize], cx: &mut Context) -> Self {
        let route = plan.route.clone();
        let mut this = Self::new(plan, &cx.env);
        let me = route.view.me;
        for (at, target) in route.targets.iter().enumerate() {
            match target.node {
                node if up_to_date.contains(&at) => {
                    let ask = this.acks.add(at, node.unwrap_or(me), false, target.versions);
                    this.acks.acknowledge(ask);
                }
                Some(node) if node == me => {
                    this.acks.add(at, node, false, target.versions);
                }
                Some(node) if cx.rpc.peers.should_send(node) => {
                    let ask = this.acks.add(at, node, false, target.versions);
                    this.send(ask, cx);
                    // The replica was silent before the write began, so its hint is stored and counts without a wait.
                    if !cx.rpc.peers.should_ask(node) {
                        this.acks[ask].overdue = true;
                        this.schedule_resend(ask, &mut cx.env);
                        this.fall_back(ask, AskState::Late, cx);
                    }
                }
                _ => this.store_hint(at, cx),
            }
        }
        this.seek_second_zone(cx);
        this
    }

    /// Continues a matched offer, and merges it into the local copy. `calls` are its open ones.
    pub fn after_offer(plan: ReplicationPlan, calls: &[Option<CallId>], cx: &mut Context) -> Self {
        let route = plan.route.clone();
        let mut this = Self::new(plan, &cx.env);
        for (at, target) in route.targets.iter().enumerate() {
            this.acks.add(at, target.node.unwrap_or(route.view.me), false, target.versions);
        }
        for (ask, call) in calls.iter().enumerate() {
            if route.own_target == Some(ask) {
                let (incoming, waiter) = this.local_write_for(ask);
                let id = RecordId::own(route.partition, &this.plan.key);
                cx.store.submit(id, Task::Merge(incoming, waiter));
            } else if call.is_none() {
                // This peer has not matched the offer, or its call has ended, so it is sent an ordinary write.
                this.retry(ask, cx);
            }
        }
        this.seek_second_zone(cx);
        this
    }

    fn new(plan: ReplicationPlan, env: &Env) -> Self {
        let mut this = Self {
            sealed: plan.record.seal(plan.route.partition, &plan.key),
            acks: Acks::new(plan.route.clone(), plan.consistency, plan.quorum, plan.min_zones),
            plan,
            fallbacks: None,
            hints_full: false,
            store_refused: false,
        };
        this.acks.update_retired(env);
        this
    }

    /// Asks for more hints while the stored and outstanding copies would not meet `min_zones`.
    pub fn seek_second_zone(&mut self, cx: &mut Context) {
        for place in 0..self.plan.route.view.live().len() {
            while let Some((target, node)) = self.hint_in_second_zone(place, cx) {
                self.ask_for_hint(target, node, cx);
            }
        }
    }

    /// What to write to the local copy, if this node is a replica.
    pub fn local_write(&self) -> Option<(Incoming, Waiter)> {
        let me = self.plan.route.view.me;
        let ask = self.acks.asks().iter().position(|ask| ask.node == me && !ask.hint)?;
        Some(self.local_write_for(ask))
    }

    pub fn record(&self) -> &Record {
        &self.plan.record
    }

    pub fn acks(&self) -> &Acks {
        &self.acks
    }

    pub fn lower_round(&mut self, round: RoundNumber) {
        self.plan.round = self.plan.round.min(round);
    }

    /// Reports a missed quorum. Whatever was stored stays stored.
    pub fn fail(&self, origin: Origin, env: &mut Env) {
        let reason = match (self.store_refused, self.hints_full && self.acks.counts_hints()) {
            (true, _) => Reason::StoreRefused,
            (false, true) => Reason::HintsFull,
            (false, false) => Reason::QuorumNotReached,
        };
        let ReplicationPlan { ref route, quorum, min_zones, .. } = self.plan;
        let sloppy_zones = min_zones.max(zones::required(route, QuorumKind::Sloppy, env));
        let lacks_zone = reason == Reason::QuorumNotReached && self.acks.lacks_zone(env);
        let failure = Failure {
            reason,
            needed: u32::try_from(self.acks.needed()).unwrap_or(u32::MAX),
            reached: self.acks.holders(|ask| !ask.hint || self.acks.counts_hints()),
            missing: self.acks.missing(),
            maybe_applied: true,
            sloppy_would_work: quorum == QuorumKind::Replicas
                && self.acks.is_sloppy_quorum(sloppy_zones, env),
            zone_shortage: lacks_zone.then_some(ZoneShortage::Unreachable),
        };
        origin.reply(Outcome::Failed(failure), env);
    }

    /// A peer has answered. `theirs` is the newest placement version that it knows.
    pub fn on_reply(
        &mut self,
        ask: usize,
        theirs: PlacementTag,
        answer: WriteAnswer,
        cx: &mut Context,
    ) {
        match answer {
            WriteAnswer::Stored(_) => self.acks.acknowledge(ask),
            WriteAnswer::Refused(Refusal::PlacementOld) => self.on_placement_old(ask, theirs, cx),
            WriteAnswer::Refused(Refusal::NotMine) => self.on_not_a_replica(ask, theirs, cx),
            WriteAnswer::Refused(Refusal::HintsFull) => self.on_hints_full(ask, cx),
            WriteAnswer::Refused(refusal) => {
                self.store_refused |= refusal == Refusal::Store;
                self.on_failed(ask, cx);
            }
        }
    }

    /// The local copy, or a hint that this node stores, is durable or was refused.
    pub fn on_local_commit(&mut self, ask: usize, durable: bool, cx: &mut Context) {
        if durable {
            self.acks.acknowledge(ask);
        } else {
            self.store_refused = true;
            self.on_failed(ask, cx);
        }
    }

    pub fn on_hints_full(&mut self, ask: usize, cx: &mut Context) {
        self.hints_full = true;
        self.on_failed(ask, cx);
    }

    /// Replication has ended. Anti-entropy must bring the record to the replicas that have neither it
    /// nor a hint.
    pub fn report_missed(&self, env: &mut Env) {
        let route = &self.plan.route;
        for node in self.acks.skipped().filter_map(|target| route.targets[target].node) {
            env.signal(Signal::HintDropped(route.partition, node));
        }
    }

    pub fn on_failed(&mut self, ask: usize, cx: &mut Context) {
        self.fall_back(ask, AskState::Failed, cx);
    }

    /// A node has timed out, so another is asked as well.
    pub fn on_late(&mut self, ask: usize, cx: &mut Context) {
        let Ask { node, state, stale, .. } = self.acks[ask];
        if state == AskState::Outstanding {
            // Its call is open, and ends this wait when it fails.
            if !stale && cx.rpc.peers.is_busy(node, &cx.env) && !self.needs_hints(&cx.env) {
                let due = cx.env.now.mono.after_micros(cx.env.config.tuning.replica_timeout);
                return cx.env.arm(due, Timer::ReplicaLate(self.plan.op, ask));
            }
            let overdue = silence_ends(SILENCE_MAX - 1, self.plan.deadline, &cx.env);
            cx.env.arm(overdue, Timer::Overdue(self.plan.op, ask));
        }
        self.fall_back(ask, AskState::Late, cx);
    }

    /// A node has been late for long. Its hints count now, and it no longer waits for a new view.
    pub fn on_overdue(&mut self, ask: usize, cx: &mut Context) {
        if mem::take(&mut self.acks[ask].behind) {
            return self.on_failed(ask, cx);
        }
        self.acks[ask].overdue = true;
        let Ask { target, node, state, stale, .. } = self.acks[ask];
        self.acks.count_hints(target);
        // A backlogged replica drops records silently, so one that the quorum still needs is sent the record again. A
        // `stale` one has answered, and is asked again by its own timer or after the next view change.
        let may_help = cx.env.now.mono < self.plan.deadline && state.is_open() && !stale;
        if may_help && self.acks.progress(&cx.env) == WriteProgress::Waiting {
            if !cx.rpc.peers.is_busy(node, &cx.env) {
                self.send(ask, cx);
            }
            self.schedule_resend(ask, &mut cx.env);
        }
    }

    /// Sends the record again to a node that refused it temporarily, if it is still needed.
    pub fn retry(&mut self, ask: usize, cx: &mut Context) {
        let Ask { target, node, state, .. } = self.acks[ask];
        if self.acks.wanted(target).is_empty() || !cx.rpc.peers.should_send(node) {
            self.on_failed(ask, cx);
        } else if state.is_open() {
            self.send(ask, cx);
        }
    }

    /// Removes and returns the asks that wait for this node's view to change, among those of the
    /// nodes that `include` selects.
    pub fn take_behind(&mut self, include: impl Fn(NodeId) -> bool) -> Vec<usize> {
        let all = 0..self.acks.asks().len();
        all.filter(|&ask| include(self.acks[ask].node) && mem::take(&mut self.acks[ask].behind))
            .collect()
    }

    /// Notes which versions have retired and which acknowledgements no longer count.
    pub fn note_view(&mut self, fenced: &[NodeId], env: &Env) {
        self.acks.update_retired(env);
        self.acks.discard(fenced);
    }

    /// Asks other nodes in place of fenced ones. Returns whether any of those was awaited.
    pub fn replace_fenced(&mut self, fenced: &[NodeId], cx: &mut Context) -> bool {
        let mut any = false;
        for ask in 0..self.acks.asks().len() {
            if fenced.contains(&self.acks[ask].node) && self.acks[ask].state.is_open() {
                self.on_failed(ask, cx);
                any = true;
            }
        }
        any
    }

    /// A replica has lost data, perhaps this record. It is asked again under a new number, because an
    /// acknowledgement from before the loss may still be on its way.
    pub fn on_replica_loss(&mut self, node: NodeId, cx: &mut Context) {
        let Some(old) = self.acks.asks().iter().rposition(|it| it.node == node && !it.hint) else {
            return;
        };
        let Ask { target, versions, state, .. } = self.acks[old];
        self.acks.withdraw(old);
        if matches!(state, AskState::Failed | AskState::Withdrawn) {
            return;
        }
        let ask = self.acks.add(target, node, false, versions);
        let ReplicationPlan { route, key, .. } = &self.plan;
        if node == route.view.me {
            let (incoming, waiter) = self.local_write_for(ask);
            cx.store.submit(RecordId::own(route.partition, key), Task::Merge(incoming, waiter));
        } else {
            self.send(ask, cx);
        }
    }

    /// A seeded defect: treats one replica's acknowledgement as that of every hint's target.
    pub fn drop_local_hints(&self, ask: usize, hash: RecordHash, cx: &mut Context) {
        let ReplicationPlan { route, key, .. } = &self.plan;
        if !self.acks[ask].hint {
            for target in &route.targets {
                let id = RecordId::hint(&target.name, route.partition, key);
                cx.store.submit(id, Task::DropHint(hash));
            }
        }
    }

    /// The replica knows a newer version than this node did when it sent the record. If this node
    /// has learned of it since, it resends now: no further view may come until this write ends.
    fn on_placement_old(&mut self, ask: usize, theirs: PlacementTag, cx: &mut Context) {
        let ours = newest_placement(&cx.env);
        if !ours.lacks(theirs) && ours != self.acks[ask].sent_under {
            self.mark_stale(ask, &mut cx.env);
            self.send(ask, cx);
        } else {
            self.wait_for_view(ask, cx);
        }
    }

    /// The node denies being a replica. If it has not heard of the version that makes it one, it is
    /// asked again; otherwise the first nodes to learn of a version would find no replicas. If only
    /// older versions list it, it is ahead of this node: they have retired.
    fn on_not_a_replica(&mut self, ask: usize, theirs: PlacementTag, cx: &mut Context) {
        let Ask { target, hint, overdue, retries, .. } = self.acks[ask];
        let (wanted, view) = (self.acks.wanted(target), &self.plan.route.view);
        let is_awaited = !hint && !overdue && !wanted.is_empty();
        if is_awaited && theirs.lacks(view.newest().tag()) {
            let step = cx.env.config.tuning.replica_timeout / RETRY_STEPS_PER_TIMEOUT;
            let pause = step * u64::from((retries + 1).min(RETRY_STEPS_MAX));
            self.acks[ask].retries += 1;
            let due = cx.env.now.mono.after_micros(pause);
            cx.env.arm(due, Timer::RetryReplica(self.plan.op, ask));
            self.mark_stale(ask, &mut cx.env);
        } else if is_awaited && !wanted.contains(view.live().len() - 1) {
            self.wait_for_view(ask, cx);
        } else {
            self.on_failed(ask, cx);
        }
    }

    /// Once this node has caught up with the replica's view, the replica either accepts the record
    /// or is not needed.
    fn wait_for_view(&mut self, ask: usize, cx: &mut Context) {
        if self.acks[ask].overdue {
            return self.on_failed(ask, cx);
        }
        self.acks[ask].behind = true;
        self.mark_stale(ask, &mut cx.env);
    }

    /// All further attempts share one replica timeout, after which the node is late.
    fn mark_stale(&mut self, ask: usize, env: &mut Env) {
        if !mem::replace(&mut self.acks[ask].stale, true) {
            let due = env.now.mono.after_micros(env.config.tuning.replica_timeout);
            env.arm(due, Timer::ReplicaLate(self.plan.op, ask));
        }
    }

    fn needs_hints(&self, env: &Env) -> bool {
        self.acks.counts_hints() && self.acks.progress(env) == WriteProgress::Waiting
    }

    fn schedule_resend(&self, ask: usize, env: &mut Env) {
        let due = env.now.mono.after_micros(SILENCE_MAX * env.config.tuning.replica_timeout);
        env.arm(due, Timer::Overdue(self.plan.op, ask));
    }

    fn send(&mut self, ask: usize, cx: &mut Context) {
        self.acks[ask].sent_under = newest_placement(&cx.env);
        let Ask { target, node, hint, .. } = self.acks[ask];
        let ReplicationPlan { op, ref route, ref key, round, trace, .. } = self.plan;
        let hint_for = hint.then(|| route.targets[target].name.clone());
        let message = write_message(key.clone(), self.payload(&cx.env), hint_for, round, false);
        let purpose = Purpose::Replicate { op, ask };
        cx.rpc.call(node, purpose, route.partition, trace, message, &mut cx.env);
    }

    /// Replicas are always sent the whole record. Sending only the new sibling is a seeded defect.
    fn payload(&self, env: &Env) -> Sealed {
        let ReplicationPlan { route, key, record, .. } = &self.plan;
        if env.has(SeededDefect::LoneSibling)
            && let Some(last) = record.siblings().last()
        {
            let lone = Record::default().write(&VersionVector::default(), last.clone());
            let mut seen = record.seen().clone();
            seen.add(last.dot);
            let lone = Record::from_parts(seen, lone.siblings().to_vec()).unwrap_or(lone);
            return lone.seal(route.partition, key);
        }
        self.sealed.clone()
    }

    /// Moves an open ask to `state`. A hint is stored the first time that it is late or fails.
    fn fall_back(&mut self, ask: usize, state: AskState, cx: &mut Context) {
        let Ask { target, state: before, .. } = self.acks[ask];
        if !before.is_open() {
            return;
        }
        self.acks[ask].state = state;
        self.acks.count_hints(target);
        if before == AskState::Outstanding {
            self.store_hint(target, cx);
        }
    }

    /// Has a hint stored for the target in each version in which its slot is unfilled: by the
    /// version's next live fallback, or by this node if none is left.
    fn store_hint(&mut self, target: usize, cx: &mut Context) {
        let me = self.plan.route.view.me;
        let mut done = Versions::NONE;
        // Each iteration uses up a fallback or finishes a version, so the loop ends.
        while let Some(place) = self.acks.unfilled(target).without(done).places().next() {
            let node = self.next_fallback(target, place, cx).unwrap_or(me);
            self.ask_for_hint(target, node, cx);
            if node == me {
                done = done.with(place);
            }
        }
    }

    fn ask_for_hint(&mut self, target: usize, node: NodeId, cx: &mut Context) {
        let route = &self.plan.route;
        if node == route.view.me {
            return self.store_hint_locally(target, cx);
        }
        let name = route.view.name_of(node);
        let versions = name.map_or(Versions::NONE, |name| route.view.versions_of(name));
        let ask = self.acks.add(target, node, true, versions.and(route.targets[target].versions));
        self.send(ask, cx);
    }

    /// The best live fallback of a version: in the target's zone, or else in one without a copy. Each
    /// is taken once, however many versions list it.
    fn next_fallback(&mut self, target: usize, place: usize, cx: &Context) -> Option<NodeId> {
        let route = &self.plan.route;
        let all = || (0..route.view.live().len()).map(|at| hint_holders(route, at, cx)).collect();
        let fallbacks: &mut Vec<Vec<NodeId>> = self.fallbacks.get_or_insert_with(all);
        let rank = |&node: &NodeId| {
            let zone = zones::of_node(route, place, node);
            let mut replicas = zones::replicas(route, place);
            let has_copy =
                replicas.any(|it| it.1 == zone && cx.rpc.peers.can_count_on(it.0, &cx.env));
            (cx.rpc.peers.fallback_rank(node, target, route), has_copy)
        };
        // The node may have been replaced since the request began.
        let known = fallbacks[place].iter().copied().filter(|&node| !cx.env.is_unknown_peer(node));
        let node = known.min_by_key(rank)?;
        fallbacks.iter_mut().for_each(|others| others.retain(|&other| other != node));
        Some(node)
    }

    /// A target and a fallback outside the zone that all copies depend on. No pair is asked twice.
    fn hint_in_second_zone(&self, place: usize, cx: &Context) -> Option<(usize, NodeId)> {
        let states = [AskState::Stored, AskState::Outstanding];
        let (route, fatal) = (&self.plan.route, self.acks.fatal_zone(place, &states, &cx.env)?);
        let is_outside = |zone: &str| !zone.is_empty() && zone != fatal;
        let helps = |&(target, node): &(usize, NodeId)| {
            self.acks.wanted(target).contains(place)
                && is_outside(zones::of_name(route, place, &route.targets[target].name))
                && is_outside(zones::of_node(route, place, node))
                && !self.acks.asks().iter().any(|ask| (ask.target, ask.node) == (target, node))
        };
        let holders = hint_holders(route, place, cx).into_iter();
        let pairs = holders.flat_map(|node| (0..route.targets.len()).map(move |at| (at, node)));
        pairs.filter(helps).min_by_key(|&(at, node)| cx.rpc.peers.fallback_rank(node, at, route))
    }

    /// Stores the hint on this node, for all versions of which it is a member.
    fn store_hint_locally(&mut self, target: usize, cx: &mut Context) {
        let route = &self.plan.route;
        let me = route.view.me;
        if self.acks.asks().iter().any(|ask| ask.target == target && ask.node == me && ask.hint) {
            return;
        }
        let versions = route.view.versions_of(&route.view.name);
        let ask = self.acks.add(target, me, true, versions.and(route.targets[target].versions));
        // A hint for this node itself would go to the store that just refused the record. A leaving node stores no new
        // hints, because it must deliver all of them before it goes.
        let is_leaving = route.view.newest().my_member().is_none();
        if route.own_target == Some(target) || is_leaving {
            self.acks[ask].state = AskState::Failed;
            return;
        }
        let id = RecordId::hint(&route.targets[target].name, route.partition, &self.plan.key);
        let (incoming, waiter) = self.local_write_for(ask);
        cx.store.submit(id, Task::Merge(incoming, waiter));
    }

    fn local_write_for(&self, ask: usize) -> (Incoming, Waiter) {
        let ReplicationPlan { op, ref record, round, .. } = self.plan;
        let sealed = Some(self.sealed.clone());
        (Incoming { record: record.clone(), sealed, round }, Waiter::Replicate { op, ask })
    }
}

/// The live fallbacks of a version, without those that are leaving or were replaced.
fn hint_holders(route: &Route, place: usize, cx: &Context) -> Vec<NodeId> {
    let newest = &route.view.newest().placement;
    let stays = |node| route.view.name_of(node).is_some_and(|name| newest.member(name).is_some());
    let mut nodes = cx.rpc.peers.live_fallbacks(route, place);
    nodes.retain(|&node| stays(node) && !cx.env.is_unknown_peer(node));
    nodes
}

fn newest_placement(env: &Env) -> PlacementTag {
    env.view().map_or_default(|view| view.newest().tag())
}
