//! The Paxos proposer and learner. It asks to replace this node's predecessor, or proposes joins and
//! removals for others. It owns the local acceptor, which it calls without messages.
//!
//! Invariant: at most one round and one write of admissions are in progress.

use std::borrow::Cow;

use coterie_base::{Mono, NodeId, NodeName, SmallMap};
use rand::seq::IndexedRandom;

use super::acceptor::Acceptor;
use super::paxos::{ADMISSION_PREFIX, Bid, BidProgress};
use crate::control::cluster::{Cluster, Standing};
use crate::control::connections::peers::Peers;
use crate::control::env::{Env, Timer};
use crate::control::interface::{ControlEffect, Level};
use crate::control::not_ready::{Cause, NotReady};
use crate::control::persistence::Pending;
use crate::control::recovery::fencing::Origin;
use crate::control::recovery::lost_majority::advice_without_majority;
use crate::control::rejection::STOP_ONE;
use crate::control::topology::state::Topology;
use crate::control::wire::admission::{Admission, Ballot, Claim, ClaimVerdict, NOBODY, Ruling};
use crate::control::wire::encoding::put;
use crate::control::wire::messages::ControlMessage;
use crate::control::wire::note::Note;

/// The interval between attempts. A random part of the spread keeps proposers from duelling.
const PROPOSE_EVERY_MS: u64 = 700;
const PROPOSE_SPREAD_MS: u64 = 800;
/// A replacement stops if its predecessor is reported alive for this long. Shorter reports may be
/// caused by messages that were still in flight.
const NAME_TAKEN_MICROS: u64 = 6_000_000;
/// A round that takes longer has lost messages. It allows for two syncs on a slow disk.
const ROUND_MICROS: u64 = 8_000_000;
/// How long a replacement waits for all reachable members to check on its predecessor.
const DEFER_MICROS: u64 = 1_500_000;
/// How long an *objection* counts: a member's veto, its reason not to vote yet, or its report of a running predecessor.
const OBJECTION_MICROS: u64 = 10_000_000;
/// A node that learns of an admission forwards it to this many random peers.
const FORWARDED_TO: usize = 3;
/// A rolled-back disk that votes for its predecessor starts its ballots here. No other proposer
/// counts this far, so peers can tell it from an empty disk.
const STAND_IN_ROUND: u64 = 1 << 32;

#[derive(Default)]
pub(crate) struct Admissions {
    acceptor: Acceptor,
    proposals: SmallMap<NodeName, Proposal>,
    /// The member that an admin command on this node is removing, and its `accept_loss`.
    forced_removal: Option<(NodeName, bool)>,
    round: Option<Bid>,
    /// A round that began recently keeps the next attempt from starting another.
    round_started: Option<Mono>,
    /// The highest round of a ballot that this proposer has used or been outbid by.
    highest_round: u64,
    has_heard_stand_in: bool,
    next_attempt: Option<Mono>,
    /// Another proposer's value that a member vetoed, and when.
    vetoed: Option<(Admission, Mono)>,
    /// The text and time of the last objection. It only explains a wait to the operator.
    objection: Option<(String, Mono)>,
    /// The first and last reports that this node's predecessor is running.
    name_taken: Option<(Mono, Mono)>,
    /// When this node last had a reason to let the members check on its predecessor first.
    deferred_at: Option<Mono>,
    /// The instance that was last logged as delaying a placement version.
    logged_delay: Option<u64>,
    /// The last instance that this proposer has decided.
    decided: Option<u64>,
    /// A write of admissions is in progress.
    writing: bool,
}

/// An entry for a name, without its number.
struct Proposal {
    id: NodeId,
    predecessor: NodeId,
    note: Option<Note>,
}

impl Proposal {
    fn to_admission(&self, number: u64, name: &NodeName) -> Admission {
        let Self { id, predecessor, ref note } = *self;
        Admission { number, name: name.clone(), id, predecessor, note: note.clone() }
    }

    fn is_of_healing(&self) -> bool {
        matches!(self.note, Some(Note::Policy(_) | Note::Out(_) | Note::Healed { .. }))
    }
}

impl Admissions {
    pub(crate) fn new(acceptor: Acceptor) -> Self {
        Self { acceptor, ..Self::default() }
    }

    pub(crate) fn acceptor(&self) -> &Acceptor {
        &self.acceptor
    }

