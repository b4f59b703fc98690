//! A client's write, and the record that results from applying it.
//!
//! A write gets one dot. It gets a second only to supersede its own offer. A retry that finds its first attempt reuses
//! that attempt's dot.

use coterie_base::{Actor, Dot, Key, Mono, Stamp, TraceContext, Wall};

use super::majority_check::MajorityCheck;
use crate::defect::SeededDefect;
use crate::model::{
    Consistency, Content, ContextError, Digest, Failure, Fingerprint, Put, QuorumKind, Reason,
    Record, Sibling, VersionVector,
};
use crate::ring::zones::{MinZones, ZoneShortage};
use crate::step::Tuning;
use crate::worker::services::{Context, Env, Route, Target, zones};

/// The siblings and the bytes of a restored key. Merges are never refused, so a saved key can exceed the configured
/// limits, but not the largest response that a client reads.
const COPY_LIMITS: (usize, usize) = (1 << 16, 64 << 20);

/// A write as the client requested it.
#[derive(Debug, Clone)]
pub struct ClientWrite {
    pub key: Key,
    pub put: Put,
    pub consistency: Consistency,
    pub quorum: QuorumKind,
    pub min_zones: MinZones,
    /// Whether another coordinator may already have started it.
    pub again: bool,
    /// Whether no other node took it, so that this one cannot decline it and must wait for its own disk.
    pub is_last_resort: bool,
    /// The write must not start at or after this time. The client, or the peer that forwarded it, relies on that.
    pub start_by: Option<Mono>,
    pub deadline: Mono,
    pub trace: Option<TraceContext>,
}

/// The result of applying a write.
#[derive(Clone, Debug)]
pub struct Applied {
    pub record: Record,
    pub dot: Dot,
    /// Whether this is a retry of a request that a later write has replaced.
    pub replaced: bool,
    pub check: MajorityCheck,
}

/// How a new dot relates to offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DotKind {
    Plain,
    Offer,
    /// It supersedes this offer of the same write.
    After(Dot),
}

impl ClientWrite {
    /// Whether the write is meant to replace every earlier write of its key.
    pub fn needs_majority_check(&self) -> bool {
        self.put.context.is_none()
            && (self.quorum.is_strict() || self.consistency != Consistency::One)
    }

    pub fn check_after_reading(&self, majority_answered: bool) -> MajorityCheck {
        match (self.needs_majority_check(), majority_answered) {
            (false, _) => MajorityCheck::NotRequired,
            (true, true) => MajorityCheck::Passed,
            (true, false) => MajorityCheck::NotPassed,
        }
    }

    /// Why the write cannot reach enough zones, if that is known before it starts.
    pub fn zone_refusal(&self, route: &Route, cx: &Context) -> Option<Failure> {
        if self.min_zones == MinZones::One || zones::can_reach_two(route, cx) {
            return None;
        }
        let (shortage, failure) = if zones::span_two(route, |_| true) {
            let is_up = |target: &Target| cx.rpc.peers.can_count_on(target, &cx.env);
            (ZoneShortage::Unreachable, self.missed_quorum(route, is_up))
        } else {
            (ZoneShortage::Layout, Failure::before(Reason::QuorumNotReached))
        };
        Some(Failure { zone_shortage: Some(shortage), ..failure })
    }

    /// Whether enough nodes are up for the write's W.
    pub fn can_reach_quorum(&self, route: &Route, cx: &Context) -> bool {
        let is_up = |target: &Target| cx.rpc.peers.can_count_on(target, &cx.env);
        cx.rpc.peers.can_reach_quorum(route, self.consistency, self.quorum, is_up)
    }

    /// Whether a default write is known to lack replicas. Storing it on the others would only make its
    /// outcome unknown.
    pub fn lacks_replicas(&self, route: &Route, cx: &Context) -> bool {
        self.quorum == QuorumKind::Replicas && !self.can_reach_quorum(route, cx)
    }

    /// The error for such a write.
    pub fn replica_refusal(&self, route: &Route, cx: &Context) -> Failure {
        let is_up = |target: &Target| cx.rpc.peers.can_count_on(target, &cx.env);
        let sloppy_would_work = self.would_work_if_sloppy(route, is_up, cx);
        Failure { sloppy_would_work, ..self.missed_quorum(route, is_up) }
    }

    /// Whether a default write could have been acknowledged as a sloppy one, with the replicas that are up.
    pub fn would_work_if_sloppy(
        &self,
        route: &Route,
        is_up: impl Fn(&Target) -> bool,
        cx: &Context,
    ) -> bool {
        let min_zones = self.min_zones.max(zones::required(route, QuorumKind::Sloppy, &cx.env));
        self.quorum == QuorumKind::Replicas
            && !self.again
            && cx.rpc.peers.can_reach_quorum(route, self.consistency, QuorumKind::Sloppy, is_up)
            && (min_zones == MinZones::One || zones::can_reach_two(route, cx))
    }

