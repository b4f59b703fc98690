//! Applies the checks and the operator's consent that govern a replacement's admission.
//!
//! The *consent* is the `[recovery]` settings. With it, a cluster that has lost its majority *resumes*: each
//! rolled-back disk votes as a *stand-in* for its old node ID. A *witness* is a member that knows of this node's last
//! commits.

use std::collections::BTreeSet;

use coterie_base::{NodeId, NodeName, Wall};

use super::Control;
use crate::control::cluster::Standing;
use crate::control::not_ready::{Cause, NotReady};
use crate::control::recovery::Recovery;
use crate::control::recovery::consent::Consent;
use crate::control::recovery::fencing::Origin;
use crate::control::recovery::last_copy::needs_reports;
use crate::control::recovery::lost_majority::LostMajority;
use crate::control::recovery::past::{HOW_TO_RECOVER, Past, Traces};

impl Control {
    /// Takes the `[recovery]` settings. Call it before the first step. The caller must then answer
    /// [`Self::needs_rebuild_reports`].
    pub fn configure_recovery(&mut self, consent: Consent) {
        self.recovery.consent = consent;
        // From the first report on, a peer that has replaced a disk counts as a copy only if it is listed.
        self.recovery.last_copy.on_reports(BTreeSet::new());
    }

    /// Says that the data directory has belonged to a cluster, or has lost writes. Call it before the
    /// first step.
    pub fn note_past(&mut self, traces: Traces) {
        self.recovery.past = Past::found(traces);
    }

    /// Whether the driver should keep calling [`Self::on_rebuild_reports`].
    pub fn needs_rebuild_reports(&self) -> bool {
        needs_reports(&self.topology)
    }

    /// Takes the peers that serve, and whose rebuild does not wait for this node's name.
    pub fn on_rebuild_reports(&mut self, in_sync: BTreeSet<NodeId>) {
        self.recovery.last_copy.on_reports(in_sync);
    }

    /// The witnesses of which one must answer before this node is confirmed, if it waits only for that.
    pub fn awaited_witnesses(&self) -> &[NodeName] {
        self.recovery.rollback.awaited_witnesses()
    }

    /// When this node found that it had served from a rolled-back disk, until an operator accepts that.
    pub fn late_rollback(&self) -> Option<Wall> {
        self.recovery.late.found()
    }

    pub(super) fn on_propose_timer(&mut self) {
        let awaits_recovery = self.awaits_recovery();
        let Self { env, peers, topology, .. } = self;
        let origin = self.recovery.origin(topology);
        let is_held =
            self.recovery.last_copy.must_wait(env, peers, topology, origin, &self.recovery.consent);
        self.admissions.on_timer(env, peers, topology, is_held || awaits_recovery);
    }

    /// Whether others are resuming while this node's engine is still quarantined. It may have the
    /// only copy of a write that they have lost, so the node must not be rebuilt without it.
    fn awaits_recovery(&self) -> bool {
        let Some(Standing::Claimant(old)) = self.topology.standing() else { return false };
        self.recovery.origin(&self.topology) == Origin::Damaged
            && self.admissions.has_heard_stand_in()
            && !self.recovery.consent.lost.contains(&old)
    }

    pub(super) fn expire_consent(&mut self) {
        let Self { env, peers, topology, recovery: Recovery { consent, expiry, .. }, .. } = self;
        if consent.rollback {
            let is_in_majority = topology.is_voter()
                && env.conditions().confirmed
                && topology.reaches_majority(peers);
            expiry.update(env, consent, is_in_majority);
        }
    }

    /// Resumes a cluster that has lost its majority, if the operator has accepted that.
    pub(super) fn resume_after_rollback(&mut self) {
        if !self.recovery.consent.rollback || self.recovery.rollback.has_resumed() {
            return;
        }
        let Some(lost) = self.lost_majority() else { return };
        let is_rolled_back = self.recovery.origin(&self.topology) == Origin::RolledBack;
        // Empty disks cannot vote for their old IDs, so resuming helps only if this node or a peer was rolled back.
        if lost.needs_stand_in && !is_rolled_back && !self.admissions.has_heard_stand_in() {
            return;
        }
        lost.log_resumption(&mut self.env);
        self.recovery.rollback.resume();
        if is_rolled_back {
            self.admissions.vote_for_predecessor();
        }
    }

    /// What this node's admission is waiting for.
    pub(super) fn why_not_admitted(&self) -> Option<NotReady> {
        let Self { env, peers, topology, .. } = self;
        let origin = self.recovery.origin(topology);
        let mut why = self
            .why_recovery_waits()
            .or_else(|| self.admissions.not_ready(env, peers, topology, origin))?;
        if self.recovery.expiry.has_expired() && why.cause == Cause::NeedsRollbackConsent {
            why.text.push_str(
                ". The setting was left on and has expired: first start the nodes once without it",
            );
        }
        Some(why)
    }

    /// Why this node cannot replace its predecessor without an operator.
    fn why_recovery_waits(&self) -> Option<NotReady> {
        let Self { env, peers, topology, recovery, .. } = self;
        let Some(Standing::Claimant(old)) = topology.standing() else {
            let old = recovery.fencing.replaces().map_or(env.identity.id, |(_, old)| old);
            return recovery.past.explain(env, peers, &recovery.consent, &self.bootstrap, old);
        };
        let origin = recovery.origin(topology);
        // The advice to set `recovery.accept_rollback` is useless if that is set already, or if this disk is empty.
        let can_resume = !recovery.consent.rollback && origin != Origin::Empty;
        let lost = self.lost_majority().filter(|_| can_resume).map(|it| it.explain(origin));
        let awaited = self.awaits_recovery().then(|| {
            Cause::NeedsRollbackConsent.with(format!(
                "its data directory is damaged or incomplete, and other members are being \
                 recovered: {HOW_TO_RECOVER}"
            ))
        });
        let reason = lost.as_ref().or(awaited.as_ref()).or(recovery.last_copy.reason())?;
        Some(reason.while_replacing(&env.identity.name, old))
    }

    fn lost_majority(&self) -> Option<LostMajority> {
        LostMajority::find(
            &self.env,
            &self.peers,
            self.topology.cluster()?,
            self.recovery.rollback.marks(),
        )
    }
}