    /// Starts to replace this node's predecessor, if it has one.
    pub(crate) fn claim_own_name(&mut self, env: &mut Env, topology: &Topology) {
        let Some(Standing::Claimant(present)) = topology.standing() else { return };
        let (name, me) = (&env.identity.name, env.identity.id);
        let line = format!(
            "the cluster knows {name} as node ID {present}, but this data directory (ID \
                     {me}) is empty or has lost data: it will replace the old ID and be rebuilt \
                     from the other replicas"
        );
        env.log(Level::Warn, line);
        // The delay gives the members time to report that the predecessor is still running.
        self.defer(env.now.mono);
        self.restart_round(env);
    }

    /// Lets this node vote in place of its predecessor, and count the votes of nodes that do the same.
    pub(crate) fn vote_for_predecessor(&mut self) {
        self.acceptor.inherit_vote();
        (self.highest_round, self.round) = (self.highest_round.max(STAND_IN_ROUND), None);
    }

    /// Whether a rolled-back node has resumed and asked this one for a vote.
    pub(crate) fn has_heard_stand_in(&self) -> bool {
        self.has_heard_stand_in
    }

    /// Proposes a name's first node ID, or its removal.
    pub(crate) fn propose(
        &mut self,
        env: &mut Env,
        name: NodeName,
        id: NodeId,
        predecessor: NodeId,
    ) {
        self.propose_noted(env, name, id, predecessor, None);
    }

    /// Proposes any entry.
    pub(crate) fn propose_noted(
        &mut self,
        env: &mut Env,
        name: NodeName,
        id: NodeId,
        predecessor: NodeId,
        note: Option<Note>,
    ) {
        let is_new = self.proposals.insert(name, Proposal { id, predecessor, note }).is_none();
        // Callers repeat their proposals, so only the first one may restart the round. Further ones wait their turn.
        if is_new && self.proposals.len() == 1 {
            self.restart_round(env);
        }
    }

    /// Withdraws what healing has proposed, except for the name `kept`.
    pub(crate) fn withdraw_healing(&mut self, kept: Option<&NodeName>) {
        let before = self.proposals.len();
        self.proposals.retain(|name, proposal| !proposal.is_of_healing() || Some(name) == kept);
        if self.proposals.len() < before {
            self.round = None;
        }
    }

    pub(crate) fn has_proposals(&self) -> bool {
        !self.proposals.is_empty()
    }

    pub(crate) fn withdraw(&mut self, name: &NodeName) {
        if self.proposals.remove(name).is_some() {
            self.round = None;
        }
    }

    pub(crate) fn set_forced_removal(&mut self, removal: Option<(NodeName, bool)>) {
        self.forced_removal = removal;
    }

    /// Asks again at once, because an admin command may overcome an earlier veto.
    pub(crate) fn retry_vetoed(&mut self, env: &mut Env) {
        self.vetoed = None;
        self.restart_round(env);
    }

    /// Starts on the next proposal, if there is one.
    pub(crate) fn resume(&mut self, env: &mut Env, topology: &Topology) {
        if self.next_value(env, topology).is_some() {
            self.restart_round(env);
        }
    }

    fn restart_round(&mut self, env: &mut Env) {
        (self.round, self.next_attempt) = (None, Some(env.now.mono));
        env.arm(0, Timer::Propose);
    }

    fn is_forced(&self, name: &NodeName) -> bool {
        self.forced_removal.as_ref().is_some_and(|(forced, _)| forced == name)
    }

    /// The no-op that decides an instance which delays a version. A forced removal decides it too.
    fn reaffirmation(&self, topology: &Topology) -> Option<Admission> {
        let ((name, _), cluster) = (self.acceptor.held_version(topology)?, topology.cluster()?);
        let (number, id) = (cluster.next_number(), *cluster.ids.get(name)?);
        (!self.is_forced(name)).then(|| Admission {
            number,
            name: name.clone(),
            id,
            predecessor: id,
            note: None,
        })
    }

    /// Gets a decision if this node's vote delays a placement version.
    pub(crate) fn resolve_held_version(&mut self, env: &mut Env, topology: &Topology) {
        let Some(Admission { number, name, .. }) = self.reaffirmation(topology) else { return };
        if self.next_attempt.is_none() {
            self.restart_round(env);
        }
        if self.logged_delay.replace(number) != Some(number) {
            let line = format!(
                "{name} is about to become a member, but this node had voted to remove it \
                 (membership change {number}): it acknowledges the new placement once that vote \
                 is decided. If this persists, start the nodes that are down; or stop {name}, \
                 run `coterie remove {name} --force`, and let it join again"
            );
            env.log(Level::Warn, line);
        }
    }