    /// The error for a write that is not applied because too few replicas are up.
    pub fn missed_quorum(&self, route: &Route, is_up: impl Fn(&Target) -> bool) -> Failure {
        let mut failure = Failure::before(Reason::QuorumNotReached);
        let needed = route.needed(self.consistency, self.quorum.is_strict()).most();
        failure.needed = u32::try_from(needed).unwrap_or(u32::MAX);
        for target in &route.targets {
            let names = if is_up(target) { &mut failure.reached } else { &mut failure.missing };
            names.push(target.name.clone());
        }
        failure
    }

    /// Whether `digest` shows an earlier attempt of this write.
    pub fn is_retry(&self, digest: &Digest) -> bool {
        self.put.request.is_some_and(|id| digest.knows_request(id, self.put.value.as_deref()))
    }

    /// Applies the write to `base`. If more is known than `base`, `digest` has all of it; the write
    /// then has no context and is not a retry. `local` is what this node's own copy has seen.
    pub fn apply(
        &self,
        local: &VersionVector,
        base: &Record,
        digest: Option<&Digest>,
        kind: DotKind,
        route: &Route,
        mut check: MajorityCheck,
        cx: &mut Context,
    ) -> Result<Applied, Reason> {
        // A retry replicates the record unchanged. With a new dot, it would replace the writes since its first attempt.
        if digest.is_none()
            && let Some((dot, replaced)) = self.earlier_attempt(base, &mut check)?
        {
            return Ok(Applied { record: base.clone(), dot, replaced, check });
        }
        let seen = digest.map_or(base.seen(), Digest::seen);
        let expiry = self.expiry(base, route, &cx.env)?;
        let context = match self.put.context.as_deref() {
            None => seen,
            // A forged context from the future would supersede writes that have yet to happen.
            Some(context) if is_plausible(context, base, &cx.env) => context,
            Some(_) => return Err(Reason::Context(ContextError::Ahead)),
        };
        // This must precede the new dot. If the local copy lacks a write of its own actor, another dot of that actor
        // would supersede the write unseen.
        if route.own_target.is_some() {
            cx.epochs.check_own_actor(route.partition, local, context, &mut cx.env);
            cx.epochs.check_own_actor(route.partition, local, seen, &mut cx.env);
        }
        let dot = self.new_dot(seen, context, kind, route, cx);
        let content = self.put.value.clone().map_or(Content::Tombstone, Content::Value);
        let sibling = Sibling { dot, content, expiry, request: self.put.request };
        let checked = check == MajorityCheck::Passed;
        let mut record = if cx.env.has(SeededDefect::LoseContext) {
            base.write(&VersionVector::default(), sibling)
        } else if let Some(digest) = digest {
            digest.overwrite(checked, sibling)
        } else {
            base.write_with_history(self.put.context.as_deref(), checked, sibling)
        };
        // With sloppy quorums, a write can miss an earlier one. *Cutoffs* are timestamps by which reads then hide that
        // sibling: see `model::record::cutoff`.
        if !cx.env.has(SeededDefect::SloppyDeleteLoses) {
            let heritage = self.put.context.as_ref().and_then(|it| it.heritage_beyond(base));
            let yields = self.put.yields && !cx.env.has(SeededDefect::BulkWriteCompetes);
            let yields_from = yields.then(|| base.yields_from(context));
            record.set_cutoffs(dot, self.quorum == QuorumKind::Sloppy, yields_from, heritage);
        }
        // A peer may have stored the offer. Covering its dot keeps it from surfacing beside this write.
        if let DotKind::After(offer) = kind {
            let mut covered = VersionVector::default();
            covered.add(offer);
            record = record.merge(&Record::only_seen(covered));
        }
        check_limits(&self.put, base, &record, &cx.env.config.tuning)?;
        Ok(Applied { record, dot, replaced: false, check })
    }

    /// When the new value expires.
    fn expiry(&self, base: &Record, route: &Route, env: &Env) -> Result<Option<Wall>, Reason> {
        let Put { ref value, ttl_ms, expiry, keep_ttl, ref context, .. } = self.put;
        let now = || env.expiry_clock().earliest(env.now);
        let ends_conflict =
            || context.as_ref().is_some_and(|it| base.is_conflict_ended_by(it, now()));
        // Unless the client has chosen, the old expiry stays only if the write resolves a conflict and names no expiry
        // of its own.
        let keeps =
            keep_ttl.unwrap_or_else(|| ttl_ms.is_none() && expiry.is_none() && ends_conflict());
        if keeps && value.is_some() {
            // Keeping a time that has passed would acknowledge a value that no read returns.
            if env.expiry_clock().cannot_judge(env.now, base) {
                return Err(Reason::NotConfirmed);
            }
            // Of several values, the longest-lived decides, so that merging them loses none early.
            let values = base.competing_values(now());
            if let Some(last) = values.iter().max_by_key(|it| it.expiry.unwrap_or(Wall(u64::MAX))) {
                return Ok(last.expiry);
            }
        }
        let Some(ttl_ms) = ttl_ms else { return Ok(expiry) };
        // A write at ONE must work without a majority, so it accepts a time that no majority has confirmed.
        let waives_quorum = self.consistency == Consistency::One && route.slots.len() > 1;
        if !waives_quorum && env.refuses_ttls(route) {
            return Err(Reason::NotConfirmed);
        }
        Ok(Some(Wall(env.ttl_start().0.saturating_add(ttl_ms))))
    }