    /// Gets a decision on a healing step whose member has returned. Otherwise the next proposal would
    /// find the vote, perhaps at a time when too few members answer to rule it out.
    pub(crate) fn resolve_healing_vote(
        &mut self,
        env: &mut Env,
        peers: &Peers,
        topology: &Topology,
    ) {
        let Some(voted) = self.acceptor.open_healing_vote(topology) else { return };
        if peers.is_reachable(voted.predecessor) && !self.proposals.contains_key(&voted.name) {
            self.propose(env, voted.name.clone(), voted.predecessor, voted.predecessor);
        }
    }

    /// Drops obsolete proposals, and returns what to propose next.
    fn next_value(&mut self, env: &Env, topology: &Topology) -> Option<Admission> {
        // A name may have joined the ring since its removal was proposed. A ring member's removal stands only if it is
        // this node's own, a healing step, or a forced one that the earlier removals still allow.
        let (before, forced) = (self.proposals.len(), self.forced_removal.as_ref());
        self.proposals.retain(|name, proposal| {
            let is_forced = forced.is_some_and(|(forced, accept_loss)| {
                forced == name && topology.check_earlier_removals(name, *accept_loss).is_ok()
            });
            let is_meant = *name == env.identity.name || is_forced || proposal.is_of_healing();
            proposal.id != NOBODY || !topology.is_in_ring(name) || is_meant
        });
        if self.proposals.len() < before {
            self.round = None;
        }
        let cluster = topology.cluster()?;
        let number = cluster.next_number();
        match topology.standing()? {
            Standing::Claimant(predecessor) => {
                let claim = Proposal { id: env.identity.id, predecessor, note: None };
                Some(claim.to_admission(number, &env.identity.name))
            }
            Standing::Voter => self.reaffirmation(topology).or_else(|| {
                self.proposals.retain(|name, it| cluster.follows(&it.to_admission(number, name)));
                self.proposals.iter().next().map(|(name, it)| it.to_admission(number, name))
            }),
            Standing::Guest | Standing::Fenced(_) => None,
        }
    }

    /// Starts a round if one is due. `is_held` keeps this node from asking for its own name, which fences the old disk.
    pub(crate) fn on_timer(
        &mut self,
        env: &mut Env,
        peers: &Peers,
        topology: &Topology,
        is_held: bool,
    ) {
        if self.next_attempt.take_if(|next| *next <= env.now.mono).is_none() {
            return;
        }
        let Some(value) = self.next_value(env, topology) else {
            self.round = None;
            return;
        };
        self.next_attempt =
            Some(env.arm_jittered(PROPOSE_EVERY_MS, PROPOSE_SPREAD_MS, Timer::Propose));
        let within = |at: Option<Mono>, micros| at.is_some_and(|at| env.is_within(at, micros));
        // One member that may still hear the predecessor outweighs all that do not.
        let must_wait = is_held
            || within(self.name_taken.map(|(_, last)| last), OBJECTION_MICROS)
            || within(self.deferred_at, DEFER_MICROS);
        let is_running = self.round.is_some() && within(self.round_started, ROUND_MICROS);
        if (value.id == env.identity.id && must_wait) || is_running {
            return;
        }
        self.round_started = Some(env.now.mono);
        self.highest_round += 1;
        let ballot = Ballot { round: self.highest_round, boot: env.identity.boot.0 };
        self.round =
            Some(Bid::new(ballot, value.clone(), recent(env, self.vetoed.as_ref()).cloned()));
        self.request(env, peers, topology, &self.claim(topology, ballot, value, false));
    }

    /// Builds a Paxos request: an accept if `accept` is true, and otherwise a prepare.
    fn claim(
        &self,
        topology: &Topology,
        ballot: Ballot,
        admission: Admission,
        accept: bool,
    ) -> Claim {
        // `commanded` lets acceptors waive their vetoes. A step that takes a member out gets it without an operator,
        // because a round asks for a vetoed value again only after it has failed to rule the value out.
        let is_bound = accept && self.vetoed.as_ref().is_some_and(|(it, _)| *it == admission);
        let commanded = (admission.removes() && self.is_forced(&admission.name))
            || (admission.takes_out() && is_bound);
        Claim { ballot, admission, accept, newest: topology.newest_tag(), commanded }
    }

    /// Sends a claim to all acceptors, unless the local one ends the round.
    fn request(&mut self, env: &mut Env, peers: &Peers, topology: &Topology, claim: &Claim) {
        let acceptors = self.acceptors(env, peers, topology);
        if acceptors.iter().any(|(id, _)| *id == env.identity.id) {
            self.on_claim(env, peers, topology, env.identity.id, claim);
        }
        for (id, _) in acceptors.into_iter().filter(|_| self.round.is_some()) {
            peers.send(env, id, ControlMessage::Claim(Box::new(claim.clone())));
        }
    }

    /// The nodes that may vote, each with the name whose vote it casts.
    fn acceptors<'a>(
        &self,
        env: &Env,
        peers: &Peers,
        topology: &'a Topology,
    ) -> Vec<(NodeId, &'a NodeName)> {
        let Some(cluster) = topology.cluster() else { return Vec::new() };
        let mut all: Vec<_> = cluster.ids.iter().map(|(name, id)| (*id, name)).collect();
        if self.acceptor.stands_in(topology) {
            let others = peers.iter().map(|(id, peer)| (id, &peer.record.descriptor.name));
            for (id, name) in others.chain([(env.identity.id, &env.identity.name)]) {
                if let Standing::Claimant(_) = cluster.standing(name, id) {
                    all.extend(cluster.ids.get_key_value(name).map(|(name, _)| (id, name)));
                }
            }
        }
        all
    }

    pub(crate) fn on_claim(
        &mut self,
        env: &mut Env,
        peers: &Peers,
        topology: &Topology,
        from: NodeId,
        claim: &Claim,
    ) {
        self.has_heard_stand_in |= claim.ballot.round >= STAND_IN_ROUND;
        if let Some(verdict) = self.acceptor.on_claim(env, peers, topology, from, claim) {
            self.reply(env, peers, topology, from, verdict);
        }
    }

    /// Delivers the local acceptor's verdict to a proposer, which may be this node.
    pub(crate) fn reply(
        &mut self,
        env: &mut Env,
        peers: &Peers,
        topology: &Topology,
        to: NodeId,
        verdict: ClaimVerdict,
    ) {
        if to == env.identity.id {
            return self.on_verdict(env, peers, topology, to, verdict);
        }
        peers.send(env, to, ControlMessage::Verdict(Box::new(verdict)));
    }

    pub(crate) fn on_verdict(
        &mut self,
        env: &mut Env,
        peers: &Peers,
        topology: &Topology,
        from: NodeId,
        verdict: ClaimVerdict,
    ) {
        let acceptors = self.acceptors(env, peers, topology);
        let Some((_, by)) = acceptors.into_iter().find(|(id, _)| *id == from) else { return };
        let (Some(cluster), Some(bid)) = (topology.cluster(), &mut self.round) else { return };
        // A name has one vote, whichever node casts it.
        let from = cluster.ids[by];
        let ClaimVerdict { number, ballot, ruling } = verdict;
        // A round ends when its admission is learned from a peer. Its votes would be counted against
        // the members after that admission, of whom fewer may be a majority.
        if (number, ballot) != (bid.number(), bid.ballot) || number != cluster.next_number() {
            return;
        }
        let progress = match ruling {
            // That value could not be appended to this node's log, so it must not be adopted.
            Ruling::Promised(Some((_, voted))) if !cluster.follows(&voted) => return,
            Ruling::Promised(before) => bid.promised(from, before, cluster.ids.len()),
            Ruling::Accepted => bid.accepted(from, cluster.ids.len()),
            Ruling::Outbid(higher) => {
                (self.highest_round, self.round) = (self.highest_round.max(higher.round), None);
                return;
            }
            Ruling::Lives(id) => {
                // This only selects the advice. Two nodes share a name only if the veto concerns this node's own claim.
                let claims_own = bid.own().id == env.identity.id
                    && !bid.anothers().is_some_and(Admission::takes_out);
                let heard = format!(
                    "{by} heard from node ID {id} in the last few seconds, so that node may \
                     still be running"
                );
                let said = match bid.anothers().filter(|another| another.removes()) {
                    Some(Admission { name, .. }) => format!(
                        "{heard}; an earlier command to remove it may have been accepted, and no \
                         node can join or be replaced until that is resolved. Stop {name}, run \
                         `coterie remove {name} --force`, and restart it to join as a new \
                         member. If there is no majority without it, leave it running and add \
                         `--accept-loss`"
                    ),
                    None if claims_own => format!("{heard}: {STOP_ONE}"),
                    None => heard,
                };
                return self.on_veto(env, said);
            }
            Ruling::IsMember => {
                let name = &bid.anothers().unwrap_or(bid.own()).name;
                let said = format!(
                    "{by} refuses to remove {name}, which is a member: if it is permanently \
                     down, run `coterie remove {name} --force`"
                );
                return self.on_veto(env, said);
            }
            Ruling::NotYet => {
                let sentence = format!(
                    "{by} cannot vote yet: a majority must first confirm its data, and this node \
                     must learn the current ring"
                );
                // The other members may suffice. If not, the next attempt starts a new round.
                (self.objection, self.round_started) = (Some((sentence, env.now.mono)), None);
                return;
            }
        };
        match progress {
            BidProgress::Waiting => {}
            BidProgress::Ask(value) => {
                self.request(env, peers, topology, &self.claim(topology, ballot, value, true));
            }
            BidProgress::Chosen(value) => {
                (self.round, self.decided) = (None, Some(value.number));
                self.store(env, vec![value]);
            }
        }
    }

    /// One veto ends the round, however many members agree.
    fn on_veto(&mut self, env: &mut Env, why: String) {
        if let Some(value) = self.round.take().as_ref().and_then(Bid::anothers) {
            self.vetoed = Some((value.clone(), env.now.mono));
        }
        if self.objection.as_ref().is_none_or(|(last, _)| *last != why) {
            env.log(Level::Warn, why.clone());
        }
        self.objection = Some((why, env.now.mono));
    }

    pub(crate) fn objection(&self, env: &Env) -> Option<&String> {
        recent(env, self.objection.as_ref())
    }

    /// The ring member whose possibly chosen removal blocks this proposer.
    pub(crate) fn stuck_removal(&self, env: &Env, topology: &Topology) -> Option<&NodeName> {
        let vetoed = recent(env, self.vetoed.as_ref())?;
        let is_open = vetoed.number >= topology.cluster()?.next_number();
        (is_open && vetoed.removes() && topology.is_in_ring(&vetoed.name)).then_some(&vetoed.name)
    }

    /// Learns the admissions in a peer's log that this node lacks.
    pub(crate) fn on_log(
        &mut self,
        env: &mut Env,
        cluster: &Cluster,
        log: Vec<Admission>,
        by: &NodeName,
    ) {
        let (mut cluster, mut fresh) = (Cow::Borrowed(cluster), Vec::new());
        for admission in log {
            let at = usize::try_from(admission.number.saturating_sub(1)).unwrap_or(usize::MAX);
            if cluster.admissions.get(at) == Some(&admission) {
                continue;
            }
            // A decided entry never changes, so nothing is taken from a log that contradicts this node's.
            if !cluster.to_mut().admit(admission.clone()) {
                return env.refuse(by.as_str(), "its membership history differs from this node's");
            }
            fresh.push(admission);
        }
        if !fresh.is_empty() {
            self.store(env, fresh);
        }
    }

    /// Skips the write if another is in progress: a later exchange brings the admissions again.
    fn store(&mut self, env: &mut Env, admissions: Vec<Admission>) {
        if !std::mem::replace(&mut self.writing, true) {
            let key = |number: u64| [ADMISSION_PREFIX, &number.to_be_bytes()].concat();
            let changes =
                admissions.iter().map(|it| put(key(it.number), |out| it.encode(out))).collect();
            env.persist(changes, Pending::Admissions(admissions));
        }
    }

    /// The peers that get the log from this node now that it has these admissions. Their proposer tells
    /// everyone. The others tell a few, in case it cannot, and the nodes that they are about to evict.
    pub(crate) fn recipients(
        &self,
        env: &mut Env,
        peers: &Peers,
        new: &[Admission],
    ) -> Vec<NodeId> {
        let connected = peers.connected();
        if new.iter().any(|it| Some(it.number) == self.decided) {
            return connected;
        }
        let is_named = |id: &NodeId| new.iter().any(|it| [it.id, it.predecessor].contains(id));
        let (mut named, others): (Vec<_>, Vec<_>) = connected.into_iter().partition(is_named);
        named.extend(others.sample(&mut env.rng, FORWARDED_TO));
        named
    }

    /// The log has grown, so healing must judge the cluster again before it proposes anything.
    pub(crate) fn on_durable(&mut self) {
        self.writing = false;
        self.withdraw_healing(None);
        // A reaffirmation only had to get the open instance decided, which has now happened.
        self.proposals.retain(|_, proposal| proposal.id != proposal.predecessor);
    }

    /// A member is still checking whether this node's predecessor is alive.
    pub(crate) fn defer(&mut self, now: Mono) {
        self.deferred_at = Some(now);
    }

    /// A member reports that this node's predecessor is running.
    pub(crate) fn on_name_taken(&mut self, env: &mut Env, why: String) {
        let now = env.now.mono;
        let ongoing = self.name_taken.filter(|(_, last)| env.is_within(*last, OBJECTION_MICROS));
        let since = ongoing.map_or(now, |(first, _)| first);
        self.name_taken = Some((since, now));
        if !env.is_within(since, NAME_TAKEN_MICROS) {
            return env.stop(ControlEffect::Stop(why));
        }
        self.objection = Some((why, now));
    }

    /// What a replacement node is waiting for.
    pub(crate) fn not_ready(
        &self,
        env: &Env,
        peers: &Peers,
        topology: &Topology,
        origin: Origin,
    ) -> Option<NotReady> {
        let said = self.objection(env);
        let Some(cluster) = topology.cluster() else { return said.map(NotReady::other) };
        let Standing::Claimant(present) = topology.standing()? else { return None };
        let agreed = self.round.as_ref().map_or(0, Bid::agreed);
        let majority = cluster.majority();
        let mut cause = Cause::Replacing;
        let mut sentence = format!("{agreed} of {majority} required members have agreed");
        if let Some(said) = said {
            sentence = format!("{sentence}; {said}");
        }
        let others = cluster.ids.iter().filter(|(name, _)| **name != env.identity.name);
        let absent: Vec<&str> = others
            .filter(|(_, id)| !peers.is_connected(**id))
            .map(|(name, _)| name.as_str())
            .collect();
        if cluster.ids.len() - 1 - absent.len() < majority {
            // With two members, a majority needs the lost disk.
            let names =
                if absent.is_empty() { "all members".to_owned() } else { absent.join(", ") };
            let advice;
            (cause, advice) = advice_without_majority(origin);
            sentence = format!(
                "{sentence}; too few members are reachable: start {names} with their existing \
                 data directories. {advice}If a majority of the disks is permanently lost, save \
                 the remaining data (`coterie export --consistency one FILE` from a node that \
                 still serves) and import it into a new cluster"
            );
        }
        Some(cause.with(sentence).while_replacing(&env.identity.name, present))
    }
}