    /// Whether the write has missed its [`Self::start_by`].
    pub fn is_late(&self, env: &Env) -> bool {
        self.start_by.is_some_and(|due| env.now.mono >= due) && !env.has(SeededDefect::StartLate)
    }

    /// Whether digests are enough for this write. They do not show which siblings are values, which `keep_ttl` needs.
    pub fn takes_digests(&self) -> bool {
        self.put.context.is_none() && self.put.keep_ttl != Some(true)
    }

    /// If `base` shows that the request was written before: the dot for its receipt, and whether a
    /// later write has replaced it.
    fn earlier_attempt(
        &self,
        base: &Record,
        check: &mut MajorityCheck,
    ) -> Result<Option<(Dot, bool)>, Reason> {
        let Some(request) = self.put.request else { return Ok(None) };
        let fingerprint = || Fingerprint::new(request, self.put.value.as_deref());
        let replaced = base.has_history().then(|| base.replaced_request(fingerprint())).flatten();
        let Some(before) = base.written_by(request) else {
            return Ok(replaced.map(|dot| (dot, true)));
        };
        if base.fingerprint(before) != fingerprint() {
            return Err(Reason::RequestIdReused);
        }
        // An attempt that read a majority has replaced every earlier write, so any other sibling is concurrent.
        // Otherwise that sibling may be older and still stays, so the write is reported as unchecked. The same holds if
        // two unchecked attempts have left it in doubt what they replaced.
        let has_rival = base.unreplaced().iter().any(|it| it.request != Some(request));
        if replaced.is_none()
            && (has_rival || base.has_ignored_list(request))
            && !base.has_checked_attempt(request)
        {
            *check = self.check_after_reading(false);
        }
        Ok(Some((before.dot, replaced.is_some())))
    }

    /// A dot that is later than everything in `seen` and `context`.
    fn new_dot(
        &self,
        seen: &VersionVector,
        context: &VersionVector,
        kind: DotKind,
        route: &Route,
        cx: &mut Context,
    ) -> Dot {
        let actor = match route.own_target {
            Some(_) if kind == DotKind::Offer => {
                cx.epochs.actor_for_offer(route.partition, &mut cx.env)
            }
            Some(_) => cx.epochs.actor_for_write(route.partition, &cx.env),
            None => cx.epochs.actor_for_fallback_write(&self.key, seen, &mut cx.env),
        };
        // A write that supersedes its offer must be later than that. Only writes without a context are offered, so
        // `context` then equals `seen`.
        let last = if let DotKind::After(offer) = kind { offer.stamp } else { context.highest() };
        let dot = match cx.env.clock.stamp(cx.env.now, seen.highest().max(last)) {
            Some(stamp) => Dot::new(actor, stamp),
            // No higher stamp is left, so only the actor can make the dot unique.
            None => Dot::new(Actor(cx.env.random()), Stamp(u64::MAX)),
        };
        if route.own_target.is_none() {
            cx.epochs.note_fallback_write(&self.key, dot);
        }
        dot
    }
}

/// Whether some replica knows each stamp of the context that lies too far in the future.
fn is_plausible(context: &VersionVector, base: &Record, env: &Env) -> bool {
    let mut far = context.entries().iter().filter(|entry| env.clock.is_far(env.now.wall, entry.1));
    far.all(|&(actor, stamp)| base.seen().covers(Dot::new(actor, stamp)))
}

/// A record may stay above a limit, but a write must not grow it there.
fn check_limits(put: &Put, before: &Record, after: &Record, tuning: &Tuning) -> Result<(), Reason> {
    let (siblings_max, bytes_max) = if put.copies_sibling {
        COPY_LIMITS
    } else {
        (tuning.siblings_max, tuning.record_bytes_max)
    };
    if after.siblings().len() > siblings_max.max(before.siblings().len()) {
        Err(Reason::TooManySiblings)
    } else if after.limited_len() > bytes_max.max(before.limited_len()) {
        Err(Reason::RecordTooLarge)
    } else {
        Ok(())
    }
}