fn recent<'a, T>(env: &Env, entry: Option<&'a (T, Mono)>) -> Option<&'a T> {
    entry.filter(|(_, at)| env.is_within(*at, OBJECTION_MICROS)).map(|(value, _)| value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::tests::fixtures;
    use crate::control::topology::state::StoredRing;

    #[test]
    fn a_late_vote_does_not_overwrite_an_admission_that_was_learned_meanwhile() {
        let is_stored = |learned: Option<Admission>| {
            let (env, mut cluster) = (&mut fixtures::env(), fixtures::cluster());
            learned.into_iter().for_each(|admission| assert!(cluster.admit(admission)));
            let mut topology = Topology::default();
            topology.install(env, cluster, StoredRing::default()).unwrap();
            let ballot = Ballot { round: 1, boot: 1 };
            let mut bid = Bid::new(ballot, fixtures::removal(3), None);
            (1..=2).for_each(|node| _ = bid.promised(NodeId(node), None, 3));
            _ = bid.accepted(NodeId(1), 3);
            let mut admissions = Admissions { round: Some(bid), ..Admissions::default() };
            let vote = ClaimVerdict { number: 1, ballot, ruling: Ruling::Accepted };
            admissions.on_verdict(env, &fixtures::peers(), &topology, NodeId(2), vote);
            admissions.writing
        };
        assert!(is_stored(None));
        assert!(!is_stored(Some(Admission { id: NodeId(9), ..fixtures::removal(3) })));
    }

    #[test]
    fn the_removal_of_a_ring_member_is_dropped_unless_an_admin_forces_it() {
        let (env, topology, name) = (&mut fixtures::env(), fixtures::topology(), fixtures::name(3));
        let mut admissions = Admissions::default();
        admissions.set_forced_removal(Some((name.clone(), false)));
        admissions.propose(env, name, NOBODY, NodeId(3));
        assert_eq!(admissions.next_value(env, &topology), Some(fixtures::removal(3)));
        admissions.set_forced_removal(None);
        assert_eq!(admissions.next_value(env, &topology), None);
    }
}
